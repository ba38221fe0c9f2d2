//! The storage version: the etcd version whose rows a database has. An older etcd refuses the database, except 3.5, which has no
//! such version and does not look for one.
//!
//! Running members follow the cluster version ([`Machine::migrate_storage`](crate::Machine::migrate_storage)), and an operator can
//! change the storage version of a stopped one. An older etcd also has to apply the log after the last snapshot, so lowering the
//! version depends on [`crate::oldest_version`].
//!
//! Upstream: `storage/schema/schema.go` (3.7.4).

use backend::View;
use backend::schema::meta;

use crate::Version;

/// The oldest version that has all rows which this member writes.
pub const OLDEST_STORAGE: Version = Version::v3(5, 0);

/// Returns the storage version of a database. `term` is the term of the last applied entry: if it is 0, 3.5 has not written to the
/// database yet, and the version may be unknown.
///
/// # Errors
/// If the row cannot be read.
pub fn storage_version(view: &View, term: u64) -> Result<Option<Version>, backend::Error> {
    if let Some(found) = meta::storage_version(view)?.as_deref().and_then(Version::parse) {
        return Ok(Some(found.of_cluster()));
    }
    Ok((term > 0).then_some(OLDEST_STORAGE))
}

/// Stores the storage version. It is durable after the next commit.
pub fn put_storage_version(writer: &mut backend::Writer, version: Version) {
    let row = version.has_storage_version().then(|| version.to_string());
    meta::put_storage_version(writer, row.as_deref());
}
