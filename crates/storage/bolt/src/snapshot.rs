//! Committed states and their bytes, shared by read transactions.
//!
//! A [`Snapshot`] lives as long as a [`ReadTx`] holds it (the current one is also held by the database). The writer
//! tracks snapshots with weak references, and never reuses a page that a living one can reach. So slices of the
//! memory map stay unchanged as long as the transaction that returned them.
//!
//! Invariants
//! - every page below the high water mark is inside the file: opening checks it, and the file grows before pages
//!   are written. The map may be longer, but is never read beyond the high water mark;
//! - each page is validated completely once per map, and its elements are bounds-checked at every access.
//!
//! All data are read through a memory map. These checks exist:
//!
//! | When | Check |
//! | --- | --- |
//! | a commit has written a page | the map shows the bytes that were written |
//! | every access | the page has the right number and flags, and its elements and overflow pages are inside the file |
//! | first access through a map | keys ascend, and lie between the keys of this and the next element in the parent |
//! | first access since [`ReadTx::forget_verified`], and every access for a [write](Purpose) | the [checksum](crate::checksum) |
//! | opening for writing | no page has two references; the digest |
//!
//! So the first commit detects a file system whose memory maps do not follow its writes. A get reads about five pages, and hashing them
//! each time would cost several percent of its CPU time. So a page that was verified a moment ago is not hashed again.
//!
//! While the file is [cold](File::is_cold), each uncached node is prefetched before it is accessed. The kernel then reads only that
//! node, in one request.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use locks::Mutex;
use vfs::{File, Map};

use crate::bucket::{Bucket, Root};
use crate::checksum::{Checksum, Checksums};
use crate::copy::{self, CopyStream};
use crate::free::Run;
use crate::meta::Meta;
use crate::page::{Damage, Page, PageId, index};
use crate::scan::{self, Findings, Problem, Scanned, Scanner};
use crate::{Db, Error, Stats};

/// The open file with its name for messages.
#[derive(Debug)]
pub(crate) struct NamedFile {
    /// The lock is only held to copy or replace the name.
    path: Mutex<String>,
    pub(crate) file: Arc<dyn File>,
    /// The first damage that was found.
    pub(crate) damage: OnceLock<String>,
    /// See [`ReadTx::set_last_copy`]. Relaxed: it guards no memory.
    is_last_copy: AtomicBool,
}

impl NamedFile {
    pub(crate) fn new(path: String, file: Arc<dyn File>) -> Self {
        Self { path: Mutex::new(path), file, damage: OnceLock::new(), is_last_copy: false.into() }
    }

    pub(crate) fn path(&self) -> String {
        self.path.lock().clone()
    }

    pub(crate) fn set_path(&self, path: String) {
        *self.path.lock() = path;
    }

    /// Converts the error of a file operation; `step` names the operation.
    pub(crate) fn io<T>(&self, step: &'static str, result: std::io::Result<T>) -> Result<T, Error> {
        result.map_err(|source| Error::Io { file: self.path(), step, source })
    }

    pub(crate) fn corrupt(&self, page_size: usize, damage: Damage) -> Error {
        Error::Corrupt {
            file: self.path(),
            page: damage.page.0,
            offset: damage.page.0.saturating_mul(page_size as u64),
            what: damage.what,
        }
    }
}

/// A memory map of the file, and the set of its pages that have been validated.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) map: Map,
    pub(crate) validated: PageSet,
    /// The validated nodes whose checksums were verified recently.
    verified: PageSet,
    pub(crate) checksums: Checksums,
    /// The overflow pages of the nodes that a scan has visited or a commit has written. They give a node's size before it is read.
    overflow: PageSet,
}

/// The part of a [`View`] that outlasts its map.
#[derive(Debug)]
pub(crate) struct Nodes {
    checksums: Checksums,
    overflow: Vec<u64>,
}

impl View {
    pub(crate) fn new(map: Map, page_size: usize) -> Self {
        let pages = map.bytes().len() / page_size;
        let [validated, verified, overflow] = [pages; 3].map(PageSet::new);
        Self { map, validated, verified, checksums: Checksums::new(pages), overflow }
    }

    /// Returns a view through another map, with the checksums and the sizes of the nodes that are known from the same file.
    pub(crate) fn with_nodes(map: Map, page_size: usize, known: &Nodes) -> Self {
        let checksums = known.checksums.extended(map.bytes().len() / page_size);
        let view = Self { checksums, ..Self::new(map, page_size) };
        for (to, from) in view.overflow.words.iter().zip(&known.overflow) {
            to.store(*from, Ordering::Relaxed);
        }
        view
    }

