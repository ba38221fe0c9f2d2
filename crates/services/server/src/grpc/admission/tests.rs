use std::time::Duration;

use crate::http::call_router::CallRouter;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseLeasesRequest, MemberListRequest, PutRequest, RangeRequest,
    StatusRequest,
};
use rpc::etcdserverpb::cluster_client::ClusterClient;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;
use rpc::etcdserverpb::maintenance_client::MaintenanceClient;
use rpc::health::HealthCheckRequest;
use rpc::health::health_check_response::ServingStatus;
use rpc::health::health_client::HealthClient;
use stages::standing::Standing;
use tokio::time::timeout;
use tonic::{Code, Request};

use super::*;
use crate::config::Config;
use crate::member::{Member, unconnected};
use crate::version::parse_emulated;

/// A member that emulates this version, in a cluster without a leader.
fn leaderless(dir: &std::path::Path, version: &str) -> (Member, CallRouter) {
    unconnected::start_without_leader(Config {
        emulated_version: Some(parse_emulated(version).unwrap()),
        heartbeat: Duration::from_millis(10),
        election: Duration::from_millis(100),
        ..unconnected::config(dir)
    })
}

fn with<T>(message: T, key: &'static str, value: &[u8]) -> Request<T> {
    let mut request = Request::new(message);
    let value = http::HeaderValue::from_bytes(value).unwrap();
    request.metadata_mut().as_mut().insert(key, value);
    request
}

fn require_leader<T>(message: T) -> Request<T> {
    with(message, "hasleader", b"true")
}

/// A range that needs no leader.
fn range() -> RangeRequest {
    RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn require_leader_refuses_requests_without_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = leaderless(dir.path(), "3.6");
    let mut kv = KvClient::new(routes.clone());
    let mut lease = LeaseClient::new(routes.clone());
    let mut maintenance = MaintenanceClient::new(routes.clone());
    let keep_alive = tokio_stream::once(LeaseKeepAliveRequest { id: 1 });
    let answers = [
        kv.range(require_leader(range())).await.map(drop),
        kv.put(require_leader(PutRequest { key: "k".into(), ..PutRequest::default() }))
            .await
            .map(drop),
        lease.lease_leases(require_leader(LeaseLeasesRequest {})).await.map(drop),
        lease.lease_keep_alive(require_leader(keep_alive)).await.map(drop),
        maintenance.status(require_leader(StatusRequest {})).await.map(drop),
        ClusterClient::new(routes.clone())
            .member_list(require_leader(MemberListRequest::default()))
            .await
            .map(drop),
        HealthClient::new(routes)
            .check(require_leader(HealthCheckRequest::default()))
            .await
            .map(drop),
    ];
    for answer in answers {
        let status = answer.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    }
    // Only the value `true` requires a leader.
    for value in [&b"TRUE"[..], b"false", b""] {
        kv.range(with(range(), "hasleader", value)).await.unwrap();
    }
    kv.range(range()).await.unwrap();
    maintenance.status(StatusRequest {}).await.unwrap();
    drop(member);
}

