//! `snapshot keygen`: adds a key for encrypted backups to a file in the format of `age-keygen`. Older backups need the earlier keys, so
//! those always stay.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use backup_store::Identities;
use cmdline::{Failure, Flag, Kind, flag};

use crate::files::{failure, parent_of};
use crate::{Invocation, Outcome, exposure, print, work_tree};

pub(crate) const KEYGEN_FLAGS: &[Flag] =
    &[flag("show", Kind::Bool, "false", "only print the public keys of the file, the newest last")];

pub(crate) fn keygen(invocation: &Invocation<'_>) -> Outcome {
    let path = Path::new(OsStr::from_bytes(
        invocation.only_argument("snapshot keygen requires exactly one argument")?,
    ));
    let keys = match invocation.flags.bool("show") {
        true => {
            public_keys(path).map_err(|error| failure("read", path.display(), &error))?.join("\n")
        }
        false => {
            let place = work_tree::place_for_new(path)
                .map_err(|danger| Failure::error(format!("no key was created: {danger}")))?;
            let public =
                add_key(path).map_err(|error| failure("add a key to", path.display(), &error))?;
            exposure::protect(&place, path, &[]);
            public
        }
    };
    exposure::warn(path);
    print(&format!("{keys}\n"))
}

fn public_keys(path: &Path) -> io::Result<Vec<String>> {
    let mut identities = Identities::default();
    identities.read(File::open(path)?)?;
    Ok(identities.public_keys())
}

/// Replaces the file atomically, by one that only its owner can read. Returns the new public key.
fn add_key(path: &Path) -> io::Result<String> {
    // A link to a missing file may lead to keys on a volume that is not mounted.
    let (path, old) = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (path.to_owned(), String::new()),
        Ok(_) | Err(_) => {
            public_keys(path)?;
            (path.canonicalize()?, format!("{}\n", fs::read_to_string(path)?.trim_end()))
        }
    };
    let (public, private) = Identities::generate();
    let mut new = tempfile::NamedTempFile::new_in(parent_of(&path))?;
    writeln!(new, "{old}# public key: {public}\n{private}")?;
    new.as_file().sync_all()?;
    new.persist(&path)?;
    vfs::if_supported(File::open(parent_of(&path))?.sync_all())?;
    Ok(public)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_key_keeps_the_earlier_ones_and_overwrites_no_other_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.key");
        let added = [add_key(&path).unwrap(), add_key(&path).unwrap()];
        assert_eq!(public_keys(&path).unwrap(), added);

        fs::write(&path, "notes").unwrap();
        assert!(add_key(&path).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "notes");
    }
}
