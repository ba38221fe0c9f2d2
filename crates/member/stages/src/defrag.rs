//! Defragmentation in the background: short steps that take turns with the commits.
//!
//! ```text
//! request ─► Compacting ─────────► Committing ─────────► Copying ────────────────► Idle
//!            earlier compactions   their deletions       step, commit, step, ...   the old file is truncated
//!            finish                are committed         the last step swaps       in steps, once no view uses it
//!                                                        └ later compactions wait ┘
//! ```
//!
//! The apply stage owns the `Scheduler`, and the committer runs each [`Step`]. The copy travels with the step, and returns in
//! [`Stepped`]. So nothing is shared, and a cancellation waits for one step at most.
//!
//! A step copies [`DefragPolicy::copy_bytes`] plus the bytes committed since the last one, so the copy catches up under any load.
//! Each step syncs its own writes: the disk never has a large backlog in front of a WAL sync. [`crate::pace`] has the pauses
//! between the steps. When a caller's timeout is running out, steps are larger and have no pauses.
//!
//! Only the attempt shows how large the copy is. It ends when its next step does not fit, which leaves room for the commits.
//!
//! An error before the swap only fails the defragmentation. Shutdown cancels it. The installation of a snapshot cancels it too, and
//! it starts again on the new database.

use std::mem;
use std::time::Duration;

use backend::{DefragJob, RetiredFile, Rewrite};

use crate::commit::Effect;
use crate::space::RETRY;
use crate::{Environment, Volumes};

/// Size of a hurried step, in normal steps.
const HURRY_FACTOR: u64 = 32;

/// Interval at which a replaced file is checked for remaining views.
const IN_USE_INTERVAL: Duration = Duration::from_secs(1);

/// Sizes of the steps.
#[derive(Debug, Clone, Copy)]
pub struct DefragPolicy {
    /// Bytes that a step copies and syncs.
    pub copy_bytes: u64,
    /// Bytes by which a step truncates a replaced file.
    pub release_bytes: u64,
}

impl Default for DefragPolicy {
    fn default() -> Self {
        // A step is about as large as a commit under load, so it delays a WAL sync no longer than a commit does.
        Self { copy_bytes: 512 << 10, release_bytes: 4 << 20 }
    }
}

/// Why a defragmentation was canceled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cancellation {
    /// The member stops.
    Shutdown,
    /// The leader's snapshot replaces the database. The defragmentation starts again afterwards.
    Snapshot,
}

/// A defragmentation that is copying.
#[derive(Debug)]
struct Run<W> {
    rewrite: Rewrite,
    waiters: Vec<W>,
    /// Time of the first step.
    began: Option<Duration>,
    /// Time for which the next step has waited for disk space.
    waited: Duration,
}

/// A step, for the committer.
#[derive(Debug)]
pub struct Step<W> {
    job: DefragJob,
    work: Work<W>,
    bytes: u64,
}

#[derive(Debug)]
enum Work<W> {
    Copy(Run<W>),
    Release(RetiredFile),
}

/// The result of a step, for the apply stage.
#[derive(Debug)]
pub struct Stepped<W> {
    /// The defragmentation, if it needs more steps.
    run: Option<Run<W>>,
    /// A file that still has space to release.
    retired: Option<RetiredFile>,
    pub(crate) took: vfs::Times,
}

impl<W> Step<W> {
    /// Runs the step. If the defragmentation ends, adds the answers for its callers to `effects`.
    pub(crate) fn run(
        self,
        volumes: &Volumes,
        env: &mut impl Environment,
        effects: &mut Vec<Effect<W>>,
    ) -> Stepped<W> {
        let begin = env.times();
        let (run, retired) = match self.work {
            Work::Copy(run) => run.copy(self.job, self.bytes, volumes, env, effects),
            Work::Release(mut file) => {
                let is_done = file.shrink(self.bytes).unwrap_or_else(|error| {
                    // Closing the file releases the rest.
                    let error = backend::Error::from(error);
                    tracing::warn!(%error, "failed to truncate an unused database file; closing it");
                    true
                });
                let rest = (!is_done).then_some(file);
                volumes.regrow_next_segment();
                (None, rest)
            }
        };
        Stepped { run, retired, took: env.times().since(begin) }
    }
}

