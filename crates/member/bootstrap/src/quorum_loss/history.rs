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

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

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

/// For each term, the first and the last entry that is known to be committed: its index, and the source that knows it.
struct CommittedTerms(BTreeMap<u64, [(u64, usize); 2]>);

impl CommittedTerms {
    fn collect(sources: &[Examined]) -> Self {
        let mut terms = BTreeMap::new();
        for (source, one) in sources.iter().enumerate() {
            let entries = one.wal.runs.iter().flat_map(|run| {
                run.positions().take_while(move |position| position.index <= run.commit)
            });
            let applied = one.databases.best.as_ref().map(|database| database.applied);
            let known = entries.chain(one.wal.snapshots.iter().copied()).chain(applied);
            for Position { term, index } in known.filter(|position| position.term > 0) {
                let found = (index, source);
                let [first, last] = terms.entry(term).or_insert([found; 2]);
                (*first, *last) = (found.min(*first), found.max(*last));
            }
        }
        Self(terms)
    }

    /// Whether this entry is known to be committed.
    fn contains(&self, Position { term, index }: Position) -> bool {
        self.0.get(&term).is_some_and(|[_, last]| index <= last.0)
    }

    /// Whether no log can have both this entry and the committed ones.
    fn excludes(&self, Position { term, index }: Position) -> bool {
        let mut later = self.0.range(term..).filter(|(other, _)| **other != term);
        self.0.range(..term).next_back().is_some_and(|(_, [_, last])| index <= last.0)
            || later.next().is_some_and(|(_, [first, _])| first.0 <= index)
    }
}

/// Refuses sources with conflicting histories.
pub(super) fn check(sources: &[Examined]) -> Result<(), RecoverError> {
    let conflict = |a: usize, b: usize, why: String| {
        let path = |source: usize| sources[source].source.path.clone();
        Err(match a == b {
            true => RecoverError::Inconsistent { path: path(a), why },
            false => RecoverError::Conflict { paths: [path(a), path(b)], why },
        })
    };
    let runs = all_runs(sources);
    for (place, &(b, _, one)) in runs.iter().enumerate() {
        for &(a, _, other) in &runs[..place] {
            let mut shared =
                one.after.max(other.after) + 1..=one.last_index().min(other.last_index());
            let differs = |index: &u64| {
                let marks = one.mark(*index).zip(other.mark(*index));
                marks.is_some_and(|(x, y)| x.term == y.term && x != y)
            };
            if let Some(index) = shared.find(differs) {
                return conflict(a, b, format!("entry {index} has different content in each"));
            }
        }
    }
    let terms = CommittedTerms::collect(sources).0;
    for ((term, [_, (last, a)]), (later, [(first, b), _])) in terms.iter().zip(terms.iter().skip(1))
    {
        if first <= last {
            let why = format!(
                "one has committed entry {last} in term {term}, and the other entry {first} in the later term {later}"
            );
            return conflict(*a, *b, why);
        }
    }
    Ok(())
}

/// Returns each run with the index of its source, and its own index there.
fn all_runs(sources: &[Examined]) -> Vec<(usize, usize, &Run)> {
    let runs = sources.iter().enumerate().flat_map(|(source, one)| {
        one.wal.runs.iter().enumerate().map(move |(place, run)| (source, place, run))
    });
    runs.collect()
}

/// A run without the entries that contradict committed ones.
struct Candidate<'s> {
    source: usize,
    place: usize,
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
            Some(own) => own == from || from.term == 0,
            // The segment with that entry is gone.
            None => {
                (is_committed && from.index <= self.run.commit)
                    || self.run.mark(from.index + 1).is_some_and(|next| next.term == from.term)
            }
        }
    }

    fn step(&self, after: u64) -> Step {
        Step { source: self.source, run: self.place, entries: after + 1..=self.last.index }
    }
}

