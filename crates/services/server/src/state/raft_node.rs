//! Proposes requests and waits for their outcome, confirms linearizable reads, and transfers leadership.

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use machine::{Answer, RequestError, quota};
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use raft_driver::Input;
use stages::apply::Request;
use stages::commit::CommittedState;
use tokio::sync::SemaphorePermit;

use super::proposal_timeout::LeaderView;
use super::{LocalMember, Refusal};
use crate::access::{Access, Credentials, Identity};
use crate::config::Config;
use crate::observe::metrics::Metrics;
use crate::observe::traces;
use crate::pipeline::mailbox::SendError;
use crate::pipeline::proposals::Outcome;
use crate::pipeline::raft_status::RaftStatus;
use crate::pipeline::reads::{Patience, ReadError};
use crate::pipeline::{Pipeline, Work};

/// Maximum number of committed entries that are not applied yet. Above it, the member refuses proposals. etcd:
/// `maxGapBetweenApplyAndCommitIndex`.
const APPLY_GAP_MAX: u64 = 5000;
/// The same limit for lease revocations, if they have priority.
const PRIORITY_GAP_MAX: u64 = 2 * APPLY_GAP_MAX;

/// How long a caller waits for a commit that has no space. The member may free some by itself.
const SPACE_PATIENCE: Duration = Duration::from_secs(1);

/// Delay of an attempt that has waited. A member that was paused learns of a new leader before it has looked at its clients' sockets. The
/// runtime polls those before it fires a timer, which cancels the calls of clients that have left meanwhile.
const SOCKET_CHECK: Duration = Duration::from_millis(2);

/// A request to be brought through the log with [`RaftNode::propose`].
#[derive(Debug)]
pub(crate) struct Proposal<'a> {
    op: Op,
    proposer: Proposer<'a>,
    /// The client's user, if its credentials have been verified already.
    identity: Option<Identity>,
    /// See [`Proposal::while_wanted`].
    interest: Option<&'a Weak<()>>,
    /// Whether another attempt may follow one that was lost. See [`RaftNode::propose`].
    may_repeat: bool,
}

/// Who proposes a request. Its entry says so, and permissions are checked accordingly.
#[derive(Debug, Clone, Copy)]
enum Proposer<'a> {
    /// A client, whose call carries these credentials.
    Client(&'a Credentials),
    /// The member itself.
    Member,
    /// The member as the leader of this term: the request is dropped if that leadership has ended when it reaches raft.
    Leader(raft::Term),
}

impl<'a> Proposal<'a> {
    /// A request of a client.
    pub(crate) fn of_client(credentials: &'a Credentials, op: Op) -> Self {
        let may_repeat = !credentials.may_be_abandoned;
        Self { proposer: Proposer::Client(credentials), may_repeat, ..op.into() }
    }

    /// A request of a client of the v2 API, which checks its permissions itself. It has no deadline, so only a read is repeated.
    pub(crate) fn of_v2_client(op: Op) -> Self {
        let is_read = matches!(&op, Op::V2(request) if request.method == "QGET");
        Self { may_repeat: is_read, ..op.into() }
    }

    /// A request that only the leader of `term` may make, such as the revocation of a lease that ran out on its clock.
    pub(crate) fn of_leader(term: raft::Term, op: Op) -> Self {
        Self { proposer: Proposer::Leader(term), ..op.into() }
    }

    /// Uses the result of an earlier [`Access::identify`], if there is one. Verifying a signed token is slow.
    pub(crate) fn identified_as(self, identity: Option<Identity>) -> Self {
        Self { identity, ..self }
    }

    /// Begins no attempt after `interest` is dropped. For a request that waits for its outcome even if its client leaves; others are
    /// simply dropped with their call.
    pub(crate) fn while_wanted(self, interest: Option<&'a Weak<()>>) -> Self {
        Self { interest, ..self }
    }

    fn span(&self) -> Option<&'a otlp::Parent> {
        match self.proposer {
            Proposer::Client(credentials) => credentials.span.as_ref(),
            Proposer::Member | Proposer::Leader(_) => None,
        }
    }
}

