//! etcd's strict reconfiguration check: refuses a membership change that could cost the cluster its quorum.
//!
//! The check counts the members that have started (they have published their names), and those that this member has been
//! connected to for a while. It is one member's view at one moment. The state machine has checks of its own, with the same
//! result on all members.
//!
//! Upstream: `server/etcdserver/server.go`, `api/membership/cluster.go` (3.5.30).

use std::collections::BTreeSet;
use std::time::Duration;

use machine::{Member, Membership};

use super::MembershipError;

/// Time that a member must have been connected to count as healthy.
pub(super) const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// The cluster as this member sees it.
#[derive(Debug)]
pub(super) struct ReconfigView<'a> {
    pub(super) membership: &'a Membership,
    /// ID of this member.
    pub(super) own: u64,
    /// Members that are connected now.
    pub(super) connected: &'a BTreeSet<u64>,
    /// Members that have been connected for at least [`HEALTHY_AFTER`].
    pub(super) healthy: &'a BTreeSet<u64>,
}

impl ReconfigView<'_> {
    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.membership.members().filter(|member| !member.is_learner)
    }

    fn healthy_voters(&self) -> impl Iterator<Item = &Member> {
        self.voters().filter(|voter| voter.id == self.own || self.healthy.contains(&voter.id))
    }

    /// Checks whether a member may be added.
    pub(super) fn check_add(&self, is_learner: bool) -> Result<(), MembershipError> {
        let voters = self.voters().count();
        let started = self.voters().filter(|voter| is_started(voter)).count();
        // The new voter has not started yet, so it counts only towards the size of the quorum. A cluster of one may add its
        // second member nevertheless; otherwise it could never grow.
        let is_second = started == 1 && voters == 1;
        if !is_learner && !is_second && started < quorum(voters + 1) {
            return Err(MembershipError::NotEnoughStarted);
        }
        if voters > 1 && self.healthy_voters().count() < quorum(voters + 1) {
            return Err(MembershipError::Unhealthy);
        }
        Ok(())
    }

    /// Checks whether a member may be removed.
    pub(super) fn check_remove(&self, id: u64) -> Result<(), MembershipError> {
        if self.membership.member(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let rest = self.voters().filter(|voter| voter.id != id).count();
        let started = self.voters().filter(|voter| voter.id != id && is_started(voter)).count();
        if started < quorum(rest) {
            return Err(MembershipError::NotEnoughStarted);
        }
        if id != self.own && !self.connected.contains(&id) {
            // The member is down already, so removing it makes the cluster stronger.
            return Ok(());
        }
        // Differs from etcd, which counts the member as healthy, and so cannot remove one that keeps reconnecting.
        if self.healthy_voters().filter(|voter| voter.id != id).count() < quorum(rest) {
            return Err(MembershipError::Unhealthy);
        }
        Ok(())
    }

    /// Checks whether a learner may become a voter. The new voter counts as started.
    pub(super) fn check_promote(&self) -> Result<(), MembershipError> {
        let started = 1 + self.voters().filter(|voter| is_started(voter)).count();
        if started < quorum(self.voters().count() + 1) {
            return Err(MembershipError::NotEnoughStarted);
        }
        Ok(())
    }
}

/// Refuses to remove the last voter, also without the strict check. Members that run etcd could never start again with that entry.
pub(super) fn check_voter_remains(membership: &Membership, id: u64) -> Result<(), MembershipError> {
    let has_other = membership.members().any(|member| !member.is_learner && member.id != id);
    if has_other { Ok(()) } else { Err(MembershipError::NotEnoughStarted) }
}

/// A member that has never started has not published its name.
fn is_started(member: &Member) -> bool {
    !member.name.is_empty()
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Share of the leader's log, in percent, that a learner must hold to be promoted.
const READY_PERCENT: u64 = 90;

/// Checks whether a learner has caught up with the leader.
pub(super) fn check_caught_up(
    followers: &[raft_driver::Follower],
    id: u64,
    own: u64,
) -> Result<(), MembershipError> {
    let match_of = |id: u64| {
        followers.iter().find(|follower| follower.id.0 == id).map(|found| found.match_index.0)
    };
    // Only the leader knows the progress of members, so the list is empty on all others.
    let leader = match_of(own).ok_or(MembershipError::NotLeader)?;
    let learner = match_of(id).ok_or(MembershipError::NotFound)?;
    // u128, because the products can exceed 64 bits: an index may be close to 2^60.
    if u128::from(learner) * 100 < u128::from(leader) * u128::from(READY_PERCENT) {
        return Err(MembershipError::LearnerNotReady);
    }
    Ok(())
}
