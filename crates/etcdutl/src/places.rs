//! The directories that `snapshot restore` and `backup` create.
//!
//! They get the owner of the data directory or, if it is missing, of the directory that it is created in. So root can restore for
//! a member that runs as another user. They are locked while they are filled: a second process would take the files for those
//! of a killed restore, and delete them.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use bootstrap::RestoreTarget;
use cmdline::Failure;
use vfs::Dir;
use vfs::real::RealDir;

use crate::files::{failure, owner_of, parent_of};

/// The directories that the flags name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Places {
    pub(crate) data: PathBuf,
    pub(crate) wal: PathBuf,
    /// Whether the log is directly in the member's directory, where it is by default.
    is_wal_in_member: bool,
}

impl Places {
    /// Checks that the directories are missing or empty.
    pub(crate) fn check_free(&self) -> Result<(), Failure> {
        let data = RealDir::open(&self.data);
        let is_free = match &data {
            Ok(dir) => bootstrap::is_free(dir).unwrap_or(false),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if !is_free {
            let text = format!("data-dir {:?} not empty or could not be read", self.data);
            return Err(Failure::error(text));
        }
        // A link without a target exists too.
        let is_wal_free = fs::symlink_metadata(&self.wal).is_err()
            || RealDir::open(&self.wal)
                .and_then(|wal| bootstrap::is_wal_free(&wal, data.as_ref().ok()))
                .unwrap_or(false);
        match is_wal_free {
            true => Ok(()),
            false => Err(Failure::error(format!("wal-dir {:?} exists", self.wal))),
        }
    }

    /// `wal` is empty if the log is to be in the data directory.
    pub(crate) fn of(data: &str, wal: &str) -> Self {
        let data = PathBuf::from(data);
        let member = data.join("member");
        let wal = if wal.is_empty() { member.join("wal") } else { PathBuf::from(wal) };
        // An absolute path and a relative one may name the same directory.
        let absolute = |path: &Path| path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let is_wal_in_member = absolute(parent_of(&wal)) == absolute(&member);
        Self { data, wal, is_wal_in_member }
    }

    /// Creates missing directories and calls `fill`. If that fails, removes them again.
    pub(crate) fn create<T>(
        &self,
        fill: impl FnOnce(&RestoreTarget) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut created = Vec::new();
        let filled = self.create_dirs(&mut created).and_then(|target| {
            // The process that has the lock uses the directories.
            let _locks = self.lock().inspect_err(|_| created.clear())?;
            fill(&target)
        });
        if filled.is_err() {
            // Parents come before their children. Directories with other files in them stay.
            created.sort();
            for path in created.iter().rev() {
                let _ = fs::remove_dir(path);
            }
        }
        filled
    }

    /// Locks the data directory and a separate WAL directory, until the returned files are closed.
    fn lock(&self) -> Result<Vec<File>, Failure> {
        let id = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
        let is_separate = !self.is_wal_in_member && id(&self.wal) != id(&self.data);
        let mut locks = Vec::new();
        for path in [&self.data].into_iter().chain(is_separate.then_some(&self.wal)) {
            // A directory without read permission, or on a file system without locks, is used without a lock.
            let Ok(dir) = File::open(path) else { continue };
            if matches!(dir.try_lock(), Err(TryLockError::WouldBlock)) {
                let text = format!("another restore or backup is writing to {path:?}");
                return Err(Failure::error(text));
            }
            locks.push(dir);
        }
        Ok(locks)
    }

    /// Creates the data directory and a separate WAL directory. Adds missing directories to `created`.
    fn create_dirs(&self, created: &mut Vec<PathBuf>) -> Result<RestoreTarget, Failure> {
        let Some(wal_name) = self.wal.file_name().and_then(|name| name.to_str()) else {
            return Err(Failure::error(format!("wal-dir {:?} has no valid name", self.wal)));
        };
        let mut places = self.data.ancestors().chain([Path::new(".")]);
        let owner = places.find_map(|path| owner_of(path).ok());
        let owner = owner.filter(|owner| owner.uid != 0);
        let mut create = |path: &Path| -> Result<Arc<dyn Dir>, Failure> {
            let missing = path.ancestors().take_while(|path| {
                !path.as_os_str().is_empty() && fs::symlink_metadata(path).is_err()
            });
            created.extend(missing.map(Path::to_owned));
            RealDir::create_for_tool(path, owner)
                .map_err(|error| failure("mkdir", path.display(), &error))
        };
        let data = create(&self.data)?;
        let wal_parent = match self.is_wal_in_member {
            true => None,
            false => {
                create(&self.wal)?;
                Some(create(parent_of(&self.wal))?)
            }
        };
        Ok(RestoreTarget { data, wal_parent, wal_name: wal_name.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_dir_may_name_the_default_place() {
        let default = Places::of("d", "");
        assert_eq!(default.wal, Path::new("d/member/wal"));
        assert!(default.is_wal_in_member);
        let absolute = path::absolute("d/member/log").unwrap();
        assert!(Places::of("d", absolute.to_str().unwrap()).is_wal_in_member);
        assert!(!Places::of("d", "w").is_wal_in_member);
        assert!(!Places::of("d", "d/wal").is_wal_in_member);
    }
}
