//! `recover --in-place`, `snapshot restore --in-place` and `reset`: they replace the data of the member on this machine.
//!
//! ```text
//! `member`: find it, keep it from starting ─► `data`: read what it has ─► `peers`: ask the others ─► decide ─► ask the operator ─► `swap`
//! ```
//!
//! [`automation::recovery`] decides, and `steps` makes commands of its advice. `recover` and `restore` give a cluster of one with new IDs,
//! so that no old member can disturb it. `reset` gives an empty member that joins at its next start.
//!
//! Invariants
//! - no data is deleted: the old files stay in `DATA_DIR/old-TIME`, which is a data directory itself. Silence of the other members
//!   is enough for a new cluster only because of that, and only with the operator's consent;
//! - the directory is the member's: its unit or pod runs it directly, it has run there, or the operator has named the directory;
//! - a refusal changes nothing, except that it completes the swap of a command that was killed;
//! - the member cannot start while a command runs, or with a part of its files.
//!
//! Upstream: none.

mod data;
mod growth;
mod member;
mod peers;
mod program;
mod recover;
mod reset;
mod restore;
mod steps;
mod swap;

use cmdline::join;
use cmdline::{Failure, Flag, Flags, Kind, flag};

use crate::archived::{self, STORE_FLAGS};
use crate::{Invocation, Outcome, print, terminal};
pub(crate) use reset::{HELP as RESET_HELP, reset};

const IN_PLACE: Flag = flag(
    "in-place",
    Kind::Bool,
    "false",
    "make this machine's member a new cluster of one, and keep its old data",
);
const SETTINGS: Flag = flag(
    "settings",
    Kind::Text,
    "",
    "the member's unit, pod manifest, configuration file or environment file (default: search the usual places)",
);
const STRANGERS: Flag = flag(
    "ignore-unknown-peers",
    Kind::Bool,
    "false",
    "with --in-place: continue even if an unidentified process listens on a peer's port",
);
const LOST_VOLUME: Flag = flag(
    "volume-is-lost",
    Kind::Bool,
    "false",
    "continue even if only one of the member's --data-dir and --wal-dir has its files",
);
const YES: Flag = flag("yes", Kind::Bool, "false", "change the member's data without asking");

const RECOVER_IN_PLACE: [Flag; 9] = [
    flag(
        "discard-later-cluster",
        Kind::Bool,
        "false",
        "with --in-place: use this data, although the backups show that another cluster has replaced it",
    ),
    // `--identity`
    STORE_FLAGS[0],
    STRANGERS,
    IN_PLACE,
    LOST_VOLUME,
    SETTINGS,
    flag(
        "skip-backups",
        Kind::Bool,
        "false",
        "with --in-place: use the data, although the backups may have more",
    ),
    flag(
        "skip-own-data",
        Kind::Bool,
        "false",
        "with --in-place: use only the directories in the arguments, to go back to old data",
    ),
    YES,
];
const RESTORE_IN_PLACE: [Flag; 5] = [STRANGERS, IN_PLACE, SETTINGS, LOST_VOLUME, YES];

pub(crate) const RECOVER_FLAGS: &[Flag] = &join::<
    { crate::recover::FLAGS.len() + RECOVER_IN_PLACE.len() },
>(crate::recover::FLAGS, &RECOVER_IN_PLACE);
pub(crate) const RESTORE_FLAGS: &[Flag] = &join::<
    { archived::RESTORE_FLAGS.len() + RESTORE_IN_PLACE.len() },
>(archived::RESTORE_FLAGS, &RESTORE_IN_PLACE);
pub(crate) const RESET_FLAGS: &[Flag] = &[
    flag(
        "data-dir",
        Kind::Text,
        "",
        "confirm the data directory in the member's settings, if it is empty",
    ),
    LOST_VOLUME,
    flag("dry-run", Kind::Bool, "false", "print the plan, and change nothing"),
    flag(
        "join-by-hand",
        Kind::Bool,
        "false",
        "print the commands that add the member, even if it seems able to join by itself",
    ),
    flag(
        "peer",
        Kind::Text,
        "",
        "peer URL of a running member (default: those in the member's settings and data)",
    ),
    SETTINGS,
    flag(
        "skip-revision-check",
        Kind::Bool,
        "false",
        "continue even if the running cluster may lack writes of this member",
    ),
    YES,
];

/// The flags whose values come from the member's settings instead.
const TARGET_FLAGS: [&str; 5] =
    ["wal-dir", "name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];

/// `recover`, with or without `--in-place`.
pub(crate) fn recover(invocation: &Invocation<'_>) -> Outcome {
    match is_in_place(&invocation.flags, &RECOVER_IN_PLACE)? {
        true => recover::recover(invocation),
        false => crate::recover::recover(invocation),
    }
}

/// `snapshot restore`, with or without `--in-place`.
pub(crate) fn restore(invocation: &Invocation<'_>) -> Outcome {
    match is_in_place(&invocation.flags, &RESTORE_IN_PLACE)? {
        true => restore::restore(invocation),
        false => archived::restore(invocation),
    }
}

/// Reads `--in-place`, and refuses the flags of the command's other form.
fn is_in_place(flags: &Flags, only_in_place: &[Flag]) -> Result<bool, Failure> {
    if flags.bool(IN_PLACE.name) {
        return match TARGET_FLAGS.iter().find(|name| flags.is_given(name)) {
            Some(name) => Err(Failure::arguments(format!(
                "--{name} and --in-place exclude each other: the member's settings decide, and --settings names their file"
            ))),
            None => Ok(true),
        };
    }
    match only_in_place.iter().find(|flag| flag.name != IN_PLACE.name && flags.is_given(flag.name))
    {
        Some(flag) => Err(Failure::arguments(format!("--{} needs --in-place", flag.name))),
        None => Ok(false),
    }
}

/// Prints a line of the findings that precede the plan.
fn report(label: &str, text: &str) -> Outcome {
    print(&format!("{:9}{text}\n", format!("{label}:")))
}

/// Prints the plan, and gets the operator's consent. Returns false in a dry run.
fn confirm(flags: &Flags, plan: &[String]) -> Result<bool, Failure> {
    print(&format!("\n{}\n", plan.join("\n")))?;
    if flags.bool("dry-run") {
        print("This was a dry run: nothing was changed.\n")?;
        return Ok(false);
    }
    if flags.bool(YES.name) {
        return Ok(true);
    }
    if !terminal::is_interactive() {
        return Err(Failure::error(
            "nothing was changed: this command must ask first, and there is no terminal. To go on without the question, add --yes",
        ));
    }
    match terminal::confirm("Continue?").map_err(Failure::error)? {
        true => Ok(true),
        false => Err(Failure::error("nothing was changed")),
    }
}
