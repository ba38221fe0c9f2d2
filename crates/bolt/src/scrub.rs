//! Scrubbing: checks the pages of an open database against the disk, in short steps.
//!
//! Each page in use is read past the page cache. It must equal the page in the memory map, be well-formed, and have its keys in the
//! range that its parent gives it. Meta pages and free pages are not read.
//!
//! A [`Scrub`] remembers a key, not a page, so each step can use a new transaction: commits and defragmentations between two steps
//! are harmless, and no page stays pinned. Keys are visited in descending order, so rows that are appended to a bucket while
//! it is read do not prolong the pass. Pages that are written during a pass may be left to the next one.
//!
//! It does not use the [scanner](crate::Scanner), which keeps one state in use: a pass from the disk takes so long that the file could grow
//! to its quota meanwhile.

use std::ops::Range;

use crate::bucket::Root;
use crate::page::{Damage, Kind, Page, PageId, index};
use crate::snapshot::Snapshot;
use crate::{Error, ReadTx};

/// Size of the largest read, unless a page is larger. Neighbouring pages are read together, which saves disk operations.
const READ_BYTES_MAX: u64 = 128 << 10;

/// Most pages between the root and a leaf, through all nested buckets. Real files have about ten; a damaged one can have a cycle.
const DEPTH_MAX: usize = 128;

/// The names of the enclosing buckets, then a key. Everything below that key remains to be checked; if it is empty, everything.
type Position = Vec<Vec<u8>>;

/// The progress of one pass over a database.
#[derive(Debug, Default)]
pub struct Scrub {
    position: Position,
    is_done: bool,
}

impl Scrub {
    /// Checks about `bytes` more bytes of pages. Returns the number of bytes read, or `None` if the pass was complete already.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for the first page that is damaged or cannot be read.
    pub fn step(&mut self, tx: &ReadTx, bytes: u64) -> Result<Option<u64>, Error> {
        if self.is_done {
            return Ok(None);
        }
        let snapshot = &*tx.snapshot;
        let mut walk = Walk { snapshot, bytes_max: bytes, read_bytes: 0, ahead: Run::default() };
        let rest = walk.visit(snapshot.meta.root, (None, None), &self.position, 0);
        match rest.map_err(|damage| snapshot.corrupt(damage))? {
            Some(position) => self.position = position,
            None => self.is_done = true,
        }
        Ok(Some(walk.read_bytes))
    }
}

/// The state of a step.
struct Walk<'a> {
    snapshot: &'a Snapshot,
    bytes_max: u64,
    read_bytes: u64,
    /// The pages that were read ahead.
    ahead: Run,
}

/// Consecutive pages, as they are on disk.
#[derive(Default)]
struct Run {
    pages: Range<u64>,
    bytes: Vec<u8>,
}

impl<'a> Walk<'a> {
    /// Checks a subtree from `position` on. Returns the position for the next step, or `None` at the end of the subtree.
    fn visit(
        &mut self,
        id: PageId,
        (from, until): (Option<&'a [u8]>, Option<&'a [u8]>),
        position: &[Vec<u8>],
        depth: usize,
    ) -> Result<Option<Position>, Damage> {
        if depth > DEPTH_MAX {
            return Err(Damage::new(id, "the tree is too deep"));
        }
        let page = self.read(id)?;
        if page.count > 0 {
            let (first, last) = (page.key(0)?, page.key(page.count - 1)?);
            if from.is_some_and(|from| first < from) || until.is_some_and(|until| last >= until) {
                return Err(Damage::new(id, "keys are outside the range given by the parent"));
            }
        }
        let end = match position.first().map(|key| page.search(key)).transpose()? {
            None => page.count,
            // The bucket with this name is not finished.
            Some(Ok(at)) if position.len() > 1 => at + 1,
            Some(Ok(at) | Err(at)) => at,
        };
        for at in (0..end).rev() {
            let key = page.key(at)?;
            let rest = match page.kind {
                Kind::Branch => {
                    self.read_ahead(&page, at)?;
                    let next = if at + 1 < page.count { Some(page.key(at + 1)?) } else { until };
                    self.visit(page.child(at)?, (Some(key), next), position, depth + 1)?
                }
                Kind::Leaf if page.leaf_is_bucket(at) => {
                    let bucket = self.snapshot.root_bucket().open(id, page.leaf(at)?.value)?;
                    let Root::Page(root) = bucket.root else { continue };
                    let inner = match position.split_first() {
                        Some((name, inner)) if name == key => inner,
                        Some(_) | None => &[],
                    };
                    let rest = self.visit(root, (None, None), inner, depth + 1)?;
                    rest.map(|rest| [vec![key.to_vec()], rest].concat())
                }
                Kind::Leaf => continue,
            };
            if rest.is_some() {
                return Ok(rest);
            }
            if at > 0 && self.read_bytes >= self.bytes_max {
                return Ok(Some(vec![key.to_vec()]));
            }
        }
        Ok(None)
    }

