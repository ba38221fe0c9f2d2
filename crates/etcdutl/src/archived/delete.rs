//! `snapshot prune` and `snapshot delete`. Both read back the newest backup that stays before they delete an older one.

use backup_format::{Chain, ChainId, Deletion, Part, Retention, Scope, Target};
use cmdline::{Failure, Flag, Flags, Kind, flag};
use serde_json::json;

use super::{Archive, SHORT_RETRY_TIMEOUT, STORE_FLAGS, join, store_failure};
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
            let live = archive.catalog.live_logs(chain.timeline);
            let reason = match live.iter().any(|log| archive.catalog.depends_on(*log, id)) {
                true => "a member may still write its log",
                false => "it is a daily or weekly backup, or the newest one does not replace it",
            };
            print(&format!("Keeping chain {id}: {reason}\n"))?;
        }
    }
    Ok(())
}

/// Deletes `--chain`, or its whole timeline.
pub(crate) fn delete(invocation: &Invocation<'_>) -> Outcome {
    let (url, flags) = (
        invocation.only_argument("snapshot delete requires exactly one argument")?,
        &invocation.flags,
    );
    let mut archive = open(url, flags)?;
    let Some(chain) = archive.chain else {
        return Err(Failure::arguments(format!(
            "snapshot delete needs --chain. To see all backups: {}",
            archive.list_command
        )));
    };
    let scope = if flags.bool("timeline") { Scope::Timeline(chain) } else { Scope::Chain(chain) };
    archive.list_logs(Scope::Restore(Target::Latest))?;
    archive.list_logs(scope)?;
    let catalog = &archive.catalog;
    let timeline = catalog.timeline_of(chain);
    let ids: Vec<ChainId> = if flags.bool("timeline") {
        timeline.iter().filter(|chain| chain.is_full_backup()).map(|chain| chain.id()).collect()
    } else {
        vec![chain]
    };
    if ids.is_empty() {
        return Err(Failure::error(format!(
            "backup {chain} is unusable, so its timeline is unknown; leave out --timeline"
        )));
    }
    let deletion = |id: &ChainId| {
        catalog
            .deletion(*id, Part::Whole)
            .ok_or_else(|| Failure::error(format!("the log of backup {id} cannot be listed")))
    };
    let deletions = ids.iter().map(deletion).collect::<Result<Vec<_>, _>>()?;
    // The newest backup of the same timeline replaces them, or else that of a timeline that was restored from it.
    let current =
        catalog.current_timeline().map(|current| catalog.timeline(current)).unwrap_or_default();
    let is_deleted = |other: ChainId| ids.iter().any(|id| catalog.depends_on(other, *id));
    // Only its snapshot is verified, so an older backup with a longer log does not count.
    let latest = |chains: &[&Chain]| {
        let furthest = chains.iter().max_by_key(|chain| chain.end().index)?;
        chains
            .iter()
            .rfind(|chain| chain.is_full_backup())
            .filter(|_| !is_deleted(furthest.id()))
            .map(|chain| chain.id())
    };
    let is_older = |kept: &ChainId| timeline.is_empty() && *kept < chain;
    let replacement = [latest(&timeline), latest(&current)]
        .into_iter()
        .flatten()
        .find(|kept| !ids.contains(kept) && !is_older(kept));
    let is_live = !flags.bool("timeline")
        && timeline
            .first()
            .is_some_and(|first| catalog.live_logs(first.timeline).into_iter().any(is_deleted));
    let refusal = match replacement {
        None => Some("this deletes the latest backup of a cluster, and no other backup replaces it: its writes may exist nowhere else; add --force only to discard them"),
        Some(_) => is_live.then_some("a member may still write the log of this backup; wait until a newer backup has a log, or add --force"),
    };
    if let Some(refusal) = refusal.filter(|_| !flags.bool("force")) {
        if flags.bool("dry-run") {
            carry_out(invocation, &archive, &deletions, None)?;
        }
        return Err(Failure::error(refusal));
    }
    carry_out(invocation, &archive, &deletions, replacement.filter(|_| !flags.bool("force")))
}

fn carry_out(
    invocation: &Invocation<'_>,
    archive: &Archive,
    deletions: &[Deletion],
    kept: Option<ChainId>,
) -> Outcome {
    let (is_json, is_dry_run) =
        (Format::of(invocation)? == Format::Json, invocation.flags.bool("dry-run"));
    if deletions.is_empty() {
        return print(if is_json { "" } else { "Nothing to delete.\n" });
    }
    if let Some(kept) = kept.and_then(|id| archive.catalog.chain(id)).filter(|_| !is_dry_run) {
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
        for other in continuations.iter().filter(|_| !is_json) {
            print(&format!("  with its continuation {}, up to {}\n", other.id(), other.end()))?;
        }
    }
    Ok(())
}
