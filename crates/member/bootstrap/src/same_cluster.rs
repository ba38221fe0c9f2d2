//! Refuses a database and a log that belong to different clusters.
//!
//! The database has the ids of all members that its cluster ever had. If it knows none of the members that the log names up to the
//! last applied entry, the files were mixed up: another `--wal-dir`, or a copy in the wrong place. The terms of entries seldom tell,
//! because they are low and equal in most clusters.
//!
//! Upstream: none. etcd starts with such files, and serves the other cluster's keys.

use std::collections::BTreeSet;

use backend::View;
use backend::schema::members;
use prost::Message as _;
use proto::raftpb::{self, ConfChange, ConfState, EntryType};

use crate::{Dirs, Error};

/// Compares the members in the database with those of the raft snapshot, and of the log up to the last entry that was `applied`.
pub(crate) fn check(
    dirs: &Dirs,
    view: &View,
    applied: u64,
    conf_state: &ConfState,
    entries: &[raftpb::Entry],
) -> Result<(), Error> {
    let stored: Vec<u64> = members::all(view)?.into_iter().map(|member| member.id).collect();
    let known: BTreeSet<u64> = stored.iter().copied().chain(members::removed(view)?).collect();
    let mut logged: BTreeSet<u64> =
        conf_state.voters.iter().chain(&conf_state.learners).copied().collect();
    let changes = entries.iter().filter(|entry| {
        entry.index <= applied && entry.r#type == i32::from(EntryType::EntryConfChange)
    });
    // The state machine reports a conf change that cannot be decoded.
    let changes = changes.filter_map(|entry| ConfChange::decode(entry.data.clone()?).ok());
    logged.extend(changes.map(|change| change.node_id));
    if !known.is_empty() && !logged.is_empty() && known.is_disjoint(&logged) {
        let (database, log) = (dirs.db_path(), dirs.wal_path());
        return Err(Error::OtherCluster { database, log, stored, logged: Vec::from_iter(logged) });
    }
    Ok(())
}
