//! Corruption checks: compare hashes of the members' histories, and raise the CORRUPT alarm if they differ.
//!
//! Three checks, none of which is on by default:
//! - at start (`initial_corrupt_check`): a member whose data differs from another member's does not start;
//! - at an interval (`corrupt_check_time`): the leader hashes its own data twice, and asks the other members for their hashes
//!   at the same revision;
//! - of compactions (`compact_hash_check_enabled`): the leader compares the hashes that the members computed during
//!   compactions, newest first, so no new hash is needed. The alarm names the members that differ from the majority. Without
//!   a majority, and in 3.5, it names member 0.
//!
//! Hashes are comparable only if they are of the same revision and the same compact revision. Other hashes are logged, and
//! prove nothing. Unlike in etcd, neither do those of a compacted store without keys: see [`RevisionHash::is_comparable`].
//!
//! The answers are evaluated by functions without I/O: `differing`, `suspect` and `verdict`.
//!
//! Upstream: `server/etcdserver/corrupt.go` (3.5.30).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use ids::{ClusterId, MemberId};
use mvcc::RevisionHash;
use peer::answers::PeerHash;
use peer::{Dialler, PeerClient, Question, answers};
use proto::etcdserverpb::AlarmType;

use crate::config::Config;
use crate::ops::alarms;
use crate::ops::maintenance::{MaintenanceError, hash_kv};
use crate::state::Server;

/// Why the check at start failed.
#[derive(Debug, thiserror::Error)]
pub enum InitialCheckError {
    #[error("{member_id} found data inconsistency with peers")]
    Inconsistent { member_id: MemberId },
    #[error("{member_id} failed to fetch hash ({reason})")]
    Hash { member_id: MemberId, reason: String },
}

/// Another member and its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Peer {
    id: u64,
    /// `None` if the member did not answer, or does not have the revision.
    hash: Option<PeerHash>,
}

/// Compares the content of this member's database with the other members', before this member takes part in the cluster.
///
/// Only running members give a hash. If members that start together compared theirs, one wrong database would keep them all from starting.
pub(crate) async fn check_at_start(
    config: &Config,
    parts: &::bootstrap::Member,
    dialler: &Dialler,
) -> Result<(), InitialCheckError> {
    let id = parts.member_id;
    tracing::info!(local_member_id = %id, "starting initial corruption check");
    let store = parts.machine.reader();
    let begun = Instant::now();
    let hashed = tokio::task::spawn_blocking(move || store.hash_kv(0)).await;
    let limit = limit_at_start(config.request_timeout(), begun.elapsed());
    let failed = |reason| InitialCheckError::Hash { member_id: id, reason };
    let hashed = hashed.map_err(|error| failed(error.to_string()))?;
    let own = hashed.map_err(|error| failed(error.to_string()))?.hashed;
    let known: Vec<(u64, Vec<String>)> =
        parts.machine.membership().members().map(|m| (m.id, m.peer_urls.clone())).collect();
    let members = if known.is_empty() {
        // The membership is still in the log, which is applied later. Take the members from the configuration.
        let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
        others.map(|(_, urls)| (0, urls.iter().map(ToString::to_string).collect())).collect()
    } else {
        known
    };
    let hash_client = HashClient {
        client: &PeerClient::new(dialler.clone()),
        cluster_id: parts.cluster_id,
        member_id: id,
        limit,
    };
    let peers = hash_client.peers(&members, own.revision).await;
    if differing(own, &peers) > 0 {
        return Err(InitialCheckError::Inconsistent { member_id: id });
    }
    let mut hashes = peers.iter().filter_map(|peer| peer.hash);
    if peers.is_empty() || hashes.any(|hash| hash.hash == own.hash) {
        tracing::info!(local_member_id = %id, "initial corruption checking passed; no corruption");
    } else {
        tracing::warn!(local_member_id = %id, "skipped the initial corruption check; no running member gave a comparable hash");
    }
    Ok(())
}

/// Returns how long a starting member waits for a peer's hash. The peer hashes the same data while it serves clients, so it gets three
/// times as long as this member took: with a request timeout of 7 s and 20 s for the own hash, 67 s.
///
/// The periodic check allows for the slowest disk instead. Here, a frozen peer would then delay the start by many minutes.
fn limit_at_start(request_timeout: Duration, own_hash: Duration) -> Duration {
    request_timeout + 3 * own_hash
}

