//! Log rotation (`--enable-log-rotation`): a file that has grown too large is renamed, and a new one started.
//!
//! ```text
//! etcd.log                              the current file
//! etcd-2026-11-22T15-28-10.502.log      rotated at that time
//! etcd-2026-11-22T15-28-10.502.log.gz   the same with "compress"
//! ```
//!
//! Rotated files are deleted when there are more than `maxbackups`, or when they are older than `maxage` days. A separate
//! thread compresses and deletes files, at the start and after each rotation, so that no line waits for it. If a file cannot be
//! renamed, it goes on growing: losing lines would be worse.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use config::Version;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use serde::Deserialize;

const MIB: u64 = 1024 * 1024;
/// The maximum size if `maxsize` is 0.
const MAX_SIZE_DEFAULT_MIB: u64 = 100;
/// The mode of a new file that only its owner may read.
const PRIVATE: u32 = 0o600;
/// The mode of a new file that log collectors of other users may read too.
const READABLE: u32 = 0o644;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// How files are rotated, with the keys of `--log-rotation-config-json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// Size in MiB beyond which a file is rotated; 0 means 100.
    maxsize: u64,
    /// Days that a rotated file is kept; 0 means for ever.
    maxage: u64,
    /// Number of rotated files that are kept; 0 means all.
    maxbackups: usize,
    /// Whether file names have local time instead of UTC.
    localtime: bool,
    /// Whether rotated files are compressed.
    compress: bool,
    /// Whether only its owner may read a new file, as with etcd from 3.6 on. A file that exists keeps its mode, also when it is
    /// rotated. If the version is only known when the member has started, [`make_private`] follows.
    #[serde(skip)]
    pub is_private: bool,
    /// Whether old files stay until the next rotation. A reload opens files before it knows that it succeeds.
    #[serde(skip)]
    pub delays_cleaning: bool,
}

impl Default for Rotation {
    fn default() -> Self {
        Self {
            maxsize: 100,
            maxage: 0,
            maxbackups: 0,
            localtime: false,
            compress: false,
            is_private: false,
            delays_cleaning: false,
        }
    }
}

impl Rotation {
    /// Whether a member of this version makes private log files. With etcd 3.5, log collectors of other users read them.
    #[must_use]
    pub fn is_private_in(version: Version) -> bool {
        version.has_private_log_files()
    }
}

/// Whether the path is a link such as `/dev/stdout`, which may lead to a regular file.
fn names_a_descriptor(path: &Path) -> bool {
    let is_special = |path: &Path| {
        ["/proc", "/dev/fd", "/dev/stdout", "/dev/stderr"].iter().any(|name| path.starts_with(name))
    };
    fs::read_link(path).is_ok_and(|target| is_special(path) || is_special(&target))
}

/// An open log file, with its rotation.
#[derive(Debug)]
pub(crate) struct RotatingFile {
    path: PathBuf,
    rotation: Rotation,
    max_bytes: u64,
    file: File,
    len_bytes: u64,
    /// The thread that compresses and deletes rotated files; at most one runs at a time.
    cleaner: Option<std::thread::JoinHandle<()>>,
}

