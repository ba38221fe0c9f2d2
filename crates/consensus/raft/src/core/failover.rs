//! An early election, after evidence that the leader's process is gone.
//!
//! ```text
//!  report_gone ── LISTEN_TICKS ──► grants pre-votes, and asks for them on each tick ── quorum ──► Candidate
//!       └──────── cancelled by the leader's next append or heartbeat, and by any change of role or term
//! ```
//!
//! The evidence may be wrong, so the member remains a follower of its leader until a quorum agrees, and its election timer runs as usual.
//! Only the time of an election changes, so none of this affects safety.

use std::collections::BTreeSet;

use super::Core;
use super::election::{Campaign, LISTEN_TICKS};
use crate::{
    config::ReadMode,
    message::{Body, Message, VoteRequest},
    quorum::VoteResult,
    storage::Storage,
    trace::trace,
    types::{NodeId, Role, Term},
};

/// Ticks for which a member does not ask after it has granted a pre-vote. The other repeats its request on each tick until it
/// campaigns, so this is enough however slow the link is.
const DEFER_TICKS: u32 = 3;

/// The state of a follower whose leader seems to be gone.
#[derive(Debug)]
pub(super) struct Failover {
    /// Ticks until this member grants pre-votes.
    grants_in: u32,
    /// Ticks until it asks for them.
    asks_in: u32,
    /// The members that have granted its last request, including itself. Empty while it does not ask.
    granted: BTreeSet<NodeId>,
}

impl Failover {
    pub(super) fn has_ended_lease(&self) -> bool {
        self.grants_in == 0
    }
}

impl<S: Storage> Core<S> {
    /// Reports evidence that a member's process is gone, such as a refused connection. If that is the leader, an election may begin
    /// before the election timeout. Without PreVote, or with lease-based reads, this does nothing.
    pub fn report_gone(&mut self, member: NodeId) {
        if self.role == Role::Follower && self.leader == member {
            self.begin_failover();
        }
    }

    pub(super) fn begin_failover(&mut self) {
        if !self.config.pre_vote
            || self.config.read_mode != ReadMode::Safe
            || self.failover.is_some()
        {
            return;
        }
        trace!(
            self.config.trace,
            Info, "{} suspects that the leader is gone at term {}", self.config.id, self.term
        );
        let granted = BTreeSet::new();
        self.failover = Some(Failover { grants_in: LISTEN_TICKS, asks_in: LISTEN_TICKS, granted });
    }

    pub(super) fn tick_failover(&mut self) {
        let may_campaign = self.is_promotable() && self.campaign_delay() == 0;
        let Some(failover) = &mut self.failover else { return };
        failover.grants_in = failover.grants_in.saturating_sub(1);
        failover.asks_in = failover.asks_in.saturating_sub(1);
        if failover.asks_in > 0 || !may_campaign {
            return;
        }
        let (from, term) = (self.config.id, self.term.next());
        failover.granted = BTreeSet::from([from]);
        let request = VoteRequest { last: self.log.last_id(), transfer: false };
        for to in self.tracker.config.voters.ids() {
            if to != from && to != self.leader {
                self.queue(Message { to, from, term, body: Body::PreVote(request) });
            }
        }
    }

    /// Returns whether this member asks for pre-votes, and wins the tie with a candidate that has the same log. If each granted the
    /// other's request, both would campaign.
    pub(super) fn outranks(&self, candidate: NodeId, request: &VoteRequest) -> bool {
        let is_asking = self.failover.as_ref().is_some_and(|failover| !failover.granted.is_empty());
        is_asking && request.last == self.log.last_id() && candidate < self.config.id
    }

    /// Leaves the election to a member that got this one's pre-vote.
    pub(super) fn defer_failover(&mut self) {
        if let Some(failover) = &mut self.failover {
            failover.asks_in = DEFER_TICKS;
            failover.granted.clear();
        }
    }

    /// Counts a pre-vote that was granted for `term`, and campaigns if it completes a quorum.
    pub(super) fn count_failover_vote(&mut self, from: NodeId, term: Term) {
        let Some(Failover { granted, .. }) = &mut self.failover else { return };
        if granted.is_empty() || term != self.term.next() {
            return;
        }
        granted.insert(from);
        let voters = &self.tracker.config.voters;
        if voters.vote_result(|id| granted.contains(&id).then_some(true)) == VoteResult::Won {
            // The higher term deposes a leader that has just come back, so voters must not wait for its lease.
            self.start_campaign(Campaign::Transfer);
        }
    }
}
