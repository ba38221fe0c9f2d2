//! The database: opening, the current state, and the writer.
//!
//! Opening replays nothing: the valid meta page with the highest transaction number is the current state. If a crash
//! interrupted the creation of a file (it has no valid meta, only zeros and parts of the first pages), it is created again.
//!
//! There are three locks, held briefly and never during I/O: `current` guards the current state, which readers clone; `writer` guards the
//! state that a write transaction takes and returns; `in_use` is taken before `current`, by commits and by the scrub.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use locks::{Condvar, Mutex, MutexGuard};
use vfs::{Dir, Lock, OpenMode};

use crate::checksum::{Checksum, Mismatch};
use crate::free::{PageAllocator, PageBits, Run};
use crate::meta::{DIGEST_BYTES, META_BYTES, Meta, PAGE_SIZE_MAX, PAGE_SIZE_MIN, is_page_size};
use crate::page::{
    Damage, FLAG_FREELIST, FLAG_LEAF, Header, PAGE_HEADER_BYTES, PageId, TxId, index,
};
use crate::scan::{Findings, Scanned, Scanner, Visit};
use crate::snapshot::{NamedFile, Purpose, Snapshot, View};
use crate::{CommitStats, Error, ReadTx, WriteTx};

/// How to open a database.
#[derive(Debug, Clone)]
pub struct Options {
    /// Page size of a new file: a power of two, 512 to 16 MiB (4096 stands for anything else). An existing file keeps its own.
    pub page_size: u32,
    /// Opens the file for reading, with a shared lock. The file must exist.
    pub read_only: bool,
    /// Address space to reserve when opening. It costs nothing until used, and the file can grow within it without
    /// a new memory map.
    pub initial_map_bytes: u64,
    /// Fill of a page after a split, 0.1 to 1.0 ([`crate::BucketMut::set_fill_percent`] sets it for one bucket).
    pub fill_percent: f32,
    /// When the file must grow, it grows by this many bytes more than needed.
    pub grow_bytes: u64,
    /// Stores the free list in the file. etcd does not.
    pub sync_freelist: bool,
    /// Syncs on commit. Turn it off only for files that are thrown away after a crash; then call [`Db::sync`] at the end.
    pub sync: bool,
    /// Ignores the stored digest, so that the next commit makes the content valid as it is.
    pub accepts_damage: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            // etcd uses the machine's page size; files with pages of 4096 bytes can be read everywhere.
            page_size: 4096,
            read_only: false,
            initial_map_bytes: 0,
            // bbolt's defaults.
            fill_percent: 0.5,
            grow_bytes: 16 << 20,
            sync_freelist: false,
            sync: true,
            accepts_damage: false,
        }
    }
}

/// The condition of the file when it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenReport {
    /// The file was created, perhaps after a crash had interrupted its creation.
    pub created: bool,
    /// Number of valid meta pages: 1 if a crash interrupted the write of the other.
    pub valid_metas: u8,
    /// The file held a free list.
    pub stored_freelist: bool,
    /// The file had no digest, because another program has written it last.
    pub lacked_digest: bool,
    /// The part of the file that does not match its digest. A database that is opened for reading only is not checked.
    pub mismatch: Option<Mismatch>,
}

/// Use of space in a committed state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Number of the commit.
    pub tx_id: u64,
    /// Bytes of a page.
    pub page_size: u32,
    /// High water mark times page size: what etcd reports as the size of the database.
    pub size_bytes: u64,
    /// Pages below the high water mark that the next commit may use. Not known (0) in a database opened for reading only.
    pub free_pages: u64,
    /// Pages that will be free once no reader needs them.
    pub pending_pages: u64,
    /// Length of the file.
    pub file_bytes: u64,
}

impl Stats {
    /// The size without the free pages: etcd's "size in use".
    #[must_use]
    pub fn size_in_use_bytes(&self) -> u64 {
        self.size_bytes.saturating_sub(self.free_pages * u64::from(self.page_size))
    }
}

