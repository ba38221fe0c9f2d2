//! Decides when a leader transfers leadership to a voter with a higher priority.
//!
//! A transfer pauses writes, so it needs evidence that the target will lead well: every sample of a stable period must show it
//! caught up and healthy. The period starts again with each term, which also limits transfers to one per period.
//!
//! Some faults show only while a member leads. So every member counts the short leaderships and failed transfers of the others, and
//! doubles its pause with each. The count thus survives when leadership passes to a third member.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::tasks::peer_jobs::PeerJobs;

/// Election timeouts for which a voter must be caught up and healthy: ten seconds by default.
const STABLE_ELECTIONS: u32 = 10;

/// Election timeouts for which a stalled disk or an operator's transfer is remembered, and after which a leadership counts as a
/// success: ten minutes by default.
const MEMORY_ELECTIONS: u32 = 600;

/// The pause after failures grows up to 2⁹ stable periods: 85 minutes by default.
const DOUBLINGS_MAX: u32 = 9;

/// The leader's view at one moment.
#[derive(Debug)]
pub(super) struct Sample {
    /// The other voters.
    pub(super) voters: Vec<Voter>,
    /// The leader, and the members that it is connected to.
    pub(super) connected_members: Vec<u64>,
}

#[derive(Debug, Clone)]
pub(super) struct Voter {
    pub(super) id: u64,
    /// Whether it has written the entries that were committed half an election timeout ago. Raft abandons a transfer after one.
    pub(super) is_caught_up: bool,
    pub(super) has_corrupt_alarm: bool,
    pub(super) status: PeerJobs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// No voter is known to have a higher priority.
    Stay,
    /// This voter has the highest priority, and must not lead yet.
    Wait {
        member: u64,
        reason: &'static str,
    },
    Transfer {
        to: u64,
        priority: u32,
    },
}

/// The recent failures of a member to become or stay leader.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    pause_until: Duration,
}

#[derive(Debug)]
pub(super) struct Planner {
    priority: u32,
    stable_period: Duration,
    memory: Duration,
    /// The last known leader, its term, and the time at which that term was first seen.
    leader: u64,
    term: u64,
    led_since: Duration,
    next_sample: Duration,
    /// The time since which each voter has been a candidate in every sample.
    since: BTreeMap<u64, Duration>,
    /// At most one entry for each member that has ever led or been a target.
    failures: BTreeMap<u64, Failures>,
}

impl Planner {
    pub(super) fn new(priority: u32, election_timeout: Duration) -> Self {
        Self {
            priority,
            stable_period: election_timeout.saturating_mul(STABLE_ELECTIONS),
            memory: election_timeout.saturating_mul(MEMORY_ELECTIONS),
            leader: 0,
            term: 0,
            led_since: Duration::ZERO,
            next_sample: Duration::ZERO,
            since: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Records who leads; 0 if no leader is known.
    pub(super) fn observe_leader(&mut self, leader: u64, term: u64, now: Duration) {
        if leader == 0 || (leader, term) == (self.leader, self.term) {
            return;
        }
        if now.saturating_sub(self.led_since) >= self.memory {
            self.failures.remove(&self.leader);
        } else if self.leader != 0 {
            self.back_off(self.leader, now);
        }
        (self.leader, self.term, self.led_since, self.next_sample) = (leader, term, now, now);
        self.since.clear();
    }

    /// Records that a member has failed to become or stay leader. Returns the pause before it is a candidate again.
    pub(super) fn back_off(&mut self, member: u64, now: Duration) -> Duration {
        let failures = self.failures.entry(member).or_default();
        let pause = self.stable_period.saturating_mul(1 << failures.count);
        failures.count = DOUBLINGS_MAX.min(failures.count + 1);
        failures.pause_until = now.saturating_add(pause);
        pause
    }

    /// Returns whether the leader should take a sample. Without a higher priority in sight, one per stable period is enough.
    pub(super) fn wants_sample(&self, now: Duration) -> bool {
        now >= self.next_sample
    }

    /// Decides for the leader of the term that was last observed.
    pub(super) fn decide(&mut self, sample: &Sample, now: Duration) -> Decision {
        let mut higher: Vec<_> =
            sample.voters.iter().filter(|voter| voter.priority() > self.priority).collect();
        higher.sort_by_key(|voter| std::cmp::Reverse(voter.priority()));
        let candidates = higher.iter().filter(|voter| self.exclusion(voter, sample, now).is_none());
        self.since = candidates
            .map(|voter| (voter.id, *self.since.get(&voter.id).unwrap_or(&now)))
            .collect();
        let Some(highest) = higher.first() else {
            self.next_sample = now.saturating_add(self.stable_period);
            return Decision::Stay;
        };
        let is_stable = |since: &Duration| now.saturating_sub(*since) >= self.stable_period;
        if let Some(best) =
            higher.iter().find(|voter| self.since.get(&voter.id).is_some_and(is_stable))
        {
            self.since.clear();
            return Decision::Transfer { to: best.id, priority: best.priority() };
        }
        let reason = self
            .exclusion(highest, sample, now)
            .unwrap_or("it has not been healthy for long enough");
        Decision::Wait { member: highest.id, reason }
    }

    /// Returns why a voter must not become leader now. All such reasons belong here.
    fn exclusion(&self, voter: &Voter, sample: &Sample, now: Duration) -> Option<&'static str> {
        let PeerJobs::Known(jobs) = &voter.status else { return Some("its status is unknown") };
        let chose_leader = |voter: &Voter| matches!(&voter.status, PeerJobs::Known(jobs) if jobs.moved_leader_term == Some(self.term));
        let is_chosen = sample.voters.iter().any(chose_leader)
            && now.saturating_sub(self.led_since) < self.memory;
        let is_paused = self.failures.get(&voter.id).is_some_and(|found| now < found.pause_until);
        let reaches_all =
            sample.connected_members.iter().all(|id| jobs.connected_members.contains(id));
        [
            (is_chosen, "an operator has moved leadership to this member"),
            (jobs.is_quarantined, "it is quarantined"),
            (voter.has_corrupt_alarm, "it has a CORRUPT alarm"),
            (jobs.is_stopping, "it is stopping"),
            (is_paused, "it has recently failed to become or stay leader"),
            (jobs.is_defragmenting, "it is defragmenting"),
            (!voter.is_caught_up, "it lacks entries"),
            (
                !jobs.is_fit_to_lead,
                "it is behind in applying entries, or its disk has recently stalled",
            ),
            (!reaches_all, "it is not connected to all members that the leader is connected to"),
        ]
        .into_iter()
        .find_map(|(applies, reason)| applies.then_some(reason))
    }
}

impl Voter {
    fn priority(&self) -> u32 {
        match &self.status {
            PeerJobs::Known(jobs) => jobs.leader_priority,
            PeerJobs::Unsupported | PeerJobs::Unreachable => 0,
        }
    }
}

/// Decides whether this member offers to lead.
#[derive(Debug)]
pub(super) struct Fitness {
    memory: Duration,
    unfit_until: Duration,
}

impl Fitness {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self {
            memory: election_timeout.saturating_mul(MEMORY_ELECTIONS),
            unfit_until: Duration::ZERO,
        }
    }

    /// Both facts refer to the previous call: a stage has stalled since then; the entries committed by then are applied.
    pub(super) fn observe(&mut self, has_stalled: bool, has_applied: bool, now: Duration) -> bool {
        if has_stalled {
            self.unfit_until = now.saturating_add(self.memory);
        }
        has_applied && now >= self.unfit_until
    }
}

#[cfg(test)]
mod tests;
