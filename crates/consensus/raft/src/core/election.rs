//! Elections: timeouts, campaigns, votes, and what a change of role resets.
//!
//! ```text
//!              timeout            quorum would          quorum does
//!   Follower ──────────► PreCandidate ──────► Candidate ──────────► Leader
//!      ▲                      │                   │                   │
//!      └── leader or newer term heard of, or election lost ───────────┘
//! ```
//!
//! Without PreVote, and when the leader itself asks (TimeoutNow), the first step is left out.

use std::collections::BTreeSet;

use super::{Core, fence::Sequences, outbox::Unsent};
use crate::{
    config::CompatMode,
    error::StepError,
    message::{Body, Message, MessageKind, VoteRequest},
    progress::Progress,
    quorum::VoteResult,
    storage::Storage,
    trace::trace,
    types::{Entry, LogIndex, NodeId, Role, Term},
};

/// Ticks that a member which has just started leaves a leader to show itself: a heartbeat comes every tick.
pub const LISTEN_TICKS: u32 = 2;
/// Ticks between the first campaigns of members that start together. Enough for an election.
const TURN_TICKS: u32 = 2;

/// The kind of campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Campaign {
    /// Asks for pre-votes and keeps the present term.
    PreElection,
    /// Raises the term and asks for votes.
    Election,
    /// Like `Election`, but requested by the leader or after a failover's pre-vote, so voters ignore the leader's lease.
    Transfer,
}

impl<S: Storage> Core<S> {
    /// Campaigns now, without waiting for the election timeout. Does nothing on a leader, and on a member that may not lead.
    pub fn campaign(&mut self) {
        // A higher term would depose the leader, although a member with a stalled disk should not lead.
        self.start_campaign(if self.config.pre_vote || self.slow_disk.is_stalled() {
            Campaign::PreElection
        } else {
            Campaign::Election
        });
    }

    /// Shortens the wait for the first campaign after a start. `connected`: the members that this one can reach.
    ///
    /// A member that has just started knows no leader, and waits an election timeout for one. If there is none, that time is
    /// lost. So a member that could be elected waits only for a heartbeat, and for its turn: the connected members campaign in
    /// the order of their ids, highest first, as in a tie of pre-votes. Then they do not split the votes.
    ///
    /// To be called repeatedly after a start, while connections open. Has no effect once this member has campaigned or voted: that
    /// election may still be under way, and if it fails, the random timeouts keep the next ones apart.
    pub fn hasten_first_campaign(&mut self, connected: &BTreeSet<NodeId>) {
        let is_waiting = self.role == Role::Follower && self.leader == NodeId::NONE;
        if !is_waiting || self.has_taken_part || !self.is_promotable() {
            return;
        }
        let own = self.config.id;
        let voters = &self.tracker.config.voters;
        let reaches = |id| id == own || connected.contains(&id);
        // Without PreVote, a campaign deposes a leader that this member is not connected to yet.
        let is_electable = if self.config.pre_vote {
            voters.vote_result(|id| reaches(id).then_some(true)) == VoteResult::Won
        } else {
            voters.ids().into_iter().all(reaches)
        };
        if !is_electable {
            return;
        }
        let left = if voters.is_singleton() {
            1
        } else {
            let earlier = connected.iter().filter(|id| **id > own && voters.contains(**id)).count();
            let earlier = u32::try_from(earlier).unwrap_or(u32::MAX);
            LISTEN_TICKS.saturating_add(TURN_TICKS.saturating_mul(earlier))
        };
        let elapsed = self.election_timeout.saturating_sub(left);
        if elapsed > self.election_elapsed {
            self.election_elapsed = elapsed;
            trace!(
                self.config.trace,
                Info,
                "{own} is connected to a quorum, and campaigns in {left} ticks if there is no leader"
            );
        }
    }

    /// Forgets the leader without waiting for its lease to expire, so that this member may vote for another one at once.
    /// To be called when the driver knows that the leader is gone. Does nothing unless this member follows a leader.
    pub fn forget_leader(&mut self) {
        if self.role != Role::Follower {
            return;
        }
        if self.config.read_mode == crate::ReadMode::LeaseBased {
            // The leader answers reads without a quorum because its followers promised not to vote during its lease.
            trace!(self.config.trace, Error, "ignoring MsgForgetLeader due to ReadOnlyLeaseBased");
        } else if self.leader != NodeId::NONE {
            trace!(
                self.config.trace,
                Info, "{} forgetting leader {} at term {}", self.config.id, self.leader, self.term
            );
            self.leader = NodeId::NONE;
        }
    }

