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
//! All data are read through a memory map, and pages have no checksum. These checks exist:
//!
//! | When | Check |
//! | --- | --- |
//! | a commit has written a page | the map shows the bytes that were written |
//! | every access | the page has the right number and flags, and its elements and overflow pages are inside the file |
//! | first access through a map | keys ascend, and lie between the keys of this and the next element in the parent |
//! | opening for writing | no page has two references |
//!
//! So the first commit detects a file system whose memory maps do not follow its writes. An old version of a page
//! in place of the current one is usually detected by the first reader. Damage within keys and values is not
//! detected here; etcd's hashes are for that.
//!
//! While the file is [cold](File::is_cold), each uncached node is prefetched before it is accessed. The kernel then reads only that
//! node, in one request.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use vfs::{File, Map};

use crate::bucket::{Bucket, Root};
use crate::copy::{self, CopyStream};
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
}

impl NamedFile {
    pub(crate) fn new(path: String, file: Arc<dyn File>) -> Self {
        Self { path: Mutex::new(path), file }
    }

    pub(crate) fn path(&self) -> String {
        self.path.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_path(&self, path: String) {
        *self.path.lock().unwrap_or_else(PoisonError::into_inner) = path;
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
    /// The overflow pages of the nodes that a scan has visited or a commit has written. They give a node's size before it is read.
    overflow: PageSet,
}

impl View {
    pub(crate) fn new(map: Map, page_size: usize) -> Self {
        let pages = map.bytes().len() / page_size;
        Self { map, validated: PageSet::new(pages), overflow: PageSet::new(pages) }
    }

    /// Returns the view for a larger map of the same file.
    pub(crate) fn with_map(&self, map: Map, page_size: usize) -> Self {
        let larger = Self::new(map, page_size);
        larger.set_overflow_pages(&self.overflow);
        larger
    }

    /// Returns a copy of the known overflow pages.
    pub(crate) fn overflow_pages(&self) -> PageSet {
        let words = self.overflow.words.iter().map(|word| word.load(Ordering::Relaxed).into());
        PageSet { words: words.collect() }
    }

    /// Takes over the overflow pages from another view of the same file.
    pub(crate) fn set_overflow_pages(&self, known: &PageSet) {
        for (to, from) in self.overflow.words.iter().zip(&known.words) {
            to.store(from.load(Ordering::Relaxed), Ordering::Relaxed);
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

    /// Checks that the map shows the bytes just written to page `at` and the pages after it.
    ///
    /// A map that is not live is replaced after each commit, so there is nothing to check.
    pub(crate) fn check_written(
        &self,
        at: PageId,
        written: &[u8],
        page_size: usize,
    ) -> Result<(), Damage> {
        let start = index(at.0).saturating_mul(page_size);
        let shown = self.map.bytes().get(start..start.saturating_add(written.len()));
        if !self.map.is_live() || shown == Some(written) {
            // Otherwise, all that was ever written would count as memory of the process.
            self.map.release(start, written.len());
            return Ok(());
        }
        let same = shown.unwrap_or_default().iter().zip(written).take_while(|(a, b)| a == b);
        let page = PageId(at.0 + (same.count() / page_size) as u64);
        Err(Damage::new(
            page,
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
}

impl Snapshot {
    pub(crate) fn page_size(&self) -> usize {
        index(u64::from(self.meta.page_size))
    }

    /// The bytes of this state, up to the high water mark.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.view.map.bytes().get(..self.used_bytes).unwrap_or_default()
    }

    pub(crate) fn corrupt(&self, damage: Damage) -> Error {
        self.file.corrupt(self.page_size(), damage)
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
        let validated = || {
            let page = self.page_unvalidated(id)?;
            if !self.view.validated.contains(id) {
                page.validate()?;
                place.map_or(Ok(()), |(parent, index)| check_place(parent, index, &page))?;
                self.view.validated.insert(id);
            }
            Ok(page)
        };
        validated().map_err(|damage| self.corrupt(damage))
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

    /// Makes the checks of `bbolt check`, and also reads inline buckets. Returns no problems if the state is valid.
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
        copy::copy_missing_buckets(self, target)
    }

    /// Continues the copy of a top-level bucket that only grows at its end: copies about `bytes` of the entries after the last one
    /// in `target`, at least one, and syncs. Returns true if the copy has reached the end. Fails like [`Self::copy_compact`].
    pub fn copy_appended(&self, bucket: &[u8], target: &Db, bytes: u64) -> Result<bool, Error> {
        copy::copy_appended(self, bucket, target, bytes)
    }
}
