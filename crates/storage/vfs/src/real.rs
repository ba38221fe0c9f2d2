//! Files and directories of the operating system.
//!
//! A directory is kept open as a file descriptor, and names are looked up relative to it. So a handle stays valid when
//! the directory is renamed; only `path()`, which is used in messages, keeps the old name.
//!
//! Offline tools run as another user than the member, often root, and in directories that they do not control. They use
//! [`RealDir::open_for_tool`] and [`single_file`].

mod direct;
mod free_space;
mod owner;
mod page_cache;
mod read_error;
mod single;

use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use locks::rule::check_io;
use rustix::fs::{AtFlags, FallocateFlags, FileType, FlockOperation, Mode, OFlags, SeekFrom};
use rustix::io::Errno;

use crate::file::MapInner;
use crate::{Dir, Entry, File, Lock, Map, OpenMode, check_name, if_supported, is_unsupported};

pub use owner::Owner;
use page_cache::PageCache;
pub use single::single_file;

/// Mode of new files: etcd's `PrivateFileMode`.
const FILE_MODE: u32 = 0o600;
/// Mode of new directories: etcd's `PrivateDirMode`.
const DIR_MODE: u32 = 0o700;

/// Whether syncs are carried out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syncs {
    /// Syncs are carried out before the call returns.
    Done,
    /// Syncs are skipped: a power failure can lose acknowledged data.
    LeftOut,
}

/// A directory of the operating system.
pub struct RealDir {
    path: PathBuf,
    fd: OwnedFd,
    syncs: Syncs,
    /// False if the directory has no read permission. Names in it can be used, but it cannot be listed or synced.
    is_readable: bool,
    user: User,
}

/// The kind of program that uses a directory.
#[derive(Debug, Clone, Copy)]
enum User {
    Member,
    /// An offline tool, with the owner for new files and directories.
    Tool(Option<Owner>),
}

impl User {
    fn owner(self) -> Option<Owner> {
        match self {
            Self::Member => None,
            Self::Tool(owner) => owner,
        }
    }
}

