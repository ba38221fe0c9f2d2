//! Requests that only the leader can answer, forwarded to its peer port: renewals and TTLs of leases, and promotions of learners.
//!
//! While the leader is unknown or cannot be reached, a request is repeated until its time is up.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use bytes::Bytes;
use peer::{Answer, Question, answers};
use prost::Message as _;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Member,
};
use proto::leasepb::LeaseInternalRequest;
use rpc::errors::Error;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Server;

/// Pause between two attempts.
pub(crate) const RETRY: Duration = Duration::from_millis(50);

/// The leader's answer to a request about a lease.
#[derive(Debug)]
pub(crate) enum ForwardedLease<T> {
    /// The lease exists; this is the result.
    Known(T),
    /// There is no such lease.
    NotFound,
    /// The leader was not asked: by now, this member leads and must answer the request itself.
    LedHere,
}

/// Lets the leader renew a lease. Returns the TTL in seconds.
pub(crate) async fn keep_alive(server: &Server, id: i64) -> Result<ForwardedLease<i64>, Status> {
    let body = LeaseKeepAliveRequest { id }.encode_to_vec();
    ask_of_lease(server, "/leases", body, answers::renewed).await
}

/// Asks the leader for the TTL of a lease.
pub(crate) async fn time_to_live(
    server: &Server,
    request: LeaseTimeToLiveRequest,
) -> Result<ForwardedLease<LeaseTimeToLiveResponse>, Status> {
    let request = LeaseInternalRequest { lease_time_to_live_request: Some(request) };
    ask_of_lease(server, "/leases/internal", request.encode_to_vec(), answers::time_to_live).await
}

async fn ask_of_lease<T>(
    server: &Server,
    path: &str,
    body: Vec<u8>,
    decode: impl Fn(Bytes) -> Option<T>,
) -> Result<ForwardedLease<T>, Status> {
    let deadline = Instant::now() + server.config.request_timeout();
    let question = Question::post(path, body).protobuf();
    let mut leadership = server.raft.status.leadership();
    'leaders: loop {
        leadership.mark_unchanged();
        if server.raft.status.is_leader() {
            return Ok(ForwardedLease::LedHere);
        }
        let urls = leader_urls(server);
        for url in &urls {
            let left = deadline.saturating_duration_since(Instant::now());
            // A leader that was paused or lost its power never answers. Short leases would run out while their renewals wait
            // for it, so ask its successor as soon as there is one.
            let answer = tokio::select! {
                answer = server.peers.client().call(url, question.clone(), left) => answer,
                Ok(()) = leadership.changed() => continue 'leaders,
            };
            match answer {
                Ok(Answer { status: StatusCode::OK, body, .. }) => {
                    if let Some(known) = decode(body) {
                        return Ok(ForwardedLease::Known(known));
                    }
                    tracing::warn!(url, path, "failed to decode the leader's answer");
                }
                Ok(Answer { status: StatusCode::NOT_FOUND, .. }) => {
                    return Ok(ForwardedLease::NotFound);
                }
                // Try again: the leader has just changed, or it is still applying entries.
                Ok(Answer { status, .. }) => {
                    tracing::debug!(url, path, status = status.as_u16(), "the leader refused");
                }
                Err(error) => {
                    tracing::warn!(url, path, error = %error, "failed to forward to the leader");
                }
            }
        }
        pause(deadline, !urls.is_empty()).await?;
    }
}

/// The learners whose promotion this member is forwarding for an authorized client. The leader asks for them if a promotion has no
/// valid token (`http::peer_port::promotion`).
#[derive(Debug, Default)]
pub(crate) struct Promotions(Mutex<Vec<u64>>);

/// Removes its learner from [`Promotions`] when dropped.
struct Forwarding<'a>(&'a Promotions, u64);

impl Promotions {
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.lock().contains(&id)
    }

    fn add(&self, id: u64) -> Forwarding<'_> {
        self.lock().push(id);
        Forwarding(self, id)
    }

    /// Poison is ignored, because no code panics while it holds the lock.
    fn lock(&self) -> MutexGuard<'_, Vec<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Forwarding<'_> {
    fn drop(&mut self) {
        let mut ids = self.0.lock();
        if let Some(place) = ids.iter().position(|id| *id == self.1) {
            ids.swap_remove(place);
        }
    }
}