impl From<Op> for Proposal<'_> {
    /// A request of the member itself, which needs no permission.
    fn from(op: Op) -> Self {
        Self { op, proposer: Proposer::Member, identity: None, interest: None, may_repeat: true }
    }
}

/// The services' handle on raft: it proposes requests, confirms linearizable reads and transfers leadership.
#[derive(Debug, Clone)]
pub(crate) struct RaftNode {
    /// Leader, term and indexes, as the node loop last published them.
    pub(crate) status: Arc<RaftStatus>,
    /// Held while a membership change of this member is in progress. Raft takes only one at a time.
    pub(crate) conf_change_turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) local: LocalMember,
    pub(crate) config: Arc<Config>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) access: Arc<Access>,
    pub(super) pipeline: Pipeline,
}

impl RaftNode {
    pub(crate) fn new(
        local: LocalMember,
        config: Arc<Config>,
        metrics: Arc<Metrics>,
        access: Arc<Access>,
        pipeline: Pipeline,
    ) -> Self {
        let (status, conf_change_turn) = (Arc::clone(&pipeline.status), Arc::default());
        Self { status, conf_change_turn, local, config, metrics, access, pipeline }
    }

    /// Waits until this member's applied state is new enough for a linearizable read.
    pub(crate) async fn linearizable(&self) -> Result<(), Refusal> {
        self.linearizable_with(Patience::OneTimeout).await
    }

    /// Like [`RaftNode::linearizable`], with a choice of how long to wait.
    pub(crate) async fn linearizable_with(&self, patience: Patience) -> Result<(), Refusal> {
        self.check_quarantine()?;
        let timeout = self.config.request_timeout();
        let confirmed = self.pipeline.reads.linearizable(&self.status, timeout, patience).await;
        match confirmed {
            Ok(()) => {}
            Err(ReadError::Timeout) => self.metrics.consensus.slow_reads.count(),
            Err(ReadError::Stopped) => self.metrics.consensus.failed_reads.count(),
        }
        Ok(confirmed?)
    }

    /// Like [`RaftNode::linearizable`], before an HTTP write without a deadline. Fails if the leader is replaced meanwhile: etcd would have lost
    /// the write with that leader, and the client may have left unnoticed and written again.
    pub(crate) async fn catch_up_under_one_leader(&self) -> Result<(), Refusal> {
        let begun = Instant::now();
        let term = self.status.term();
        let had_leader = self.status.leader() != raft::NodeId::NONE;
        self.linearizable().await?;
        if had_leader && self.status.term() != term {
            return Err(self.leader_view().explain_timeout(begun).into());
        }
        Ok(())
    }

    /// Waits for a leader, without a time limit. A member that has a log then waits until it has applied everything that the leader has committed.
    pub(crate) async fn catch_up_old_log(&self) -> Result<(), Refusal> {
        self.leader_after(raft::Term(0)).await?;
        if self.status.commit() == raft::LogIndex(0) {
            return Ok(());
        }
        self.linearizable().await
    }