    /// Returns a page after it has been compared with the disk and validated.
    fn read(&mut self, id: PageId) -> Result<Page<'a>, Damage> {
        // The disk comes first: a bad sector is an error there, but a fatal signal in the map.
        if self.is_in_file(id.0) {
            self.compare(id.0..id.0 + 1)?;
        }
        let page = self.snapshot.page_unvalidated(id)?;
        self.compare(id.0 + 1..id.0 + page.pages())?;
        page.validate()?;
        Ok(page)
    }

    fn is_in_file(&self, id: u64) -> bool {
        (2..self.snapshot.meta.high_water.0).contains(&id)
    }

    fn pages_per_read(&self) -> u64 {
        (READ_BYTES_MAX / u64::from(self.snapshot.meta.page_size)).max(1)
    }

    /// Loads a branch's child together with the next ones to be visited, as far as they lie just before it in the file.
    fn read_ahead(&mut self, branch: &Page<'_>, at: usize) -> Result<(), Damage> {
        let last = branch.child(at)?.0;
        if self.ahead.pages.contains(&last) || !self.is_in_file(last) {
            return Ok(());
        }
        let mut first = last;
        for earlier in (0..at).rev() {
            let id = branch.child(earlier)?.0;
            if id >= first || last - id >= self.pages_per_read() {
                break;
            }
            first = id;
        }
        self.ahead = self.load(first..last + 1)?;
        Ok(())
    }

    /// Compares pages below the high water mark with the disk.
    fn compare(&mut self, pages: Range<u64>) -> Result<(), Damage> {
        let size = self.snapshot.page_size();
        let mut own = Run::default();
        for id in pages.clone() {
            let is_ahead = self.ahead.pages.contains(&id);
            if !is_ahead && !own.pages.contains(&id) {
                own = self.load(id..pages.end.min(id + self.pages_per_read()))?;
            }
            let run = if is_ahead { &self.ahead } else { &own };
            let (in_buffer, in_map) = (index(id - run.pages.start) * size, index(id) * size);
            let mapped = self.snapshot.bytes().get(in_map..in_map + size);
            if run.bytes.get(in_buffer..in_buffer + size) != mapped {
                return Err(Damage::new(
                    PageId(id),
                    "the page on disk differs from the cached one",
                ));
            }
        }
        Ok(())
    }

    fn load(&mut self, pages: Range<u64>) -> Result<Run, Damage> {
        let size = u64::from(self.snapshot.meta.page_size);
        let bytes = (pages.end - pages.start) * size;
        let mut buffer = vec![0; index(bytes)];
        // Otherwise the comparison would fill the page cache with the device's read-ahead.
        self.snapshot.prefetch(pages.clone());
        let read = self.snapshot.file.file.read_from_disk(&mut buffer, pages.start * size);
        let count = read.map_err(|error| {
            Damage::new(PageId(pages.start), format!("cannot read {bytes} bytes: {error}"))
        })?;
        if count < buffer.len() {
            let page = PageId(pages.start + count as u64 / size);
            return Err(Damage::new(page, "file ends before its high water mark"));
        }
        self.read_bytes += bytes;
        Ok(Run { pages, bytes: buffer })
    }
}
