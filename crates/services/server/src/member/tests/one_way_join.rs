//! Tests of members that join a cluster over connections that work in one direction only.
//!
//! All members listen on Unix sockets. The address that a member advertises may be another one than it listens on.

use std::path::{Path, PathBuf};

use machine::ConfChangeContext;
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use raft::ConfChangeKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{UnixListener, UnixStream};

use super::*;

pub(super) const LEADER: &str = "leader";
pub(super) const JOINER: &str = "joiner";
const JOINER_ID: u64 = 7;
/// The socket on which a member listens for other members.
pub(super) const PEERS: &str = "peers";
/// Timeout for everything that must happen. It is long enough for a slow machine, and costs nothing in a successful test.
const PATIENCE: Duration = Duration::from_secs(60);

fn url(folder: &Path, socket: &str) -> Url {
    Url::parse(&format!("unix://{}", folder.join(socket).display())).unwrap()
}

/// Returns the configuration of a member with its files in `folder`, which advertises this socket there to other members.
pub(super) fn config(name: &str, folder: &Path, advertised: &str) -> Config {
    let clients = vec![url(folder, "clients")];
    let advertised = vec![url(folder, advertised)];
    Config {
        name: name.to_owned(),
        listen_peer_urls: vec![url(folder, PEERS)],
        listen_client_urls: clients.clone(),
        advertise_client_urls: clients,
        initial_advertise_peer_urls: advertised.clone(),
        initial_cluster: vec![(name.to_owned(), advertised)],
        unsafe_no_fsync: true,
        ..unconnected::config(&folder.join("data"))
    }
}

/// Starts the only member of a cluster and writes a few keys.
pub(super) async fn start_leader(config: Config) -> Member {
    let leader = Member::start(config).await.unwrap();
    for key in ["a", "b", "c", "d"] {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        leader.server.raft.propose(Op::Put(put).into()).await.unwrap();
    }
    leader.server.raft.commit().await.unwrap();
    leader
}

/// Adds a learner to the cluster, starts it, and waits until it serves clients.
pub(super) async fn join(leader: &Member, joiner: Config) -> Member {
    let peer_urls = joiner.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    let member =
        machine::Member { id: JOINER_ID, peer_urls, is_learner: true, ..Default::default() };
    let context = ConfChangeContext { member, is_promote: false }.encode();
    let kind = ConfChangeKind::AddLearnerNode;
    leader.server.raft.propose_conf_change(kind, JOINER_ID, context).await.unwrap();
    let mut joiner = Config { initial_cluster_state: ClusterState::Existing, ..joiner };
    joiner.initial_cluster.extend(leader.server.config.initial_cluster.clone());
    let joined = tokio::time::timeout(PATIENCE, Member::start(joiner)).await;
    let joined = joined.expect("the member does not join").unwrap();
    assert_eq!(
        joined.server.storage.store.current_revision(),
        leader.server.storage.store.current_revision()
    );
    assert_eq!(joined.server.cluster.get().membership.members().len(), 2);
    joined
}

/// Forwards connections to a member, except those for raft messages, snapshots and streams.
async fn forward_all_but_raft(listener: UnixListener, member: PathBuf) {
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        let member = member.clone();
        tokio::spawn(async move {
            // As long as the shortest request to `/raft`.
            let mut begin = [0; b"GET /raft/".len()];
            client.read_exact(&mut begin).await?;
            if !begin.windows(5).any(|part| part == b"/raft") {
                let mut member = UnixStream::connect(member).await?;
                member.write_all(&begin).await?;
                copy_bidirectional(&mut client, &mut member).await?;
            }
            io::Result::Ok(())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_joins_although_the_leader_cannot_dial_it() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let leader = start_leader(config(LEADER, folders[0].path(), PEERS)).await;
    let joiner = join(&leader, config(JOINER, folders[1].path(), "no-socket")).await;
    joiner.stop().await;
    leader.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_joins_although_it_cannot_dial_the_leader() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let folder = folders[0].path();
    let listener = UnixListener::bind(folder.join("forwarder")).unwrap();
    let forwarder = tokio::spawn(forward_all_but_raft(listener, folder.join(PEERS)));
    let leader = start_leader(config(LEADER, folder, "forwarder")).await;
    let joiner = join(&leader, config(JOINER, folders[1].path(), PEERS)).await;
    let received = joiner.server.metrics.peers.of(leader.server.local.member_id.0);
    // A snapshot is counted after raft has got it, so the member can be ready first.
    until("a snapshot is received", || received.snapshots_received.succeeded.get() > 0).await;
    joiner.stop().await;
    leader.stop().await;
    forwarder.abort();
}
