//! The proxy with authentication: it serves no caller that the cluster refuses.

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthenticateRequest,
};
use rpc::errors::Error;

use super::*;

/// Adds root, and the users alice and bob, who may read and write the key `k`. Turns authentication on at the member, and returns
/// root's client of it.
pub(super) async fn enable_auth(cluster: &Cluster) -> Client {
    let member = cluster.client().await;
    for name in ["root", "alice", "bob"].map(str::to_owned) {
        let password = "pw".to_owned();
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        member.user_add(user).await.unwrap();
        member.role_add(AuthRoleAddRequest { name: name.clone() }).await.unwrap();
        let perm_type = Type::Readwrite.into();
        let perm = Some(Permission { perm_type, key: "k".into(), ..Default::default() });
        let grant = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
        member.role_grant_permission(grant).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name };
        member.user_grant_role(grant).await.unwrap();
    }
    member.auth_enable(AuthEnableRequest {}).await.unwrap();
    log_in(member, "root").await
}

/// Returns a client with a new token, which it never renews.
pub(super) async fn log_in(client: Client, name: &str) -> Client {
    let request = AuthenticateRequest { name: name.to_owned(), password: "pw".to_owned() };
    let token = client.authenticate(request).await.unwrap().token;
    client.with_token(Some(token.parse().unwrap()))
}

async fn revoke_permission(root: &Client, role: &str) {
    let (role, key) = (role.to_owned(), "k".into());
    let request = AuthRoleRevokePermissionRequest { role, key, ..Default::default() };
    root.role_revoke_permission(request).await.unwrap();
}

async fn refusal(client: &Client, request: RangeRequest) -> Option<Error> {
    client.range(request).await.unwrap_err().etcd()
}

#[tokio::test]
async fn cache_answers_no_caller_that_the_cluster_refuses() {
    let cluster = Cluster::start();
    let proxy = cluster.proxy().await;
    let anonymous = proxy.client().await;
    anonymous.put("k", "1").await.unwrap();
    for _ in 0..2 {
        assert_eq!(value(&anonymous, serializable("k")).await, "1");
    }
    let root = enable_auth(&cluster).await;
    assert_eq!(refusal(&anonymous, serializable("k")).await, Some(Error::UserEmpty));

    let alice = log_in(anonymous.clone(), "alice").await;
    let bob = log_in(anonymous.clone(), "bob").await;
    for user in [&alice, &bob, &alice, &bob] {
        assert_eq!(value(user, serializable("k")).await, "1");
    }
    assert_eq!(proxy.metric("cache_hits").await, 3);
    revoke_permission(&root, "alice").await;
    assert_eq!(refusal(&alice, serializable("k")).await, Some(Error::PermissionDenied));
    root.user_delete(AuthUserDeleteRequest { name: "bob".to_owned() }).await.unwrap();
    assert_eq!(refusal(&bob, serializable("k")).await, Some(Error::InvalidAuthToken));
}

