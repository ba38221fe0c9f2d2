use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use rpc::etcdserverpb::auth_client::AuthClient;

use super::*;
use crate::access::Credentials;
use crate::config::Config;
use crate::member::unconnected;

#[tokio::test(flavor = "multi_thread")]
async fn name_that_is_too_long_for_the_database_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let mut client = AuthClient::new(routes);
    let role = |len| AuthRoleAddRequest { name: "r".repeat(len) };
    let user = |len| AuthUserAddRequest {
        name: "u".repeat(len),
        options: Some(proto::authpb::UserAddOptions { no_password: true }),
        ..AuthUserAddRequest::default()
    };
    for (kind, refused) in [
        ("role", client.role_add(role(32_769)).await.unwrap_err()),
        ("user", client.user_add(user(32_769)).await.unwrap_err()),
    ] {
        let text = format!("etcdserver: {kind} name is too long (32769 bytes, the limit is 32768)");
        assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, text.as_str()));
    }
    client.role_add(role(32_768)).await.unwrap();
    client.user_add(user(32_768)).await.unwrap();
    member.stop().await;
}

/// etcd before 3.5 proposes the password itself.
#[tokio::test(flavor = "multi_thread")]
async fn plain_password_in_an_entry_of_etcd_3_4_works_and_gives_equal_rows() {
    let mut hashes = Vec::new();
    for bcrypt_cost in [4, 5] {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { bcrypt_cost, ..unconnected::config(dir.path()) };
        let (member, routes) = unconnected::start(config).await;
        let server = unconnected::server(&member);
        let add = |name: &str| {
            let (name, password) = (name.to_owned(), "first".to_owned());
            Op::AuthUserAdd(AuthUserAddRequest { name, password, ..Default::default() })
        };
        let (name, password) = ("changed".to_owned(), "second".to_owned());
        let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
        for op in [add("added"), add("changed"), Op::AuthUserChangePassword(change)] {
            server.raft.propose(op.into()).await.unwrap();
        }
        unconnected::guard(&routes, &[]).await;
        for (name, password, works) in
            [("added", "first", true), ("changed", "second", true), ("changed", "first", false)]
        {
            let login = AuthenticateRequest { name: name.into(), password: password.into() };
            let result = AuthClient::new(routes.clone()).authenticate(login).await;
            assert_eq!(result.is_ok(), works, "{name} {password}: {result:?}");
        }
        hashes.push(server.access.rights().login("added").unwrap().hash);
        member.stop().await;
    }
    assert_eq!(hashes[0], hashes[1]);
}

/// The leader revokes expired leases without a token, also if no user has logged in since its start.
#[tokio::test(flavor = "multi_thread")]
async fn leader_revokes_a_lease_with_keys_after_a_restart_with_authentication() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let grant = Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 1000 });
    let put = Op::Put(PutRequest { key: "k".into(), lease: 7, ..PutRequest::default() });
    for op in [grant, put] {
        unconnected::server(&member).raft.propose(op.into()).await.unwrap();
    }
    unconnected::guard(&routes, &[]).await;
    member.stop().await;
    drop(routes);

    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    let revoke = || Op::LeaseRevoke(LeaseRevokeRequest { id: 7 });
    let anonymous = Credentials::default();
    server.raft.propose(Proposal::of_client(&anonymous, revoke())).await.unwrap_err();
    let revoked = server
        .raft
        .propose(Proposal::of_leader(server.raft.status.term(), revoke()))
        .await
        .unwrap();
    assert_eq!(revoked.revision, 3, "the key is deleted");
    member.stop().await;
}

/// A restart applies the log again, and must skip these entries although they change no key.
#[tokio::test(flavor = "multi_thread")]
async fn auth_revision_is_the_same_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    for changes in [2, 0] {
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        for _ in 0..changes {
            let add = Op::AuthRoleAdd(AuthRoleAddRequest { name: "r".to_owned() });
            let delete = Op::AuthRoleDelete(AuthRoleDeleteRequest { role: "r".to_owned() });
            for op in [add, delete] {
                server.raft.propose(op.into()).await.unwrap();
            }
        }
        assert_eq!(server.access.rights().revision(), 5);
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grant_takes_a_revocation_only_to_lower_a_permission_that_shares_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let mut client = AuthClient::new(routes);
    client.role_add(AuthRoleAddRequest { name: "r".to_owned() }).await.unwrap();
    let (read, both) = (permission::Type::Read, permission::Type::Readwrite);
    // Each entry that is applied raises the auth revision by one.
    for (kind, range_end, entries) in [(read, "", 1), (both, "", 1), (both, "b", 1), (read, "b", 2)]
    {
        let before = client.auth_status(AuthStatusRequest {}).await.unwrap().into_inner();
        let perm =
            Permission { perm_type: kind.into(), key: "a".into(), range_end: range_end.into() };
        let request = AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: Some(perm) };
        client.role_grant_permission(request).await.unwrap();
        let after = client.auth_status(AuthStatusRequest {}).await.unwrap().into_inner();
        assert_eq!(after.auth_revision - before.auth_revision, entries, "{kind:?} {range_end}");
    }
    member.stop().await;
}
