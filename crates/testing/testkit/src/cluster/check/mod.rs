//! Checks a history of client operations against the committed events. These are pure functions: no server is asked here.
//!
//! The *witness* is the sequence of committed events, read back through a watch when no client is active. With it,
//! linearizability can be checked without a search: every response has a revision, and so its place in the sequence.
//!
//! ```text
//! revision    2        3         4          5
//! written by  put a ✓  del b ?   pair ✓     lease 7        ✓ acknowledged here   ? no answer, found here
//! known from  10 ms    25 ms     25 ms      90 ms          the first time that a client saw this revision or a later one
//! ```
//!
//! - Every acknowledged write is found at its revision, with its value. All other events are writes without a response,
//!   once each, or the ends of leases.
//! - No client sees a write before it was sent. No linearizable response is older than a revision that any client had
//!   seen when the request was sent.
//! - The content of a response is the state of the model at the response's revision.
//! - Serializable reads of one client on one process never go back to an older revision.
//! - Watches (`watch`) and leases (`lease`) have files of their own.

mod lease;
mod store;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::history::{Action, History, Lease, Operation, Outcome};
pub use store::Store;

/// Number of checks after which a write without a response is no longer expected: its request cannot be in progress any more.
const UNKNOWN_CHECKS_MAX: u32 = 3;

/// Returns true for the key of a lock. Members write those, and their clients check them.
fn is_of_lock(event: &Event) -> bool {
    event.kv.as_ref().is_some_and(|kv| kv.key.starts_with(super::locks::PREFIX.as_bytes()))
}

/// Counts of what was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Operations of the histories.
    pub operations: u64,
    /// Acknowledged writes, all found.
    pub acknowledged: u64,
    /// Writes without an answer that were found.
    pub unknown_found: u64,
    /// Linearizable reads, and writes that found nothing to do.
    pub linearizable_reads: u64,
    /// Serializable reads.
    pub serializable_reads: u64,
    /// Events that watches delivered.
    pub events: u64,
    /// Watch responses without events, which only report progress.
    pub bookmarks: u64,
    /// Leases that ran out.
    pub leases_expired: u64,
    /// Leases that were revoked.
    pub leases_revoked: u64,
    /// Leases that ended early where that is tolerated.
    pub leases_cut_short: u64,
    /// Times that a client held a lock or led an election, always alone.
    pub lock_turns: u64,
    /// The last revision.
    pub revision: i64,
}

/// Checks histories one after the other. Each must start after the previous one has ended.
#[derive(Debug, Default)]
pub struct Checker {
    store: Store,
    /// Writes without a response, with the number of checks since.
    unknown: Vec<(u32, Operation)>,
    leases: BTreeMap<i64, Lease>,
    /// Revision of the last compaction. Previous values below it may be missing in events.
    compacted: i64,
    /// Whether a lease may end early because of a deposed leader.
    is_tolerant: bool,
    summary: Summary,
}

impl Checker {
    /// Starts with an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts leases that ended early across a change of leaders, instead of failing. Real etcd has this bug.
    pub fn tolerate_deposed_leaders(&mut self) {
        self.is_tolerant = true;
    }

    /// The last revision that was read back.
    pub fn revision(&self) -> i64 {
        self.store.revision()
    }

    /// Counts of all checks so far.
    pub fn summary(&self) -> Summary {
        self.summary
    }

    /// Records that the history up to a revision was compacted.
    pub fn compact(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
    }

    /// Checks a history; `witness` has all events since the last check, revision by revision.
    pub fn check(&mut self, history: History, witness: &[(i64, Vec<Event>)]) -> Result<()> {
        let observed = Observed::of(&history);
        let base = self.revision();
        let mut acknowledged = BTreeMap::new();
        for operation in &history.operations {
            self.summary.operations += 1;
            match &operation.outcome {
                Outcome::Unknown if operation.action.is_write() => {
                    self.unknown.push((0, operation.clone()));
                }
                Outcome::Done { revision, is_written: true, .. } => {
                    ensure!(
                        *revision > base,
                        "acknowledged at revision {revision}, which was read back before: {operation:?}"
                    );
                    let other = acknowledged.insert(*revision, operation);
                    ensure!(
                        other.is_none(),
                        "two writes acknowledged at revision {revision}: {operation:?} and {other:?}"
                    );
                }
                Outcome::Unknown | Outcome::Done { .. } | Outcome::Refused(_) => {}
            }
        }
        self.learn_leases(history.leases);
        for (revision, events) in witness {
            self.account_for(*revision, events, acknowledged.remove(revision), &observed)
                .with_context(|| format!("revision {revision}"))?;
        }
        if let Some((revision, operation)) = acknowledged.first_key_value() {
            bail!(
                "lost: acknowledged at revision {revision}, but the history ends at {}: {operation:?}",
                self.revision()
            );
        }
        self.check_answers(&history.operations, &observed)?;
        check_serializable(&history.operations, &history.starts)?;
        for watch in &history.watches {
            let counts = watch::check(watch, &self.store, self.compacted).with_context(|| {
                format!(
                    "watch on member {} of {:?}..{:?} from revision {}",
                    watch.member, watch.key, watch.range_end, watch.start
                )
            })?;
            self.summary.events += counts.events;
            self.summary.bookmarks += counts.bookmarks;
        }
        for (checks, _) in &mut self.unknown {
            *checks += 1;
        }
        self.unknown.retain(|(checks, _)| *checks < UNKNOWN_CHECKS_MAX);
        self.summary.revision = self.revision();
        Ok(())
    }