    /// Brings a request through the log and returns the state machine's answer.
    ///
    /// A request that can provably never be committed is proposed again until its time is up, so it cannot take effect twice. Without
    /// proof it is not repeated. `docs/dev/replication.md` lists the proofs.
    ///
    /// A client that has given up may have written a newer value since, so a repetition also needs evidence that the client still waits:
    /// a deadline, or a gRPC call, whose cancellation reaches the member through any proxy. An open HTTP connection is no evidence.
    /// For example, HAProxy keeps it after its own client has left. For the same reason, such a request does not wait unsent while this
    /// member is cut off from its leader. As in etcd, it is sent at once, and may be lost.
    pub(crate) async fn propose(&self, mut proposal: Proposal<'_>) -> Result<Answer, Refusal> {
        let span = proposal.span();
        let answer = async {
            self.check_quarantine()?;
            self.check_gap(&proposal.op)?;
            let identity = match proposal.proposer {
                Proposer::Client(_) if proposal.identity.is_some() => proposal.identity.take(),
                Proposer::Client(credentials) => self.access.identify(credentials).await?,
                Proposer::Member => None,
                Proposer::Leader(_) => self.access.own_identity(),
            };
            let Some(durations) = &self.metrics.requests else {
                return self.pass_through_log(identity, proposal).await;
            };
            let (name, begun) = (machine::op_name(&proposal.op), Instant::now());
            let answer = self.pass_through_log(identity, proposal).await;
            // As in etcd, a request also counts as successful if the state machine refuses it, if it is too large, or if it
            // times out after it was proposed.
            let was_proposed = !matches!(
                answer,
                Err(Refusal::TooManyRequests | Refusal::NoLeaderInTime | Refusal::Dropped)
            );
            durations.answered(name, was_proposed, begun.elapsed());
            answer
        }
        .await;
        match &answer {
            Ok(_) | Err(Refusal::Request(_)) => traces::applied(span),
            Err(refusal) => traces::not_applied(span, refusal),
        }
        answer
    }

    /// Keeps the tasks of a quarantined member from acting on its database.
    fn check_quarantine(&self) -> Result<(), Refusal> {
        if self.pipeline.health.quarantined.is_set() { Err(Refusal::Quarantined) } else { Ok(()) }
    }

    /// Refuses a request if too many committed entries are not applied yet.
    fn check_gap(&self, op: &Op) -> Result<(), Refusal> {
        let gap = self.status.commit().0.saturating_sub(self.status.applied().0);
        if self.admits(op, gap) { Ok(()) } else { Err(Refusal::TooManyRequests) }
    }