/// An open database. Cheap to clone. The file lock is released with the last clone and the last transaction.
#[derive(Debug, Clone)]
pub struct Db {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    file: Arc<NamedFile>,
    options: Options,
    opened: OpenReport,
    /// The last committed state.
    current: Mutex<Arc<Snapshot>>,
    /// The pages of that state. Empty if the database is open for reading only.
    in_use: Mutex<PageBits>,
    /// `None` while a write transaction is using it.
    writer: Mutex<Option<Box<Writer>>>,
    writer_returned: Condvar,
    /// Whether commits sync: set from the options, but cleared during a compacting copy.
    syncs: AtomicBool,
    /// A write or sync failed: the content of the disk is unknown until the file is opened again.
    poisoned: AtomicBool,
}

/// State that a write transaction takes from the database, and returns at its end.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) allocator: PageAllocator,
    /// Meta page (0 or 1) of the current state.
    place: u64,
    file_bytes: u64,
    /// Earlier states that readers may still use.
    older: Vec<Arc<Snapshot>>,
}

/// The new state that a commit publishes.
pub(crate) struct NewState {
    pub(crate) meta: Meta,
    /// All written runs. Only a stored free list has no checksum.
    pub(crate) written: Vec<(Run, Option<Checksum>)>,
    pub(crate) freed: Vec<Run>,
}

impl Db {
    /// Opens or creates the database `name` in `dir`, and locks the file.
    ///
    /// Returns [`Error::Locked`] if another process holds the lock; the caller may try again. Opening for writing
    /// scans all trees to find the free pages, and refuses a file with malformed trees. A file that only fails its digest is
    /// opened: see [`Db::opened`].
    pub fn open(dir: &Arc<dyn Dir>, name: &str, options: &Options) -> Result<Self, Error> {
        Self::open_visiting(dir, name, options, None, &[], &mut |_, _| {}).map(|(db, _)| db)
    }

