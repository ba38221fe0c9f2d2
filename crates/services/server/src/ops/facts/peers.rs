//! This member's view of the others: its links to them, their facts, and whether their client ports are open.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use address::Url;
use automation::origin::Conflict;
use diagnosis::{Facts, Link, PeerFacts, RestoreConflict, UnknownPeer};
use futures_util::future::join_all;
use http::{HeaderName, HeaderValue, StatusCode};
use ids::MemberId;
use peer::{CallError, Question};

use crate::ops::peer_status;
use crate::state::Server;

const PROBE_PATH: &str = "/raft/probing";
/// Size of the padding in a large probe: more than a jumbo frame.
const PADDING_BYTES: usize = 10_000;
/// Time for the probes of one member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Probes are reused for this long, which also limits how many a stranger can cause.
const PROBE_REUSE: Duration = Duration::from_millis(500);
/// Time for a peer's facts. It needs up to three seconds itself if another member is down.
const FACTS_TIMEOUT: Duration = Duration::from_secs(4);

/// Examines a member for an operator who cannot reach it.
pub(crate) async fn examine(server: &Arc<Server>, member: &machine::Member) -> PeerFacts {
    let (facts, client_url_error) = tokio::join!(facts(server, member), client_url_error(member));
    PeerFacts { error: facts.as_ref().err().cloned(), facts: facts.ok(), client_url_error }
}

/// Returns the facts of any member, also of this one.
pub(crate) async fn facts(server: &Arc<Server>, member: &machine::Member) -> Result<Facts, String> {
    if member.id == server.local.member_id.0 {
        return Ok(super::collect(server).await);
    }
    let ids = (server.local.cluster_id.to_string(), MemberId(member.id).to_string());
    let mut failure = "it has no peer URL".to_owned();
    for url in &member.peer_urls {
        failure = match server.peers.client().get(url, super::PATH, FACTS_TIMEOUT).await {
            Ok(response) if response.status == StatusCode::NOT_FOUND => {
                "it runs etcd or an older retcd, which etcdctl doctor checks through its client port".to_owned()
            }
            Ok(response) => match serde_json::from_slice::<Facts>(&response.body) {
                Ok(facts) if (&facts.cluster_id, &facts.id) == (&ids.0, &ids.1) => return Ok(facts),
                Ok(_) => "another member responds at its peer URL".to_owned(),
                Err(_) => "unexpected response from its peer URL".to_owned(),
            },
            Err(error) => error.to_string(),
        };
    }
    Err(failure)
}

/// Returns the errors if no client URL of the member accepts a TCP connection.
async fn client_url_error(member: &machine::Member) -> Option<String> {
    let urls = member.client_urls.iter().filter_map(|url| Url::parse(url).ok());
    let dials = urls.filter(|url| url.socket_path().is_none()).map(async |url| {
        let dialled = dial::connect(url.host(), url.port(), PROBE_TIMEOUT).await;
        dialled.err().map(|error| error.to_string())
    });
    let errors: Vec<String> = join_all(dials).await.into_iter().collect::<Option<_>>()?;
    (!errors.is_empty()).then(|| errors.join("; "))
}

/// Returns the callers that keep dialling this member, but that it does not know.
pub(super) fn unknown(server: &Server) -> Vec<UnknownPeer> {
    let Some(transport) = server.peers.transport() else { return Vec::new() };
    let describe = |peer: peer::UnknownPeer| UnknownPeer {
        id: peer.id.to_string(),
        cluster_id: peer.cluster_id.to_string(),
        peer_url: peer.peer_url,
    };
    transport.unknown_peers().into_iter().map(describe).collect()
}

pub(super) async fn links(server: &Server) -> Vec<Link> {
    let mut cached = server.inspection.links.lock().await;
    if let Some((_, links)) = cached.as_ref().filter(|(at, _)| at.elapsed() < PROBE_REUSE) {
        return links.clone();
    }
    let others = server.other_members();
    let links: Vec<_> = others.iter().map(|member| link(server, member)).collect();
    let links = join_all(links).await;
    // The time is taken afterwards. A silent peer takes so long that every waiting request would otherwise probe again.
    cached.insert((Instant::now(), links)).1.clone()
}

