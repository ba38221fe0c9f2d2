//! `snapshot prune` and `snapshot delete`. Both read back the newest backup that stays before they delete an older one.

use backup_format::{Catalog, Chain, ChainId, Deletion, Part, Retention, Scope, Target};
use cmdline::join;
use cmdline::{Failure, Flag, Flags, Kind, flag};
use serde_json::json;

use super::{Archive, SHORT_RETRY_TIMEOUT, STORE_FLAGS, store_failure};
use crate::output::Format;
use crate::{Invocation, Outcome, print};

const DRY_RUN: Flag =
    flag("dry-run", Kind::Bool, "false", "list the backups without deleting them");

pub(crate) const PRUNE_FLAGS: &[Flag] = &join::<12>(
    &[
        DRY_RUN,
        flag(
            "keep",
            Kind::Uint,
            "0",
            "number of the newest backups to keep with their logs; required",
        ),
        flag("keep-daily", Kind::Uint, "0", "also keep the last full backup of this many days"),
        flag("keep-weekly", Kind::Uint, "0", "also keep the last full backup of this many weeks"),
    ],
    &STORE_FLAGS,
);

pub(crate) const DELETE_FLAGS: &[Flag] = &join::<11>(
    &[
        DRY_RUN,
        flag("force", Kind::Bool, "false", "delete even if no newer backup replaces it"),
        flag("timeline", Kind::Bool, "false", "delete all backups in the timeline of --chain"),
    ],
    &STORE_FLAGS,
);

/// Opens the store, unless an unset shell variable has left a flag without its value. An empty `--chain` would select other
/// backups, and any flag can take `--dry-run` for its value.
fn open(url: &[u8], flags: &Flags) -> Result<Archive, Failure> {
    for Flag { name, .. } in STORE_FLAGS {
        let value = flags.text(name);
        if value.starts_with("--") || (name == "chain" && flags.is_given(name) && value.is_empty())
        {
            return Err(Failure::arguments(format!(
                "--{name} has no value, so nothing was deleted; is a shell variable unset?"
            )));
        }
    }
    Archive::open(url, flags, SHORT_RETRY_TIMEOUT)
}

/// Applies a retention to the current timeline, or to that of `--chain`.
pub(crate) fn prune(invocation: &Invocation<'_>) -> Outcome {
    let url = invocation.only_argument("snapshot prune requires exactly one argument")?;
    let count = |name| usize::try_from(invocation.flags.int(name)).unwrap_or(usize::MAX);
    let retention = Retention {
        keep: count("keep"),
        daily: count("keep-daily"),
        weekly: count("keep-weekly"),
        ..Retention::default()
    };
    if retention.keep == 0 {
        return Err(Failure::arguments("--keep must be 1 or more"));
    }
    let mut archive = open(url, &invocation.flags)?;
    let chosen =
        archive.plan(Target::Latest)?.map_err(|error| archive.explain(&error))?.manifest.chain;
    archive.list_logs(Scope::Timeline(chosen))?;
    let newest = archive
        .catalog
        .timeline_of(chosen)
        .into_iter()
        .rfind(|chain| chain.is_full_backup())
        .map_or(chosen, |chain| chain.id());
    let deletions = archive.catalog.prune(&retention, newest);
    carry_out(invocation, &archive, &deletions, Some(newest))?;
    if Format::of(invocation)? == Format::Json {
        return Ok(());
    }
    let backups =
        archive.catalog.timeline_of(chosen).into_iter().filter(|chain| chain.is_full_backup());
    for chain in backups.rev().skip(retention.keep) {
        let id = chain.id();
        if !deletions.iter().any(|gone| gone.chain == id && gone.part != Part::Leftovers) {
            let reason = match has_live_log(&archive.catalog, id) {
                true => "a member may still write its log",
                false => "it is a daily or weekly backup, or the newest one does not replace it",
            };
            print(&format!("Keeping chain {id}: {reason}\n"))?;
        }
    }
    Ok(())
}

/// Deletes `--chain`, or its whole timeline.
///
/// Without `--force`, another backup must [replace](replacement) the deleted ones and pass verification. A single chain must also have no
/// log that a member may still write.
///
/// For example, a timeline has the backups A and B, and members write the log of B. Deleting A verifies B first. Deleting B is refused,
/// and so is deleting the timeline, until a cluster that was restored from it has a backup.
pub(crate) fn delete(invocation: &Invocation<'_>) -> Outcome {
    let url = invocation.only_argument("snapshot delete requires exactly one argument")?;
    let flags = &invocation.flags;
    let is_whole_timeline = flags.bool("timeline");
    let mut archive = open(url, flags)?;
    let Some(chain) = archive.chain else {
        return Err(Failure::arguments(format!(
            "snapshot delete needs --chain. To see all backups: {}",
            archive.list_command
        )));
    };
    let scope = if is_whole_timeline { Scope::Timeline(chain) } else { Scope::Chain(chain) };
    archive.list_logs(Scope::Restore(Target::Latest))?;
    archive.list_logs(scope)?;
    let catalog = &archive.catalog;
    let deletions = select(catalog, chain, is_whole_timeline)?;
    if flags.bool("force") {
        return carry_out(invocation, &archive, &deletions, None);
    }

    let refusal = match replacement(catalog, chain, &deletions) {
        None => {
            "this deletes the latest backup of a cluster, and no other backup replaces it: its writes may exist nowhere else; add --force only to discard them"
        }
        Some(_) if !is_whole_timeline && has_live_log(catalog, chain) => {
            "a member may still write the log of this backup; wait until a newer backup has a log, or add --force"
        }
        Some(kept) => return carry_out(invocation, &archive, &deletions, Some(kept)),
    };
    // A dry run also shows what --force would delete.
    if flags.bool("dry-run") {
        carry_out(invocation, &archive, &deletions, None)?;
    }
    Err(Failure::error(refusal))
}