    /// Returns the checksums and the sizes of the nodes.
    pub(crate) fn nodes(&self) -> Nodes {
        let overflow = self.overflow.words.iter().map(|word| word.load(Ordering::Relaxed));
        Nodes { checksums: self.checksums.clone(), overflow: overflow.collect() }
    }

    /// Records a run that a commit has written. Only a stored free list has no checksum.
    pub(crate) fn set_written(&self, run: Run, checksum: Option<Checksum>) {
        (1..run.pages).for_each(|page| self.checksums.set(PageId(run.start.0 + page), None));
        self.checksums.set(run.start, checksum);
        self.verified.remove(run.start);
        if checksum.is_some() {
            self.validated.insert(run.start);
            self.set_extent(run.start, run.pages);
        }
    }

    /// Records the size of a node.
    pub(crate) fn set_extent(&self, id: PageId, pages: u64) {
        self.overflow.remove(id);
        (id.0 + 1..id.0 + pages).for_each(|page| self.overflow.insert(PageId(page)));
        // It may be left over from a larger node that was here before.
        self.overflow.remove(PageId(id.0 + pages));
    }

    /// Returns the pages of a node, as far as they are known.
    pub(crate) fn extent(&self, id: PageId) -> Range<u64> {
        let mut end = id.0.saturating_add(1);
        while self.overflow.contains(PageId(end)) {
            end += 1;
        }
        id.0..end
    }

    /// Checks that the map shows the first of the pages just written at `at`. Mapping them all would cost more than the write.
    ///
    /// A map that is not live is replaced after each commit, so there is nothing to check.
    pub(crate) fn check_written(
        &self,
        at: PageId,
        written: &[u8],
        page_size: usize,
    ) -> Result<(), Damage> {
        let start = index(at.0).saturating_mul(page_size);
        let shown = self.map.bytes().get(start..start.saturating_add(page_size));
        if !self.map.is_live() || shown == written.get(..page_size) {
            // Otherwise, all that was ever written would count as memory of the process.
            self.map.release(start, written.len());
            return Ok(());
        }
        Err(Damage::new(
            at,
            "the memory map does not reflect writes: this file system cannot hold the database",
        ))
    }
}

/// A set of page numbers that many threads may add to.
pub(crate) struct PageSet {
    words: Vec<AtomicU64>,
}

impl PageSet {
    fn new(pages: usize) -> Self {
        Self { words: (0..pages.div_ceil(64)).map(|_| AtomicU64::new(0)).collect() }
    }

    // Relaxed: a bit guards no memory. It is a hint, or records a successful check of bytes that all threads can see; a thread
    // that does not see the bit yet repeats the check.
    fn contains(&self, id: PageId) -> bool {
        self.words
            .get(index(id.0 / 64))
            .is_some_and(|w| w.load(Ordering::Relaxed) & (1 << (id.0 % 64)) != 0)
    }

    pub(crate) fn insert(&self, id: PageId) {
        if let Some(word) = self.words.get(index(id.0 / 64)) {
            word.fetch_or(1 << (id.0 % 64), Ordering::Relaxed);
        }
    }

    fn remove(&self, id: PageId) {
        if self.contains(id)
            && let Some(word) = self.words.get(index(id.0 / 64))
        {
            word.fetch_and(!(1 << (id.0 % 64)), Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for PageSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageSet").field("words", &self.words.len()).finish()
    }
}

/// The reaction of a reader to a node that is not in the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnMiss {
    Wait,
    /// Returns [`Error::Uncached`].
    Fail,
}

/// A committed state of the database.
#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    pub(crate) file: Arc<NamedFile>,
    pub(crate) view: Arc<View>,
    pub(crate) meta: Meta,
    /// Number of bytes below the high water mark; all of them are in the file.
    pub(crate) used_bytes: usize,
    pub(crate) stats: Stats,
    pub(crate) purpose: Purpose,
    /// Set in a handle for another purpose than reading: the original, which keeps the state in use.
    pub(crate) _original: Option<Arc<Snapshot>>,
}

/// The reason for reading a state. It decides when checksums are verified. A wrong checksum is always an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A page that was verified a moment ago is trusted.
    Read,
    /// The read decides a write, or the caller writes or deletes what it reads. Each access is verified.
    Write,
}

impl Snapshot {
    pub(crate) fn page_size(&self) -> usize {
        index(u64::from(self.meta.page_size))
    }

