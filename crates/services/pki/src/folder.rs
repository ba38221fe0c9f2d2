//! Changes several files of a folder together.
//!
//! All new files are written below `.staging` and synced. Renaming that folder to `.committed` is the commit; its files are then
//! moved into place. After a crash, the next commit discards the first, and the next open completes the second.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::{Error, io_error};

const STAGING: &str = ".staging";
const COMMITTED: &str = ".committed";

#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) root: PathBuf,
    /// The changes since the last commit, by relative path.
    changes: BTreeMap<String, Vec<u8>>,
    /// The folder itself. It is locked if the file system has locks, so that commands take turns.
    handle: File,
}

impl Folder {
    /// Creates the folder if it is missing. Returns `None` if it has files of its own.
    pub(crate) fn create(root: &Path) -> Result<Option<Self>, Error> {
        create_private(root)
            .and_then(|()| sync(&root.join("..")))
            .map_err(io_error("create", root))?;
        let folder = Self::open(root)?;
        let mut entries = fs::read_dir(root).map_err(io_error("list", root))?;
        let is_empty = entries.all(|entry| {
            entry.is_ok_and(|entry| {
                entry.file_name() == STAGING || entry.file_name() == "lost+found"
            })
        });
        Ok(is_empty.then_some(folder))
    }

    pub(crate) fn open(root: &Path) -> Result<Self, Error> {
        let handle = File::open(root)
            .and_then(|handle| vfs::if_supported(handle.lock()).map(|()| handle))
            .map_err(io_error("open", root))?;
        let folder = Self { root: root.to_owned(), changes: BTreeMap::new(), handle };
        if root.join(COMMITTED).exists() {
            folder.complete()?;
        }
        Ok(folder)
    }

    /// Returns a file, with the changes so far.
    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        self.changes
            .get(name)
            .cloned()
            .map_or_else(|| Ok(tls::pem::read(&self.root.join(name))?), Ok)
    }

    pub(crate) fn write(&mut self, name: String, content: impl Into<Vec<u8>>) {
        let content = content.into();
        if self.read(&name).ok().as_ref() != Some(&content) {
            self.changes.insert(name, content);
        }
    }

    pub(crate) fn changed(&self) -> impl Iterator<Item = &String> {
        self.changes.keys()
    }

    pub(crate) fn commit(self) -> Result<(), Error> {
        let staging = self.root.join(STAGING);
        if let Err(error) =
            self.stage(&staging).and_then(|()| fs::rename(&staging, self.root.join(COMMITTED)))
        {
            // If this fails too, the next commit removes it.
            let _ = fs::remove_dir_all(&staging);
            return Err(io_error("nothing was changed: write to", &self.root)(error));
        }
        self.complete()
    }

    fn stage(&self, staging: &Path) -> io::Result<()> {
        if staging.exists() {
            fs::remove_dir_all(staging)?;
        }
        create_private(staging)?;
        for (name, content) in &self.changes {
            let path = staging.join(name);
            path.parent().map_or(Ok(()), create_private)?;
            let mode = if name.ends_with("-key.pem") { 0o600 } else { 0o644 };
            let mut file = File::options().write(true).create_new(true).mode(mode).open(&path)?;
            file.write_all(content)?;
            file.sync_all()?;
            path.ancestors()
                .skip(1)
                .take_while(|path| path.starts_with(staging))
                .try_for_each(sync)?;
        }
        Ok(())
    }

    fn complete(&self) -> Result<(), Error> {
        let committed = self.root.join(COMMITTED);
        let moved = vfs::if_supported(self.handle.sync_all())
            .and_then(|()| move_into(&committed, &self.root));
        moved.map_err(io_error(
            "the next command completes this change: move the files of",
            &committed,
        ))
    }
}

fn move_into(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() && target.is_dir() {
            true => move_into(&entry.path(), &target)?,
            false => fs::rename(entry.path(), target)?,
        }
    }
    sync(to)?;
    fs::remove_dir(from)
}

fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

pub(crate) fn sync(path: &Path) -> io::Result<()> {
    vfs::if_supported(File::open(path)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_before_the_commit_changes_nothing_and_after_it_changes_everything() {
        for is_committed in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let with = |content| {
                let mut folder = Folder::open(root.path()).unwrap();
                ["a/1", "b/c/2"]
                    .into_iter()
                    .for_each(|name| folder.write(name.to_owned(), content));
                folder
            };
            with("old").commit().unwrap();
            with("new")
                .stage(&root.path().join(if is_committed { COMMITTED } else { STAGING }))
                .unwrap();
            if is_committed {
                fs::rename(root.path().join(COMMITTED).join("a/1"), root.path().join("a/1"))
                    .unwrap();
            }
            let folder = with(if is_committed { "new" } else { "old" });
            assert_eq!(folder.changed().count(), 0);
            folder.commit().unwrap();
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2);
        }
    }
}