    /// Like [`Db::open`], and passes the keys of a top-level bucket to `visit` in the same scan. Also returns false if `visit` may have
    /// missed keys, because of problems that do not prevent opening. A database that is opened for reading only is not scanned.
    ///
    /// With the result of an earlier scan of this file, there is no scan, and `visit` gets nothing.
    pub fn open_visiting(
        dir: &Arc<dyn Dir>,
        name: &str,
        options: &Options,
        scanned: Option<Scanned>,
        bucket: &[u8],
        visit: Visit<'_>,
    ) -> Result<(Self, bool), Error> {
        let file = open_locked(dir, name, options)?;
        let mut metas = read_metas(&file)?;
        let created =
            metas == [None, None] && !options.read_only && is_interrupted_creation(&file, options)?;
        if created {
            create_file(&file, options)?;
            file.io("sync directory of", dir.sync())?;
            metas = read_metas(&file)?;
        }
        let Some((place, meta)) = newest(metas) else {
            return Err(file.corrupt(0, Damage::new(PageId(0), "neither meta page is valid")));
        };
        let page_size = index(u64::from(meta.page_size));
        let file_bytes = file.io("measure", file.file.len_bytes())?;
        let used_bytes =
            check_meta(&meta, place, file_bytes).map_err(|d| file.corrupt(page_size, d))?;

        let mut map = file.io("map", file.file.map(used_bytes))?;
        if map.is_live() && !options.read_only {
            let len_bytes =
                map_len_bytes(file_bytes.max(options.initial_map_bytes.min(RESERVE_BYTES_MAX)));
            map = file.io("map", file.file.map(len_bytes))?;
        }
        let view = Arc::new(match &scanned {
            Some(scanned) => View::with_nodes(map, page_size, &scanned.nodes),
            None => View::new(map, page_size),
        });
        let stats = Stats {
            tx_id: meta.tx.0,
            page_size: meta.page_size,
            size_bytes: used_bytes,
            file_bytes,
            ..Stats::default()
        };
        let mut snapshot = Snapshot {
            file: Arc::clone(&file),
            view,
            meta,
            used_bytes: index(used_bytes),
            stats,
            purpose: Purpose::Read,
            _original: None,
        };
        let (mut writer, mut in_use, mut mismatch, mut is_complete) =
            (None, PageBits::default(), None, true);
        if !options.read_only {
            snapshot.meta.digest = meta.digest.filter(|_| !options.accepts_damage);
            let mut findings = match scanned {
                Some(scan) => scan.into_findings(&snapshot).map_err(|d| snapshot.corrupt(d))?,
                None => Scanner::new(&Arc::new(snapshot.clone()), bucket).finish(visit),
            };
            is_complete = findings.problems.len() == usize::from(findings.mismatch.is_some());
            if findings.mismatch.is_some() {
                let visited = findings.digest;
                findings = scan_from_disk(&mut snapshot)?;
                is_complete &= findings.digest == visited;
            }
            mismatch = findings.mismatch;
            if let Some(mismatch) = mismatch {
                file.damage.get_or_init(|| format!("{}: {mismatch}", file.path()));
            }
            snapshot.meta.digest.get_or_insert(findings.digest);
            in_use = findings.into_used().map_err(|d| snapshot.corrupt(d))?;
            let allocator = PageAllocator::new(&in_use, meta.high_water, meta.tx);
            snapshot.stats.free_pages = allocator.free_pages();
            if options.sync {
                // The newest meta may be in the page cache only, if the process that wrote it was killed before the
                // sync. The next commit overwrites pages of the state before it, so the meta must be on disk first.
                make_metas_durable(&file, metas)?;
            }
            writer = Some(Box::new(Writer { allocator, place, file_bytes, older: Vec::new() }));
        }
        let valid_metas = u8::from(metas[0].is_some()) + u8::from(metas[1].is_some());
        let shared = Shared {
            file,
            options: options.clone(),
            opened: OpenReport {
                created,
                valid_metas,
                stored_freelist: meta.freelist.is_some() && !created,
                lacked_digest: meta.digest.is_none() && !created,
                mismatch,
            },
            current: Mutex::new(Arc::new(snapshot)),
            in_use: Mutex::new(in_use),
            writer: Mutex::new(writer),
            writer_returned: Condvar::default(),
            syncs: AtomicBool::new(options.sync),
            poisoned: AtomicBool::new(false),
        };
        Ok((Self { shared: Arc::new(shared) }, is_complete))
    }

    /// Begins a read transaction on the last committed state. Never waits for a commit.
    #[must_use]
    pub fn read(&self) -> ReadTx {
        ReadTx { snapshot: Arc::clone(&self.current()) }
    }

    /// Begins a write transaction. Waits while another one is open.
    pub fn write(&self) -> Result<WriteTx, Error> {
        if self.shared.options.read_only {
            return Err(Error::ReadOnly { file: self.shared.file.path() });
        }
        let mut slot = self.writer_slot();
        let mut writer = loop {
            match slot.take() {
                Some(writer) => break writer,
                None => slot = self.shared.writer_returned.wait(slot),
            }
        };
        drop(slot);
        if self.is_poisoned() {
            self.return_writer(writer);
            return Err(Error::Poisoned { file: self.shared.file.path() });
        }
        // Unlike `strong_count`, this orders the accesses of readers that are gone before the writes to their pages.
        writer.older.retain_mut(|snapshot| Arc::get_mut(snapshot).is_none());
        let readers: Vec<TxId> = writer.older.iter().map(|snapshot| snapshot.meta.tx).collect();
        writer.allocator.release(&readers);
        let tx = self.current().meta.next_tx(writer.place);
        Ok(WriteTx::new(self.clone(), writer, tx))
    }

    /// Changes the file's name in messages, after the file was renamed.
    pub fn renamed(&self, dir: &Arc<dyn Dir>, name: &str) {
        self.shared.file.set_path(dir.path().join(name).display().to_string());
    }

