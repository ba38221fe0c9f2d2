//! Requests that etcd answers wrongly. `docs/reference/compatibility.md` lists them.

use std::time::Duration;

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::range_request::SortTarget;
use proto::etcdserverpb::*;
use proto::v3electionpb::{LeaderKey, ProclaimRequest};
use rpc::etcdserverpb::auth_client::AuthClient;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;
use rpc::v3electionpb::election_client::ElectionClient;

use crate::config::Config;
use crate::http::call_router::CallRouter;
use crate::member::unconnected;
use crate::ops::{facts, maintenance};

async fn start(change: fn(&mut Config)) -> (tempfile::TempDir, crate::Member, CallRouter) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(dir.path());
    change(&mut config);
    let (member, routes) = unconnected::start(config).await;
    (dir, member, routes)
}

async fn put(routes: &CallRouter, key: String, value_bytes: usize) -> i64 {
    let value = vec![0; value_bytes].into();
    let request = PutRequest { key: key.into(), value, ..Default::default() };
    KvClient::new(routes.clone()).put(request).await.unwrap().into_inner().header.unwrap().revision
}

async fn compact(routes: &CallRouter, revision: i64, physical: bool) {
    KvClient::new(routes.clone()).compact(CompactionRequest { revision, physical }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lower_grant_replaces_the_higher_one_and_doctor_learns_of_old_ones() {
    let (_dir, member, routes) = start(|_| {}).await;
    let (server, mut auth) = (unconnected::server(&member), AuthClient::new(routes));
    auth.role_add(AuthRoleAddRequest { name: "app".into() }).await.unwrap();
    let entry = |perm_type: i32, end: &'static str| Permission {
        perm_type,
        key: "a".into(),
        range_end: end.into(),
    };
    let grant = |perm| AuthRoleGrantPermissionRequest { name: "app".into(), perm: Some(perm) };
    let [key, high, low] = [(Type::Read, ""), (Type::Readwrite, "b"), (Type::Read, "b")]
        .map(|(kind, end)| entry(kind.into(), end));
    // As etcd proposes them.
    for perm in [&key, &high, &low] {
        let op = internal_raft_request::Request::AuthRoleGrantPermission(grant(perm.clone()));
        server.raft.propose(op.into()).await.unwrap();
    }
    assert_eq!(facts::collect(server).await.roles_with_ineffective_grants, ["app"]);
    assert!(facts::collect_for_peers(server).await.roles_with_ineffective_grants.is_empty());

    auth.role_grant_permission(grant(low.clone())).await.unwrap();
    auth.role_grant_permission(grant(entry(9, "b"))).await.unwrap_err();
    assert_eq!(server.access.rights().permissions_of("app"), [key, low.clone()]);
    assert!(facts::collect(server).await.roles_with_ineffective_grants.is_empty());

    // A client that leaves at any moment does not leave the role without the range.
    for micros in (0..2000).step_by(40) {
        auth.role_grant_permission(grant(high.clone())).await.unwrap();
        let lowering = auth.role_grant_permission(grant(low.clone()));
        let deadline = std::time::Instant::now() + Duration::from_micros(micros);
        let leaving = async {
            while std::time::Instant::now() < deadline {
                tokio::task::yield_now().await;
            }
        };
        futures_util::future::select(Box::pin(lowering), Box::pin(leaving)).await;
        // It follows them in the log.
        auth.role_list(AuthRoleListRequest {}).await.unwrap();
        assert!(server.access.rights().permissions_of("app").len() > 1, "after {micros} µs");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_lowerings_at_once_leave_one_of_their_permissions() {
    let (_dir, member, routes) = start(|config| config.heartbeat = Duration::from_millis(20)).await;
    let grant = async |kind: Type, end: &'static str| {
        let perm = Permission { perm_type: kind.into(), key: "a".into(), range_end: end.into() };
        let request = AuthRoleGrantPermissionRequest { name: "app".into(), perm: Some(perm) };
        AuthClient::new(routes.clone()).role_grant_permission(request).await.unwrap();
    };
    let role = AuthRoleAddRequest { name: "app".into() };
    AuthClient::new(routes.clone()).role_add(role).await.unwrap();
    grant(Type::Readwrite, "").await;
    for _ in 0..10 {
        grant(Type::Readwrite, "b").await;
        tokio::join!(grant(Type::Read, "b"), grant(Type::Write, "b"));
        let rights = unconnected::server(&member).access.rights();
        let prefix = rights.permissions_of("app").iter().filter(|entry| entry.range_end == "b");
        let mut kinds: Vec<_> = prefix.map(Permission::perm_type).collect();
        kinds.dedup();
        assert!(kinds == [Type::Read] || kinds == [Type::Write], "{kinds:?}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_and_pages_come_after_the_sort() {
    let (_dir, member, routes) =
        start(|config| config.emulated_version = Some(machine::Version::v3(7, 0))).await;
    let written = Vec::from_iter((0..40).rev().map(|number| format!("k{number:02}")));
    for key in &written {
        put(&routes, key.clone(), 100_000).await;
    }
    let mut kv = KvClient::new(routes).max_decoding_message_size(usize::MAX);
    for (limit, count) in [(1, 1), (25, 25), (0, 40)] {
        let (key, range_end, sort_target) = ("k".into(), "l".into(), SortTarget::Mod.into());
        let request = RangeRequest { key, range_end, limit, sort_target, ..Default::default() };
        let whole = kv.range(request.clone()).await.unwrap().into_inner();
        assert!(whole.kvs.iter().map(|kv| &kv.key).eq(&written[..count]));
        let (mut pages, mut joined) =
            (kv.range_stream(request).await.unwrap().into_inner(), Vec::new());
        let mut last = RangeResponse::default();
        while let Some(page) = pages.message().await.unwrap() {
            last = page.range_response.unwrap();
            joined.append(&mut last.kvs);
        }
        assert!(RangeResponse { kvs: joined, ..last } == whole, "{limit}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_of_an_emptied_store_waits_for_the_compaction() {
    let (_dir, member, routes) = start(|config| {
        (config.compaction_batch_limit, config.compaction_sleep) = (1, Duration::from_millis(20));
    })
    .await;
    for number in 0..10 {
        put(&routes, format!("k{number}"), 1).await;
    }
    let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    KvClient::new(routes.clone()).delete_range(all).await.unwrap();
    compact(&routes, 12, false).await;
    let storage = &unconnected::server(&member).storage;
    let hashed = maintenance::hash_kv(storage, 0).await.unwrap().hashed;
    assert_eq!((hashed.is_comparable, *storage.compacted.borrow()), (false, 12));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_rows_do_not_count_as_in_use_even_without_a_later_write() {
    let (_dir, member, routes) = start(|_| {}).await;
    let server = unconnected::server(&member);
    for _ in 0..10 {
        put(&routes, "k".to_owned(), 500_000).await;
    }
    server.raft.commit().await.unwrap();
    compact(&routes, 11, true).await;
    let status = maintenance::status(server);
    assert!(status.db_size_in_use * 4 < status.db_size, "{status:?}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn generated_lease_id_that_is_taken_is_replaced() {
    let (_dir, member, routes) = start(|_| {}).await;
    let mut leases = LeaseClient::new(routes);
    let mut grant = async |id| leases.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await;
    // Each grant uses up one ID for its request, so the next generated one is among these.
    let first = grant(0).await.unwrap().into_inner().id;
    for id in first + 50..first + 150 {
        grant(id).await.unwrap();
    }
    assert!(grant(0).await.unwrap().into_inner().id > 0);
    grant(first).await.unwrap_err();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proclamation_without_a_revision_creates_no_key() {
    let (_dir, member, routes) = start(|_| {}).await;
    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    LeaseClient::new(routes.clone()).lease_grant(grant).await.unwrap();
    let leader = Some(LeaderKey { name: "e".into(), key: "e/7".into(), rev: 0, lease: 7 });
    let refused =
        ElectionClient::new(routes).proclaim(ProclaimRequest { leader, value: "v".into() }).await;
    assert_eq!(refused.unwrap_err().message(), "election: not leader");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_an_alarm_forbids_does_not_enter_the_log() {
    let (_dir, member, routes) = start(|_| {}).await;
    let server = unconnected::server(&member);
    for alarm in [AlarmType::Corrupt, AlarmType::Nospace] {
        crate::ops::alarms::raise(&server.raft, 0, alarm).await.unwrap();
    }
    let before = server.raft.status.commit();
    let delete = DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let refused = KvClient::new(routes).delete_range(delete).await.unwrap_err();
    assert_eq!(
        (refused.message(), server.raft.status.commit()),
        ("etcdserver: corrupt cluster", before)
    );
    member.stop().await;
}
