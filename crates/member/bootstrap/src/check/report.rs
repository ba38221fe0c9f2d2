//! The result of a check: problems by kind, and what the member will be.

use std::io;

use machine::{Fatal, OpenError, Version};

use crate::Error;

/// Appends the remedy for a member whose files cannot be used. A restore comes last, because it loses the writes after the backup.
macro_rules! or_replace {
    ($first:literal) => {
        concat!(
            $first,
            "; otherwise keep the files, and replace this member ('etcdctl member replace') if the others can form a quorum; if they \
             cannot, run 'etcdutl recover --dry-run' on the directories of all members, and restore a backup only if it has more"
        )
    };
}

/// Kind of a problem. Problems of one kind need the same remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A running member, or another program, has locked the files.
    InUse,
    /// The member may not read or write its files.
    Rights,
    /// Reading a file failed.
    Unreadable,
    /// A file or directory is missing.
    Missing,
    /// The log is damaged.
    Log,
    /// The log ends with an incomplete record.
    TornLog,
    /// Pages or rows of the database are damaged.
    Database,
    /// A raft snapshot file is damaged.
    Snapshot,
    /// Database, raft snapshots and log are not of the same moment.
    Mismatch,
    /// Database and log are of different clusters or members.
    Foreign,
    /// The stores of the members differ, or the cluster does not accept this member.
    Membership,
    /// The cluster's version, or that of the rows, is too new or too old.
    Version,
    /// There are keys of the v2 API, or its requests in the WAL.
    V2Data,
    /// The quota is nearly used.
    Quota,
    /// A recovery, a reset or `--auto-join` has left a file that decides about the start.
    Recovery,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 15] = [
        Self::InUse,
        Self::Rights,
        Self::Unreadable,
        Self::Missing,
        Self::Log,
        Self::TornLog,
        Self::Database,
        Self::Snapshot,
        Self::Mismatch,
        Self::Foreign,
        Self::Membership,
        Self::Version,
        Self::V2Data,
        Self::Quota,
        Self::Recovery,
    ];

    /// A short name for programs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::InUse => "in-use",
            Self::Rights => "rights",
            Self::Unreadable => "unreadable",
            Self::Missing => "missing",
            Self::Log => "log",
            Self::TornLog => "torn-log",
            Self::Database => "database",
            Self::Snapshot => "snapshot",
            Self::Mismatch => "mismatch",
            Self::Foreign => "foreign",
            Self::Membership => "membership",
            Self::Version => "version",
            Self::V2Data => "v2-data",
            Self::Quota => "quota",
            Self::Recovery => "recovery",
        }
    }

    /// Returns what an operator should do.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::InUse => {
                "stop the member first, or check a copy: a snapshot from 'etcdctl snapshot save', or a copy of the directory made while \
                 the member was stopped"
            }
            Self::Rights => {
                "make the member's user the owner of all files (chown -R), and let that user read and write them (chmod -R u+rwX); run \
                 this check as that user, or as root"
            }
            Self::Unreadable => {
                "the data may be intact: check the kernel log for disk errors, and repeat this check; if the error lasts, copy the \
                 directory to another disk first"
            }
            Self::Missing => or_replace!(
                "check the path, the mounts and --wal-dir, and put back what is missing"
            ),
            Self::Database => or_replace!(
                "check the disk; if another voter is healthy and runs retcd, start this member, and it gets a new database"
            ),
            Self::Log => or_replace!(
                "check the disk; if the member will start, copy its directory, and start it with --scrub-interval, which heals the WAL"
            ),
            Self::TornLog => {
                "nothing after a crash: the next start cuts off the record, which was being written, and keeps a copy; if the member was \
                 stopped cleanly, the disk has lost data: compare the member with another one ('etcdctl endpoint hashkv')"
            }
            Self::Snapshot => {
                "nothing: the next start uses an older snapshot and replays more of the WAL"
            }
            Self::Mismatch => or_replace!(
                "use the WAL and the database from the same copy, and the right --wal-dir"
            ),
            Self::Foreign => {
                "use the WAL and the database of the same member; a member that stopped while it joined its cluster may be started, as \
                 it gets the rest from the leader"
            }
            Self::Membership => {
                "compare with 'etcdctl member list' at another member; if this one is wrong and the others have a quorum, keep its \
                 files, and replace it ('etcdctl member replace')"
            }
            Self::Version => {
                "start the version that the cluster has, and upgrade or downgrade one minor version at a time (downgrades begin with \
                 'etcdctl downgrade enable')"
            }
            Self::V2Data => {
                "start the member as etcd 3.5, which keeps the keys; move them to v3 with etcdutl migrate-v2, or delete \
                 them with --enable-v2; v2 requests stay in the WAL until the next raft snapshot (--snapshot-count)"
            }
            Self::Quota => {
                "compact and defragment ('etcdctl compact', 'etcdctl defrag'), delete keys, or raise --quota-backend-bytes"
            }
            Self::Recovery => {
                "keep the files, run 'etcdctl doctor' to see which cluster serves, and follow the description of the problem"
            }
        }
    }
}

