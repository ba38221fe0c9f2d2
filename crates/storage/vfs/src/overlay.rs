//! Directories whose changes stay in memory, over directories that are only read.
//!
//! ```text
//!   write, truncate, rename, remove ──► in memory ─┐
//!                                                  ├──► read, list
//!   the directory below, opened for reading only ──┘
//! ```
//!
//! With it, a program can run code that changes a directory, such as a member's start, to learn the result, while the files
//! stay as they are. Blocks that are written take memory, all else is read from below. A memory map of a file that was changed is
//! a copy of the whole file.
//!
//! Locks are those of this overlay. For an `flock`, the file below is locked too, shared, until the overlay is dropped: a
//! program that writes to it keeps the lock from being taken, and cannot start meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use locks::{Mutex, MutexGuard};
use rustix::io::Errno;

use crate::file::MapInner;
use crate::{Dir, Entry, File, Lock, Map, OpenMode, check_name};

/// Unit in which changes are kept.
const BLOCK_BYTES: usize = 4096;

/// Largest file: far above the sizes that the formats here allow, and far below the point where offsets overflow.
const FILE_BYTES_MAX: u64 = 1 << 50;

/// Returns a view of `below` in which everything can be changed. The changes are lost with the last handle.
#[must_use]
pub fn over(below: Arc<dyn Dir>) -> Arc<dyn Dir> {
    let path = below.path().to_owned();
    Arc::new(OverlayDir { path, node: Arc::new(DirNode::new(Some(below))) })
}

/// A file or directory, independent of its name.
#[derive(Clone)]
enum Node {
    File(Arc<FileNode>),
    Dir(Arc<DirNode>),
}

struct DirNode {
    /// `None` for a new directory.
    below: Option<Arc<dyn Dir>>,
    /// Names that were used or changed. `None` for a removed one. All others are looked up below.
    names: Mutex<BTreeMap<String, Option<Node>>>,
}

