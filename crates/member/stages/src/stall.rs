//! Stalled disks: when a stage counts as stalled, and when a leader then hands over.
//!
//! Once per heartbeat interval, an observer that never touches the disk passes a [`Sample`] of each [`Stage`] to the
//! [`StallDetector`]. A stage is stalled when it has work and has made no progress for two election timeouts. Progress is any
//! sign of life, such as one finished sync among the several of a commit. So neither queueing nor the size of a job counts, only
//! the length of a single wait. Time is counted in samples, so a process that was paused is not stalled when it resumes.
//!
//! A disk whose waits are longer than that, but end, is slow. After such a wait the timeout grows for a while.
//!
//! The observer reports changes to the node loop ([`crate::node::Input::Stalled`]). There `Handover` decides when a leader
//! transfers leadership, and to whom.

use raft::NodeId;

/// Election timeouts without progress after which a stage is stalled. With two, syncs that take a little more than one election
/// timeout cause no election, and a new leader is in place within three.
const STALL_TIMEOUTS: u32 = 2;

/// Election timeouts up to which a wait that has ended counts as normal for this disk. Requests need two syncs and time out
/// after seven.
const SLOW_TIMEOUTS_MAX: u32 = 4;

/// Election timeouts for which a slow wait is remembered.
const MEMORY_TIMEOUTS: u32 = 30;

/// Most election timeouts for which a leader stops proposals so that its successor can catch up.
const CATCH_UP_TIMEOUTS_MAX: u32 = 3;

/// Most election timeouts between two attempts to transfer leadership.
const RETRY_TIMEOUTS_MAX: u32 = 32;

/// A stage that waits for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The log writer. In a member that is alone, it shares its thread with the apply stage.
    Wal,
    /// The committer.
    Commit,
    /// The apply stage, which reads the database.
    Apply,
}

impl Stage {
    /// All stages, in the order of [`StallDetector::tick`]'s samples.
    pub const ALL: [Self; 3] = [Self::Wal, Self::Commit, Self::Apply];

    /// Returns the name for log lines and health checks.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Wal => "WAL write",
            Self::Commit => "database commit",
            Self::Apply => "apply",
        }
    }
}

/// A stage's activity since the last sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sample {
    /// It has no work, or has made progress.
    Alive,
    /// It has work, and has made no progress.
    Waiting,
}

/// Decides whether a member is stalled. See the [module's documentation](self).
#[derive(Debug)]
pub struct StallDetector {
    election_ticks: u32,
    /// Length of each stage's current wait.
    waited: [u32; 3],
    /// Each stage's longest recent wait that has ended, and the ticks until it is forgotten.
    slowest: [(u32, u32); 3],
}

impl StallDetector {
    /// Creates a detector for a member with this many heartbeat intervals in an election timeout.
    #[must_use]
    pub fn new(election_ticks: u32) -> Self {
        Self { election_ticks, waited: [0; 3], slowest: [(0, 0); 3] }
    }

    /// Takes the samples of one heartbeat interval. Returns the first stage that is stalled.
    pub fn tick(&mut self, samples: [Sample; 3]) -> Option<Stage> {
        let timeouts = |count| self.election_ticks.saturating_mul(count);
        let mut stalled = None;
        for (at, sample) in samples.into_iter().enumerate() {
            let (waited, (slowest, remembered)) = (&mut self.waited[at], &mut self.slowest[at]);
            *remembered = remembered.saturating_sub(1);
            if *remembered == 0 {
                *slowest = 0;
            }
            if sample == Sample::Waiting {
                *waited = waited.saturating_add(1);
                if *waited >= timeouts(STALL_TIMEOUTS).max(slowest.saturating_add(*slowest / 2)) {
                    stalled = stalled.or(Some(Stage::ALL[at]));
                }
                continue;
            }
            let ended = std::mem::take(waited);
            if (timeouts(1)..=timeouts(SLOW_TIMEOUTS_MAX)).contains(&ended) {
                (*slowest, *remembered) = (ended.max(*slowest), timeouts(MEMORY_TIMEOUTS));
            }
        }
        stalled
    }
}

/// Decides when a stalled leader transfers leadership, and to whom.
///
/// A transfer stops proposals, and fails if the target is stalled too. So the pause between two attempts doubles, and each attempt
/// has another target.
///
/// Raft gives up a transfer after an election timeout, in which a target with a slow disk cannot write the last entries and its vote.
/// So the transfer is renewed while the target catches up, and then for as long again.
#[derive(Debug)]
pub(crate) struct Handover {
    election_ticks: u32,
    stalled: Option<Stage>,
    /// Ticks until the next attempt.
    pause: u32,
    attempts: u32,
    /// Ticks since the last stall.
    healthy_ticks: u32,
    /// The target of the current attempt.
    target: Option<NodeId>,
    /// Ticks that the target has spent catching up, and ticks since it has caught up.
    target_ticks: (u32, u32),
}

impl Handover {
    pub(crate) fn new(election_ticks: u32) -> Self {
        Self {
            election_ticks,
            stalled: None,
            pause: 0,
            attempts: 0,
            healthy_ticks: 0,
            target: None,
            target_ticks: (0, 0),
        }
    }

