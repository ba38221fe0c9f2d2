//! Copies the directories of a stopped member, for a new cluster of one.
//!
//! This is the offline backup from the time of the v2 API. `etcdctl snapshot save` and [`crate::restore()`] have replaced it.
//!
//! The copy has the same entries at the same indexes, so that the database goes on fitting the log. Entries about members are
//! replaced by empty ones, and the members by a placeholder. So the copy starts with `--force-new-cluster` only, and does not get in
//! touch with the old cluster.
//!
//! Without the database, the member may run: the log is read as far as it is complete.
//!
//! Upstream: `etcdutl/etcdutl/backup_command.go` (3.5.36). Differs: leaves no partial directories.

use backend::Consistent;
use backend::schema::{members, meta};
use machine::membership::{Member, Membership, document};
use machine::{Committed, EntrySubject, entry_subject};
use proto::{raftpb, walpb};
use vfs::OpenMode;
use wal::{Batch, Wal};

use crate::saved::{FileReader, copy_database};
use crate::standalone::committed;
use crate::target::{Building, RestoreTarget, create_member};
use crate::{Dirs, RestoreError, log_metadata, wal_record};

/// Name and peer URL of the placeholder.
pub(crate) const PLACEHOLDER: (&str, &str) =
    ("etcdctl-v2-backup", "http://use-flag--force-new-cluster:2080");

/// Options for [`backup`].
#[derive(Debug, Clone)]
pub struct BackupOptions {
    /// Whether to copy the database and the requests that change it, or only the content of the v2 API.
    pub with_database: bool,
    /// Id of the placeholder. It must be new.
    pub placeholder_id: u64,
    /// Options of the log.
    pub wal: wal::Options,
}

/// Copies the directories of a member, which must be stopped if the database is to be copied. The target may have other files, but no member.
///
/// Everything is durable on return. Returns the entries that were replaced by empty ones: their indexes and subjects.
///
/// # Errors
/// [`RestoreError`]: nothing is left in the target.
pub fn backup(
    source: &Dirs,
    target: &RestoreTarget,
    options: &BackupOptions,
) -> Result<Vec<(u64, EntrySubject)>, RestoreError> {
    // The lock keeps members away from all of the directories.
    let locked = if options.with_database {
        Some(backend::open_view(&source.snap, backend::DB_FILE)?)
    } else {
        None
    };
    let applied = locked.as_ref().map_or(Ok(0), meta::consistent_index)?;
    create_member(target, |dirs| copy(source, dirs, options, applied))
}

fn copy(
    source: &Dirs,
    dirs: &Building,
    options: &BackupOptions,
    applied: u64,
) -> Result<Vec<(u64, EntrySubject)>, RestoreError> {
    let placeholder = Member {
        id: options.placeholder_id,
        name: PLACEHOLDER.0.to_owned(),
        peer_urls: vec![PLACEHOLDER.1.to_owned()],
        ..Member::default()
    };
    let conf_state = raftpb::ConfState { voters: vec![placeholder.id], ..Default::default() };

    let mut start = walpb::Snapshot::default();
    let mut old_conf_state = raftpb::ConfState::default();
    let (snapshot, log) = source.read_log()?;
    if let Some(mut snapshot) = snapshot {
        let members = Membership::of([placeholder.clone()]);
        let data = snapshot.data.take().unwrap_or_default();
        snapshot.data = Some(document::replace_members(&data, &members)?.into());
        old_conf_state = std::mem::replace(&mut snapshot.metadata.conf_state, conf_state.clone());
        wal::snap::save(&dirs.snap, &snapshot)?;
        start = wal_record(&snapshot);
    }

    let mut entries = log.entries;
    // The copy has the placeholder as its member, so its start could not tell that the only voter wrote an entry.
    let own = log_metadata(&log.metadata, source)?.node_id;
    let commit = log.hard_state.commit.max(applied);
    let (_, count) = committed(own, &old_conf_state, &entries, commit)?;
    let last = entries[..count].last();
    let (commit, commit_term) =
        last.map_or((start.index, start.term), |last| (last.index, last.term));
    let replaced = remove_members(&mut entries, options.with_database)?;
    let mut wal = Wal::create(&dirs.wal_parent, &dirs.wal_name, log.metadata, &options.wal)?;
    if start.index > 0 {
        wal.save_snapshot(&start)?;
    }
    let hard_state = raftpb::HardState { commit, ..log.hard_state };
    wal.stage(&Batch { entries: &entries, hard_state: Some(hard_state) });
    wal.close()?;

    if options.with_database {
        let file = source.snap.open(backend::DB_FILE, OpenMode::Read);
        let file = file.map_err(RestoreError::Source)?;
        copy_database(&mut FileReader::new(&*file), &dirs.snap, false)?;
    }
    let open = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let (mut writer, _) = backend::open(&dirs.snap, &open)?;
    members::clear(&mut writer)?;
    members::put(&mut writer, &placeholder);
    meta::put_conf_state(&mut writer, &conf_state.into());
    if !options.with_database {
        // Differs from etcd, which takes the current term: members of this program compare it with that of the entry.
        writer.restart_log(Consistent { index: commit, term: commit_term });
    }
    writer.take_commit().expect("no other job was taken from this writer").run()?;
    Ok(replaced)
}

/// Replaces entries by empty ones: those about members and, without the database, the requests that change it.
fn remove_members(
    entries: &mut [raftpb::Entry],
    with_database: bool,
) -> Result<Vec<(u64, EntrySubject)>, RestoreError> {
    let mut replaced = Vec::new();
    for entry in entries {
        let subject = entry_subject(Committed::from_entry(entry.clone())?)?;
        let stays = match subject {
            EntrySubject::Nothing | EntrySubject::ClusterVersion | EntrySubject::V2 => true,
            EntrySubject::ConfChange | EntrySubject::Publication => false,
            EntrySubject::Request => with_database,
        };
        if !stays {
            replaced.push((entry.index, subject));
            let raftpb::Entry { term, index, .. } = *entry;
            *entry = raftpb::Entry { term, index, ..raftpb::Entry::default() };
        }
    }
    Ok(replaced)
}

#[cfg(test)]
mod tests;
