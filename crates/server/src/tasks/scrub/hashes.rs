//! Compares this member's HashKV with those of the other voters, which may run etcd.
//!
//! A false mismatch would take a healthy member out of service, so a round counts only under these conditions:
//!
//! | Condition | Excludes |
//! | --- | --- |
//! | a linearizable read succeeded first | a member that is isolated, removed or far behind |
//! | the response has this cluster's ID | a peer URL that now belongs to another cluster |
//! | revision and compact revision are equal | a compaction that only some members have applied |
//! | a key exists at the revision | hashes that depend on a compaction's progress, or on the release: without a key, etcd also hashes the rows that a compaction removes |
//! | the voters are the same before and after | a majority of an earlier membership |
//!
//! Defragmentation does not change a hash, and a hash starts over when a snapshot replaces the database. A quarantined member returns
//! no hash, so it is no witness against another one. A mismatch must also be [confirmed](verdict::is_confirmed).
//!
//! Members compute a hash in one go, as for `etcdctl endpoint hashkv`: a paced one would be overtaken by compactions.

use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use peer::answers::{self, PeerHash};
use proto::etcdserverpb::RangeRequest;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::SOON;
use super::verdict::{self, OwnHash, Round, Verdict};
use crate::state::Server;
use crate::tasks::corruption::{CLUSTER_ID, hash_request};

/// Most rounds of one comparison.
const ROUNDS_MAX: usize = 8;

/// Timeout for a member's hash. The member may have to read its whole database from disk.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// Requests to a member that has not applied the revision yet, one heartbeat interval apart.
const REQUESTS_MAX: usize = 10;

/// Compares the hashes once per interval. Returns a description of the evidence when a majority has outvoted this member.
pub(super) async fn until_outvoted(server: &Server, interval: Duration) -> String {
    let metrics = &server.metrics.scrubbing.hash;
    loop {
        if voters(server).iter().all(|(id, _)| *id == server.local.member_id) {
            sleep(interval).await;
            continue;
        }
        let (round, verdict) = match compare(server).await {
            Ok(result) => result,
            Err(reason) => {
                tracing::info!(reason, "scrubbing could not compare hashes; it is repeated later");
                sleep(interval.min(SOON)).await;
                continue;
            }
        };
        metrics.complete(verdict != Verdict::Equal);
        let Round { revision, compact_revision, .. } = round;
        match verdict {
            Verdict::Unknown | Verdict::Equal => {
                tracing::info!(check = "hash", revision, "scrubbing found no damage");
            }
            Verdict::OthersDiffer(ids) => tracing::error!(
                revision,
                members = names(&ids),
                advice = "Replace these members. They keep serving unless they run retcd with --scrub-interval",
                "scrubbing found members whose data differs from that of the majority"
            ),
            Verdict::NoMajority(ids) => tracing::error!(
                revision,
                members = names(&ids),
                advice = "All members keep serving. Start any that are down, and compare them with `etcdctl endpoint hashkv --cluster`",
                "scrubbing found members whose data differs from this member's, and no majority"
            ),
            Verdict::Outvoted(ids) => {
                let own = match round.own {
                    OwnHash::Hash(hash) => format!("has the hash {hash}"),
                    OwnHash::Unreadable(error) => format!("cannot read its data ({error})"),
                };
                return format!(
                    "At revision {revision} (compact revision {compact_revision}) this member {own}, and the members {} agree on another hash.",
                    names(&ids)
                );
            }
        }
        sleep(interval).await;
    }
}

fn names(ids: &[u64]) -> String {
    ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(", ")
}

/// Runs rounds until a verdict is confirmed. The error says why there is none.
async fn compare(server: &Server) -> Result<(Round, Verdict), String> {
    let mut verdicts = Vec::new();
    let mut reason = String::new();
    for _ in 0..ROUNDS_MAX {
        match round(server).await {
            Ok(round) => {
                let verdict = verdict::verdict(&round);
                reason = match verdict {
                    Verdict::Unknown => "no other voter returned a hash of the same revision",
                    Verdict::Equal
                    | Verdict::OthersDiffer(_)
                    | Verdict::NoMajority(_)
                    | Verdict::Outvoted(_) => "a mismatch was not confirmed",
                }
                .to_owned();
                verdicts.push(verdict.clone());
                if verdict::is_confirmed(&verdicts) {
                    return Ok((round, verdict));
                }
            }
            Err(why) => reason = why,
        }
        sleep(server.config.election).await;
    }
    Err(reason)
}

