//! Finds a member's existing data.
//!
//! Bitnami's image overwrote `ETCD_DATA_DIR` with its own directory, and this image honours the variable. So with the same
//! settings, the data may be in either place.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

/// Returns the directory that etcd uses for a setting with line ends, or with quotes or spaces around it. The rules are those of
/// `config_reader::paths`.
pub(super) fn resolve(setting: &str) -> PathBuf {
    let one_line = setting.replace(['\r', '\n'], "");
    let trimmed = one_line.trim();
    let unquoted =
        ['"', '\''].iter().find_map(|quote| trimmed.strip_prefix(*quote)?.strip_suffix(*quote));
    let clean = unquoted.map_or(trimmed, str::trim);
    let with_member = [setting, clean]
        .into_iter()
        .find(|path| !path.is_empty() && Path::new(path).join("member").exists());
    with_member.unwrap_or(if Path::new(setting).exists() { setting } else { &one_line }).into()
}

/// Returns whether a data directory has a member's files. The empty folders that a refused start leaves do not count, but a folder that
/// cannot be read does.
pub(super) fn has_data(data: &Path) -> bool {
    let has_entries = |folder: &str, except: &str| match fs::read_dir(data.join(folder)) {
        Ok(mut entries) => entries.any(|entry| !entry.is_ok_and(|e| e.file_name() == except)),
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    };
    has_entries("member", "snap") || has_entries("member/snap", "")
}

/// Returns whether the member's data is in Bitnami's directory instead of the one that `ETCD_DATA_DIR` names.
pub(super) fn is_in_bitnami_dir(named: &Path, bitnami: &Path) -> Result<bool> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    // The image has Bitnami's directory in any case, and most users cannot look into it.
    if !bitnami.join("member").exists()
        || !has_data(bitnami)
        || identity(named) == identity(bitnami)
    {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_directory_of_bitnami_is_not_taken_for_the_members() {
        let dir = tempfile::tempdir().unwrap();
        let (named, bitnami) = (dir.path().join("named"), dir.path().join("bitnami"));
        fs::create_dir_all(named.join("member/wal")).unwrap();
        // A loop of links fails for root too.
        std::os::unix::fs::symlink(&bitnami, &bitnami).unwrap();
        assert!(has_data(&bitnami));
        assert!(!is_in_bitnami_dir(&named, &bitnami).unwrap());
    }
}