    /// Makes all committed states durable. Only needed with [`Options::sync`] off.
    pub fn sync(&self) -> Result<(), Error> {
        let result = self.shared.file.io("sync", self.shared.file.file.sync_all());
        self.poison_on_error(result)
    }

    /// Runs `work` with commits that do not sync, and syncs once at the end. After a failure the database accepts no more writes.
    pub(crate) fn without_syncs(
        &self,
        work: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        // Relaxed: the commits run on the thread that sets the flag.
        self.shared.syncs.store(false, Ordering::Relaxed);
        let result = work().and_then(|()| self.sync());
        self.shared.syncs.store(self.shared.options.sync, Ordering::Relaxed);
        self.poison_on_error(result)
    }

    fn syncs(&self) -> bool {
        self.shared.syncs.load(Ordering::Relaxed)
    }

    /// Returns the use of space in the current state.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.current().stats
    }

    /// Returns the condition of the file when it was opened.
    #[must_use]
    pub fn opened(&self) -> OpenReport {
        self.shared.opened
    }

    /// Page size of the file.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.current().meta.page_size
    }

    pub(crate) fn options(&self) -> &Options {
        &self.shared.options
    }

    /// Takes back the writer's state at the end of a transaction.
    pub(crate) fn return_writer(&self, writer: Box<Writer>) {
        *self.writer_slot() = Some(writer);
        self.shared.writer_returned.notify_one();
    }

    fn current(&self) -> MutexGuard<'_, Arc<Snapshot>> {
        self.shared.current.lock()
    }

    /// Locks the set of the current state's pages. No commit is published meanwhile.
    pub(crate) fn in_use(&self) -> MutexGuard<'_, PageBits> {
        self.shared.in_use.lock()
    }

    fn writer_slot(&self) -> MutexGuard<'_, Option<Box<Writer>>> {
        self.shared.writer.lock()
    }

    /// Returns whether a write transaction has failed in a way that leaves the content of the disk unknown.
    #[must_use]
    pub fn is_poisoned(&self) -> bool {
        // Set while holding the writer's state, read after taking it: the mutex orders the two.
        self.shared.poisoned.load(Ordering::Relaxed)
    }

    /// Refuses all later write transactions.
    pub(crate) fn poison(&self) {
        self.shared.poisoned.store(true, Ordering::Relaxed);
    }

    fn poison_on_error<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if result.is_err() {
            self.poison();
        }
        result
    }

    /// Grows the file and the memory map to hold all pages below `high_water`; returns the map for the next state.
    ///
    /// The new length is durable before any page beyond the old end is written, so no meta refers to pages that the
    /// file system has lost.
    pub(crate) fn grow(
        &self,
        writer: &mut Writer,
        high_water: PageId,
        growth_bytes_max: u64,
    ) -> Result<Arc<View>, Error> {
        let current = Arc::clone(&self.current());
        let page_size = u64::from(current.meta.page_size);
        // bbolt also keeps one page more than needed.
        let needed = (high_water.0 + 1) * page_size;
        let mut view = Arc::clone(&current.view);
        let file = &self.shared.file;
        if (high_water.0 - current.meta.high_water.0) * page_size > growth_bytes_max {
            return file.io("grow", Err(std::io::ErrorKind::StorageFull.into()));
        }
        let reserved = view.map.bytes().len() as u64;
        let is_live = view.map.is_live();
        if is_live && needed > reserved {
            let map = file.io("map", file.file.map(map_len_bytes(needed)))?;
            view = Arc::new(View::with_nodes(map, index(page_size), &view.nodes()));
        }
        if needed > writer.file_bytes {
            let map_bytes =
                if is_live { view.map.bytes().len() as u64 } else { map_len_bytes(needed) };
            let grow_bytes = self.shared.options.grow_bytes;
            let len_bytes = if map_bytes <= grow_bytes { map_bytes } else { needed + grow_bytes };
            file.io("grow", file.file.set_len(len_bytes))?;
            if self.syncs() {
                self.poison_on_error(file.io("sync", file.file.sync_all()))?;
            }
            writer.file_bytes = len_bytes;
        }
        Ok(view)
    }

    /// Frees the space that a failed commit has taken beyond the current state.
    pub(crate) fn give_back(&self, writer: &mut Writer) -> Result<(), Error> {
        let len_bytes = self.stats().size_bytes;
        if len_bytes < writer.file_bytes {
            self.shared.file.io("truncate", self.shared.file.file.set_len(len_bytes))?;
            writer.file_bytes = len_bytes;
        }
        Ok(())
    }

    /// Writes consecutive pages starting at `at`, and checks that the memory map shows them. Called in ascending order.
    pub(crate) fn write_pages(&self, view: &View, at: PageId, bytes: &[u8]) -> Result<(), Error> {
        let page_size = index(u64::from(self.page_size()));
        let file = &self.shared.file;
        assert!(bytes.len().is_multiple_of(page_size), "a part of a page is written at {at:?}");
        assert!(at.0 >= 2, "data is written over a meta page");
        // Copy on write: after a crash, the current state must be whole.
        let in_use = self.in_use();
        for page in (at.0..).take(bytes.len() / page_size) {
            assert!(!in_use.contains(page), "page {page} of the current state is overwritten");
        }
        drop(in_use);
        let offset = at.0 * page_size as u64;
        file.io("write", file.file.write_at(bytes, offset))?;
        view.check_written(at, bytes, page_size).map_err(|damage| file.corrupt(page_size, damage))
    }

    /// Syncs the pages, writes and syncs the meta page, and makes the new state the current one.
    pub(crate) fn publish(
        &self,
        writer: &mut Writer,
        mut view: Arc<View>,
        state: &NewState,
        stats: &mut CommitStats,
    ) -> Result<(), Error> {
        let file = &self.shared.file;
        let meta = state.meta;
        let place = meta.tx.0 % 2;
        let current = self.current().meta;
        assert_ne!(place, writer.place, "the meta page of the current state is overwritten");
        assert!(meta.tx > current.tx, "{:?} does not follow {:?}", meta.tx, current.tx);
        assert!(meta.high_water >= current.high_water, "a commit has lowered the high water mark");
        let page = meta.encode_page(place);
        let result = self.sync_data().and_then(|()| {
            file.io("write", file.file.write_at(&page, place * u64::from(meta.page_size)))?;
            self.sync_data()
        });
        self.poison_on_error(result)?;
        stats.writes += 1;
        stats.bytes_written += page.len() as u64;

        let used_bytes = meta.high_water.0 * u64::from(meta.page_size);
        if !view.map.is_live() {
            let map = self.poison_on_error(file.io("map", file.file.map(used_bytes)))?;
            view = Arc::new(View::with_nodes(map, index(u64::from(meta.page_size)), &view.nodes()));
        }
        state.written.iter().for_each(|&(run, checksum)| view.set_written(run, checksum));
        let allocator = &writer.allocator;
        let snapshot = Arc::new(Snapshot {
            file: Arc::clone(file),
            view,
            meta,
            used_bytes: index(used_bytes),
            stats: Stats {
                tx_id: meta.tx.0,
                page_size: meta.page_size,
                size_bytes: used_bytes,
                free_pages: allocator.free_pages(),
                pending_pages: allocator.pending_pages(),
                file_bytes: writer.file_bytes,
            },
            purpose: Purpose::Read,
            _original: None,
        });
        writer.place = place;
        let mut in_use = self.in_use();
        in_use.grow(meta.high_water.0);
        for page in state.freed.iter().flat_map(|run| run.range()) {
            in_use.remove(page);
        }
        for page in state.written.iter().flat_map(|(run, _)| run.range()) {
            in_use.insert(page);
        }
        let before = std::mem::replace(&mut *self.current(), snapshot);
        drop(in_use);
        writer.older.push(before);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), Error> {
        if !self.syncs() {
            return Ok(());
        }
        self.shared.file.io("sync", self.shared.file.file.sync_data())
    }
}