    /// The bytes of this state, up to the high water mark.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.view.map.bytes().get(..self.used_bytes).unwrap_or_default()
    }

    /// Records damage, and returns its error. A read error only fails the operation.
    pub(crate) fn corrupt(&self, damage: Damage) -> Error {
        if damage.is_read_error {
            let source = std::io::Error::other(Problem::from(damage).to_string());
            return Error::Io { file: self.file.path(), step: "read", source };
        }
        let error = self.file.corrupt(self.page_size(), damage);
        self.file.damage.get_or_init(|| error.to_string());
        error
    }

    /// A branch or leaf page of a tree.
    pub(crate) fn page(&self, id: PageId) -> Result<Page<'_>, Error> {
        self.node(id, None, OnMiss::Wait)
    }

    /// Returns the child page of element `index` of a branch page.
    pub(crate) fn child(
        &self,
        parent: &Page<'_>,
        index: usize,
        on_miss: OnMiss,
    ) -> Result<Page<'_>, Error> {
        let id = parent.child(index).map_err(|damage| self.corrupt(damage))?;
        self.node(id, Some((parent, index)), on_miss)
    }

    /// Returns a validated page. `place` is its parent and its element there, if the caller knows them.
    #[inline]
    pub(crate) fn node(
        &self,
        id: PageId,
        place: Option<(&Page<'_>, usize)>,
        on_miss: OnMiss,
    ) -> Result<Page<'_>, Error> {
        if self.file.file.is_cold() {
            self.fetch(id, on_miss)?;
        }
        // A transaction that compares a wrong value would make the members differ for good.
        let page = match self.purpose == Purpose::Read && self.view.verified.contains(id) {
            true => self.page_unvalidated(id),
            false => self.checked_page(id, place),
        };
        page.map_err(|damage| self.corrupt(damage))
    }

    fn checked_page(
        &self,
        id: PageId,
        place: Option<(&Page<'_>, usize)>,
    ) -> Result<Page<'_>, Damage> {
        let page = self.verified_page(id)?;
        if !self.view.validated.contains(id) {
            page.validate()?;
            place.map_or(Ok(()), |(parent, index)| check_place(parent, index, &page))?;
            self.view.validated.insert(id);
        }
        self.view.verified.insert(id);
        Ok(page)
    }

    /// Returns a node that matches its checksum, or has none. The first mismatch in a file counts only if the disk confirms it.
    pub(crate) fn verified_page(&self, id: PageId) -> Result<Page<'_>, Damage> {
        let read = || {
            let page = self.page_unvalidated(id)?;
            match self.view.checksums.get(id) {
                Some(checksum) if checksum.again(&page) != checksum => Err(Damage::checksum(id)),
                Some(_) | None => Ok(page),
            }
        };
        read().or_else(|damage| {
            self.view.verified.remove(id);
            if self.file.damage.get().is_some() {
                return Err(damage);
            }
            self.evict(self.view.extent(id));
            self.load(self.view.extent(id)).and_then(|()| read())
        })
    }

    /// Makes the next access read these pages from the disk.
    pub(crate) fn evict(&self, pages: Range<u64>) {
        let bytes = self.byte_range(pages);
        self.view.map.release(bytes.start, bytes.len());
        self.file.file.evict(bytes.start as u64..bytes.end as u64);
    }

    /// See [`Map::load`].
    pub(crate) fn load(&self, pages: Range<u64>) -> Result<(), Damage> {
        let bytes = self.byte_range(pages.clone());
        if self.view.map.load(bytes.clone()) {
            return Ok(());
        }
        // The map does not tell the cause. The file may be truncated.
        let is_read_error = self.read_from_disk(pages.clone())?.len() == bytes.len();
        let damage = Damage::new(PageId(pages.start), "page cannot be read from the disk");
        Err(Damage { is_read_error, ..damage })
    }

    /// Reads these pages past the page cache, as far as the file has them.
    ///
    /// A bad sector counts as damage only if that can lead to a repair. It gives no wrong data, and a later read may succeed.
    pub(crate) fn read_from_disk(&self, pages: Range<u64>) -> Result<Vec<u8>, Damage> {
        let (file, bytes) = (&self.file, self.byte_range(pages.clone()));
        let mut buffer = vec![0; bytes.len()];
        let read = file.file.read_from_disk(&mut buffer, bytes.start as u64);
        buffer.truncate(read.map_err(|error| Damage {
            is_read_error: !vfs::is_unreadable(&error) || file.is_last_copy.load(Ordering::Relaxed),
            ..Damage::new(PageId(pages.start), format!("page cannot be read: {error}"))
        })?);
        Ok(buffer)
    }

    /// Prefetches a node unless it is cached.
    #[cold]
    fn fetch(&self, id: PageId, on_miss: OnMiss) -> Result<(), Error> {
        let known = self.view.extent(id);
        if self.is_cached(known.clone()) {
            return Ok(());
        }
        if on_miss == OnMiss::Fail {
            return Err(Error::Uncached);
        }
        self.prefetch(known.clone());
        // No scan has visited a database that is open for reading only.
        if let Ok(page) = self.page_unvalidated(id)
            && id.0 + page.pages() > known.end
        {
            self.prefetch(known.end..id.0 + page.pages());
            self.view.set_extent(id, page.pages());
        }
        Ok(())
    }

    /// See [`File::is_cached`].
    pub(crate) fn is_cached(&self, pages: Range<u64>) -> bool {
        let bytes = self.byte_range(pages);
        self.file.file.is_cached(bytes.start as u64..bytes.end as u64)
    }

    /// See [`Map::prefetch`].
    pub(crate) fn prefetch(&self, pages: Range<u64>) {
        self.view.map.prefetch(self.byte_range(pages));
    }

    /// Leaves out what is beyond the high water mark.
    fn byte_range(&self, pages: Range<u64>) -> Range<usize> {
        let offset = |page: u64| index(page.min(self.meta.high_water.0)) * self.page_size();
        offset(pages.start)..offset(pages.end)
    }

    /// Like [`Self::page`], but only checks the header.
    pub(crate) fn page_unvalidated(&self, id: PageId) -> Result<Page<'_>, Damage> {
        if id.0 < 2 || id.0 >= self.meta.high_water.0 {
            let what = format!("page outside 2..{} is referred to", self.meta.high_water.0);
            return Err(Damage::new(id, what));
        }
        let bytes = self.bytes().get(index(id.0) * self.page_size()..).unwrap_or_default();
        Page::parse(id, bytes, self.page_size())
    }

    pub(crate) fn root_bucket(&self) -> Bucket<'_> {
        Bucket {
            snapshot: self,
            root: Root::Page(self.meta.root),
            sequence: self.meta.sequence,
            on_miss: OnMiss::Wait,
        }
    }
}

