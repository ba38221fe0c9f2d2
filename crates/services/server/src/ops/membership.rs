//! Cluster membership: lists, adds, removes, updates and promotes members.
//!
//! A change first passes this member's [`checks`], and then goes through the raft log. It returns the members after the change.
//!
//! Raft takes one change at a time, so the changes of this member take turns. Each is checked when it is proposed: changes that are
//! harmless alone can cost the quorum together. If a change meets one from another member:
//!
//! - on the leader, raft drops it with an error, and it is checked and proposed again;
//! - from a follower, the leader discards it silently, and it times out. It is not repeated, because it may only be delayed.
//!
//! The turn lasts as long as the proposal may be in progress, whether or not its caller still waits: see [`attempt`].

mod checks;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use automation::MemberStatus;
use machine::{ConfChangeContext, RequestError};
use proto::etcdserverpb::Member;
use raft::ConfChangeKind;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{sleep, timeout};

use super::forward::{self, ForwardError};
use super::{ApplyTimeout, peer_status, wait_for_apply};
use crate::config::Url;
use crate::state::{RaftNode, Refusal, Server};
use checks::{HEALTHY_AFTER, ReconfigView, check_caught_up, check_voter_remains};

/// How often the leader checks again whether a learner has caught up, one heartbeat apart, before it refuses to promote it.
const CATCH_UP_RETRIES: usize = 5;

/// The timeout of a change, in request timeouts. It is longer than that of a write, because etcd has none, and because a change
/// that takes effect after its timeout can leave the cluster with a voter that never starts.
const REQUEST_TIMEOUTS: u32 = 2;