    pub(crate) fn set_stalled(&mut self, stalled: Option<Stage>) {
        if self.stalled.is_none() {
            // If all disks stall together, the targets need a moment to notice that they must refuse.
            self.pause = self.pause.max(self.election_ticks / 3);
        }
        self.stalled = stalled;
    }

    /// Counts ticks. Returns the stalled stage if an attempt is due.
    pub(crate) fn tick(&mut self, ticks: u32) -> Option<Stage> {
        self.pause = self.pause.saturating_sub(ticks);
        self.healthy_ticks =
            if self.stalled.is_some() { 0 } else { self.healthy_ticks.saturating_add(ticks) };
        // Not at the end of each stall: if all disks are very slow, every sync is one.
        if self.healthy_ticks >= self.election_ticks.saturating_mul(MEMORY_TIMEOUTS) {
            self.attempts = 0;
        }
        self.stalled.filter(|_| self.pause == 0 && self.target.is_none())
    }

    /// Begins an attempt, and returns its target.
    pub(crate) fn attempt(&mut self, successors: &[NodeId]) -> Option<NodeId> {
        let target = successors.get((self.attempts as usize).checked_rem(successors.len())?)?;
        self.attempts = self.attempts.saturating_add(1);
        let timeouts = 2_u32.saturating_pow(self.attempts).min(RETRY_TIMEOUTS_MAX);
        self.pause = self.election_ticks.saturating_mul(timeouts);
        (self.target, self.target_ticks) = (Some(*target), (0, 0));
        self.target
    }

    /// Counts ticks of the current attempt. Returns its target, if the transfer must go on. `lacks_entries` says whether a member
    /// has yet to catch up with this leader.
    pub(crate) fn renew(
        &mut self,
        ticks: u32,
        lacks_entries: impl FnOnce(NodeId) -> bool,
    ) -> Option<NodeId> {
        let (behind, caught_up) = &mut self.target_ticks;
        *(if lacks_entries(self.target?) { &mut *behind } else { &mut *caught_up }) += ticks;
        let is_over = *caught_up >= *behind
            || *behind > self.election_ticks.saturating_mul(CATCH_UP_TIMEOUTS_MAX);
        self.target = self.target.filter(|_| !is_over && self.stalled.is_some());
        self.target
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the committer wait for this many ticks. Returns in how many of them it counted as stalled.
    fn wait(detector: &mut StallDetector, ticks: u32) -> usize {
        let samples = [Sample::Alive, Sample::Waiting, Sample::Alive];
        let stalled = (0..ticks).filter(|_| detector.tick(samples) == Some(Stage::Commit)).count();
        assert_eq!(detector.tick([Sample::Alive; 3]), None);
        stalled
    }

    #[test]
    fn stage_is_stalled_after_two_election_timeouts_without_progress() {
        let mut detector = StallDetector::new(10);
        assert!((0..100).all(|_| wait(&mut detector, 11) == 0));
        assert_eq!(wait(&mut detector, 100), 81);
        assert_eq!(wait(&mut detector, 100), 81, "a hang does not raise the timeout");
    }

    #[test]
    fn very_slow_disk_counts_as_stalled_only_once() {
        let mut detector = StallDetector::new(10);
        assert_eq!(wait(&mut detector, 30), 11);
        assert!((0..100).all(|_| wait(&mut detector, 30) == 0));
        (0..300).for_each(|_| assert_eq!(wait(&mut detector, 0), 0));
        assert_eq!(wait(&mut detector, 30), 11, "the disk was fast for a long time");
    }

    #[test]
    fn slow_commits_do_not_delay_the_detection_of_a_stalled_wal() {
        let mut detector = StallDetector::new(10);
        wait(&mut detector, 30);
        let samples = [Sample::Waiting, Sample::Alive, Sample::Alive];
        assert_eq!((1..100).find(|_| detector.tick(samples).is_some()), Some(20));
    }

    #[test]
    fn repeated_stalls_do_not_reset_the_pause_between_handovers() {
        let mut handover = Handover::new(10);
        let attempts = (0..600).filter(|tick| {
            handover.set_stalled((tick % 50 >= 20).then_some(Stage::Commit));
            handover.renew(1, |_| false);
            handover.tick(1).and_then(|_| handover.attempt(&[NodeId(2)])).is_some()
        });
        assert_eq!(attempts.count(), 5);
    }

    #[test]
    fn failed_handovers_become_rarer_and_try_each_successor() {
        let mut handover = Handover::new(10);
        handover.set_stalled(Some(Stage::Wal));
        let attempts: Vec<(u32, u64)> = (1..=1000)
            .filter_map(|tick| {
                assert_eq!(handover.renew(1, |_| false), None);
                handover.tick(1)?;
                Some((tick, handover.attempt(&[NodeId(2), NodeId(3)])?.0))
            })
            .collect();
        assert_eq!(attempts, [(3, 2), (23, 3), (63, 2), (143, 3), (303, 2), (623, 3), (943, 2)]);
    }
}
