//! A read-only directory with a single file that is open already.
//!
//! The storage crates open files through a [`Dir`]. This one lets a tool pass them a file whose real directory cannot be listed,
//! or a temporary file without a name.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::{RealFile, Syncs};
use crate::{Dir, Entry, File, OpenMode};

/// Returns a directory that has only `file`, under `name`. `path` names the directory in messages. All handles of the file share
/// their locks.
#[must_use]
pub fn single_file(path: &Path, name: &str, file: fs::File) -> Arc<dyn Dir> {
    Arc::new(SingleFile { path: path.to_owned(), name: name.to_owned(), file })
}

#[derive(Debug)]
struct SingleFile {
    path: PathBuf,
    name: String,
    file: fs::File,
}

impl Dir for SingleFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        if mode != OpenMode::Read {
            return Err(Errno::ROFS.into());
        }
        if name != self.name {
            return Err(Errno::NOENT.into());
        }
        let file = self.file.try_clone()?;
        Ok(Arc::new(RealFile::new(self.path.join(name), file, Syncs::LeftOut)))
    }

    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        Err(if name == self.name { Errno::NOTDIR } else { Errno::NOENT }.into())
    }

    fn create_subdir(&self, _: &str) -> io::Result<Arc<dyn Dir>> {
        Err(Errno::ROFS.into())
    }

    fn list(&self) -> io::Result<Vec<Entry>> {
        Ok(vec![Entry { name: self.name.clone(), is_dir: false }])
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Err(Errno::ROFS.into())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Err(Errno::ROFS.into())
    }

    fn remove_subdir(&self, _: &str) -> io::Result<()> {
        Err(Errno::ROFS.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