#[tokio::test]
async fn cache_answers_during_an_outage_only_if_authentication_was_off() {
    let check = async |is_auth_on: bool| {
        let cluster = Cluster::start();
        let proxy = cluster.proxy().await;
        let client = proxy.client().await;
        client.put("k", "1").await.unwrap();
        assert_eq!(value(&client, serializable("k")).await, "1");
        if is_auth_on {
            enable_auth(&cluster).await;
            assert_eq!(refusal(&client, serializable("k")).await, Some(Error::UserEmpty));
        }
        let Cluster { member, _folder } = cluster;
        member.kill().unwrap();
        let timeout = if is_auth_on { Duration::from_secs(3) } else { LIMIT };
        let read = client.with_timeout(Some(timeout)).range(serializable("k")).await;
        assert_eq!(read.is_err(), is_auth_on, "{read:?}");
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn leasing_stops_answering_as_soon_as_authentication_is_on() {
    let cluster = Cluster::start();
    let options = Options { leasing_prefix: "lp/".to_owned(), ..cluster.options() };
    let proxy = Proxy::start(options).await;
    let anonymous = proxy.client().await;
    for key in ["k", "secret"] {
        assert_eq!(get(&anonymous, key).await, "absent");
    }
    let root = enable_auth(&cluster).await;
    assert_eq!(lease_keys(&root).await, [owned("lp/k"), owned("lp/secret")]);
    assert_eq!(refusal(&anonymous, range_of("k")).await, Some(Error::UserEmpty));
    let alice = log_in(anonymous, "alice").await;
    assert_eq!(refusal(&alice, range_of("secret")).await, Some(Error::PermissionDenied));
    let read = RequestOp { request: Some(Op::RequestRange(range_of("secret"))) };
    let txn = alice.txn(TxnRequest { success: vec![read], ..TxnRequest::default() }).await;
    assert_eq!(txn.unwrap_err().etcd(), Some(Error::PermissionDenied));
}

#[tokio::test]
async fn watch_is_shared_within_a_user_and_ends_with_that_users_permission() {
    let cluster = Cluster::start();
    let root = enable_auth(&cluster).await;
    let proxy = cluster.proxy().await;
    let watch_as = async |name| {
        let user = log_in(proxy.client().await, name).await;
        watch(&user.watcher(), "k", 0).await
    };
    let mut roots = watch_as("root").await;
    let mut others = [watch_as("alice").await, watch_as("alice").await, watch_as("bob").await];
    proxy.wait_for_metric("watchers_coalescing", 1).await;
    revoke_permission(&root, "alice").await;
    root.user_delete(AuthUserDeleteRequest { name: "bob".to_owned() }).await.unwrap();
    root.put("k", "1").await.unwrap();
    for watch in &mut others {
        let end = next(watch).await;
        assert!(end.canceled && end.cancel_reason.ends_with("permission denied"), "{end:?}");
    }
    assert_eq!(seen(&next(&mut roots).await.events), [pair("k", "1")]);
}

#[tokio::test]
async fn watch_asks_for_a_login_after_auth_enable_and_after_a_new_password() {
    let cluster = Cluster::start();
    let proxy = cluster.proxy().await;
    let open = async |client: Client| {
        let (watches, mut events) = client.watch_stream().await.unwrap();
        watches.create(WatchCreateRequest { key: "k".into(), ..Default::default() }).await.unwrap();
        assert!(within("creation", events.message()).await.unwrap().unwrap().created);
        (watches, events)
    };
    let anonymous = open(proxy.client().await).await;
    let root = enable_auth(&cluster).await;
    let alice = open(log_in(proxy.client().await, "alice").await).await;
    let (name, password) = ("alice".to_owned(), "new".to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    root.user_change_password(change).await.unwrap();
    root.put("k", "secret").await.unwrap();
    for (_watches, mut events) in [anonymous, alice] {
        let end = within("end", events.message()).await.unwrap_err();
        assert_eq!(end.code(), tonic::Code::Unavailable, "{end}");
    }
}

#[tokio::test]
async fn lease_keep_alive_has_the_token_of_its_caller() {
    let cluster = Cluster::start();
    let root = enable_auth(&cluster).await;
    let mut leases = Vec::new();
    for key in ["k", "secret"] {
        let lease = root.lease_grant(600, 0).await.unwrap().id;
        root.put_with(PutRequest { key: key.into(), lease, ..Default::default() }).await.unwrap();
        leases.push(lease);
    }
    let (allowed, forbidden) = (leases[0], leases[1]);
    let proxy = cluster.proxy().await;
    let anonymous = proxy.client().await;
    let alice = log_in(anonymous.clone(), "alice").await;
    let (sender, mut stream) = alice.lease_keep_alive_stream().await.unwrap();
    sender.send(allowed).await.unwrap();
    assert_eq!(within("renewal", stream.message()).await.unwrap().unwrap().ttl, 600);

    let refused = anonymous.lease_keep_alive_once(allowed).await.unwrap_err();
    assert_eq!(refused.etcd(), Some(Error::UserEmpty));
    let refused = alice.lease_keep_alive_once(forbidden).await.unwrap_err();
    assert_eq!(refused.etcd(), Some(Error::PermissionDenied));

    // The first stream is not affected, and gets its last response after the client has closed its side.
    sender.send(allowed).await.unwrap();
    drop(sender);
    assert_eq!(within("renewal", stream.message()).await.unwrap().unwrap().ttl, 600);
    assert!(within("end", stream.message()).await.unwrap().is_none());
}

#[tokio::test]
async fn health_is_true_with_authentication() {
    let cluster = Cluster::start();
    enable_auth(&cluster).await;
    let (status, body) = cluster.proxy().await.http("/health").await;
    assert!(status.contains("200"), "{status} {body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_with_an_expired_token_learn_where_to_resume_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key");
    std::fs::write(&key, "0123456789abcdef0123456789abcdef").unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=5s", key.display());
    let program = programs::ours().unwrap().etcd;
    let options = testkit::member::Options::new(&program, &folder.path().join("data"));
    let options = options.with(&["--bcrypt-cost=4", &jwt]);
    let ports = testkit::member::Ports::reserve().unwrap();
    let start = || {
        let member = Member::spawn_at(&options, &ports).unwrap();
        member.wait_ready().unwrap();
        member
    };
    let cluster = Cluster { member: start(), _folder: folder };
    let proxy = cluster.proxy().await;
    enable_auth(&cluster).await;
    let root = log_in(proxy.client().await, "root").await;
    let watch_of = |key: &'static str| WatchCreateRequest { key: key.into(), ..Default::default() };
    let (idle, mut idle_events) = root.watch_stream().await.unwrap();
    idle_events.opened().await.unwrap();
    let (watches, mut events) = root.watch_stream().await.unwrap();
    for key in ["a", "b"] {
        watches.create(watch_of(key)).await.unwrap();
        assert!(within("creation", events.message()).await.unwrap().unwrap().created);
    }
    let revision = root.put("other", "v").await.unwrap().header.unwrap().revision;
    root.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    within("expiry", async {
        while root.get("k").await.is_ok() {
            pause().await;
        }
    })
    .await;

    cluster.member.stop().unwrap();
    let _member = start();
    let mut resume_points = Vec::new();
    let end = loop {
        match within("response", events.message()).await {
            Ok(response) => {
                resume_points.extend(response.map(|r| (r.watch_id, r.header.unwrap().revision)));
            }
            Err(end) => break end,
        }
    };
    resume_points.sort_unstable();
    assert_eq!(resume_points, [(0, revision), (1, revision)]);
    assert!(end.to_string().contains("resume them"), "{end}");

    idle.create(watch_of("a")).await.unwrap();
    let end = within("end", idle_events.message()).await.unwrap_err();
    assert!(end.to_string().contains("resume them"), "{end}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_at_healthy_members_learn_where_to_resume_when_another_member_stops() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key");
    std::fs::write(&key, "0123456789abcdef0123456789abcdef").unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=8s", key.display());
    let program = programs::ours().unwrap().etcd;
    let options = testkit::member::Options::new(&program, &folder.path().join("data"));
    let options = options.with(&["--bcrypt-cost=4", "--unsafe-no-fsync", &jwt]);
    let mut members = testkit::member::start_cluster(&options, 3).unwrap();
    let endpoints = members.iter().map(Member::endpoint).collect();
    // The leader stays, so that no election delays the positions.
    let first = connect(&members[0].endpoint()).await.status().await.unwrap();
    let follower = usize::from(first.leader == first.header.unwrap().member_id);
    let cluster = Cluster { member: members.remove(follower), _folder: folder };
    let proxy = Proxy::start(Options { endpoints, ..cluster.options() }).await;
    enable_auth(&cluster).await;
    let root = log_in(proxy.client().await, "root").await;
    let (watches, mut events) = root.watch_stream().await.unwrap();
    for number in 0..24 {
        let key = format!("quiet-{number}").into();
        watches.create(WatchCreateRequest { key, ..Default::default() }).await.unwrap();
        assert!(!within("creation", events.message()).await.unwrap().unwrap().canceled);
    }
    let revision = root.put("other", "v").await.unwrap().header.unwrap().revision;
    root.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    within("expiry", async {
        while root.get("k").await.is_ok() {
            pause().await;
        }
    })
    .await;

    cluster.member.stop().unwrap();
    let mut resume_points = [0; 24];
    while let Ok(Some(response)) = within("response", events.message()).await {
        resume_points[usize::try_from(response.watch_id).unwrap()] =
            response.header.unwrap().revision;
    }
    assert_eq!(resume_points, [revision; 24]);
}

#[tokio::test]
async fn streams_outlive_their_token_but_not_their_user() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key");
    std::fs::write(&key, "0123456789abcdef0123456789abcdef").unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=5s", key.display());
    let cluster = Cluster::with(&[&jwt]);
    let (member, proxy) = (cluster.client().await, cluster.proxy().await);
    member.lease_grant(600, 7).await.unwrap();
    enable_auth(&cluster).await;
    let root = async || log_in(member.clone(), "root").await;
    let watch_of = |key: &'static str| WatchCreateRequest { key: key.into(), ..Default::default() };

    let mut streams = Vec::new();
    for client in [member.clone(), proxy.client().await] {
        let alice = log_in(client, "alice").await;
        let mut watches = alice.watch_stream().await.unwrap();
        let mut renewals = alice.lease_keep_alive_stream().await.unwrap();
        watches.1.opened().await.unwrap();
        renewals.1.opened().await.unwrap();
        streams.push((alice, watches, renewals));
    }
    for (alice, (watches, events), (renewals, renewed)) in &mut streams {
        within("expiry", async {
            while alice.get("k").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await;
        renewals.send(7).await.unwrap();
        assert_eq!(within("renewal", renewed.message()).await.unwrap().unwrap().ttl, 600);

        let mut next = async || within("response", events.message()).await.unwrap().unwrap();
        watches.create(watch_of("other")).await.unwrap();
        assert!(next().await.cancel_reason.ends_with("permission denied"));
        watches.create(WatchCreateRequest { watch_id: 5, ..watch_of("k") }).await.unwrap();
        let created = next().await;
        assert!(created.created && !created.canceled && created.watch_id == 5, "{created:?}");
        root().await.put("k", "v").await.unwrap();
        let changed = next().await;
        assert_eq!((changed.watch_id, seen(&changed.events)), (5, vec![pair("k", "v")]));
        watches.cancel(5).await.unwrap();
        assert!(next().await.canceled);
    }

    // A new user with the same name, password and role is another user.
    let name = || "alice".to_owned();
    root().await.user_delete(AuthUserDeleteRequest { name: name() }).await.unwrap();
    let again =
        AuthUserAddRequest { name: name(), password: "pw".to_owned(), ..Default::default() };
    root().await.user_add(again).await.unwrap();
    root()
        .await
        .user_grant_role(AuthUserGrantRoleRequest { user: name(), role: name() })
        .await
        .unwrap();
    for (_, (watches, events), (renewals, renewed)) in &mut streams {
        watches.create(watch_of("k")).await.unwrap();
        let refused = within("refusal", events.message()).await.unwrap().unwrap();
        assert!(refused.cancel_reason.ends_with("invalid auth token"), "{refused:?}");
        renewals.send(7).await.unwrap();
        let refused = within("refusal", renewed.message()).await.unwrap_err();
        assert_eq!(refused.etcd(), Some(Error::InvalidAuthToken));
    }
}

#[tokio::test]
async fn watch_streams_with_tokens_leave_the_member_streams_for_other_calls() {
    let cluster = Cluster::with(&["--max-concurrent-streams=8"]);
    let proxy = cluster.proxy().await;
    enable_auth(&cluster).await;
    let alice = log_in(proxy.client().await, "alice").await;
    let mut streams = Vec::new();
    for _ in 0..12 {
        let (watches, mut events) = alice.watch_stream().await.unwrap();
        watches.create(WatchCreateRequest { key: "k".into(), ..Default::default() }).await.unwrap();
        assert!(within("creation", events.message()).await.unwrap().unwrap().created);
        streams.push((watches, events));
    }
    within("put", alice.put("k", "v")).await.unwrap();
}
