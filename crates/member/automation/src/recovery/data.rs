//! The facts about a member's data, and the comparisons of two histories.
//!
//! A raft log may end with entries that were never committed, and that a later leader has replaced. Neither their indexes nor their
//! revisions count against a history with a higher term.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use machine::Member;
use serde::{Deserialize, Serialize};

use super::{Address, is_quorum, share_url};
use crate::origin;

/// The least number that a new cluster adds to its revision by default.
pub const REVISION_BUMP: i64 = 1_000_000_000;

/// The content of a data directory, with the writes that are only in its WAL.
#[derive(Debug, Clone, Default)]
pub struct Data {
    /// The name in the member's settings.
    pub name: String,
    /// The member's ID. Only the WAL has it.
    pub member_id: Option<u64>,
    /// The members of its cluster.
    pub members: Vec<Member>,
    /// Whether all its files could be read.
    pub is_intact: bool,
    /// Whether its cluster has told the member that it was removed.
    pub is_removed: bool,
    /// Whether it has data of the v2 API, which the revision does not count.
    pub has_v2_content: bool,
    /// The index of its last entry.
    pub last_index: u64,
    /// The state after that entry.
    pub end: Source,
    /// The record of the recovery or restore that has created it.
    pub recovered: Option<Recovered>,
    /// The record by which its peers admit or refuse it.
    pub origin: origin::Record,
}

/// A state of a cluster, from which a new one can be made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    /// The cluster. A snapshot file does not tell.
    pub cluster_id: Option<u64>,
    /// The term of the last entry.
    pub term: Option<u64>,
    /// The revision after that entry.
    pub revision: i64,
    /// The revision after the last entry that is known to be committed.
    pub committed_revision: i64,
}

/// The file `member/RECOVERED`, with which a recovery or a restore in place marks the first member of a new cluster. Peers get it in the
/// member's status: add fields, and never change one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovered {
    /// The other members of the cluster that the new one replaces. They are deleted when the new one is whole.
    pub former_peers: Vec<Address>,
    /// The clusters that the member's earlier data has belonged to. Empty if they are unknown, as on a new machine, or in a record of 0.5.0.
    pub replaced: Vec<u64>,
    /// The state that the new cluster was made from.
    pub source: Source,
    /// The revision at which it began.
    pub first_revision: i64,
}

impl Recovered {
    /// Creates the record of a cluster that takes the place of the data `old`.
    #[must_use]
    pub fn new(
        old: Option<&Data>,
        former_peers: Vec<Address>,
        source: Source,
        first_revision: i64,
    ) -> Self {
        let mut replaced = Vec::from_iter(old.and_then(|data| data.end.cluster_id));
        // After a repeated recovery, the former peers may still have the cluster that the first one has replaced.
        if let Some(earlier) = old.and_then(|data| data.recovered.as_ref()) {
            if earlier.replaced.is_empty() && !earlier.former_peers.is_empty() {
                replaced.clear();
            } else {
                replaced.extend(earlier.replaced.iter().copied().chain(earlier.source.cluster_id));
            }
        }
        Self { former_peers, replaced, source, first_revision }
    }

    /// Returns whether the cluster with these members is not whole yet. It is whole with as many voters as before. The
    /// machines of the former peers may then be given to other clusters.
    #[must_use]
    pub fn is_open(&self, members: &[Member]) -> bool {
        let names = BTreeSet::from_iter(self.former_peers.iter().map(|(name, _)| name));
        let voters = members.iter().filter(|member| !member.is_learner && !member.name.is_empty());
        !names.is_empty() && voters.count() <= names.len()
    }

    /// Returns whether the cluster has something to lose: a write of its own, or a member that has joined it.
    #[must_use]
    pub fn is_in_use(&self, revision: i64, members: &[Member]) -> bool {
        revision > self.first_revision || members.len() > 1
    }

    /// Returns whether the new cluster is known to replace this one.
    pub(super) fn replaces(&self, cluster_id: u64) -> bool {
        self.source.cluster_id == Some(cluster_id) || self.replaced.contains(&cluster_id)
    }

    /// Returns whether a former peer has one of these URLs.
    pub(super) fn names(&self, peer_urls: &[String]) -> bool {
        self.former_peers.iter().any(|(_, urls)| share_url(urls, peer_urls))
    }
}

/// The last entry in the backups of a member's cluster. Backups have only committed entries.
#[derive(Debug, Clone, Copy)]
pub struct BackupEnd {
    /// Its index.
    pub index: u64,
    /// Its term, or 0 if that is unknown.
    pub term: u64,
    /// The term of the data's entry at this index, if that entry is not known to be committed.
    pub uncommitted_term: Option<u64>,
}

impl BackupEnd {
    /// Returns whether the backups have entries that data with this last index lacks. They then have all its committed ones too.
    ///
    /// Example: a leader is cut off after entry 500, and appends the entries 501 to 560 in term 2. The others commit and upload 501 to
    /// 520 in term 3. The backups have more, although they end earlier.
    #[must_use]
    pub fn has_more_than(self, last_index: u64) -> bool {
        let is_replaced =
            self.term != 0 && self.uncommitted_term.is_some_and(|own| own != self.term);
        self.index > last_index || is_replaced
    }
}

impl Source {
    /// Returns whether this state may have acknowledged writes that `other` lacks, or `None` if the two cannot be compared.
    pub(super) fn has_writes_beyond(self, other: Self) -> Option<bool> {
        if self.cluster_id? != other.cluster_id? {
            return None;
        }
        Some(match self.term?.cmp(&other.term?) {
            // A leader has all entries that were committed in earlier terms.
            Ordering::Less => false,
            Ordering::Equal => self.revision > other.revision,
            Ordering::Greater => self.revision > other.committed_revision,
        })
    }
}

impl Data {
    /// Returns the member whose WAL this is.
    #[must_use]
    pub fn own_member(&self) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.id) == self.member_id)
    }

    /// Returns whether a running cluster is the one of this data: it has the same ID, and lists this member as one that has run.
    ///
    /// The ID alone is not enough, because empty members that bootstrap again with their old settings get the old one. Their list lacks
    /// this member, or the client URLs that it has published at its first start. For a removed member, which no list has, the ID decides.
    pub(super) fn belongs_to(&self, cluster_id: u64, members: &[Member]) -> bool {
        if self.is_removed {
            return self.end.cluster_id == Some(cluster_id);
        }
        let by_name = self.members.iter().find(|member| member.name == self.name);
        let Some(own) = self.own_member().or(by_name) else { return false };
        self.end.cluster_id.is_none_or(|id| id == cluster_id)
            && members.iter().any(|member| member.id == own.id && !member.client_urls.is_empty())
    }

    /// Returns the state that this data stands for. A new cluster without a write of its own stands for the state that it was made from.
    pub(super) fn source(&self) -> Source {
        match &self.recovered {
            Some(recovered) if recovered.first_revision == self.end.revision => recovered.source,
            Some(_) | None => self.end,
        }
    }

    /// Returns whether this member would have a quorum together with those that are running.
    pub(super) fn has_quorum_with(&self, is_running: impl Fn(&Member) -> bool) -> bool {
        let own = self.own_member().filter(|_| self.is_intact);
        is_quorum(&self.members, |member| Some(member) == own || is_running(member))
    }

    /// Returns whether this is a cluster of one with these peer URLs.
    #[must_use]
    pub fn is_whole_cluster(&self, peer_urls: &[String]) -> bool {
        self.has_quorum_with(|_| false)
            && self.own_member().is_some_and(|member| member.peer_urls == peer_urls)
    }
}
