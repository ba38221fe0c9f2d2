//! Keeps new CA keys and backup keys where git neither deletes nor publishes them.
//!
//! In a work tree, `git clean -x` deletes an ignored file, and `git add` publishes any other. So a key may be created in two places:
//!
//! | [`Place`] | Condition | What protects the key |
//! | --- | --- | --- |
//! | `Outside` | no directory above it has `.git` | a `.gitignore`, in case the directory becomes a repository later |
//! | `Encrypted` | git would add it through a filter that encrypts, such as git-crypt's | it is staged at once, so `git clean` spares it, and a reference keeps it |
//!
//! The caller asks [`place_for_new`] before it writes a key, and calls [`Place::protect`] afterwards. Git itself evaluates its attributes and
//! ignore files. If git is missing or refuses the repository, the place is unknown, and is refused too.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{self, Path, PathBuf};
use std::process::{Command, Output};

use crate::files::parent_of;

pub(crate) const TEAM_PAGE: &str = "/usr/share/retcd/docs/tasks/share-with-team.md";
/// These filters change a file without encrypting it: they upload it to another store.
const STORAGE_FILTERS: [&str; 4] = ["lfs", "annex", "fat", "media"];
/// Stands for a key when git is asked what it would store.
const PROBE: &[u8] = b"probe\n";

/// A place in which a key may be created.
pub(crate) enum Place {
    Outside,
    /// Has the top directory of the work tree.
    Encrypted(PathBuf),
}

/// Returns the place of a key file, which need not exist, or the reason why git endangers it there.
pub(crate) fn place_of(key: &Path) -> Result<Place, String> {
    let key = resolve(key).map_err(|error| format!("cannot find {}: {error}", key.display()))?;
    let Some(top) = top_of(&key) else { return Ok(Place::Outside) };
    let reason = match obstacle(top, &key) {
        Ok(None) => return Ok(Place::Encrypted(top.to_owned())),
        Ok(Some(reason)) => reason.to_owned(),
        Err(error) => format!("git cannot tell whether it encrypts the file ({error})"),
    };
    Err(format!(
        "{} is in the git work tree {}, and {reason}. There, git can delete or publish a private key. Keep the keys outside the work \
         tree, or let git encrypt them. See {TEAM_PAGE}",
        key.display(),
        top.display()
    ))
}

/// Like [`place_of`], for a key that is about to be written. Git must also be able to stage it.
pub(crate) fn place_for_new(key: &Path) -> Result<Place, String> {
    let place = place_of(key)?;
    if let Place::Encrypted(top) = &place {
        text_of(git(top).arg("write-tree")).map_err(|error| {
            format!(
                "git cannot stage {} ({error}). If a file has a conflict, resolve it first",
                key.display()
            )
        })?;
    }
    Ok(place)
}

/// Returns the top directory of the work tree around a resolved path.
pub(crate) fn top_of(path: &Path) -> Option<&Path> {
    path.ancestors().find(|directory| directory.join(".git").exists())
}