async fn link(server: &Server, member: &machine::Member) -> Link {
    let probes: Vec<_> = member.peer_urls.iter().map(|url| probe(server, url)).collect();
    let best = join_all(probes)
        .await
        .into_iter()
        .min_by_key(|probe| probe.as_ref().map_or(Duration::MAX, |probe| probe.rtt));
    let to = MemberId(member.id).to_string();
    match best.unwrap_or_else(|| Err("it has no peer URL".to_owned())) {
        Err(error) => Link { to, error: Some(error), ..Link::default() },
        Ok(Probe { rtt, clock_ahead_seconds, loses_large_packets }) => {
            // Any process may respond to a probe, but only this member gets a raft connection.
            let is_up = server.peers.active_since(member.id).is_some();
            let error = "a process responds at its peer URL without a raft connection; it may belong to another cluster";
            let error = (!is_up).then(|| error.to_owned());
            let restore_conflict =
                if is_up { None } else { Box::pin(restore_conflict(server, member)).await };
            let rtt_seconds = Some(rtt.as_secs_f64());
            Link {
                to,
                is_up,
                rtt_seconds,
                error,
                clock_ahead_seconds,
                loses_large_packets,
                restore_conflict,
            }
        }
    }
}

/// Returns why this member and the other refuse each other, if a restore is the reason.
async fn restore_conflict(server: &Server, member: &machine::Member) -> Option<RestoreConflict> {
    let status = peer_status::fetch_one(server, member).await;
    let conflict =
        server.peers.origin.borrow().conflict_with(server.local.member_id.0, status.known()?)?;
    Some(match conflict {
        Conflict::OwnDataIsOld => RestoreConflict::OwnDataIsOld,
        Conflict::PeerDataIsOld => RestoreConflict::PeerDataIsOld,
        Conflict::DifferentRestores => RestoreConflict::DifferentRestores,
    })
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    rtt: Duration,
    clock_ahead_seconds: Option<f64>,
    loses_large_packets: bool,
}

/// Probes a peer URL with small requests and with a large one. A path with a wrong MTU passes heartbeats, and loses entries.
async fn probe(server: &Server, url: &str) -> Result<Probe, String> {
    let padding =
        HeaderValue::from_bytes(&[b'x'; PADDING_BYTES]).expect("letters are valid in a header");
    let large =
        Question::get(PROBE_PATH).with_header(HeaderName::from_static("x-padding"), padding);
    let (small, large) = tokio::join!(
        time_probes(server, url),
        server.peers.client().call(url, large, PROBE_TIMEOUT)
    );
    let small = small?;
    // Any response shows that the request has arrived. On a very slow link, a timeout shows nothing.
    let is_lost = matches!(large, Err(CallError::TimedOut(_))) && small.rtt < PROBE_TIMEOUT / 8;
    Ok(Probe { loses_large_packets: is_lost, ..small })
}

/// Probes a peer URL twice, because the first request may include a handshake.
async fn time_probes(server: &Server, url: &str) -> Result<Probe, String> {
    let once = async |limit| {
        let begun = Instant::now();
        let response = server.peers.client().get(url, PROBE_PATH, limit).await;
        let response = response.map_err(|error| error.to_string())?;
        if !response.status.is_success() {
            return Err(format!("its peer URL responds with {}", response.status));
        }
        let (rtt, now) = (begun.elapsed(), UNIX_EPOCH.elapsed().unwrap_or_default());
        let ahead = |theirs: Duration| (theirs + rtt / 2).as_secs_f64() - now.as_secs_f64();
        let clock_ahead_seconds = peer::answers::probed(&response.body).map(ahead);
        Ok(Probe { rtt, clock_ahead_seconds, loses_large_packets: false })
    };
    let first = once(PROBE_TIMEOUT).await?;
    Ok(once(first.rtt).await.unwrap_or(first))
}
