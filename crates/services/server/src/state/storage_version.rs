//! The storage version: the etcd version of the database's format.

use backend::schema::meta;

/// Returns the storage version. `None` before the first commit, or if the database cannot be read.
pub(crate) fn storage_version(backend: &backend::Reader) -> Option<String> {
    let view = backend.view();
    let found = meta::term(&view).and_then(|term| machine::storage_version(&view, term));
    found
        .inspect_err(|error| tracing::warn!(error = %error, "cannot read the storage version"))
        .ok()?
        .map(|version| version.to_string())
}