impl RotatingFile {
    /// Opens the file for appending.
    pub(crate) fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let mib = if rotation.maxsize == 0 { MAX_SIZE_DEFAULT_MIB } else { rotation.maxsize };
        Self::open_with(path, rotation, mib.saturating_mul(MIB))
    }

    fn open_with(path: &Path, rotation: Rotation, max_bytes: u64) -> io::Result<Self> {
        let file = open(path, if rotation.is_private { PRIVATE } else { READABLE })?;
        let found = file.metadata()?;
        let mut log = Self {
            path: path.to_owned(),
            rotation,
            max_bytes,
            file,
            len_bytes: found.len(),
            cleaner: None,
        };
        if !found.is_file() || names_a_descriptor(path) {
            // A device, a pipe or standard output is never rotated: it does not fill up, and renaming it would take it from everyone else who
            // uses it.
            log.max_bytes = u64::MAX;
        } else if !log.rotation.delays_cleaning {
            log.start_cleaner(SystemTime::now());
        }
        Ok(log)
    }

    /// Writes a line. If the file would become too large, rotates it first.
    pub(crate) fn write(&mut self, text: &[u8], now: SystemTime) -> io::Result<()> {
        let len = text.len() as u64;
        if self.len_bytes > 0 && self.len_bytes.saturating_add(len) > self.max_bytes {
            // After an error, the next line tries again.
            let _ = self.rotate(now);
        }
        self.file.write_all(text)?;
        self.len_bytes += len;
        Ok(())
    }

    fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        let aside = backup_path(&self.path, now, self.rotation.localtime)?;
        let permissions = self.file.metadata()?.permissions();
        match fs::rename(&self.path, aside) {
            // Another program has moved or deleted the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.file = open(&self.path, PRIVATE)?;
        self.len_bytes = 0;
        // The new file gets the mode of the old one, whatever the umask is.
        self.file.set_permissions(permissions)?;
        self.start_cleaner(now);
        Ok(())
    }

    /// Starts a thread that compresses and deletes rotated files, unless one is still busy.
    fn start_cleaner(&mut self, now: SystemTime) {
        if self.cleaner.as_ref().is_some_and(|cleaner| !cleaner.is_finished()) {
            return;
        }
        let (path, rotation) = (self.path.clone(), self.rotation.clone());
        // If no thread can be started, the next rotation cleans up.
        self.cleaner = std::thread::Builder::new()
            .name("log files".to_owned())
            .spawn(move || {
                if let Err(error) = clean(&path, &rotation, now) {
                    tracing::warn!(path = %path.display(), %error, "failed to clean up rotated log files");
                }
            })
            .ok();
    }
}

/// Opens a file for appending, and makes its directory if necessary. A new file gets this mode, without the bits of the umask.
fn open(path: &Path, mode: u32) -> io::Result<File> {
    if let Some(folder) = path.parent().filter(|folder| *folder != Path::new("")) {
        fs::create_dir_all(folder)?;
    }
    OpenOptions::new().append(true).create(true).mode(mode).open(path)
}

/// Gives files the mode of [`Rotation::is_private`]. Files that replace them get it too.
pub fn make_private(files: &[PathBuf]) {
    for path in files {
        if let Err(error) = fs::set_permissions(path, Permissions::from_mode(PRIVATE)) {
            tracing::warn!(path = %path.display(), %error, "failed to restrict the permissions of a log file");
        }
    }
}

/// Splits a file name into stem and extension: `etcd` and `.log`.
fn parts(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    match name.rfind('.') {
        Some(at) => (name[..at].to_owned(), name[at..].to_owned()),
        None => (name, String::new()),
    }
}

/// Format of the time in the name of a rotated file, up to the seconds.
const NAME_TIME: &str = "%Y-%m-%dT%H-%M-%S";

fn backup_path(path: &Path, now: SystemTime, is_local: bool) -> io::Result<PathBuf> {
    let zone = if is_local { TimeZone::system() } else { TimeZone::UTC };
    let now: ZonedDateTime =
        Timestamp::try_from(now).map_err(io::Error::other)?.to_zoned_datetime(zone);
    let (stem, extension) = parts(path);
    let millis = now.subsec_nanosecond() / 1_000_000;
    Ok(path.with_file_name(format!("{stem}-{}.{millis:03}{extension}", now.strftime(NAME_TIME))))
}

/// The time in the name of a rotated file; `None` if the file is not one of this log.
fn backup_time(name: &str, (stem, extension): &(String, String)) -> Option<DateTime> {
    let time =
        name.strip_prefix(stem.as_str())?.strip_prefix('-')?.strip_suffix(extension.as_str())?;
    let (time, millis) = time.rsplit_once('.')?;
    if millis.len() != 3 || !millis.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    DateTime::strptime(NAME_TIME, time).ok()
}