impl DirNode {
    fn new(below: Option<Arc<dyn Dir>>) -> Self {
        Self { below, names: Mutex::default() }
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Option<Node>>> {
        self.names.lock_for_long()
    }

    /// Finds a name, and remembers the file or directory below, so that all handles of it are of one node.
    fn find(
        &self,
        names: &mut BTreeMap<String, Option<Node>>,
        name: &str,
    ) -> io::Result<Option<Node>> {
        if let Some(known) = names.get(name) {
            return Ok(known.clone());
        }
        let Some(below) = &self.below else { return Ok(None) };
        let node = match below.subdir(name) {
            Ok(dir) => Node::Dir(Arc::new(DirNode::new(Some(dir)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(_) => Node::File(Arc::new(FileNode::over(below.open(name, OpenMode::Read)?)?)),
        };
        names.insert(name.to_owned(), Some(node.clone()));
        Ok(Some(node))
    }

    fn list(&self) -> io::Result<Vec<Entry>> {
        let names = self.names();
        let mut entries = match &self.below {
            Some(below) => below.list()?,
            None => Vec::new(),
        };
        entries.retain(|entry| !names.contains_key(&entry.name));
        entries.extend(names.iter().filter_map(|(name, node)| {
            let is_dir = matches!(node.as_ref()?, Node::Dir(_));
            Some(Entry { name: name.clone(), is_dir })
        }));
        entries.sort();
        Ok(entries)
    }
}

struct OverlayDir {
    path: PathBuf,
    node: Arc<DirNode>,
}

impl fmt::Debug for OverlayDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OverlayDir").field(&self.path).finish()
    }
}

impl Dir for OverlayDir {
    fn path(&self) -> &Path {
        &self.path
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        check_name(name)?;
        let may_create = match mode {
            OpenMode::Read | OpenMode::ReadWrite => false,
            OpenMode::Create | OpenMode::Truncate => true,
        };
        let mut names = self.node.names();
        let node = match self.node.find(&mut names, name)? {
            Some(Node::File(node)) => node,
            Some(Node::Dir(_)) => return Err(Errno::ISDIR.into()),
            None if may_create => {
                let node = Arc::new(FileNode::default());
                names.insert(name.to_owned(), Some(Node::File(Arc::clone(&node))));
                node
            }
            None => return Err(Errno::NOENT.into()),
        };
        if mode == OpenMode::Truncate {
            node.state().set_len(0);
        }
        let id = node.state().locks.next_handle();
        let path = self.path.join(name);
        Ok(Arc::new(OverlayFile { path, node, id, is_writable: mode != OpenMode::Read }))
    }

    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        check_name(name)?;
        match self.node.find(&mut self.node.names(), name)? {
            Some(Node::Dir(node)) => Ok(Arc::new(OverlayDir { path: self.path.join(name), node })),
            Some(Node::File(_)) => Err(Errno::NOTDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    fn create_subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        check_name(name)?;
        {
            let mut names = self.node.names();
            if self.node.find(&mut names, name)?.is_none() {
                names.insert(name.to_owned(), Some(Node::Dir(Arc::new(DirNode::new(None)))));
            }
        }
        self.subdir(name)
    }

    fn list(&self) -> io::Result<Vec<Entry>> {
        self.node.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_name(from)?;
        check_name(to)?;
        let mut names = self.node.names();
        let moved = self.node.find(&mut names, from)?.ok_or(Errno::NOENT)?;
        let replaced = self.node.find(&mut names, to)?;
        match (&moved, &replaced) {
            (_, None) | (Node::File(_), Some(Node::File(_))) => {}
            (Node::File(_), Some(Node::Dir(_))) => return Err(Errno::ISDIR.into()),
            (Node::Dir(_), Some(Node::File(_))) => return Err(Errno::NOTDIR.into()),
            (Node::Dir(_), Some(Node::Dir(replaced))) => {
                if !replaced.list()?.is_empty() {
                    return Err(Errno::NOTEMPTY.into());
                }
            }
        }
        names.insert(from.to_owned(), None);
        names.insert(to.to_owned(), Some(moved));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        check_name(name)?;
        let mut names = self.node.names();
        match self.node.find(&mut names, name)? {
            Some(Node::File(_)) => {
                names.insert(name.to_owned(), None);
                Ok(())
            }
            Some(Node::Dir(_)) => Err(Errno::ISDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    fn remove_subdir(&self, name: &str) -> io::Result<()> {
        check_name(name)?;
        let mut names = self.node.names();
        match self.node.find(&mut names, name)? {
            Some(Node::Dir(_)) => {
                names.insert(name.to_owned(), None);
                Ok(())
            }
            Some(Node::File(_)) => Err(Errno::NOTDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
struct FileNode {
    /// The file below; `None` for a new file.
    below: Option<Arc<dyn File>>,
    state: Mutex<FileState>,
}

impl FileNode {
    fn over(below: Arc<dyn File>) -> io::Result<Self> {
        let len_bytes = below.len_bytes()?;
        let state = FileState { len_bytes, below_bytes: len_bytes, ..FileState::default() };
        Ok(Self { below: Some(below), state: Mutex::new(state) })
    }

    fn state(&self) -> MutexGuard<'_, FileState> {
        self.state.lock_for_long()
    }

    fn read(&self, state: &FileState, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let in_file = |end: u64| {
            usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX).min(buf.len())
        };
        let (count, from_below) = (in_file(state.len_bytes), in_file(state.below_bytes));
        let buf = buf.get_mut(..count).unwrap_or_default();
        buf.fill(0);
        if let Some(below) = &self.below
            && let Some(start) = buf.get_mut(..from_below.min(count))
            && !start.is_empty()
        {
            below.read_at(start, offset)?;
        }
        let first = offset / BLOCK_BYTES as u64;
        let end = (offset + count as u64).div_ceil(BLOCK_BYTES as u64);
        for (&index, block) in state.blocks.range(first..end.max(first)) {
            let start = index * BLOCK_BYTES as u64;
            // The part of the block that is in the buffer.
            let skipped = usize::try_from(offset.saturating_sub(start)).unwrap_or(BLOCK_BYTES);
            let place = usize::try_from(start.saturating_sub(offset)).unwrap_or(usize::MAX);
            let target = buf.get_mut(place..).unwrap_or_default();
            let source = block.get(skipped..).unwrap_or_default();
            let len = source.len().min(target.len());
            target[..len].copy_from_slice(&source[..len]);
        }
        Ok(count)
    }

    fn write(&self, state: &mut FileState, mut data: &[u8], mut offset: u64) -> io::Result<()> {
        while !data.is_empty() {
            let index = offset / BLOCK_BYTES as u64;
            let within = usize::try_from(offset % BLOCK_BYTES as u64).unwrap_or(0);
            let (piece, rest) = data.split_at(data.len().min(BLOCK_BYTES - within));
            if !state.blocks.contains_key(&index) {
                let mut block = Box::new([0; BLOCK_BYTES]);
                self.read(state, &mut block[..], index * BLOCK_BYTES as u64)?;
                state.blocks.insert(index, block);
            }
            if let Some(block) = state.blocks.get_mut(&index) {
                block[within..within + piece.len()].copy_from_slice(piece);
            }
            offset += piece.len() as u64;
            state.len_bytes = state.len_bytes.max(offset);
            data = rest;
        }
        Ok(())
    }
}

#[derive(Default)]
struct FileState {
    len_bytes: u64,
    /// Bytes at the start of the file that are still those of the file below, except where there is a block.
    below_bytes: u64,
    /// Changed blocks by number. Behind the end of the file, they are zero.
    blocks: BTreeMap<u64, Box<[u8; BLOCK_BYTES]>>,
    locks: Locks,
}

impl FileState {
    fn set_len(&mut self, len_bytes: u64) {
        if len_bytes < self.len_bytes {
            self.below_bytes = self.below_bytes.min(len_bytes);
            self.blocks.split_off(&len_bytes.div_ceil(BLOCK_BYTES as u64));
            let within = usize::try_from(len_bytes % BLOCK_BYTES as u64).unwrap_or(0);
            if within > 0
                && let Some(last) = self.blocks.get_mut(&(len_bytes / BLOCK_BYTES as u64))
            {
                last[within..].fill(0);
            }
        }
        self.len_bytes = len_bytes;
    }
}

/// Holders of the file's locks, by handle.
#[derive(Default)]
struct Locks {
    handles: u64,
    record: Option<u64>,
    exclusive: Option<u64>,
    shared: BTreeSet<u64>,
    /// The file below is locked.
    is_below_locked: bool,
}

impl Locks {
    fn next_handle(&mut self) -> u64 {
        self.handles += 1;
        self.handles
    }

    fn release(&mut self, lock: Lock, handle: u64) {
        match lock {
            Lock::Record => self.record = self.record.filter(|&holder| holder != handle),
            Lock::Exclusive | Lock::Shared => {
                self.exclusive = self.exclusive.filter(|&holder| holder != handle);
                self.shared.remove(&handle);
            }
        }
    }
}

struct OverlayFile {
    path: PathBuf,
    node: Arc<FileNode>,
    /// Tells the handles of a file apart, for locks.
    id: u64,
    is_writable: bool,
}

impl OverlayFile {
    fn state_to_change(&self) -> io::Result<MutexGuard<'_, FileState>> {
        if self.is_writable { Ok(self.node.state()) } else { Err(Errno::BADF.into()) }
    }
}

impl fmt::Debug for OverlayFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OverlayFile").field(&self.path).finish()
    }
}

impl Drop for OverlayFile {
    fn drop(&mut self) {
        let mut state = self.node.state();
        state.locks.release(Lock::Record, self.id);
        state.locks.release(Lock::Exclusive, self.id);
    }
}

impl File for OverlayFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.node.read(&self.node.state(), buf, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.state_to_change()?;
        let end = offset.checked_add(data.len() as u64).filter(|&end| end <= FILE_BYTES_MAX);
        end.ok_or(Errno::FBIG)?;
        self.node.write(&mut state, data, offset)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.node.state().len_bytes)
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        let mut state = self.state_to_change()?;
        if len_bytes > FILE_BYTES_MAX {
            return Err(Errno::FBIG.into());
        }
        state.set_len(len_bytes);
        Ok(())
    }

    fn allocate(&self, len_bytes: u64) -> io::Result<()> {
        let grown = self.state_to_change()?.len_bytes.max(len_bytes);
        self.set_len(grown)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&self, lock: Lock) -> io::Result<bool> {
        let mut state = self.node.state();
        let me = self.id;
        let locks = &mut state.locks;
        let is_mine = |holder: Option<u64>| holder.is_none_or(|holder| holder == me);
        let is_free = match lock {
            Lock::Record if !self.is_writable => return Err(Errno::BADF.into()),
            Lock::Record => is_mine(locks.record),
            Lock::Exclusive => {
                is_mine(locks.exclusive) && locks.shared.iter().all(|&holder| holder == me)
            }
            Lock::Shared => is_mine(locks.exclusive),
        };
        if !is_free {
            return Ok(false);
        }
        if lock != Lock::Record
            && !locks.is_below_locked
            && let Some(below) = &self.node.below
        {
            locks.is_below_locked = below.try_lock(Lock::Shared)?;
            if !locks.is_below_locked {
                return Ok(false);
            }
        }
        locks.release(lock, me);
        match lock {
            Lock::Record => locks.record = Some(me),
            Lock::Exclusive => locks.exclusive = Some(me),
            Lock::Shared => {
                locks.shared.insert(me);
            }
        }
        Ok(true)
    }

    fn unlock(&self, lock: Lock) -> io::Result<()> {
        self.node.state().locks.release(lock, self.id);
        Ok(())
    }

    fn map(&self, len_bytes: u64) -> io::Result<Map> {
        let state = self.node.state();
        let wanted = len_bytes.min(state.len_bytes);
        if let Some(below) = &self.node.below
            && state.blocks.is_empty()
            && wanted <= state.below_bytes
        {
            return Ok(below.map(wanted)?.into_unchanging());
        }
        let mut bytes = vec![0; usize::try_from(wanted).map_err(|_| Errno::NOMEM)?];
        self.node.read(&state, &mut bytes, 0)?;
        Ok(Map { inner: MapInner::Frozen(bytes.into()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisk;

    fn content(dir: &Arc<dyn Dir>, name: &str) -> Vec<u8> {
        let file = dir.open(name, OpenMode::Read).unwrap();
        let mut bytes = vec![0xee; usize::try_from(file.len_bytes().unwrap()).unwrap()];
        assert_eq!(file.read_at(&mut bytes, 0).unwrap(), bytes.len());
        bytes
    }

    #[test]
    fn overlay_passes_conformance_suite() {
        crate::suite::run(&over(SimDisk::new().dir()));
    }

    #[test]
    fn overlay_changes_nothing_below() {
        let disk = SimDisk::new();
        let below = disk.dir();
        let pattern: Vec<u8> = (0..20_000u32).map(|at| (at % 251) as u8).collect();
        for name in ["changed", "cut", "moved", "removed"] {
            below.open(name, OpenMode::Create).unwrap().write_at(&pattern, 0).unwrap();
        }
        below.create_subdir("sub").unwrap().open("x", OpenMode::Create).unwrap();
        let before = below.list().unwrap();

        let above = over(below.clone());
        let file = above.open("changed", OpenMode::ReadWrite).unwrap();
        assert!(file.map(20_000).unwrap().bytes() == pattern);
        file.write_at(&[7; 5000], 6000).unwrap();
        let mut expected = pattern.clone();
        expected[6000..11_000].fill(7);
        assert!(content(&above, "changed") == expected);
        assert!(file.map(1 << 20).unwrap().bytes() == expected);
        let mut part = [0; 3000];
        assert_eq!(file.read_at(&mut part, 10_000).unwrap(), 3000);
        assert!(part == expected[10_000..13_000]);

        let file = above.open("cut", OpenMode::ReadWrite).unwrap();
        file.set_len(100).unwrap();
        file.allocate(9000).unwrap();
        expected = [&pattern[..100], &[0; 8900]].concat();
        assert!(content(&above, "cut") == expected);
        above.rename("moved", "new").unwrap();
        above.remove("removed").unwrap();
        above.remove_subdir("sub").unwrap();
        let names: Vec<String> = above.list().unwrap().into_iter().map(|e| e.name).collect();
        assert_eq!(names, ["changed", "cut", "new"]);
        assert!(content(&above, "new") == pattern);

        assert_eq!(below.list().unwrap(), before);
        for name in ["changed", "cut", "moved", "removed"] {
            assert!(content(&below, name) == pattern, "{name}");
        }
    }

    #[test]
    fn overlay_respects_and_takes_the_lock_below() {
        let disk = SimDisk::new();
        let writer = disk.dir().open("db", OpenMode::Create).unwrap();
        assert!(writer.try_lock(Lock::Exclusive).unwrap());
        let above = over(disk.dir());
        let file = above.open("db", OpenMode::ReadWrite).unwrap();
        assert!(!file.try_lock(Lock::Exclusive).unwrap());
        writer.unlock(Lock::Exclusive).unwrap();
        assert!(file.try_lock(Lock::Exclusive).unwrap());
        assert!(!writer.try_lock(Lock::Exclusive).unwrap());
        drop((file, above));
        assert!(writer.try_lock(Lock::Exclusive).unwrap());
    }
}