/// Plans the recovery of sources that have passed [`check`].
pub(super) fn plan(sources: &[Examined]) -> Result<Plan, RecoverError> {
    let committed = CommittedTerms::collect(sources);
    let databases = sources.iter().enumerate().filter_map(|(source, one)| {
        one.databases.best.as_ref().map(|database| (source, database.applied))
    });
    // `max_by_key` returns the last of equals, and the operator expects the first.
    let base = databases.rev().max_by_key(|(_, applied)| applied.index);
    let start = base.map(|(_, applied)| applied).unwrap_or_default();
    let candidates: Vec<Candidate<'_>> = all_runs(sources)
        .into_iter()
        .filter_map(|(source, place, run)| {
            let last = run.positions().take_while(|entry| !committed.excludes(*entry)).last()?;
            Some(Candidate { source, place, run, last })
        })
        .collect();
    let routes = find_routes(&candidates, start, &committed);
    let best = routes.iter().rev().max_by_key(|(candidate, _)| candidate.last);
    let (last, steps) =
        best.map_or((start, Vec::new()), |(best, steps)| (best.last, steps.clone()));
    if base.is_none() && (steps.is_empty() || sources.iter().any(|one| one.wal.is_restored)) {
        let problems = sources.iter().flat_map(|one| [&one.databases.problems, &one.wal.problems]);
        return Err(RecoverError::NothingUsable {
            problems: problems.flatten().cloned().collect(),
        });
    }
    let position = |index: u64| {
        let step = steps.iter().find(|step| step.entries.contains(&index))?;
        sources[step.source].wal.runs[step.run].position(index)
    };
    let is_committed = |index: &u64| position(*index).is_some_and(|at| committed.contains(at));
    let commit = (start.index + 1..=last.index).rev().find(is_committed).unwrap_or(start.index);
    let newer = candidates.iter().filter(|other| last.term > 0 && other.last > last);
    let newer = newer.map(|other| other.last.index).max();
    let committed_ends = committed.0.values().map(|[_, last]| last.0);
    let known = committed_ends.chain(sources.iter().map(|one| one.wal.commit)).chain(newer).max();
    let unreachable = match known.filter(|known| *known > last.index) {
        Some(known) => Some(last.index + 1..=known),
        // A newer log may be shorter than the chosen one.
        None => newer.map(|newer| newer.min(commit + 1)..=newer),
    };
    let is_replaced = |end: Position| {
        committed.excludes(end)
            || (end.index > start.index && end < last && position(end.index) != Some(end))
    };
    let ends =
        sources.iter().enumerate().filter_map(|(source, one)| Some((source, one.wal.last()?)));
    let replaced = ends.filter(|(_, end)| is_replaced(*end)).map(|(source, _)| source).collect();
    Ok(Plan { database: base.map(|(source, _)| source), steps, commit, unreachable, replaced })
}

/// Returns the runs that can be reached from `start`, each with the steps to its last entry. Short routes come first.
fn find_routes<'c, 's>(
    candidates: &'c [Candidate<'s>],
    start: Position,
    committed: &CommittedTerms,
) -> Vec<(&'c Candidate<'s>, Vec<Step>)> {
    let (direct, mut waiting): (Vec<_>, Vec<_>) =
        candidates.iter().partition(|candidate| candidate.continues(start, true));
    let mut routes: Vec<_> = direct
        .into_iter()
        .map(|candidate| (candidate, vec![candidate.step(start.index)]))
        .collect();
    let mut next = 0;
    while let Some((from, steps)) = routes.get(next).cloned() {
        next += 1;
        let Some((own, before)) = steps.split_last() else { continue };
        waiting.retain(|to| {
            // If the logs differ at the first two indexes that they share, they differ at all later ones.
            let first = to.run.after.max(*own.entries.start());
            let shared = (first..=from.last.index.min(first + 1))
                .filter_map(|index| from.run.position(index))
                .find(|at| to.continues(*at, committed.contains(*at)));
            let Some(at) = shared else { return true };
            let shortened = Step { entries: *own.entries.start()..=at.index, ..own.clone() };
            routes.push((*to, [before, &[shortened, to.step(at.index)]].concat()));
            false
        });
    }
    routes
}
