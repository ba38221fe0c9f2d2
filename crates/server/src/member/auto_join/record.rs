//! The files of `--auto-join`: the record `member/auto-join`, and the data of a removed member.
//!
//! The record is inside `member`, so it is moved and deleted together with the data that it describes. etcd ignores it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use backend::OwnFile;
use serde::{Deserialize, Serialize};
use vfs::real::RealDir;

use crate::config::Config;
use crate::member::bootstrap::{self, StartError};

/// Unfinished work, or the end of the membership. A voter has no record.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", tag = "state")]
pub(super) enum Record {
    /// The member bootstraps a cluster with this token.
    Bootstrapping { token: String },
    /// The member has added itself, and is not promoted yet.
    Learner {
        id: u64,
        /// Whether it has removed its former self.
        #[serde(default)]
        is_replacement: bool,
    },
    /// The member was removed from its cluster.
    Removed,
}

fn path(config: &Config) -> PathBuf {
    config.member_dir().join(OwnFile::AutoJoin.name())
}

/// Returns the data directory to which the data of a removed member is moved.
pub(super) fn old_data_dir(config: &Config) -> PathBuf {
    config.data_dir.join("removed")
}

pub(super) fn read(config: &Config) -> Result<Option<Record>, StartError> {
    let path = path(config);
    let content = RealDir::open(config.member_dir()).and_then(|dir| OwnFile::AutoJoin.read(&*dir));
    let read = content
        .and_then(|content| Ok(content.map(|bytes| serde_json::from_slice(&bytes)).transpose()?));
    allow_missing(read).map_err(failed("read the state of --auto-join", &path))
}

/// Replaces the record atomically and durably.
pub(super) fn write(config: &Config, record: &Record) -> Result<(), StartError> {
    let path = path(config);
    let write = || {
        OwnFile::AutoJoin
            .replace(&*RealDir::open(config.member_dir())?, &serde_json::to_vec(record)?)
    };
    write().map_err(failed("write the state of --auto-join", &path))
}

pub(super) fn clear(config: &Config) -> Result<(), StartError> {
    let path = path(config);
    let removed =
        RealDir::open(config.member_dir()).and_then(|dir| OwnFile::AutoJoin.remove(&*dir));
    allow_missing(removed).map_err(failed("delete the state of --auto-join", &path))
}

/// Moves the member's data to [`old_data_dir`], and a separate WAL to `removed` in its directory. They replace an earlier
/// copy. The record moves last, so the next start completes an interrupted move.
pub(super) fn move_data_aside(config: &Config) -> Result<(), StartError> {
    let replace = |from: &Path, to: &Path| {
        let moved = allow_missing(fs::remove_dir_all(to)).and_then(|()| rename(from, to));
        moved.map_err(failed("move the old data aside; move it away yourself", from))
    };
    let old = old_data_dir(config);
    RealDir::create(&old).map_err(failed("create a directory for the old data", &old))?;
    let (wal, moving) = (config.wal_path(), config.wal_path().join("removing"));
    if config.has_dedicated_wal_dir() && (config.has_log() || moving.exists()) {
        move_segments(&wal, &moving)
            .map_err(failed("move the old WAL aside; move it away yourself", &wal))?;
        replace(&moving, &wal.join("removed"))?;
    }
    replace(&config.member_dir(), &old.join("member"))?;
    tracing::warn!(
        path = %old.display(),
        wal_path = config.has_dedicated_wal_dir().then(|| wal.join("removed").display().to_string()),
        "auto-join: moved the data of the earlier membership aside; delete it when this member has joined"
    );
    // This creates the empty directories again.
    bootstrap::has_begun(config).map(drop)
}

/// The directory itself stays, because it may be a mount point or a link to another disk.
fn move_segments(wal: &Path, to: &Path) -> io::Result<()> {
    RealDir::create(to)?;
    for entry in fs::read_dir(wal)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|end| end == "wal") {
            rename(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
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
            write(&config, &Record::Removed).unwrap();
            assert_eq!(read(&config).unwrap(), Some(Record::Removed));
            if is_interrupted {
                move_segments(&wal, &wal.join("removing")).unwrap();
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