/// Deletes rotated files that are too many or too old, and compresses the others. Also deletes the compressed copy of a file that
/// is still there: the process ended before the copy was complete.
fn clean(path: &Path, rotation: &Rotation, now: SystemTime) -> io::Result<()> {
    let folder = path.parent().filter(|f| *f != Path::new("")).unwrap_or(Path::new("."));
    let names = fs::read_dir(folder)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<BTreeSet<String>>>()?;
    let log = parts(path);
    let mut backups: Vec<(DateTime, PathBuf)> = Vec::new();
    for name in &names {
        let packed = name.strip_suffix(".gz");
        let Some(time) = backup_time(packed.unwrap_or(name), &log) else { continue };
        let file = folder.join(name);
        if packed.is_some_and(|plain| names.contains(plain)) {
            fs::remove_file(file)?;
        } else {
            backups.push((time, file));
        }
    }
    // Newest first. Within a second, the names decide, since they have the milliseconds.
    backups.sort_by(|a, b| b.cmp(a));
    if rotation.maxbackups > 0 {
        let kept = backups.len().min(rotation.maxbackups);
        for (_, file) in backups.drain(kept..) {
            fs::remove_file(file)?;
        }
    }
    if rotation.maxage > 0 {
        let zone = if rotation.localtime { TimeZone::system() } else { TimeZone::UTC };
        let days = u32::try_from(rotation.maxage).unwrap_or(u32::MAX);
        let oldest = now
            .checked_sub(DAY * days)
            .and_then(|time| Timestamp::try_from(time).ok())
            .map(|time| time.to_zoned_datetime(zone).datetime());
        for (time, file) in &backups {
            if oldest.is_some_and(|oldest| *time < oldest) {
                fs::remove_file(file)?;
            }
        }
        backups.retain(|(time, _)| oldest.is_none_or(|oldest| *time >= oldest));
    }
    if rotation.compress {
        for (_, file) in &backups {
            if file.extension().is_none_or(|extension| extension != "gz") {
                compress_file(file)?;
            }
        }
    }
    Ok(())
}