/// Scans a state again, past the page cache, which may be where it was damaged. The checksums of the first scan are forgotten.
fn scan_from_disk(snapshot: &mut Snapshot) -> Result<Findings, Error> {
    snapshot.evict(0..snapshot.meta.high_water.0);
    let (file, len_bytes) = (&snapshot.file, snapshot.view.map.bytes().len() as u64);
    snapshot.view =
        Arc::new(View::new(file.io("map", file.file.map(len_bytes))?, snapshot.page_size()));
    Ok(Scanner::new(&Arc::new(snapshot.clone()), &[]).finish(&mut |_, _| {}))
}

/// Most address space to reserve. No database comes near this size, and a huge quota must not make opening fail for
/// lack of address space.
const RESERVE_BYTES_MAX: u64 = 1 << 40;

/// Returns the length of the memory map for `needed` bytes. It doubles, because every page is faulted in again after a new map.
fn map_len_bytes(needed: u64) -> u64 {
    let doubled = needed.min(RESERVE_BYTES_MAX).next_power_of_two().max(32 << 10);
    needed.max(1).next_multiple_of(doubled)
}

/// Opens the file and takes its lock: shared for reading, else exclusive.
fn open_locked(dir: &Arc<dyn Dir>, name: &str, options: &Options) -> Result<Arc<NamedFile>, Error> {
    let path = dir.path().join(name).display().to_string();
    let mode = if options.read_only { OpenMode::Read } else { OpenMode::Create };
    let file = dir.open(name, mode).map_err(|source| Error::Io {
        file: path.clone(),
        step: "open",
        source,
    })?;
    let file = Arc::new(NamedFile::new(path, file));
    let lock = if options.read_only { Lock::Shared } else { Lock::Exclusive };
    if !file.io("lock", file.file.try_lock(lock))? {
        return Err(Error::Locked { file: file.path() });
    }
    Ok(file)
}

