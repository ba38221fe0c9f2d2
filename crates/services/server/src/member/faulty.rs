//! For tests: a disk whose operations can be made to fail.
//!
//! It wraps real directories. Reads never fail, because the member reads its database from a memory map.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use locks::Mutex;
use vfs::{Dir, Entry, File, Lock, Map, OpenMode};

/// An operation of the disk that can be made to fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Open,
    Write,
    /// Change of a file's length, or allocation of space for it.
    Resize,
    Sync,
    Map,
    List,
    /// With the old name of the file.
    Rename,
    Remove,
    /// With the name of the directory.
    SyncDir,
}

/// Decides whether an operation on a file fails, and may block before that. Gets the file's current name.
type Rule = Arc<dyn Fn(Step, &str) -> io::Result<()> + Send + Sync>;

/// The disk. Nothing fails before [`FaultyDisk::set_rule`].
#[derive(Default)]
pub(crate) struct FaultyDisk {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    free_bytes: Option<u64>,
    /// Current names of renamed files, by the names under which they were opened.
    renamed: BTreeMap<String, String>,
}

impl std::fmt::Debug for FaultyDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FaultyDisk")
    }
}

impl FaultyDisk {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Wraps a directory, so that its operations can fail.
    pub(crate) fn dir(self: &Arc<Self>, inner: Arc<dyn Dir>) -> Arc<dyn Dir> {
        Arc::new(FaultyDir { inner, disk: Arc::clone(self) })
    }

    /// Sets the rule that is asked before each operation from now on.
    pub(crate) fn set_rule(
        &self,
        rule: impl Fn(Step, &str) -> io::Result<()> + Send + Sync + 'static,
    ) {
        self.state.lock().rule = Some(Arc::new(rule));
    }

    /// Sets the free space that the disk reports. Writes succeed regardless.
    pub(crate) fn set_free_bytes(&self, bytes: Option<u64>) {
        self.state.lock().free_bytes = bytes;
    }

    fn check(&self, step: Step, name: &str) -> io::Result<()> {
        let state = self.state.lock();
        let name = state.renamed.get(name).map_or(name, |renamed| renamed).to_owned();
        let rule = state.rule.clone();
        drop(state);
        rule.map_or(Ok(()), |rule| rule(step, &name))
    }
}

#[derive(Debug)]
struct FaultyDir {
    inner: Arc<dyn Dir>,
    disk: Arc<FaultyDisk>,
}

impl FaultyDir {
    fn name(&self) -> String {
        self.path().file_name().unwrap_or_default().to_string_lossy().into_owned()
    }
}

impl Dir for FaultyDir {
    fn path(&self) -> &Path {
        self.inner.path()
    }
    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.disk.check(Step::Open, name)?;
        let inner = self.inner.open(name, mode)?;
        self.disk.state.lock().renamed.remove(name);
        Ok(Arc::new(FaultyFile { inner, name: name.to_owned(), disk: Arc::clone(&self.disk) }))
    }
    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        Ok(self.disk.dir(self.inner.subdir(name)?))
    }
    fn create_subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        Ok(self.disk.dir(self.inner.create_subdir(name)?))
    }
    fn list(&self) -> io::Result<Vec<Entry>> {
        self.disk.check(Step::List, &self.name())?;
        self.inner.list()
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.check(Step::Rename, from)?;
        self.inner.rename(from, to)?;
        self.disk.state.lock().renamed.insert(from.to_owned(), to.to_owned());
        Ok(())
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.check(Step::Remove, name)?;
        self.inner.remove(name)
    }
    fn remove_subdir(&self, name: &str) -> io::Result<()> {
        self.disk.check(Step::Remove, name)?;
        self.inner.remove_subdir(name)
    }
    fn sync(&self) -> io::Result<()> {
        self.disk.check(Step::SyncDir, &self.name())?;
        self.inner.sync()
    }
    fn free_bytes(&self) -> io::Result<Option<u64>> {
        Ok(self.disk.state.lock().free_bytes)
    }
}

#[derive(Debug)]
struct FaultyFile {
    inner: Arc<dyn File>,
    name: String,
    disk: Arc<FaultyDisk>,
}

impl File for FaultyFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buf, offset)
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.disk.check(Step::Write, &self.name)?;
        self.inner.write_at(data, offset)
    }
    fn len_bytes(&self) -> io::Result<u64> {
        self.inner.len_bytes()
    }
    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.disk.check(Step::Resize, &self.name)?;
        self.inner.set_len(len_bytes)
    }
    fn allocate(&self, len_bytes: u64) -> io::Result<()> {
        self.disk.check(Step::Resize, &self.name)?;
        self.inner.allocate(len_bytes)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.disk.check(Step::Sync, &self.name)?;
        self.inner.sync_data()
    }
    fn sync_all(&self) -> io::Result<()> {
        self.disk.check(Step::Sync, &self.name)?;
        self.inner.sync_all()
    }
    fn try_lock(&self, lock: Lock) -> io::Result<bool> {
        self.inner.try_lock(lock)
    }
    fn unlock(&self, lock: Lock) -> io::Result<()> {
        self.inner.unlock(lock)
    }
    fn map(&self, len_bytes: u64) -> io::Result<Map> {
        self.disk.check(Step::Map, &self.name)?;
        self.inner.map(len_bytes)
    }
}