impl RealDir {
    /// Opens an existing directory.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Arc<dyn Dir>> {
        Self::open_with(path, Syncs::Done)
    }

    /// Opens an existing directory. `syncs` applies to everything that is opened in it.
    pub fn open_with(path: impl AsRef<Path>, syncs: Syncs) -> io::Result<Arc<dyn Dir>> {
        let path = path.as_ref();
        let fd = rustix::fs::open(
            path,
            OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let user = User::Member;
        Ok(Arc::new(RealDir { path: path.to_owned(), fd, syncs, is_readable: true, user }))
    }

    /// Opens an existing directory for an offline tool.
    ///
    /// - New files and directories, at any depth, get `owner` before they have content.
    /// - [`OpenMode::Truncate`] replaces an existing file or symlink, and never writes through it.
    /// - The directory needs no read permission (mode 0711 or 0733). Without it [`Dir::list`] fails, and [`Dir::sync`] does
    ///   nothing, because Linux cannot sync such a directory.
    /// - [`Dir::sync`] also succeeds on a file system that cannot sync directories.
    pub fn open_for_tool(path: impl AsRef<Path>, owner: Option<Owner>) -> io::Result<Arc<dyn Dir>> {
        let path = path.as_ref();
        let open = |access| {
            rustix::fs::open(path, access | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        };
        let (fd, is_readable) = match open(OFlags::RDONLY) {
            Err(Errno::ACCESS) => (open(OFlags::PATH)?, false),
            opened => (opened?, true),
        };
        let (syncs, user) = (Syncs::Done, User::Tool(owner));
        Ok(Arc::new(RealDir { path: path.to_owned(), fd, syncs, is_readable, user }))
    }

    /// Like [`RealDir::open_for_tool`], but creates the directory and its missing parents, each of them durably.
    pub fn create_for_tool(
        path: impl AsRef<Path>,
        owner: Option<Owner>,
    ) -> io::Result<Arc<dyn Dir>> {
        let path = path.as_ref();
        let (Some(parent), Some(name), false) = (path.parent(), path.file_name(), path.is_dir())
        else {
            create_durably(path)?;
            return Self::open_for_tool(path, owner);
        };
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        let parent = Self::create_for_tool(parent, owner)?;
        parent.create_subdir(name.to_str().ok_or(io::ErrorKind::InvalidFilename)?)?;
        parent.sync()?;
        Self::open_for_tool(path, owner)
    }

    /// Opens a directory, and creates it and its missing parents (mode 0700), each of them durably.
    pub fn create(path: impl AsRef<Path>) -> io::Result<Arc<dyn Dir>> {
        let path = path.as_ref();
        create_durably(path)?;
        RealDir::open(path)
    }

    fn open_file(&self, name: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
        rustix::fs::openat(&self.fd, name, flags | OFlags::CLOEXEC, Mode::from_raw_mode(FILE_MODE))
    }

    /// Creates a file for a tool. Only a file that this call created is given away, never the target of a symlink.
    fn create_file(&self, name: &str, owner: Option<Owner>) -> io::Result<OwnedFd> {
        let fd = self.open_file(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        if let Some(owner) = owner {
            owner.give_file(&fd)?;
        }
        Ok(fd)
    }

    fn open_subdir(&self, name: &str, flags: OFlags) -> io::Result<RealDir> {
        let flags = flags | OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(&self.fd, name, flags, Mode::empty())?;
        let Self { syncs, user, .. } = *self;
        Ok(RealDir { path: self.path.join(name), fd, syncs, is_readable: true, user })
    }
}

/// Creates the outermost missing directory first, so that each new name is synced in an existing parent.
fn create_durably(path: &Path) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().unwrap_or(Path::new("/"));
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    create_durably(parent)?;
    match fs::DirBuilder::new().mode(DIR_MODE).create(path) {
        Ok(()) => fs::File::open(parent)?.sync_all(),
        // Another process created it in the meantime, or the path ends in "..".
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

impl fmt::Debug for RealDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RealDir").field(&self.path).finish()
    }
}

impl Dir for RealDir {
    fn path(&self) -> &Path {
        &self.path
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        check_io();
        check_name(name)?;
        let create = OFlags::RDWR | OFlags::CREATE;
        let fd = match (mode, self.user) {
            (OpenMode::Read, _) => self.open_file(name, OFlags::RDONLY)?,
            (OpenMode::ReadWrite, _) => self.open_file(name, OFlags::RDWR)?,
            (OpenMode::Create, User::Member) => self.open_file(name, create)?,
            (OpenMode::Truncate, User::Member) => self.open_file(name, create | OFlags::TRUNC)?,
            (OpenMode::Create, User::Tool(owner)) => match self.create_file(name, owner) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    self.open_file(name, create)?
                }
                created => created?,
            },
            (OpenMode::Truncate, User::Tool(owner)) => match self.remove(name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => self.create_file(name, owner)?,
            },
        };
        let file = fs::File::from(fd);
        // Opening a directory for reading succeeds, and only the first read would fail.
        if file.metadata()?.is_dir() {
            return Err(Errno::ISDIR.into());
        }
        Ok(Arc::new(RealFile::new(self.path.join(name), file, self.syncs)))
    }

    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        check_name(name)?;
        Ok(Arc::new(self.open_subdir(name, OFlags::empty())?))
    }

    fn create_subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        check_name(name)?;
        match rustix::fs::mkdirat(&self.fd, name, Mode::from_raw_mode(DIR_MODE)) {
            Ok(()) => {
                let dir = self.open_subdir(name, OFlags::NOFOLLOW)?;
                if let Some(owner) = self.user.owner() {
                    owner.give(&dir.fd)?;
                }
                Ok(Arc::new(dir))
            }
            Err(Errno::EXIST) => self.subdir(name),
            Err(error) => Err(error.into()),
        }
    }

    fn list(&self) -> io::Result<Vec<Entry>> {
        check_io();
        if !self.is_readable {
            return Err(Errno::ACCESS.into());
        }
        list_fd(&self.fd)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_io();
        check_name(from)?;
        check_name(to)?;
        Ok(rustix::fs::renameat(&self.fd, from, &self.fd, to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        check_io();
        check_name(name)?;
        Ok(rustix::fs::unlinkat(&self.fd, name, AtFlags::empty())?)
    }

    fn remove_subdir(&self, name: &str) -> io::Result<()> {
        check_name(name)?;
        remove_tree(&self.fd, OsStr::new(name))
    }

    fn sync(&self) -> io::Result<()> {
        check_io();
        let sync = || Ok(rustix::fs::fsync(&self.fd)?);
        match (self.syncs, self.user) {
            (Syncs::Done, User::Member) => sync(),
            (Syncs::Done, User::Tool(_)) if self.is_readable => if_supported(sync()),
            (Syncs::Done | Syncs::LeftOut, _) => Ok(()),
        }
    }

    fn free_bytes(&self) -> io::Result<Option<u64>> {
        free_space::measure(&self.fd)
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        let (open, named) = (rustix::fs::fstat(&self.fd)?, rustix::fs::stat(path)?);
        Ok((open.st_dev, open.st_ino) == (named.st_dev, named.st_ino))
    }
}

fn list_fd(fd: &OwnedFd) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in rustix::fs::Dir::read_from(fd)? {
        let entry = entry?;
        let bytes = entry.file_name().to_bytes();
        if bytes == b"." || bytes == b".." {
            continue;
        }
        let is_dir = match entry.file_type() {
            FileType::Directory => true,
            // Some file systems do not return the type in the listing, and a link may refer to a directory.
            FileType::Unknown | FileType::Symlink => {
                match rustix::fs::statat(fd, entry.file_name(), AtFlags::empty()) {
                    Ok(stat) => FileType::from_raw_mode(stat.st_mode) == FileType::Directory,
                    // It was removed in the meantime, or is a dangling link.
                    Err(Errno::NOENT) => false,
                    Err(error) => return Err(error.into()),
                }
            }
            FileType::RegularFile
            | FileType::Fifo
            | FileType::Socket
            | FileType::CharacterDevice
            | FileType::BlockDevice => false,
        };
        // No format here has names that are not UTF-8. With replacement characters they match no expected name either.
        entries.push(Entry { name: String::from_utf8_lossy(bytes).into_owned(), is_dir });
    }
    entries.sort();
    Ok(entries)
}