/// Reads both meta pages. The position of the second depends on the page size: if the first meta is invalid, all
/// page sizes are tried.
fn read_metas(file: &NamedFile) -> Result<[Option<Meta>; 2], Error> {
    let meta_at = |offset: u64| -> Result<Option<Meta>, Error> {
        let mut bytes = [0; PAGE_HEADER_BYTES + META_BYTES + DIGEST_BYTES];
        let len_bytes = file.io("read", file.file.read_at(&mut bytes, offset))?;
        Ok(bytes.get(..len_bytes).and_then(Meta::parse))
    };
    if let Some(first) = meta_at(0)? {
        let second =
            meta_at(u64::from(first.page_size))?.filter(|meta| meta.page_size == first.page_size);
        return Ok([Some(first), second]);
    }
    let mut page_size = PAGE_SIZE_MIN;
    while page_size <= PAGE_SIZE_MAX {
        if let Some(second) =
            meta_at(u64::from(page_size))?.filter(|meta| meta.page_size == page_size)
        {
            return Ok([None, Some(second)]);
        }
        page_size *= 2;
    }
    Ok([None, None])
}

/// Returns when the disk has these metas. A sync is not enough: after a failed sync, Linux keeps the unwritten page in its cache and
/// marks it as clean. The pages of a commit are synced before its meta is written, so only a meta can be lost in that way.
fn make_metas_durable(file: &NamedFile, metas: [Option<Meta>; 2]) -> Result<(), Error> {
    file.io("sync", file.file.sync_data())?;
    for (place, meta) in (0..).zip(metas) {
        let Some(meta) = meta else { continue };
        let (mut page, offset) = (meta.encode_page(place), place * u64::from(meta.page_size));
        // A page that cannot be read is written again too.
        let read = file.file.read_from_disk(&mut page, offset);
        if !read.is_ok_and(|len_bytes| Meta::parse(&page[..len_bytes]) == Some(meta)) {
            file.io("write", file.file.write_at(&meta.encode_page(place), offset))?;
            file.io("sync", file.file.sync_data())?;
        }
    }
    Ok(())
}