impl<W> Run<W> {
    fn copy(
        mut self,
        job: DefragJob,
        bytes: u64,
        volumes: &Volumes,
        env: &mut impl Environment,
        effects: &mut Vec<Effect<W>>,
    ) -> (Option<Self>, Option<RetiredFile>) {
        let begin = env.now();
        let began = *self.began.get_or_insert_with(|| {
            env.defragmentation_begins();
            begin
        });
        // Rows may fill only half of their pages.
        let (step_bytes, waited) = (bytes.saturating_mul(2), mem::take(&mut self.waited));
        let stepped =
            match volumes.make_room_for_copy(step_bytes, job.rest_bytes(&self.rewrite), waited) {
                Ok(true) => job.step(&mut self.rewrite, bytes),
                Ok(false) => return (Some(Self { waited: waited + RETRY, ..self }), None),
                Err(error) => Err(job.refusal(error)),
            };
        let Some(result) = stepped.transpose() else {
            return (Some(self), None);
        };
        let retired = self.rewrite.end();
        let end = env.now();
        if result.is_ok() {
            env.defragmentation_swapped(end.saturating_sub(begin));
        }
        env.defragmented(&result, end.saturating_sub(began));
        let answer = result.map(drop).map_err(|error| error.to_string());
        let answers = self.waiters.into_iter().map(|waiter| Effect::Answer(waiter, answer.clone()));
        effects.extend(answers);
        (None, retired)
    }
}

#[derive(Debug)]
enum Phase<W> {
    Idle,
    /// Waits for the compactions up to this revision.
    Compacting(i64, Vec<W>),
    /// Waits for a commit, after which no deletion of a row is pending.
    Committing(Vec<W>),
    /// The next step is to be taken.
    Copying(Run<W>),
    /// The committer has the copy.
    Stepping,
}

/// Decides when the next step runs. See the [module's documentation](self).
#[derive(Debug)]
pub(crate) struct Scheduler<W> {
    pub(crate) policy: DefragPolicy,
    phase: Phase<W>,
    /// Whether another defragmentation is to follow the running one.
    is_requested: bool,
    /// Callers of the next defragmentation. The running one may have copied rows that were compacted before they asked.
    waiting: Vec<W>,
    retired: Vec<RetiredFile>,
    /// Whether the committer has a step, or its result is on the way back.
    has_step: bool,
    /// Whether the last job was a commit, so that a step goes before the next commit.
    has_turn: bool,
    /// Whether a caller is short of time. It lasts until all requested defragmentations have ended.
    pub(crate) is_hurried: bool,
    /// End of the pause.
    next_step: Duration,
    /// Bytes committed since the last step that copied.
    committed_bytes: u64,
}

impl<W> Scheduler<W> {
    pub(crate) fn new() -> Self {
        Self {
            policy: DefragPolicy::default(),
            phase: Phase::Idle,
            is_requested: false,
            waiting: Vec::new(),
            retired: Vec::new(),
            has_step: false,
            has_turn: false,
            is_hurried: false,
            next_step: Duration::ZERO,
            committed_bytes: 0,
        }
    }

    /// Asks for a defragmentation. There is no waiter if the member itself asks.
    pub(crate) fn request(&mut self, waiter: Option<W>) {
        self.is_requested = true;
        self.waiting.extend(waiter);
    }

    pub(crate) fn is_requested_or_running(&self) -> bool {
        self.is_requested || !matches!(self.phase, Phase::Idle)
    }

