//! The files of `--auto-join`: the record `member/auto-join`, and the data of a removed member.
//!
//! The record is inside `member`, so it is moved and deleted together with the data that it describes. etcd ignores it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use automation::recovery::Progress;
use backend::OwnFile;
use locks::Mutex;
use vfs::real::RealDir;

use crate::config::Config;
use crate::member::bootstrap::{self, StartError};
use crate::member::start_files;

/// Name of the directories with the data of a removed member.
const REMOVED: &str = "removed";

/// The right to write the record of a running member. It keeps a removal from being recorded between the read and the deletion of
/// [`RecordLock::clear_unless_removed`].
#[derive(Debug, Clone, Default)]
pub(in crate::member) struct RecordLock(Arc<Mutex<()>>);

fn path(config: &Config) -> PathBuf {
    config.member_dir().join(OwnFile::AutoJoin.name())
}

/// Returns whether [`move_data_aside`] has left a copy.
pub(super) fn has_old_data(config: &Config) -> bool {
    config.data_dir.join(REMOVED).exists() || config.db_path().with_file_name(REMOVED).exists()
}

pub(super) fn read(config: &Config) -> Result<Option<Progress>, StartError> {
    Ok(start_files::read(config)?.progress)
}

/// Replaces the record atomically and durably.
pub(super) fn write(config: &Config, record: &Progress) -> Result<(), StartError> {
    let path = path(config);
    let write = || {
        OwnFile::AutoJoin
            .replace(&*RealDir::open(config.member_dir())?, &serde_json::to_vec(record)?)
    };
    write().map_err(failed("write the state of --auto-join", &path))
}

impl RecordLock {
    pub(super) fn write_removed(&self, config: &Config) -> Result<(), StartError> {
        let _guard = self.0.lock_for_long();
        write(config, &Progress::REMOVED)
    }

    /// Deletes the record of finished work. A member can learn of its removal while it finishes, and its next start needs that record.
    pub(super) fn clear_unless_removed(&self, config: &Config) -> Result<(), StartError> {
        let _guard = self.0.lock_for_long();
        if read(config)? == Some(Progress::REMOVED) { Ok(()) } else { clear(config) }
    }
}

pub(super) fn clear(config: &Config) -> Result<(), StartError> {
    let path = path(config);
    let removed =
        RealDir::open(config.member_dir()).and_then(|dir| OwnFile::AutoJoin.remove(&*dir));
    allow_missing(removed).map_err(failed("delete the state of --auto-join", &path))
}

/// Moves `member` to `removed` in the data directory. A separate WAL directory, a mount point or a link must stay, so the files then move
/// to `removed` in their own directories. They replace an earlier copy. The database moves last, so the next start completes an
/// interrupted move.
pub(super) fn move_data_aside(config: &Config) -> Result<(), StartError> {
    let failed = |path: &Path| failed("move the old data aside; move it away yourself", path);
    let (member, wal) = (config.member_dir(), config.wal_path());
    let snap = member.join("snap");
    let stays =
        [&member, &snap, &wal].iter().any(|dir| dir.starts_with(&member) && is_mount_or_link(dir));
    let moves_segments = stays || config.has_dedicated_wal_dir();
    if moves_segments {
        move_files(&wal, ".wal").map_err(failed(&wal))?;
    }
    let old = if stays { &snap } else { &config.data_dir }.join(REMOVED);
    let moved = match stays {
        true => move_files(&member, "").and_then(|()| move_files(&snap, "")),
        false => RealDir::create(&old).and_then(|_| replace(&member, &old.join("member"))),
    };
    moved.map_err(failed(&member))?;
    tracing::warn!(
        path = %old.display(),
        wal_path = moves_segments.then(|| wal.join(REMOVED).display().to_string()),
        "auto-join: moved the data of the earlier membership aside; keep it until this member has joined, and the cluster has all your data"
    );
    // This creates the empty directories again.
    bootstrap::has_begun(config).map(drop)
}

/// Renaming `.` always fails, but the kernel compares the mounts first. Device numbers would not show a bind mount.
fn is_mount_or_link(dir: &Path) -> bool {
    let renamed = fs::rename(dir.join("."), dir.with_file_name("."));
    dir.is_symlink() || renamed.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}

