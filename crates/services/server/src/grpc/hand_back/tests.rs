use std::time::Duration;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    MemberListRequest, PutRequest, RangeRequest, StatusRequest, TxnRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use proto::v3lockpb::LockRequest;
use rpc::errors::{Error, NOT_SENT};
use rpc::etcdserverpb::auth_client::AuthClient;
use rpc::etcdserverpb::cluster_client::ClusterClient;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;
use rpc::etcdserverpb::maintenance_client::MaintenanceClient;
use rpc::etcdserverpb::watch_client::WatchClient;
use rpc::v3lockpb::lock_client::LockClient;
use stages::standing::{Cause, STREAMS_KEPT, STREAMS_MOVE, Standing, State};
use tokio::time::timeout;
use tonic::{Code, Request, Streaming};

use super::*;
use crate::config::Config;
use crate::grpc::stream_end::stuck_status;
use crate::http::call_router::CallRouter;
use crate::member::{Member, unconnected};

/// A request as etcd's client sends it.
fn of_go<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(CLIENT_API_VERSION, "3.7".parse().unwrap());
    request
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

fn watch(key: &'static str) -> WatchRequest {
    let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Starts a member that is stuck, because its only peer never runs.
async fn cut_off(dir: &std::path::Path) -> (Member, CallRouter) {
    let (heartbeat, election) = (Duration::from_millis(10), Duration::from_millis(100));
    let config = Config { heartbeat, election, ..unconnected::config(dir) };
    let (member, routes) = unconnected::start_without_leader(config);
    let standing = &unconnected::server(&member).health.standing;
    standing.wait_for(|standing| standing.has_lost_leader).await;
    assert_eq!(standing.cause(), Some(Cause::CutOff));
    (member, routes)
}

/// Makes a sole voter stuck, although it works. Its node loop has no change to report, so this lasts.
fn pretend_stuck(member: &Member, cause: Cause) {
    let standing = Standing { state: State::Stuck(cause), ..Standing::default() };
    unconnected::server(member).health.standing.set(standing);
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_member_hands_back_the_calls_that_need_its_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = cut_off(dir.path()).await;
    let kv = || KvClient::new(routes.clone());
    let range = || RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let comparison = TxnRequest {
        compare: vec![crate::grpc::local_client::created_at("k".into(), 0)],
        ..TxnRequest::default()
    };
    let members = |linearizable| of_go(MemberListRequest { linearizable });
    let mut cluster = ClusterClient::new(routes.clone());
    let begun = Instant::now();
    let results = [
        kv().put(of_go(put("k"))).await.map(drop),
        kv().range(of_go(range())).await.map(drop),
        kv().txn(of_go(comparison)).await.map(drop),
        LeaseClient::new(routes.clone())
            .lease_grant(of_go(LeaseGrantRequest::default()))
            .await
            .map(drop),
        AuthClient::new(routes.clone())
            .authenticate(of_go(AuthenticateRequest::default()))
            .await
            .map(drop),
        LockClient::new(routes.clone()).lock(of_go(LockRequest::default())).await.map(drop),
        cluster.member_list(members(true)).await.map(drop),
    ];
    assert!(begun.elapsed() >= 7 * HOLD_MIN);
    for status in results.map(Result::unwrap_err) {
        assert_eq!((status.code(), status.message()), (Code::Unavailable, NOT_SENT));
    }

    kv().range(of_go(RangeRequest { serializable: true, ..range() })).await.unwrap();
    cluster.member_list(members(false)).await.unwrap();
    MaintenanceClient::new(routes.clone()).status(of_go(StatusRequest {})).await.unwrap();
    // Other libraries would fail the call at once.
    assert!(timeout(2 * HOLD_MIN, kv().put(put("k"))).await.is_err());
    assert!(timeout(2 * HOLD_MIN, kv().range(range())).await.is_err());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_that_requires_a_leader_is_sent_on_until_etcd_would_end_it() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = cut_off(dir.path()).await;
    fn with_leader<T>(message: T) -> Request<T> {
        let mut request = of_go(message);
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        request
    }
    let refusals = async || {
        let requests = with_leader(tokio_stream::pending::<WatchRequest>());
        let login = with_leader(AuthenticateRequest::default());
        let of_stream = WatchClient::new(routes.clone()).watch(requests).await.unwrap_err();
        let of_login = AuthClient::new(routes.clone()).authenticate(login).await.unwrap_err();
        [of_stream, of_login].map(|status| status.message().to_owned())
    };
    assert_eq!(refusals().await, [Error::NoLeader.message(); 2]);
    pretend_stuck(&member, Cause::CutOff);
    assert_eq!(refusals().await, [stuck_status().message(), NOT_SENT]);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_member_serves_what_it_can() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let (renew, renewals) = tokio::sync::mpsc::channel(1);
    let renewals = tokio_stream::wrappers::ReceiverStream::new(renewals);
    let mut leases = LeaseClient::new(routes.clone());
    let mut renewed = leases.lease_keep_alive(renewals).await.unwrap().into_inner();
    let mut kv = KvClient::new(routes);
    pretend_stuck(&member, Cause::StalledDisk);
    kv.put(of_go(put("k"))).await.unwrap();
    let id =
        leases.lease_grant(of_go(LeaseGrantRequest { id: 0, ttl: 60 })).await.unwrap().get_ref().id;
    renew.send(LeaseKeepAliveRequest { id }).await.unwrap();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 60);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_member_ends_a_keep_alive_stream_whose_renewal_has_no_response() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = cut_off(dir.path()).await;
    let renewals = || tokio_stream::once(LeaseKeepAliveRequest { id: 7 });
    let mut leases = LeaseClient::new(routes);
    let mut other = leases.lease_keep_alive(renewals()).await.unwrap().into_inner();
    let mut go = leases.lease_keep_alive(of_go(renewals())).await.unwrap().into_inner();
    assert_eq!(go.message().await.unwrap_err().message(), stuck_status().message());
    // Other libraries may not open the stream again.
    assert!(timeout(2 * HOLD_MIN, other.message()).await.is_err());
    unconnected::server(&member).health.standing.backdate(STREAMS_KEPT);
    assert_eq!(other.message().await.unwrap_err().message(), stuck_status().message());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn login_is_handed_back_although_it_has_passed_the_hold() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = cut_off(dir.path()).await;
    unconnected::server(&member).health.standing.set(Standing::default());
    let mut auth = AuthClient::new(routes);
    let mut login = std::pin::pin!(auth.authenticate(of_go(AuthenticateRequest::default())));
    assert!(timeout(HOLD_MIN, &mut login).await.is_err());
    pretend_stuck(&member, Cause::CutOff);
    assert_eq!(login.await.unwrap_err().message(), NOT_SENT);
    member.stop().await;
}

