//! Requests that only the leader can answer, forwarded to its peer port: renewals and TTLs of leases, and promotions of learners.
//!
//! While the leader is unknown or cannot be reached, a request is repeated until its time is up.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use lease::LeaseId;
use peer::{Answer, Question, answers};
use prost::Message as _;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Member,
};
use proto::leasepb::LeaseInternalRequest;
use tokio::time::{Instant, timeout_at};

use super::membership::MembershipError;
use crate::state::leases::RenewalLane;
use crate::state::{Refusal, Server};

/// Pause between two attempts.
pub(super) const RETRY: Duration = Duration::from_millis(50);

const INVALID_TOKEN: MembershipError =
    MembershipError::Refused(Refusal::Auth(auth::Error::InvalidAuthToken));

/// Why a forwarded request got no result within the request timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ForwardError {
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The leader could not be reached, or timed out itself.
    #[error("etcdserver: request timed out")]
    Timeout,
}

/// The leader's response to a request about a lease.
#[derive(Debug)]
pub(super) enum ForwardedLease<T> {
    /// The lease exists; this is the result.
    Found(T),
    /// There is no such lease.
    NotFound,
    /// The leader was not asked: by now, this member leads and must answer the request itself.
    BecameLeader,
}

/// Lets the leader renew a lease. Returns the TTL in seconds.
///
/// Each leader is asked in a batch first. If that does not renew the lease, it gets a request of its own, within the stream's `lane`.
pub(super) async fn renew(
    server: &Server,
    id: LeaseId,
    lane: &RenewalLane,
) -> Result<ForwardedLease<i64>, ForwardError> {
    ask_leader(server, |urls| async move {
        if let Some(transport) = server.peers.transport()
            && let Some(ttl) =
                transport.renewals().renew(urls.first()?, id.0, server.config.election).await
        {
            return Some(ForwardedLease::Found(ttl));
        }
        let begun = Instant::now();
        let _permit = lane.enter(&server.leases).await;
        let waited = begun.elapsed();
        let body = LeaseKeepAliveRequest { id: id.0 }.encode_to_vec();
        let decode = |body| answers::renewed(id.0, body);
        // Boxed, so that batched renewals do not pay for the size of this future.
        let renewed = Box::pin(post_lease_request(server, &urls, "/leases", body, decode)).await?;
        if let ForwardedLease::Found(_) = renewed {
            server.leases.note_unbatched_renewal(waited);
        }
        Some(renewed)
    })
    .await
}

/// Asks the leader for the TTL of a lease.
pub(super) async fn time_to_live(
    server: &Server,
    request: LeaseTimeToLiveRequest,
) -> Result<ForwardedLease<LeaseTimeToLiveResponse>, ForwardError> {
    ask_leader(server, |urls| async move {
        let body = LeaseInternalRequest { lease_time_to_live_request: Some(request) };
        let decode = |body| answers::time_to_live(request.id, body);
        post_lease_request(server, &urls, "/leases/internal", body.encode_to_vec(), decode).await
    })
    .await
}

/// Makes attempts with the peer URLs of the current leader, until one has a result or the request times out.
async fn ask_leader<T, F: Future<Output = Option<ForwardedLease<T>>>>(
    server: &Server,
    attempt: impl Fn(Vec<String>) -> F,
) -> Result<ForwardedLease<T>, ForwardError> {
    let deadline = Instant::now() + server.config.request_timeout();
    let mut leadership = server.raft.status.leadership();
    loop {
        leadership.mark_unchanged();
        if server.raft.status.is_leader() {
            return Ok(ForwardedLease::BecameLeader);
        }
        let urls = leader_urls(server);
        let has_leader = !urls.is_empty();
        // A leader that was paused or lost its power never answers. Short leases would run out while their renewals wait
        // for it, so ask its successor as soon as there is one.
        let result = tokio::select! {
            biased;
            // First, or each attempt that ends would pass its permit to one that still dials the old leader.
            Ok(()) = leadership.changed() => continue,
            result = timeout_at(deadline, attempt(urls)) => result,
        };
        if let Ok(Some(result)) = result {
            return Ok(result);
        }
        pause(deadline, has_leader).await?;
    }
}