/// Returns the voters with their peer URLs.
fn voters(server: &Server) -> Vec<(u64, Vec<String>)> {
    let known = server.cluster.get();
    let voters = known.membership.members().filter(|member| !member.is_learner);
    voters.map(|member| (member.id, member.peer_urls.clone())).collect()
}

/// Collects the hashes of the current revision.
async fn round(server: &Server) -> Result<Round, String> {
    server.raft.linearizable().await.map_err(|refusal| refusal.to_string())?;
    let (store, before) = (server.storage.store.clone(), voters(server));
    let (revision, compact_revision) = (store.current_revision(), store.compact_revision());
    // For the revision of a compaction, members return the hash that they cached then. Revision 0, the newest, makes them read.
    let asked_for_newest = revision == compact_revision;
    let asked = if asked_for_newest { 0 } else { revision };
    let checking = store.clone();
    if !spawn_blocking(move || may_have_keys(&checking, revision)).await.unwrap_or(false) {
        return Err("there are no keys".to_owned());
    }
    let own_id = server.local.member_id;
    let others = before.iter().filter(|(id, _)| *id != own_id);
    let requests = others.map(|(id, urls)| async move { (*id, ask(server, urls, asked).await) });
    let (own, responses) =
        tokio::join!(spawn_blocking(move || store.hash_kv(asked)), join_all(requests));
    let own = match own.map_err(|error| error.to_string())? {
        Ok(mvcc::HashKv { hashed, .. })
            if (hashed.revision, hashed.compact_revision) == (revision, compact_revision) =>
        {
            OwnHash::Hash(hashed.hash)
        }
        Ok(_) | Err(mvcc::Error::Request(_)) => {
            return Err("a compaction or a write came in between".to_owned());
        }
        Err(mvcc::Error::Storage(error)) => OwnHash::Unreadable(error.to_string()),
    };
    if voters(server) != before {
        return Err("the membership changed".to_owned());
    }
    let is_voter = before.iter().any(|(id, _)| *id == own_id);
    Ok(Round { revision, compact_revision, asked_for_newest, own, is_voter, voters: responses })
}

/// Returns false if no key exists at the revision. After an error, the hash fails too or has another compact revision.
fn may_have_keys(store: &mvcc::Reader, revision: i64) -> bool {
    let (key, range_end) = ("\0".into(), "\0".into());
    let first =
        RangeRequest { key, range_end, revision, limit: 1, keys_only: true, ..Default::default() };
    !store.range_page(&first).is_ok_and(|range| range.kvs.encoded().is_empty())
}

/// Returns a member's hash; `None` if it has none, or is not in this cluster.
async fn ask(server: &Server, urls: &[String], revision: i64) -> Option<PeerHash> {
    let cluster_id = format!("{:x}", server.local.cluster_id);
    let request = hash_request(server.local.cluster_id, revision)?;
    for url in urls {
        for _ in 0..REQUESTS_MAX {
            let response =
                match server.peers.client().call(url, request.clone(), HASH_TIMEOUT).await {
                    Ok(response) => response,
                    Err(error) => {
                        tracing::debug!(url, error = %error, "failed to get a member's hash");
                        break;
                    }
                };
            // Old releases of etcd do not check the ID in the request.
            let is_ours = response.headers.get(CLUSTER_ID).is_some_and(|id| *id == *cluster_id);
            if response.status == StatusCode::OK && is_ours {
                return answers::hash(&response.body);
            }
            if !String::from_utf8_lossy(&response.body).contains("future revision") {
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
    async fn round_avoids_cached_hashes_and_revisions_without_keys() {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
        let (server, mut kv) = (unconnected::server(&member), KvClient::new(routes));
        kv.put(PutRequest { key: "a".into(), ..Default::default() }).await.unwrap();
        assert!(!round(server).await.unwrap().asked_for_newest);
        kv.compact(CompactionRequest { revision: 2, physical: true }).await.unwrap();
        let compacted = round(server).await.unwrap();
        assert_eq!((compacted.asked_for_newest, compacted.compact_revision), (true, 2));
        kv.delete_range(DeleteRangeRequest { key: "a".into(), ..Default::default() })
            .await
            .unwrap();
        assert_eq!(round(server).await.unwrap_err(), "there are no keys");
        member.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn hash_from_another_cluster_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        for (cluster_id, expected) in [(server.local.cluster_id, Some(7)), (1, None)] {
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
            assert_eq!(hash.map(|hash| hash.hash), expected);
        }
        member.stop().await;
    }
}