/// Returns the objects of a chain, or of all full backups in its timeline, with their continuations.
fn select(
    catalog: &Catalog,
    chain: ChainId,
    is_whole_timeline: bool,
) -> Result<Vec<Deletion>, Failure> {
    let mut ids = vec![chain];
    if is_whole_timeline {
        let backups = catalog.timeline_of(chain).into_iter().filter(|chain| chain.is_full_backup());
        ids = backups.map(Chain::id).collect();
    }
    if ids.is_empty() {
        return Err(Failure::error(format!(
            "backup {chain} is unusable, so its timeline is unknown; leave out --timeline"
        )));
    }
    let mut deletions = Vec::new();
    for id in ids {
        let Some(deletion) = catalog.deletion(id, Part::Whole) else {
            return Err(Failure::error(format!("the log of backup {id} cannot be listed")));
        };
        deletions.push(deletion);
    }
    Ok(deletions)
}

/// Returns the backup that replaces the deleted ones: the newest full backup in the timeline of `chain`, or else in the current timeline.
/// Both that backup and the latest state of its timeline must survive the deletions.
fn replacement(catalog: &Catalog, chain: ChainId, deletions: &[Deletion]) -> Option<ChainId> {
    let own = catalog.timeline_of(chain);
    let current = match catalog.current_timeline() {
        Some(timeline) => catalog.timeline(timeline),
        None => Vec::new(),
    };
    for timeline in [&own, &current] {
        // Only its snapshot is verified, so an older backup with a longer log does not count.
        let Some(newest) = timeline.iter().rfind(|chain| chain.is_full_backup()) else { continue };
        let Some(furthest) = timeline.iter().max_by_key(|chain| chain.end().index) else {
            continue;
        };
        let loses_backup = deletions.iter().any(|deleted| deleted.chain == newest.id());
        let loses_latest_state =
            deletions.iter().any(|deleted| catalog.depends_on(furthest.id(), deleted.chain));
        // An unusable chain has no timeline, so only the time in its id tells whether it is the newer one.
        let is_older = own.is_empty() && newest.id() < chain;
        if !loses_backup && !loses_latest_state && !is_older {
            return Some(newest.id());
        }
    }
    None
}

/// Returns true if a member may still write the log of this chain, or of one of its continuations.
fn has_live_log(catalog: &Catalog, id: ChainId) -> bool {
    let Some(chain) = catalog.chain(id) else { return false };
    catalog.live_logs(chain.timeline).into_iter().any(|log| catalog.depends_on(log, id))
}

/// Verifies the backup `kept`, and only then deletes. A dry run only prints.
fn carry_out(
    invocation: &Invocation<'_>,
    archive: &Archive,
    deletions: &[Deletion],
    kept: Option<ChainId>,
) -> Outcome {
    let is_json = Format::of(invocation)? == Format::Json;
    let is_dry_run = invocation.flags.bool("dry-run");
    for deletion in deletions {
        assert!(
            Some(deletion.chain) != kept || deletion.part == Part::Leftovers,
            "the verified backup stays"
        );
    }
    if deletions.is_empty() {
        return print(if is_json { "" } else { "Nothing to delete.\n" });
    }
    if !is_dry_run && let Some(kept) = kept.and_then(|id| archive.catalog.chain(id)) {
        archive.store.run(|store| store.verify(&kept.manifest)).map_err(|error| {
            Failure::error(format!(
                "nothing was deleted, because the newest backup could not be verified: {error}"
            ))
        })?;
    }
    for deletion @ Deletion { chain, part, names } in deletions {
        if !is_dry_run {
            archive.store.run(|store| store.delete_all(deletion)).map_err(store_failure)?;
        }
        let (name, words) = match part {
            Part::Whole => ("chain", "chain"),
            Part::Log => ("log", "the log of chain"),
            Part::Leftovers => ("leftovers", "the leftovers of chain"),
        };
        let catalog = &archive.catalog;
        let is_included = |other: &&Chain| {
            *part != Part::Leftovers
                && other.id() != *chain
                && catalog.depends_on(other.id(), *chain)
        };
        let continuations = Vec::from_iter(catalog.chains.iter().filter(is_included));
        let ids = Vec::from_iter(continuations.iter().map(|other| other.id()));
        let line = match is_json {
            true => json!({ "chain": chain.to_string(), "part": name, "objects": names.len(), "continuations": ids, "dryRun": is_dry_run }).to_string(),
            false => format!("{} {words} {chain} (objects: {})", if is_dry_run { "Would delete" } else { "Deleted" }, names.len()),
        };
        print(&format!("{line}\n"))?;
        if is_json {
            continue;
        }
        for other in continuations {
            print(&format!("  with its continuation {}, up to {}\n", other.id(), other.end()))?;
        }
    }
    Ok(())
}
