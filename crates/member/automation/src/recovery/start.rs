//! The checks at a member's start: whether it may bootstrap after a reset, and whether it may serve after a recovery.

use std::collections::{BTreeMap, BTreeSet};

use ids::ClusterId;
use machine::Member;

use super::{
    Address, REVISION_BUMP, Recovered, addresses, cluster_of, former_peers, is_quorum, share_url,
};
use crate::join::{Peer, Reply};

/// The file that a reset leaves in place of the member's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Guard {
    /// `member/JOIN`: the member adds itself.
    Join,
    /// `member/RESET`: the operator adds it.
    AddByHand,
}

/// How a member without data starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstStart {
    /// As its settings say. Only this can bootstrap a cluster.
    AsConfigured,
    /// As with `--auto-join`, at the members that the guard lists.
    AutoJoin,
    /// As with `--initial-cluster-state=existing`.
    AsAdded,
}

/// Decides how a member without data starts. After a reset, its settings may still say `--initial-cluster-state=new`.
#[must_use]
pub fn first_start(guard: Option<Guard>, has_auto_join: bool) -> FirstStart {
    match guard {
        None => FirstStart::AsConfigured,
        Some(Guard::AddByHand) if !has_auto_join => FirstStart::AsAdded,
        Some(Guard::AddByHand | Guard::Join) => FirstStart::AutoJoin,
    }
}

/// A member whose cluster has a quorum, and which is about to serve clients.
///
/// It responds to peers already, with [`is_starting`](crate::MemberStatus::is_starting). So of two members that start together, at least one
/// sees the other.
#[derive(Debug, Clone, Copy)]
pub struct Starter<'a> {
    /// Its cluster.
    pub cluster_id: u64,
    /// Its revision.
    pub revision: i64,
    /// Its advertised peer URLs.
    pub peer_urls: &'a [String],
    /// The members of its cluster.
    pub members: &'a [Member],
    /// Its `--initial-cluster`.
    pub initial_cluster: &'a [Address],
    /// The record in its data directory.
    pub recovered: Option<&'a Recovered>,
}

/// A cluster with a quorum that has replaced the member's, or that the member's has replaced.
///
/// A member that gives way to one records that, and refuses all later starts. Otherwise it would take over when the rival next restarts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a separate cluster {id} runs on {names}{}, and this member is at revision {own_revision}. After a recovery or a restore, which adds a \
     billion to the revision, only one cluster may serve. If that cluster has the right data, stop this member's service, and run `etcdutl \
     reset --peer {peer}`. Otherwise stop {names}, delete member/SUPERSEDED in this member's data directory, and start it again",
    revision.map(|revision| format!(" at revision {revision}")).unwrap_or_default()
)]
pub struct Rival {
    /// Its ID.
    pub id: ClusterId,
    /// The names of its members that have responded.
    pub names: String,
    /// The peer URLs of one of them.
    pub peer: String,
    /// Its revision. etcd does not tell.
    pub revision: Option<i64>,
    /// The member's revision.
    pub own_revision: i64,
    /// Whether it is starting too, and is the one that gives way. The member then asks again, since the rival may not have seen it.
    pub gives_way: bool,
}