/// A problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Its kind, which also gives the advice.
    pub kind: Kind,
    /// Whether the member will not start, or not stay up. Otherwise it starts in spite of the problem.
    pub prevents_start: bool,
    /// Description, with file and place.
    pub what: String,
}

/// The member that will run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Facts {
    /// Id of the member; 0 if only a database was checked.
    pub member_id: ids::MemberId,
    /// Id of the cluster; 0 if only a database was checked.
    pub cluster_id: ids::ClusterId,
    /// The etcd version that the member will emulate.
    pub version: Version,
    /// The cluster's version; `None` if the leader has not set it.
    pub cluster_version: Option<Version>,
    /// The last revision.
    pub revision: i64,
    /// Number of members.
    pub members: usize,
    /// Size of the database.
    pub database_bytes: u64,
    /// Size without free pages.
    pub database_in_use_bytes: u64,
    /// The alarm NOSPACE is active: the cluster refuses writes that need space.
    pub has_space_alarm: bool,
    /// The alarm CORRUPT is active: the cluster refuses all requests for keys.
    pub has_corrupt_alarm: bool,
}

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The problems; those that prevent the start come first.
    pub findings: Vec<Finding>,
    /// The member; `None` if it cannot be opened.
    pub facts: Option<Facts>,
    /// Whether a single file was checked, not a member's directories.
    is_about_file: bool,
}

impl Report {
    /// An empty report about a snapshot, or a copy of a database.
    #[must_use]
    pub fn about_file() -> Self {
        Self { is_about_file: true, ..Self::default() }
    }

    /// Returns the advice for a problem of this report. A damaged backup is no reason to touch a member.
    #[must_use]
    pub fn advice(&self, kind: Kind) -> &'static str {
        if self.is_about_file && kind == Kind::Database {
            "copy the file again, use another backup, or save a new one ('etcdctl snapshot save'); extract a tar archive first; \
             for a member's own database, check its data directory"
        } else if self.is_about_file && kind == Kind::Missing {
            "check the path"
        } else {
            kind.advice()
        }
    }

    /// A report about a file or directory that cannot be opened.
    #[must_use]
    pub fn of_io_error(path: &std::path::Path, error: &io::Error) -> Self {
        let mut report = Self::default();
        report.add(kind_of_io(error), true, format!("{}: {error}", path.display()));
        report
    }

    /// A report about an error that stops the start before the member's directories are opened.
    #[must_use]
    pub fn from_error(error: &Error) -> Self {
        let mut report = Self::default();
        report.add_error(error);
        report
    }

    /// Adds a problem that was found elsewhere, such as by [`super::check_access`].
    #[must_use]
    pub fn with(mut self, finding: Option<Finding>) -> Self {
        self.findings.extend(finding);
        self.finish()
    }

    /// Whether the member will start.
    #[must_use]
    pub fn starts(&self) -> bool {
        !self.findings.iter().any(|finding| finding.prevents_start)
    }

    pub(super) fn add(&mut self, kind: Kind, prevents_start: bool, what: String) {
        self.findings.push(Finding { kind, prevents_start, what });
    }

    /// Adds the error that stops the start.
    pub(super) fn add_error(&mut self, error: &Error) {
        self.add(kind_of(error), true, error.to_string());
    }

    /// Sorts the problems.
    pub(super) fn finish(mut self) -> Self {
        self.findings.sort_by_key(|finding| !finding.prevents_start);
        self
    }
}

