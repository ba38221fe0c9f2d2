//! A temporary database file without a name, which disappears with the process however that ends.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cmdline::Failure;
use vfs::real::RealDir;
use vfs::{Dir, Entry, File, OpenMode};

/// Returns a directory whose only file is an empty [`backend::DB_FILE`] in `$TMPDIR`.
pub(super) fn database_dir() -> Result<Arc<dyn Dir>, Failure> {
    // `/tmp` is often in memory, and a container may lack `/var/tmp`.
    let first = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    let created = create(&first).or_else(|error| create(Path::new("/tmp")).or(Err(error)));
    created.map_err(|error| {
        Failure::error(format!(
            "create a temporary file in {}: {}; set TMPDIR to a directory with room for the database",
            first.display(),
            gotext::system_error(&error)
        ))
    })
}

fn create(parent: &Path) -> io::Result<Arc<dyn Dir>> {
    let folder = tempfile::tempdir_in(parent)?;
    let file = RealDir::open(folder.path())?.open(backend::DB_FILE, OpenMode::Create)?;
    // This removes the name. NFS keeps a hidden one while the file is open, so the removal may fail.
    drop(folder);
    Ok(Arc::new(Unnamed { path: parent.to_owned(), file }))
}

#[derive(Debug)]
struct Unnamed {
    path: PathBuf,
    file: Arc<dyn File>,
}

impl Dir for Unnamed {
    fn path(&self) -> &Path {
        &self.path
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        if name != backend::DB_FILE {
            return Err(io::ErrorKind::NotFound.into());
        }
        if mode == OpenMode::Truncate {
            self.file.set_len(0)?;
        }
        Ok(Arc::clone(&self.file))
    }

    fn subdir(&self, _: &str) -> io::Result<Arc<dyn Dir>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn create_subdir(&self, _: &str) -> io::Result<Arc<dyn Dir>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn list(&self) -> io::Result<Vec<Entry>> {
        Ok(vec![Entry { name: backend::DB_FILE.to_owned(), is_dir: false }])
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn remove_subdir(&self, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
