//! Rebuilds the v2 store at the entry where the replay starts. That store is not in the database, but in the raft snapshots.

use machine::Committed;
use machine::membership::document;
use v2store::Store;

use super::history::Step;
use super::replay::read_entries;
use super::wal_scan::BOOTSTRAP_TERM;
use super::{Examined, Position, RecoverError, Survey};

/// Returns the v2 store at `start`, the database's last entry. Returns `None` if the cluster has not used the v2 API, or if no source has
/// both an earlier state of the store and the entries from there to `start`.
///
/// Example: the database ends at entry 130. A source has the raft snapshot at entry 100, and the entries 101 to 130 in its WAL.
pub(super) fn store_at(survey: &Survey, start: Position) -> Result<Option<Store>, RecoverError> {
    if !survey.sources.iter().any(|one| one.wal.has_v2_content) {
        return Ok(None);
    }
    // Without a database, the plan has the cluster's whole history.
    if start.index == 0 {
        return Ok(Some(Store::default()));
    }
    for (source, examined) in survey.sources.iter().enumerate() {
        let Some((index, mut store)) = newest_state(examined, start.index) else { continue };
        if index == start.index {
            return Ok(Some(store));
        }
        // The entries before a committed entry are committed too.
        let run = examined.wal.runs.iter().position(|run| {
            let is_committed =
                run.commit >= start.index || run.position(start.index) == Some(start);
            run.after <= index && start.index <= run.last_index() && is_committed
        });
        let Some(run) = run else { continue };
        let step = Step { source, run, entries: index + 1..=start.index };
        read_entries(survey, &step, |entry| {
            machine::replay_on_v2(&mut store, Committed::from_entry(entry)?)?;
            Ok(())
        })?;
        return Ok(Some(store));
    }
    Ok(None)
}

/// Returns the source's newest v2 store up to the entry `last`, with its index. Damaged files are skipped.
fn newest_state(examined: &Examined, last: u64) -> Option<(u64, Store)> {
    let snap = &examined.source.dirs.snap;
    let mut newest: Option<(u64, Store)> = None;
    for name in wal::snap::names(snap).unwrap_or_default() {
        let Ok(snapshot) = wal::snap::load(snap, &name) else { continue };
        let index = snapshot.metadata.index;
        if index <= last
            && newest.as_ref().is_none_or(|(known, _)| *known < index)
            && let Ok(store) = document::load(&snapshot.data.unwrap_or_default())
        {
            newest = Some((index, store));
        }
    }
    // A cluster begins with an empty store, unless it was restored.
    let wal = &examined.wal;
    let is_restored =
        wal.is_restored || wal.snapshots.iter().any(|record| record.term == BOOTSTRAP_TERM);
    if newest.is_none() && !is_restored {
        return Some((0, Store::default()));
    }
    newest
}