    /// Delays a write while too many bytes wait for a commit of the database, for at most `limit`. A write that is refused
    /// then was not proposed, so its client may repeat it.
    ///
    /// Only puts and transactions wait. Leases must be revoked in time, membership changes and alarms may be needed to solve
    /// the problem, and deletions and compactions free space.
    pub(crate) async fn hold_back(
        &self,
        op: &Op,
        limit: Duration,
    ) -> Result<Option<SemaphorePermit<'_>>, Refusal> {
        let bytes = if let Op::Put(put) = op {
            put.key.len() + put.value.len()
        } else if let Op::Txn(txn) = op {
            txn.encoded_len()
        } else {
            return Ok(None);
        };
        if self.pipeline.backlog.admits_at_once(bytes) {
            return Ok(None);
        }
        let admitted = tokio::time::timeout(limit, self.pipeline.backlog.admit(bytes)).await;
        admitted.map_err(|_| Refusal::TooManyRequests)
    }

    /// Whether to propose this request while `gap` committed entries are not applied yet.
    fn admits(&self, op: &Op, gap: u64) -> bool {
        // Revoking leases deletes keys, which frees space.
        let has_priority = matches!(op, Op::LeaseRevoke(_))
            && self.config.prioritizes_revocations
            && self.local.version.has_priorities();
        gap <= if has_priority { PRIORITY_GAP_MAX } else { APPLY_GAP_MAX }
    }

    async fn pass_through_log(
        &self,
        identity: Option<Identity>,
        proposal: Proposal<'_>,
    ) -> Result<Answer, Refusal> {
        let span = proposal.span();
        let leader_term = match proposal.proposer {
            Proposer::Leader(term) => Some(term),
            Proposer::Client(_) | Proposer::Member => None,
        };
        let op = proposal.op;
        // A full volume delays commits, which must not delay the refusal.
        let cost_bytes = quota::request_cost(&op);
        let _permit = match self.check_alarms(cost_bytes) {
            Err(_) => None,
            Ok(()) => self.hold_back(&op, self.config.request_timeout()).await?,
        };
        // The alarm may have been raised meanwhile.
        let is_forbidden = self.check_alarms(cost_bytes).is_err();
        let request_id = self.pipeline.ids.next();
        let (request, data) = self.encode(request_id, identity, op)?;
        if is_forbidden {
            // This member may not have applied the entry that disarms it. Boxed, so that other proposals do not pay for this future.
            Box::pin(self.linearizable()).await?;
            self.check_alarms(cost_bytes)?;
        }
        // As in etcd, a proposal also counts as failed if its client goes away before the outcome.
        let failure_guard = FailureGuard { metrics: Some(&self.metrics) };
        traces::proposed(span);
        let begun = tokio::time::Instant::now();
        let deadline = begun + self.config.request_timeout();
        let had_leader = self.status.leader() != raft::NodeId::NONE;
        let timed_out = || Refusal::from(self.leader_view().explain_timeout(begun.into_std()));
        let (mut has_waited, mut last_attempt) = (false, None);
        let refusal = loop {
            let must_wait = self.must_wait(proposal.may_repeat);
            has_waited |= must_wait;
            // Boxed, so that other proposals do not pay for the size of this future.
            if must_wait && let Err(refusal) = Box::pin(self.wait_for_leader(deadline)).await {
                // etcd would have sent it to that leader, and waited for the outcome.
                break if had_leader && refusal == Refusal::NoLeaderInTime {
                    timed_out()
                } else {
                    refusal
                };
            }
            if std::mem::replace(&mut has_waited, true) {
                // Boxed, so that other proposals do not pay for the size of this future.
                Box::pin(tokio::time::sleep(SOCKET_CHECK)).await;
            }
            if proposal.interest.is_some_and(|interest| interest.strong_count() == 0) {
                break Refusal::Dropped;
            }
            if let Some(term) = last_attempt
                && !proposal.may_repeat
            {
                // Before the next leader, the client's own retry would fail too.
                let _ = Box::pin(tokio::time::timeout_at(deadline, self.leader_after(term))).await;
                break timed_out();
            }
            last_attempt = Some(self.status.term());
            let leader = self.status.leader();
            let mut waiting = self.pipeline.waiters.register(request_id, data.clone());
            let (data, request) = (data.clone(), Arc::clone(&request));
            let proposal = raft_driver::Proposal { request_id, data, request };
            let input = match leader_term {
                Some(term) => Input::ProposeAsLeader(term, proposal),
                None => Input::Propose(proposal),
            };
            if let Err(refusal) = self.send(input, waiting.is_alone) {
                failure_guard.settle();
                return Err(refusal);
            }
            match tokio::time::timeout_at(deadline, waiting.outcome()).await {
                Ok(Some(Outcome::Applied(outcome))) => {
                    failure_guard.settle();
                    return Ok(outcome?);
                }
                Ok(Some(Outcome::Dropped)) if leader_term.is_some() => break Refusal::Dropped,
                Ok(Some(Outcome::Dropped)) => {}
                Ok(None) => {
                    failure_guard.settle();
                    return Err(Refusal::Stopped);
                }
                Err(_) => break timed_out(),
            }
            // Raft dropped the proposal: the leader is changing or cannot be reached, or the log is full for the moment.
            let again = tokio::time::Instant::now() + self.config.heartbeat;
            if again >= deadline {
                // A timeout is etcd's error for a follower that cannot reach its leader.
                break if self.status.is_leader() { Refusal::Dropped } else { timed_out() };
            }
            let mut leadership = self.status.leadership();
            if self.status.leader() == leader {
                // A new leader ends the pause. Boxed, so that other proposals do not pay for the size of this future.
                let _ = Box::pin(tokio::time::timeout_at(again, leadership.changed())).await;
            }
        };
        Err(refusal)
    }

    /// Refuses a request for keys or leases that an alarm forbids. The state machine would do so too, but clients that keep trying would
    /// fill the WAL of every member. And with both alarms, etcd 3.5 may execute it.
    fn check_alarms(&self, cost_bytes: Option<u64>) -> Result<(), RequestError> {
        let restriction = self.pipeline.cluster.get().alarms.restriction();
        cost_bytes.map_or(Ok(()), |bytes| restriction.check(bytes))
    }

    /// Returns the facts that explain the timeout of a proposal.
    pub(crate) fn leader_view(&self) -> LeaderView {
        let since = |id| self.pipeline.peers.active_since(id);
        let known = self.pipeline.cluster.get();
        let members = known.membership.members();
        LeaderView {
            own: self.local.member_id,
            leader: self.status.leader(),
            elected: self.status.elected(),
            election_timeout: self.config.heartbeat * self.config.election_ticks(),
            connected_since: members.map(|m| (raft::NodeId(m.id), since(m.id))).collect(),
        }
    }

    /// Proposes a membership change once, and returns the members after it. After [`Refusal::Dropped`], the change has not left this member
    /// and may be proposed again. The caller sets a timeout: a leader discards a forwarded change without telling this member.
    pub(crate) async fn propose_conf_change(
        &self,
        kind: raft::ConfChangeKind,
        member_id: u64,
        context: Vec<u8>,
    ) -> Result<Vec<proto::etcdserverpb::Member>, Refusal> {
        let request_id = self.pipeline.ids.next();
        let change = raft::ConfChange {
            id: request_id,
            kind,
            node_id: raft::NodeId(member_id),
            context: Bytes::from(context),
        };
        let mut waiting = self.pipeline.waiters.register(request_id, Bytes::new());
        self.send(Input::ProposeConfChange { request_id, change }, false)?;
        let answer = match waiting.outcome().await {
            Some(Outcome::Applied(outcome)) => outcome?,
            Some(Outcome::Dropped) => return Err(Refusal::Dropped),
            None => return Err(Refusal::Stopped),
        };
        // A conf change has no other answer.
        let machine::Response::Members(members) = answer.response else {
            return Err(RequestError::Unsupported.into());
        };
        tracing::info!(
            local_member_id = %self.local.member_id,
            raft_conf_change = conf_change_name(kind),
            raft_conf_change_node_id = %ids::MemberId(member_id),
            "applied a configuration change through raft"
        );
        Ok(members)
    }

    /// Returns the replication progress of all members. Empty unless this member leads.
    pub(crate) async fn followers(&self) -> Result<Vec<raft_driver::Follower>, Refusal> {
        let (reply, answer) = tokio::sync::oneshot::channel();
        self.pipeline.node.send_all([Work::Followers(reply)]);
        answer.await.map_err(|_| Refusal::Stopped)
    }

    /// Transfers leadership to a member, and waits until it leads.
    pub(crate) async fn move_leader(&self, to: raft::NodeId) -> Result<(), Refusal> {
        let mut leadership = self.status.leadership();
        self.send(Input::TransferLeader(to), false)?;
        let moved = async {
            while self.status.leader() != to {
                leadership.changed().await.map_err(|_| Refusal::Stopped)?;
            }
            Ok(())
        };
        tokio::time::timeout(self.config.request_timeout(), moved)
            .await
            .unwrap_or(Err(Refusal::TransferTimeout))
    }

    fn encode(
        &self,
        request_id: u64,
        identity: Option<Identity>,
        mut op: Op,
    ) -> Result<(Arc<InternalRaftRequest>, Bytes), Refusal> {
        // etcd logs requests of the v2 API without an envelope, and its tools leave others out of backups.
        let bare = if let Op::V2(v2) = &mut op {
            v2.id = request_id;
            Some(v2.encode_to_vec())
        } else {
            None
        };
        let (username, auth_revision) = identity
            .map(|Identity { user, revision }| (String::from(&*user), revision))
            .unwrap_or_default();
        let header = RequestHeader { id: request_id, username, auth_revision };
        let request = InternalRaftRequest {
            header: Some(header),
            request: Some(op),
            ..InternalRaftRequest::default()
        };
        // As in etcd, only the limit on its HTTP body applies to a v2 request.
        let is_limited = bare.is_none();
        let data = Bytes::from(bare.unwrap_or_else(|| request.encode_to_vec()));
        if is_limited && data.len() as u64 > self.config.max_request_bytes {
            return Err(Refusal::TooLarge);
        }
        Ok((Arc::new(request), data))
    }

    /// `is_alone`: there are no other proposals to batch this one with, so this thread may run the node loop.
    fn send(&self, input: Input, is_alone: bool) -> Result<(), Refusal> {
        let (node, work) = (&self.pipeline.node, input.into());
        match if is_alone { node.send_and_run(work) } else { node.send(work) } {
            Ok(()) => Ok(()),
            Err(SendError::Full(_)) => Err(Refusal::TooManyRequests),
            Err(SendError::Closed(_)) => Err(Refusal::Stopped),
        }
    }

    /// Whether a proposal waits unsent. See [`RaftNode::propose`] for one that may not be repeated.
    fn must_wait(&self, may_repeat: bool) -> bool {
        self.status.leader() == raft::NodeId::NONE
            || (may_repeat && self.pipeline.health.standing.get().is_cut_off)
    }

    /// Waits for a leader, as etcd does before it proposes. Unlike etcd, it also waits for proof that the leader hears this member: after
    /// a partition, the leader's connections come back before this member's own.
    async fn wait_for_leader(&self, deadline: tokio::time::Instant) -> Result<(), Refusal> {
        let reached = async {
            self.pipeline.health.standing.wait_for(|standing| !standing.is_cut_off).await;
            self.leader_after(raft::Term(0)).await
        };
        tokio::time::timeout_at(deadline, reached).await.unwrap_or(Err(Refusal::NoLeaderInTime))
    }

    /// Waits until the leader of a later term is known.
    async fn leader_after(&self, term: raft::Term) -> Result<(), Refusal> {
        let mut leadership = self.status.leadership();
        while self.status.leader() == raft::NodeId::NONE || self.status.term() <= term {
            leadership.changed().await.map_err(|_| Refusal::Stopped)?;
        }
        Ok(())
    }

    /// Like [`Self::commit`], and returns the state of one commit.
    pub(crate) async fn capture(&self) -> Result<CommittedState, Refusal> {
        let slot = Arc::new(OnceLock::new());
        self.pipeline.node.send_all([Request::Capture(Arc::clone(&slot)).into()]);
        self.commit().await?;
        slot.get().cloned().ok_or(Refusal::Stopped)
    }

    /// Waits for a commit of everything that is applied by now. Fails if the volume has no space for it.
    pub(crate) async fn commit(&self) -> Result<(), Refusal> {
        let (reply, mut done) = tokio::sync::oneshot::channel();
        self.pipeline.node.send_all([Request::Commit(reply).into()]);
        loop {
            match tokio::time::timeout(SPACE_PATIENCE, &mut done).await {
                // A commit that fails ends the member.
                Ok(answer) => return answer.map(drop).map_err(|_| Refusal::Stopped),
                Err(_) if self.pipeline.health.space.borrow().commit_waits => {
                    return Err(RequestError::NoSpace.into());
                }
                Err(_) => {}
            }
        }
    }
}