    /// Replaces the jittered election timeout until the next change of role. For tests that script elections.
    #[doc(hidden)]
    pub fn set_election_timeout(&mut self, ticks: u32) {
        self.election_timeout = ticks;
    }

    pub(super) fn tick_election(&mut self) {
        self.tick_quarantine();
        if self.is_syncing_vote() {
            self.tick_vote_sync();
            return;
        }
        self.election_elapsed = self.election_elapsed.saturating_add(1);
        let timeout = self.election_timeout.saturating_add(self.campaign_delay());
        if self.election_elapsed < timeout {
            self.tick_failover();
            return;
        }
        if self.is_promotable() {
            self.election_elapsed = 0;
            self.campaign();
        } else if self.is_learner && self.config.compat == CompatMode::Hardened {
            // A voter forgets its leader when it campaigns. Clients that require a leader must leave a cut-off learner too.
            self.forget_leader();
        }
    }

    pub(super) fn tick_leader(&mut self) {
        self.heartbeat_elapsed += 1;
        self.election_elapsed += 1;
        if self.election_elapsed >= self.config.election_ticks {
            self.election_elapsed = 0;
            if self.config.check_quorum {
                self.check_quorum();
            }
            // A leadership transfer that takes longer than an election timeout has failed.
            self.transferee = NodeId::NONE;
        }
        self.yield_if_quarantined();
        if self.role == Role::Leader && self.heartbeat_elapsed >= self.config.heartbeat_ticks {
            self.heartbeat_elapsed = 0;
            for progress in self.tracker.progress.values_mut() {
                progress.was_probed = false;
            }
            self.broadcast_heartbeat();
        }
    }

    /// Steps down if no quorum has responded since the last check.
    fn check_quorum(&mut self) {
        if !self.tracker.quorum_active() {
            trace!(
                self.config.trace,
                Warn, "{} stepped down to follower since quorum is not active", self.config.id
            );
            self.become_follower(self.term, NodeId::NONE);
        }
        for (&id, progress) in &mut self.tracker.progress {
            if id != self.config.id {
                progress.recent_active = false;
            }
        }
    }

    /// Returns whether this member may campaign: it is a voter, no snapshot waits to be written, its log has lost nothing, and no
    /// quarantine forbids it.
    pub(super) fn is_promotable(&self) -> bool {
        let is_voter =
            self.tracker.progress.get(&self.config.id).is_some_and(|progress| !progress.is_learner);
        is_voter
            && self.log.unstable.snapshot().is_none()
            && self.lost_log.is_none()
            && self.quarantine.as_ref().is_none_or(|quarantine| quarantine.is_needed)
    }

    pub(super) fn start_campaign(&mut self, campaign: Campaign) {
        let id = self.config.id;
        if self.role == Role::Leader {
            trace!(self.config.trace, Debug, "{id} ignoring MsgHup because already leader");
        } else if !self.is_promotable() {
            trace!(self.config.trace, Warn, "{id} is unpromotable and can not campaign");
        } else if self.log.has_unapplied_conf_change() {
            trace!(
                self.config.trace,
                Warn,
                "{id} cannot campaign at term {} since there are still pending configuration changes to apply",
                self.term
            );
        } else {
            trace!(
                self.config.trace,
                Info, "{id} is starting a new election at term {}", self.term
            );
            self.run_campaign(campaign);
        }
    }

    fn run_campaign(&mut self, campaign: Campaign) {
        self.has_taken_part = true;
        let is_pre_vote = campaign == Campaign::PreElection;
        let term = if is_pre_vote {
            self.become_pre_candidate();
            self.term.next()
        } else {
            self.become_candidate();
            self.term
        };
        let last = self.log.last_id();
        for to in self.tracker.config.voters.ids() {
            if to == self.config.id {
                // This member's own vote counts only once it is durable, like every other.
                let body = if is_pre_vote {
                    Body::PreVoteResponse { reject: false }
                } else {
                    Body::VoteResponse { reject: false }
                };
                self.queue(Message { to, from: to, term, body });
                continue;
            }
            let request = VoteRequest { last, transfer: campaign == Campaign::Transfer };
            let body = if is_pre_vote { Body::PreVote(request) } else { Body::Vote(request) };
            trace!(
                self.config.trace,
                Info,
                "{} [logterm: {}, index: {}] sent {} request to {to} at term {}",
                self.config.id,
                last.term,
                last.index,
                body.kind(),
                self.term
            );
            self.queue(Message { to, from: self.config.id, term, body });
        }
    }

