//! Keeps new private keys out of git, and warns about keys that git or other users can get.
//!
//! Git itself says what it would stage, so its ignore files count, and so do filters that encrypt, such as git-crypt's. If git is missing
//! or refuses the repository, this user cannot stage a key either, and there is no warning.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::files::parent_of;
use crate::print_error;

/// A file that contains one of these has a private key.
const KEY_MARKERS: [&str; 2] = ["PRIVATE KEY-----", "AGE-SECRET-KEY-1"];
const TEAM_PAGE: &str = "/usr/share/retcd/docs/tasks/share-with-team.md";

/// Adds a file to the `.gitignore` beside it. That also protects it if the directory becomes a repository later.
///
/// A stash, a reset or another branch can take that line away, so the repository's own `info/exclude` gets one too.
pub(crate) fn ignore_in_git(path: &Path) -> io::Result<()> {
    let (directory, name) = (parent_of(path), path.file_name().unwrap_or_default().as_bytes());
    add_pattern(&directory.join(".gitignore"), name)?;
    let places = git(&["rev-parse", "--show-prefix", "--git-path", "info/exclude"], directory);
    let mut lines = places.split(|byte| *byte == b'\n');
    let (Some(prefix), Some(list)) = (lines.next(), lines.next()) else { return Ok(()) };
    let list = directory.join(OsStr::from_bytes(list));
    fs::create_dir_all(parent_of(&list))?;
    add_pattern(&list, &[prefix, name].concat())
}

/// Appends the pattern for exactly this relative path to an ignore file.
fn add_pattern(list: &Path, path: &[u8]) -> io::Result<()> {
    let mut pattern = b"/".to_vec();
    for byte in path {
        if br"\*?[ ".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    let mut file = File::options().append(true).create(true).open(list)?;
    let old = fs::read(list)?;
    if old.split(|byte| *byte == b'\n').any(|line| line == pattern) {
        return Ok(());
    }
    let separator: &[u8] = if old.is_empty() || old.ends_with(b"\n") { b"" } else { b"\n" };
    file.write_all(&[separator, &pattern, b"\n"].concat())
}

/// Prints a warning for each way in which a key file, or the keys of a pki folder, are exposed.
pub(crate) fn warn(path: &Path) {
    // A pipe has no such path.
    let Ok(path) = path.canonicalize() else { return };
    let name = path.display();
    if is_readable_by_all(&path) {
        print_error(&format!(
            "Warning: all users of this machine can read private keys in {name}. Run: chmod -R go= {}\n",
            gotext::shell_quote(&name.to_string())
        ));
    }
    if !path.ancestors().any(|directory| directory.join(".git").exists()) {
        return;
    }
    if is_in_index(&path) {
        print_error(&format!(
            "Warning: git has private keys of {name} in plain text. Replace them if others can read the repository. See {TEAM_PAGE}\n"
        ));
    } else if would_be_staged(&path) {
        print_error(&format!(
            "Warning: `git add` would stage private keys of {name} in plain text. Add it to .gitignore, or see {TEAM_PAGE}\n"
        ));
    }
}

/// In a pki folder, the keys of the CAs stand for all.
fn is_readable_by_all(path: &Path) -> bool {
    let allows = |path: &Path, bit: u32| {
        path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & bit != 0)
    };
    let authorities = fs::read_dir(path.join("ca")).into_iter().flatten().flatten();
    authorities.map(|entry| entry.path()).chain([path.to_owned()]).any(|file| {
        allows(&file, 0o004)
            && file.ancestors().skip(1).all(|directory| allows(directory, 0o001))
            && has_key(&file)
    })
}

fn has_key(file: &Path) -> bool {
    file.is_file()
        && textfile::read(file)
            .is_ok_and(|text| KEY_MARKERS.iter().any(|marker| text.contains(marker)))
}

fn is_in_index(path: &Path) -> bool {
    let [first, second] = KEY_MARKERS;
    !git(&["grep", "--cached", "--files-with-matches", "-e", first, "-e", second], path).is_empty()
}

/// A filter that encrypts a file changes its hash.
fn would_be_staged(path: &Path) -> bool {
    let listing = git(&["ls-files", "-z", "--others", "--modified", "--exclude-standard"], path);
    let names = listing.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    names.map(|name| directory_of(path).join(OsStr::from_bytes(name))).any(|file| {
        has_key(&file)
            && git(&["hash-object"], &file) == git(&["hash-object", "--no-filters"], &file)
    })
}

fn directory_of(path: &Path) -> PathBuf {
    if path.is_dir() { path } else { parent_of(path) }.to_owned()
}

/// Runs a command that changes nothing on a file or directory, and returns its output.
fn git(arguments: &[&str], path: &Path) -> Vec<u8> {
    let mut command = Command::new("git");
    command.args(["--literal-pathspecs", "-c", "core.fsmonitor=false"]).args(arguments);
    command.arg("--").arg(path).current_dir(directory_of(path)).stdin(Stdio::null());
    command.output().map(|output| output.stdout).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_added_to_the_ignore_file_once_on_a_line_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["a", "b", "a"] {
            ignore_in_git(&folder.path().join(name)).unwrap();
        }
        assert_eq!(fs::read_to_string(folder.path().join(".gitignore")).unwrap(), "/a\n/b\n");
    }

    #[test]
    fn certificate_is_no_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, expected) in [("-----BEGIN CERTIFICATE-----", false), (KEY_MARKERS[1], true)] {
            fs::write(&file, text).unwrap();
            assert_eq!(has_key(file.path()), expected, "{text}");
        }
    }
}
