//! Replaces the files of a member, and keeps the old ones.
//!
//! `member`, `member/snap` and the WAL directory may each be a mount point or a link. So the directories stay, and the files move:
//!
//! | Step | After a kill, the member | and the next command |
//! | --- | --- | --- |
//! | create the guard, write the new files in the staging directory, create the marker | starts with the old data | begins again |
//! | move the old files to `old-TIME`, **the database first** | refuses to start | continues |
//! | rename the marker, move the new files in, **the database last** | refuses to start | continues |
//! | delete the staging directory and the guard | starts with the new data | deletes them |
//!
//! The guard is [`bootstrap::UNFINISHED`], with which a member does not start unless it has a database. The marker is a file in it, whose
//! name has the step and `old-TIME`. It counts only while there is no database: otherwise the member may have run since, and the staged
//! files would lack its writes.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, chown, symlink,
};
use std::path::{Path, PathBuf};

use backend::{DB_FILE, OwnFile};
use cmdline::Failure;
use config::Config;

use crate::Outcome;
use crate::files::{failure, parent_of};

/// The staging directory. It is in `member/snap`, so that the new database is written on the volume that it is meant for.
const STAGING: &str = "staging";
/// The beginnings of the marker's name.
const MOVING_OUT: &str = "moving-out.";
const MOVING_IN: &str = "moving-in.";

/// The user who gets the new files.
#[derive(Debug, Clone, Copy)]
pub(super) struct Owner {
    pub(super) uid: u32,
    pub(super) gid: Option<u32>,
}

/// The directories of a member.
pub(super) struct Swap {
    data: PathBuf,
    wal: PathBuf,
    owner: Owner,
}

/// A directory whose files are replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Member,
    Wal,
    Snap,
}

impl Part {
    /// Parents come before their children, and the directory of the database comes last.
    const ALL: [Self; 3] = [Self::Member, Self::Wal, Self::Snap];

    /// Returns its place in a data directory with the default layout.
    fn under(self, data: &Path) -> PathBuf {
        data.join(match self {
            Self::Member => "member",
            Self::Wal => "member/wal",
            Self::Snap => "member/snap",
        })
    }
}

impl Swap {
    /// Without an `owner`, the files get that of the member's directory, or of its nearest parent that exists.
    pub(super) fn new(config: &Config, owner: Option<Owner>) -> Result<Self, Failure> {
        let member = config.member_dir();
        let nearest = member.ancestors().find(|path| path.exists()).unwrap_or(&member);
        let found = fs::metadata(nearest).map_err(failed("stat", nearest))?;
        let owner = owner.unwrap_or(Owner { uid: found.uid(), gid: Some(found.gid()) });
        let user = rustix::process::geteuid();
        if !user.is_root() && user.as_raw() != owner.uid {
            return Err(Failure::error("run this command as root, or as the member's user"));
        }
        Ok(Self { data: config.data_dir.clone(), wal: config.wal_path(), owner })
    }

    pub(super) fn owner(&self) -> Owner {
        self.owner
    }

    /// Returns whether the old WAL would stay inside a separate WAL directory, whose content etcd deletes when it creates a WAL.
    pub(super) fn keeps_wal_inside(&self) -> Result<bool, Failure> {
        Ok(self.has_separate_wal()
            && !self.wal.is_symlink()
            && !self.can_move_beside_wal()
            && !self.old_files(Part::Wal)?.is_empty())
    }

    /// Returns whether the member has a database, a raft snapshot or a WAL.
    pub(super) fn has_data(&self) -> Result<bool, Failure> {
        Ok(!self.old_files(Part::Snap)?.is_empty() || !self.old_files(Part::Wal)?.is_empty())
    }

    /// Returns whether a command was killed while it moved the files.
    pub(super) fn is_interrupted(&self) -> Result<bool, Failure> {
        Ok(self.marker()?.is_some() && !self.has_database()?)
    }

    /// Completes or discards the work of a command that was killed. Returns the place of the data that it has moved aside.
    pub(super) fn resume(&self) -> Result<Option<PathBuf>, Failure> {
        if self.is_interrupted()? {
            return self.complete();
        }
        // Without a database, the guard has to stay: the member would start empty.
        if self.has_database()? {
            self.clean_up()?;
        }
        Ok(None)
    }

    /// Calls `stage` with an empty data directory, and then gives the member the files in it. Also returns the place of the old files,
    /// if there were any.
    pub(super) fn replace<T>(
        &self,
        stage: impl FnOnce(&Path) -> Result<T, Failure>,
    ) -> Result<(T, Option<PathBuf>), Failure> {
        assert!(self.marker()?.is_none(), "an interrupted swap is resumed first");
        let had_guard = self.guard().exists();
        let staged =
            self.create_dirs().and_then(|()| stage(&self.staging())).inspect_err(|_| {
                // The first error is reported. If this fails too, the files are like those of a killed command.
                let _ = if had_guard { remove_tree(&self.staging()) } else { self.clean_up() };
            })?;
        let marker = self.guard().join(format!("{MOVING_OUT}{}", self.unused_name()));
        File::create_new(&marker).map_err(failed("create", &marker))?;
        sync(&self.guard())?;
        Ok((staged, self.complete()?))
    }