/// Posts a request to each URL in turn. Returns the first result.
async fn post_lease_request<T>(
    server: &Server,
    urls: &[String],
    path: &str,
    body: Vec<u8>,
    decode: impl Fn(Bytes) -> Option<T>,
) -> Option<ForwardedLease<T>> {
    let question = Question::post(path, body).protobuf();
    for url in urls {
        let limit = server.config.request_timeout();
        match server.peers.client().call(url, question.clone(), limit).await {
            Ok(Answer { status: StatusCode::OK, body, .. }) => {
                if let Some(known) = decode(body) {
                    return Some(ForwardedLease::Found(known));
                }
                tracing::warn!(url, path, "failed to decode the leader's response");
            }
            Ok(answer) if answers::is_lease_gone(&answer) => return Some(ForwardedLease::NotFound),
            // Try again: the leader has just changed, or it is still applying entries.
            Ok(Answer { status, .. }) => {
                tracing::debug!(url, path, status = status.as_u16(), "the leader refused");
            }
            Err(error) => {
                tracing::warn!(url, path, error = %error, "failed to forward to the leader");
            }
        }
    }
    None
}

/// Asks the leader to promote a learner. The caller has checked the client's permission; `token` is the client's.
pub(super) async fn promote(
    server: &Server,
    id: u64,
    token: Option<&str>,
) -> Result<Vec<Member>, MembershipError> {
    let _forwarding = server.forwarded_promotions.add(id);
    let path = format!("/members/promote/{id}");
    let mut headers = HeaderMap::new();
    if let Some(token) = token {
        let mut value = HeaderValue::from_str(token).map_err(|_| INVALID_TOKEN)?;
        value.set_sensitive(true);
        headers.insert(header::AUTHORIZATION, value);
    }
    let question = Question::post(&path, "").with_headers(headers);
    let has_only_certificate = token.is_none() && server.access.is_enabled();
    let deadline = Instant::now() + server.config.request_timeout();
    let mut is_logged = false;
    loop {
        let urls = leader_urls(server);
        for url in &urls {
            let left = deadline.saturating_duration_since(Instant::now());
            match server.peers.client().call(url, question.clone(), left).await {
                Ok(answer) if answer.status == StatusCode::OK => {
                    let rows = answers::members(&answer.body).map_err(|error| {
                        let text = format!("failed to decode the leader's response: {error}");
                        MembershipError::FromLeader(text)
                    })?;
                    return Ok(rows.into_iter().map(Member::from).collect());
                }
                Ok(answer) => {
                    let error = refused(&answer, has_only_certificate);
                    // If that member has just lost its leadership, the next attempt goes to its successor.
                    if error != MembershipError::NotLeader {
                        return Err(error);
                    }
                }
                Err(error) if !is_logged => {
                    // Log only the first error. The next ones are probably the same.
                    is_logged = true;
                    tracing::warn!(url, error = %error, "failed to forward a promotion to the leader");
                }
                Err(_) => {}
            }
        }
        pause(deadline, !urls.is_empty()).await?;
    }
}

/// Waits before the next attempt. Returns an error if there is no time left for one.
async fn pause(deadline: Instant, has_leader: bool) -> Result<(), ForwardError> {
    if Instant::now() + RETRY >= deadline {
        return Err(if has_leader { ForwardError::Timeout } else { ForwardError::NoLeader });
    }
    tokio::time::sleep(RETRY).await;
    Ok(())
}

/// Translates the leader's refusal of a promotion.
fn refused(answer: &Answer, has_only_certificate: bool) -> MembershipError {
    let text = String::from_utf8_lossy(&answer.body);
    let text = text.trim();
    match answer.status {
        _ if text == MembershipError::NotLeader.to_string() => MembershipError::NotLeader,
        StatusCode::NOT_FOUND => MembershipError::NotFound,
        StatusCode::REQUEST_TIMEOUT => ForwardError::Timeout.into(),
        StatusCode::PRECONDITION_FAILED if text.contains("in sync with leader") => {
            MembershipError::LearnerNotReady
        }
        StatusCode::PRECONDITION_FAILED => MembershipError::NotLearner,
        // The client then logs in again.
        StatusCode::UNAUTHORIZED if text == "etcdserver: invalid auth token" => INVALID_TOKEN,
        // etcd gives no reason for refusing a promotion without a token.
        StatusCode::INTERNAL_SERVER_ERROR
            if has_only_certificate && text.contains("Internal Server Error") =>
        {
            MembershipError::FromLeader(
                "the leader refused the promotion; etcd accepts a client certificate in place of \
                 a password only if the request is sent to the leader"
                    .to_owned(),
            )
        }
        _ => MembershipError::FromLeader(text.to_owned()),
    }
}