/// Counts the members whose hash differs for the same compact revision.
fn differing(own: RevisionHash, peers: &[Peer]) -> usize {
    let mut differing = 0;
    for peer in peers {
        let Some(hash) = peer.hash.filter(|hash| own.is_comparable && hash.hash != own.hash) else {
            continue;
        };
        let (remote_peer_id, local, remote) =
            (MemberId(peer.id), own.compact_revision, hash.compact_revision);
        if local == remote {
            tracing::warn!(
                %remote_peer_id,
                local_member_revision = own.revision,
                local_member_hash = own.hash,
                remote_peer_hash = hash.hash,
                "found different hash values from remote peer"
            );
            differing += 1;
        } else {
            tracing::warn!(
                %remote_peer_id,
                local_member_compact_revision = local,
                remote_peer_compact_revision = remote,
                "found different compact revision values from remote peer"
            );
        }
    }
    differing
}

/// Runs the check at `corrupt_check_time` intervals, whenever this member leads. Returns only if the check is off.
pub(crate) async fn watch(server: Arc<Server>) {
    let every = server.config.corrupt_check_time;
    if every.is_zero() {
        return;
    }
    tracing::info!(interval = ?every, "enabled corruption checking");
    loop {
        tokio::time::sleep(every).await;
        if server.raft.status.is_leader()
            && let Err(reason) = check(&server).await
        {
            tracing::warn!(%reason, "failed to check hash KV");
        }
    }
}

/// Runs the check once.
pub(crate) async fn check(server: &Server) -> Result<(), MaintenanceError> {
    let before = hash_kv(&server.storage, 0).await?;
    let peers = ask(server, before.hashed.revision).await;
    server.raft.linearizable().await?;
    let after = hash_kv(&server.storage, 0).await?;
    if let Some(id) = suspect(server.local.member_id.0, &before, &after, &peers) {
        raise_corrupt_alarm(server, id).await;
    }
    let checked = peers.iter().filter(|peer| peer.hash.is_some()).count();
    tracing::info!(number_of_peers_checked = checked, "finished peer corruption check");
    Ok(())
}

/// Returns the first member whose answer contradicts the leader's data, if there is one. `before` and `after` are the
/// leader's own hashes, from before and after the others were asked for their hashes at the revision of `before`.
fn suspect(
    own_id: u64,
    before: &mvcc::HashKv,
    after: &mvcc::HashKv,
    peers: &[Peer],
) -> Option<u64> {
    let (first, second) = (before.hashed, after.hashed);
    let is_same_question =
        first.revision == second.revision && first.compact_revision == second.compact_revision;
    if is_same_question && first.is_comparable && first.hash != second.hash {
        tracing::warn!(
            revision = first.revision,
            hash_1 = first.hash,
            hash_2 = second.hash,
            "found hash mismatch"
        );
        return Some(own_id);
    }
    for Peer { id, hash } in peers {
        let Some(hash) = hash else { continue };
        let remote_peer_id = MemberId(*id);
        if hash.current_revision > after.current_revision {
            tracing::warn!(
                leader_revision = after.current_revision,
                follower_revision = hash.current_revision,
                %remote_peer_id,
                "revision from follower must be less than or equal to leader's"
            );
        } else if hash.compact_revision > second.compact_revision {
            tracing::warn!(
                leader_compact_revision = second.compact_revision,
                follower_compact_revision = hash.compact_revision,
                %remote_peer_id,
                "compact revision from follower must be less than or equal to leader's"
            );
        } else if first.is_comparable
            && hash.compact_revision == first.compact_revision
            && hash.hash != first.hash
        {
            tracing::warn!(
                compact_revision = first.compact_revision,
                leader_hash = first.hash,
                follower_hash = hash.hash,
                %remote_peer_id,
                "same compact revision then hashes must match"
            );
        } else {
            continue;
        }
        return Some(*id);
    }
    None
}

/// Runs the check of compaction hashes, whenever this member leads. Returns only if the check is off.
pub(crate) async fn watch_compactions(server: Arc<Server>) {
    let every = server.config.compact_hash_check_time;
    if !server.config.compact_hash_check_enabled || every.is_zero() {
        return;
    }
    tracing::info!(interval = ?every, "enabled compact hash checking");
    server.storage.store.want_compaction_hashes(usize::MAX);
    let mut checked = 0;
    loop {
        tokio::time::sleep(every).await;
        if server.raft.status.is_leader() {
            check_compactions(&server, &mut checked).await;
        }
    }
}

/// Compares the hashes of the compactions after revision `checked`. Sets `checked` to the newest revision on which all
/// members agree.
pub(crate) async fn check_compactions(server: &Server, checked: &mut i64) {
    let mut count = 0_usize;
    for own in server.storage.store.compaction_hashes() {
        if own.revision <= *checked || !own.is_comparable {
            continue;
        }
        let peers = ask(server, own.revision).await;
        if peers.is_empty() {
            continue;
        }
        count += 1;
        match verdict(server.local.member_id.0, own, &peers) {
            Verdict::Equal => *checked = own.revision,
            Verdict::Incomplete => {
                tracing::info!(
                    revision = own.revision,
                    "skipped revision in compaction hash check; was not able to check all peers"
                );
                continue;
            }
            Verdict::Corrupt(members) => {
                for id in members {
                    raise_corrupt_alarm(server, id).await;
                }
            }
        }
        break;
    }
    tracing::info!(number_of_hashes_checked = count, "finished compaction hash check");
}