    fn create_dirs(&self) -> Outcome {
        self.create_dir(&self.data)?;
        self.create_dir(&self.guard())?;
        for part in Part::ALL {
            self.create_dir(&self.dir(part))?;
        }
        remove_tree(&self.staging())?;
        self.create_dir(&self.staging())
    }

    /// Takes the steps after the creation of the marker. Each can be repeated.
    fn complete(&self) -> Result<Option<PathBuf>, Failure> {
        let marker = self
            .marker()?
            .ok_or_else(|| Failure::error("another program has changed the data directory"))?;
        let name = kept_name(&marker);
        if marker.starts_with(MOVING_OUT) {
            self.move_out(name)?;
            self.move_file(
                &self.guard().join(&marker),
                &self.guard().join(format!("{MOVING_IN}{name}")),
            )?;
        }
        self.move_in()?;
        self.clean_up()?;
        let kept = self.data.join(name);
        Ok(kept.exists().then_some(kept))
    }

    fn move_out(&self, name: &str) -> Outcome {
        let kept = self.data.join(name);
        self.create_dir(&kept)?;
        for part in Part::ALL {
            self.create_kept_dir(part, name)?;
        }
        // The list of an earlier reset is no data.
        let lists = [OwnFile::Join.name(), OwnFile::Reset.name()];
        for part in Part::ALL.into_iter().rev() {
            for file in self.old_files(part)?.iter().rev() {
                let from = self.dir(part).join(file);
                let to = part.under(&kept).join(file);
                if lists.iter().any(|list| file == list) {
                    fs::remove_file(&from).map_err(failed("remove", &from))?;
                } else if to.exists() {
                    return Err(Failure::error(format!(
                        "{from:?} was created after an interrupted command had moved the member's own to {to:?}: move it away"
                    )));
                } else {
                    self.move_file(&from, &to)?;
                }
            }
        }
        Ok(())
    }