/// Moves the files with this suffix to `removed` in their directory, in the order of their names.
fn move_files(dir: &Path, suffix: &str) -> io::Result<()> {
    let moving = dir.join("removing");
    for vfs::Entry { name, .. } in allow_missing(RealDir::open(dir).and_then(|dir| dir.list()))? {
        if name.ends_with(suffix) && !dir.join(&name).is_dir() {
            RealDir::create(&moving)?;
            rename(&dir.join(&name), &moving.join(&name))?;
        }
    }
    if moving.try_exists()? { replace(&moving, &dir.join(REMOVED)) } else { Ok(()) }
}

fn replace(from: &Path, to: &Path) -> io::Result<()> {
    allow_missing(fs::remove_dir_all(to)).and_then(|()| rename(from, to))
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)?;
    sync_parent(from)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

fn allow_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) }
    })
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StartError + use<> {
    let path = path.display().to_string();
    move |error| StartError::System {
        what,
        source: io::Error::new(error.kind(), format!("{path}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_join_keeps_a_removal_that_is_recorded_while_it_finishes() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new(dir.path().join("data"));
        fs::create_dir_all(config.member_dir()).unwrap();
        let lock = RecordLock::default();
        let learner = Progress::Learner { id: 1, is_replacement: false };
        write(&config, &learner).unwrap();
        lock.clear_unless_removed(&config).unwrap();
        assert_eq!(read(&config).unwrap(), None);

        for _ in 0..20 {
            write(&config, &learner).unwrap();
            std::thread::scope(|scope| {
                let removal = scope.spawn(|| lock.write_removed(&config).unwrap());
                while !removal.is_finished() {
                    lock.clear_unless_removed(&config).unwrap();
                    std::thread::yield_now();
                }
            });
            lock.clear_unless_removed(&config).unwrap();
            assert_eq!(read(&config).unwrap(), Some(Progress::REMOVED));
        }
    }

    #[test]
    fn auto_join_leaves_mount_points_and_links_in_place() {
        assert!(is_mount_or_link(Path::new("/proc")));
        for linked in ["member", "member/snap", "member/wal"] {
            let dir = tempfile::tempdir().unwrap();
            let (config, disk) = (Config::new(dir.path().join("data")), dir.path().join("disk"));
            let (member, link) = (config.member_dir(), config.data_dir.join(linked));
            for folder in ["snap", "wal", "lost+found"] {
                fs::create_dir_all(member.join(folder)).unwrap();
            }
            fs::rename(&link, &disk).unwrap();
            std::os::unix::fs::symlink(&disk, &link).unwrap();
            for content in ["first", "second"] {
                let files = ["snap/db", "wal/0.wal", "QUARANTINED"].map(|name| member.join(name));
                files.iter().try_for_each(|file| fs::write(file, content)).unwrap();
                write(&config, &Progress::REMOVED).unwrap();
                // A repeated move keeps the copy.
                (0..2).try_for_each(|_| move_data_aside(&config)).unwrap();
                for file in files {
                    let copy = file.with_file_name(REMOVED).join(file.file_name().unwrap());
                    assert_eq!(fs::read_to_string(copy).unwrap(), content);
                    assert!(!file.exists());
                }
                assert!(link.is_symlink() && has_old_data(&config), "{linked}");
                assert_eq!(read(&config).unwrap(), None);
            }
        }
    }

    #[test]
    fn auto_join_keeps_only_the_latest_data_of_a_removed_member() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("wal");
        fs::create_dir(dir.path().join("disk")).unwrap();
        std::os::unix::fs::symlink("disk", &wal).unwrap();
        let config = Config { wal_dir: Some(wal.clone()), ..Config::new(dir.path().join("data")) };
        for (content, is_interrupted) in [("first", false), ("second", true)] {
            for folder in [&wal, &config.member_dir().join("snap")] {
                fs::create_dir_all(folder).unwrap();
            }
            fs::write(config.db_path(), content).unwrap();
            fs::write(wal.join("0.wal"), content).unwrap();
            write(&config, &Progress::REMOVED).unwrap();
            assert_eq!(read(&config).unwrap(), Some(Progress::REMOVED));
            if is_interrupted {
                fs::create_dir(wal.join("removing")).unwrap();
                fs::rename(wal.join("0.wal"), wal.join("removing/0.wal")).unwrap();
            }
            move_data_aside(&config).unwrap();
            for copy in ["data/removed/member/snap/db", "disk/removed/0.wal"] {
                assert_eq!(fs::read_to_string(dir.path().join(copy)).unwrap(), content);
            }
            assert!(!config.has_log() && !config.db_path().exists());
            assert_eq!(read(&config).unwrap(), None);
        }
        fs::write(path(&config), "{").unwrap();
        assert!(format!("{:?}", read(&config).unwrap_err()).contains("member/auto-join"));
    }
}
