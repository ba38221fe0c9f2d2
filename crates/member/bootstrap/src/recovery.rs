//! Makes the database fit the WAL in directories that come from etcd's recovery tools.
//!
//! These tools write a new WAL and leave parts of the database as they were in the old cluster. etcd never compares the two, but a
//! start here does, to find files that were mixed up. So it recognises the tools' output first:
//!
//! | Tool | Recognised by | Left in the database |
//! | --- | --- | --- |
//! | `snapshot restore` of etcdctl up to 3.4 | nothing applied after the first raft snapshot | members and term of the old cluster |
//! | `backup` of etcdctl 3.3 and 3.4 | the WAL never names its own member | the applied index, although entries were renumbered |
//! | `backup` of etcdctl up to 3.2 | the same | there is no database |
//! | `backup` of etcdctl 3.5, and a copy of the database | the same, and a placeholder in the raft snapshot | members of the old cluster |
//! | etcd up to 3.4, on data of 3.5 | the cluster version | the term, which it does not update |
//!
//! All changes go to the writer only, so a start that is refused later has changed no file.
//!
//! Upstream: `clientv3/snapshot/v3_snapshot.go`, `etcdctl/ctlv2/command/backup_command.go` (3.4.16).

use backend::schema::{cluster, members, meta};
use backend::{Consistent, Writer};
use machine::Version;
use machine::membership::{Membership, document};
use prost::Message as _;
use proto::raftpb::{self, ConfChange, EntryType};

use crate::Error;
use crate::backup::PLACEHOLDER;

/// Whether the database has applied nothing since a restore. A restore adds each member with an entry of term 1, and writes a raft
/// snapshot after them.
pub(crate) fn is_just_restored(snapshot: &raftpb::Snapshot, writer: &Writer) -> bool {
    let raftpb::SnapshotMetadata { conf_state, index, term } = &snapshot.metadata;
    *term == 1 && *index == conf_state.voters.len() as u64 && *index == writer.consistent().index
}

/// Replaces the old cluster's members and term in a database that [`is_just_restored`]. Returns whether it had other members.
pub(crate) fn finish_restore(
    snapshot: &raftpb::Snapshot,
    writer: &mut Writer,
) -> Result<bool, Error> {
    let raftpb::SnapshotMetadata { conf_state, index, term } = &snapshot.metadata;
    // Only the restore of etcd 3.5 and later stores this term, and it replaces the members too. If they differ, the database is
    // from the restore of another cluster.
    if writer.consistent().term == *term {
        return Ok(false);
    }
    writer.restart_log(Consistent { index: *index, term: *term });
    membership(snapshot)?
        .map_or(Ok(false), |membership| replace_members(&membership, conf_state, writer))
}

/// Replaces the members of a database that was copied into the output of `etcdctl backup` by that output's placeholder. Returns
/// whether that changed it.
pub(crate) fn adopt_copied_database(
    snapshot: &raftpb::Snapshot,
    writer: &mut Writer,
) -> Result<bool, Error> {
    let has_placeholder = |membership: &Membership| {
        membership.members().any(|member| member.peer_urls == [PLACEHOLDER.1])
    };
    let membership = membership(snapshot)?.filter(has_placeholder);
    membership.map_or(Ok(false), |membership| {
        replace_members(&membership, &snapshot.metadata.conf_state, writer)
    })
}

fn membership(snapshot: &raftpb::Snapshot) -> Result<Option<Membership>, Error> {
    Ok(snapshot
        .data
        .as_deref()
        .filter(|data| !data.is_empty())
        .map(document::decode)
        .transpose()?)
}

fn replace_members(
    membership: &Membership,
    conf_state: &raftpb::ConfState,
    writer: &mut Writer,
) -> Result<bool, Error> {
    let view = writer.view();
    let rows = members::all(&view)?;
    // The document has no name for a member that has not started.
    let is_new = |row: &members::MemberRow| {
        membership.member(row.id).is_some_and(|new| new.peer_urls == row.peer_urls)
            && !row.is_learner
    };
    if rows.len() == membership.members().len()
        && rows.iter().all(is_new)
        && members::removed(&view)?.is_empty()
    {
        return Ok(false);
    }
    members::clear(writer)?;
    for member in membership.members() {
        members::put(writer, member);
    }
    meta::put_conf_state(writer, &conf_state.clone().into());
    writer.publish();
    Ok(true)
}

/// Whether the raft snapshot says that this member was removed.
pub(crate) fn is_removed(own: u64, snapshot: &raftpb::Snapshot) -> Result<bool, Error> {
    Ok(membership(snapshot)?.is_some_and(|membership| membership.is_removed(own)))
}

/// Whether the raft snapshot or a conf change after it names this member. `etcdctl backup` gives its copy a new member id, or
/// removes the entries with the old one.
pub(crate) fn is_named(
    own: u64,
    snapshot: &raftpb::Snapshot,
    entries: &[raftpb::Entry],
) -> Result<bool, Error> {
    let raftpb::ConfState { voters, learners, .. } = &snapshot.metadata.conf_state;
    let mut changes = entries
        .iter()
        .filter(|entry| entry.r#type == i32::from(EntryType::EntryConfChange))
        .filter_map(|entry| ConfChange::decode(entry.data.clone()?).ok());
    Ok(voters.contains(&own)
        || learners.contains(&own)
        || changes.any(|change| change.node_id == own)
        || is_removed(own, snapshot)?)
}

/// Moves the applied index of a copy from `etcdctl backup` into the range of its WAL. Returns whether that changed it.
pub(crate) fn fit_backup(
    snapshot: &raftpb::Snapshot,
    entries: &[raftpb::Entry],
    writer: &mut Writer,
) -> bool {
    let stored = writer.consistent();
    let raftpb::SnapshotMetadata { index, term, .. } = snapshot.metadata;
    let last_applied = entries.iter().take_while(|entry| entry.index <= stored.index).last();
    let fitted = last_applied.map_or(Consistent { index, term }, |entry| Consistent {
        index: entry.index,
        term: entry.term,
    });
    writer.restart_log(fitted);
    (fitted.index, fitted.term) != (stored.index, stored.term)
}

/// Whether the database's term is that of its last applied entry. etcd stores it from 3.5 on; older versions leave the row as it is.
pub(crate) fn has_current_term(writer: &Writer) -> Result<bool, Error> {
    let version = cluster::version(&writer.view())?.as_deref().and_then(Version::parse);
    let is_old = version.is_some_and(|version| version.is_decided() && !version.stores_term());
    Ok(writer.consistent().term != 0 && !is_old)
}

#[cfg(test)]
mod tests;
