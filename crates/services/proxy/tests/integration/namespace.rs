//! Calls outside the KV and Watch services stay in the namespace.

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::AuthRoleGrantPermissionRequest;
use proto::v3electionpb::{LeaderKey, LeaderRequest, ProclaimRequest};
use rpc::v3electionpb::election_client::ElectionClient;

use super::*;

/// Starts a proxy with the namespace `ns/`. Returns it, its client, and a client of the member.
async fn start(cluster: &Cluster) -> (Proxy, Client, Client) {
    let proxy = Proxy::start(Options { namespace: "ns/".to_owned(), ..cluster.options() }).await;
    let inside = proxy.client().await;
    (proxy, inside, cluster.client().await)
}

#[tokio::test]
async fn namespace_contains_locks() {
    let cluster = Cluster::start();
    let (_proxy, inside, outside) = start(&cluster).await;
    let lease = outside.lease_grant(600, 0x11).await.unwrap().id;
    let theirs = outside.lock("l", lease).await.unwrap().key;
    inside.unlock(theirs).await.unwrap();
    let lease = inside.lease_grant(600, 0x22).await.unwrap().id;
    let ours = inside.lock("l", lease).await.unwrap().key;
    assert_eq!(ours, "l/22");
    assert_eq!(get(&outside, "ns/l/22").await, "");
    inside.unlock(ours).await.unwrap();
    assert_eq!(get(&outside, "ns/l/22").await, "absent");
    assert_eq!(get(&outside, "l/11").await, "");
}

#[tokio::test]
async fn namespace_contains_elections() {
    let cluster = Cluster::start();
    let (_proxy, inside, outside) = start(&cluster).await;
    let stub = || ElectionClient::new(inside.transport());
    let proclaim = async |leader: &LeaderKey| {
        stub().proclaim(ProclaimRequest { leader: Some(leader.clone()), value: "new".into() }).await
    };
    let leader = async || stub().leader(LeaderRequest { name: "e".into() }).await;
    let lease = outside.lease_grant(600, 0x11).await.unwrap().id;
    let theirs = outside.campaign("e", lease, "theirs").await.unwrap().leader.unwrap();
    assert_eq!(leader().await.unwrap_err().message(), "election: no leader");
    assert_eq!(proclaim(&theirs).await.unwrap_err().message(), "election: not leader");
    inside.resign(theirs).await.unwrap();
    assert_eq!(get(&outside, "e/11").await, "theirs");

    let lease = inside.lease_grant(600, 0x22).await.unwrap().id;
    let ours = inside.campaign("e", lease, "ours").await.unwrap().leader.unwrap();
    assert_eq!((ours.name.clone(), ours.key.clone()), pair("e", "e/22"));
    let mut leaders = inside.observe_election("e").await.unwrap();
    let mut observed = async || {
        let found = within("leader", leaders.message()).await.unwrap().unwrap().kv.unwrap();
        (found.key, found.value)
    };
    assert_eq!(observed().await, pair("e/22", "ours"));
    proclaim(&ours).await.unwrap();
    assert_eq!(observed().await, pair("e/22", "new"));
    assert_eq!(leader().await.unwrap().into_inner().kv.unwrap().key, "e/22");
    assert_eq!(get(&outside, "ns/e/22").await, "new");
    inside.resign(ours).await.unwrap();
    assert_eq!(get(&outside, "ns/e/22").await, "absent");
}

#[tokio::test]
async fn namespace_refuses_revocations_of_keys_outside() {
    let cluster = Cluster::start();
    let (_proxy, inside, outside) = start(&cluster).await;
    let lease = inside.lease_grant(600, 0).await.unwrap().id;
    for client in [&inside, &outside] {
        client.put_with(PutRequest { key: "k".into(), lease, ..Default::default() }).await.unwrap();
    }
    let refused = inside.lease_revoke(lease).await.unwrap_err();
    assert_eq!(refused.code(), client::Code::PermissionDenied);
    assert_eq!(outside.delete("k").await.unwrap().deleted, 1);
    inside.lease_revoke(lease).await.unwrap();
    assert_eq!(get(&inside, "k").await, "absent");
    let missing = inside.lease_revoke(lease).await.unwrap_err();
    assert_eq!(missing.etcd(), Some(rpc::errors::Error::LeaseNotFound));
}

#[tokio::test]
async fn namespace_refuses_revocations_whose_keys_the_user_may_not_read() {
    let cluster = Cluster::start();
    let (_proxy, inside, outside) = start(&cluster).await;
    let lease = outside.lease_grant(600, 0).await.unwrap().id;
    outside.put_with(PutRequest { key: "w".into(), lease, ..Default::default() }).await.unwrap();
    let root = access::enable_auth(&cluster).await;
    let perm_type = Type::Write.into();
    let perm = Some(Permission { perm_type, key: "w".into(), ..Default::default() });
    let grant = AuthRoleGrantPermissionRequest { name: "alice".to_owned(), perm };
    root.role_grant_permission(grant).await.unwrap();
    let refused = access::log_in(inside, "alice").await.lease_revoke(lease).await.unwrap_err();
    assert_eq!(refused.code(), client::Code::PermissionDenied);
    assert_eq!(get(&root, "w").await, "");
    // The member itself requires only write permission.
    access::log_in(outside, "alice").await.lease_revoke(lease).await.unwrap();
}