/// Compresses a file, and then deletes it. After a crash in between, [`clean`] finds both files and begins again.
fn compress_file(file: &Path) -> io::Result<()> {
    let mut name = file.as_os_str().to_owned();
    name.push(".gz");
    let compress = || {
        let mut plain = File::open(file)?;
        let packed = OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(&name)?;
        packed.set_permissions(plain.metadata()?.permissions())?;
        let mut encoder = flate2::write::GzEncoder::new(packed, flate2::Compression::default());
        io::copy(&mut plain, &mut encoder)?;
        encoder.finish()?.sync_all()
    };
    if let Err(error) = compress() {
        // An incomplete copy would only take space, of which there may be none left. If it stays, the next run deletes it.
        let _ = fs::remove_file(&name);
        return Err(error);
    }
    fs::remove_file(file)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn log_rotation_leaves_pipes_and_devices_alone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pipe");
        let made = std::process::Command::new("mkfifo").arg(&path).status().unwrap();
        assert!(made.success());
        // With a reader, opening the pipe for writing does not wait.
        let reader = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let mut log = RotatingFile::open_with(&path, Rotation::default(), 25).unwrap();
        for _ in 0..9 {
            log.write(b"a line of text\n", at(0)).unwrap();
        }
        assert_eq!(names(folder.path()), ["pipe"]);
        drop(reader);
    }

    #[test]
    fn log_rotation_leaves_a_link_to_a_descriptor_alone() {
        use std::os::fd::AsRawFd as _;
        let (folder, redirected) = (tempfile::tempdir().unwrap(), tempfile::tempfile().unwrap());
        let path = folder.path().join("stdout");
        std::os::unix::fs::symlink(format!("/proc/self/fd/{}", redirected.as_raw_fd()), &path)
            .unwrap();
        let mut log = RotatingFile::open_with(&path, Rotation::default(), 25).unwrap();
        for _ in 0..9 {
            log.write(b"a line of text\n", at(0)).unwrap();
        }
        assert_eq!(names(folder.path()), ["stdout"]);
    }

    fn at(millis: u64) -> SystemTime {
        // 2026-11-22T15:28:10Z
        SystemTime::UNIX_EPOCH + Duration::from_millis(1_795_361_290_000 + millis)
    }

    /// Writes `lines` of ten bytes, a second apart, with room for two in a file.
    fn write(folder: &Path, rotation: Rotation, lines: u64) {
        let mut log = RotatingFile::open_with(&folder.join("etcd.log"), rotation, 25).unwrap();
        for line in 0..lines {
            log.write(format!("line {line:04}\n").as_bytes(), at(line * 1000 + 502)).unwrap();
            // Wait for the cleaner before looking at the files.
            if let Some(cleaner) = log.cleaner.take() {
                cleaner.join().unwrap();
            }
        }
    }

    #[test]
    fn log_rotation_renames_full_files_with_their_time() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), Rotation::default(), 5);
        assert_eq!(
            names(folder.path()),
            ["etcd-2026-11-22T15-28-12.502.log", "etcd-2026-11-22T15-28-14.502.log", "etcd.log"]
        );
        assert_eq!(fs::read(folder.path().join("etcd.log")).unwrap(), b"line 0004\n");
        // An existing file is appended to, not overwritten.
        write(folder.path(), Rotation::default(), 1);
        assert_eq!(fs::read(folder.path().join("etcd.log")).unwrap(), b"line 0004\nline 0000\n");
    }

    #[test]
    fn log_rotation_keeps_maxbackups_files_and_compresses_them() {
        let folder = tempfile::tempdir().unwrap();
        let rotation = Rotation { maxbackups: 2, compress: true, ..Rotation::default() };
        fs::write(folder.path().join("etcd-notes.log"), "not ours").unwrap();
        write(folder.path(), rotation, 9);
        assert_eq!(
            names(folder.path()),
            [
                "etcd-2026-11-22T15-28-16.502.log.gz",
                "etcd-2026-11-22T15-28-18.502.log.gz",
                "etcd-notes.log",
                "etcd.log"
            ]
        );
        let packed = File::open(folder.path().join("etcd-2026-11-22T15-28-18.502.log.gz")).unwrap();
        let mut text = String::new();
        flate2::read::GzDecoder::new(packed).read_to_string(&mut text).unwrap();
        assert_eq!(text, "line 0006\nline 0007\n");
    }

    fn mode(file: &Path) -> u32 {
        fs::metadata(file).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn log_rotation_keeps_the_mode_of_the_file() {
        for is_private in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let rotation = Rotation { compress: true, is_private, ..Rotation::default() };
            write(folder.path(), rotation.clone(), 1);
            let log = folder.path().join("etcd.log");
            let other_file = folder.path().join("other");
            fs::write(&other_file, "").unwrap();
            // The umask of this process applies to both.
            assert_eq!(mode(&log), mode(&other_file) & if is_private { 0o600 } else { 0o644 });
            fs::remove_file(other_file).unwrap();
            // An operator lets a group read the file.
            fs::set_permissions(&log, Permissions::from_mode(0o664)).unwrap();
            write(folder.path(), rotation, 3);
            let names = names(folder.path());
            assert_eq!(names.len(), 2, "{names:?}");
            for name in names {
                assert_eq!(mode(&folder.path().join(&name)), 0o664, "{name}");
            }
        }
    }

    #[test]
    fn log_rotation_after_a_crash_compresses_the_file_again() {
        let folder = tempfile::tempdir().unwrap();
        let names_and_texts = [
            ("etcd-2026-11-22T15-28-01.000.log.gz", "complete"),
            ("etcd-2026-11-22T15-28-02.000.log", "plain"),
            ("etcd-2026-11-22T15-28-02.000.log.gz", "incomplete"),
        ];
        for (name, text) in names_and_texts {
            fs::write(folder.path().join(name), text).unwrap();
        }
        // The start alone cleans up, and the two files of one time count as one.
        let rotation = Rotation { maxbackups: 2, compress: true, ..Rotation::default() };
        write(folder.path(), rotation, 1);
        let expected = [names_and_texts[0].0, names_and_texts[2].0, "etcd.log"];
        assert_eq!(names(folder.path()), expected);
        let packed = File::open(folder.path().join(expected[1])).unwrap();
        let mut text = String::new();
        flate2::read::GzDecoder::new(packed).read_to_string(&mut text).unwrap();
        assert_eq!(text, "plain");
    }

    #[test]
    fn log_file_that_another_program_moved_is_made_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("etcd.log");
        let mut log = RotatingFile::open_with(&path, Rotation::default(), 25).unwrap();
        log.write(b"line one, long enough\n", at(0)).unwrap();
        fs::rename(&path, folder.path().join("moved")).unwrap();
        log.write(b"line two\n", at(1)).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"line two\n");
    }

    #[test]
    fn log_rotation_deletes_files_older_than_maxage() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("etcd-2026-11-19T00-00-00.000.log"), "old").unwrap();
        fs::write(folder.path().join("etcd-2026-11-22T00-00-00.000.log"), "young").unwrap();
        let rotation = Rotation { maxage: 2, ..Rotation::default() };
        clean(&folder.path().join("etcd.log"), &rotation, at(0)).unwrap();
        assert_eq!(names(folder.path()), ["etcd-2026-11-22T00-00-00.000.log"]);
    }
}