    /// Creates the directory for the old files of a part. If the part is on another volume, they stay on it, behind a link.
    fn create_kept_dir(&self, part: Part, name: &str) -> Outcome {
        let wanted = part.under(&self.data.join(name));
        if wanted.exists() {
            return Ok(());
        }
        let nearby = self.nearby_dir(part, name);
        self.create_dir(&nearby)?;
        let placed = match fs::rename(&nearby, &wanted) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                // Not through the member's own link, which etcd replaces.
                fs::canonicalize(&nearby).and_then(|real| symlink(real, &wanted))
            }
            renamed => renamed,
        };
        placed.map_err(failed("create", &wanted))?;
        sync(parent_of(&wanted))
    }

    fn move_in(&self) -> Outcome {
        for part in Part::ALL {
            let staged = part.under(&self.staging());
            for file in files(&staged)? {
                self.move_file(&staged.join(&file), &self.dir(part).join(&file))?;
            }
        }
        Ok(())
    }

    /// Deletes the staging directory, the guard, and a directory for old files that has got none.
    fn clean_up(&self) -> Outcome {
        if let Some(marker) = self.marker()? {
            let name = kept_name(&marker);
            let kept = self.data.join(name);
            // These fail, as they should, for a directory that has files.
            for part in Part::ALL.into_iter().rev() {
                let _ = fs::remove_dir(part.under(&kept));
                if fs::remove_dir(self.nearby_dir(part, name)).is_ok() {
                    let _ = fs::remove_file(part.under(&kept));
                }
            }
            let _ = fs::remove_dir(kept);
            // The marker must not outlive the staged files.
            let marker = self.guard().join(marker);
            fs::remove_file(&marker).map_err(failed("remove", &marker))?;
            sync(&self.guard())?;
        }
        remove_tree(&self.staging())?;
        remove_tree(&self.guard())
    }

    /// Moves a file durably. Only the small new files may have to be copied to another volume.
    fn move_file(&self, from: &Path, to: &Path) -> Outcome {
        match fs::rename(from, to) {
            Ok(()) => sync(parent_of(to))?,
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                self.copy_file(from, to).map_err(failed("write", to))?;
                sync(parent_of(to))?;
                fs::remove_file(from).map_err(failed("remove", from))?;
            }
            Err(error) => return Err(failure("move", from.display(), &error)),
        }
        sync(parent_of(from))
    }

    fn copy_file(&self, from: &Path, to: &Path) -> io::Result<()> {
        // A killed command may have left a part of the copy.
        if to.exists() {
            fs::remove_file(to)?;
        }
        let mut copy = File::options().write(true).create_new(true).mode(0o600).open(to)?;
        self.set_owner(to)?;
        io::copy(&mut File::open(from)?, &mut copy)?;
        copy.sync_all()
    }

    /// Creates a directory and its parents durably, unless it exists, and gives it to the member's user.
    fn create_dir(&self, path: &Path) -> Outcome {
        if path.is_symlink() && !path.exists() {
            return Err(Failure::error(format!(
                "{path:?} links to a missing directory: mount or create that first"
            )));
        }
        if !path.exists() {
            let parent = parent_of(path);
            if !parent.exists() {
                self.create_dir(parent)?;
            }
            DirBuilder::new().mode(0o700).create(path).map_err(failed("mkdir", path))?;
            sync(parent)?;
        }
        self.set_owner(path).map_err(failed("chown", path))
    }

    fn set_owner(&self, path: &Path) -> io::Result<()> {
        let Owner { uid, gid } = self.owner;
        if fs::metadata(path)?.uid() == uid { Ok(()) } else { chown(path, Some(uid), gid) }
    }

    /// Returns the member's files in a part. A separate WAL directory may have those of other programs too.
    fn old_files(&self, part: Part) -> Result<Vec<OsString>, Failure> {
        let mut names = files(&self.dir(part))?;
        if part == Part::Wal {
            let endings = [".wal", ".tmp", ".lost", ".broken"];
            names.retain(|name| {
                endings.iter().any(|ending| name.to_string_lossy().ends_with(ending))
            });
        }
        Ok(names)
    }

    fn has_database(&self) -> Result<bool, Failure> {
        Ok(self.old_files(Part::Snap)?.iter().any(|name| name == DB_FILE))
    }

    fn marker(&self) -> Result<Option<String>, Failure> {
        let mut names = files(&self.guard())?.into_iter().flat_map(OsString::into_string);
        Ok(names.find(|name| name.starts_with(MOVING_OUT) || name.starts_with(MOVING_IN)))
    }

    /// Returns a name such as `old-20260131T140500Z`. It has no colon, which `scp` and `rsync` would take for a host.
    fn unused_name(&self) -> String {
        let base = jiff::Timestamp::now().strftime("old-%Y%m%dT%H%M%SZ").to_string();
        let mut name = base.clone();
        let mut number = 1;
        while self.data.join(&name).exists() {
            number += 1;
            name = format!("{base}-{number}");
        }
        name
    }

    fn dir(&self, part: Part) -> PathBuf {
        if part == Part::Wal { self.wal.clone() } else { part.under(&self.data) }
    }

    /// Returns the place for the old files of a part that is on another volume.
    fn nearby_dir(&self, part: Part, name: &str) -> PathBuf {
        if part == Part::Wal && self.has_separate_wal() && self.can_move_beside_wal() {
            let own = self.wal.file_name().unwrap_or_default().to_string_lossy();
            return self.wal.with_file_name(format!("{own}.{name}"));
        }
        self.dir(part).join(format!("{name}.files"))
    }

    fn has_separate_wal(&self) -> bool {
        self.wal != Part::Wal.under(&self.data)
    }

    /// Returns whether files can be renamed from the WAL directory into its parent. Renaming `.` always fails, but the kernel compares the
    /// mounts first.
    fn can_move_beside_wal(&self) -> bool {
        let parent = parent_of(&self.wal);
        let renamed = fs::rename(self.wal.join("."), parent.join("."));
        !renamed.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
            && rustix::fs::access(parent, rustix::fs::Access::WRITE_OK).is_ok()
    }

    fn guard(&self) -> PathBuf {
        self.data.join(bootstrap::UNFINISHED)
    }

    fn staging(&self) -> PathBuf {
        self.dir(Part::Snap).join(STAGING)
    }
}

/// Returns the `old-TIME` in a marker's name.
fn kept_name(marker: &str) -> &str {
    marker.trim_start_matches(MOVING_OUT).trim_start_matches(MOVING_IN)
}

/// Lists the files of a directory that may be missing, the database last.
fn files(dir: &Path) -> Result<Vec<OsString>, Failure> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("list", dir))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed("list", dir))?;
        if !entry.path().is_dir() {
            names.push(entry.file_name());
        }
    }
    names.sort_by_key(|name| name == DB_FILE);
    Ok(names)
}

fn remove_tree(path: &Path) -> Outcome {
    match fs::remove_dir_all(path) {
        Ok(()) => sync(parent_of(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failure("remove", path.display(), &error)),
    }
}

fn sync(dir: &Path) -> Outcome {
    File::open(dir)
        .and_then(|opened| vfs::if_supported(opened.sync_all()))
        .map_err(failed("sync", dir))
}

fn failed(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| failure(step, path.display(), &error)
}
