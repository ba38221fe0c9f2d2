//! Finds a member's existing data.
//!
//! Bitnami's image overwrote `ETCD_DATA_DIR` with its own directory, and this image honours the variable. So with the same
//! settings, the data may be in either place.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, bail};

/// Returns the directory that etcd uses for a setting: without a line end, unless the literal path has a member.
pub(super) fn resolve(setting: &str) -> &Path {
    let literal = Path::new(setting);
    if literal.join("member").exists() { literal } else { Path::new(without_line_end(setting)) }
}

/// Removes a line end that an environment file or a secret left in a value.
pub(crate) fn without_line_end(value: &str) -> &str {
    value.trim_end_matches(['\r', '\n'])
}

/// Returns whether a data directory has a member's files. The empty folders that a refused start leaves do not count.
pub(super) fn has_data(data: &Path) -> bool {
    let has_entries = |folder: &str, except: &str| match fs::read_dir(data.join(folder)) {
        Ok(mut entries) => entries.any(|entry| !entry.is_ok_and(|e| e.file_name() == except)),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    };
    data.join("member").exists()
        && (has_entries("member", "snap") || has_entries("member/snap", ""))
}

/// Returns whether the member's data is in Bitnami's directory instead of the one that `ETCD_DATA_DIR` names.
pub(super) fn is_in_bitnami_dir(named: &Path, bitnami: &Path) -> Result<bool> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    if !has_data(bitnami) || identity(named) == identity(bitnami) {
        return Ok(false);
    }
    if has_data(named) {
        bail!(
            "both {} (ETCD_DATA_DIR) and {} (the directory that Bitnami's image always used) have a member's data: move one of them \
             away, or choose one with ETCD_CFG_DATA_DIR",
            named.display(),
            bitnami.display()
        );
    }
    Ok(true)
}