/// Why a membership change failed. The messages are etcd's: other members and a metric label depend on them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MembershipError {
    /// A refusal that has no variant of its own.
    #[error(transparent)]
    Refused(Refusal),
    #[error(transparent)]
    Forward(#[from] ForwardError),
    #[error(transparent)]
    ApplyTimeout(#[from] ApplyTimeout),
    #[error("etcdserver: given member URLs are invalid")]
    InvalidUrls,
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// The member does not exist, or was removed.
    #[error("etcdserver: member not found")]
    NotFound,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// Too few voters are connected.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    #[error("etcdserver: not leader")]
    NotLeader,
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// A forwarded promotion failed for another reason, which only this text gives.
    #[error("{0}")]
    FromLeader(String),
}

impl From<Refusal> for MembershipError {
    fn from(refusal: Refusal) -> Self {
        use RequestError::{MemberNotFound, MemberNotLearner, MemberRemoved, PeerUrlExists};
        if let Refusal::Request(MemberNotFound | MemberRemoved) = refusal {
            Self::NotFound
        } else if let Refusal::Request(MemberNotLearner) = refusal {
            Self::NotLearner
        } else if let Refusal::Request(PeerUrlExists) = refusal {
            Self::PeerUrlExists
        } else {
            Self::Refused(refusal)
        }
    }
}

/// At least one valid peer URL, in the order in which they were given.
#[derive(Debug)]
pub(crate) struct PeerUrls(Vec<String>);

impl PeerUrls {
    pub(crate) fn parse(texts: &[String]) -> Result<Self, MembershipError> {
        let urls = texts.iter().map(|text| Some(Url::parse(text.trim()).ok()?.to_string()));
        let urls: Option<Vec<String>> = urls.collect();
        urls.filter(|urls| !urls.is_empty()).map(Self).ok_or(MembershipError::InvalidUrls)
    }
}

/// Returns the members as this member has applied them.
pub(crate) fn list(server: &Server) -> Vec<Member> {
    server.cluster.get().membership.to_messages()
}

/// Checks that the cluster, as this member sees it now, can take another member.
pub(crate) fn may_add(server: &Server, is_learner: bool) -> Result<(), MembershipError> {
    check_reconfig(server, |view| view.check_add(is_learner))
}

/// Checks that the cluster, as this member sees it now, can do without a member.
pub(crate) fn may_remove(server: &Server, id: u64) -> Result<(), MembershipError> {
    check_voter_remains(&server.cluster.get().membership, id)?;
    check_reconfig(server, |view| view.check_remove(id))
}

/// Adds a voter or a learner. Returns the new member, and all members.
pub(crate) async fn add(
    server: &Arc<Server>,
    PeerUrls(mut peer_urls): PeerUrls,
    is_learner: bool,
) -> Result<(Option<Member>, Vec<Member>), MembershipError> {
    // etcd sorts the URLs of an added member, but not those of an update.
    peer_urls.sort_unstable();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    let id = ids::added_member_id(&peer_urls, now);
    let member = machine::Member { id, peer_urls, is_learner, ..machine::Member::default() };
    let kind = if is_learner { ConfChangeKind::AddLearnerNode } else { ConfChangeKind::AddNode };
    let context = ConfChangeContext { member, is_promote: false };
    let prepare = || {
        may_add(server, is_learner)?;
        Ok(context.encode())
    };
    let members = propose(server, kind, id, prepare).await?;
    Ok((members.iter().find(|member| member.id == id).cloned(), members))
}

/// Removes a member.
pub(crate) async fn remove(server: &Arc<Server>, id: u64) -> Result<Vec<Member>, MembershipError> {
    let prepare = || may_remove(server, id).map(|()| Vec::new());
    // Only the intact member serves while the others are quarantined, so it gets the request for its own removal.
    if id == server.local.member_id.0 {
        prepare()?;
        check_source(server).await?;
    }
    propose(server, ConfChangeKind::RemoveNode, id, prepare).await
}

/// Fails if all other voters report wrong data. This member is leaving, so no voter could send a database afterwards.
async fn check_source(server: &Arc<Server>) -> Result<(), MembershipError> {
    if !server.config.strict_reconfig_check {
        return Ok(());
    }
    let statuses = peer_status::fetch(server).await;
    let mut voters = statuses.iter().filter(|(id, _)| !is_learner(server, *id));
    if voters.all(|(_, status)| status.known().is_some_and(MemberStatus::has_wrong_data)) {
        tracing::warn!(
            "rejecting a membership change, because no voter with an intact database would remain"
        );
        return Err(MembershipError::Unhealthy);
    }
    Ok(())
}

/// Replaces the peer URLs of a member.
pub(crate) async fn update(
    server: &Arc<Server>,
    id: u64,
    peer_urls: &[String],
) -> Result<Vec<Member>, MembershipError> {
    // etcd commits any text as a URL, and a malformed URL stops all members. Here it is refused. If the member does not
    // exist either, the caller gets that error, as in etcd.
    let PeerUrls(peer_urls) = PeerUrls::parse(peer_urls).map_err(|error| {
        let is_known = server.cluster.get().membership.member(id).is_some();
        if is_known { error } else { MembershipError::NotFound }
    })?;
    propose(server, ConfChangeKind::UpdateNode, id, || {
        // Keep the member a learner if it is one. etcd's own proposal leaves this out, and 3.5 members then promote the
        // learner.
        let (peer_urls, is_learner) = (peer_urls.clone(), is_learner(server, id));
        let member = machine::Member { id, peer_urls, is_learner, ..machine::Member::default() };
        Ok(ConfChangeContext { member, is_promote: false }.encode())
    })
    .await
}

/// Promotes a learner to a voter, on this member or through the leader. `token` is the client's, which an etcd leader requires if
/// authentication is on.
pub(crate) async fn promote(
    server: &Arc<Server>,
    id: u64,
    token: Option<&str>,
) -> Result<Vec<Member>, MembershipError> {
    if server.raft.status.is_leader() {
        let promoted = promote_as_leader(server, id).await;
        // Leadership may change while this member waits for the learner. The request then goes to the new leader.
        if promoted != Err(MembershipError::NotLeader) {
            return promoted;
        }
    }
    forward::promote(server, id, token).await
}

/// Promotes a learner, and never forwards. Only the leader knows how far the learner has caught up.
pub(crate) async fn promote_as_leader(
    server: &Server,
    id: u64,
) -> Result<Vec<Member>, MembershipError> {
    let count_refusal =
        |error: &MembershipError| server.metrics.promotions.refused(&error.to_string());
    wait_for_learner(server, id).await.inspect_err(count_refusal)?;
    let promoted = propose(server, ConfChangeKind::AddNode, id, || {
        check_reconfig(server, |view| view.check_promote()).inspect_err(count_refusal)?;
        let member = machine::Member { id, ..machine::Member::default() };
        Ok(ConfChangeContext { member, is_promote: true }.encode())
    });
    promoted.await.inspect(|_| server.metrics.promotions.succeeded.count())
}

/// Brings a change of the member `id` through the log. Before each attempt, `prepare` checks the change against the present members,
/// and returns its encoded context.
async fn propose(
    server: &Server,
    kind: ConfChangeKind,
    id: u64,
    prepare: impl Fn() -> Result<Vec<u8>, MembershipError>,
) -> Result<Vec<Member>, MembershipError> {
    let begun = Instant::now();
    let timed_out = |_| -> MembershipError {
        Refusal::from(server.raft.leader_view().explain_timeout(begun)).into()
    };
    let attempts = async {
        // Without the turn, the check would miss the change in progress. The shorter timeout leaves a proposal time to finish.
        let turn = Arc::clone(&server.raft.conf_change_turn).lock_owned();
        let mut turn = timeout(server.config.request_timeout(), turn).await.map_err(timed_out)?;
        loop {
            let (reply, attempted) = oneshot::channel();
            tokio::spawn(attempt(server.raft.clone(), turn, (kind, id, prepare()?), reply));
            match attempted.await.map_err(|_| Refusal::Stopped)? {
                Attempted::Dropped(kept) => turn = kept,
                Attempted::Ended(outcome) => return Ok(outcome?),
            }
            sleep(server.config.heartbeat).await;
        }
    };
    timeout(REQUEST_TIMEOUTS * server.config.request_timeout(), attempts)
        .await
        .map_err(timed_out)?
}

/// The result of an [`attempt`].
enum Attempted {
    /// Raft has not taken the change, which keeps its turn.
    Dropped(OwnedMutexGuard<()>),
    Ended(Result<Vec<Member>, Refusal>),
}

/// Proposes a change once. Runs as a task, because a caller that leaves does not stop the change. It holds the turn until:
///
/// - the change has an outcome; or
/// - a read in a later term is confirmed, so that the change is either applied or lost with its leader; or
/// - the caller has left and a request timeout has passed, because nothing shows that a leader has discarded the change.
async fn attempt(
    raft: RaftNode,
    turn: OwnedMutexGuard<()>,
    (kind, id, context): (ConfChangeKind, u64, Vec<u8>),
    mut reply: oneshot::Sender<Attempted>,
) {
    let mut turn = Some(turn);
    let term = raft.status.term();
    let release_in_later_term = async {
        while raft.status.term() == term || raft.linearizable().await.is_err() {
            sleep(raft.config.heartbeat).await;
        }
        drop(turn.take());
        std::future::pending::<Infallible>().await
    };
    let abandoned = async {
        sleep(raft.config.request_timeout()).await;
        reply.closed().await;
    };
    let outcome = tokio::select! {
        biased;
        outcome = raft.propose_conf_change(kind, id, context) => outcome,
        () = abandoned => return,
        never = release_in_later_term => match never {},
    };
    let attempted = match turn {
        Some(turn) if matches!(outcome, Err(Refusal::Dropped)) => Attempted::Dropped(turn),
        Some(_) | None => Attempted::Ended(outcome),
    };
    // Fails if the caller has left.
    let _ = reply.send(attempted);
}

/// Waits a few heartbeats for a learner to catch up. Otherwise a promotion that is requested as soon as the learner serves
/// would be refused, only because the learner's latest acknowledgement has not arrived yet.
async fn wait_for_learner(server: &Server, id: u64) -> Result<(), MembershipError> {
    // A follower may have reported the new learner to the client before the leader has applied its entry.
    wait_for_apply(&server.raft).await?;
    let mut retries = 0;
    loop {
        match check_caught_up(&server.raft.followers().await?, id, server.local.member_id.0) {
            Err(MembershipError::LearnerNotReady) if retries < CATCH_UP_RETRIES => {}
            // Raft learns of a new member just after the state machine.
            Err(MembershipError::NotFound) if retries == 0 && is_learner(server, id) => {}
            decided => return decided,
        }
        retries += 1;
        sleep(server.config.heartbeat).await;
    }
}

fn is_learner(server: &Server, id: u64) -> bool {
    server.cluster.get().membership.member(id).is_some_and(|member| member.is_learner)
}

/// Runs `check` on the cluster as this member sees it now, unless `--strict-reconfig-check` is off.
fn check_reconfig(
    server: &Server,
    check: impl FnOnce(&ReconfigView<'_>) -> Result<(), MembershipError>,
) -> Result<(), MembershipError> {
    if !server.config.strict_reconfig_check {
        return Ok(());
    }
    let known = server.cluster.get();
    let mut connected = BTreeSet::new();
    let mut healthy = BTreeSet::new();
    for member in known.membership.members() {
        let since = server.peers.active_since(member.id);
        let Some(since) = since else { continue };
        connected.insert(member.id);
        if since.elapsed() >= HEALTHY_AFTER {
            healthy.insert(member.id);
        }
    }
    check(&ReconfigView {
        membership: &known.membership,
        own: server.local.member_id.0,
        connected: &connected,
        healthy: &healthy,
    })
}

#[cfg(test)]
mod tests;
