//! Opens the directories that the command line names, with etcd's texts for those that cannot be read.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bootstrap::Dirs;
use cmdline::Failure;
use vfs::real::{Owner, RealDir};

use crate::input::Input;

/// Returns the owner of a file or directory.
pub(crate) fn owner_of(path: &Path) -> io::Result<Owner> {
    Ok(Owner::from_metadata(&fs::metadata(path)?))
}

/// Opens the directories of a stopped member. `wal` names the log's directory; if it is empty, the log is in the data directory.
pub(crate) fn member_dirs(data: &str, wal: &str) -> Result<Dirs, Failure> {
    let member = Path::new(data).join("member");
    let wal = if wal.is_empty() { member.join("wal") } else { PathBuf::from(wal) };
    let open = |path: &Path| {
        RealDir::open_for_tool(path, None).map_err(|error| failure("open", path.display(), &error))
    };
    // Reports a missing log by its name.
    open(&wal)?;
    // `.` and `..` have to be looked up.
    let wal = match wal.file_name() {
        Some(_) => wal,
        None => wal.canonicalize().map_err(|error| failure("open", wal.display(), &error))?,
    };
    let Some(wal_name) = wal.file_name().and_then(OsStr::to_str).map(str::to_owned) else {
        return Err(Failure::error(format!("open {}: has no valid name", wal.display())));
    };
    Ok(Dirs { snap: open(&member.join("snap"))?, wal_parent: open(parent_of(&wal))?, wal_name })
}

/// Fails like etcdutl if a data directory has no database.
pub(crate) fn check_database(data: &str) -> Result<(), Failure> {
    let path = Path::new(data).join("member/snap").join(backend::DB_FILE);
    Input::open(path.as_os_str().as_bytes(), "stat").map(drop)
}

/// Returns the finding that a member has recorded about its database. The file's checksums may be valid or missing.
pub(crate) fn recorded_damage(data: &Path) -> Result<Option<backend::Damage>, Failure> {
    let member = data.join("member");
    if !member.is_dir() {
        return Ok(None);
    }
    let recorded = RealDir::open(&member).and_then(|dir| backend::Damage::load(&*dir));
    recorded.map_err(|error| failure("read the markers in", member.display(), &error))
}

/// Returns the directory that has this file or directory.
pub(crate) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    }
}

/// A failed step in the words of Go: `open x: permission denied`.
pub(crate) fn failure(step: &str, path: impl std::fmt::Display, error: &io::Error) -> Failure {
    Failure::error(format!("{step} {path}: {}", gotext::system_error(error)))
}
