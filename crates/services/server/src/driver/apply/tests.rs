use std::path::{Path, PathBuf};

use backend::schema::meta;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthUserDeleteRequest, PutRequest, RangeRequest};
use raft::{ConfState, LogIndex, Message, NodeId, Snapshot, SnapshotMetadata, Term};
use raft_driver::Input;
use rpc::etcdserverpb::auth_client::AuthClient;
use rpc::etcdserverpb::kv_client::KvClient;
use tonic::Code;

use crate::member::unconnected;

fn snap_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap")
}

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), serializable: true, ..RangeRequest::default() }
}

/// Installs the database of one member on another one, where the deleted user still has a token.
#[tokio::test(flavor = "multi_thread")]
async fn simple_tokens_end_when_users_changed_before_the_installed_snapshot() {
    let (ahead, behind) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let readable = [(Type::Read, "k", "")];

    // The first member goes on without the user u1.
    let (member, routes) = unconnected::start(unconnected::config(ahead.path())).await;
    let [root, _] = unconnected::guard(&routes, &readable).await;
    let delete = AuthUserDeleteRequest { name: "u1".to_owned() };
    AuthClient::new(routes.clone()).user_delete(unconnected::by(&root, delete)).await.unwrap();
    for value in 0..20 {
        let value = value.to_string().into();
        let put = PutRequest { key: "k".into(), value, ..PutRequest::default() };
        KvClient::new(routes.clone()).put(unconnected::by(&root, put)).await.unwrap();
    }
    member.stop().await;
    // A leader sends a copy of the database.
    let sent = ahead.path().join("sent.db");
    std::fs::copy(snap_dir(ahead.path()).join("db"), &sent).unwrap();
    let dir = vfs::real::RealDir::open(ahead.path()).unwrap();
    let index = meta::consistent_index(&backend::open_view(&dir, "sent.db").unwrap()).unwrap();

    // On the second member, u1 still exists.
    let (member, routes) = unconnected::start(unconnected::config(behind.path())).await;
    let tokens = unconnected::guard(&routes, &readable).await;
    let mut client = KvClient::new(routes.clone());
    for token in &tokens {
        let found = client.range(unconnected::by(token, get("k"))).await.unwrap().into_inner();
        assert_eq!(found.count, 0);
    }
    let server = unconnected::server(&member);
    assert!(server.raft.status.applied().0 < index);
    let received = snap_dir(behind.path()).join(backend::snapshot_db_name(index));
    std::fs::copy(sent, received).unwrap();
    let (own, leader) = (server.local.member_id, NodeId(77));
    let mut voters = vec![own, leader];
    voters.sort_unstable();
    let metadata = SnapshotMetadata {
        conf_state: ConfState { voters, ..ConfState::default() },
        index: LogIndex(index),
        term: Term(50),
    };
    let body = raft::Body::Snapshot(Box::new(Snapshot { metadata, ..Snapshot::default() }));
    let message = Message { to: own, from: leader, term: Term(50), body };
    server.pipeline.node.send_all([Input::Received(message).into()]);
    server.raft.status.wait_applied(LogIndex(index)).await;

    for token in &tokens {
        let refused = client.range(unconnected::by(token, get("k"))).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::Unauthenticated, "etcdserver: invalid auth token")
        );
    }
    assert_eq!(
        server.storage.store.range(&get("k")).unwrap().into_response().unwrap().kvs[0].version,
        20
    );
    member.stop().await;
}
