//! Reasons for refusing a recovery. Each message says what to do next.

use std::path::PathBuf;

use crate::RestoreError;

/// The reason why no member was recovered. The sources are unchanged, and nothing is left in the target.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// Another process has locked a database.
    #[error("{path} is in use by a running member: stop all members of the old cluster first")]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// A file may be intact, so it must not be skipped like a damaged one.
    #[error("{path}: permission denied: run this command as root, or as the member's user")]
    Denied {
        /// The file or directory.
        path: PathBuf,
    },
    /// The same after a read error that proves no damage.
    #[error(
        "{path}: {source}. Try again. If the error lasts, copy the readable files to another disk, and pass that directory"
    )]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error.
        source: std::io::Error,
    },
    /// A transaction has depended on a damaged row. All later ones that compare a revision then get other results too.
    #[error(
        "the damaged database of {path} is at revision {stored}, but the same writes give revision {revision} on intact data, so a replay \
         may undo acknowledged transactions. Members can differ, and you can keep only one result, so first copy all directories. If \
         the clients used other members, or to replay anyway, move this member/snap/db away and repeat the command. If they used this \
         member, `etcdutl defrag --accept-damage` keeps its results, with the damage"
    )]
    Diverged {
        /// The data directory.
        path: PathBuf,
        /// The revision of its database.
        stored: i64,
        /// The revision of the replay.
        revision: i64,
    },
    /// A directory has no file of a member.
    #[error(
        "{path} has neither a database (member/snap/db) nor a WAL (member/wal): pass the directory that was the member's \
         --data-dir, or leave it out if its data is lost"
    )]
    NoMember {
        /// The data directory.
        path: PathBuf,
    },
    /// Two directories belong to different clusters.
    #[error(
        "{} and {} belong to different clusters: {why}; pass only the directories of the cluster that you want to recover",
        .paths[0].display(),
        .paths[1].display()
    )]
    OtherCluster {
        /// The data directories.
        paths: [PathBuf; 2],
        /// The evidence.
        why: String,
    },
    /// A database and its WAL have no member in common.
    #[error(
        "the database in {path} and the WAL in {wal} belong to different clusters: name this member's WAL with --source-wal-dir"
    )]
    ForeignWal {
        /// The data directory.
        path: PathBuf,
        /// The WAL directory.
        wal: PathBuf,
    },
    /// Two directories have different entries where raft allows only one.
    #[error(
        "{} and {} have conflicting histories: {why}. This happens after --force-new-cluster, or after a restore with the same \
         token. Histories cannot be merged: look at each directory alone with --dry-run, and pass only those that you want to keep",
        .paths[0].display(),
        .paths[1].display()
    )]
    Conflict {
        /// The data directories.
        paths: [PathBuf; 2],
        /// The evidence.
        why: String,
    },
    /// The files of one directory contradict each other.
    #[error(
        "the database and the WAL of {path} have conflicting histories: {why}. Leave this directory out, or restore its database \
         alone: etcdutl snapshot restore {path}/member/snap/db --skip-hash-check --data-dir NEW_DIRECTORY"
    )]
    Inconsistent {
        /// The data directory.
        path: PathBuf,
        /// The evidence.
        why: String,
    },
    /// Two databases have different rows, and no third one decides.
    #[error(
        "the databases of {} and {} differ at revision {revision}: one is damaged, or they have conflicting histories. Compare \
         them with 'etcdutl db', and leave out the directory that is wrong; a third member's directory would decide it",
        .paths[0].display(),
        .paths[1].display()
    )]
    DatabasesDiffer {
        /// The data directories.
        paths: [PathBuf; 2],
        /// The first revision that differs.
        revision: i64,
    },
    /// The sources are not enough to build a database.
    #[error(
        "no database is usable, and no WAL has the cluster's whole history:\n  {}\nAdd the directory of another member, or restore \
         a backup with 'etcdutl snapshot restore'",
        .problems.join("\n  ")
    )]
    NothingUsable {
        /// Missing and damaged files.
        problems: Vec<String>,
    },
    /// The name or the peer URLs of the new member are unknown.
    #[error(
        "cannot tell which member the new directory is for: set --name to one of the old members ({}), or set both --name and \
         --initial-advertise-peer-urls",
        .names.join(", ")
    )]
    MemberUnknown {
        /// Names of the old members.
        names: Vec<String>,
    },
    /// The new cluster would accept messages from members of the old one.
    #[error(
        "--initial-cluster-token {cluster_token:?} would give the new cluster the ID of the old one: choose another, or omit it"
    )]
    SameClusterId {
        /// The token.
        cluster_token: String,
    },
    /// A WAL no longer has an entry that it had when it was examined.
    #[error("the WAL of {path} changed while it was read (entry {index}): stop its member first")]
    Changed {
        /// The data directory.
        path: PathBuf,
        /// The entry.
        index: u64,
    },
    /// The replay failed, or the new member cannot be written.
    #[error(transparent)]
    Restore(Box<RestoreError>),
}

impl<E: Into<RestoreError>> From<E> for RecoverError {
    fn from(error: E) -> Self {
        Self::Restore(Box::new(error.into()))
    }
}
