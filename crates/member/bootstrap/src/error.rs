//! Errors that stop a member from starting.

use std::path::PathBuf;

use ids::MemberId;
use machine::{Fatal, Version};

/// The reason why a member cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The log or a snapshot file.
    #[error(transparent)]
    Log(#[from] wal::Error),
    /// The database.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The state machine.
    #[error(transparent)]
    Machine(#[from] machine::OpenError),
    /// A committed entry cannot be applied.
    #[error(transparent)]
    Apply(Box<Fatal>),
    /// The raft core refuses its configuration.
    #[error("raft: {0}")]
    Raft(#[from] raft::ConfigError),
    /// The log's metadata, which has the ids of member and cluster, cannot be decoded.
    #[error("{path}: the WAL's metadata cannot be read: {why}")]
    Metadata {
        /// The log's directory.
        path: PathBuf,
        /// The decoder's message.
        why: String,
    },
    /// An entry of the log cannot be decoded.
    #[error("{path}: WAL entry: {why}")]
    Entry {
        /// The log's directory.
        path: PathBuf,
        /// The decoder's message.
        why: String,
    },
    /// There is a raft snapshot but no database.
    #[error(
        "{path}: database file of the backend is missing, although WAL entries have been applied"
    )]
    DatabaseMissing {
        /// The directory where the database should be.
        path: PathBuf,
    },
    /// There is a database with applied entries but no log.
    #[error(
        "{path}: there is no WAL here, but {database} has applied entry {applied}: set --wal-dir to the WAL directory if it is \
         elsewhere, or mount it; if the database is a copy from a backup, restore the backup with 'etcdutl snapshot restore'; if the WAL is lost, \
         keep the database, and replace this member ('etcdctl member replace'), or run 'etcdutl recover' if the others cannot form a quorum"
    )]
    LogMissing {
        /// The directory where the log should be.
        path: PathBuf,
        /// The database.
        database: PathBuf,
        /// The last entry applied to the database.
        applied: u64,
    },
    /// The log ends before the last entry applied to the database, although the log is written first.
    #[error(
        "{path}: the WAL ends at entry {last}, and the database has applied entry {applied}: the WAL has lost acknowledged entries (the \
         copy of a truncated WAL file ends in .broken), or it does not belong to the database (another --wal-dir, a backup copied to its \
         place). If etcd was killed on this directory, first let it start and catch up, and stop it"
    )]
    LogBehindDatabase {
        /// The log's directory.
        path: PathBuf,
        /// The log's last entry.
        last: u64,
        /// The last entry applied to the database.
        applied: u64,
    },
    /// In an earlier run, the leader knew of an acknowledged entry that the log lacks.
    #[error(
        "{path}: the WAL ends at entry {last}, and this member has acknowledged entry {acknowledged}: its data directory is new or an \
         older copy, or the disk lost writes. {}",
        wal::lost::RESTORE_ADVICE
    )]
    LogOutdated {
        /// The log's directory.
        path: PathBuf,
        /// The log's last entry.
        last: u64,
        /// The acknowledged entry.
        acknowledged: u64,
    },
    /// `--force-new-cluster` with a database from the leader that has applied more entries than the log has. Nothing was
    /// changed, so the member can still start without the flag.
    #[error(
        "{path}: the WAL ends at entry {last}, and the database that came from the leader has applied entry {applied}: only the leader \
         has the entries between them, so --force-new-cluster cannot continue; use the directory of another member, or bootstrap a new \
         cluster from this member's database file (etcdutl snapshot restore --skip-hash-check)"
    )]
    ForcedWithoutEntries {
        /// The log's directory.
        path: PathBuf,
        /// The log's last entry.
        last: u64,
        /// The last entry applied to the database.
        applied: u64,
    },
    /// `--force-new-cluster` for a member that was removed. Nothing was changed.
    #[error(
        "member {member_id} was removed from its cluster, so --force-new-cluster cannot make it a member again; nothing was \
         changed. Use the directory of another member, or start a new cluster with this member's keys: etcdutl snapshot restore \
         {database} --skip-hash-check --data-dir NEW_DIRECTORY"
    )]
    ForcedRemoved {
        /// Id of the member.
        member_id: MemberId,
        /// The database.
        database: PathBuf,
    },
    /// The data directory has the files of a restore that was killed, and no member.
    #[error(
        "{path}: a restore into this data directory did not finish: run 'etcdutl snapshot restore' again, or the 'etcdutl recover' or \
         'etcdutl reset' that was interrupted"
    )]
    UnfinishedRestore {
        /// The directory that the restore left.
        path: PathBuf,
    },
    /// The last entry applied to the database is not the log's entry at that index.
    #[error(
        "{database}: the last entry applied is {index} of term {applied_term}, and in the WAL {log} entry {index} has term {log_term}: \
         the WAL lost that entry and got another, or the two files belong to different members"
    )]
    EntryReplaced {
        /// The database.
        database: PathBuf,
        /// The log's directory.
        log: PathBuf,
        /// Index of the last entry applied to the database.
        index: u64,
        /// Term of that entry, as stored in the database.
        applied_term: u64,
        /// Term of the log's entry at that index.
        log_term: u64,
    },
    /// The database and the log have no member in common.
    #[error(
        "{database}: this database and the WAL {log} belong to different clusters: its members are {}, and those in the WAL are {}; set \
         --wal-dir to the WAL directory if it is elsewhere, and put the database of this member back",
        id_list(.stored),
        id_list(.logged)
    )]
    OtherCluster {
        /// The database.
        database: PathBuf,
        /// The log's directory.
        log: PathBuf,
        /// Ids of the members in the database.
        stored: Vec<u64>,
        /// Ids of the members in the log.
        logged: Vec<u64>,
    },
    /// The cluster has more learners than this member allows. The message begins like etcd's.
    #[error(
        "membership: too many learner members in cluster: it has {learners}, and --max-learners is {learners_max}; start this \
         member with the value that the others have"
    )]
    TooManyLearners {
        /// Number of learners in the cluster.
        learners: usize,
        /// This member's `--max-learners`.
        learners_max: usize,
    },
    /// The cluster has a version that this program cannot emulate.
    #[error(
        "the cluster has version {cluster}, which this binary does not support: it supports {}",
        Version::list_emulated("and")
    )]
    UnknownVersion {
        /// The cluster's version.
        cluster: Version,
    },
    /// The operator asked for an older version than that of the cluster, and no downgrade to it is enabled.
    #[error(
        "the cluster has version {cluster}, and this member would emulate {asked}: enable a downgrade first (etcdctl downgrade \
         enable), or do not set --emulated-version. If you use version archives, install that of the cluster"
    )]
    Lowered {
        /// The cluster's version.
        cluster: Version,
        /// The version that the operator asked for.
        asked: Version,
    },
    /// A conf change in the log cannot be decoded.
    #[error("entry {index}: conf change: {why}")]
    ConfChange {
        /// Index of the entry.
        index: u64,
        /// The decoder's message.
        why: String,
    },
    /// `--initial-cluster` does not contain this member.
    #[error("--initial-cluster does not name {name}")]
    NotNamed {
        /// Name of the member.
        name: String,
    },
}

/// Formats ids as etcd does: hexadecimal.
pub(crate) fn id_list(ids: &[u64]) -> String {
    ids.iter().map(|id| MemberId(*id).to_string()).collect::<Vec<_>>().join(", ")
}

impl From<Fatal> for Error {
    fn from(error: Fatal) -> Self {
        Self::Apply(Box::new(error))
    }
}

impl Error {
    /// Whether another process has locked the database. Nothing was changed, so the caller may try again.
    #[must_use]
    pub fn is_database_locked(&self) -> bool {
        matches!(self, Self::Backend(error) if error.is_locked())
    }
}
