//! Directories: names, renames, and their durability.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::File;

/// How [`Dir::open`] treats a name that exists or does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Opens a file for reading and writing, and creates it (mode 0600) if it is missing.
    Create,
    /// Like `Create`, but truncates an existing file.
    Truncate,
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The name, without the directory.
    pub name: String,
    /// Whether it is a directory itself.
    pub is_dir: bool,
}

/// A directory. All names are relative to it and contain no separators.
pub trait Dir: Send + Sync + fmt::Debug {
    /// Returns the path of this directory, for messages.
    fn path(&self) -> &Path;

    /// Opens a file.
    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn File>>;

    /// Opens an existing directory in this one.
    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>>;

    /// Opens a directory in this one, and creates it (mode 0700) if it is missing.
    fn create_subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>>;

    /// Returns the entries, sorted by name.
    fn list(&self) -> io::Result<Vec<Entry>>;

    /// Renames a file or directory within this directory. An existing file with the new name is replaced.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Removes a directory with its content.
    fn remove_subdir(&self, name: &str) -> io::Result<()>;

    /// Makes new, renamed and removed names durable (`fsync` of the directory).
    fn sync(&self) -> io::Result<()>;

    /// Returns the free space of the file system that this process may fill, or `None` if it is unknown or unlimited.
    fn free_bytes(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Returns false if `path` leads to another directory than this one, which may have been deleted, renamed or hidden by a mount.
    /// A directory outside the operating system's file system cannot be replaced, and returns true.
    fn is_at(&self, _path: &Path) -> io::Result<bool> {
        Ok(true)
    }
}
