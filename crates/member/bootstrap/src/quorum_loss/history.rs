//! Checks that the sources have one history, and chooses the database and the entries that reach its newest point.
//!
//! Two rules of raft decide everything here (the raft paper, sections 5.3 and 5.4):
//!
//! - logs that have an entry with the same index and term are equal up to that entry, so a replay may change from one WAL to
//!   another there. Different content at the same index and term is a conflict;
//! - all committed entries are in one log, whose terms never decrease. Committed entries that do not fit into one such log are a
//!   conflict. An uncommitted entry that does not fit was replaced by a later leader, and is left out.
//!
//! Among the remaining logs, the highest last term wins, and then the highest last index, as in an election.
//!
//! A *source* is the data directory of an old member, and is named by its index in the operator's list. A *run* is a sequence of
//! consecutive entries in a WAL; damage or a snapshot from the leader starts the next run. Positions compare by term, then by index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, RangeInclusive};

use super::wal_scan::Run;
use super::{Examined, Position, RecoverError};

/// The database to start from, and the entries to apply to it.
#[derive(Debug)]
pub(super) struct Plan {
    /// The source of the database; `None` for an empty one.
    pub(super) database: Option<usize>,
    pub(super) steps: Vec<Step>,
    /// The entries up to this index are known to be committed.
    pub(super) commit: u64,
    /// Later entries that existed, but that no step reaches.
    pub(super) unreachable: Option<RangeInclusive<u64>>,
    /// Sources whose last entries were replaced by a later leader.
    pub(super) replaced: BTreeSet<usize>,
}

/// Consecutive entries from one run of one WAL.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) source: usize,
    pub(super) run: usize,
    pub(super) entries: RangeInclusive<u64>,
}

/// An entry that a source knows to be committed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CommittedEntry {
    index: u64,
    source: usize,
}

/// The first and the last entry of a term that are known to be committed.
struct CommittedRange {
    first: CommittedEntry,
    last: CommittedEntry,
}

/// The committed entries of each term.
struct CommittedTerms(BTreeMap<u64, CommittedRange>);

impl CommittedTerms {
    /// An entry is committed if a WAL's commit index covers it, a raft snapshot was taken at it, or a database has applied it.
    fn collect(sources: &[Examined]) -> Self {
        let mut terms = Self(BTreeMap::new());
        for (source, examined) in sources.iter().enumerate() {
            for run in &examined.wal.runs {
                for entry in run.positions().take_while(|entry| entry.index <= run.commit) {
                    terms.add(entry, source);
                }
            }
            for &snapshot in &examined.wal.snapshots {
                terms.add(snapshot, source);
            }
            if let Some(database) = &examined.databases.best {
                terms.add(database.applied, source);
            }
        }
        terms
    }

    fn add(&mut self, Position { term, index }: Position, source: usize) {
        // The term is unknown, as in a database of etcd before 3.5.
        if term == 0 {
            return;
        }
        let entry = CommittedEntry { index, source };
        let range = self.0.entry(term).or_insert(CommittedRange { first: entry, last: entry });
        range.first = range.first.min(entry);
        range.last = range.last.max(entry);
    }

    /// Whether this entry is known to be committed. A leader that commits an entry also commits its earlier ones.
    fn contains(&self, Position { term, index }: Position) -> bool {
        self.0.get(&term).is_some_and(|range| index <= range.last.index)
    }

    /// Whether no log can have both this entry and the committed ones, because its terms would decrease.
    fn excludes(&self, Position { term, index }: Position) -> bool {
        let earlier_term = self.0.range(..term).next_back();
        let later_term = self.0.range((Bound::Excluded(term), Bound::Unbounded)).next();
        earlier_term.is_some_and(|(_, range)| index <= range.last.index)
            || later_term.is_some_and(|(_, range)| range.first.index <= index)
    }
}

/// Returns the first and the last entry of each term that are known to be committed.
pub(super) fn committed_entries(sources: &[Examined]) -> Vec<backup_format::CommittedEntry> {
    let mut entries = Vec::new();
    for (term, range) in CommittedTerms::collect(sources).0 {
        for index in [range.first.index, range.last.index] {
            entries.push(backup_format::CommittedEntry { index, term });
        }
    }
    entries
}

/// Refuses sources with conflicting histories.
///
/// Entries with the same index and term must be equal, and the committed entries of a term must precede those of every later term.
///
/// Example: one source has entry 20 in term 2, and another has committed entry 18 in term 3. That is a conflict only if entry 18, 19 or 20
/// of term 2 is committed too. Otherwise the leader of term 3 has replaced them.
pub(super) fn check(sources: &[Examined]) -> Result<(), RecoverError> {
    let mut earlier_runs = Vec::new();
    for (source, examined) in sources.iter().enumerate() {
        for run in &examined.wal.runs {
            for &(earlier_source, earlier_run) in &earlier_runs {
                if let Some(index) = first_conflict(run, earlier_run) {
                    let why = format!("entry {index} has different content in each");
                    return Err(conflict(sources, earlier_source, source, why));
                }
            }
            earlier_runs.push((source, run));
        }
    }

    let terms = CommittedTerms::collect(sources).0;
    for ((term, range), (later, later_range)) in terms.iter().zip(terms.iter().skip(1)) {
        let last = range.last.index;
        let first = later_range.first.index;
        if first <= last {
            let why = format!(
                "one has committed entry {last} in term {term}, and the other entry {first} in the later term {later}"
            );
            return Err(conflict(sources, range.last.source, later_range.first.source, why));
        }
    }
    Ok(())
}

