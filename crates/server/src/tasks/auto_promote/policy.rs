//! Decides when a learner is promoted: after it has kept up with the leader for a while, unless its status excludes it.
//!
//! The limit is a number of entries. etcd's check for a promotion allows a lag of a tenth of the log, which is ten million entries
//! at index 100 million. Such a voter would stop all writes as soon as the quorum needs it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::tasks::peer_jobs::PeerJobs;

/// Number of committed entries that a learner may lack. Consul's autopilot has the same limit.
const LAG_MAX: u64 = 250;

/// Number of election timeouts for which a learner must keep up: ten seconds by default, as in Consul.
const STABLE_ELECTIONS: u32 = 10;

/// The leader's view at one moment.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) term: u64,
    pub(super) commit: u64,
    pub(super) learners: Vec<Learner>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Learner {
    pub(super) id: u64,
    /// The last entry that is known to be in its log.
    pub(super) match_index: u64,
    /// Whether it has published its name.
    pub(super) has_started: bool,
    pub(super) is_connected: bool,
}

#[derive(Debug)]
pub(super) struct Planner {
    stable_period: Duration,
    /// Term and commit index of the previous sample.
    previous: (u64, u64),
    /// The time since which each learner has kept up in every sample.
    since: BTreeMap<u64, Duration>,
}

impl Planner {
    pub(super) fn new(election_timeout: Duration) -> Self {
        let stable_period = election_timeout.saturating_mul(STABLE_ELECTIONS);
        Self { stable_period, previous: (0, 0), since: BTreeMap::new() }
    }

    /// Returns the learner to promote now, and starts its period again in case the promotion fails.
    pub(super) fn observe(&mut self, sample: &Sample, now: Duration) -> Option<u64> {
        // Lag counts from the previous sample, because a single batch in flight can exceed the limit under load.
        let (term, commit) = std::mem::replace(&mut self.previous, (sample.term, sample.commit));
        let keeps_up = |learner: &&Learner| {
            term == sample.term
                && learner.has_started
                && learner.is_connected
                && commit.saturating_sub(learner.match_index) <= LAG_MAX
        };
        let since = |learner: &Learner| (learner.id, *self.since.get(&learner.id).unwrap_or(&now));
        self.since = sample.learners.iter().filter(keeps_up).map(since).collect();
        let is_stable = |since: Duration| now.saturating_sub(since) >= self.stable_period;
        let (id, since) = self.since.iter_mut().find(|(_, since)| is_stable(**since))?;
        *since = now;
        Some(*id)
    }
}

/// Returns why a learner with this response to `/retcd/status` must stay a learner. All such reasons belong here.
pub(super) fn exclusion(status: &PeerJobs) -> Option<&'static str> {
    match status {
        PeerJobs::Unreachable => Some("its status request failed"),
        PeerJobs::Known(jobs) if jobs.is_quarantined => Some("it is quarantined"),
        PeerJobs::Known(jobs) if jobs.learner_serves_reads => {
            Some("it runs with --learner-serve-reads")
        }
        PeerJobs::Known(_) | PeerJobs::Unsupported => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::jobs::Jobs;

    const COMMIT: u64 = 100_000_000;
    const READY: Learner =
        Learner { id: 7, match_index: COMMIT - LAG_MAX, has_started: true, is_connected: true };

    /// Samples once a second for 25 seconds, and returns the times and IDs of the promotions.
    fn promotions(change: impl Fn(u64, &mut Sample)) -> Vec<(u64, u64)> {
        let mut planner = Planner::new(Duration::from_secs(1));
        let observe = |second| {
            let mut sample = Sample { term: 2, commit: COMMIT, learners: vec![READY] };
            change(second, &mut sample);
            Some((second, planner.observe(&sample, Duration::from_secs(second))?))
        };
        (0..25).filter_map(observe).collect()
    }

    #[test]
    fn learner_is_promoted_after_ten_election_timeouts_and_again_if_that_failed() {
        assert_eq!(promotions(|_, _| {}), [(11, 7), (21, 7)]);
    }

    #[test]
    fn learner_that_lags_is_disconnected_or_has_not_started_is_never_promoted() {
        for learner in [
            Learner { match_index: READY.match_index - 1, ..READY },
            Learner { is_connected: false, ..READY },
            Learner { has_started: false, ..READY },
        ] {
            assert_eq!(promotions(|_, sample| sample.learners = vec![learner]), [], "{learner:?}");
        }
    }

    #[test]
    fn period_starts_again_after_a_lag_or_a_new_term() {
        let lags = |second, sample: &mut Sample| {
            sample.learners[0].match_index -= u64::from(second == 9);
        };
        assert_eq!(promotions(lags), [(20, 7)]);
        assert_eq!(promotions(|second, sample| sample.term += u64::from(second >= 9)), [(20, 7)]);
    }

    #[test]
    fn entries_in_flight_do_not_count_as_lag() {
        let busy = |second, sample: &mut Sample| {
            sample.commit += second * 5000;
            sample.learners[0].match_index = sample.commit - 5000;
        };
        assert_eq!(promotions(busy)[0], (11, 7));
    }

    #[test]
    fn learner_that_stays_a_learner_does_not_block_another() {
        let two = |_, sample: &mut Sample| sample.learners.push(Learner { id: 8, ..READY });
        assert_eq!(promotions(two)[..2], [(11, 7), (12, 8)]);
    }

    #[test]
    fn unreachable_and_quarantined_learners_are_excluded_but_etcd_is_not() {
        assert!(exclusion(&PeerJobs::Unreachable).is_some());
        let quarantined = Jobs { is_quarantined: true, ..Jobs::default() };
        assert!(exclusion(&PeerJobs::Known(quarantined)).is_some());
        assert_eq!(exclusion(&PeerJobs::Known(Jobs::default())), None);
        assert_eq!(exclusion(&PeerJobs::Unsupported), None);
    }
}