/// Removes a directory and its content, without following links.
fn remove_tree(parent: impl AsFd, name: &OsStr) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let fd = rustix::fs::openat(&parent, name, flags, Mode::empty())?;
    // Collect the names first: removing entries while reading the directory may skip some.
    let mut names = Vec::new();
    for entry in rustix::fs::Dir::read_from(&fd)? {
        let entry = entry?;
        let bytes = entry.file_name().to_bytes();
        if bytes != b"." && bytes != b".." {
            names.push(bytes.to_vec());
        }
    }
    for child in names {
        let child = OsStr::from_bytes(&child);
        match rustix::fs::unlinkat(&fd, child, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(Errno::ISDIR | Errno::PERM) => remove_tree(&fd, child)?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(rustix::fs::unlinkat(&parent, name, AtFlags::REMOVEDIR)?)
}

/// A file of the operating system.
struct RealFile {
    path: PathBuf,
    file: fs::File,
    syncs: Syncs,
    cache: PageCache,
    was_locked: AtomicBool,
}

/// Closing the file is not enough to release its locks: a child process that another thread is starting shares them until its `exec`.
impl Drop for RealFile {
    fn drop(&mut self) {
        if *self.was_locked.get_mut() {
            let _ = self.unlock(Lock::Record);
            let _ = self.unlock(Lock::Exclusive);
        }
    }
}

impl fmt::Debug for RealFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RealFile").field(&self.path).finish()
    }
}