/// Returns the valid meta with the highest transaction number, and its page.
fn newest(metas: [Option<Meta>; 2]) -> Option<(u64, Meta)> {
    match metas {
        [Some(first), Some(second)] if second.tx > first.tx => Some((1, second)),
        [Some(first), _] => Some((0, first)),
        [None, Some(second)] => Some((1, second)),
        [None, None] => None,
    }
}

/// Checks a meta against the length of the file; returns the number of bytes below the high water mark.
fn check_meta(meta: &Meta, place: u64, file_bytes: u64) -> Result<u64, Damage> {
    let page = PageId(place);
    // The upper half of the range stays unused, so that no arithmetic on transaction numbers overflows.
    if meta.tx.0 > u64::MAX / 2 {
        return Err(Damage::new(page, format!("transaction number {} is out of range", meta.tx.0)));
    }
    if meta.root.0 < 2 || meta.root.0 >= meta.high_water.0 {
        let what = format!(
            "root page {} is not below the high water mark {}",
            meta.root.0, meta.high_water.0
        );
        return Err(Damage::new(page, what));
    }
    match meta.high_water.0.checked_mul(u64::from(meta.page_size)) {
        Some(used_bytes) if used_bytes <= file_bytes => Ok(used_bytes),
        Some(_) | None => {
            let (pages, bytes) = (meta.high_water.0, meta.page_size);
            let what =
                format!("file has {file_bytes} bytes, {pages} pages of {bytes} are promised");
            Err(Damage::new(page, what))
        }
    }
}

/// Returns the first four pages of a new file: two metas, an empty free list, an empty leaf.
fn first_pages(options: &Options) -> Vec<u8> {
    let page_size = if is_page_size(options.page_size) {
        options.page_size
    } else {
        Options::default().page_size
    };
    let meta = |tx| Meta {
        page_size,
        root: PageId(3),
        sequence: 0,
        freelist: Some(PageId(2)),
        high_water: PageId(4),
        tx: TxId(tx),
        digest: None,
    };
    let mut bytes = meta(0).encode_page(0);
    bytes.extend_from_slice(&meta(1).encode_page(1));
    for (id, flags) in [(2, FLAG_FREELIST), (3, FLAG_LEAF)] {
        bytes.extend_from_slice(&Header { id: PageId(id), flags, count: 0, overflow: 0 }.encode());
        bytes.resize(index(u64::from(page_size)) * (index(id) + 1), 0);
    }
    bytes
}

/// Writes a new file. The metas are written last, so that a valid meta implies that the other pages are on disk.
fn create_file(file: &NamedFile, options: &Options) -> Result<(), Error> {
    let bytes = first_pages(options);
    let (metas, pages) = bytes.split_at(bytes.len() / 2);
    file.io("write", file.file.write_at(pages, metas.len() as u64))?;
    file.io("sync", file.file.sync_all())?;
    file.io("write", file.file.write_at(metas, 0))?;
    file.io("sync", file.file.sync_all())
}

/// Returns whether a file without a valid meta is left over from an interrupted creation: it is no longer than the
/// first four pages, and each sector is either all zeros or as created.
fn is_interrupted_creation(file: &NamedFile, options: &Options) -> Result<bool, Error> {
    const SECTOR_BYTES: usize = 512;
    let image = first_pages(options);
    let file_bytes = file.io("measure", file.file.len_bytes())?;
    if file_bytes > image.len() as u64 {
        return Ok(false);
    }
    let mut bytes = vec![0; index(file_bytes)];
    let read = file.io("read", file.file.read_at(&mut bytes, 0))?;
    bytes.truncate(read);
    Ok(bytes.chunks(SECTOR_BYTES).zip(image.chunks(SECTOR_BYTES)).all(|(found, made)| {
        found.iter().all(|&byte| byte == 0) || made.get(..found.len()) == Some(found)
    }))
}

#[cfg(test)]
mod tests;
