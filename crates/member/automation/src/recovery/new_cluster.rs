//! Whether a member may become a new cluster of one, and from what.
//!
//! Silent peers are enough here, because the old data is kept and the operator confirms the plan. They may have been restored too, or may
//! come back. So the [first start](super::Starter) asks them again.

use machine::Member;

use super::{
    Address, BackupEnd, Data, REVISION_BUMP, Refusal, Step, addresses, cluster_of, share_url,
};
use crate::join::Peer;

/// The backups of the data's cluster.
#[derive(Debug, Clone, Copy)]
pub struct Backups {
    /// Their last entry.
    pub end: BackupEnd,
    /// Whether the store has a later cluster, which the operator has not chosen to discard.
    pub are_replaced: bool,
}

/// The source of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// The member's data, which has all writes of the backups.
    Data,
    /// The backups, which have more.
    Backups,
}

/// Refuses a new cluster while any other member runs with data. That member may have a quorum or later writes, and clients would still
/// reach it. `data` only improves the advice.
pub fn check_alone(peers: &[Peer], data: Option<&Data>) -> Result<(), Refusal> {
    let mut running = Vec::new();
    let mut in_own_cluster = Vec::new();
    for peer in peers {
        let Some((id, members)) = cluster_of(peer) else { continue };
        running.push(peer);
        if data.is_some_and(|data| data.belongs_to(id, members)) {
            in_own_cluster.push(&peer.name);
        }
    }
    let Some(first) = running.first() else { return Ok(()) };
    let peer = first.urls.join(",");
    let are_all_own = in_own_cluster.len() == running.len();
    let mut names = Vec::from_iter(running.iter().map(|peer| peer.name.as_str()));
    names.dedup();
    let running = names.join(", ");

    let Some(data) = data else { return Err(Refusal::PeersRun { running, peer }) };
    if !in_own_cluster.is_empty()
        && data.has_quorum_with(|member| in_own_cluster.contains(&&member.name))
    {
        let steps = vec![if data.is_intact { Step::Start } else { Step::Reset(peer) }];
        return Err(Refusal::QuorumNotLost { running, steps });
    }
    Err(match are_all_own {
        true => Refusal::OwnClusterRuns { running },
        false => Refusal::OtherClusterRuns { running, peer },
    })
}

/// Chooses the source that has every acknowledged write of the other.
pub fn choose(data: &Data, backups: Option<Backups>) -> Result<Choice, Refusal> {
    match backups {
        Some(backups) if backups.are_replaced => Err(Refusal::Replaced),
        Some(backups) if backups.end.has_more_than(data.last_index) => Ok(Choice::Backups),
        Some(_) | None => Ok(Choice::Data),
    }
}

/// Refuses to replace data that has writes after the end of the backups, which is at `revision`. `end` is known if they are of the data's
/// cluster. `flags` select that point explicitly.
///
/// If the backups end at revision 700, data at 720 has such writes. Data at 1,000,000,700 has none: an earlier run has restored it.
pub fn check_restore_of_latest(
    data: &Data,
    peer_urls: &[String],
    (revision, end): (i64, Option<BackupEnd>),
    flags: String,
) -> Result<(), Refusal> {
    let lead = data.end.revision.saturating_sub(revision);
    if lead < 0
        || lead % REVISION_BUMP == 0
        || end.is_some_and(|end| end.has_more_than(data.last_index))
    {
        return Ok(());
    }
    let keep = if data.is_whole_cluster(peer_urls) { Step::Start } else { Step::Recover };
    Err(Refusal::DataIsLater { flags, keep })
}

/// Returns the other members of the cluster that this member has belonged to, from its data and its `--initial-cluster`. Either can be out
/// of date. A member with its name at another URL counts too: it may be the machine that this one replaces.
///
/// `in_backup` are the members in a restored backup. They count only if this member is among them, so a rehearsal has no former peers.
#[must_use]
pub fn former_peers(
    peer_urls: &[String],
    data: Option<&Data>,
    initial_cluster: &[Address],
    in_backup: &[Address],
) -> Vec<Address> {
    let mut all = Vec::new();
    if let Some(data) = data {
        // A restore without flags has given the member itself the default URL, which leads to this machine.
        let is_itself = |member: &&Member| {
            Some(member.id) == data.member_id && member.peer_urls == ["http://localhost:2380"]
        };
        let members =
            Vec::from_iter(data.members.iter().filter(|member| !is_itself(member)).cloned());
        all.extend(addresses(&members));
        all.extend(data.recovered.iter().flat_map(|record| record.former_peers.clone()));
    }
    all.extend_from_slice(initial_cluster);
    if in_backup.iter().any(|(_, urls)| share_url(urls, peer_urls)) {
        all.extend_from_slice(in_backup);
    }

    let mut seen = peer_urls.to_vec();
    let mut others = Vec::new();
    for (name, urls) in all {
        if !urls.iter().all(|url| seen.contains(url)) {
            seen.extend(urls.iter().cloned());
            others.push((name, urls));
        }
    }
    others
}

/// Returns whether a peer runs in a cluster that lacks this member. A backup that has it is then from before its removal, and restoring that on
/// its retired machine replaces no cluster.
#[must_use]
pub fn is_retired(peer_urls: &[String], peers: &[Peer]) -> bool {
    let mut lists = peers.iter().filter_map(cluster_of);
    lists.any(|(_, members)| members.iter().all(|member| !share_url(&member.peer_urls, peer_urls)))
}

/// Returns the steps on each other machine, after the start of the new cluster at these peer URLs.
///
/// A machine without data needs them too. Its program and its settings are unknown here, and could bootstrap an empty cluster.
#[must_use]
pub fn steps_on_other_machines(peer_urls: &[String]) -> Vec<Step> {
    vec![Step::Stop, Step::Reset(peer_urls.join(",")), Step::Start]
}
