//! The checks at a member's start: whether it may bootstrap after a reset, and whether it may serve after a recovery.

use backend::OwnFile;
use ids::ClusterId;
use machine::Member;

use super::{Address, Recovered, addresses, former_peers, is_quorum, share_url};
use crate::join::{Peer, Reply};

/// The file that a reset leaves in place of the member's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Guard {
    /// `member/JOIN`: the member adds itself.
    Join,
    /// `member/RESET`: the operator adds it.
    AddByHand,
}

impl Guard {
    /// Returns its file.
    #[must_use]
    pub fn file(self) -> OwnFile {
        match self {
            Self::Join => OwnFile::Join,
            Self::AddByHand => OwnFile::Reset,
        }
    }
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
    /// Whether its cluster has had a write through the v2 API, which does not raise the revision.
    pub has_v2_writes: bool,
    /// Its advertised peer URLs.
    pub peer_urls: &'a [String],
    /// The members of its cluster.
    pub members: &'a [Member],
    /// Its `--initial-cluster`.
    pub initial_cluster: &'a [Address],
    /// The record in its data directory.
    pub recovered: Option<&'a Recovered>,
}

/// A recovered cluster that has replaced the member's, or a sibling of the member's: see [`Starter::check`].
///
/// A member that gives way to one records that, and refuses all later starts. Otherwise it would take over when the rival next restarts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a separate cluster {id} runs on {name} at revision {revision}, and this member is at revision {own_revision}. After a recovery or a \
     restore, which adds a billion to the revision, only one cluster may serve. If that cluster has the right data, stop this member's \
     service, and run `etcdutl reset --peer {peer}`. If this member has the right data, stop that cluster, delete member/SUPERSEDED in \
     this member's data directory, and start this member again"
)]
pub struct Rival {
    /// Its ID.
    pub id: ClusterId,
    /// The name of its first member, which has the record.
    pub name: String,
    /// The peer URLs of that member.
    pub peer: String,
    /// Its revision.
    pub revision: i64,
    /// The member's revision.
    pub own_revision: i64,
    /// Whether it is starting too, and is the one that gives way. The member then asks again, since the rival may not have seen it.
    pub gives_way: bool,
}

impl Starter<'_> {
    /// Returns the members to ask: the other members, and those that the cluster has had or is meant to have.
    #[must_use]
    pub fn peers_to_ask(&self) -> Vec<Address> {
        let mut listed = addresses(self.members);
        if let Some(record) = self.recovered.filter(|record| record.is_open(self.members)) {
            listed.extend_from_slice(&record.former_peers);
        }
        let voters = self.members.iter().filter(|member| !member.is_learner);
        if voters.count() < self.initial_cluster.len() {
            listed.extend_from_slice(self.initial_cluster);
        }
        former_peers(self.peer_urls, None, &listed, &[])
    }

    /// Looks for a rival in their responses. Only a peer with a record can be one.
    ///
    /// 1. A cluster gives way to the one that has replaced it, and never the reverse.
    /// 2. Of two siblings, which were recovered or restored side by side, the first to serve goes on.
    /// 3. A recovered cluster that [is in use](Recovered::is_in_use) gives way to no other.
    ///
    /// Example: `a` and `b` were each restored, and `a` starts first. `b` finds it, and stops. Had `b` served and taken a write while `a`
    /// was off, both would serve, and the operator would have to choose.
    pub fn check(&self, peers: &[Peer]) -> Result<(), Rival> {
        if self.is_served_without_it(peers) {
            return Ok(());
        }
        let (own, others): (Vec<_>, Vec<_>) =
            peers.iter().filter_map(Founder::at).partition(|founder| founder.id == self.cluster_id);
        // A member that has joined a recovered cluster has no record of its own.
        let record = self.recovered.or(own.first().map(|founder| founder.record));
        let record = record.filter(|record| record.is_open(self.members));
        if let Some(record) = record
            && (self.has_v2_writes || record.is_in_use(self.revision, self.members))
        {
            return Ok(());
        }
        let rivals = others.iter().filter_map(|other| self.compare(record, other));
        rivals.min_by_key(|rival| rival.gives_way).map_or(Ok(()), Err)
    }

    /// Returns whether a majority of its own cluster serves. Stopping this member would then change nothing.
    #[must_use]
    pub fn is_served_without_it(&self, peers: &[Peer]) -> bool {
        let is_own = |peer: &Peer| running_at(peer).is_some_and(|(id, _)| id == self.cluster_id);
        is_quorum(self.members, |member| {
            peers.iter().any(|peer| is_own(peer) && serves(peer) && is(peer, member))
        })
    }

    /// Applies the first two rules to one other cluster. `own` is the open record of this member's cluster.
    fn compare(&self, own: Option<&Recovered>, other: &Founder<'_>) -> Option<Rival> {
        let theirs = other.record;
        let is_open = theirs.is_open(other.members);
        let is_named = is_open && theirs.names(self.peer_urls);
        let is_replaced = theirs.replaces(self.cluster_id);
        let is_rival = match own {
            // The machines of the former peers may be reused once the new cluster is whole. But a cluster with the replaced ID, which
            // still lists the recovered member, is the old one for ever.
            // A member that is past the other's first revision has been recovered too, so its data is not the old data.
            None => {
                (is_named && (is_replaced || self.revision < theirs.first_revision))
                    || (is_replaced && self.members.iter().any(|member| is(other.peer, member)))
            }
            Some(own) => {
                is_open && !own.replaces(other.id) && (is_named || own.names(&other.peer.urls))
            }
        };
        // Of siblings that start together, the one with the higher revision goes first.
        let gives_way = own.is_some()
            && !is_replaced
            && !serves(other.peer)
            && !theirs.is_in_use(other.revision, other.members)
            && (other.revision, other.id) < (self.revision, self.cluster_id);
        is_rival.then(|| Rival {
            id: ClusterId(other.id),
            name: other.peer.name.clone(),
            peer: other.peer.urls.join(","),
            revision: other.revision,
            own_revision: self.revision,
            gives_way,
        })
    }
}

/// A peer with a record: the first member of a recovered cluster.
struct Founder<'a> {
    peer: &'a Peer,
    id: u64,
    members: &'a [Member],
    revision: i64,
    record: &'a Recovered,
}

impl<'a> Founder<'a> {
    fn at(peer: &'a Peer) -> Option<Self> {
        let (id, members) = running_at(peer)?;
        let status = peer.status.as_ref()?;
        let record = status.recovered.as_deref()?;
        Some(Self { peer, id, members, revision: status.applied?.1, record })
    }
}

/// Returns the cluster in which a member runs at the peer's URL. It may have another name than the one that was there before.
fn running_at(peer: &Peer) -> Option<(u64, &[Member])> {
    let Reply::Running { cluster_id, members } = &peer.reply else { return None };
    members.iter().any(|member| is(peer, member)).then_some((*cluster_id, members))
}

/// etcd and earlier releases do not tell that they are starting.
fn serves(peer: &Peer) -> bool {
    peer.status.as_ref().is_none_or(|status| !status.is_starting)
}

fn is(peer: &Peer, member: &Member) -> bool {
    peer.name == member.name || share_url(&peer.urls, &member.peer_urls)
}