/// Asks the leader to promote a learner. The caller has checked the client's permission; `token` is the client's.
pub(crate) async fn promote(
    server: &Server,
    id: u64,
    token: Option<&str>,
) -> Result<Vec<Member>, Status> {
    let _forwarding = server.forwarded_promotions.add(id);
    let path = format!("/members/promote/{id}");
    let mut headers = HeaderMap::new();
    if let Some(token) = token {
        let mut value = HeaderValue::from_str(token).map_err(|_| Error::InvalidAuthToken)?;
        value.set_sensitive(true);
        headers.insert(header::AUTHORIZATION, value);
    }
    let question = Question::post(&path, "").with_headers(headers);
    let has_only_certificate = token.is_none() && server.access.is_enabled();
    let deadline = Instant::now() + server.config.request_timeout();
    let mut is_told = false;
    loop {
        let urls = leader_urls(server);
        for url in &urls {
            let left = deadline.saturating_duration_since(Instant::now());
            match server.peers.client().call(url, question.clone(), left).await {
                Ok(answer) if answer.status == StatusCode::OK => {
                    let rows = answers::members(&answer.body).map_err(|error| {
                        Status::new(
                            Code::Unknown,
                            format!("failed to decode the leader's answer: {error}"),
                        )
                    })?;
                    return Ok(rows.into_iter().map(Member::from).collect());
                }
                // That member has just lost its leadership. The next attempt goes to its successor.
                Ok(answer) if answer.body.trim_ascii() == Error::NotLeader.message().as_bytes() => {
                }
                Ok(answer) => return Err(refused(&answer, has_only_certificate)),
                Err(error) if !is_told => {
                    // Log only the first error. The next ones are probably the same.
                    is_told = true;
                    tracing::warn!(url, error = %error, "failed to forward a promotion to the leader");
                }
                Err(_) => {}
            }
        }
        pause(deadline, !urls.is_empty()).await?;
    }
}

/// Waits before the next attempt. Returns an error if there is no time left for one.
async fn pause(deadline: Instant, is_led: bool) -> Result<(), Error> {
    if Instant::now() + RETRY >= deadline {
        return Err(if is_led { Error::Timeout } else { Error::NoLeader });
    }
    tokio::time::sleep(RETRY).await;
    Ok(())
}

/// Translates the leader's refusal of a promotion for the client.
fn refused(answer: &Answer, has_only_certificate: bool) -> Status {
    let text = String::from_utf8_lossy(&answer.body);
    let text = text.trim();
    match answer.status {
        StatusCode::NOT_FOUND => Error::MemberNotFound.into(),
        StatusCode::REQUEST_TIMEOUT => Error::Timeout.into(),
        StatusCode::PRECONDITION_FAILED if text.contains("in sync with leader") => {
            Error::LearnerNotReady.into()
        }
        StatusCode::PRECONDITION_FAILED => Error::MemberNotLearner.into(),
        // The client then logs in again.
        StatusCode::UNAUTHORIZED if text == Error::InvalidAuthToken.message() => {
            Error::InvalidAuthToken.into()
        }
        // etcd gives no reason for refusing a promotion without a token.
        StatusCode::INTERNAL_SERVER_ERROR
            if has_only_certificate && text.contains("Internal Server Error") =>
        {
            Status::unknown(
                "the leader refused the promotion; etcd accepts a client certificate in place of \
                 a password only if the request is sent to the leader",
            )
        }
        _ => Status::new(Code::Unknown, text.to_owned()),
    }
}

fn leader_urls(server: &Server) -> Vec<String> {
    let leader = server.raft.status.leader().0;
    server
        .cluster
        .get()
        .membership
        .member(leader)
        .map(|member| member.peer_urls.clone())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use raft::{NodeId, Role};
    use replica::Status as RaftState;
    use tokio::net::TcpListener;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::config::Url;
    use crate::member::unconnected;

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
                known.membership.members().find(|found| found.id != server.local.member_id)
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
        let mut renewal = Box::pin(keep_alive(server, 7));
        tokio::select! {
            asked = paused.accept() => drop(asked.unwrap()),
            _ = &mut renewal => panic!("it was answered"),
            () = elect(leader, Role::Follower) => {}
        }
        let renewed = tokio::select! {
            renewed = timeout(server.config.request_timeout() / 2, &mut renewal) => renewed,
            () = elect(NodeId(server.local.member_id), Role::Leader) => unreachable!("this is repeated for ever"),
        };
        assert!(matches!(renewed, Ok(Ok(ForwardedLease::LedHere))), "{renewed:?}");
        drop(renewal);
        member.stop().await;
    }
}