impl RealFile {
    fn read_cached(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match self.file.read_at(&mut buf[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn read_direct(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        match direct::reopen(&self.file).map(|file| direct::read_at(&file, buf, offset)) {
            Some(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => {
                self.read_cached(buf, offset)
            }
            Some(read) => read,
            None => self.read_cached(buf, offset),
        }
    }
}

impl File for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        check_io();
        read_error::confirm(|| self.read_cached(buf, offset), |to, at| self.read_direct(to, at))
    }

    fn read_from_disk(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        check_io();
        read_error::confirm(|| self.read_direct(buf, offset), |to, at| self.read_direct(to, at))
    }

    fn is_cold(&self) -> bool {
        self.cache.is_cold()
    }

    fn is_cached(&self, range: Range<u64>) -> bool {
        self.cache.contains(&self.file, range)
    }

    fn evict(&self, range: Range<u64>) {
        let len = std::num::NonZeroU64::new(range.end.saturating_sub(range.start));
        // After an error the bytes stay cached, as they do if they are dirty.
        let _ = len.map(|_| {
            rustix::fs::fadvise(&self.file, range.start, len, rustix::fs::Advice::DontNeed)
        });
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        check_io();
        self.file.write_all_at(data, offset)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn is_private(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() == 0 && is_only_open_description(&self.file)?)
    }

    fn data_ranges(&self, mut offset: u64) -> io::Result<Vec<Range<u64>>> {
        let len_bytes = self.len_bytes()?;
        let mut ranges = Vec::new();
        while offset < len_bytes {
            let range = match rustix::fs::seek(&self.file, SeekFrom::Data(offset)) {
                Ok(start) => start..rustix::fs::seek(&self.file, SeekFrom::Hole(start))?,
                Err(Errno::NXIO) => break,
                // The file system does not report holes.
                Err(error) if is_unsupported(&error.into()) => offset..len_bytes,
                Err(error) => return Err(error.into()),
            };
            offset = range.end.max(offset + 1);
            ranges.push(range);
        }
        Ok(ranges)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        check_io();
        self.file.set_len(len_bytes)
    }

    fn allocate(&self, len_bytes: u64) -> io::Result<()> {
        check_io();
        // XFS needs free space for the whole range, even for the part that is allocated already.
        let end = self.len_bytes()?;
        if len_bytes <= end {
            return Ok(());
        }
        loop {
            match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), end, len_bytes - end) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                // The file system cannot reserve space (some network and overlay ones), so only extend the file.
                Err(error) if is_unsupported(&error.into()) => return self.set_len(len_bytes),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        check_io();
        match self.syncs {
            Syncs::Done => self.file.sync_data(),
            Syncs::LeftOut => Ok(()),
        }
    }

    fn sync_all(&self) -> io::Result<()> {
        check_io();
        match self.syncs {
            Syncs::Done => self.file.sync_all(),
            Syncs::LeftOut => Ok(()),
        }
    }

    fn try_lock(&self, lock: Lock) -> io::Result<bool> {
        if lock == Lock::Record && !self.was_locked.load(Ordering::Relaxed) {
            // A process without open-file-description locks holds a `flock` instead. Test for it only before this handle has a lock,
            // which the test could release.
            match rustix::fs::flock(&self.file, FlockOperation::NonBlockingLockShared) {
                Ok(()) => self.unlock(Lock::Shared)?,
                Err(Errno::WOULDBLOCK) => return Ok(false),
                // The file system has no `flock`, so the record lock decides alone.
                Err(_) => {}
            }
        }
        self.was_locked.store(true, Ordering::Relaxed);
        let operation = match lock {
            Lock::Record => return self.record_lock(nix::libc::F_WRLCK),
            Lock::Exclusive => FlockOperation::NonBlockingLockExclusive,
            Lock::Shared => FlockOperation::NonBlockingLockShared,
        };
        match rustix::fs::flock(&self.file, operation) {
            Ok(()) => Ok(true),
            Err(Errno::WOULDBLOCK) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn unlock(&self, lock: Lock) -> io::Result<()> {
        match lock {
            Lock::Record => self.record_lock(nix::libc::F_UNLCK).map(|_| ()),
            Lock::Exclusive | Lock::Shared => {
                Ok(rustix::fs::flock(&self.file, FlockOperation::Unlock)?)
            }
        }
    }

    fn map(&self, len_bytes: u64) -> io::Result<Map> {
        let len =
            usize::try_from(len_bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        map_file(&self.file, len)
    }
}

impl RealFile {
    fn new(path: PathBuf, file: fs::File, syncs: Syncs) -> Self {
        Self { path, cache: PageCache::new(&file), file, syncs, was_locked: AtomicBool::new(false) }
    }

    /// Sets or clears an open-file-description lock on the whole file. Returns false if another description holds it.
    ///
    /// Where the kernel or a sandbox has no such locks, this uses `flock`, as etcd does. It adds a POSIX record lock, which conflicts
    /// with the lock of a process outside the sandbox. That one alone would not do: closing any descriptor of the file releases it.
    fn record_lock(&self, kind: i32) -> io::Result<bool> {
        use nix::errno::Errno::{EACCES, EAGAIN, EINVAL, ENOSYS, EOPNOTSUPP, EPERM};
        use nix::fcntl::{FcntlArg, fcntl};

        #[allow(
            clippy::cast_possible_truncation,
            reason = "the lock kinds and SEEK_SET are 0, 1 and 2"
        )]
        let request = nix::libc::flock {
            l_type: kind as nix::libc::c_short,
            l_whence: nix::libc::SEEK_SET as nix::libc::c_short,
            l_start: 0,
            l_len: 0, // To the end of the file, even if the file grows.
            l_pid: 0, // Must be 0 for this kind of lock.
        };
        match fcntl(&self.file, FcntlArg::F_OFD_SETLK(&request)) {
            Ok(_) => return Ok(true),
            Err(EAGAIN | EACCES) => return Ok(false),
            Err(EINVAL | ENOSYS | EOPNOTSUPP | EPERM) => {}
            Err(error) => return Err(error.into()),
        }
        if kind == nix::libc::F_UNLCK {
            self.unlock(Lock::Exclusive)?;
        } else if !self.try_lock(Lock::Exclusive)? {
            return Ok(false);
        }
        match fcntl(&self.file, FcntlArg::F_SETLK(&request)) {
            Ok(_) | Err(EINVAL | ENOSYS | EOPNOTSUPP | EPERM) => Ok(true),
            Err(EAGAIN | EACCES) => self.unlock(Lock::Exclusive).map(|()| false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns true if nobody else has the file open or mapped. Linux grants a write lease only then, so this takes one and returns it.
/// Without leases (some network file systems, or a file of another user), the result is false.
#[allow(unsafe_code, reason = "neither rustix nor nix wraps file leases")]
fn is_only_open_description(file: &fs::File) -> io::Result<bool> {
    use nix::libc::{F_SETLEASE, F_UNLCK, F_WRLCK, SIGURG, c_int, fcntl};

    /// The crate libc lacks this constant.
    const F_SETSIG: c_int = 10;

    let set = |command: c_int, value: c_int| {
        // SAFETY: the descriptor is open, and both commands take an integer and access no memory.
        nix::errno::Errno::result(unsafe { fcntl(file.as_raw_fd(), command, value) })
    };
    // An open during the lease sends a signal. The default, SIGIO, would end the process; SIGURG is ignored.
    if set(F_SETSIG, SIGURG).and_then(|_| set(F_SETLEASE, F_WRLCK)).is_err() {
        return Ok(false);
    }
    set(F_SETLEASE, F_UNLCK)?;
    Ok(true)
}

#[allow(unsafe_code, reason = "a memory map has no safe form")]
fn map_file(file: &fs::File, len: usize) -> io::Result<Map> {
    // The kernel refuses an empty mapping.
    if len == 0 {
        return Ok(Map { inner: MapInner::Frozen(Arc::from(&[][..])) });
    }
    // SAFETY: the mapping is read-only and shared. A `&[u8]` into it is sound if the bytes under a live reference do not change
    // and stay inside the file. `bolt` guarantees both: it holds the exclusive file lock, never writes to a page that an open
    // transaction can reach, and truncates no such page. The documentation of `Map::bytes` demands the same of every caller.
    let map = unsafe { memmap2::MmapOptions::new().len(len).map(file)? };
    Ok(Map { inner: MapInner::Live(map) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_known() {
        let tmp = tempfile::tempdir().unwrap();
        let free = RealDir::open(tmp.path()).unwrap().free_bytes().unwrap();
        assert!(free.is_some_and(|bytes| bytes > 0), "{free:?}");
    }

    #[test]
    fn file_with_a_hard_link_is_not_private() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = RealDir::open(tmp.path()).unwrap();
        let file = dir.open("a", OpenMode::Create).unwrap();
        fs::hard_link(tmp.path().join("a"), tmp.path().join("b")).unwrap();
        dir.remove("a").unwrap();
        assert!(!file.is_private().unwrap());
        dir.remove("b").unwrap();
        assert!(file.is_private().unwrap());
    }

    #[test]
    fn real_disk_passes_conformance_suite() {
        let dir = tempfile::tempdir().unwrap();
        crate::suite::run(&RealDir::open(dir.path()).unwrap());
    }

    #[test]
    fn create_dir_makes_private_parents() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b/c");
        let made = RealDir::create(&path).unwrap();
        made.open("f", OpenMode::Create).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&dir.path().join("a")), 0o700);
        assert_eq!(mode(&path), 0o700);
        assert_eq!(mode(&path.join("f")), 0o600);
        RealDir::create(&path).unwrap();
        assert_eq!(
            RealDir::open(dir.path().join("none")).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }

    #[test]
    fn remove_subdir_does_not_follow_links() {
        let dir = tempfile::tempdir().unwrap();
        let root = RealDir::open(dir.path()).unwrap();
        root.create_subdir("kept").unwrap().open("x", OpenMode::Create).unwrap();
        root.create_subdir("gone").unwrap();
        std::os::unix::fs::symlink(dir.path().join("kept"), dir.path().join("gone/link")).unwrap();
        root.remove_subdir("gone").unwrap();
        assert_eq!(root.subdir("kept").unwrap().list().unwrap().len(), 1);
        assert_eq!(root.list().unwrap().len(), 1);
    }

    #[test]
    fn allocation_asks_only_for_the_added_range() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDir::open(dir.path()).unwrap().open("a", OpenMode::Create).unwrap();
        file.set_len(60 << 20).unwrap();
        file.allocate(61 << 20).unwrap();
        let metadata = fs::metadata(dir.path().join("a")).unwrap();
        assert_eq!(metadata.len(), 61 << 20);
        assert!(metadata.blocks() * 512 < 30 << 20, "{} blocks", metadata.blocks());
    }

    #[test]
    fn drop_releases_locks_although_the_descriptor_has_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let original = fs::File::create(&path).unwrap();
        let file = RealFile::new(path, original.try_clone().unwrap(), Syncs::Done);
        let other = RealDir::open(dir.path()).unwrap().open("a", OpenMode::ReadWrite).unwrap();
        let locks = [Lock::Record, Lock::Exclusive];
        assert!(locks.iter().all(|&lock| file.try_lock(lock).unwrap()));
        drop(file);
        assert!(locks.iter().all(|&lock| other.try_lock(lock).unwrap()));
    }

    /// `/proc/locks` must show an OFDLCK: only that kind of lock prevents a Go etcd process from using the segment.
    #[test]
    fn record_locks_are_open_file_description_locks() {
        use std::os::unix::fs::MetadataExt;

        let dir = tempfile::tempdir().unwrap();
        let root = RealDir::open(dir.path()).unwrap();
        let file = root.open("a", OpenMode::Create).unwrap();
        assert!(file.try_lock(Lock::Record).unwrap());
        let inode = format!(":{} ", fs::metadata(dir.path().join("a")).unwrap().ino());
        let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
        // Some sandboxes show no locks at all.
        if let Some(line) = locks.lines().find(|line| line.contains(&inode)) {
            assert!(line.contains("OFDLCK") && line.contains("WRITE"), "{line}");
        }
    }
}
