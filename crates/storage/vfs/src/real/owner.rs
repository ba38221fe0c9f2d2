//! The owner that an offline tool gives to new files, so that the member's user can open them.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, fchown};

use rustix::fs::Mode;

use super::FILE_MODE;

/// User, group and file mode for new files and directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// Id of the user.
    pub uid: u32,
    gid: u32,
    file_mode: u32,
}

impl Owner {
    /// Returns the owner of a file or directory. New files get the mode of a file too.
    #[must_use]
    pub fn from_metadata(found: &fs::Metadata) -> Self {
        let file_mode =
            if found.is_file() { (found.mode() & 0o666) | FILE_MODE } else { FILE_MODE };
        Self { uid: found.uid(), gid: found.gid(), file_mode }
    }

    /// Sets user and group as far as this process may. The file stays its own without `CAP_CHOWN`, on a file system without
    /// owners, or if its user namespace does not have the ids.
    pub(super) fn give(self, fd: &OwnedFd) -> io::Result<()> {
        let given = fchown(fd, Some(self.uid), Some(self.gid));
        unless_refused(given.or_else(|_| fchown(fd, None, Some(self.gid))))
    }

    /// Like [`Owner::give`], and sets the mode.
    pub(super) fn give_file(self, fd: &OwnedFd) -> io::Result<()> {
        let mode = Mode::from_raw_mode(self.file_mode);
        unless_refused(rustix::fs::fchmod(fd, mode).map_err(io::Error::from))?;
        self.give(fd)
    }
}

fn unless_refused(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        result => crate::if_supported(result),
    }
}
