//! Locks and elections as clients see them, on a member without sockets.

use crate::http::call_router::CallRouter;
use std::time::Duration;

use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use rpc::etcdserverpb::auth_client::AuthClient;
use rpc::v3electionpb::election_client::ElectionClient;
use rpc::v3lockpb::lock_client::LockClient;
use tokio::task::JoinHandle;

use super::*;
use crate::Member;
use crate::member::unconnected::{self, by};

#[test]
fn lock_key_ends_with_the_lease_id_in_hexadecimal() {
    let prefix = prefix_of(b"n");
    assert_eq!(key_of(&prefix, 0x1234), "n/1234");
    assert_eq!(key_of(&prefix, -255), "n/-ff");
    assert_eq!(key_of(&prefix_of(b""), 0x1234), "/1234");
    assert_eq!(end_of(&prefix), "n0");
}

struct Server {
    member: Member,
    services: CallRouter,
    _dir: tempfile::TempDir,
}

impl Server {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (member, services) = unconnected::start(unconnected::config(dir.path())).await;
        let server = Self { member, services, _dir: dir };
        for id in [0x1234, 0xff, 3] {
            let mut leases = LeaseClient::new(server.services.clone());
            leases.lease_grant(LeaseGrantRequest { id, ttl: 500 }).await.unwrap();
        }
        server
    }

    async fn lock(&self, name: &'static str, lease: i64) -> Result<LockResponse, Status> {
        let request = LockRequest { name: name.into(), lease };
        let locked = LockClient::new(self.services.clone()).lock(request).await;
        locked.map(Response::into_inner)
    }

    fn lock_later(
        &self,
        name: &'static str,
        lease: i64,
    ) -> JoinHandle<Result<LockResponse, Status>> {
        let mut client = LockClient::new(self.services.clone());
        let request = LockRequest { name: name.into(), lease };
        tokio::spawn(async move { client.lock(request).await.map(Response::into_inner) })
    }

    async fn unlock(&self, key: &[u8]) -> Result<(), Status> {
        let request = UnlockRequest { key: Bytes::copy_from_slice(key) };
        LockClient::new(self.services.clone()).unlock(request).await.map(drop)
    }

    fn election(&self) -> ElectionClient<CallRouter> {
        ElectionClient::new(self.services.clone())
    }

    async fn keys(&self, prefix: &[u8]) -> Vec<Bytes> {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(prefix),
            range_end: end_of(prefix),
            ..RangeRequest::default()
        };
        let found = KvClient::new(self.services.clone()).range(request).await.unwrap();
        found.into_inner().kvs.into_iter().map(|kv| kv.key).collect()
    }

    /// Waits until the keys under the prefix are exactly these.
    async fn until_keys(&self, prefix: &[u8], expected: &[&str]) {
        let looking = async {
            while self.keys(prefix).await != expected {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        assert!(
            tokio::time::timeout(Duration::from_secs(30), looking).await.is_ok(),
            "{:?} instead of {expected:?}",
            self.keys(prefix).await
        );
    }

    /// Waits until a user with this token sees this many keys under `w/`.
    async fn until_key_count(&self, token: &str, count: usize) {
        let all = RangeRequest { key: "w/".into(), range_end: "w0".into(), ..Default::default() };
        let mut kv = KvClient::new(self.services.clone());
        let looking = async {
            while kv.range(by(token, all.clone())).await.unwrap().into_inner().kvs.len() != count {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), looking).await.expect("the keys are right");
    }
}

fn shown<T>(result: Result<T, Status>) -> String {
    match result {
        Ok(_) => "ok".to_owned(),
        Err(status) => format!("{:?} {}", status.code(), status.message()),
    }
}

const NO_LEASE: &str = "Unknown etcdserver: requested lease not found";

#[tokio::test(flavor = "multi_thread")]
async fn lock_passes_to_waiting_clients_in_their_order() {
    let server = Server::start().await;
    let first = server.lock("n", 0x1234).await.unwrap();
    assert_eq!(first.key, "n/1234");
    let again = server.lock("n", 0x1234).await.unwrap();
    assert_eq!((&again.key, revision_of(again.header.as_ref())), (&first.key, 2));

    let second = server.lock_later("n", 0xff);
    server.until_keys(b"n/", &["n/1234", "n/ff"]).await;
    let third = server.lock_later("n", 3);
    server.until_keys(b"n/", &["n/1234", "n/3", "n/ff"]).await;
    server.unlock(b"n/1234").await.unwrap();
    assert_eq!(second.await.unwrap().unwrap().key, "n/ff");
    assert!(!third.is_finished());
    server.unlock(b"n/ff").await.unwrap();
    let third = third.await.unwrap().unwrap();
    assert_eq!((third.key.as_ref(), third.header.unwrap().revision), (&b"n/3"[..], 6));

    // A lock without a lease gets a new one of 60 seconds.
    let key = server.lock("", 0).await.unwrap().key;
    let id = i64::from_str_radix(std::str::from_utf8(&key[1..]).unwrap(), 16).unwrap();
    flush(&server).await;
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let lease = LeaseClient::new(server.services.clone()).lease_time_to_live(request).await;
    let lease = lease.unwrap().into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (60, vec![key]));
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_call_that_is_cancelled_leaves_no_key() {
    let server = Server::start().await;
    server.lock("n", 0x1234).await.unwrap();
    let waiting = server.lock_later("n", 0xff);
    server.until_keys(b"n/", &["n/1234", "n/ff"]).await;
    waiting.abort();
    server.until_keys(b"n/", &["n/1234"]).await;

    let expiring = server.lock_later("n", 0xff);
    server.until_keys(b"n/", &["n/1234", "n/ff"]).await;
    let revoke = LeaseRevokeRequest { id: 0xff };
    LeaseClient::new(server.services.clone()).lease_revoke(revoke).await.unwrap();
    server.unlock(b"n/1234").await.unwrap();
    assert_eq!(shown(expiring.await.unwrap()), "Unknown mutex: session is expired");

    assert_eq!(shown(server.lock("n", 99).await), NO_LEASE);
    assert_eq!(shown(server.unlock(b"").await), "Unknown etcdserver: key is not provided");
    assert_eq!(shown(server.unlock(b"nobody's").await), "ok");
    server.member.stop().await;
}

/// Polls a call until its key is in the queue, and then no more, as on a member that is paused.
async fn queue(server: &Server, call: impl Future + Unpin, keys: &[&str]) {
    tokio::select! {
        _ = call => panic!("the call has ended"),
        () = server.until_keys(b"n/", keys) => {}
    }
}

/// Waits until all earlier proposals are applied.
async fn flush(server: &Server) {
    server.unlock(b"other").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_call_keeps_the_key_that_its_repetition_has_returned() {
    let server = Server::start().await;
    server.lock("n", 0x1234).await.unwrap();
    let mut abandoned = Box::pin(server.lock("n", 0xff));
    queue(&server, &mut abandoned, &["n/1234", "n/ff"]).await;
    server.unlock(b"n/1234").await.unwrap();
    assert_eq!(server.lock("n", 0xff).await.unwrap().key, "n/ff");
    drop(abandoned);
    flush(&server).await;
    assert_eq!(server.keys(b"n/").await, ["n/ff"]);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_call_with_a_lease_of_its_own_gives_up_even_its_turn() {
    let server = Server::start().await;
    server.lock("n", 0x1234).await.unwrap();
    let mut abandoned = Box::pin(server.lock("n", 0));
    tokio::select! {
        _ = &mut abandoned => panic!("two holders"),
        () = async { while server.keys(b"n/").await.len() < 2 { flush(&server).await } } => {}
    }
    server.unlock(b"n/1234").await.unwrap();
    drop(abandoned);
    server.until_keys(b"n/", &[]).await;
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_leaves_the_queue_before_an_unlock_that_follows_at_once() {
    let server = Server::start().await;
    server.lock("n", 0x1234).await.unwrap();
    let mut waiting = Box::pin(server.lock("n", 0xff));
    queue(&server, &mut waiting, &["n/1234", "n/ff"]).await;
    assert!(tokio::time::timeout(Duration::from_millis(200), waiting).await.is_err());
    server.unlock(b"n/1234").await.unwrap();
    server.until_keys(b"n/", &[]).await;
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_call_queues_again_when_the_cancelled_one_deletes_their_key() {
    let server = Server::start().await;
    server.lock("n", 0x1234).await.unwrap();
    let mut abandoned = Box::pin(server.lock("n", 0xff));
    queue(&server, &mut abandoned, &["n/1234", "n/ff"]).await;
    let mut repeated = Box::pin(server.lock("n", 0xff));
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut repeated).await.is_err());
    drop(abandoned);
    server.until_keys(b"n/", &["n/1234"]).await;
    queue(&server, &mut repeated, &["n/1234", "n/ff"]).await;
    server.unlock(b"n/1234").await.unwrap();
    assert_eq!(repeated.await.unwrap().key, "n/ff");
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_call_ends_like_the_first_when_their_lease_is_revoked() {
    let server = Server::start().await;
    server.lock("n", 0x1234).await.unwrap();
    let mut first = Box::pin(server.lock("n", 0xff));
    queue(&server, &mut first, &["n/1234", "n/ff"]).await;
    let mut repeated = Box::pin(server.lock("n", 0xff));
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut repeated).await.is_err());
    flush(&server).await;
    let revoke = LeaseRevokeRequest { id: 0xff };
    LeaseClient::new(server.services.clone()).lease_revoke(revoke).await.unwrap();
    for call in [first, repeated] {
        assert_eq!(shown(call.await), "Unknown mutex: session is expired");
    }
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_notices_an_unlock_between_any_two_of_its_steps_even_after_a_compaction() {
    let server = Server::start().await;
    for (steps, compacts) in (1..8).flat_map(|steps| [(steps, false), (steps, true)]) {
        server.lock("n", 0x1234).await.unwrap();
        let mut waiting = Box::pin(server.lock("n", 0xff));
        for _ in 0..steps {
            assert!(futures_util::FutureExt::now_or_never(&mut waiting).is_none());
            flush(&server).await;
        }
        server.unlock(b"n/1234").await.unwrap();
        if compacts {
            let revision = revision_of(server.lock("other", 3).await.unwrap().header.as_ref());
            let request = proto::etcdserverpb::CompactionRequest { revision, physical: true };
            KvClient::new(server.services.clone()).compact(request).await.unwrap();
            server.unlock(b"other/3").await.unwrap();
        }
        let locked = tokio::time::timeout(Duration::from_secs(30), waiting).await;
        assert_eq!(shown(locked.unwrap()), "ok", "{steps} steps, {compacts}");
        server.unlock(b"n/ff").await.unwrap();
    }
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_leader_campaigns_proclaims_and_resigns() {
    let server = Server::start().await;
    let mut election = server.election();
    let name = || LeaderRequest { name: "e".into() };
    let campaign = |lease, value: &'static str| CampaignRequest {
        name: "e".into(),
        lease,
        value: value.into(),
    };
    assert_eq!(shown(election.leader(name()).await), "Unknown election: no leader");
    let mut observed = election.observe(name()).await.unwrap().into_inner();

    let won = election.campaign(campaign(0x1234, "a")).await.unwrap().into_inner();
    let first = won.leader.unwrap();
    let expected = LeaderKey { name: "e".into(), key: "e/1234".into(), rev: 2, lease: 0x1234 };
    assert_eq!(first, expected);
    // Campaigning again with another value proclaims that value. The header is that of the transaction that found the key.
    let again = election.campaign(campaign(0x1234, "b")).await.unwrap().into_inner();
    assert_eq!((again.leader.as_ref(), again.header.unwrap().revision), (Some(&first), 2));
    let mut other = server.election();
    let waiting = tokio::spawn(async move { other.campaign(campaign(0xff, "z")).await });
    server.until_keys(b"e/", &["e/1234", "e/ff"]).await;

    let proclaim = |leader, value: &'static str| ProclaimRequest { leader, value: value.into() };
    let proclaimed = election.proclaim(proclaim(Some(first.clone()), "c")).await.unwrap();
    assert_eq!(proclaimed.into_inner().header.unwrap().revision, 5);
    let stranger = LeaderKey { rev: 3, ..first.clone() };
    for (leader, expected) in [
        (None, "Unknown \"leader\" field must be provided"),
        (Some(stranger.clone()), "Unknown election: not leader"),
        (Some(LeaderKey { lease: 99, ..first.clone() }), NO_LEASE),
    ] {
        assert_eq!(shown(election.proclaim(proclaim(leader, "d")).await), expected);
    }
    let led = election.leader(name()).await.unwrap().into_inner();
    assert_eq!(led.kv.unwrap().value, "c");

    election.resign(ResignRequest { leader: Some(stranger) }).await.unwrap();
    assert!(!waiting.is_finished());
    election.resign(ResignRequest { leader: Some(first) }).await.unwrap();
    let won = waiting.await.unwrap().unwrap().into_inner();
    assert_eq!((won.header.unwrap().revision, won.leader.unwrap().rev), (4, 4));

    let mut values = Vec::new();
    while values.last().map(String::as_str) != Some("z") {
        let told = observed.message().await.unwrap().unwrap();
        values.push(String::from_utf8(told.kv.unwrap().value.to_vec()).unwrap());
    }
    assert_eq!(values, ["a", "b", "c", "z"]);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_campaign_that_is_cancelled_leaves_no_key() {
    let server = Server::start().await;
    let mut election = server.election();
    let campaign = |lease| CampaignRequest { name: "e".into(), lease, value: "v".into() };
    election.campaign(campaign(0x1234)).await.unwrap();
    let mut other = server.election();
    let waiting = tokio::spawn(async move { other.campaign(campaign(0xff)).await });
    server.until_keys(b"e/", &["e/1234", "e/ff"]).await;
    waiting.abort();
    server.until_keys(b"e/", &["e/1234"]).await;
    assert_eq!(shown(election.campaign(campaign(99)).await), NO_LEASE);
    let request = DeleteRangeRequest { key: "e/1234".into(), ..DeleteRangeRequest::default() };
    KvClient::new(server.services.clone()).delete_range(request).await.unwrap();
    let name = LeaderRequest { name: "e".into() };
    assert_eq!(shown(election.leader(name).await), "Unknown election: no leader");
    server.member.stop().await;
}

/// Locking, campaigning, proclaiming and resigning need read and write permission for the keys under the name, unlocking
/// needs write permission, and seeing the leader needs read permission. A refused call leaves no key.
#[tokio::test(flavor = "multi_thread")]
async fn lock_and_election_need_permission_for_their_keys() {
    let server = Server::start().await;
    let permissions =
        [(Type::Readwrite, "w/", "w0"), (Type::Read, "r/", "r0"), (Type::Write, "o/", "o0")];
    let [root, user] = unconnected::guard(&server.services, &permissions).await;
    let mut locks = LockClient::new(server.services.clone());
    let mut election = server.election();
    let named = |name: &'static str| LeaderRequest { name: name.into() };
    let campaign =
        |name: &'static str, lease| CampaignRequest { name: name.into(), lease, value: "v".into() };
    // Each election has a leader.
    let mut leaders = Vec::new();
    for (name, lease) in [("w", 0xff), ("r", 0x1234), ("o", 0x1234), ("z", 0x1234)] {
        let won = election.campaign(by(&root, campaign(name, lease))).await.unwrap();
        leaders.push((name, won.into_inner().leader.unwrap()));
    }

    let denied = "Unknown etcdserver: permission denied";
    for name in ["r", "o", "z"] {
        let lock = LockRequest { name: name.into(), lease: 3 };
        assert_eq!(shown(locks.lock(by(&user, lock)).await), denied, "{name}");
        assert_eq!(shown(election.campaign(by(&user, campaign(name, 3))).await), denied, "{name}");
    }
    for (name, expected) in [("w", "ok"), ("r", "ok"), ("o", denied), ("z", denied)] {
        assert_eq!(shown(election.leader(by(&user, named(name))).await), expected, "{name}");
        let mut seen = election.observe(by(&user, named(name))).await.unwrap().into_inner();
        // As in etcd, a refused stream ends without an error.
        assert_eq!(seen.message().await.unwrap().is_some(), expected == "ok", "{name}");
    }
    for (name, leader) in leaders {
        let expected = if name == "w" { "ok" } else { denied };
        let key = leader.key.clone();
        let proclaim = ProclaimRequest { leader: Some(leader.clone()), value: "w".into() };
        assert_eq!(shown(election.proclaim(by(&user, proclaim)).await), expected, "{name}");
        let resign = ResignRequest { leader: Some(leader) };
        assert_eq!(shown(election.resign(by(&user, resign)).await), expected, "{name}");
        let allowed = if matches!(name, "w" | "o") { "ok" } else { denied };
        assert_eq!(shown(locks.unlock(by(&user, UnlockRequest { key })).await), allowed, "{name}");
    }
    // Only the keys of the leaders that the user could not remove are left.
    let all = RangeRequest { key: "a".into(), range_end: "zz".into(), ..RangeRequest::default() };
    let found = KvClient::new(server.services.clone()).range(by(&root, all)).await.unwrap();
    let keys: Vec<_> = found.into_inner().kvs.into_iter().map(|pair| pair.key).collect();
    assert_eq!(keys, ["r/1234", "z/1234"]);
    server.member.stop().await;
}

/// Real etcd checks the token again at each step of a call that waits, so the call fails when the token has expired.
#[tokio::test(flavor = "multi_thread")]
async fn lock_and_campaign_calls_that_wait_outlive_their_token() {
    let server = Server::start().await;
    let [root, user] = unconnected::guard(&server.services, &[(Type::Readwrite, "w/", "w0")]).await;
    let lock = |lease| LockRequest { name: "w".into(), lease };
    let campaign = |lease| CampaignRequest { name: "w".into(), lease, value: "v".into() };
    let mut locks = LockClient::new(server.services.clone());
    let mut election = server.election();
    locks.lock(by(&root, lock(0x1234))).await.unwrap();
    let mut observed =
        election.observe(by(&user, LeaderRequest { name: "w".into() })).await.unwrap().into_inner();
    assert_eq!(observed.message().await.unwrap().unwrap().kv.unwrap().key, "w/1234");
    let until_waiting = async |count: usize, token: &str| {
        let all = RangeRequest { key: "w/".into(), range_end: "w0".into(), ..Default::default() };
        let mut kv = KvClient::new(server.services.clone());
        while kv.range(by(token, all.clone())).await.unwrap().into_inner().kvs.len() != count {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let (first, second) = (by(&user, lock(0xff)), by(&user, campaign(3)));
    let locking = tokio::spawn(async move { locks.lock(first).await });
    until_waiting(2, &root).await;
    let campaigning = tokio::spawn(async move { election.campaign(second).await });
    until_waiting(3, &root).await;

    // Without the tokens of before, as if all had expired.
    unconnected::server(&server.member).access.end_tokens_before(&auth::Snapshot::default());
    let mut locks = LockClient::new(server.services.clone());
    assert_eq!(
        shown(locks.lock(by(&user, lock(0xff))).await),
        "Unknown etcdserver: invalid auth token"
    );
    let login = AuthenticateRequest { name: "root".to_owned(), password: "root".to_owned() };
    let mut users = AuthClient::new(server.services.clone());
    let root = users.authenticate(login).await.unwrap().into_inner().token;
    let unlock = |key: &'static str| UnlockRequest { key: key.into() };
    locks.unlock(by(&root, unlock("w/1234"))).await.unwrap();
    assert_eq!(locking.await.unwrap().unwrap().into_inner().key, "w/ff");
    locks.unlock(by(&root, unlock("w/ff"))).await.unwrap();
    let led = campaigning.await.unwrap().unwrap().into_inner().leader.unwrap();
    assert_eq!(led.key, "w/3");
    while observed.message().await.unwrap().unwrap().kv.unwrap().key != "w/3" {}

    // A change of the password ends the authentication of waiting calls too.
    let lock_again = by(&root, lock(0xff));
    let waiting = tokio::spawn(async move { locks.lock(lock_again).await });
    until_waiting(2, &root).await;
    let change = AuthUserChangePasswordRequest {
        name: "root".to_owned(),
        password: "other".to_owned(),
        ..Default::default()
    };
    users.user_change_password(by(&root, change)).await.unwrap();
    let revoke = LeaseRevokeRequest { id: 3 };
    let login = AuthenticateRequest { name: "root".to_owned(), password: "other".to_owned() };
    let root = users.authenticate(login).await.unwrap().into_inner().token;
    LeaseClient::new(server.services.clone()).lease_revoke(by(&root, revoke)).await.unwrap();
    // If the change came before the call had opened its watch, the error is that of the watch, with a prefix.
    let error = shown(waiting.await.unwrap());
    assert!(error.ends_with("etcdserver: invalid auth token"), "{error}");
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_and_campaign_fail_as_soon_as_their_lease_ends() {
    let server = Server::start().await;
    server.lock("w", 0x1234).await.unwrap();
    let locking = server.lock_later("w", 0xff);
    let mut election = server.election();
    let campaign = CampaignRequest { name: "w".into(), lease: 3, value: "v".into() };
    let campaigning = tokio::spawn(async move { election.campaign(campaign).await });
    server.until_keys(b"w/", &["w/1234", "w/3", "w/ff"]).await;
    let mut leases = LeaseClient::new(server.services.clone());
    for id in [0xff, 3] {
        leases.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    }
    let ended = async { [shown(locking.await.unwrap()), shown(campaigning.await.unwrap())] };
    assert_eq!(
        tokio::time::timeout(Duration::from_secs(30), ended).await.unwrap(),
        ["Unknown mutex: session is expired", "Unknown election: session is expired"]
    );
    server.member.stop().await;
}

/// The change is proposed just before the call's next step, which therefore has the auth revision from before it.
#[tokio::test(flavor = "multi_thread")]
async fn cancelled_and_waiting_calls_go_on_when_a_role_is_added_at_that_moment() {
    let server = Server::start().await;
    let [root, user] = unconnected::guard(&server.services, &[(Type::Readwrite, "w/", "w0")]).await;
    let locks = || LockClient::new(server.services.clone());
    let lock = |lease| by(&user, LockRequest { name: "w".into(), lease });
    let add_role = async |name: String| {
        let add = by(&root, AuthRoleAddRequest { name });
        AuthClient::new(server.services.clone()).role_add(add).await.unwrap();
    };
    for round in 0..10 {
        let (_, held) = tokio::join!(biased; add_role(format!("a{round}")), async {
            locks().lock(lock(0x1234)).await
        });
        let key = held.unwrap().into_inner().key;
        let mut waiting = Box::pin(async {
            if round % 2 == 0 {
                locks().lock(lock(0xff)).await.map(drop)
            } else {
                let campaign = CampaignRequest { name: "w".into(), lease: 0xff, value: "v".into() };
                server.election().campaign(by(&user, campaign)).await.map(drop)
            }
        });
        tokio::select! {
            ended = &mut waiting => panic!("{ended:?}"),
            () = server.until_key_count(&root, 2) => {}
        }
        // Let the call take its place: until then, a task of its own would delete the key.
        assert!(tokio::time::timeout(Duration::from_millis(20), &mut waiting).await.is_err());
        tokio::join!(biased; add_role(format!("b{round}")), async { drop(waiting) });
        server.until_key_count(&root, 1).await;
        let (_, unlocked) = tokio::join!(biased; add_role(format!("c{round}")), async {
            locks().unlock(by(&user, UnlockRequest { key })).await
        });
        unlocked.unwrap();
    }
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_call_whose_user_gets_a_new_password_leaves_no_key() {
    let server = Server::start().await;
    let [root, user] = unconnected::guard(&server.services, &[(Type::Readwrite, "w/", "w0")]).await;
    let mut locks = LockClient::new(server.services.clone());
    locks.lock(by(&root, LockRequest { name: "w".into(), lease: 0x1234 })).await.unwrap();
    let request = by(&user, LockRequest { name: "w".into(), lease: 0xff });
    let waiting = tokio::spawn(async move { locks.lock(request).await });
    server.until_key_count(&root, 2).await;
    let (name, password) = ("u1".to_owned(), "new".to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    AuthClient::new(server.services.clone()).user_change_password(by(&root, change)).await.unwrap();
    waiting.await.unwrap().unwrap_err();
    server.until_key_count(&root, 1).await;
    server.member.stop().await;
}
