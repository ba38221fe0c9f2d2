//! `--force-new-cluster`: turns a member into a one-member cluster when the other members are lost for good.
//!
//! Entries that may not be committed are discarded, since the other members may have committed different ones. Then conf changes
//! that remove the other members are appended, and the whole log counts as committed: the member that is left is a quorum. The
//! member and the cluster keep their ids. So a member that was removed is refused: its id can never be a member's again.
//!
//! Upstream: `restartAsStandaloneNode`, `createConfigChangeEnts` in `server/etcdserver/raft.go` (3.5.30).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use machine::{ConfChangeContext, Member};
use prost::Message as _;
use proto::raftpb::{self, ConfChange, ConfChangeType, EntryType};
use wal::{Batch, Unrepaired};

use crate::Error;

/// Peer URL of a member that is missing in its own log: etcd's placeholder, which the operator should update.
const PLACEHOLDER_PEER_URL: &str = "http://localhost:2380";
/// Its peer URL until the other members are removed: one of them may have the placeholder, and two members cannot share a URL.
const INTERIM_PEER_URL: &str = "http://force-new-cluster.invalid:2380";

/// Changes that `--force-new-cluster` made to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forced {
    /// Commit index before the change.
    pub commit_before: u64,
    /// Commit index after the change.
    pub commit_index: u64,
    /// Number of entries that were discarded, because they may not have been committed.
    pub discarded: usize,
    /// False if the member was alone already. Otherwise the others may have committed entries that it lacks.
    pub has_changed_members: bool,
}

/// Changes the log to that of a one-member cluster, in memory, and stages the records; the caller syncs them. `entries` and
/// `hard_state` are the log after `snapshot`; `applied` is the last entry applied to the database.
pub(crate) fn rewrite_log(
    wal: &mut Unrepaired,
    own: u64,
    snapshot: &raftpb::SnapshotMetadata,
    entries: &mut Vec<raftpb::Entry>,
    hard_state: &mut raftpb::HardState,
    applied: u64,
) -> Result<Forced, Error> {
    let commit_before = hard_state.commit;
    // The log does not store every new commit index at once, so the database may be ahead of it.
    let commit = commit_before.max(applied);
    let (members, known) = committed(own, &snapshot.conf_state, entries, commit)?;
    let discarded = entries.len() - known;
    entries.truncate(known);

    let last = entries.last().map_or(snapshot.index, |entry| entry.index);
    let changes = members.changes_to_keep_only(own);
    let appended: Vec<raftpb::Entry> = (last + 1..)
        .zip(changes)
        .map(|(index, change)| raftpb::Entry {
            r#type: EntryType::EntryConfChange.into(),
            term: hard_state.term,
            index,
            data: Some(Bytes::from(change.encode_to_vec())),
        })
        .collect();
    hard_state.commit = last + appended.len() as u64;
    // A single write for entries and commit index: after a crash, the log is either that of a one-member cluster or unchanged.
    wal.stage(&Batch { entries: &appended, hard_state: Some(*hard_state) });
    let has_changed_members = !appended.is_empty();
    entries.extend(appended);
    Ok(Forced { commit_before, commit_index: hard_state.commit, discarded, has_changed_members })
}

