//! Restores a backup: makes the data directory of a member of a new cluster from a saved database.
//!
//! ```text
//! file: database, SHA-256 ─► copy ─► rows of the new cluster's members ─► .snap file ─► log ─► final names
//! ```
//!
//! Each member of the new cluster is restored from the same file. All get the same log, which adds the members and is committed
//! in term 1, and a raft snapshot after it. So they agree from the start, and none has to send its database to the others. Keys,
//! leases, users, roles and alarms stay as they were. If the file has a v2 store (`saved_v2`), its data goes into the raft snapshot.
//!
//! `saved` reads the file. `target` makes sure that a restore that fails or is killed leaves no member without data.
//!
//! Upstream: `etcdutl/snapshot/v3_snapshot.go` (3.5.30). Differs: leaves no partial directories, refuses rows that no member
//! could read, and stores raft's configuration of the new cluster, where etcd leaves that of the old one until the first conf
//! change.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use backend::Consistent;
use backend::schema::{Revision, RowKey, members, meta};
use backup_format::MemberState;
use bytes::Bytes;
use machine::Version;
use machine::bootstrap::Founding;
use machine::membership::{Membership, document};
use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::{raftpb, walpb};
use v2store::Store;
use vfs::{Dir, File, OpenMode};
use wal::{Batch, Wal};

use crate::FoundingOptions;
use crate::saved::{FileReader, HASH_BYTES, check_is_etcd, copy_database};
use crate::saved_v2::take_v2_store;
use crate::target::{Building, RestoreTarget, create_member, io_error, is_free};

/// Options for [`restore`].
#[derive(Debug, Clone)]
pub struct RestoreOptions {
    /// The new cluster, and the name of the member.
    pub founding: FoundingOptions,
    /// Whether the file must end with the SHA-256 of the database. A copy of a member's `db` file has none.
    pub checks_hash: bool,
    /// Number to add to the revision, or 0. All revisions up to the new one then count as compacted, so that clients notice that
    /// the history is another one.
    pub revision_bump: i64,
    /// The etcd version whose encoding the first entries of the WAL have.
    pub version: Version,
    /// Options of the log.
    pub wal: wal::Options,
    /// Tells the member's backups which archived backup it was restored from.
    pub backup_state: Option<MemberState>,
}

impl RestoreOptions {
    /// Options for a file as `etcdctl snapshot save` writes it.
    #[must_use]
    pub fn new(founding: FoundingOptions) -> Self {
        Self {
            founding,
            checks_hash: true,
            revision_bump: 0,
            version: Version::EMULATED[0],
            wal: wal::Options::default(),
            backup_state: None,
        }
    }
}

/// A restored member, for the caller's log.
#[derive(Debug)]
pub struct Restored {
    /// The new cluster.
    pub founding: Founding,
    /// Id of the member.
    pub member_id: u64,
    /// The revisions before and after [`RestoreOptions::revision_bump`], if it was asked for.
    pub revisions: Option<(i64, i64)>,
    /// The revision at which the new cluster begins.
    pub first_revision: i64,
    /// The members of the cluster that the database is from.
    pub old_members: Vec<machine::Member>,
}

