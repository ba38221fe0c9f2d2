//! The file system interface of the storage crates: directories, and files with positioned reads and writes.
//!
//! All disk access below `server` goes through [`Dir`] and [`File`]. [`real`] implements them with the operating system;
//! `sim` (with the feature `simulation`) simulates a disk that distinguishes written from durable data, so that a simulated crash can lose or tear writes.
//! [`overlay`] keeps all changes to a directory in memory, to try out what they would lead to.
//!
//! Invariants
//! - written data are durable only after [`File::sync_data`], and new, renamed or removed names only after [`Dir::sync`];
//! - calls may block; this crate starts no threads and reads no clock.

#[cfg(not(target_os = "linux"))]
compile_error!("retcd builds only for Linux.");

mod dir;
mod file;
pub mod overlay;
pub mod real;
#[cfg(any(test, feature = "simulation"))]
pub mod sim;
#[cfg(any(test, feature = "simulation"))]
pub mod suite;
mod times;

pub use dir::{Dir, Entry, OpenMode};
pub use file::{File, Lock, Map};
pub use times::Times;

use std::io;

/// Returns whether an error means that the volume has no space for this process: it is full (`ENOSPC`), or a quota is used up (`EDQUOT`).
#[must_use]
pub fn is_volume_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether the error of a read means that the data is lost: a bad sector (`EIO`), or a failed check of the file system.
/// A [`File`] on a disk that fails all reads returns another error.
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(
        Errno::from_io_error(error),
        Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN | Errno::NODATA)
    )
}

/// Returns whether the error of a call with valid arguments means that the file system lacks the operation, as network shares may.
#[must_use]
pub fn is_unsupported(error: &io::Error) -> bool {
    /// An internal code of Linux, which NFS returns too.
    const ENOTSUPP: i32 = 524;
    use nix::libc::{EINVAL, ENOLCK, ENOSYS, EOPNOTSUPP};
    matches!(error.raw_os_error(), Some(EINVAL | ENOLCK | ENOSYS | EOPNOTSUPP | ENOTSUPP))
}

/// Treats an operation that [the file system lacks](is_unsupported) as done.
pub fn if_supported(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if is_unsupported(&error) { Ok(()) } else { Err(error) })
}

/// Refuses anything but a plain file name, so that no path can lead out of the directory.
fn check_name(name: &str) -> io::Result<()> {
    if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\0']) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{name:?} is not a plain file name"),
        ));
    }
    Ok(())
}