fn leader_urls(server: &Server) -> Vec<String> {
    let (leader, known) = (server.raft.status.leader().0, server.cluster.get());
    known.membership.member(leader).map(|member| member.peer_urls.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use futures_util::future::select_all;
    use raft::{NodeId, Role};
    use raft_driver::Status as RaftState;
    use tokio::net::TcpListener;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::config::Url;
    use crate::member::unconnected;

    /// Starts a member whose leader has this peer URL.
    async fn follow(dir: &std::path::Path, url: &str) -> crate::Member {
        let mut config = unconnected::config(dir);
        // So long that the member holds no elections.
        config.election = Duration::from_secs(3600);
        config.initial_cluster.push(("leader".to_owned(), vec![Url::parse(url).unwrap()]));
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        server.raft.status.wait_applied(raft::LogIndex(2)).await;
        // After this the node loop has no new status to report.
        server.raft.followers().await.unwrap();
        let others = server.other_members();
        let leader = others.iter().find(|member| member.peer_urls == [url]).unwrap();
        let status = RaftState { leader: NodeId(leader.id), ..RaftState::default() };
        server.raft.status.update(&status);
        member
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn no_status_of_a_stranger_at_the_leaders_address_ends_a_lease() {
        let _watchdog = testenv::watchdog();
        let stranger = testenv::Stranger::start(testenv::reserve_address().unwrap()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let member = follow(dir.path(), &stranger.url()).await;
        let (server, lane) = (unconnected::server(&member), RenewalLane::default());
        let request = LeaseTimeToLiveRequest { id: 7, keys: false };
        // Each of them pauses between its attempts.
        let renewals = select_all((0..20).map(|_| Box::pin(renew(server, LeaseId(7), &lane))));
        let lookups = select_all((0..20).map(|_| Box::pin(time_to_live(server, request))));
        let all_sent = async {
            while !stranger.has_sent_all("/leases") || !stranger.has_sent_all("/leases/internal") {
                sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            (renewed, ..) = renewals => panic!("{renewed:?}"),
            (found, ..) = lookups => panic!("{found:?}"),
            () = all_sent => {}
        }
        member.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn renewals_for_a_frozen_leader_open_connections_by_stream_and_not_by_lease() {
        let _watchdog = testenv::watchdog();
        // Like etcd, this leader has no batches.
        let (arrived, mut requests) = tokio::sync::mpsc::unbounded_channel();
        let never = move || {
            arrived.send(()).unwrap();
            std::future::pending::<()>()
        };
        let routes = axum::Router::new().route("/leases", axum::routing::post(never));
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", frozen.local_addr().unwrap());
        let (_stop, stopping) = tokio::sync::watch::channel(false);
        tokio::spawn(peer::serve(peer::Timeouts::DEFAULT, frozen, None, routes, None, stopping));
        let dir = tempfile::tempdir().unwrap();
        let member = follow(dir.path(), &url).await;
        let server = unconnected::server(&member);
        let lanes = [RenewalLane::default(), RenewalLane::default()];
        let renewals = lanes.iter().flat_map(|lane| (0..100).map(move |id| (lane, LeaseId(id))));
        let renewals = select_all(renewals.map(|(lane, id)| Box::pin(renew(server, id, lane))));
        let accepting = async {
            for _ in 0..lanes.len() + crate::state::leases::UNBATCHED_MAX {
                requests.recv().await.unwrap();
            }
            timeout(Duration::from_millis(200), requests.recv()).await
        };
        tokio::select! {
            (renewed, ..) = renewals => panic!("{renewed:?}"),
            further = accepting => assert!(further.is_err()),
        }
        member.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn etcd_22714_lease_keep_alive_does_not_wait_for_a_leader_that_was_replaced() {
        // This leader is paused: its kernel accepts connections, but nobody answers.
        let paused = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", paused.local_addr().unwrap())).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(dir.path());
        config.initial_cluster.push(("paused".to_owned(), vec![url]));
        let (member, _) = unconnected::start_without_leader(config);
        let server = unconnected::server(&member);
        let mut changes = server.cluster.changes();
        let leader = loop {
            let known = server.cluster.get();
            if let Some(found) =
                known.membership.members().find(|found| found.id != server.local.member_id.0)
            {
                break NodeId(found.id);
            }
            changes.changed().await.unwrap();
        };
        // Repeated, because the node loop has a status of its own.
        let elect = async |leader, role| loop {
            server.raft.status.update(&RaftState { leader, role, ..RaftState::default() });
            sleep(Duration::from_millis(5)).await;
        };
        let lane = RenewalLane::default();
        let mut renewal = Box::pin(renew(server, LeaseId(7), &lane));
        tokio::select! {
            asked = paused.accept() => drop(asked.unwrap()),
            _ = &mut renewal => panic!("it was answered"),
            () = elect(leader, Role::Follower) => {}
        }
        let renewed = tokio::select! {
            renewed = timeout(server.config.request_timeout() / 2, &mut renewal) => renewed,
            () = elect(server.local.member_id, Role::Leader) => unreachable!("this is repeated for ever"),
        };
        assert!(matches!(renewed, Ok(Ok(ForwardedLease::BecameLeader))), "{renewed:?}");
        drop(renewal);
        member.stop().await;
    }
}