/// Returns the absolute path, without links in the part that exists.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = path::absolute(path)?;
    for above in path.ancestors() {
        if let (Ok(mut resolved), Ok(rest)) = (above.canonicalize(), path.strip_prefix(above)) {
            resolved.extend(rest);
            return Ok(resolved);
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Returns why `git add` would not store an encrypted copy of this file.
fn obstacle(top: &Path, key: &Path) -> io::Result<Option<&'static str>> {
    // The line is `PATH: filter: VALUE`.
    let line = text_of(git(top).args(["check-attr", "filter", "--"]).arg(key))?;
    let filter = line.rsplit(": ").next().unwrap_or_default();
    if filter == "unspecified" || STORAGE_FILTERS.contains(&filter) {
        return Ok(Some("git does not encrypt the file"));
    }
    // A filter that is not set up, as in a locked clone, passes the file unchanged. `--path` finds the attributes only of a relative path.
    let name = key.strip_prefix(top).map_err(io::Error::other)?;
    let filtered = hash_of_probe(git(top).args(["hash-object", "--stdin", "--path"]).arg(name))?;
    if filtered == hash_of_probe(git(top).args(["hash-object", "--stdin", "--no-filters"]))? {
        return Ok(Some("its filter does not encrypt the file in this clone"));
    }
    // The exit code 1 means that the file is not ignored.
    let ignored = git(top).args(["check-ignore", "--quiet", "--"]).arg(key).output()?;
    if ignored.status.code() != Some(1) {
        check_status(&ignored)?;
        return Ok(Some("git ignores the file"));
    }
    Ok(None)
}

impl Place {
    /// Protects a key file, or a folder of `pki`, that has just got a new key. `keys` are the new keys in such a folder.
    pub(crate) fn protect(&self, path: &Path, keys: &[PathBuf]) -> io::Result<()> {
        let path = path.canonicalize()?;
        match self {
            Self::Outside if path.is_dir() => ignore(&path, b"*"),
            Self::Outside => ignore(parent_of(&path), &pattern_of(&path)),
            Self::Encrypted(top) if path.is_dir() => {
                let folders = BTreeSet::from_iter(keys.iter().map(|key| parent_of(key)));
                for folder in folders {
                    stage(top, &folder.canonicalize()?)?;
                }
                keep_staged(top)
            }
            Self::Encrypted(top) => {
                stage(top, &path)?;
                keep_staged(top)
            }
        }
    }
}

/// Also stages the attributes. If `git clean` deleted those, the next `git add` would take the key in plain text.
fn stage(top: &Path, path: &Path) -> io::Result<()> {
    let directories = path.ancestors().take_while(|directory| directory.starts_with(top));
    let attributes = directories.map(|directory| directory.join(".gitattributes"));
    let mut command = git(top);
    command.args(["--literal-pathspecs", "add", "--"]).arg(path);
    text_of(command.args(attributes.filter(|file| file.exists()))).map(drop)
}

/// Gives the staged files a reference of their own. `git reset --hard` before the commit then leaves them in the repository.
fn keep_staged(top: &Path) -> io::Result<()> {
    let tree = text_of(git(top).arg("write-tree"))?;
    let name = format!("refs/retcd/{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.6fZ"));
    text_of(git(top).args(["update-ref", &name, &tree])).map(drop)
}

/// Adds a pattern to a directory's `.gitignore`. A new one also ignores itself: otherwise one `git clean` would delete it, and the next
/// one the key.
fn ignore(directory: &Path, pattern: &[u8]) -> io::Result<()> {
    let list = directory.join(".gitignore");
    let mut file = File::options().append(true).create(true).open(&list)?;
    let old = fs::read(&list)?;
    if old.split(|byte| *byte == b'\n').any(|line| line == pattern) {
        return Ok(());
    }
    let start: &[u8] = match old.last() {
        None => b"# Written by etcdutl, because this directory has private keys.\n/.gitignore\n",
        Some(b'\n') => b"",
        Some(_) => b"\n",
    };
    file.write_all(&[start, pattern, b"\n"].concat())
}

/// Returns the pattern for exactly this file, in the `.gitignore` beside it.
fn pattern_of(file: &Path) -> Vec<u8> {
    let mut pattern = b"/".to_vec();
    for byte in file.file_name().unwrap_or_default().as_bytes() {
        if br"\*?[ ".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern
}

/// Returns a command for this work tree, also in a hook of another repository.
pub(crate) fn git(top: &Path) -> Command {
    let mut command = Command::new("git");
    command.args(["-c", "core.fsmonitor=false"]).current_dir(top);
    command.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    command
}

fn hash_of_probe(command: &mut Command) -> io::Result<String> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(PROBE)?;
    drop(writer);
    text_of(command.stdin(reader))
}

fn text_of(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    check_status(&output)?;
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

fn check_status(output: &Output) -> io::Result<()> {
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(errors.lines().next().unwrap_or("git has failed").to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_added_to_the_ignore_file_once_on_a_line_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let list = folder.path().join(".gitignore");
        fs::write(&list, "*.log").unwrap();
        for name in ["a", "[b]", "a"] {
            ignore(folder.path(), &pattern_of(Path::new(name))).unwrap();
        }
        assert_eq!(fs::read_to_string(&list).unwrap(), "*.log\n/a\n/\\[b]\n");
    }
}