impl Starter<'_> {
    /// Returns the members to ask: the other members, and those that the cluster has had or is meant to have.
    #[must_use]
    pub fn peers_to_ask(&self) -> Vec<Address> {
        let mut listed = [&addresses(self.members), self.former_peers()].concat();
        if self.voters() < self.initial_cluster.len() {
            listed.extend_from_slice(self.initial_cluster);
        }
        former_peers(self.peer_urls, None, &listed, &[])
    }

    /// Looks for a rival in their responses. Silent peers do not count, so a new cluster starts while the old machines are off.
    ///
    /// Example: `a`, `b` and `c` were each restored, and are started in that order. `a` serves. `b` and `c` each find it, and stop. Had `b`
    /// kept its old data instead, it would wait for a quorum, and would check when `c` gives it one.
    pub fn check(&self, peers: &[Peer]) -> Result<(), Rival> {
        if self.is_served_without_it(peers) {
            return Ok(());
        }
        let mut clusters: BTreeMap<u64, Vec<&Peer>> = BTreeMap::new();
        for peer in peers {
            if let Some((id, _)) = running_at(peer).filter(|(id, _)| *id != self.cluster_id) {
                clusters.entry(id).or_default().push(peer);
            }
        }
        let mut rivals = Vec::new();
        for (id, running) in clusters {
            // A former peer that has lost its data may have bootstrapped an empty cluster, which is at revision 1.
            let is_empty = running.iter().all(|peer| revision_of(peer) == Some(1));
            let is_related = running.iter().any(|peer| self.is_related(peer));
            if is_related && has_quorum(&running) && !(is_empty && self.has_recovered_data()) {
                rivals.push(self.describe(id, &running));
            }
        }
        rivals.into_iter().min_by_key(|rival| rival.gives_way).map_or(Ok(()), Err)
    }

    /// Returns whether a majority of its own cluster serves. Stopping this member would then change nothing.
    #[must_use]
    pub fn is_served_without_it(&self, peers: &[Peer]) -> bool {
        let is_own = |peer: &Peer| running_at(peer).is_some_and(|(id, _)| id == self.cluster_id);
        is_quorum(self.members, |member| {
            peers.iter().any(|peer| is_own(peer) && serves(peer) && is(peer, member))
        })
    }

    /// The former peers count until the cluster has three voters, or as many as before. Their machines may then be given to another cluster.
    fn former_peers(&self) -> &[Address] {
        let former = self.recovered.map_or(&[][..], |record| &record.former_peers);
        let names = BTreeSet::from_iter(former.iter().map(|(name, _)| name));
        if self.voters() > names.len().min(2) { &[] } else { former }
    }

    fn has_recovered_data(&self) -> bool {
        self.recovered.is_some_and(|record| record.source.revision > 1)
    }

    fn voters(&self) -> usize {
        self.members.iter().filter(|member| !member.is_learner).count()
    }

    /// Returns whether the record of one of the two members names the other.
    ///
    /// A former peer's machine may also have gone to an unrelated cluster. So it counts only in the old cluster, which has this member's name
    /// or the recorded ID, or in one that a recovery could have made.
    fn is_related(&self, peer: &Peer) -> bool {
        let mut theirs = record_of(peer).into_iter().flat_map(|record| &record.former_peers);
        if theirs.any(|(_, urls)| share_url(urls, self.peer_urls)) {
            return true;
        }
        let Some((id, members)) = cluster_of(peer) else { return false };
        let own = self.members.iter().find(|member| share_url(&member.peer_urls, self.peer_urls));
        let is_old = self.recovered.is_some_and(|record| record.source.cluster_id == Some(id))
            || own.is_some_and(|own| {
                members.iter().any(|member| {
                    member.name == own.name || share_url(&member.peer_urls, self.peer_urls)
                })
            });
        let is_recovered = members.len() == 1
            || record_of(peer).is_some()
            || revision_of(peer) >= Some(REVISION_BUMP);
        let mut former = self.former_peers().iter();
        (is_old || is_recovered)
            && former.any(|(name, urls)| *name == peer.name && share_url(urls, &peer.urls))
    }

    /// Ranks two clusters that start together. The one with the higher revision goes first: it was made later, or has had writes.
    fn describe(&self, id: u64, running: &[&Peer]) -> Rival {
        let revision = running.iter().filter_map(|peer| revision_of(peer)).max();
        let is_starting = !running.iter().any(|peer| serves(peer));
        Rival {
            id: ClusterId(id),
            names: Vec::from_iter(running.iter().map(|peer| peer.name.as_str())).join(", "),
            peer: running.first().map(|peer| peer.urls.join(",")).unwrap_or_default(),
            revision,
            own_revision: self.revision,
            gives_way: is_starting && (revision, id) < (Some(self.revision), self.cluster_id),
        }
    }
}

fn revision_of(peer: &Peer) -> Option<i64> {
    Some(peer.status.as_ref()?.applied?.1)
}

/// Returns the cluster in which a member runs at the peer's URL. It may have another name than the one that was there before.
fn running_at(peer: &Peer) -> Option<(u64, &[Member])> {
    let Reply::Running { cluster_id, members } = &peer.reply else { return None };
    members.iter().any(|member| is(peer, member)).then_some((*cluster_id, members))
}

fn record_of(peer: &Peer) -> Option<&Recovered> {
    peer.status.as_ref()?.recovered.as_deref()
}

/// etcd and earlier releases do not tell that they are starting.
fn serves(peer: &Peer) -> bool {
    peer.status.as_ref().is_none_or(|status| !status.is_starting)
}

fn is(peer: &Peer, member: &Member) -> bool {
    peer.name == member.name || share_url(&peer.urls, &member.peer_urls)
}

/// Returns whether one of these members of a cluster is connected to a majority. Those that do not tell, like etcd's, count as connected to
/// each other.
fn has_quorum(running: &[&Peer]) -> bool {
    running.iter().any(|peer| {
        let Some((_, members)) = running_at(peer) else { return false };
        match peer.status.as_ref().filter(|status| !status.connected_members.is_empty()) {
            Some(status) => {
                is_quorum(members, |member| status.connected_members.contains(&member.id))
            }
            None => is_quorum(members, |member| running.iter().any(|other| is(other, member))),
        }
    })
}