/// Result of comparing the members' hashes of one compaction.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// All members have the same hash.
    Equal,
    /// All comparable hashes are the same, but not all members have one.
    Incomplete,
    /// These members differ from the majority; 0 if there is no majority.
    Corrupt(Vec<u64>),
}

fn verdict(own_id: u64, own: RevisionHash, peers: &[Peer]) -> Verdict {
    let mut members_by_hash = BTreeMap::from([(own.hash, vec![own_id])]);
    let mut compared = 0;
    for Peer { id, hash } in peers {
        let comparable = hash.filter(|hash| hash.compact_revision == own.compact_revision);
        let Some(hash) = comparable else {
            let reason = match hash {
                None => "no response",
                Some(_) => "the peer's CompactRevision doesn't match leader's",
            };
            tracing::warn!(remote_peer_id = %MemberId(*id), reason, "Skipped peer's hash");
            continue;
        };
        compared += 1;
        members_by_hash.entry(hash.hash).or_default().push(*id);
    }
    if members_by_hash.len() == 1 {
        return if compared == peers.len() { Verdict::Equal } else { Verdict::Incomplete };
    }
    let members = peers.len() + 1;
    let quorum = members / 2 + 1;
    let is_known = members_by_hash.values().any(|members| members.len() >= quorum);
    if !is_known {
        tracing::error!(
            revision = own.revision,
            compact_revision = own.compact_revision,
            "Detected compaction hash mismatch but cannot identify the corrupted members, so intentionally set the memberID as 0"
        );
        return Verdict::Corrupt(vec![0]);
    }
    members_by_hash.retain(|_, members| members.len() < quorum);
    tracing::error!(
        revision = own.revision,
        compact_revision = own.compact_revision,
        members = ?members_by_hash,
        "Detected compaction hash mismatch"
    );
    Verdict::Corrupt(members_by_hash.into_values().flatten().collect())
}

/// Raises the CORRUPT alarm for a member. In 3.5 the alarm names no member, so the log has to.
async fn raise_corrupt_alarm(server: &Server, member_id: u64) {
    tracing::error!(suspect = %MemberId(member_id), "raising the alarm CORRUPT");
    let member_id = if server.local.version.names_corrupt_member() { member_id } else { 0 };
    if let Err(error) = alarms::raise(&server.raft, member_id, AlarmType::Corrupt).await {
        // The next check finds it again.
        tracing::warn!(error = %error, "failed to raise an alarm");
    }
}

/// Asks all other members for their hashes at a revision.
async fn ask(server: &Server, revision: i64) -> Vec<Peer> {
    let members: Vec<_> = server.other_members().into_iter().map(|m| (m.id, m.peer_urls)).collect();
    let hash_client = HashClient {
        client: server.peers.client(),
        cluster_id: server.local.cluster_id,
        member_id: server.local.member_id,
        limit: server.config.request_timeout()
            + peer::time_to_read(server.storage.backend.view().size().in_use_bytes),
    };
    hash_client.peers(&members, revision).await
}

/// Asks the other members for their hashes.
struct HashClient<'a> {
    client: &'a PeerClient,
    cluster_id: ClusterId,
    /// This member, which is not asked.
    member_id: MemberId,
    /// Timeout for one answer.
    limit: Duration,
}

impl HashClient<'_> {
    async fn peers(&self, members: &[(u64, Vec<String>)], revision: i64) -> Vec<Peer> {
        let mut peers = Vec::new();
        for (id, urls) in members.iter().filter(|(id, _)| *id != self.member_id.0) {
            let mut hash = None;
            for url in urls {
                hash = self.hash_of(url, revision).await;
                if hash.is_some() {
                    break;
                }
            }
            peers.push(Peer { id: *id, hash });
        }
        peers
    }

    async fn hash_of(&self, url: &str, revision: i64) -> Option<PeerHash> {
        match self.client.call(url, Question::hash(self.cluster_id, revision), self.limit).await {
            // Old releases of etcd ignore the cluster ID in the request.
            Ok(response)
                if response.status == StatusCode::OK
                    && response.cluster_id() == Some(self.cluster_id) =>
            {
                match answers::hash(&response.body) {
                    None => tracing::warn!(url, "failed to unmarshal HashKV response"),
                    hash => return hash,
                }
            }
            // The member is behind, ahead, or in another cluster. The text of the response says which.
            Ok(answer) => {
                tracing::warn!(url, revision, %answer, "cannot fetch hash from remote peer")
            }
            Err(error) => tracing::warn!(url, revision, %error, "failed hash kv request"),
        }
        None
    }
}

#[cfg(test)]
mod tests;