/// Returns the first index at which two runs have the same term, but different content.
fn first_conflict(a: &Run, b: &Run) -> Option<u64> {
    for index in a.after.max(b.after) + 1..=a.last_index().min(b.last_index()) {
        if let Some(in_a) = a.mark(index)
            && let Some(in_b) = b.mark(index)
            && in_a.term == in_b.term
            && in_a != in_b
        {
            return Some(index);
        }
    }
    None
}

fn conflict(sources: &[Examined], a: usize, b: usize, why: String) -> RecoverError {
    let path = sources[a].source.path.clone();
    if a == b {
        return RecoverError::Inconsistent { path, why };
    }
    RecoverError::Conflict { paths: [path, sources[b].source.path.clone()], why }
}

/// A run without the entries that contradict committed ones.
struct Candidate<'s> {
    source: usize,
    /// Index of the run in that source's WAL.
    run_index: usize,
    run: &'s Run,
    last: Position,
}

impl Candidate<'_> {
    /// Whether this run has the entry after `from`, in a log that also has `from`.
    fn continues(&self, from: Position, is_committed: bool) -> bool {
        if !(self.run.after..self.last.index).contains(&from.index) {
            return false;
        }
        match self.run.position(from.index) {
            // Term 0 is that of an empty database, or of one that stores no term.
            Some(own) => own == from || from.term == 0,
            // The segment with that entry is gone. It was `from` if both are committed, or if the same leader wrote the next entry.
            None => {
                (is_committed && from.index <= self.run.commit)
                    || self.run.mark(from.index + 1).is_some_and(|next| next.term == from.term)
            }
        }
    }

    fn step(&self, after: u64) -> Step {
        Step { source: self.source, run: self.run_index, entries: after + 1..=self.last.index }
    }
}

/// The entries that lead from the database to a later position.
struct Route {
    /// The last entry that the database has applied.
    start: Position,
    steps: Vec<Step>,
    /// The last entry of the steps, or `start` if there are none.
    end: Position,
}

impl Route {
    /// Returns the entry that a step has at this index.
    fn position(&self, sources: &[Examined], index: u64) -> Option<Position> {
        let step = self.steps.iter().find(|step| step.entries.contains(&index))?;
        sources[step.source].wal.runs[step.run].position(index)
    }

    /// Returns the index of the last entry that is known to be committed.
    fn commit_index(&self, sources: &[Examined], committed: &CommittedTerms) -> u64 {
        for index in (self.start.index + 1..=self.end.index).rev() {
            if self.position(sources, index).is_some_and(|entry| committed.contains(entry)) {
                return index;
            }
        }
        self.start.index
    }

    /// Returns the route that leaves the last step at an entry which `next` continues, and follows `next` to its end.
    fn switch_to(
        &self,
        next: &Candidate<'_>,
        sources: &[Examined],
        committed: &CommittedTerms,
    ) -> Option<Self> {
        let (last_step, earlier_steps) = self.steps.split_last()?;
        let step_start = *last_step.entries.start();
        // If the logs differ at the first two indexes that they share, they differ at all later ones.
        let first_shared = next.run.after.max(step_start);
        for index in first_shared..=self.end.index.min(first_shared + 1) {
            if let Some(entry) = self.position(sources, index)
                && next.continues(entry, committed.contains(entry))
            {
                let mut steps = earlier_steps.to_vec();
                steps.push(Step { entries: step_start..=index, ..*last_step });
                steps.push(next.step(index));
                return Some(Self { start: self.start, steps, end: next.last });
            }
        }
        None
    }

    /// The replay must apply each entry after `start` exactly once.
    fn assert_consecutive(&self) {
        let mut last_index = self.start.index;
        for step in &self.steps {
            assert!(!step.entries.is_empty(), "a step has no entries");
            assert_eq!(*step.entries.start(), last_index + 1, "a step skips or repeats entries");
            last_index = *step.entries.end();
        }
        assert_eq!(last_index, self.end.index, "the steps do not reach the route's end");
    }
}