    /// Responds to a vote request for `term`, which is our own term or, for pre-votes, possibly a later one.
    pub(super) fn handle_vote(
        &mut self,
        kind: MessageKind,
        from: NodeId,
        term: Term,
        request: VoteRequest,
    ) {
        let is_pre_vote = kind == MessageKind::PreVote;
        if is_pre_vote && self.is_syncing_vote() {
            self.trace_vote(
                "ignored",
                kind,
                from,
                &request,
                format_args!(": vote is being synced"),
            );
            return;
        }
        if is_pre_vote && self.outranks(from, &request) {
            self.trace_vote(
                "ignored",
                kind,
                from,
                &request,
                format_args!(": asking for pre-votes too"),
            );
            return;
        }
        let is_free = self.vote == from
            || (self.vote == NodeId::NONE && self.leader == NodeId::NONE)
            || (is_pre_vote && term > self.term);
        // Learners vote too: the candidate may know of this member's promotion before the member itself does, and
        // may need its vote to become the leader that replicates the promotion.
        let grant = is_free && self.log.is_up_to_date(request.last);
        self.trace_vote(
            if grant { "cast" } else { "rejected" },
            kind,
            from,
            &request,
            format_args!(""),
        );

        let reject = !grant;
        let body = if is_pre_vote {
            Body::PreVoteResponse { reject }
        } else {
            Body::VoteResponse { reject }
        };
        // A granted vote carries the requested term, which the candidate expects. A rejection carries ours.
        let term = if grant { term } else { self.term };
        self.queue(Message { to: from, from: self.config.id, term, body });
        if grant && !is_pre_vote {
            self.election_elapsed = 0;
            self.vote = from;
            self.has_taken_part = true;
        }
        if grant && is_pre_vote {
            self.defer_failover();
        }
        // This candidate has deposed the leader, and may not win in its place.
        if request.transfer && is_free && !grant && self.config.compat == CompatMode::Hardened {
            self.begin_failover();
        }
        // If two members both win the pre-vote and campaign, they may split the votes, and the group has no leader
        // for another election timeout. So the one with the lower id steps back.
        let would_split = grant && is_pre_vote && self.role == Role::PreCandidate;
        if would_split && from > self.config.id && self.config.compat == CompatMode::Hardened {
            self.become_follower(self.term, NodeId::NONE);
        }
        if let Some(quarantine) = &mut self.quarantine {
            quarantine.is_needed |= is_free && !grant;
        }
        if is_pre_vote && is_free && !grant && self.must_campaign_instead() {
            self.campaign();
        }
    }

    /// Returns whether this follower should campaign in place of a pre-candidate with a shorter log: the leader is silent for both, and
    /// the other cannot win. The group would otherwise wait for the longer of their two timeouts.
    fn must_campaign_instead(&self) -> bool {
        let refuses = |id| (id == self.config.id || id == self.leader).then_some(false);
        self.config.compat == CompatMode::Hardened
            && self.config.pre_vote
            && self.role == Role::Follower
            && self.election_elapsed >= self.config.election_ticks
            && self.campaign_delay() == 0
            && self.is_promotable()
            && self.tracker.config.voters.vote_result(refuses) == VoteResult::Lost
    }

    pub(super) fn handle_vote_response(&mut self, kind: MessageKind, from: NodeId, reject: bool) {
        let awaited = match self.role {
            Role::PreCandidate => MessageKind::PreVoteResponse,
            Role::Candidate => MessageKind::VoteResponse,
            Role::Follower | Role::Leader => return,
        };
        if kind != awaited {
            return;
        }
        let id = self.config.id;
        let rejection = if reject { " rejection" } else { "" };
        trace!(
            self.config.trace,
            Info, "{id} received {kind}{rejection} from {from} at term {}", self.term
        );
        self.tracker.record_vote(from, !reject);
        let (granted, rejected, result) = self.tracker.tally_votes();
        trace!(
            self.config.trace,
            Info, "{id} has received {granted} {kind} votes and {rejected} vote rejections"
        );
        match result {
            VoteResult::Pending => {}
            VoteResult::Lost => self.become_follower(self.term, NodeId::NONE),
            VoteResult::Won if self.role == Role::PreCandidate => {
                self.run_campaign(Campaign::Election)
            }
            VoteResult::Won => {
                self.become_leader();
                self.broadcast_append();
            }
        }
    }