/// Checks that a page's keys are in the range that its parent gives it. In an old version of the page they usually are not.
fn check_place(parent: &Page<'_>, index: usize, page: &Page<'_>) -> Result<(), Damage> {
    if page.count == 0 {
        return Ok(());
    }
    // Keys below the first element's belong to the first child.
    if index > 0 && page.key(0)? < parent.key(index)? {
        return Err(Damage::new(page.id, "first key is below the key in the parent"));
    }
    if index + 1 < parent.count && page.key(page.count - 1)? >= parent.key(index + 1)? {
        return Err(Damage::new(page.id, "last key is not below the next key in the parent"));
    }
    Ok(())
}

/// A read transaction: a committed state, which stays readable until the last clone is dropped.
///
/// Beginning and ending it only changes a reference count. Pages that later commits free cannot be reused while a
/// reader needs them, so a long read transaction makes the file grow.
#[derive(Debug, Clone)]
pub struct ReadTx {
    pub(crate) snapshot: Arc<Snapshot>,
}

impl ReadTx {
    /// Number of the transaction that committed this state.
    #[must_use]
    pub fn tx_id(&self) -> u64 {
        self.snapshot.meta.tx.0
    }

    /// Page size of the file.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.snapshot.meta.page_size
    }

    /// High water mark times page size: what etcd reports as the size of the database.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.snapshot.used_bytes as u64
    }

    /// Use of space in this state.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.snapshot.stats
    }

    /// Takes the file's pages out of the process's resident memory, after a pass over all of them.
    pub fn release_memory(&self) {
        // The kernel locks the process's mappings during a call, which delays threads that allocate memory.
        const STEP_BYTES: usize = 16 << 20;
        let used_bytes = self.snapshot.used_bytes;
        for offset in (0..used_bytes).step_by(STEP_BYTES) {
            self.snapshot.view.map.release(offset, STEP_BYTES.min(used_bytes - offset));
        }
    }

    /// Returns the first damage that was found in this file since it was opened.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.snapshot.file.damage.get().map(String::as_str)
    }

    /// Records damage that the caller knows of, unless some is recorded already.
    pub fn mark_damaged(&self, evidence: &str) {
        self.snapshot.file.damage.get_or_init(|| evidence.to_owned());
    }

    /// Records a problem that a scan has found, and returns its error.
    #[must_use]
    pub fn corrupt(&self, problem: Problem) -> Error {
        self.snapshot.corrupt(problem.into())
    }

    /// Says whether no other copy can replace this file. If so, a bad sector only fails the operation, and does not count as damage.
    pub fn set_last_copy(&self, is_last_copy: bool) {
        self.snapshot.file.is_last_copy.store(is_last_copy, Ordering::Relaxed);
    }

    /// Returns the value of [`Self::set_last_copy`].
    #[must_use]
    pub fn is_last_copy(&self) -> bool {
        self.snapshot.file.is_last_copy.load(Ordering::Relaxed)
    }

    /// Returns the same state for another purpose.
    #[must_use]
    pub fn with_purpose(&self, purpose: Purpose) -> Self {
        let _original = Some(Arc::clone(&self.snapshot));
        Self {
            snapshot: Arc::new(Snapshot { purpose, _original, ..Snapshot::clone(&self.snapshot) }),
        }
    }

    /// Makes the next read of each node verify its checksum. Call it at least once a second.
    pub fn forget_verified(&self) {
        let words = index(self.snapshot.meta.high_water.0.div_ceil(64));
        for word in self.snapshot.view.verified.words.iter().take(words) {
            if word.load(Ordering::Relaxed) != 0 {
                word.store(0, Ordering::Relaxed);
            }
        }
    }

    /// See [`File::is_cold`].
    #[must_use]
    pub fn is_cold(&self) -> bool {
        self.snapshot.file.file.is_cold()
    }

    /// Path of the file, for messages.
    #[must_use]
    pub fn path(&self) -> String {
        self.snapshot.file.path()
    }

    /// Names of the top-level buckets, ascending.
    pub fn buckets(&self) -> Result<Vec<&[u8]>, Error> {
        let mut names = Vec::new();
        let mut cursor = self.snapshot.root_bucket().cursor();
        while let Some((name, _)) = cursor.next()? {
            if cursor.is_bucket() {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Returns a top-level bucket, or `None` if there is none with this name.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_>>, Error> {
        self.snapshot.root_bucket().bucket(name)
    }

    /// Makes the checks of `bbolt check`, reads inline buckets, and verifies the checksums. Returns no problems if the state is valid.
    ///
    /// Reads every page. Returns at most [`scan::PROBLEMS_MAX`] problems.
    #[must_use]
    pub fn check(&self) -> Vec<Problem> {
        self.scanner(&[]).finish(&mut |_, _| {}).problems
    }

    /// Begins a scan that makes the checks of [`Self::check`], and visits the keys of a top-level bucket.
    #[must_use]
    pub fn scanner(&self, bucket: &[u8]) -> Scanner {
        Scanner::new(&self.snapshot, bucket)
    }

    /// Keeps the result of a whole scan of this state for [`Db::open_visiting`]. Returns `None` if the scan has found a problem.
    #[must_use]
    pub fn scanned(&self, findings: Findings) -> Option<Scanned> {
        Scanned::new(&self.snapshot, findings)
    }

    /// Like [`Self::check`], but only for the tree below this page and the buckets in it.
    #[must_use]
    pub fn check_from(&self, page: u64) -> Vec<Problem> {
        scan::check_from(&self.snapshot, PageId(page))
    }

    /// Returns a stream of the database file (bbolt's `Tx.WriteTo`), as etcd sends it for snapshots. It keeps this state in use.
    #[must_use]
    pub fn copy(&self) -> CopyStream {
        CopyStream::new(self.clone())
    }

    /// Copies every bucket, in key order and with well filled pages, into `target`, which must be a new, empty database.
    ///
    /// Commits in batches, so that memory stays bounded. Syncs once at the end, whatever [`crate::Options::sync`]
    /// of the target is. After an error the target accepts no more writes and must be deleted.
    pub fn copy_compact(&self, target: &Db) -> Result<(), Error> {
        self.copy_missing_buckets(target)
    }

    /// Like [`Self::copy_compact`], but skips the top-level buckets that `target` has already.
    pub fn copy_missing_buckets(&self, target: &Db) -> Result<(), Error> {
        copy::copy_missing_buckets(&self.with_purpose(Purpose::Write), target)
    }

    /// Continues the copy of a top-level bucket that only grows at its end: copies about `bytes` of the entries after the last one
    /// in `target`, at least one, and syncs. Returns true if the copy has reached the end. Fails like [`Self::copy_compact`].
    pub fn copy_appended(&self, bucket: &[u8], target: &Db, bytes: u64) -> Result<bool, Error> {
        copy::copy_appended(&self.with_purpose(Purpose::Write), bucket, target, bytes)
    }
}