/// Plans the recovery of sources that have passed [`check`].
///
/// 1. Start from the database with the highest applied index. Without one, start from an empty database.
/// 2. Cut each run before its first entry that contradicts a committed one.
/// 3. Among the runs that can be reached from the database without a gap, follow the one whose last entry has the highest term, and then
///    the highest index. Its uncommitted entries are part of the plan.
/// 4. Report the later entries that cannot be reached, and the sources whose last entries were replaced.
///
/// Example:
///
/// ```text
/// source   database   WAL                                  commit index
/// a        at 10      1-15 in term 2                       11
/// b        at 8       1-12 in term 2, 13-14 in term 3      12
/// ```
///
/// The plan applies entries 11 to 14 of `b` to the database of `a`, and is committed up to 12. `a` has the longer log, but the leader of
/// term 3 has replaced its entries from 13 on.
pub(super) fn plan(sources: &[Examined]) -> Result<Plan, RecoverError> {
    let committed = CommittedTerms::collect(sources);
    let (database, start) = newest_database(sources).unzip();
    let candidates = candidates(sources, &committed);
    let route = newest_route(sources, &candidates, start.unwrap_or_default(), &committed);

    // A WAL alone cannot rebuild a restored cluster: its first keys are in no entry.
    let is_restored = sources.iter().any(|source| source.wal.is_restored);
    if database.is_none() && (route.steps.is_empty() || is_restored) {
        let mut problems = Vec::new();
        for source in sources {
            problems.extend_from_slice(&source.databases.problems);
            problems.extend_from_slice(&source.wal.problems);
        }
        return Err(RecoverError::NothingUsable { problems });
    }

    let commit = route.commit_index(sources, &committed);
    let unreachable = unreachable_entries(sources, &candidates, &committed, route.end, commit);
    let replaced = replaced_sources(sources, &committed, &route);

    route.assert_consecutive();
    assert!((route.start.index..=route.end.index).contains(&commit));
    Ok(Plan { database, steps: route.steps, commit, unreachable, replaced })
}

/// Returns the source whose database has applied the most entries, and its last entry. Among equals, the operator expects the first.
fn newest_database(sources: &[Examined]) -> Option<(usize, Position)> {
    let mut newest: Option<(usize, Position)> = None;
    for (source, examined) in sources.iter().enumerate() {
        if let Some(database) = &examined.databases.best
            && newest.is_none_or(|(_, applied)| database.applied.index > applied.index)
        {
            newest = Some((source, database.applied));
        }
    }
    newest
}

/// Cuts each run before its first entry that contradicts a committed one, and returns those that still have entries.
fn candidates<'s>(sources: &'s [Examined], committed: &CommittedTerms) -> Vec<Candidate<'s>> {
    let mut candidates = Vec::new();
    for (source, examined) in sources.iter().enumerate() {
        for (run_index, run) in examined.wal.runs.iter().enumerate() {
            let usable = run.positions().take_while(|entry| !committed.excludes(*entry));
            if let Some(last) = usable.last() {
                candidates.push(Candidate { source, run_index, run, last });
            }
        }
    }
    candidates
}

/// Returns the route from `start` with the newest end. The search is breadth-first, so among equals the fewest steps win.
fn newest_route(
    sources: &[Examined],
    candidates: &[Candidate<'_>],
    start: Position,
    committed: &CommittedTerms,
) -> Route {
    let mut queue = VecDeque::new();
    let mut unvisited = Vec::new();
    for candidate in candidates {
        // A database has applied only committed entries.
        if candidate.continues(start, true) {
            queue.push_back(Route {
                start,
                steps: vec![candidate.step(start.index)],
                end: candidate.last,
            });
        } else {
            unvisited.push(candidate);
        }
    }

    let mut newest = Route { start, steps: Vec::new(), end: start };
    while let Some(route) = queue.pop_front() {
        for candidate in std::mem::take(&mut unvisited) {
            match route.switch_to(candidate, sources, committed) {
                Some(switched) => queue.push_back(switched),
                None => unvisited.push(candidate),
            }
        }
        if newest.steps.is_empty() || route.end > newest.end {
            newest = route;
        }
    }
    newest
}

/// Returns the entries that a route to `end` lacks, although they are committed or belong to a newer log.
fn unreachable_entries(
    sources: &[Examined],
    candidates: &[Candidate<'_>],
    committed: &CommittedTerms,
    end: Position,
    commit: u64,
) -> Option<RangeInclusive<u64>> {
    let mut newer_log_end = None;
    for candidate in candidates {
        // If the term of `end` is unknown, every log would look newer.
        if end.term > 0 && candidate.last > end {
            newer_log_end = newer_log_end.max(Some(candidate.last.index));
        }
    }
    let mut highest_known = newer_log_end.unwrap_or(0);
    for range in committed.0.values() {
        highest_known = highest_known.max(range.last.index);
    }
    for source in sources {
        highest_known = highest_known.max(source.wal.commit);
    }
    if highest_known > end.index {
        return Some(end.index + 1..=highest_known);
    }
    // A newer log may be shorter than the chosen one. It can differ anywhere after the commit index.
    let last = newer_log_end?;
    Some(last.min(commit + 1)..=last)
}

/// Returns the sources whose last entry contradicts a committed one, or is missing from the newer log that the route follows.
fn replaced_sources(
    sources: &[Examined],
    committed: &CommittedTerms,
    route: &Route,
) -> BTreeSet<usize> {
    let mut replaced = BTreeSet::new();
    for (source, examined) in sources.iter().enumerate() {
        let Some(last) = examined.wal.last() else { continue };
        let is_superseded = last.index > route.start.index
            && last < route.end
            && route.position(sources, last.index) != Some(last);
        if committed.excludes(last) || is_superseded {
            replaced.insert(source);
        }
    }
    replaced
}
