use super::*;
use crate::member::unconnected;

#[tokio::test]
async fn lease_keep_alive_waits_until_a_new_leader_counts_time() {
    const ID: i64 = 7;
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    server
        .raft
        .propose(Op::LeaseGrant(LeaseGrantRequest { id: ID, ttl: 100 }).into())
        .await
        .unwrap();
    // The state between the election and the first entry of the new term.
    server.leases.lessor().demote();
    let first_entry = async {
        server.leases.lessor().promote(
            server.raft.status.term().0,
            Duration::ZERO,
            server.leases.now(),
        )
    };
    let lane = RenewalLane::default();
    let (renewed, ()) = tokio::join!(biased; renew(server, LeaseId(ID), &lane), first_entry);
    assert_eq!(renewed, Ok(Some(100)));
    member.stop().await;
}

/// Starts a member that has no leader, and pretends that it leads.
async fn start_as_leader(dir: &std::path::Path) -> crate::member::Member {
    // So long that the member holds no elections, and that no wait ends by its timeout.
    let election = Duration::from_secs(3600);
    let config = crate::config::Config { election, ..unconnected::config(dir) };
    let (member, _) = unconnected::start_without_leader(config);
    let server = unconnected::server(&member);
    server.raft.status.wait_applied(raft::LogIndex(2)).await;
    // After this the node loop has no new status to report.
    server.raft.followers().await.unwrap();
    set_role(server, raft::Role::Leader);
    member
}

/// Sets the role, with a commit index that is never applied.
fn set_role(server: &Server, role: raft::Role) {
    let leader =
        raft::NodeId(if role == raft::Role::Leader { server.local.member_id.0 } else { 7 });
    let status =
        raft_driver::Status { role, leader, commit: raft::LogIndex(100), ..Default::default() };
    server.raft.status.update(&status);
}

#[tokio::test]
async fn lease_renewal_stops_waiting_when_leadership_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let member = start_as_leader(dir.path()).await;
    let server = unconnected::server(&member);
    let depose = async { set_role(server, raft::Role::Follower) };
    let (renewed, ()) = tokio::join!(biased; renew_as_leader(server, LeaseId(7)), depose);
    assert_eq!(renewed.unwrap(), LeaseLookup::NotPrimary);
    member.stop().await;
}

#[tokio::test]
async fn lease_is_renewed_although_apply_waits_for_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    let grant = Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 100 });
    server.raft.propose(grant.into()).await.unwrap();
    server.raft.followers().await.unwrap();
    let status = raft_driver::Status {
        role: raft::Role::Leader,
        leader: server.local.member_id,
        commit: raft::LogIndex(100),
        reads_locally: true,
        ..Default::default()
    };
    server.raft.status.update(&status);
    assert_eq!(renew_as_leader(server, LeaseId(7)).await.unwrap(), LeaseLookup::Found(100));
    assert_eq!(renew_batch_as_leader(server, vec![7, 7, 8, 7]).await, [100, 100, 0, 100]);
    member.stop().await;
}

fn grant_proposal(id: i64) -> Proposal<'static> {
    Op::LeaseGrant(LeaseGrantRequest { id, ttl: 100 }).into()
}

#[tokio::test]
async fn lease_that_is_revoked_during_its_renewal_is_not_found() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    server.raft.propose(grant_proposal(7)).await.unwrap();
    server.raft.propose(Op::LeaseRevoke(LeaseRevokeRequest { id: 7 }).into()).await.unwrap();
    // The renewal found a checkpoint before the revocation was applied.
    clear_checkpoint(server, LeaseId(7)).await.unwrap();
    assert_eq!(renew(server, LeaseId(7), &RenewalLane::default()).await, Ok(None));
    member.stop().await;
}

#[tokio::test]
async fn lease_time_to_live_waits_until_a_new_leader_has_applied_the_grant() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    server.leases.lessor().demote();
    let request = LeaseTimeToLiveRequest { id: 7, keys: false };
    let catch_up = async {
        server.raft.propose(grant_proposal(7)).await.unwrap();
        server.leases.lessor().promote(
            server.raft.status.term().0,
            Duration::ZERO,
            server.leases.now(),
        );
    };
    let (found, ()) = tokio::join!(biased; time_to_live(server, request), catch_up);
    assert_eq!(found.unwrap().unwrap().granted_ttl, 100);
    member.stop().await;
}

/// Starts a single member with lease 7.
async fn start_with_lease(config: crate::config::Config, ttl: i64) -> crate::member::Member {
    let (member, _) = unconnected::start(config).await;
    let grant = Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl });
    unconnected::server(&member).raft.propose(grant.into()).await.unwrap();
    // After this the node loop has no new authority to report.
    unconnected::server(&member).raft.followers().await.unwrap();
    member
}

