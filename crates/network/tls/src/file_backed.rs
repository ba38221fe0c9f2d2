//! A value that is built from files, and rebuilt when they change.
//!
//! Operators and their tools replace files while the member runs. [`FileBacked::reload`] checks the files'
//! metadata. If it has changed, the files are read again. While they are unusable, the last good value stays in use.
//!
//! The files may be on a mount that hangs. [`FileBacked::current`] never waits for them.

#[cfg(unix)]
use std::os::unix::fs::MetadataExt as _;
#[cfg(windows)]
use std::os::windows::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use locks::Mutex;
use locks::atomic::Published;

use crate::{Error, pem};

/// Identifies a version of a file: inode, size, and time of its last change.
type Stamp = (u64, u64, i64, i64);

/// Builds the value. It gets the previous one.
type Load<T> = dyn Fn(Option<&T>) -> Result<T, Error> + Send + Sync;

/// A value, and the files that it is built from.
pub(crate) struct FileBacked<T> {
    files: Vec<PathBuf>,
    load: Box<Load<T>>,
    /// The versions of the files that the value was built from. Held while the files are checked and read.
    stamps: Mutex<Vec<Stamp>>,
    /// Held only to copy or replace it.
    state: Mutex<State<T>>,
    /// Raised after each new value, while `stamps` is locked.
    version: Published,
}

struct State<T> {
    value: Option<Arc<T>>,
    /// Why the current files are not in use.
    error: Option<String>,
}

impl<T> FileBacked<T> {
    /// Reads nothing yet.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        load: impl Fn(Option<&T>) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Self {
        let state = Mutex::new(State { value: None, error: None });
        Self {
            files,
            load: Box::new(load),
            stamps: Mutex::default(),
            state,
            version: Published::new(0),
        }
    }

    /// Returns the last good value.
    ///
    /// # Errors
    /// Why the files have never been usable.
    pub(crate) fn current(&self) -> Result<Arc<T>, String> {
        let state = self.state.lock();
        match (&state.value, &state.error) {
            (Some(value), _) => Ok(Arc::clone(value)),
            (None, Some(error)) => Err(error.clone()),
            (None, None) => Err(format!("{:?} has not been read yet", self.files)),
        }
    }

    /// Returns the value for the current files, or else the last good one. Blocks.
    ///
    /// # Errors
    /// The files have never been usable.
    pub(crate) fn reload(&self) -> Result<Arc<T>, Error> {
        let mut stamps = self.stamps.lock_for_long();
        let previous = self.state.lock().value.clone();
        let result = self.read(&mut stamps, previous.as_ref());
        let error = result.as_ref().err().map(Error::to_string);
        if error.is_some() && error != self.error() && previous.is_some() {
            tracing::warn!(error, "failed to reload a TLS file; its previous content stays in use");
        }
        let result = result.or_else(|error| previous.clone().ok_or(error));
        let value = result.as_ref().ok().cloned();
        let is_new = value.as_ref().map(Arc::as_ptr) != previous.as_ref().map(Arc::as_ptr);
        *self.state.lock() = State { value, error };
        if is_new {
            self.version.set(self.version.get() + 1);
        }
        result
    }

    /// Returns a number that grows after [`FileBacked::current`] has changed.
    pub(crate) fn version(&self) -> u64 {
        self.version.get()
    }

    /// Returns why the last [`FileBacked::reload`] could not use the current files.
    pub(crate) fn error(&self) -> Option<String> {
        self.state.lock().error.clone()
    }

    fn read(&self, known: &mut Vec<Stamp>, previous: Option<&Arc<T>>) -> Result<Arc<T>, Error> {
        let stamps: Vec<Stamp> =
            self.files.iter().map(|path| stamp(path)).collect::<Result<_, _>>()?;
        if let Some(value) = previous
            && *known == stamps
        {
            return Ok(Arc::clone(value));
        }
        let value = Arc::new((self.load)(previous.map(Arc::as_ref))?);
        // At the start, the complete blocks of a file count, as in etcd. Later, the rest is probably still being written.
        for (path, before) in self.files.iter().zip(&stamps).filter(|_| previous.is_some()) {
            if pem::is_incomplete(path)? || stamp(path)? != *before {
                return Err(Error::content(path, "the file is incomplete"));
            }
        }
        *known = stamps;
        Ok(value)
    }
}

impl<T> std::fmt::Debug for FileBacked<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FileBacked").field(&self.files).finish()
    }
}

fn stamp(path: &Path) -> Result<Stamp, Error> {
    locks::rule::check_io();
    let metadata = std::fs::metadata(path).map_err(|source| Error::file(path, source))?;
    // A pipe, as in `--cert <(command)`, can be read only once.
    Ok(if metadata.is_file() {
        cfg_select! {
            unix => (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec()),
            _ => (metadata.last_write_time(), metadata.len(), 0, 0),
        }
    } else {
        Stamp::default()
    })
}
