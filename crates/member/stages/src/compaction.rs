//! Compactions in the background: short steps that take turns with the commits.
//!
//! A compaction reads the rows that it deletes, from disk if the database is larger than the page cache. So the committer runs
//! each [`Step`], and the apply stage only buffers the deletions that come back in [`Stepped`]. The apply stage owns the `Scheduler`.
//! The compaction travels with its step, and no database is installed or defragmented meanwhile.
//!
//! A compaction deletes at most `Policy::compaction_batch` rows in each `Policy::compaction_pause`. It divides them into short steps, because a
//! thread that is woken for a put may have to wait for the step's core. The pause after a step is never shorter than
//! that of [`crate::pace`]. A step that had to wait for a commit is larger, so that a compaction keeps its pace
//! under load. A row that cannot be read ends the compaction.
//!
//! A deleted row makes the commit write its whole leaf again, with any large value in it. So the steps count the size of the rows that
//! stay. At the limit of [`crate::space`] they wait for a commit, whose freed pages the next one reuses.

use std::collections::VecDeque;
use std::time::Duration;

use mvcc::{Compaction, CompactionStep, StorageError};

use crate::{CompactionDone, Environment};

/// Rewritten bytes at which a commit is due. They are scattered over the file, and a sync of the WAL may queue behind them all.
pub(crate) const COMMIT_BYTES: u64 = 1_500_000;

/// Largest size of a delayed step, in normal steps.
const CATCH_UP_FACTOR_MAX: u32 = 64;

/// Rows that take about a millisecond in a large index.
const STEP_ROWS: usize = 200;

/// Most steps for one batch. The default pause then gives an interval that timers can still keep.
const STEPS_PER_BATCH_MAX: u8 = 5;

/// Returns the rows of a step, and the time from its start to that of the next.
pub(crate) fn step_size(batch: usize, pause: Duration) -> (usize, Duration) {
    let steps = u8::try_from(batch / STEP_ROWS).unwrap_or(u8::MAX).clamp(1, STEPS_PER_BATCH_MAX);
    (batch.div_ceil(steps.into()), pause / steps.into())
}

/// A step, for the committer.
#[derive(Debug)]
pub struct Step {
    compaction: Compaction,
    rows: usize,
    kept_bytes_max: u64,
}

/// The result of a step, for the apply stage.
#[derive(Debug)]
pub struct Stepped {
    compaction: Compaction,
    result: Result<CompactionStep, StorageError>,
    pub(crate) took: vfs::Times,
}

impl Step {
    pub(crate) fn run(mut self, env: &impl Environment) -> Stepped {
        let begin = env.times();
        let result = self.compaction.step_within(self.rows, self.kept_bytes_max);
        Stepped { compaction: self.compaction, result, took: env.times().since(begin) }
    }
}

/// Runs the unfinished compactions in order. See the [module's documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    waiting: VecDeque<Compaction>,
    /// The revision of the compaction that the committer has.
    stepping: Option<i64>,
    /// Whether the last job was a commit, so that a step goes before the next commit.
    has_turn: bool,
    /// End of the pause; `None` before the first step of a compaction.
    next_step: Option<Duration>,
    /// When the first compaction began, and the rows that it has removed so far.
    progress: Option<(Duration, usize)>,
    /// The bytes that the buffered deletions make the next commit write again, and the same for the last commit that was taken.
    rewritten_bytes: u64,
    taken_bytes: u64,
    /// Commits until the pages of the last finished compaction are free: one deletes its rows, and the next releases their pages.
    commits_until_free: u8,
}

impl Scheduler {
    pub(crate) fn new(interrupted: Option<Compaction>) -> Self {
        Self { waiting: interrupted.into_iter().collect(), ..Self::default() }
    }

    pub(crate) fn push(&mut self, compaction: Compaction) {
        self.waiting.push_back(compaction);
    }

    pub(crate) fn has_step(&self) -> bool {
        self.stepping.is_some()
    }

    /// Returns the revisions of the first and the last unfinished compaction.
    pub(crate) fn revisions(&self) -> Option<(i64, i64)> {
        let first = self.stepping.or(self.waiting.front().map(Compaction::revision))?;
        Some((first, self.waiting.back().map_or(first, Compaction::revision)))
    }

    /// Returns whether a compaction is unfinished, or its pages are not free yet.
    pub(crate) fn has_pages_to_free(&self) -> bool {
        self.revisions().is_some() || self.commits_until_free > 0
    }

    /// Ends the pause, and lets the next compaction skip its hash.
    pub(crate) fn hurry(&mut self) {
        self.next_step = None;
        if let Some(compaction) = self.waiting.front_mut() {
            compaction.skip_hash();
        }
    }

