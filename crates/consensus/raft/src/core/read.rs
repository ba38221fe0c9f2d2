//! Linearizable reads. [`crate::read_only`] explains how they are confirmed.

use bytes::Bytes;

use super::Core;
use crate::{
    config::{CompatMode, ReadMode},
    error::StepError,
    message::{Body, Message},
    quorum::VoteResult,
    read_only::{ReadRequest, WAITING_READS_MAX},
    storage::Storage,
    trace::trace,
    types::{LogIndex, NodeId, ReadState, Role, Term},
};

impl<S: Storage> Core<S> {
    /// Requests a read index. The answer comes in [`Ready::read_states`](crate::Ready::read_states) with the same
    /// context. It never comes if there is no leader or if messages are lost. Then ask again after a while, with a
    /// context never used before: members older than etcd 3.7 tell requests apart by it.
    pub fn read_index(&mut self, context: Bytes) {
        self.handle_read_index(ReadRequest { from: NodeId::NONE, context });
    }

    pub(super) fn handle_read_index(&mut self, request: ReadRequest) {
        match self.role {
            Role::Leader => self.start_or_delay_read(request),
            Role::Follower if self.leader != NodeId::NONE => {
                let from = if request.from == NodeId::NONE { self.config.id } else { request.from };
                let body = Body::ReadIndex { context: request.context };
                self.queue(Message { to: self.leader, from, term: Term::ZERO, body });
            }
            Role::Follower | Role::Candidate | Role::PreCandidate => trace!(
                self.config.trace,
                Info,
                "{} no leader at term {}; dropping index reading msg",
                self.config.id,
                self.term
            ),
        }
    }

    fn start_or_delay_read(&mut self, request: ReadRequest) {
        if self.config.compat == CompatMode::Upstream && self.tracker.config.voters.is_singleton() {
            self.answer_read(request, self.log.committed);
        } else if !self.has_committed_in_term() {
            // Entries that earlier leaders committed, and even entries that this member acknowledged before it
            // crashed, may lie beyond its commit index.
            if self.early_reads.len() < WAITING_READS_MAX {
                self.early_reads.push(request);
            }
        } else {
            self.start_reads([request]);
        }
    }

    /// Processes the requests that waited for the first commit of the term.
    pub(super) fn release_early_reads(&mut self) {
        if !self.early_reads.is_empty() && self.has_committed_in_term() {
            let requests = std::mem::take(&mut self.early_reads);
            self.start_reads(requests);
        }
    }

    /// Answers requests, or asks a quorum to confirm them all in one round.
    fn start_reads(&mut self, requests: impl IntoIterator<Item = ReadRequest>) {
        let index = self.log.committed;
        let needs_quorum = self.reads.mode == ReadMode::Safe && !self.is_sole_voter();
        for request in requests {
            self.note_reader(request.from);
            if !needs_quorum || self.is_quorum_with(request.from) {
                self.answer_read(request, index);
            } else if !self.reads.is_full() {
                self.reads.add(index, request);
            }
        }
        if needs_quorum {
            self.reads.acknowledge(self.config.id, self.reads.issued());
            if self.config.compat == CompatMode::Upstream {
                self.broadcast_heartbeat();
            } else {
                self.schedule_read_heartbeat();
            }
        }
    }

    /// Returns whether the leader and this follower form a quorum. See [`crate::read_only`].
    fn is_quorum_with(&self, follower: NodeId) -> bool {
        let agrees = |id| (id == self.config.id || id == follower).then_some(true);
        self.config.compat == CompatMode::Hardened
            && follower != NodeId::NONE
            && self.tracker.config.voters.vote_result(agrees) == VoteResult::Won
    }

    /// Schedules a round of heartbeats to confirm new reads. All reads until the next ready share it.
    fn schedule_read_heartbeat(&mut self) {
        if self.config.compat == CompatMode::Hardened && self.reads.needs_heartbeat_round() {
            self.unsent.heartbeat = true;
        }
    }

    /// Returns the count of reads that a heartbeat response confirms, if it has one.
    pub(super) fn confirmed_read_count(
        &self,
        from: NodeId,
        context: &[u8],
    ) -> Result<Option<u64>, StepError> {
        if self.reads.mode != ReadMode::Safe || context.is_empty() {
            return Ok(None);
        }
        let malformed = StepError::Malformed { from, what: "heartbeat context was never sent" };
        match <[u8; 8]>::try_from(context).map(u64::from_le_bytes) {
            Ok(count) if count <= self.reads.issued() => Ok(Some(count)),
            Ok(_) | Err(_) => Err(malformed),
        }
    }

    /// Records that a follower confirmed the first `count` reads of this term, and answers those that a quorum has confirmed.
    pub(super) fn confirm_reads(&mut self, from: NodeId, count: u64) {
        self.reads.acknowledge(from, count);
        self.answer_confirmed_reads();
    }

    /// Answers the reads that a quorum of the present configuration has confirmed.
    pub(super) fn answer_confirmed_reads(&mut self) {
        for (request, index) in self.reads.advance(&self.tracker.config.voters) {
            self.answer_read(request, index);
        }
    }

    fn answer_read(&mut self, request: ReadRequest, index: LogIndex) {
        let ReadRequest { from, context } = request;
        if from == NodeId::NONE || from == self.config.id {
            self.read_states.push(ReadState { index, context });
        } else {
            self.send(from, Body::ReadIndexResponse { index, context });
        }
    }
}