/// The reason why a backup cannot be restored, or made. Nothing is left of the attempt.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// `--initial-cluster` does not contain the member.
    #[error("--initial-cluster does not name {name}")]
    NotNamed {
        /// Name of the member.
        name: String,
    },
    /// The data directory has files.
    #[error("data-dir {path:?} not empty or could not be read")]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory for the WAL has files.
    #[error("wal-dir {path:?} exists")]
    WalExists {
        /// The directory.
        path: PathBuf,
    },
    /// The file is empty, or is not a database of etcd.
    #[error("the file is not an etcd snapshot or database: {why}")]
    NotEtcd {
        /// The problem found.
        why: String,
    },
    /// The file ends neither with a whole page nor with a hash.
    #[error(
        "the file has {bytes} bytes after its last page, and a hash has {HASH_BYTES}: it is truncated"
    )]
    CutOff {
        /// Number of bytes after the last page.
        bytes: u64,
    },
    /// The file does not end with a hash, although it should.
    #[error("snapshot missing hash but --skip-hash-check=false")]
    HashMissing,
    /// The file is damaged.
    #[error("expected sha256 {}, got {}", go_bytes(.expected), go_bytes(.found))]
    HashMismatch {
        /// The hash in the file.
        expected: [u8; HASH_BYTES],
        /// The hash of the database in the file.
        found: [u8; HASH_BYTES],
    },
    /// The revision would be higher than any that a member accepts.
    #[error("revision {revision} cannot be increased by {amount}")]
    RevisionTooHigh {
        /// The revision of the backup.
        revision: i64,
        /// The number to add.
        amount: i64,
    },
    /// The backup cannot be read.
    #[error("read the snapshot: {0}")]
    Source(io::Error),
    /// A file operation in the new directories failed.
    #[error("{step} {path}: {source}")]
    Io {
        /// The failed step, in the present tense.
        step: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The database is damaged, or cannot be written.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The database has rows that no member could read.
    #[error(transparent)]
    Rows(#[from] machine::OpenError),
    /// A log or a raft snapshot cannot be read or written.
    #[error(transparent)]
    Log(#[from] wal::Error),
    /// A member's log cannot be understood.
    #[error(transparent)]
    Member(#[from] crate::Error),
    /// A log has an entry that no etcd writes.
    #[error(transparent)]
    Entry(#[from] machine::Fatal),
}

/// Formats bytes as Go does: decimal numbers in brackets.
fn go_bytes(bytes: &[u8]) -> String {
    let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", numbers.join(" "))
}

/// Makes a member's directories from a saved database. Everything is durable on return.
///
/// # Errors
/// [`RestoreError`]: nothing is left in the target.
pub fn restore(
    source: &dyn File,
    target: &RestoreTarget,
    options: &RestoreOptions,
) -> Result<Restored, RestoreError> {
    restore_stream(&mut FileReader::new(source), target, options)
}

/// Like [`restore`], for a database that can be read only once, such as one that is being decompressed.
///
/// # Errors
/// [`RestoreError`]: nothing is left in the target.
pub fn restore_stream(
    source: &mut dyn io::Read,
    target: &RestoreTarget,
    options: &RestoreOptions,
) -> Result<Restored, RestoreError> {
    check_free(target)?;
    create_member(target, |dirs| {
        let member = find_member(&options.founding)?;
        copy_database(source, &dirs.snap, options.checks_hash)?;
        build(dirs, member, options)
    })
}

/// Like [`restore`], for a database that `write` creates as [`backend::DB_FILE`], without a hash, in the directory that it gets.
/// This needs no space for a second copy. `write` returns the options, which may depend on the database.
///
/// # Errors
/// The error of `write`, or the conversion of a [`RestoreError`]: nothing is left in the target.
pub fn restore_in_place<E>(
    target: &RestoreTarget,
    write: impl FnOnce(&Arc<dyn Dir>) -> Result<RestoreOptions, E>,
    convert: impl Fn(RestoreError) -> E,
) -> Result<Restored, E> {
    check_free(target).map_err(&convert)?;
    let mut write_error = None;
    let restored = create_member(target, |dirs| {
        let options = write(&dirs.snap).map_err(|error| {
            write_error = Some(error);
            RestoreError::Source(io::ErrorKind::Other.into())
        })?;
        let synced = dirs.snap.open(backend::DB_FILE, OpenMode::ReadWrite);
        let synced = synced.and_then(|file| file.sync_all());
        synced.map_err(io_error("sync", &dirs.snap, backend::DB_FILE))?;
        build(dirs, find_member(&options.founding)?, &options)
    });
    restored.map_err(|error| write_error.unwrap_or_else(|| convert(error)))
}

fn check_free(target: &RestoreTarget) -> Result<(), RestoreError> {
    match is_free(&target.data).map_err(io_error("list", &target.data, ""))? {
        true => Ok(()),
        false => Err(RestoreError::NotEmpty { path: target.data.path().to_owned() }),
    }
}

/// Returns the new cluster, and the id of the member in it.
fn find_member(options: &FoundingOptions) -> Result<(Founding, u64), RestoreError> {
    let FoundingOptions { name, members, cluster_token } = options;
    let founding = Founding::new(members.iter().cloned(), cluster_token);
    match founding.member(name).map(|member| member.id) {
        Some(member_id) => Ok((founding, member_id)),
        None => Err(RestoreError::NotNamed { name: name.clone() }),
    }
}

/// Makes the files of the member around the database, which is in place.
fn build(
    dirs: &Building,
    (founding, member_id): (Founding, u64),
    options: &RestoreOptions,
) -> Result<Restored, RestoreError> {
    // Opening the copy for writing would turn an empty file into a new database, and add etcd's buckets to any other.
    check_is_etcd(&dirs.snap, backend::DB_FILE)?;
    let v2 = take_v2_store(&dirs.snap)?;

    let founding_log = FoundingLog::new(&founding, options.version);
    let Rewritten { revisions, first_revision, old_members } =
        rewrite_rows(&dirs.snap, &founding, &founding_log, options.revision_bump)?;
    let document = first_document(&founding, v2, options.revision_bump)?;
    wal::snap::save(&dirs.snap, &founding_log.snapshot(document))?;
    let metadata = Metadata { node_id: member_id, cluster_id: founding.cluster_id.0 };
    founding_log.write_log(&dirs.wal_parent, &dirs.wal_name, &metadata, &options.wal)?;
    if let Some(state) = &options.backup_state {
        let file = backend::OwnFile::BackupState;
        file.overwrite(&*dirs.member, &state.encode()).map_err(io_error(
            "write",
            &dirs.member,
            file.name(),
        ))?;
    }
    Ok(Restored { founding, member_id, revisions, first_revision, old_members })
}

/// Returns the document of the new cluster's raft snapshot. The index of the v2 store grows like the revision, and for the same reason.
fn first_document(
    founding: &Founding,
    v2: Option<Store>,
    revision_bump: i64,
) -> Result<Vec<u8>, RestoreError> {
    let membership = Membership::of(founding.members.iter().cloned());
    let Some(mut store) = v2.filter(Store::has_client_data) else {
        return Ok(document::encode(&membership));
    };
    if revision_bump > 0 {
        store.skip_indexes(revision_bump.unsigned_abs());
    }
    Ok(document::encode_restored(store, &membership)?)
}

/// See [`Restored`].
struct Rewritten {
    revisions: Option<(i64, i64)>,
    first_revision: i64,
    old_members: Vec<machine::Member>,
}

/// Replaces the members of the old cluster in the database, and increases the revision if that is asked for. All in one commit.
fn rewrite_rows(
    snap: &Arc<dyn Dir>,
    founding: &Founding,
    founding_log: &FoundingLog,
    revision_bump: i64,
) -> Result<Rewritten, RestoreError> {
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let mut rows = mvcc::RowCheck::default();
    let (mut writer, _) = backend::open_keeping_leftovers(snap, &options, &mut rows)?;
    writer.view().refuse_damage()?;
    backend::remove_leftovers(snap)?;
    // A restore needs none of these rows, so it also takes a backup in which they are malformed.
    let old_members = members::all(&writer.view()).unwrap_or_default();
    members::clear(&mut writer)?;
    for member in &founding.members {
        members::put(&mut writer, member);
    }
    meta::put_conf_state(&mut writer, &founding_log.conf_state.clone().into());
    let revisions =
        (revision_bump > 0).then(|| bump_revision(&mut writer, revision_bump)).transpose()?;
    machine::check_small_buckets(&writer.view())?;
    rows.finish(&writer.view()).map_err(machine::OpenError::from)?;
    // An empty store is at revision 1.
    let first_revision = last_revision(&writer)?.max(1);
    writer.restart_log(founding_log.last);
    writer.take_commit().expect("no other job was taken from this writer").run()?;
    Ok(Rewritten { revisions, first_revision, old_members })
}

fn last_revision(writer: &backend::Writer) -> Result<i64, RestoreError> {
    let view = writer.view();
    let last_row = writer.last_row().map_or(0, |row| row.revision.main);
    // After a compaction, there may be no row left at the last revision.
    let compacted = meta::finished_compaction(&view)?.max(meta::scheduled_compaction(&view)?);
    Ok(last_row.max(compacted.unwrap_or(0)))
}

/// Adds a row without a key at a higher revision, and schedules a compaction there: the member runs it when it starts. Returns
/// the revisions before and after.
fn bump_revision(writer: &mut backend::Writer, amount: i64) -> Result<(i64, i64), RestoreError> {
    let before = last_revision(writer)?;
    let after = before
        .checked_add(amount)
        .filter(|after| *after <= mvcc::REVISION_MAX)
        .ok_or(RestoreError::RevisionTooHigh { revision: before, amount })?;
    writer.put_row(RowKey::put(Revision::first_of(after)), Bytes::new());
    meta::put_scheduled_compaction(writer, after);
    Ok((before, after))
}

/// The first entries of the new cluster's log, all committed.
struct FoundingLog {
    entries: Vec<raftpb::Entry>,
    /// The last entry.
    last: Consistent,
    /// Raft's configuration after it.
    conf_state: raftpb::ConfState,
}

impl FoundingLog {
    fn new(founding: &Founding, version: Version) -> Self {
        let mut entries = founding.entries();
        if version.omits_bootstrap_ids() {
            for entry in &mut entries {
                entry.data = entry.data.as_ref().map(raft::codec::without_zero_id);
            }
        }
        let last = entries.last().map_or(Consistent::default(), |entry| Consistent {
            index: entry.index,
            term: entry.term,
        });
        let voters = founding.members.iter().map(|member| member.id).collect();
        Self { entries, last, conf_state: raftpb::ConfState { voters, ..Default::default() } }
    }

    /// The raft snapshot after the last entry.
    fn snapshot(&self, document: Vec<u8>) -> raftpb::Snapshot {
        let Consistent { index, term } = self.last;
        raftpb::Snapshot {
            data: Some(document.into()),
            metadata: raftpb::SnapshotMetadata { conf_state: self.conf_state.clone(), index, term },
        }
    }

    /// Writes a new log, with a record of the raft snapshot. The snapshot's file must exist.
    fn write_log(
        &self,
        parent: &Arc<dyn Dir>,
        name: &str,
        metadata: &Metadata,
        options: &wal::Options,
    ) -> Result<(), RestoreError> {
        let Consistent { index, term } = self.last;
        let mut wal = Wal::create(parent, name, metadata.encode_to_vec().into(), options)?;
        // As in etcd, all members have voted for the first one.
        let vote = self.conf_state.voters.first().copied().unwrap_or_default();
        let hard_state = Some(raftpb::HardState { term, vote, commit: index });
        wal.stage(&Batch { entries: &self.entries, hard_state });
        let conf_state = Some(self.conf_state.clone());
        wal.save_snapshot(&walpb::Snapshot { index, term, conf_state })?;
        Ok(wal.close()?)
    }
}

#[cfg(test)]
mod tests;
