//! Comparing a message's term with this member's (thesis section 3.3): a newer term makes this member a follower,
//! and a message of an older term is stale. PreVote and CheckQuorum each need an exception.

use std::fmt;

use super::{Core, failover::Failover};
use crate::{
    message::{Body, Message, MessageKind, VoteRequest},
    storage::Storage,
    trace::trace,
    types::{LogIndex, NodeId, Role, Term},
};

impl<S: Storage> Core<S> {
    /// Compares the message's term with ours, and adopts a newer one. Returns whether to handle the message. Its
    /// term is then ours, or a future one for pre-votes.
    pub(super) fn accept_term(&mut self, message: &Message) -> bool {
        if message.term > self.term {
            self.accept_higher_term(message)
        } else if message.term < self.term {
            self.handle_lower_term(message);
            false
        } else {
            true
        }
    }

    pub(super) fn accept_higher_term(&mut self, message: &Message) -> bool {
        let Message { from, term, ref body, .. } = *message;
        if let Body::Vote(request) | Body::PreVote(request) = body
            && !request.transfer
            && self.is_in_lease()
        {
            self.trace_vote(
                "ignored",
                body.kind(),
                from,
                request,
                format_args!(
                    ": lease is not expired (remaining ticks: {})",
                    self.config.election_ticks - self.election_elapsed
                ),
            );
            return false;
        }
        let leader = match body {
            // Pre-votes and granted responses to them are about a future term, which no member has entered yet.
            Body::PreVote(_) | Body::PreVoteResponse { reject: false } => return true,
            Body::Append { .. } | Body::Snapshot(_) | Body::Heartbeat { .. } => from,
            Body::Propose { .. }
            | Body::AppendResponse { .. }
            | Body::Vote(_)
            | Body::VoteResponse { .. }
            | Body::HeartbeatResponse { .. }
            | Body::TransferLeader
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexResponse { .. }
            | Body::PreVoteResponse { reject: true } => NodeId::NONE,
        };
        trace!(
            self.config.trace,
            Info,
            "{} [term: {}] received a {} message with higher term from {from} [term: {term}]",
            self.config.id,
            self.term,
            body.kind()
        );
        self.become_follower(term, leader);
        true
    }

    pub(super) fn handle_lower_term(&mut self, message: &Message) {
        let from = message.from;
        match &message.body {
            // The sender is a former leader, or this member raised its own term while it was cut off. In the second case,
            // with CheckQuorum or PreVote, the others ignore our vote requests as long as they hear from that leader. So
            // it must learn of our term here: it then steps down, and a new election lets this member join again.
            Body::Append { .. } | Body::Heartbeat { .. }
                if self.config.check_quorum || self.config.pre_vote =>
            {
                self.send(from, Body::AppendResponse { index: LogIndex::ZERO, rejection: None });
            }
            // While PreVote is being enabled member by member, candidates could otherwise block each other: a
            // candidate with an older term must learn of the newer one.
            Body::PreVote(request) => {
                self.trace_vote("rejected", MessageKind::PreVote, from, request, format_args!(""));
                self.send(from, Body::PreVoteResponse { reject: true });
            }
            // Fenced: its sender proposes it again. Every leadership transfer has many of these.
            Body::Propose { .. } => {}
            Body::Append { .. }
            | Body::AppendResponse { .. }
            | Body::Vote(_)
            | Body::VoteResponse { .. }
            | Body::Snapshot(_)
            | Body::Heartbeat { .. }
            | Body::HeartbeatResponse { .. }
            | Body::TransferLeader
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexResponse { .. }
            | Body::PreVoteResponse { .. } => trace!(
                self.config.trace,
                Info,
                "{} [term: {}] ignored a {} message with lower term from {from} [term: {}]",
                self.config.id,
                self.term,
                message.body.kind(),
                message.term
            ),
        }
    }

    /// Returns whether the leader's lease is valid: its last message is so recent that this member must not vote
    /// for another candidate.
    pub(super) fn is_in_lease(&self) -> bool {
        self.config.check_quorum
            && self.leader != NodeId::NONE
            && self.election_elapsed < self.config.election_ticks
            && !self.failover.as_ref().is_some_and(Failover::has_ended_lease)
    }

    /// Follows the sender of a message that only the leader of this term sends. Returns false if this member itself
    /// is the leader.
    pub(super) fn follow(&mut self, term: Term, leader: NodeId) -> bool {
        match self.role {
            Role::Leader => return false,
            Role::Candidate | Role::PreCandidate => self.become_follower(term, leader),
            Role::Follower => {
                self.election_elapsed = 0;
                self.leader = leader;
                self.failover = None;
            }
        }
        self.slow_disk.leader_known();
        true
    }

    /// Logs the decision on a vote request.
    pub(super) fn trace_vote(
        &self,
        verdict: &str,
        kind: MessageKind,
        from: NodeId,
        request: &VoteRequest,
        reason: fmt::Arguments<'_>,
    ) {
        let last = self.log.last_id();
        trace!(
            self.config.trace,
            Info,
            "{} [logterm: {}, index: {}, vote: {}] {verdict} {kind} {} {from} [logterm: {}, index: {}] at term {}{reason}",
            self.config.id,
            last.term,
            last.index,
            self.vote,
            if verdict == "cast" { "for" } else { "from" },
            request.last.term,
            request.last.index,
            self.term
        );
    }
}