    /// Finds the write that made a revision, checks it, and adds the revision to the model.
    fn account_for(
        &mut self,
        revision: i64,
        events: &[Event],
        acknowledged: Option<&Operation>,
        observed: &Observed,
    ) -> Result<()> {
        let known = observed.first_seen(revision);
        let writer = match acknowledged {
            Some(operation) => {
                ensure!(
                    self.matches(&operation.action, events),
                    "acknowledged: {operation:?}; found: {events:?}"
                );
                self.summary.acknowledged += 1;
                Some(operation.clone())
            }
            None => self.take_unknown(events, known),
        };
        if let Some(writer) = writer {
            ensure!(
                known.is_none_or(|known| writer.invoked <= known),
                "was known at {known:?}, before it was sent: {writer:?}"
            );
            if let Outcome::Done { found, .. } = &writer.outcome {
                let before = self.state(&writer.action, revision - 1);
                ensure!(*found == before, "{writer:?} should have found {before:?}");
            }
        } else if !events.iter().all(is_of_lock) {
            self.end_lease(events, known, observed)?;
        }
        self.store.append(revision, events)
    }

    /// Removes and returns the write without a response that made these events.
    fn take_unknown(&mut self, events: &[Event], known: Option<Duration>) -> Option<Operation> {
        let is_writer = |operation: &Operation| {
            known.is_none_or(|known| operation.invoked <= known)
                && self.matches(&operation.action, events)
        };
        let place = self.unknown.iter().position(|(_, operation)| is_writer(operation))?;
        self.summary.unknown_found += 1;
        Some(self.unknown.swap_remove(place).1)
    }

    /// Returns true if the action makes these events when it is applied as the next revision.
    fn matches(&self, action: &Action, events: &[Event]) -> bool {
        let is_put = |event: &Event, key: &Bytes, value: &Bytes, lease: i64| {
            event.r#type() == EventType::Put
                && event
                    .kv
                    .as_ref()
                    .is_some_and(|kv| kv.key == *key && kv.value == *value && kv.lease == lease)
        };
        match (action, events) {
            (Action::Put { key, value, lease }, [event]) => is_put(event, key, value, *lease),
            (Action::PutPair([a, b]), [first, second]) => {
                is_put(first, &a.0, &a.1, 0) && is_put(second, &b.0, &b.1, 0)
            }
            (Action::CompareAndPut { key, expected, value }, [event]) => {
                let last = self.store.get(key, self.revision()).map_or(0, |kv| kv.mod_revision);
                last == *expected && is_put(event, key, value, 0)
            }
            (Action::Delete { key }, [event]) => {
                event.r#type() == EventType::Delete
                    && event.kv.as_ref().is_some_and(|kv| kv.key == *key)
            }
            (_, _) => false,
        }
    }

    /// The model's state of an action's keys.
    fn state(&self, action: &Action, revision: i64) -> Vec<KeyValue> {
        let keys: Vec<(&[u8], &[u8])> = match action {
            Action::Put { key, .. }
            | Action::CompareAndPut { key, .. }
            | Action::Delete { key } => vec![(key, b"")],
            Action::PutPair([a, b]) => vec![(&a.0, b""), (&b.0, b"")],
            Action::Read { key, range_end, .. } => vec![(key, range_end)],
        };
        let found = keys.iter().flat_map(|(key, end)| self.store.range(key, end, revision));
        found.cloned().collect()
    }

    /// Checks the content of responses, and that linearizable ones are not stale.
    fn check_answers(&mut self, operations: &[Operation], observed: &Observed) -> Result<()> {
        for operation in operations {
            let Outcome::Done { revision, is_written, found, .. } = &operation.outcome else {
                continue;
            };
            ensure!(
                *revision <= self.revision(),
                "an answer at revision {revision}, but the history ends at {}: {operation:?}",
                self.revision()
            );
            let is_serializable =
                matches!(operation.action, Action::Read { is_serializable: true, .. });
            if !is_serializable {
                let floor = observed.revision_seen_before(operation.invoked);
                ensure!(
                    *revision >= floor,
                    "stale: answered at revision {revision}, when revision {floor} was known before it was asked: {operation:?}"
                );
            }
            if *is_written {
                // `account_for` has compared it with the model already.
                continue;
            }
            let state = self.state(&operation.action, *revision);
            ensure!(*found == state, "wrong: {operation:?} should have found {state:?}");
            match &operation.action {
                Action::CompareAndPut { expected, .. } => {
                    let last = state.first().map_or(0, |kv| kv.mod_revision);
                    ensure!(last != *expected, "the comparison holds: {operation:?}");
                }
                Action::Delete { .. } => {
                    ensure!(state.is_empty(), "should have deleted {state:?}: {operation:?}");
                }
                Action::Put { .. } | Action::PutPair(_) => {
                    bail!("a put that wrote nothing: {operation:?}")
                }
                Action::Read { .. } => {}
            }
            if is_serializable {
                self.summary.serializable_reads += 1;
            } else {
                self.summary.linearizable_reads += 1;
            }
        }
        Ok(())
    }
}