#[tokio::test]
async fn keep_alive_is_acknowledged_only_under_a_confirmed_leadership_of_its_term() {
    let dir = tempfile::tempdir().unwrap();
    let member = start_with_lease(unconnected::config(dir.path()), 100).await;
    let server = unconnected::server(&member);
    let status = &server.raft.status;
    let term = status.term();
    for (confirmed, expected) in
        [(term, LeaseLookup::Found(100)), (term.next(), LeaseLookup::NotPrimary)]
    {
        status.set_authority(stages::Authority::until(term, Duration::ZERO));
        let mut renewal = std::pin::pin!(renew_as_leader(server, LeaseId(7)));
        assert!(timeout(Duration::from_millis(20), &mut renewal).await.is_err());
        status.set_authority(stages::Authority::until(confirmed, Duration::MAX));
        assert_eq!(renewal.await, Ok(expected));
    }
    member.stop().await;
}

#[tokio::test]
async fn keep_alive_fails_in_time_for_the_client_to_try_another_member() {
    let dir = tempfile::tempdir().unwrap();
    let (heartbeat, election) = (Duration::from_millis(10), Duration::from_millis(100));
    let config = crate::config::Config { heartbeat, election, ..unconnected::config(dir.path()) };
    let (member, routes) = unconnected::start(config).await;
    let server = unconnected::server(&member);
    server.raft.propose(Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 3 }).into()).await.unwrap();
    // After this the node loop has no new status to report.
    server.raft.followers().await.unwrap();
    set_role(server, raft::Role::Follower);
    let renew = async |moves_on| {
        let renewals = tokio_stream::once(proto::etcdserverpb::LeaseKeepAliveRequest { id: 7 });
        let mut request = tonic::Request::new(renewals);
        if moves_on {
            request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
        }
        let mut leases = rpc::etcdserverpb::lease_client::LeaseClient::new(routes.clone());
        leases.lease_keep_alive(request).await.unwrap().into_inner().message().await.unwrap_err()
    };
    // At the request timeout, the error is that of the forwarding. Other libraries may not open the stream again, so they wait for that.
    let (of_go, of_others) = tokio::join!(renew(true), renew(false));
    assert_eq!(of_go.message(), "etcdserver: request timed out");
    assert_ne!(of_others.message(), of_go.message());
    member.stop().await;
}

#[tokio::test]
async fn revocation_that_was_decided_in_an_earlier_term_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let member = start_with_lease(unconnected::config(dir.path()), 100).await;
    let server = unconnected::server(&member);
    let earlier = raft::Term(server.raft.status.term().0 - 1);
    assert_eq!(revoke_expired(server, earlier, LeaseId(7)).await, Err(Refusal::Dropped));
    assert_eq!(list(server), [LeaseId(7)]);
    member.stop().await;
}

#[tokio::test]
async fn renewal_that_is_not_polled_does_not_block_lease_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let member = start_with_lease(unconnected::config(dir.path()), 100).await;
    {
        let server = unconnected::server(&member);
        let checkpointing = server.leases.checkpointing.lock().await;
        let mut clearing = std::pin::pin!(clear_checkpoint(server, LeaseId(7)));
        assert!(timeout(Duration::from_millis(20), &mut clearing).await.is_err());
        drop(checkpointing);
        let next_round = timeout(Duration::from_secs(30), server.leases.checkpointing.lock());
        assert!(next_round.await.is_ok());
    }
    member.stop().await;
}

#[tokio::test]
async fn lease_outlives_a_pause_of_the_member_and_then_expires() {
    let dir = tempfile::tempdir().unwrap();
    let member = start_with_lease(unconnected::config(dir.path()), 2).await;
    let server = unconnected::server(&member);
    // The member's tasks run on this thread.
    std::thread::sleep(Duration::from_millis(2500));
    assert_eq!(renew(server, LeaseId(7), &RenewalLane::default()).await, Ok(Some(2)));
    wait_until_all_expire(server).await;
    member.stop().await;
}

#[tokio::test]
async fn more_leases_expire_than_may_be_pending_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let mut grants = tokio::task::JoinSet::new();
    for id in 1..=2500 {
        let server = Arc::clone(unconnected::server(&member));
        let grant = Op::LeaseGrant(LeaseGrantRequest { id, ttl: 2 });
        grants.spawn(async move { server.raft.propose(grant.into()).await.map(drop) });
        if grants.len() == 100 {
            std::mem::take(&mut grants).join_all().await.into_iter().for_each(Result::unwrap);
        }
    }
    wait_until_all_expire(unconnected::server(&member)).await;
    member.stop().await;
}

async fn wait_until_all_expire(server: &Server) {
    let expired = async {
        while !server.leases.lessor().is_empty() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(testenv::TIMEOUT, expired).await.unwrap();
}

#[test]
fn generated_id_keeps_all_bits_but_the_sign_and_is_never_0() {
    assert_eq!([0, 7, 1 << 63, (1 << 63) + 7].map(positive_id), [1, 7, 1, 7]);
}

#[tokio::test]
async fn grant_of_an_id_that_the_client_has_chosen_fails_if_it_is_taken() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    let request = LeaseGrantRequest { id: 7, ttl: 100 };
    assert_eq!(grant(server, Credentials::default(), request).await.unwrap().id, 7);
    grant(server, Credentials::default(), request).await.unwrap_err();
    member.stop().await;
}