/// The Go client logs in at another member before each new stream.
#[tokio::test(flavor = "multi_thread")]
async fn stuck_member_does_not_call_a_token_invalid_whose_login_it_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    unconnected::guard(&routes, &[]).await;
    pretend_stuck(&member, Cause::SlowLink);
    fn with_new_token<T>(message: T) -> Request<T> {
        let mut request = of_go(message);
        request.metadata_mut().insert("token", "abcdefghijklmnop.1000".parse().unwrap());
        request
    }
    let requests = with_new_token(tokio_stream::once(watch("k")));
    let end = WatchClient::new(routes.clone()).watch(requests).await.unwrap_err();
    assert_eq!(end.message(), stuck_status().message());
    let range = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let refusal = KvClient::new(routes).range(with_new_token(range)).await.unwrap_err();
    assert_eq!(refusal.message(), NOT_SENT);
    member.stop().await;
}

/// Watches a key, and returns the stream after it has had one event.
async fn watching(
    routes: &CallRouter,
    key: &'static str,
    progress_notify: bool,
    headers: &[(&'static str, &str)],
) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: key.into(), progress_notify, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = Request::new(tokio_stream::once(create));
    for (name, value) in headers {
        request.metadata_mut().insert(*name, value.parse().unwrap());
    }
    let mut stream = WatchClient::new(routes.clone()).watch(request).await.unwrap().into_inner();
    assert!(stream.message().await.unwrap().unwrap().created);
    KvClient::new(routes.clone()).put(put(key)).await.unwrap();
    assert_eq!(stream.message().await.unwrap().unwrap().events.len(), 1);
    stream
}

/// Waits for the end of a stream, and returns the number of responses before it. None has an event.
async fn responses_until_end(stream: &mut Streaming<WatchResponse>) -> usize {
    let mut count = 0;
    loop {
        match timeout(STREAMS_KEPT / 2, stream.message()).await.expect("the stream ends") {
            Ok(response) => assert_eq!(response.unwrap().events, []),
            Err(end) => {
                assert_eq!(end.message(), stuck_status().message());
                return count;
            }
        }
        count += 1;
    }
}

async fn assert_open(stream: &mut Streaming<WatchResponse>) {
    let next = timeout(2 * HOLD_MIN, stream.message()).await;
    assert!(next.is_err(), "{next:?}");
}

const GO: (&str, &str) = (CLIENT_API_VERSION, "3.7");

#[tokio::test(flavor = "multi_thread")]
async fn stuck_member_first_ends_only_the_watches_whose_applications_cannot_notice() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let mut compacted = watching(&routes, "a", false, &[GO]).await;
    let mut of_jetcd = watching(&routes, "b", false, &[("user-agent", "grpc-java-netty")]).await;
    let mut cannot_resume = watching(&routes, "c", false, &[]).await;
    let mut wants_progress = watching(&routes, "d", true, &[GO]).await;
    let mut recent = watching(&routes, "e", false, &[GO]).await;
    let mut with_login = watching(&routes, "f", true, &[GO, ("token", "t.1")]).await;
    // The watch of "e" would resume at this revision.
    let compaction = CompactionRequest { revision: 7, physical: true };
    KvClient::new(routes.clone()).compact(compaction).await.unwrap();

    pretend_stuck(&member, Cause::CutOff);
    assert_eq!(responses_until_end(&mut wants_progress).await, 1);
    unconnected::server(&member).health.standing.backdate(STREAMS_MOVE);
    let mut came_back = watching(&routes, "g", true, &[GO]).await;
    let kept = [
        &mut compacted,
        &mut of_jetcd,
        &mut cannot_resume,
        &mut recent,
        &mut with_login,
        &mut came_back,
    ];
    futures_util::future::join_all(kept.map(assert_open)).await;

    unconnected::server(&member).health.standing.backdate(STREAMS_KEPT);
    assert_eq!(responses_until_end(&mut compacted).await, 1);
    assert_eq!(responses_until_end(&mut of_jetcd).await, 1);
    assert_eq!(responses_until_end(&mut cannot_resume).await, 0);
    assert_eq!(responses_until_end(&mut recent).await, 0);
    assert_eq!(responses_until_end(&mut with_login).await, 1);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_only_lags_keeps_patient_reads_and_the_watches_that_cannot_move() {
    let dir = tempfile::tempdir().unwrap();
    let lagging = Standing {
        state: State::Stuck(Cause::SlowLink),
        lag: Some(20),
        is_applying: true,
        ..Standing::default()
    };
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let mut stream = watching(&routes, "k", false, &[]).await;
    unconnected::server(&member).health.standing.set(lagging);
    unconnected::server(&member).health.standing.backdate(STREAMS_KEPT);
    assert_open(&mut stream).await;
    // A congested link also loses heartbeats.
    pretend_stuck(&member, Cause::CutOff);
    assert_open(&mut stream).await;
    member.stop().await;

    // Here no read is ever served. The lag is two seconds.
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = cut_off(dir.path()).await;
    unconnected::server(&member).health.standing.set(lagging);
    let read = async |deadline| {
        let mut range = of_go(RangeRequest { key: "k".into(), ..RangeRequest::default() });
        range.set_timeout(deadline);
        KvClient::new(routes.clone()).range(range).await.unwrap_err()
    };
    assert_eq!(read(Duration::from_secs(2)).await.message(), NOT_SENT);
    assert!(timeout(2 * HOLD_MIN, read(Duration::from_secs(30))).await.is_err());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_get_their_resume_points_before_the_connections_close() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let mut compacted = watching(&routes, "a", false, &[GO]).await;
    let mut recent = watching(&routes, "b", false, &[GO]).await;
    let mut kv = KvClient::new(routes);
    kv.put(put("other")).await.unwrap();
    kv.compact(CompactionRequest { revision: 4, physical: true }).await.unwrap();
    let (_, point, ()) = tokio::join!(member.shutdown(), compacted.message(), async {
        let next = timeout(2 * HOLD_MIN, recent.message()).await;
        assert!(!matches!(next, Ok(Ok(Some(_)))), "{next:?}");
    });
    let point = point.unwrap().unwrap();
    assert_eq!((point.header.unwrap().revision, point.events.len()), (4, 0));
}