/// Checks that serializable reads of a client on one member never go back to an older revision, unless the member was
/// restarted.
fn check_serializable(operations: &[Operation], starts: &[(usize, Duration)]) -> Result<()> {
    let mut last: BTreeMap<(usize, usize), (Duration, i64)> = BTreeMap::new();
    for operation in operations {
        let Outcome::Done { revision, .. } = operation.outcome else { continue };
        let place = (operation.client, operation.member);
        if matches!(operation.action, Action::Read { is_serializable: true, .. })
            && let Some((returned, before)) = last.get(&place)
        {
            let is_restarted = starts.iter().any(|(member, at)| {
                *member == operation.member && (*returned..=operation.returned).contains(at)
            });
            ensure!(
                revision >= *before || is_restarted,
                "went back from revision {before} on one member: {operation:?}"
            );
        }
        last.insert(place, (operation.returned, revision));
    }
    Ok(())
}

/// When clients first saw each revision and each raft term.
#[derive(Debug)]
struct Observed {
    /// By revision: the earliest time at which a client saw this revision or a later one.
    by_revision: Vec<(i64, Duration)>,
    /// By time: the highest revision seen until then.
    by_time: Vec<(Duration, i64)>,
    /// By time: the highest raft term seen until then.
    terms: Vec<(Duration, u64)>,
    /// By raft term: when the last write that was acknowledged in it was sent.
    last_writes: BTreeMap<u64, Duration>,
}

impl Observed {
    fn of(history: &History) -> Self {
        let answers = history.operations.iter().filter_map(|operation| match operation.outcome {
            Outcome::Done { revision, .. } => Some((revision, operation.returned)),
            Outcome::Unknown | Outcome::Refused(_) => None,
        });
        let batches = history.watches.iter().flat_map(|watch| &watch.batches);
        let shown = batches.map(|batch| (batch.revision, batch.received));
        let mut by_revision: Vec<(i64, Duration)> = answers.chain(shown).collect();
        let mut by_time: Vec<(Duration, i64)> =
            by_revision.iter().map(|(revision, time)| (*time, *revision)).collect();
        by_revision.sort_unstable();
        let mut earliest = Duration::MAX;
        for (_, time) in by_revision.iter_mut().rev() {
            earliest = earliest.min(*time);
            *time = earliest;
        }
        by_time.sort_unstable();
        let mut highest = 0;
        for (_, revision) in &mut by_time {
            highest = highest.max(*revision);
            *revision = highest;
        }
        let mut terms: Vec<(Duration, u64)> = history
            .watches
            .iter()
            .flat_map(|watch| &watch.batches)
            .map(|batch| (batch.received, batch.term))
            .collect();
        let mut last_writes: BTreeMap<u64, Duration> = BTreeMap::new();
        for operation in &history.operations {
            let Outcome::Done { term, is_written, .. } = operation.outcome else { continue };
            terms.push((operation.returned, term));
            if is_written {
                let last = last_writes.entry(term).or_default();
                *last = operation.invoked.max(*last);
            }
        }
        terms.sort_unstable();
        let mut highest = 0;
        for (_, term) in &mut terms {
            highest = highest.max(*term);
            *term = highest;
        }
        Self { by_revision, by_time, terms, last_writes }
    }

    /// The first time that a client saw this revision or a later one.
    fn first_seen(&self, revision: i64) -> Option<Duration> {
        let place = self.by_revision.partition_point(|(at, _)| *at < revision);
        self.by_revision.get(place).map(|(_, time)| *time)
    }

    /// The highest revision that any client saw before a time.
    fn revision_seen_before(&self, time: Duration) -> i64 {
        let place = self.by_time.partition_point(|(at, _)| *at < time);
        place
            .checked_sub(1)
            .and_then(|last| self.by_time.get(last))
            .map_or(0, |(_, revision)| *revision)
    }

    /// The highest raft term that any client saw up to a time.
    fn term_at(&self, time: Duration) -> u64 {
        let place = self.terms.partition_point(|(at, _)| *at <= time);
        place.checked_sub(1).and_then(|last| self.terms.get(last)).map_or(0, |(_, term)| *term)
    }

    /// A time at which certainly no leader of a later term was elected: a quorum accepted a write of this term after it.
    fn no_successor_until(&self, term: u64) -> Duration {
        self.last_writes.range(..=term).map(|(_, sent)| *sent).max().unwrap_or_default()
    }
}
