//! Operations as a background task calls them: without a client, and with authentication on.

use proto::etcdserverpb::AlarmType;
use sha256::Sha256;

use super::membership::{MembershipError, PeerUrls};
use super::snapshot::{Chunk, Snapshot};
use super::{alarms, maintenance, membership};
use crate::config::Config;
use crate::member::unconnected;

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_needs_no_client() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { stops_grpc_on_defrag: true, ..unconnected::config(dir.path()) };
    let (member, routes) = unconnected::start(config).await;
    unconnected::guard(&routes, &[]).await;
    let server = unconnected::server(&member);

    let before = maintenance::hash_kv(&server.storage, 0).await.unwrap().hashed;
    let health = server.health.not_serving.subscribe();
    maintenance::defragment(server, None).await.unwrap();
    assert!(health.has_changed().unwrap());
    assert_eq!(*health.borrow(), 0);
    assert_eq!(maintenance::hash_kv(&server.storage, 0).await.unwrap().hashed, before);

    let snapshot = Snapshot::take(server).await.unwrap();
    let len_bytes = snapshot.len_bytes();
    let (mut file, mut checksums) = (Vec::new(), Vec::new());
    for chunk in snapshot {
        match chunk.unwrap() {
            Chunk::Data { bytes, remaining_bytes } => {
                file.extend_from_slice(&bytes);
                assert_eq!(file.len() as u64 + remaining_bytes, len_bytes);
            }
            Chunk::Checksum(checksum) => checksums.push(checksum.to_vec()),
        }
    }
    assert_eq!(file.len() as u64, len_bytes);
    assert_eq!(checksums, [Sha256::digest(&file).to_vec()]);

    alarms::raise(&server.raft, 5, AlarmType::Nospace).await.unwrap();
    assert_eq!(maintenance::status(server).errors, ["memberID:5 alarm:NOSPACE "]);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_need_no_client() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    unconnected::guard(&routes, &[]).await;
    let server = unconnected::server(&member);
    let urls = [format!("unix://{}", dir.path().join("learner").display())];
    let added = membership::add(server, PeerUrls::parse(&urls).unwrap(), true).await;

    let id = added.unwrap().0.unwrap().id;
    let own = server.local.member_id.0;
    assert_eq!(membership::update(server, own, &urls).await, Err(MembershipError::PeerUrlExists));
    assert_eq!(membership::promote(server, id, None).await, Err(MembershipError::LearnerNotReady));
    assert_eq!(membership::promote(server, own, None).await, Err(MembershipError::NotLearner));
    assert_eq!(membership::remove(server, id).await.unwrap().len(), 1);
    assert_eq!(membership::remove(server, id).await, Err(MembershipError::NotFound));
    member.stop().await;
}
