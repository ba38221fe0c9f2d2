//! Another server at a peer's address. Found when a proxy's status 403 stopped all members of a cluster for good.

use automation::{PeerStatus, STATUS_PATH};
use testenv::Stranger;

use super::snapshots::{database, snapshot_message};
use super::*;

fn stranger() -> Stranger {
    Stranger::start(testenv::reserve_address().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_status_of_a_stranger_is_a_removal_a_delivery_or_a_sign_of_life() {
    let (mut member, stranger) = (Member::start(1).await, stranger());
    // Each stream is dialled only ten times a second.
    let peers = 2..12;
    peers.clone().for_each(|id| member.transport.add_peer(id, &[stranger.url()]));
    let (reader, _writer, _) = database(0);
    let paths = ["/raft", "/raft/snapshot", "/raft/stream/message", "/raft/stream/msgapp"];
    while !paths.iter().all(|path| stranger.has_sent_all(path)) {
        member.transport.send(vec![heartbeat(1, 3, 1)]);
        member.transport.send_snapshot(snapshot_message(1, 2, 5), reader.view().snapshot());
        loop {
            let call = timeout(PATIENCE, member.host_calls.recv()).await.unwrap().unwrap();
            if matches!(call, HostCall::SnapshotSent(2, false)) {
                break;
            }
            assert!(matches!(call, HostCall::Unreachable(_)), "{call:?}");
        }
        assert!(peers.clone().all(|id| member.transport.active_since(id).is_none()));
    }
    member.transport.stop().await;
    while let Ok(call) = member.host_calls.try_recv() {
        assert!(matches!(call, HostCall::Unreachable(_) | HostCall::NotSent(_)), "{call:?}");
    }
}

#[tokio::test]
async fn no_status_of_a_stranger_is_a_member_that_runs_etcd_or_a_renewal() {
    let _watchdog = testenv::watchdog();
    let stranger = stranger();
    let client = Arc::new(PeerClient::new(Dialler::new(PATIENCE, None)));
    while !stranger.has_sent_all(STATUS_PATH) {
        let status = ask_status(&client, &stranger.url(), ids::ClusterId(CLUSTER)).await;
        assert!(matches!(status, PeerStatus::Unreachable), "{status:?}");
    }
    while !stranger.has_sent_all(renewals::PATH) {
        let renewals = renewals::Renewals::new(Arc::clone(&client));
        assert_eq!(renewals.renew(&stranger.url(), 7, PATIENCE).await, None);
    }
}