impl Error {
    /// Returns whether the database is malformed, or lacks the state of a raft snapshot that lies beside it.
    #[must_use]
    pub fn is_database_damaged(&self) -> bool {
        kind_of(self) == Kind::Database
            || matches!(self, Self::Backend(error) if error.is_damage())
            || matches!(
                self,
                Self::DatabaseMissing { .. }
                    | Self::Backend(backend::Error::SnapshotDbMissing { .. })
            )
    }
}

/// Classifies an error of the start.
fn kind_of(error: &Error) -> Kind {
    match error {
        Error::Log(error) => match error {
            wal::Error::Io { source, .. } => kind_of_io(source),
            wal::Error::Corrupt { .. } | wal::Error::Exists { .. } | wal::Error::Failed { .. } => {
                Kind::Log
            }
            wal::Error::Locked { .. } => Kind::InUse,
            wal::Error::NotFound { .. } => Kind::Missing,
            wal::Error::SnapshotMismatch { .. } => Kind::Mismatch,
        },
        Error::Backend(error) => kind_of_backend(error),
        Error::Machine(error) => kind_of_open(error),
        Error::Apply(error) => match &**error {
            Fatal::Entry { .. } | Fatal::OutOfOrder { .. } => Kind::Log,
            Fatal::V2Request { .. } => Kind::V2Data,
            Fatal::ClusterVersion { .. } => Kind::Version,
            Fatal::Storage(error) => kind_of_storage(error),
            Fatal::Backend(error) => kind_of_backend(error),
            Fatal::Open(error) => kind_of_open(error),
        },
        Error::Raft(_)
        | Error::Metadata { .. }
        | Error::Entry { .. }
        | Error::ConfChange { .. } => Kind::Log,
        Error::DatabaseMissing { .. }
        | Error::LogMissing { .. }
        | Error::UnfinishedRestore { .. } => Kind::Missing,
        Error::LogBehindDatabase { .. }
        | Error::LogOutdated { .. }
        | Error::ForcedWithoutEntries { .. }
        | Error::EntryReplaced { .. } => Kind::Mismatch,
        Error::OtherCluster { .. } => Kind::Foreign,
        Error::TooManyLearners { .. } | Error::NotNamed { .. } | Error::ForcedRemoved { .. } => {
            Kind::Membership
        }
        Error::UnknownVersion { .. } | Error::Lowered { .. } => Kind::Version,
    }
}

fn kind_of_open(error: &OpenError) -> Kind {
    match error {
        OpenError::Document(_) => Kind::Snapshot,
        OpenError::V2Data { .. } => Kind::V2Data,
        OpenError::MalformedVersion(_)
        | OpenError::ClusterVersion { .. }
        | OpenError::Downgrade { .. }
        | OpenError::StorageVersion { .. } => Kind::Version,
        OpenError::Storage(error) => kind_of_storage(error),
        OpenError::Backend(error) => kind_of_backend(error),
    }
}

fn kind_of_storage(error: &mvcc::StorageError) -> Kind {
    match error {
        mvcc::StorageError::Backend(error) => kind_of_backend(error),
        mvcc::StorageError::Row { .. } | mvcc::StorageError::Replaced => Kind::Database,
    }
}

fn kind_of_backend(error: &backend::Error) -> Kind {
    match error {
        backend::Error::Bolt(_) if error.is_locked() => Kind::InUse,
        backend::Error::Bolt(error) => {
            let source = std::error::Error::source(error).and_then(|source| source.downcast_ref());
            source.map_or(Kind::Database, kind_of_io)
        }
        backend::Error::Io { source, .. } => kind_of_io(source),
        backend::Error::SnapshotDbMissing { .. } => Kind::Missing,
        backend::Error::SnapshotMismatch { .. } => Kind::Mismatch,
        backend::Error::CorruptRow { .. }
        | backend::Error::Damaged { .. }
        | backend::Error::BucketMissing { .. }
        | backend::Error::Busy
        | backend::Error::Poisoned { .. } => Kind::Database,
    }
}

fn kind_of_io(error: &io::Error) -> Kind {
    if error.kind() == io::ErrorKind::PermissionDenied {
        Kind::Rights
    } else if error.kind() == io::ErrorKind::NotFound {
        Kind::Missing
    } else {
        Kind::Unreadable
    }
}
