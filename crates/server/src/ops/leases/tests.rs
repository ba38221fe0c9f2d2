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
    let first_entry =
        async { server.leases.lessor().promote(std::time::Duration::ZERO, server.leases.now()) };
    let (renewed, ()) = tokio::join!(biased; renew(server, LeaseId(ID)), first_entry);
    assert_eq!(renewed, Ok(Some(100)));
    member.stop().await;
}

/// Starts a member that has no leader, and pretends that it leads.
async fn start_as_leader(dir: &std::path::Path) -> crate::member::Member {
    // So long that the member holds no elections, and that no wait ends by its timeout.
    let election = std::time::Duration::from_secs(3600);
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
    let leader = raft::NodeId(if role == raft::Role::Leader { server.local.member_id } else { 7 });
    let status =
        replica::Status { role, leader, commit: raft::LogIndex(100), ..Default::default() };
    server.raft.status.update(&status);
}

#[tokio::test]
async fn lease_renewal_stops_waiting_when_leadership_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let member = start_as_leader(dir.path()).await;
    let server = unconnected::server(&member);
    // First it waits for apply, then for a proof of leadership.
    for had_paused in [false, true] {
        set_role(server, raft::Role::Leader);
        server.raft.status.ticked(had_paused);
        let depose = async { set_role(server, raft::Role::Follower) };
        let (renewed, ()) = tokio::join!(biased; renew_as_leader(server, LeaseId(7)), depose);
        assert_eq!(renewed.unwrap(), LeaseLookup::NotPrimary);
    }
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
    let status = replica::Status {
        role: raft::Role::Leader,
        leader: raft::NodeId(server.local.member_id),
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
    assert_eq!(renew(server, LeaseId(7)).await, Ok(None));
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
        server.leases.lessor().promote(std::time::Duration::ZERO, server.leases.now());
    };
    let (found, ()) = tokio::join!(biased; time_to_live(server, request), catch_up);
    assert_eq!(found.unwrap().unwrap().granted_ttl, 100);
    member.stop().await;
}
