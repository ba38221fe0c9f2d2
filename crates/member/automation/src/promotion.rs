//! Decides when a learner is promoted.
//!
//! The quorum may need a new voter at once, even to remove it again. So the learner must be fit for a whole period, and then write and
//! apply a new entry: in an idle cluster, a learner whose disk hangs would look healthy.

use std::time::Duration;

use crate::fitness::{Candidate, Duty};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Wait,
    Unfit(&'static str),
    /// Commit an entry without effect.
    Probe,
    Promote,
}

/// Follows one learner during one term.
#[derive(Debug, Default)]
pub(crate) struct Probation {
    /// The start of the current period.
    since: Option<Duration>,
    /// The commit index before the probe.
    probed_after: Option<u64>,
}

impl Probation {
    /// Takes a sample. After a promotion the period starts again, in case it fails.
    pub(crate) fn observe(
        &mut self,
        learner: &Candidate,
        (match_index, commit): (u64, u64),
        period: Duration,
        now: Duration,
    ) -> Decision {
        if let Some(reason) = learner.objection(Duty::BePromoted) {
            *self = Self::default();
            return Decision::Unfit(reason);
        }
        let applied = learner.status.known().and_then(|status| status.applied);
        let reached = applied.map_or(match_index, |(index, _)| index.min(match_index));
        if self.probed_after.is_some_and(|index| reached > index) {
            *self = Self::default();
            return Decision::Promote;
        }
        if now.saturating_sub(*self.since.get_or_insert(now)) < period {
            return Decision::Wait;
        }
        *self = Self { since: Some(now), probed_after: Some(commit) };
        Decision::Probe
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fitness::LAG_MAX;
    use crate::{MemberStatus, PeerStatus};

    /// Samples a learner of an idle cluster once a second, and returns the times of its promotions. `change` also gets its match index.
    fn promotions(change: impl Fn(u64, &mut Candidate, &mut u64)) -> Vec<u64> {
        let (mut probation, mut commit) = (Probation::default(), 1000);
        let is_promoted = |second: &u64| {
            let (mut learner, mut matched) =
                (Candidate::healthy(7, PeerStatus::Unsupported), commit);
            change(*second, &mut learner, &mut matched);
            let [period, now] = [10, *second].map(Duration::from_secs);
            let decision = probation.observe(&learner, (matched, commit), period, now);
            commit += u64::from(decision == Decision::Probe);
            decision == Decision::Promote
        };
        (0..25).filter(is_promoted).collect()
    }

    #[test]
    fn learner_is_promoted_after_its_period_and_again_if_that_failed() {
        assert_eq!(promotions(|_, learner, _| learner.lag = LAG_MAX), [11, 23]);
        assert_eq!(promotions(|second, learner, _| learner.is_connected = second != 9), [21]);
    }

    #[test]
    fn learner_that_does_not_write_the_probe_is_never_promoted() {
        assert_eq!(promotions(|_, _, matched| *matched = 1000), [0; 0]);
    }

    #[test]
    fn unfit_learner_is_never_promoted() {
        let healthy = || Candidate::healthy(7, PeerStatus::Unsupported);
        let with = |status| Candidate::healthy(7, PeerStatus::Known(status));
        for unfit in [
            Candidate { lag: LAG_MAX + 1, ..healthy() },
            Candidate { has_started: false, ..healthy() },
            Candidate { status: PeerStatus::Unreachable, ..healthy() },
            with(MemberStatus { applied: Some((1000, 1)), ..MemberStatus::default() }),
            with(MemberStatus { is_quarantined: true, ..MemberStatus::default() }),
            with(MemberStatus { is_stalled: true, ..MemberStatus::default() }),
            with(MemberStatus { learner_serves_reads: true, ..MemberStatus::default() }),
        ] {
            assert_eq!(promotions(|_, learner, _| *learner = unfit.clone()), [0; 0], "{unfit:?}");
        }
    }
}
