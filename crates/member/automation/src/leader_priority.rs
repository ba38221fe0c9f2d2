//! Decides when a leader transfers leadership to a voter with a higher priority.
//!
//! A transfer pauses writes, so it needs evidence that the target will lead well: every sample of a stable period must show it
//! caught up and healthy. The period starts again with each term, which also limits transfers to one per period.
//!
//! Some faults show only while a member leads. So every member counts the short leaderships and failed transfers of the others, and
//! doubles its pause with each. The count thus survives when leadership passes to a third member.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::PeerStatus;
use crate::fitness::{self, Candidate, Duty};

/// Election timeouts for which a voter must be caught up and healthy: ten seconds by default.
pub(crate) const STABLE_ELECTIONS: u32 = 10;

/// Election timeouts for which a stalled disk or an operator's transfer is remembered, and after which a leadership counts as a
/// success: ten minutes by default.
const MEMORY_ELECTIONS: u32 = 600;

/// The pause after failures grows up to 2⁹ stable periods: 85 minutes by default.
const DOUBLINGS_MAX: u32 = 9;

/// The leader's view at one moment.
#[derive(Debug)]
pub(crate) struct Sample {
    /// The other voters.
    pub(crate) voters: Vec<Candidate>,
    /// The leader, and the members that it is connected to.
    pub(crate) connected_members: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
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
pub(crate) struct Planner {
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
    pub(crate) fn new(priority: u32, election_timeout: Duration) -> Self {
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
    pub(crate) fn observe_leader(&mut self, leader: u64, term: u64, now: Duration) {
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
    pub(crate) fn back_off(&mut self, member: u64, now: Duration) -> Duration {
        let failures = self.failures.entry(member).or_default();
        let pause = self.stable_period.saturating_mul(1 << failures.count);
        failures.count = DOUBLINGS_MAX.min(failures.count + 1);
        failures.pause_until = now.saturating_add(pause);
        pause
    }

    /// Returns whether the leader should take a sample. Without a higher priority in sight, one per stable period is enough.
    pub(crate) fn wants_sample(&self, now: Duration) -> bool {
        now >= self.next_sample
    }

    /// Decides for the leader of the term that was last observed.
    pub(crate) fn decide(&mut self, sample: &Sample, now: Duration) -> Decision {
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

    /// Returns why a voter must not become leader now.
    fn exclusion(&self, voter: &Candidate, sample: &Sample, now: Duration) -> Option<&'static str> {
        let PeerStatus::Known(status) = &voter.status else { return Some("its status is unknown") };
        let chose_leader = |voter: &Candidate| matches!(&voter.status, PeerStatus::Known(status) if status.moved_leader_term == Some(self.term));
        let is_chosen = sample.voters.iter().any(chose_leader)
            && now.saturating_sub(self.led_since) < self.memory;
        let is_paused = self.failures.get(&voter.id).is_some_and(|found| now < found.pause_until);
        let reaches_all =
            sample.connected_members.iter().all(|id| status.connected_members.contains(id));
        fitness::first([(is_chosen, "an operator has moved leadership to this member")])
            .or(voter.objection(Duty::Lead))
            .or(fitness::first([
                (is_paused, "it has recently failed to become or stay leader"),
                (
                    !status.is_fit_to_lead,
                    "it is behind in applying entries, or its disk has recently stalled",
                ),
                (
                    !reaches_all,
                    "it is not connected to all members that the leader is connected to",
                ),
            ]))
    }
}

impl Candidate {
    fn priority(&self) -> u32 {
        self.status.known().map_or(0, |status| status.leader_priority)
    }
}

/// Decides whether this member offers to lead.
#[derive(Debug)]
pub(crate) struct Offer {
    memory: Duration,
    unfit_until: Duration,
}

impl Offer {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self {
            memory: election_timeout.saturating_mul(MEMORY_ELECTIONS),
            unfit_until: Duration::ZERO,
        }
    }

    /// Both facts refer to the previous call: a stage has stalled since then; the entries committed by then are applied.
    pub(crate) fn observe(&mut self, has_stalled: bool, has_applied: bool, now: Duration) -> bool {
        if has_stalled {
            self.unfit_until = now.saturating_add(self.memory);
        }
        has_applied && now >= self.unfit_until
    }
}

#[cfg(test)]
mod tests;
