//! `POST /retcd/pre-stop` on the metrics listeners: the chart's `preStop` hook asks whether this member may stop.
//!
//! [`automation::pre_stop`] decides. The response is 200 (stop), 409 (wait) or 503 (unknown). A request marks the member as
//! [leaving](crate::pipeline::leaving), and needs no credentials, so the path exists only for clients at 127.0.0.1. Istio's sidecar forwards
//! remote clients from another loopback address.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use automation::PeerStatus;
use automation::pre_stop::{Facts, LOSS_NOTICED_AFTER, Verdict};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use locks::Mutex;
use raft::NodeId;

use super::error;
use crate::access::ConnectionInfo;
use crate::ops::peer_status;
use crate::state::Server;

const PATH: &str = "/retcd/pre-stop";

/// Time between two applied indexes that are compared. Under load, a healthy follower is always a few milliseconds behind.
const APPLY_ALLOWANCE: Duration = Duration::from_millis(250);

/// The reason for a wait is logged this often, because the warnings about the missing member soon bury it.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Returns whether this is a request of the hook.
pub(super) fn is_request(head: &Parts) -> bool {
    let remote = head.extensions.get::<ConnectionInfo>().and_then(|info| info.remote);
    head.method == Method::POST
        && head.uri.path() == PATH
        && remote.is_some_and(|remote| remote.ip().to_canonical() == Ipv4Addr::LOCALHOST)
}

/// Responds to the hook.
#[derive(Debug, Default)]
pub(super) struct PreStop {
    /// The last reason in the log, and its time. The hook may ask for hours.
    logged: Mutex<Option<(String, Instant)>>,
    /// For each voter whose last status request has failed: the first and the last of its failures in a row.
    failures: Mutex<BTreeMap<u64, (Instant, Instant)>>,
}

impl PreStop {
    /// Returns the voters that have not responded for [`LOSS_NOTICED_AFTER`]. A pause of the hook ends a row of failures.
    fn record_failures(&self, voters: &[(u64, PeerStatus)], now: Instant) -> Vec<u64> {
        let mut failures = self.failures.lock();
        let silent = voters.iter().filter(|(_, response)| *response == PeerStatus::Unreachable);
        let row = |id: u64| {
            let earlier = failures
                .get(&id)
                .filter(|(_, last)| now.duration_since(*last) < LOSS_NOTICED_AFTER);
            (id, (earlier.map_or(now, |(first, _)| *first), now))
        };
        *failures = silent.map(|(id, _)| row(*id)).collect();
        let long = failures
            .iter()
            .filter(|(_, (first, _))| now.duration_since(*first) >= LOSS_NOTICED_AFTER);
        long.map(|(id, _)| *id).collect()
    }

    pub(super) async fn respond(&self, server: &Arc<Server>) -> Response {
        server.health.leaving.renew(Instant::now());
        let mut facts = collect_facts(server).await;
        facts.long_silent = self.record_failures(&facts.voters, Instant::now());
        match facts.verdict() {
            Verdict::Stop => error(StatusCode::OK, "ok"),
            Verdict::Unknown => error(StatusCode::SERVICE_UNAVAILABLE, "no quorum"),
            Verdict::Wait(missing) => {
                let reason = describe(server, &missing);
                let mut logged = self.logged.lock();
                if logged
                    .as_ref()
                    .is_none_or(|(last, at)| *last != reason || at.elapsed() >= LOG_INTERVAL)
                {
                    tracing::warn!(
                        reason,
                        "delaying the stop, because the quorum needs this member; repair the other member, or delete its pod to update it first"
                    );
                    *logged = Some((reason.clone(), Instant::now()));
                }
                error(StatusCode::CONFLICT, &reason)
            }
        }
    }
}

async fn collect_facts(server: &Arc<Server>) -> Facts {
    let (id, status) = (server.local.member_id.0, &server.raft.status);
    let applied_before = status.applied().0;
    tokio::time::sleep(APPLY_ALLOWANCE).await;
    let mut voters = peer_status::fetch(server).await;
    tokio::time::sleep(APPLY_ALLOWANCE).await;
    let known = server.cluster.get();
    voters.retain(|(id, _)| known.is_voter(*id));
    // Before the losses, so that they include each connection that it lacks.
    let own = server.status();
    let is_just_lost = |id: &u64| {
        let last_loss = server.peers.transport().and_then(|peers| peers.losses(*id)[0]);
        last_loss.is_some_and(|at| at.elapsed() < LOSS_NOTICED_AFTER)
    };
    Facts {
        id,
        long_silent: Vec::new(),
        just_lost: voters.iter().map(|(id, _)| *id).filter(is_just_lost).collect(),
        is_voter: known.is_voter(id),
        leader: Some(status.leader())
            .filter(|leader| *leader != NodeId::NONE)
            .map(|leader| leader.0),
        applied_before,
        voters,
        own,
    }
}

/// Names the learners, and the voters that this member cannot count on.
fn describe(server: &Server, missing: &[(u64, &'static str)]) -> String {
    let known = server.cluster.get();
    let reasons = known.membership.members().filter_map(|member| {
        let reason = missing.iter().find(|(id, _)| *id == member.id).map(|(_, reason)| *reason);
        let reason = reason.or(member.is_learner.then_some("it is a learner"))?;
        let name = if member.name.is_empty() { member.peer_urls.first()? } else { &member.name };
        Some(format!("{name}: {reason}"))
    });
    let text = reasons.collect::<Vec<_>>().join("; ");
    if text.is_empty() { "the cluster has only two voters".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_stop_is_only_for_local_clients() {
        let is_accepted = |method: Method, remote: &str| {
            let info = ConnectionInfo { remote: remote.parse().ok(), ..ConnectionInfo::default() };
            let request = http::Request::builder().method(method).uri(PATH).extension(info);
            is_request(&request.body(()).unwrap().into_parts().0)
        };
        assert!(is_accepted(Method::POST, "127.0.0.1:1"));
        assert!(is_accepted(Method::POST, "[::ffff:127.0.0.1]:1"));
        assert!(!is_accepted(Method::POST, "192.0.2.1:1"));
        assert!(!is_accepted(Method::POST, "127.0.0.6:1"));
        assert!(!is_accepted(Method::GET, "127.0.0.1:1"));
    }
}
