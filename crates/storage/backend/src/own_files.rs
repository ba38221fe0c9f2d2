//! The files that retcd keeps in the `member` directory in addition to etcd's: their names, and how they are read and written.
//!
//! etcd ignores them, and they are moved and deleted together with the data that they describe. Each feature defines the content of its
//! own file. `docs/reference/maintenance.md` lists them for operators.

use std::io;

use vfs::{Dir, OpenMode};

/// Most bytes that are read from a file. It is far more than any of them has.
const READ_BYTES_MAX: u64 = 16 << 20;

/// A file of retcd's own. All methods take the `member` directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnFile {
    /// The progress of `--auto-join`.
    AutoJoin,
    /// The ids that the member puts into its backups.
    BackupHistory,
    /// The timeline of its backups.
    BackupState,
    /// The marker of an [unconfirmed database](crate::Reader::is_unconfirmed).
    Unconfirmed,
    /// A hard link that keeps a damaged database beyond its repair.
    DamagedDatabase,
    /// The version that the member has bootstrapped its cluster with.
    InitialVersion,
    /// The members that this one is to join, after `etcdutl reset`.
    Join,
    /// The voters whose data has differed from this member's.
    Mismatch,
    /// The digest of release 0.1.0. Only its finding and its provenance are still read.
    OldDigest,
    /// A marker of release 0.1.0. It becomes [`Self::Unconfirmed`].
    OldSuspect,
    /// Where the data of the member and of its peers came from.
    Origin,
    /// The marker of a member that is out of service. See [`crate::Damage::store`].
    Quarantined,
    /// The cluster that a recovery or a restore in place has replaced.
    Recovered,
    /// Like [`Self::Join`], for a member that the operator adds.
    Reset,
    /// The NOSPACE alarms that were raised for disk space.
    SpaceAlarms,
    /// The separate cluster to which this member has given way.
    Superseded,
}

impl OwnFile {
    /// Returns the name of the file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AutoJoin => "auto-join",
            Self::BackupHistory => "backup-history.json",
            Self::BackupState => "backup-state.json",
            Self::Unconfirmed => "UNCONFIRMED",
            Self::DamagedDatabase => "db.damaged",
            Self::InitialVersion => "INITIAL_VERSION",
            Self::Join => "JOIN",
            Self::Mismatch => "MISMATCH",
            Self::OldDigest => "digest",
            Self::OldSuspect => "SUSPECT",
            Self::Origin => "ORIGIN",
            Self::Quarantined => "QUARANTINED",
            Self::Recovered => "RECOVERED",
            Self::Reset => "RESET",
            Self::SpaceAlarms => "SPACE_ALARMS",
            Self::Superseded => "SUPERSEDED",
        }
    }

    /// Returns the content, or `None` if the file does not exist.
    pub fn read(self, dir: &dyn Dir) -> io::Result<Option<Vec<u8>>> {
        let file = match dir.open(self.name(), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mut content = vec![0; file.len_bytes()?.min(READ_BYTES_MAX) as usize];
        let len = file.read_at(&mut content, 0)?;
        content.truncate(len);
        Ok(Some(content))
    }

    /// Replaces the content atomically and durably.
    pub fn replace(self, dir: &dyn Dir, content: &[u8]) -> io::Result<()> {
        let temporary = format!("{}.tmp", self.name());
        let file = dir.open(&temporary, OpenMode::Truncate)?;
        file.write_at(content, 0)?;
        file.sync_all()?;
        // Some network shares cannot rename an open file.
        drop(file);
        dir.rename(&temporary, self.name())?;
        dir.sync()
    }

    /// Overwrites the beginning of the file durably, which needs no space if it exists. A crash may tear the content.
    pub fn overwrite(self, dir: &dyn Dir, content: &[u8]) -> io::Result<()> {
        let file = dir.open(self.name(), OpenMode::Create)?;
        file.write_at(content, 0)?;
        file.sync_data()?;
        dir.sync()
    }

    /// Deletes the file durably, if it exists.
    pub fn remove(self, dir: &dyn Dir) -> io::Result<()> {
        match dir.remove(self.name()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| dir.sync()),
        }
    }
}
