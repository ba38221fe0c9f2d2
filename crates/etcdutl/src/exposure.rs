//! Warns about existing keys that git or other users can get. [`crate::work_tree`] has the rule for new keys.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::print_error;
use crate::work_tree::{self, Place, TEAM_PAGE};

/// A file that contains one of these has a private key.
const KEY_MARKERS: [&str; 2] = ["PRIVATE KEY-----", "AGE-SECRET-KEY-1"];

/// Prints a warning for each way in which a key file, or the keys of a pki folder, are exposed.
pub(crate) fn warn(path: &Path) {
    // A pipe has no such path.
    let Ok(path) = path.canonicalize() else { return };
    let name = path.display();
    let keys = key_files(&path);
    if keys.iter().any(|key| is_readable_by_all(key)) {
        print_error(&format!(
            "Warning: all users of this machine can read private keys in {name}. Run: chmod -R go= {}\n",
            gotext::shell_quote(&name.to_string())
        ));
    }
    if is_in_index(&path) {
        print_error(&format!(
            "Warning: git has private keys of {name} in plain text. Replace them if others can read the repository. See {TEAM_PAGE}\n"
        ));
    } else if let Some(danger) = keys.iter().find_map(|key| work_tree::place_of(key).err()) {
        print_error(&format!("Warning: {danger}\n"));
    }
}

/// Prints a warning for each file of a member in a pki folder that is encrypted. The playbooks refuse to go on after this warning.
pub(crate) fn warn_of_encrypted_members(pki: &Path) {
    let entries = |folder: PathBuf| {
        fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    for file in entries(pki.join("members")).flat_map(entries) {
        if file.extension().is_some_and(|kind| kind == "pem" || kind == "crl" || kind == "env")
            && let Ok(bytes) = textfile::read_bytes(&file, textfile::BYTES_MAX)
            && let Err(cause) = textfile::check_not_encrypted(&bytes)
        {
            print_error(&format!("Warning: {}: {cause}\n", file.display()));
        }
    }
}

/// Protects a new key. The key exists by now, so the command still succeeds if this fails.
pub(crate) fn protect(place: &Place, path: &Path, keys: &[PathBuf]) {
    if let Err(error) = place.protect(path, keys) {
        print_error(&format!("Warning: cannot protect {} from git: {error}\n", path.display()));
    }
}

/// In a pki folder, the keys of the CAs stand for all.
fn key_files(path: &Path) -> Vec<PathBuf> {
    let authorities = fs::read_dir(path.join("ca")).into_iter().flatten().flatten();
    let files = authorities.map(|entry| entry.path()).chain([path.to_owned()]);
    files.filter(|file| has_key(file)).collect()
}

fn is_readable_by_all(file: &Path) -> bool {
    let allows = |path: &Path, bit: u32| {
        path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & bit != 0)
    };
    allows(file, 0o004) && file.ancestors().skip(1).all(|directory| allows(directory, 0o001))
}

fn has_key(file: &Path) -> bool {
    file.is_file()
        && textfile::read(file)
            .is_ok_and(|text| KEY_MARKERS.iter().any(|marker| text.contains(marker)))
}

/// If git fails, [`work_tree::place_of`] says so.
fn is_in_index(path: &Path) -> bool {
    let Some(top) = work_tree::top_of(path) else { return false };
    let [first, second] = KEY_MARKERS;
    let mut command = work_tree::git(top);
    command.args(["--literal-pathspecs", "grep", "--cached", "--quiet", "-e", first, "-e", second]);
    command.arg("--").arg(path).output().is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_no_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, expected) in [("-----BEGIN CERTIFICATE-----", false), (KEY_MARKERS[1], true)] {
            fs::write(&file, text).unwrap();
            assert_eq!(has_key(file.path()), expected, "{text}");
        }
    }
}