    /// Returns true if nothing is requested, running or left to release.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_requested_or_running() && self.retired.is_empty() && !self.has_step
    }

    /// Returns whether a copy or a replaced file takes disk space that is soon free again.
    pub(crate) fn holds_space(&self) -> bool {
        self.suspends_compaction()
            || self.has_step
            || self.retired.iter().any(|file| !file.is_in_use())
    }

    pub(crate) fn has_step(&self) -> bool {
        self.has_step
    }

    pub(crate) fn waits_for_compaction(&self) -> bool {
        matches!(self.phase, Phase::Compacting(..))
    }

    pub(crate) fn waits_for_commit(&self) -> bool {
        matches!(self.phase, Phase::Committing(_))
    }

    pub(crate) fn suspends_compaction(&self) -> bool {
        matches!(self.phase, Phase::Copying(_) | Phase::Stepping)
    }

    /// Starts a requested defragmentation. `compactions` are the revisions of the first and the last unfinished compaction.
    pub(crate) fn advance(&mut self, compactions: Option<(i64, i64)>) {
        if !self.is_requested_or_running() {
            self.is_hurried = false;
        } else if matches!(self.phase, Phase::Idle) {
            self.is_requested = false;
            let last = compactions.map_or(0, |(_, last)| last);
            self.phase = Phase::Compacting(last, mem::take(&mut self.waiting));
        }
        if let Phase::Compacting(revision, waiters) = &mut self.phase
            && compactions.is_none_or(|(first, _)| first > *revision)
        {
            self.phase = Phase::Committing(mem::take(waiters));
        }
    }

    /// Records that the committer was given a commit of this size.
    pub(crate) fn commit_taken(&mut self, bytes: u64) {
        self.has_turn = true;
        self.committed_bytes = self.committed_bytes.saturating_add(bytes);
        if let Phase::Committing(waiters) = &mut self.phase {
            let waiters = mem::take(waiters);
            self.phase = Phase::Copying(Run {
                rewrite: Rewrite::default(),
                waiters,
                began: None,
                waited: Duration::ZERO,
            });
            self.committed_bytes = 0;
        }
    }

    /// Records that the last commit has found no space. A copy that was to begin after it waits for the next one.
    pub(crate) fn commit_refused(&mut self) {
        if let Phase::Copying(Run { began: None, waiters, .. }) = &mut self.phase {
            self.phase = Phase::Committing(mem::take(waiters));
        }
    }

    /// Returns the next step, if one is due. Under load a commit is always due, so the two take turns.
    pub(crate) fn take_step(
        &mut self,
        writer: &mut backend::Writer,
        is_commit_due: bool,
        now: Duration,
    ) -> Option<Step<W>> {
        if now < self.next_step || (is_commit_due && !self.has_turn) {
            return None;
        }
        // Releasing comes first: the next copy may need the space.
        let unused = self.retired.iter().position(|file| !file.is_in_use());
        if unused.is_none() && !matches!(self.phase, Phase::Copying(_)) {
            return None;
        }
        let job = writer.take_defrag()?;
        let (work, bytes) = if let Some(at) = unused {
            (Work::Release(self.retired.remove(at)), self.policy.release_bytes)
        } else if let Phase::Copying(run) = mem::replace(&mut self.phase, Phase::Stepping) {
            let committed_bytes = mem::take(&mut self.committed_bytes);
            let factor = if self.is_hurried { HURRY_FACTOR } else { 1 };
            let bytes = self.policy.copy_bytes.saturating_mul(factor);
            (Work::Copy(run), bytes.saturating_add(committed_bytes))
        } else {
            unreachable!("the phase was checked above")
        };
        (self.has_step, self.has_turn) = (true, false);
        Some(Step { job, work, bytes })
    }

    /// Takes the result of a step. `pause` is that of [`crate::pace`].
    pub(crate) fn step_ended(&mut self, stepped: Stepped<W>, pause: Duration, now: Duration) {
        self.has_step = false;
        if matches!(self.phase, Phase::Stepping) {
            self.phase = stepped.run.map_or(Phase::Idle, Phase::Copying);
        }
        self.retired.extend(stepped.retired);
        let waits = matches!(&self.phase, Phase::Copying(run) if !run.waited.is_zero());
        let pause = if self.is_hurried { Duration::ZERO } else { pause };
        self.next_step = now + if waits { RETRY } else { pause };
    }

    /// Returns when the next step may be due. `now` is the time of the last call of [`Scheduler::take_step`].
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        if matches!(self.phase, Phase::Copying(_)) {
            return Some(self.next_step);
        }
        let due = |file: &RetiredFile| {
            if file.is_in_use() { now + IN_USE_INTERVAL } else { self.next_step }
        };
        self.retired.iter().map(due).min()
    }

    /// Discards the copy. Its callers wait for the next defragmentation. Call it only while the committer has no step.
    pub(crate) fn cancel(&mut self, cause: Cancellation, env: &mut impl Environment) {
        let waiters = match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle | Phase::Stepping => return,
            Phase::Compacting(_, waiters) | Phase::Committing(waiters) => waiters,
            Phase::Copying(run) => {
                self.retired.extend(run.rewrite.end());
                if run.began.is_some() {
                    env.defragmentation_canceled(cause);
                }
                run.waiters
            }
        };
        self.is_requested = true;
        self.waiting.extend(waiters);
    }
}