/// Runs on one thread, so that a task that was woken first has run by the time another one continues.
#[tokio::test]
async fn require_leader_ends_open_streams_with_the_errors_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(Config {
        emulated_version: Some(parse_emulated("3.7").unwrap()),
        heartbeat: Duration::from_millis(10),
        election: Duration::from_millis(100),
        max_request_bytes: 2000,
        ..unconnected::config(dir.path())
    })
    .await;
    let server = unconnected::server(&member);
    let mut kv = KvClient::new(routes.clone());
    for number in 0..100 {
        let (key, value) = (format!("k{number:03}").into(), "v".repeat(1000).into());
        kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    }
    let mut health = HealthClient::new(routes);
    let unknown = HealthCheckRequest { service: "other".to_owned() };
    let mut statuses = Vec::new();
    for (request, first) in [
        (HealthCheckRequest::default(), ServingStatus::Serving),
        (unknown, ServingStatus::ServiceUnknown),
    ] {
        let mut stream = health.watch(require_leader(request)).await.unwrap().into_inner();
        assert_eq!(stream.message().await.unwrap().unwrap().status(), first);
        statuses.push(stream);
    }
    let mut unled = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    unled.message().await.unwrap();
    let all = RangeRequest { range_end: "l".into(), ..range() };
    let mut pages = kv.range_stream(require_leader(all.clone())).await.unwrap().into_inner();
    let mut unled_pages = kv.range_stream(all).await.unwrap().into_inner();
    assert_eq!(pages.message().await.unwrap().unwrap().range_response.unwrap().kvs.len(), 10);

    // The node loop does not overwrite this until it has something else to report.
    server.health.standing.set(Standing { has_lost_leader: true, ..Standing::default() });
    let told = |status: Status| format!("{:?} {}", status.code(), status.message());
    for mut stream in statuses {
        let end = stream.message().await.unwrap_err();
        assert_eq!(told(end), "Cancelled Stream has ended.");
    }
    let end = loop {
        match pages.message().await {
            Ok(page) => assert!(page.is_some(), "the stream was not cut"),
            Err(end) => break told(end),
        }
        tokio::task::yield_now().await;
    };
    let expected = "Unknown rangeKeys: context cancelled: rpc error: code = Unavailable desc = etcdserver: no leader";
    assert_eq!(end, expected);
    assert!(pages.message().await.unwrap().is_none());
    // Streams of clients that do not require a leader continue.
    let mut keys = 0;
    while let Some(page) = unled_pages.message().await.unwrap() {
        keys += page.range_response.unwrap().kvs.len();
    }
    assert_eq!(keys, 100);
    assert!(timeout(Duration::ZERO, unled.message()).await.is_err());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_api_version_must_be_valid_text_since_3_6() {
    for (version, is_refused) in [("3.5", false), ("3.6", true), ("3.7", true)] {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = leaderless(dir.path(), version);
        let mut kv = KvClient::new(routes);
        let key = "client-api-version";
        for text in [&b"3.6"[..], b"", "drei".as_bytes(), "ü".as_bytes()] {
            kv.range(with(range(), key, text)).await.unwrap();
        }
        let answer = kv.range(with(range(), key, b"3.\xff")).await;
        assert_eq!(answer.is_err(), is_refused, "{version}");
        if let Err(status) = answer {
            assert_eq!(status.code(), Code::InvalidArgument);
            assert_eq!(status.message(), "etcdserver: invalid client api version");
        }
        drop(member);
    }
}

#[tokio::test]
async fn put_during_a_nospace_alarm_adds_nothing_to_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let (server, mut kv) = (unconnected::server(&member), KvClient::new(routes));
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    alarms::raise(&server.raft, 7, AlarmType::Nospace).await.unwrap();
    let before = server.raft.status.commit();
    for _ in 0..20 {
        assert_eq!(kv.put(put.clone()).await.unwrap_err().message(), Error::NoSpace.message());
    }
    // The member proposes a few entries of its own after a start.
    assert!(server.raft.status.commit().0 < before.0 + 10);
    alarms::clear(
        &server.raft,
        proto::etcdserverpb::AlarmMember { member_id: 7, alarm: AlarmType::Nospace.into() },
    )
    .await
    .unwrap();
    kv.put(put).await.unwrap();
    member.stop().await;
}

#[tokio::test]
async fn invalid_token_and_request_size_are_checked_before_a_nospace_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { max_request_bytes: 1_000, ..unconnected::config(dir.path()) };
    let (member, routes) = unconnected::start(config).await;
    let [root, _] = unconnected::guard(&routes, &[]).await;
    alarms::raise(&unconnected::server(&member).raft, 7, AlarmType::Nospace).await.unwrap();
    let mut kv = KvClient::new(routes);
    for (token, bytes, error) in [
        ("WhereDoesThisCome.1", 1, Error::InvalidAuthToken),
        (&root, 2_000, Error::RequestTooLarge),
        (&root, 1, Error::NoSpace),
    ] {
        let put =
            PutRequest { key: "k".into(), value: vec![0; bytes].into(), ..Default::default() };
        let refusal = kv.put(unconnected::by(token, put)).await.unwrap_err();
        assert_eq!(refusal.message(), error.message());
    }
    member.stop().await;
}
