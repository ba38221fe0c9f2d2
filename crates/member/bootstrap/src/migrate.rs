//! Changes the storage version of a stopped member, so that another etcd version opens its directory.
//!
//! Running members do this by themselves when the cluster version changes. An operator needs it for a member that does not start,
//! and to go back to an older version without the cluster.
//!
//! The version goes up or down by one minor version at a time. It can always go up. It cannot go below the oldest version that can
//! apply the log after the last snapshot, unless the operator forces it. Only the version in the database changes: the version of
//! the cluster stays, and a member that is older than its cluster does not start ([`crate::Error::Lowered`]).
//!
//! Upstream: `storage/schema/schema.go`, `storage/schema/migration.go`, `etcdutl/etcdutl/migrate_command.go` (3.7.4).

use machine::{Committed, OLDEST_STORAGE, Version, put_storage_version, storage_version};

use crate::Dirs;

/// A completed migration, for the caller's log.
#[derive(Debug)]
pub enum Migration {
    /// The database had this version already.
    UpToDate,
    /// The version went through these, the last of which is the new one.
    Migrated(Vec<Version>),
    /// The version was set by force, although the migration was refused for this reason.
    Forced(MigrateError),
}

/// The reason why the storage version cannot be changed. The database is as it was.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// 3.5 has not written to the database yet.
    #[error("missing term information")]
    UnknownVersion,
    /// No migration goes from or to this version.
    #[error("cannot create migration plan: version {:?} is not supported", .0.to_string())]
    Unsupported(Version),
    /// The versions differ in more than the minor version.
    #[error("cannot create migration plan: changing major storage version is not supported")]
    Major,
    /// The older version could not apply the log after the last snapshot.
    #[error(
        "cannot downgrade storage, WAL contains newer entries, as the target version ({target}) is lower than the version ({needed}) \
         detected from WAL logs"
    )]
    NewerEntries {
        /// The version that the operator asked for.
        target: Version,
        /// The oldest version that can apply the log.
        needed: Version,
    },
    /// The log cannot be read.
    #[error("failed to read wal: {0}")]
    Log(#[from] wal::Error),
    /// No version of etcd could apply an entry of the log.
    #[error("failed to read wal: {0}")]
    Entry(#[from] machine::Fatal),
    /// The database cannot be read or written.
    #[error(transparent)]
    Backend(#[from] backend::Error),
}

/// Changes the storage version of the database in `dirs` to `target`. The database must exist. The change is durable on return.
///
/// # Errors
/// [`MigrateError`]. With `is_forced`, the version of the database and the contents of the log are no reason to refuse, but both
/// must be readable.
pub fn migrate(dirs: &Dirs, target: Version, is_forced: bool) -> Result<Migration, MigrateError> {
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let (mut writer, _) = backend::open(&dirs.snap, &options)?;
    let found = storage_version(&writer.view(), writer.consistent().term)?;
    let found = found.ok_or(MigrateError::UnknownVersion)?;
    if found == target {
        return Ok(Migration::UpToDate);
    }
    let needed = needed_by_log(dirs)?;
    let migration = match plan(found, target, needed) {
        Ok(steps) => Migration::Migrated(steps),
        Err(refused) if is_forced => Migration::Forced(refused),
        Err(refused) => return Err(refused),
    };
    put_storage_version(&mut writer, target);
    writer.publish();
    writer.take_commit().expect("no other job was taken from this writer").run()?;
    Ok(migration)
}

/// Returns the versions on the way from `found` to `target`.
fn plan(found: Version, target: Version, needed: Version) -> Result<Vec<Version>, MigrateError> {
    if found.major != target.major {
        return Err(MigrateError::Major);
    }
    let mut steps = Vec::new();
    let mut version = found;
    while version != target {
        // A step changes the rows that the higher one of its two versions has introduced.
        let next = if version < target { version.one_above() } else { version.one_below() };
        let higher = next.max(version);
        if higher <= OLDEST_STORAGE || higher > Version::NEWEST {
            return Err(MigrateError::Unsupported(higher));
        }
        version = next;
        steps.push(version);
    }
    if target < found && target < needed {
        return Err(MigrateError::NewerEntries { target, needed });
    }
    Ok(steps)
}

/// Returns the oldest version that can apply the log after the last snapshot.
fn needed_by_log(dirs: &Dirs) -> Result<Version, MigrateError> {
    let snapshots = wal::valid_snapshots(&dirs.wal_parent, &dirs.wal_name)?;
    let start = snapshots.last().cloned().unwrap_or_default();
    let mut needed = OLDEST_STORAGE;
    for entry in wal::read_only(&dirs.wal_parent, &dirs.wal_name, &start)?.entries {
        needed = needed.max(machine::oldest_version(Committed::from_entry(entry)?)?);
    }
    Ok(needed)
}

#[cfg(test)]
mod tests;
