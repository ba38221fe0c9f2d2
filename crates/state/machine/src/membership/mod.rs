//! Cluster membership: members, ids of removed members, cluster version, and raft's configuration.
//!
//! The membership is stored twice. Both copies must be correct, so that etcd can continue with this data directory:
//!
//! - rows of the buckets `members`, `members_removed` and `cluster`, as of the consistent index;
//! - the document in the `.snap` file ([`document`]), as of the snapshot's index. etcd 3.5 starts from it and applies every log
//!   entry after it, even if the entry's effects are in the rows already.
//!
//! This module works like 3.5: it starts from the document and updates the rows. If there is no document (etcd 3.8
//! writes none), it starts from the rows.
//!
//! - `changes` validates and applies conf changes;
//! - `recorded` tells the results of conf changes whose effects are in the database already;
//! - `refused` remembers learners that this member refused to add;
//! - `conf_state` computes raft's configuration after a conf change;
//! - [`document`] encodes and decodes the document.
//!
//! Upstream: `server/etcdserver/api/membership/cluster.go` (3.5.30).

pub(crate) mod changes;
pub(crate) mod conf_state;
pub mod document;
pub(crate) mod recorded;
pub(crate) mod refused;

use std::collections::{BTreeMap, BTreeSet};

use backend::schema::members::MemberRow;
use backend::schema::{cluster, members};
use backend::{View, Writer};
use proto::raftpb::ConfState;

pub use backend::schema::cluster::Downgrade;
/// A member with its id, peer URLs and learner flag, and with its name and client URLs once it has started.
pub use backend::schema::members::MemberRow as Member;
pub use changes::{ConfChangeContext, PeerChange};
pub use recorded::learners;

use crate::Version;

/// Members, removed ids and cluster version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    version: Option<Version>,
    downgrade: Downgrade,
}

impl Membership {
    /// Reads the membership from the rows.
    pub(crate) fn load(view: &View) -> Result<Self, crate::OpenError> {
        let version =
            cluster::version(view)?.map(|text| crate::parse_cluster_version(&text)).transpose()?;
        Ok(Self {
            members: members::all(view)?.into_iter().map(|member| (member.id, member)).collect(),
            removed: members::removed(view)?.into_iter().collect(),
            version,
            downgrade: Downgrade::default(),
        })
    }

    /// Adds the downgrade from the rows, since the document does not contain it.
    pub(crate) fn with_stored_downgrade(self, view: &View) -> Result<Self, backend::Error> {
        Ok(Self { downgrade: cluster::downgrade(view)?.unwrap_or_default(), ..self })
    }

    /// Turns the members of the rows into those of an earlier raft configuration, after which the log will be applied
    /// again. The rows tell the results of its conf changes ([`recorded`]). Members that were removed later have no URLs.
    pub(crate) fn rolled_back_to(mut self, conf_state: &ConfState) -> Self {
        let ConfState { voters, learners, .. } = conf_state;
        let mut members = BTreeMap::new();
        for &id in voters.iter().chain(learners) {
            let member = self.members.remove(&id).unwrap_or(Member { id, ..Member::default() });
            members.insert(id, Member { is_learner: learners.contains(&id), ..member });
            self.removed.remove(&id);
        }
        Self { members, ..self }
    }

    /// Creates a membership of these members, to examine a planned change.
    pub fn of(members: impl IntoIterator<Item = Member>) -> Self {
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        Self { members, ..Self::default() }
    }

    /// Returns the members in the order of their ids.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns the ids of removed members, ascending. They must not be used again.
    pub fn removed(&self) -> impl ExactSizeIterator<Item = u64> {
        self.removed.iter().copied()
    }

    /// Whether the member with this id was removed.
    #[must_use]
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the cluster version; `None` until a leader has set it.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    /// Returns the downgrade. It is not `enabled` if none is in progress.
    #[must_use]
    pub fn downgrade(&self) -> &Downgrade {
        &self.downgrade
    }

    /// Returns the members in the form of the Cluster service.
    #[must_use]
    pub fn to_messages(&self) -> Vec<proto::etcdserverpb::Member> {
        self.members.values().map(to_message).collect()
    }

    /// Sets a member's name and client URLs. Returns `false` if the member is unknown.
    pub(crate) fn publish(
        &mut self,
        id: u64,
        name: String,
        client_urls: Vec<String>,
        rows: Option<&mut Writer>,
    ) -> bool {
        let Some(member) = self.members.get_mut(&id) else { return false };
        member.name = name;
        member.client_urls = client_urls;
        if let Some(writer) = rows {
            members::put(writer, member);
        }
        true
    }

    /// Sets the cluster version.
    pub(crate) fn set_version(&mut self, version: Version, rows: Option<&mut Writer>) {
        self.version = Some(version);
        if let Some(writer) = rows {
            cluster::put_version(writer, &version.to_string());
        }
    }

    /// Starts or ends a downgrade.
    pub(crate) fn set_downgrade(&mut self, downgrade: Downgrade, rows: Option<&mut Writer>) {
        if let Some(writer) = rows {
            cluster::put_downgrade(writer, &downgrade);
        }
        self.downgrade = downgrade;
    }

    /// Returns the ids of the voters.
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.members.values().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }

    /// Clears the learner flag of these voters, in memory and in the rows. Returns the ids of those whose rows had it.
    ///
    /// etcd before 3.5.22 did not update the row of a promoted learner, only the document and raft's configuration.
    ///
    /// Upstream: `SyncLearnerPromotionIfNeeded` (3.5.30).
    pub(crate) fn clear_learner_flags(
        &mut self,
        writer: &mut Writer,
        voters: &[u64],
    ) -> Result<Vec<u64>, backend::Error> {
        let mut mended = Vec::new();
        for row in members::all(&writer.view())? {
            if row.is_learner && voters.contains(&row.id) {
                mended.push(row.id);
                members::put(writer, &MemberRow { is_learner: false, ..row });
            }
        }
        for member in self.members.values_mut() {
            member.is_learner &= !voters.contains(&member.id);
        }
        Ok(mended)
    }

    /// Corrects rows that differ from these members, in the cases that etcd corrects too: deletes members that are
    /// missing in the document, and marks promoted learners as voters.
    ///
    /// Upstream: `CleanupZombieMembersIfNeeded`, `SyncLearnerPromotionIfNeeded` (3.5.26).
    pub(crate) fn repair_rows(&self, writer: &mut Writer) -> Result<(), backend::Error> {
        for row in members::all(&writer.view())? {
            match self.members.get(&row.id) {
                None => members::forget(writer, row.id),
                Some(member) if row.is_learner && !member.is_learner => {
                    members::put(writer, &MemberRow { is_learner: false, ..row });
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

fn to_message(member: &Member) -> proto::etcdserverpb::Member {
    proto::etcdserverpb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