    /// Handles the request of the leader, during a leadership transfer, to campaign at once.
    pub(super) fn handle_timeout_now(&mut self, from: NodeId) {
        let id = self.config.id;
        match self.role {
            Role::Follower if self.slow_disk.is_stalled() => trace!(
                self.config.trace,
                Warn,
                "{id} [term {}] ignored MsgTimeoutNow from {from} since its disk is stalled",
                self.term
            ),
            Role::Follower => {
                trace!(
                    self.config.trace,
                    Info,
                    "{id} [term {}] received MsgTimeoutNow from {from} and starts an election to get leadership.",
                    self.term
                );
                // No pre-vote: the leader knows that this member is up to date and connected.
                self.start_campaign(Campaign::Transfer);
            }
            Role::Candidate | Role::PreCandidate => trace!(
                self.config.trace,
                Debug,
                "{id} [term {} state {}] ignored MsgTimeoutNow from {from}",
                self.term,
                self.role
            ),
            Role::Leader => {}
        }
    }

    pub(super) fn become_follower(&mut self, term: Term, leader: NodeId) {
        self.reset(term);
        self.leader = leader;
        self.role = Role::Follower;
        trace!(self.config.trace, Info, "{} became follower at term {}", self.config.id, self.term);
    }

    fn become_candidate(&mut self) {
        assert!(self.role != Role::Leader, "invalid transition [leader -> candidate]");
        self.reset(self.term.next());
        self.vote = self.config.id;
        self.role = Role::Candidate;
        trace!(
            self.config.trace,
            Info, "{} became candidate at term {}", self.config.id, self.term
        );
    }

    /// Unlike the other role changes, this one keeps term, vote and timers.
    fn become_pre_candidate(&mut self) {
        assert!(self.role != Role::Leader, "invalid transition [leader -> pre-candidate]");
        self.tracker.reset_votes();
        self.leader = NodeId::NONE;
        self.failover = None;
        self.role = Role::PreCandidate;
        trace!(
            self.config.trace,
            Info, "{} became pre-candidate at term {}", self.config.id, self.term
        );
    }

    fn become_leader(&mut self) {
        assert!(self.role == Role::Candidate, "invalid transition [{} -> leader]", self.role);
        self.reset(self.term);
        self.leader = self.config.id;
        self.role = Role::Leader;
        self.slow_disk.leader_known();
        if let Some(own) = self.tracker.progress.get_mut(&self.config.id) {
            own.become_replicate();
            own.recent_active = true;
        }
        // The log may hold a configuration change that is not applied yet. Instead of searching for it, accept no
        // new one until the whole log is applied.
        self.pending_conf_index = self.log.last_index();
        let is_taken = self.append_own(vec![Entry::default()]);
        assert!(is_taken, "an empty entry weighs nothing and is never refused");
        trace!(self.config.trace, Info, "{} became leader at term {}", self.config.id, self.term);
    }

    /// Resets all state that belongs to one term or role.
    fn reset(&mut self, term: Term) {
        if self.term != term {
            self.term = term;
            self.vote = NodeId::NONE;
        }
        self.leader = NodeId::NONE;
        self.election_elapsed = 0;
        self.heartbeat_elapsed = 0;
        let ticks = self.config.election_ticks;
        self.election_timeout = ticks.saturating_add(self.config.rng.below(ticks));
        self.transferee = NodeId::NONE;
        self.tracker.reset_votes();
        let last = self.log.last_index();
        let inflights = self.tracker.new_inflights();
        for (&id, progress) in &mut self.tracker.progress {
            *progress = Progress::new(last.next(), progress.is_learner, inflights.clone());
            if id == self.config.id {
                progress.match_index = last;
            }
        }
        self.pending_conf_index = LogIndex::ZERO;
        self.held_conf_change = None;
        self.failover = None;
        self.sequences = Sequences::default();
        self.uncommitted_bytes = 0;
        self.unsent = Unsent::default();
        self.thrifty.reset();
        self.reads.reset();
        self.early_reads.clear();
    }

    /// Records that this member's log has lost entries, and makes the member refuse all messages from now on: its
    /// votes and acknowledgements could undo a commit.
    pub(super) fn mark_log_lost(&mut self, error: StepError) -> StepError {
        trace!(self.config.trace, Error, "{} {error}", self.config.id);
        self.lost_log = Some(error.clone());
        error
    }
}