/// Returns the name of a conf change's type in raftpb.
fn conf_change_name(kind: raft::ConfChangeKind) -> &'static str {
    match kind {
        raft::ConfChangeKind::AddNode => "ConfChangeAddNode",
        raft::ConfChangeKind::RemoveNode => "ConfChangeRemoveNode",
        raft::ConfChangeKind::UpdateNode => "ConfChangeUpdateNode",
        raft::ConfChangeKind::AddLearnerNode => "ConfChangeAddLearnerNode",
    }
}

/// Counts a proposal as failed when dropped, unless it was settled before.
struct FailureGuard<'a> {
    metrics: Option<&'a Metrics>,
}

impl FailureGuard<'_> {
    /// Call this if the proposal has an outcome, if the member stops, or if the node loop did not take the proposal.
    fn settle(mut self) {
        self.metrics = None;
    }
}

impl Drop for FailureGuard<'_> {
    fn drop(&mut self) {
        if let Some(metrics) = self.metrics {
            metrics.consensus.failed_proposals.count();
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{LeaseRevokeRequest, PutRequest};
    use stages::standing::Standing;

    use super::*;
    use crate::member::unconnected;
    use crate::state::proposal_timeout::ProposalTimeout;

    #[tokio::test(flavor = "multi_thread")]
    async fn lease_revoke_with_priority_is_proposed_at_a_larger_apply_gap() {
        let revoke = Op::LeaseRevoke(LeaseRevokeRequest { id: 7 });
        let put = Op::Put(PutRequest::default());
        for (version, is_on, max) in
            [("3.7", true, 10_000), ("3.7", false, 5_000), ("3.6", true, 5_000)]
        {
            let dir = tempfile::tempdir().unwrap();
            let (member, _) = unconnected::start_without_leader(Config {
                emulated_version: Some(crate::version::parse_emulated(version).unwrap()),
                prioritizes_revocations: is_on,
                ..unconnected::config(dir.path())
            });
            let server = unconnected::server(&member);
            assert!(
                server.raft.admits(&revoke, max) && !server.raft.admits(&revoke, max + 1),
                "{version} {is_on}"
            );
            assert!(
                server.raft.admits(&put, 5_000) && !server.raft.admits(&put, 5_001),
                "{version} {is_on}"
            );
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn proposal_timeout_after_an_election_names_the_previous_leader() {
        let dir = tempfile::tempdir().unwrap();
        // So long that the member holds no elections of its own, also on a slow machine.
        let election = Duration::from_secs(3600);
        let config = Config { election, ..unconnected::config(dir.path()) };
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        let mut changes = server.cluster.changes();
        let founded = changes.wait_for(|known| known.membership.members().len() == 2).await;
        let ids: Vec<u64> = founded.unwrap().membership.members().map(|found| found.id).collect();
        let other = ids.into_iter().find(|id| *id != server.local.member_id.0).unwrap();
        let receive = |term, body| {
            let (to, from) = (server.local.member_id, raft::NodeId(other));
            let message = raft::Message { to, from, term: raft::Term(term), body };
            server.pipeline.node.send_all([Input::Received(message).into()]);
        };
        let heartbeat = raft::Body::Heartbeat {
            commit: raft::LogIndex::ZERO,
            context: Bytes::new(),
            fences: false,
            leader_commit: raft::LogIndex::ZERO,
        };
        receive(9, heartbeat);
        server.raft.leader_after(raft::Term(0)).await.unwrap();
        let proposed = Instant::now();
        assert_eq!(
            server.raft.leader_view().explain_timeout(proposed),
            ProposalTimeout::ConnectionLoss
        );
        // The leader asks this member to replace it, and votes for it.
        // Raft ignores that until it knows that the first membership changes are applied.
        while server.raft.status.elected().is_none() {
            assert!(proposed.elapsed() < Duration::from_secs(60), "not elected");
            // A vote before the campaign would raise the term, and the leader's request would be out of date for ever.
            if server.raft.status.term() == raft::Term(10) {
                receive(10, raft::Body::VoteResponse { reject: false });
            } else {
                receive(9, raft::Body::TimeoutNow);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let refusal = Refusal::from(server.raft.leader_view().explain_timeout(proposed));
        assert_eq!(
            crate::grpc::text_of(&refusal),
            "etcdserver: request timed out, possibly due to previous leader failure"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn read_waits_through_a_change_of_leader() {
        let dir = tempfile::tempdir().unwrap();
        let config =
            Config { election: Duration::from_secs(3600), ..unconnected::config(dir.path()) };
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        let mut changes = server.cluster.changes();
        let known = changes.wait_for(|known| known.membership.members().len() == 2).await;
        let ids: Vec<u64> = known.unwrap().membership.members().map(|found| found.id).collect();
        let other = ids.into_iter().find(|id| *id != server.local.member_id.0).unwrap();
        let receive = async |term, body| {
            let (to, from) = (server.local.member_id, raft::NodeId(other));
            let message = raft::Message { to, from, term: raft::Term(term), body };
            server.pipeline.node.send_all([Input::Received(message).into()]);
            while server.raft.status.term() != raft::Term(term) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            // The node loop has finished that turn when it responds to this.
            server.raft.followers().await.unwrap();
        };
        let heartbeat = || raft::Body::Heartbeat {
            commit: raft::LogIndex::ZERO,
            context: Bytes::new(),
            fences: false,
            leader_commit: raft::LogIndex::ZERO,
        };
        receive(9, heartbeat()).await;
        let mut read = std::pin::pin!(server.raft.linearizable());
        let wait = Duration::from_millis(20);
        assert!(tokio::time::timeout(wait, &mut read).await.is_err());
        receive(10, raft::Body::VoteResponse { reject: true }).await;
        assert_eq!(server.raft.status.leader(), raft::NodeId::NONE);
        assert!(tokio::time::timeout(wait, &mut read).await.is_err());
        receive(11, heartbeat()).await;
        assert!(tokio::time::timeout(wait, &mut read).await.is_err());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn write_whose_client_may_have_left_does_not_wait_for_a_leader_that_is_cut_off() {
        let dir = tempfile::tempdir().unwrap();
        // So long that the node loop never ticks, and leaves the standing to this test.
        let (heartbeat, election) = (Duration::from_secs(600), Duration::from_secs(3600));
        let config = Config { heartbeat, election, ..unconnected::config(dir.path()) };
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        let mut changes = server.cluster.changes();
        let known = changes.wait_for(|known| known.membership.members().len() == 2).await;
        let ids: Vec<u64> = known.unwrap().membership.members().map(|found| found.id).collect();
        let other = ids.into_iter().find(|id| *id != server.local.member_id.0).unwrap();
        let body = raft::Body::Heartbeat {
            commit: raft::LogIndex::ZERO,
            context: Bytes::new(),
            fences: false,
            leader_commit: raft::LogIndex::ZERO,
        };
        let (to, from) = (server.local.member_id, raft::NodeId(other));
        let message = raft::Message { to, from, term: raft::Term(9), body };
        server.pipeline.node.send_all([Input::Received(message).into()]);
        server.raft.leader_after(raft::Term(0)).await.unwrap();
        // The node loop has finished that turn when it responds to this.
        server.raft.followers().await.unwrap();
        server.health.standing.set(Standing { is_cut_off: true, ..Standing::default() });

        for may_be_abandoned in [false, true] {
            let mut credentials = Credentials::default();
            credentials.may_be_abandoned = may_be_abandoned;
            let put = Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
            let write = server.raft.propose(Proposal::of_client(&credentials, put));
            let mut write = std::pin::pin!(write);
            assert!(futures_util::FutureExt::now_or_never(&mut write).is_none());
            assert_eq!(server.pipeline.waiters.len(), usize::from(may_be_abandoned));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn proposal_whose_client_has_left_begins_no_attempt() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        let client = Arc::new(());
        let interest = Arc::downgrade(&client);
        let put = || {
            let put = Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
            server.raft.propose(Proposal::from(put).while_wanted(Some(&interest)))
        };
        assert_eq!(put().await.unwrap().revision, 2);
        drop(client);
        assert_eq!(put().await.unwrap_err(), Refusal::Dropped);
        server.raft.linearizable().await.unwrap();
        assert_eq!(server.storage.store.current_revision(), 2);
        member.stop().await;
    }

    /// A change that waited here would be proposed after its check is out of date, or its caller has left.
    #[tokio::test(flavor = "multi_thread")]
    async fn conf_change_is_dropped_without_a_leader() {
        let dir = tempfile::tempdir().unwrap();
        let config = unconnected::config(dir.path());
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        let change =
            server.raft.propose_conf_change(raft::ConfChangeKind::RemoveNode, 5, Vec::new());
        assert_eq!(change.await, Err(Refusal::Dropped));
    }
}
