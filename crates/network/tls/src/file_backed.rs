//! A value that is built from files, and rebuilt when they change.
//!
//! Operators and their tools replace files while the member runs. Whenever the value is requested, the files'
//! metadata is checked. If it has changed, the files are read again. While they are unusable, the last good value stays in use.

#[cfg(unix)]
use std::os::unix::fs::MetadataExt as _;
#[cfg(windows)]
use std::os::windows::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use locks::Mutex;

use crate::{Error, pem};

/// Identifies a version of a file: inode, size, and time of its last change.
type Stamp = (u64, u64, i64, i64);

/// Builds the value. It gets the previous one.
type Load<T> = dyn Fn(Option<&T>) -> Result<T, Error> + Send + Sync;

/// A value, and the files that it is built from.
pub(crate) struct FileBacked<T> {
    files: Vec<PathBuf>,
    load: Box<Load<T>>,
    /// Held while the files are checked and read.
    state: Mutex<State<T>>,
}

struct State<T> {
    /// The value, and the versions of the files that it was built from.
    loaded: Option<(Arc<T>, Vec<Stamp>)>,
    /// Why the current files are not in use.
    error: Option<String>,
}

impl<T> FileBacked<T> {
    /// Reads nothing yet.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        load: impl Fn(Option<&T>) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Self {
        Self { files, load: Box::new(load), state: Mutex::new(State { loaded: None, error: None }) }
    }

    /// Returns the value for the current files, or else the last good one.
    ///
    /// # Errors
    /// The files have never been usable.
    pub(crate) fn get(&self) -> Result<Arc<T>, Error> {
        let mut state = self.state.lock();
        let result = self.reload(&mut state);
        let text = result.as_ref().err().map(Error::to_string);
        if text.is_some() && text != state.error && state.loaded.is_some() {
            tracing::warn!(
                error = text,
                "failed to reload a TLS file; its previous content stays in use"
            );
        }
        state.error = text;
        result
            .or_else(|error| state.loaded.as_ref().map(|(value, _)| Arc::clone(value)).ok_or(error))
    }

    /// Returns why the last [`FileBacked::get`] could not use the current files.
    pub(crate) fn error(&self) -> Option<String> {
        self.state.lock().error.clone()
    }

    fn reload(&self, state: &mut State<T>) -> Result<Arc<T>, Error> {
        let stamps = self.stamps()?;
        let previous = state.loaded.as_ref();
        if let Some((value, _)) = previous.filter(|(_, old)| *old == stamps) {
            return Ok(Arc::clone(value));
        }
        let value = Arc::new((self.load)(previous.map(|(value, _)| &**value))?);
        // At the start, the complete blocks of a file count, as in etcd. Later, the rest is probably still being written.
        for (path, before) in self.files.iter().zip(&stamps).filter(|_| previous.is_some()) {
            if pem::is_incomplete(path)? || stamp(path)? != *before {
                return Err(Error::content(path, "the file is incomplete"));
            }
        }
        state.loaded = Some((Arc::clone(&value), stamps));
        Ok(value)
    }

    fn stamps(&self) -> Result<Vec<Stamp>, Error> {
        self.files.iter().map(|path| stamp(path)).collect()
    }
}

impl<T> std::fmt::Debug for FileBacked<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FileBacked").field(&self.files).finish()
    }
}

fn stamp(path: &Path) -> Result<Stamp, Error> {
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