    /// Returns when the next step is due, if the committer has no job.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.waiting.front().map(|_| self.next_step.unwrap_or_default())
    }

    pub(crate) fn commit_taken(&mut self) {
        self.has_turn = true;
        self.taken_bytes = std::mem::take(&mut self.rewritten_bytes);
    }

    pub(crate) fn commit_ended(&mut self) {
        self.commits_until_free = self.commits_until_free.saturating_sub(1);
    }

    /// Records that the last commit has found no space, so its deletions are buffered again.
    pub(crate) fn commit_refused(&mut self) {
        self.rewritten_bytes += std::mem::take(&mut self.taken_bytes);
    }

    pub(crate) fn rewritten_bytes(&self) -> u64 {
        self.rewritten_bytes
    }

    /// Returns the next step, if one is due. Call it only while the committer has no job.
    pub(crate) fn take_step(
        &mut self,
        (rows, interval): (usize, Duration),
        kept_bytes_max: u64,
        is_commit_due: bool,
        now: Duration,
    ) -> Option<Step> {
        let delay = now.checked_sub(self.next_step.unwrap_or(now))?;
        if is_commit_due && !self.has_turn {
            return None;
        }
        let compaction = self.waiting.pop_front()?;
        (self.stepping, self.has_turn) = (Some(compaction.revision()), false);
        self.progress.get_or_insert((now, 0));
        let missed =
            (1..CATCH_UP_FACTOR_MAX).filter(|&steps| interval.saturating_mul(steps) < delay);
        Some(Step { compaction, rows: rows.saturating_mul(1 + missed.count()), kept_bytes_max })
    }

    /// Buffers the deletions of a step. Returns the summary if the compaction has finished.
    ///
    /// `paced` is the pause of [`crate::pace`]. `pause` also keeps the rate of the flags, which does not apply to the hash.
    pub(crate) fn step_ended(
        &mut self,
        stepped: Stepped,
        writer: &mut backend::Writer,
        (paced, pause): (Duration, Duration),
        env: &mut impl Environment,
    ) -> Result<Option<CompactionDone>, StorageError> {
        let Stepped { compaction, result, .. } = stepped;
        self.stepping = None;
        let (step, begin) = (result?, env.now());
        let mut rows = 0;
        if let CompactionStep::Delete { rows: deleted, kept_bytes, .. } = &step {
            rows = deleted.len();
            self.rewritten_bytes += kept_bytes;
        }
        let least = if step == CompactionStep::Hashed { paced } else { Duration::ZERO };
        let pause = if step.wants_pause() { pause } else { least };
        let has_finished = step.apply(writer).is_break();
        let end = env.now();
        env.compaction_stepped(rows, end.saturating_sub(begin));
        let (began, earlier_rows) = self.progress.take().unwrap_or((begin, 0));
        if has_finished {
            self.next_step = None;
            self.commits_until_free = 2;
            let (revision, took) = (compaction.revision(), end.saturating_sub(began));
            return Ok(Some(CompactionDone { revision, rows: earlier_rows + rows, took }));
        }
        self.waiting.push_front(compaction);
        (self.next_step, self.progress) = (Some(end + pause), Some((began, earlier_rows + rows)));
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_a_finished_compaction_are_free_after_its_commits() {
        let mut scheduler = Scheduler { commits_until_free: 2, ..Scheduler::new(None) };
        for expected in [true, true, false] {
            assert_eq!(scheduler.has_pages_to_free(), expected);
            scheduler.commit_ended();
        }
    }

    const PACE: (usize, Duration) = (200, Duration::from_millis(2));

    fn scheduler() -> Scheduler {
        let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
        let (mut writer, reader) =
            backend::open(&vfs::sim::SimDisk::new().dir(), &options).unwrap();
        let rules = machine::mvcc_rules(machine::Version::EMULATED[0]);
        let mut store = mvcc::Store::open(reader, rules).unwrap().store;
        Scheduler::new(Some(store.compact(&mut writer, 1).unwrap()))
    }

    #[test]
    fn compaction_keeps_the_rate_of_its_flags_in_shorter_steps() {
        let ms = Duration::from_millis;
        assert_eq!(step_size(1000, ms(10)), PACE);
        assert_eq!(step_size(1, ms(1000)), (1, ms(1000)));
        assert_eq!(step_size(100_000, ms(10)), (20_000, ms(2)));
    }

    #[test]
    fn compaction_takes_turns_with_commits_and_makes_up_for_the_delay() {
        let (mut scheduler, ms) = (scheduler(), Duration::from_millis);
        scheduler.next_step = Some(ms(100));
        assert!(scheduler.take_step(PACE, 1, false, ms(99)).is_none());
        assert!(scheduler.take_step(PACE, 1, true, ms(100)).is_none());
        scheduler.commit_taken();
        assert_eq!(scheduler.take_step(PACE, 1, true, ms(121)).unwrap().rows, 11 * 200);
        assert_eq!((scheduler.revisions(), scheduler.deadline()), (Some((1, 1)), None));
    }
}
