//! Collects the HashKV of this member and of the others, which may run etcd.
//!
//! A false mismatch would take a healthy member out of service, so a round counts only under these conditions:
//!
//! | Condition | Excludes |
//! | --- | --- |
//! | a linearizable read succeeded first | a member that is isolated, removed or far behind |
//! | the response has this cluster's ID | a peer URL that now belongs to another cluster |
//! | the members and the database are the same before and after | a majority of an earlier membership; the hash of a replaced database |
//!
//! Defragmentation does not change a hash, and a hash starts over when a snapshot replaces the database. A quarantined member returns
//! no hash, so it is no witness against another one.
//!
//! Members compute a hash in one go, as for `etcdctl endpoint hashkv`: a paced one would be overtaken by compactions.

use std::time::Duration;

use automation::PeerStatus;
use automation::scrub::{Hash, Revisions, Round, Witness};
use futures_util::future::join_all;
use http::StatusCode;
use machine::Member;
use peer::{Question, answers};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::ops::peer_status;
use crate::state::Server;

/// Timeout for the hash of a small database.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// Requests to a member that has not applied the revision yet, one heartbeat interval apart.
const REQUESTS_MAX: usize = 10;

fn members(server: &Server) -> Vec<Member> {
    server.cluster.get().membership.members().cloned().collect()
}

/// Returns the applied index and the revisions after a linearizable read.
async fn catch_up(server: &Server) -> Result<(u64, Revisions), String> {
    server.raft.linearizable().await.map_err(|refusal| refusal.to_string())?;
    let (index, store) = (server.raft.status.applied().0, &server.storage.store);
    Ok((
        index,
        Revisions { current: store.current_revision(), compacted: store.compact_revision() },
    ))
}

/// Collects the hashes of the current revision, for the database of this generation.
pub(super) async fn round(server: &Server, generation: u64) -> Result<Round, String> {
    let (_, at) = catch_up(server).await?;
    let (store, before) = (server.storage.store.clone(), members(server));
    // For the revision of a compaction, members return the hash that they cached then. Revision 0, the newest, makes them read.
    let asked = if at.current == at.compacted { 0 } else { at.current };
    let own_id = server.local.member_id.0;
    let others = || before.iter().filter(|member| member.id != own_id);
    let asks_learners = server.storage.backend.is_unconfirmed();
    let requests = others().map(|member| {
        ask(
            server,
            if asks_learners || !member.is_learner { &member.peer_urls } else { &[] },
            asked,
        )
    });
    let hashing = spawn_blocking(move || store.hash_kv(asked));
    let (own, hashes) = tokio::join!(hashing, join_all(requests));
    let own = own.map_err(|error| error.to_string())?;
    let has_keys = !own.as_ref().is_ok_and(|own| !own.hashed.is_comparable);
    let own = match own {
        Ok(mvcc::HashKv { hashed, .. })
            if (hashed.revision, hashed.compact_revision) == (at.current, at.compacted) =>
        {
            Ok(hashed.hash)
        }
        Ok(_) | Err(mvcc::Error::Request(_)) => {
            return Err("a compaction or a write came in between".to_owned());
        }
        Err(mvcc::Error::Storage(error)) => Err(error.to_string()),
    };
    let after = catch_up(server).await?;
    let statuses = peer_status::fetch(server).await;
    if members(server) != before || server.storage.backend.generation() != generation {
        return Err("the membership changed, or a snapshot was installed".to_owned());
    }
    let witness = |(member, hash): (&Member, _)| {
        let found = statuses.iter().find(|(id, _)| *id == member.id);
        let status = found.map_or(PeerStatus::Unreachable, |(_, status)| status.clone());
        Witness { id: member.id, hash, status }
    };
    let is_voter = |id| before.iter().any(|member| member.id == id && !member.is_learner);
    let (witnesses, learners) =
        others().zip(hashes).map(witness).partition(|other| is_voter(other.id));
    Ok(Round { hashed: at, own, has_keys, is_voter: is_voter(own_id), after, witnesses, learners })
}

/// Returns a member's hash; `None` if it has none, or is not in this cluster.
async fn ask(server: &Server, urls: &[String], mut revision: i64) -> Option<Hash> {
    let cluster_id = server.local.cluster_id;
    for url in urls {
        for _ in 0..REQUESTS_MAX {
            let request = Question::hash(cluster_id, revision);
            let bytes = server.storage.backend.view().size().in_use_bytes;
            let timeout = HASH_TIMEOUT + peer::time_to_read(bytes);
            let response = match server.peers.client().call(url, request, timeout).await {
                Ok(response) => response,
                Err(error) => {
                    tracing::debug!(url, error = %error, "failed to get a member's hash");
                    break;
                }
            };
            // Old releases of etcd do not check the ID in the request.
            if response.status == StatusCode::OK && response.cluster_id() == Some(cluster_id) {
                let found = answers::hash(&response.body)?;
                let current = if revision == 0 { found.current_revision } else { revision };
                let of = Revisions { current, compacted: found.compact_revision };
                return Some(Hash { value: found.hash, of, newest: found.current_revision });
            }
            let text = String::from_utf8_lossy(&response.body);
            if text.contains("compacted") {
                // The revisions of its newest hash show whether this member has missed that compaction.
                revision = 0;
            } else if !text.contains("future revision") {
                tracing::debug!(url, response = %response, "failed to get a member's hash");
                break;
            }
            sleep(server.config.heartbeat).await;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
    use rpc::etcdserverpb::kv_client::KvClient;

    use super::*;
    use crate::member::unconnected;

    #[tokio::test(flavor = "multi_thread")]
    async fn round_notices_a_replaced_database_and_a_revision_without_keys() {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
        let (server, mut kv) = (unconnected::server(&member), KvClient::new(routes));
        kv.put(PutRequest { key: "a".into(), ..Default::default() }).await.unwrap();
        kv.compact(CompactionRequest { revision: 2, physical: true }).await.unwrap();
        let compacted = round(server, 0).await.unwrap();
        assert_eq!(
            (compacted.hashed, compacted.has_keys),
            (Revisions { current: 2, compacted: 2 }, true)
        );
        assert!(round(server, 1).await.is_err());
        kv.delete_range(DeleteRangeRequest { key: "a".into(), ..Default::default() })
            .await
            .unwrap();
        assert!(!round(server, 0).await.unwrap().has_keys);
        member.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hash_from_another_cluster_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        for (cluster_id, expected) in [(server.local.cluster_id.0, Some(7)), (1, None)] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            let body = r#"{"header":{"revision":2},"hash":7}"#;
            let response = format!(
                "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: {cluster_id:x}\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            let peer = async {
                use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
                let (mut socket, _) = listener.accept().await.unwrap();
                while socket.read_u8().await.unwrap() != b'}' {}
                socket.write_all(response.as_bytes()).await.unwrap();
                socket
            };
            let urls = [url];
            let (hash, _socket) = tokio::join!(ask(server, &urls, 2), peer);
            assert_eq!(hash.map(|hash| hash.value), expected);
        }
        member.stop().await;
    }
}
