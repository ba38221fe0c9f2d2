//! Scrubbing: a [scan](crate::Scanner) that reads the pages from the disk, past the page cache, in short steps.
//!
//! Each page in use must be readable, and pass the scanner's checks. It must also equal the page in the memory map, except for the leaves
//! of one bucket: comparing those would read an uncached file twice, so the caller gets their keys and checks them itself.

use std::ops::Range;
use std::sync::Arc;

use crate::page::{Damage, Header, Page, PageId, index};
use crate::scan::{Node, Scanner, Visit};
use crate::snapshot::Snapshot;
use crate::{Error, ReadTx};

/// Size of a read of leaves. It includes the free pages between them.
const READ_BYTES: u64 = 256 << 10;

/// Largest node that is held in memory. A larger one is compared with the memory map, piece by piece.
const NODE_BYTES_MAX: u64 = 16 << 20;

/// One pass over a state, which it keeps in use.
#[derive(Debug)]
pub struct Scrub {
    scanner: Scanner,
    disk: Disk,
}

impl Scrub {
    /// Begins a pass that visits the keys of this top-level bucket. With the empty name, all pages are compared with the memory map.
    #[must_use]
    pub fn new(tx: &ReadTx, bucket: &[u8]) -> Self {
        let snapshot = Arc::clone(&tx.snapshot);
        let disk = Disk { snapshot, pages: 0..0, bytes: Vec::new(), ahead: 0, read_bytes: 0 };
        Self { scanner: tx.scanner(bucket), disk }
    }

    /// Checks about `bytes` more bytes of pages. Returns the number of bytes read, or `None` if the pass was complete already.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for the first page that is damaged or cannot be read.
    pub fn step(&mut self, bytes: u64, visit: Visit<'_>) -> Result<Option<u64>, Error> {
        let snapshot = Arc::clone(&self.disk.snapshot);
        let (before, mut read) = (self.disk.read_bytes, None);
        while read.is_none_or(|read| read < bytes)
            && let Some(node) = self.scanner.next_node(None)
        {
            self.check(&snapshot, node, visit).map_err(|damage| snapshot.corrupt(damage))?;
            if let Some(problem) = self.scanner.first_problem() {
                return Err(snapshot.corrupt(Damage::new(PageId(problem.page), &problem.what)));
            }
            read = Some(self.disk.read_bytes - before);
        }
        Ok(read)
    }

    fn check(&mut self, snapshot: &Snapshot, node: Node, visit: Visit<'_>) -> Result<(), Damage> {
        let (id, page_size) = (node.page.0, snapshot.page_size() as u64);
        let is_leaf = self.scanner.is_at_leaves();
        self.disk.ahead = if is_leaf { READ_BYTES / page_size } else { 0 };
        // The disk comes first: a bad sector is an error there, but a fatal signal in the map.
        if (2..snapshot.meta.high_water.0).contains(&id) {
            let header = Header::parse(self.disk.read(id..id + 1)?);
            let pages = header.map_or(1, |header| u64::from(header.overflow) + 1);
            if is_leaf && self.scanner.is_in_bucket(node) && pages * page_size <= NODE_BYTES_MAX {
                let page =
                    Page::parse(node.page, self.disk.read(id..id + pages)?, index(page_size))?;
                return self.scanner.visit(snapshot, node, page, visit).map(drop);
            }
            self.disk.compare(id..id + 1)?;
        }
        let page = snapshot.page_unvalidated(node.page)?;
        self.disk.compare(id + 1..id + page.pages())?;
        self.scanner.visit(snapshot, node, page, visit).map(drop)
    }
}

/// Reads pages from the disk, and keeps the last ones.
#[derive(Debug)]
struct Disk {
    snapshot: Arc<Snapshot>,
    /// The pages in `bytes`.
    pages: Range<u64>,
    bytes: Vec<u8>,
    /// Least number of pages in a read.
    ahead: u64,
    read_bytes: u64,
}

impl Disk {
    /// Returns these pages, as far as they are below the high water mark.
    fn read(&mut self, pages: Range<u64>) -> Result<&[u8], Damage> {
        let (size, high_water) = (self.snapshot.page_size(), self.snapshot.meta.high_water.0);
        let end = pages.end.min(high_water);
        if !self.pages.contains(&pages.start) {
            self.pages = pages.start..pages.start;
            self.bytes.clear();
        }
        if end > self.pages.end {
            self.bytes.drain(..index(pages.start - self.pages.start) * size);
            self.pages.start = pages.start;
            self.extend(end.max(self.pages.end + self.ahead).min(high_water))?;
        }
        let offset = |page| index(page - self.pages.start) * size;
        Ok(&self.bytes[offset(pages.start)..offset(end)])
    }

    fn extend(&mut self, end: u64) -> Result<(), Damage> {
        let (size, start, kept) = (self.snapshot.page_size(), self.pages.end, self.bytes.len());
        let len = index(end - start) * size;
        self.bytes.resize(kept + len, 0);
        let read =
            self.snapshot.file.file.read_from_disk(&mut self.bytes[kept..], start * size as u64);
        let count = read.map_err(|error| {
            Damage::new(PageId(start), format!("cannot read {len} bytes: {error}"))
        })?;
        if count < len {
            let page = PageId(start + (count / size) as u64);
            return Err(Damage::new(page, "file ends before its high water mark"));
        }
        self.pages.end = end;
        self.read_bytes += len as u64;
        Ok(())
    }

    /// Compares pages below the high water mark with the memory map.
    fn compare(&mut self, pages: Range<u64>) -> Result<(), Damage> {
        let (snapshot, size) = (Arc::clone(&self.snapshot), self.snapshot.page_size());
        // Otherwise the comparison would fill the page cache with the device's read-ahead.
        snapshot.prefetch(pages.clone());
        for id in pages {
            let mapped = snapshot.bytes().get(index(id) * size..index(id + 1) * size);
            if Some(self.read(id..id + 1)?) != mapped {
                return Err(Damage::new(
                    PageId(id),
                    "the page on disk differs from the cached one",
                ));
            }
        }
        Ok(())
    }
}