/// Returns how many of a member's entries are certainly committed, and the members after them. `conf_state` is that before the entries,
/// and `commit` the highest commit index known.
///
/// Entries that the only voter wrote are committed, even above its commit index. Differs from etcd, which discards such entries if its
/// database does not have them yet, although it has acknowledged them.
pub(crate) fn committed(
    own: u64,
    conf_state: &raftpb::ConfState,
    entries: &[raftpb::Entry],
    commit: u64,
) -> Result<(Members, usize), Error> {
    let mut members = Members::of(conf_state);
    for (count, entry) in entries.iter().enumerate() {
        if entry.index > commit && !members.is_only_voter(own) {
            return Ok((members, count));
        }
        members.apply_conf_change(entry)?;
    }
    Ok((members, entries.len()))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemberKind {
    Voter,
    Learner,
}

/// The members according to the conf changes in the log. May contain members that the state machine refused to add; it will
/// refuse their removal too.
pub(crate) struct Members {
    current: BTreeMap<u64, MemberKind>,
    removed: BTreeSet<u64>,
}

impl Members {
    fn of(conf_state: &raftpb::ConfState) -> Self {
        let voters = conf_state.voters.iter().map(|id| (*id, MemberKind::Voter));
        let learners = conf_state.learners.iter().map(|id| (*id, MemberKind::Learner));
        Self { current: voters.chain(learners).collect(), removed: BTreeSet::new() }
    }

    /// Whether a conf change removed this member, even if a later one tried to add it again.
    pub(crate) fn was_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    fn apply_conf_change(&mut self, entry: &raftpb::Entry) -> Result<(), Error> {
        if entry.r#type != i32::from(EntryType::EntryConfChange) {
            return Ok(());
        }
        let data = entry.data.clone().unwrap_or_default();
        let change = ConfChange::decode(data)
            .map_err(|error| Error::ConfChange { index: entry.index, why: error.to_string() })?;
        match change.r#type() {
            ConfChangeType::ConfChangeAddNode => {
                self.current.insert(change.node_id, MemberKind::Voter);
            }
            ConfChangeType::ConfChangeAddLearnerNode => {
                self.current.insert(change.node_id, MemberKind::Learner);
            }
            // The state machine refuses this.
            ConfChangeType::ConfChangeRemoveNode if self.is_only_voter(change.node_id) => {}
            ConfChangeType::ConfChangeRemoveNode => {
                if self.current.remove(&change.node_id).is_some() {
                    self.removed.insert(change.node_id);
                }
            }
            ConfChangeType::ConfChangeUpdateNode => {}
        }
        Ok(())
    }

    pub(crate) fn is_only_member(&self, id: u64) -> bool {
        self.current.keys().eq([&id])
    }

    pub(crate) fn is_only_voter(&self, id: u64) -> bool {
        let mut voters = self.current.iter().filter(|(_, kind)| **kind == MemberKind::Voter);
        voters.next().is_some_and(|(voter, _)| *voter == id) && voters.next().is_none()
    }

    /// Returns the conf changes that make this member the only one, and a voter. The change that makes it a voter comes first, so
    /// that the cluster always has a voter.
    fn changes_to_keep_only(&self, own: u64) -> Vec<ConfChange> {
        let mut changes = Vec::new();
        let change = |kind: ConfChangeType, member: Member, is_promote| ConfChange {
            r#type: kind.into(),
            node_id: own,
            context: Some(Bytes::from(ConfChangeContext { member, is_promote }.encode())),
            ..ConfChange::default()
        };
        let add =
            |member, is_promote| change(ConfChangeType::ConfChangeAddNode, member, is_promote);
        let at =
            |url: &str| Member { id: own, peer_urls: vec![url.to_owned()], ..Member::default() };
        let mut update = None;
        match self.current.get(&own) {
            Some(MemberKind::Voter) => {}
            Some(MemberKind::Learner) => {
                changes.push(add(Member { id: own, ..Member::default() }, true))
            }
            None if self.current.is_empty() => changes.push(add(at(PLACEHOLDER_PEER_URL), false)),
            None => {
                changes.push(add(at(INTERIM_PEER_URL), false));
                let kind = ConfChangeType::ConfChangeUpdateNode;
                update = Some(change(kind, at(PLACEHOLDER_PEER_URL), false));
            }
        }
        changes.extend(self.current.keys().filter(|id| **id != own).map(|&node_id| ConfChange {
            r#type: ConfChangeType::ConfChangeRemoveNode.into(),
            node_id,
            ..ConfChange::default()
        }));
        changes.extend(update);
        changes
    }
}

#[cfg(test)]
mod tests;
