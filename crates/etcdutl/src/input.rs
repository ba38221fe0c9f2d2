//! The snapshot or database file that a command reads, with etcd's texts for files that cannot be opened.
//!
//! Only the file is opened, so its directory needs no read permission. Commands that need random access get a compressed file as a
//! temporary copy. The copy has no name, so no other user can open it, and it disappears with the process.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cmdline::Failure;
use vfs::Dir;
use vfs::real::single_file;

use crate::compressed::Compression;
use crate::files::{failure, parent_of};
use crate::log;

/// Names this file in log lines.
const CALLER: &str = "etcdutl/input.rs";
/// Size of the pieces in which a file is decompressed.
const PIECE_BYTES: usize = 1 << 20;

/// An open regular file, which may be compressed.
pub(crate) struct Input {
    file: File,
    path: PathBuf,
    compression: Option<Compression>,
}

/// A file that the storage crates can read, decompressed.
pub(crate) struct Located {
    /// A directory that has only this file.
    pub(crate) dir: Arc<dyn Dir>,
    /// Its name there.
    pub(crate) name: String,
    /// Its path as given, for messages.
    pub(crate) shown: String,
}

/// The reason why a file cannot be decompressed.
pub(crate) enum DecompressError {
    /// The file is damaged, or has no database.
    Content(String),
    /// The format is not supported, or the temporary copy cannot be written.
    Other(Failure),
}

impl From<DecompressError> for Failure {
    fn from(error: DecompressError) -> Self {
        match error {
            DecompressError::Content(text) => Self::error(text),
            DecompressError::Other(failure) => failure,
        }
    }
}

/// Opens a file, and decompresses it if necessary. `step` begins the error for a missing file.
pub(crate) fn locate(path: &[u8], step: &str) -> Result<Located, Failure> {
    Ok(Input::open(path, step)?.locate()?)
}

impl Input {
    /// Opens a file. `step` begins the error for a missing file.
    pub(crate) fn open(path: &[u8], step: &str) -> Result<Self, Failure> {
        let path = Path::new(OsStr::from_bytes(path));
        let shown = path.display();
        let found = fs::metadata(path).map_err(|error| failure(step, &shown, &error))?;
        if found.is_dir() {
            return Err(Failure::error(format!("open {shown}: is a directory")));
        }
        // Opening a pipe would wait for its other end.
        if !found.is_file() {
            return Err(Failure::error(format!("open {shown}: not a regular file")));
        }
        let file = File::open(path).map_err(|error| failure("open", &shown, &error))?;
        let compression =
            Compression::detect(&file).map_err(|error| failure("read", &shown, &error))?;
        Ok(Self { file, path: path.to_owned(), compression })
    }

    /// Prepares for copying the file. Warns if a running member has locked it. Otherwise holds a shared lock, so that a member
    /// that starts meanwhile waits.
    pub(crate) fn lock_or_warn(&self) {
        // Any other error means that the file system has no locks.
        if matches!(self.file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            let message = "copying the database of a running member: the copy may be inconsistent and lacks the latest writes; stop \
                           the member, or use 'etcdctl snapshot save'";
            log::warn(CALLER, message, &[("path", log::text(&self.path.display().to_string()))]);
        }
    }

    /// Calls `consume` with the decompressed content.
    pub(crate) fn read<T>(
        self,
        consume: impl FnOnce(&mut dyn Read) -> T,
    ) -> Result<T, DecompressError> {
        let Some(compression) = self.compression else { return Ok(consume(&mut &self.file)) };
        let step = format!("decompress {} ({compression})", self.path.display());
        let read =
            compression.read(&self.file, |source| consume(&mut Named { source, step: &step }));
        read.map_err(|error| match compression {
            Compression::Other(_) => {
                DecompressError::Other(Failure::error(format!("{step}: {error}")))
            }
            Compression::Gzip | Compression::Zstd | Compression::Zip => {
                DecompressError::Content(format!("{step}: {error}"))
            }
        })
    }

    /// Makes the file available for random access.
    pub(crate) fn locate(self) -> Result<Located, DecompressError> {
        let path = self.path.clone();
        let file = match self.compression {
            None => self.file,
            Some(_) => self.read(|source| temporary_copy(source, &path))??,
        };
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let dir = single_file(parent_of(&path), &name, file);
        Ok(Located { dir, name, shown: path.display().to_string() })
    }
}

/// Copies the decompressed content of the file at `path` to a file without a name.
fn temporary_copy(source: &mut dyn Read, path: &Path) -> Result<File, DecompressError> {
    // `/tmp` is often in memory, and a container may have neither directory.
    let first = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    let create = |dir: &Path| tempfile::tempfile_in(dir).map(|file| (file, dir.to_owned()));
    let failed = |dir: &Path, error: &io::Error| {
        DecompressError::Other(Failure::error(format!(
            "decompress {} to a temporary file in {}: {}; set TMPDIR to a directory with room for the database",
            path.display(),
            dir.display(),
            gotext::system_error(error)
        )))
    };
    let (mut copy, dir) = create(&first)
        .or_else(|error| {
            create(Path::new("/tmp")).or_else(|_| create(parent_of(path))).or(Err(error))
        })
        .map_err(|error| failed(&first, &error))?;
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        match source.read(&mut piece) {
            Ok(0) => return Ok(copy),
            Ok(count) => copy.write_all(&piece[..count]).map_err(|error| failed(&dir, &error))?,
            Err(error) => return Err(DecompressError::Content(error.to_string())),
        }
    }
}

/// Adds the file and its format to the errors of a decoder.
struct Named<'a> {
    source: &'a mut dyn Read,
    step: &'a str,
}

impl Read for Named<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer);
        read.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", self.step)))
    }
}
