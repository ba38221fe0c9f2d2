//! The pages of a committed state, and how buckets use them, for tools.
//!
//! Each page is visited once, so that a walk ends on any input.
//!
//! Upstream: `Tx.Page` and `Bucket.Stats` of bbolt (1.5.1).

use crate::bucket::{Bucket, Root};
use crate::free::PageBits;
use crate::page::{Damage, Header, Kind, PageId, index};
use crate::raw::PageType;
use crate::{Error, ReadTx};

/// A page in a list of all pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageInfo {
    /// Number of the page.
    pub id: u64,
    /// Type of the page. `None`: the page is free.
    pub page_type: Option<PageType>,
    /// Number of elements.
    pub count: u16,
    /// Number of pages after this one that belong to it.
    pub overflow: u32,
}

impl ReadTx {
    /// Lists all pages. Overflow pages are not listed themselves.
    pub fn pages(&self) -> Result<Vec<PageInfo>, Error> {
        let snapshot = &self.snapshot;
        let corrupt = |damage| snapshot.corrupt(damage);
        let used = crate::scan::pages_in_use(snapshot).map_err(corrupt)?;
        let mut pages = Vec::new();
        let mut id = 0;
        while id < snapshot.meta.high_water.0 {
            let bytes =
                snapshot.bytes().get(index(id) * snapshot.page_size()..).unwrap_or_default();
            let header = Header::parse(bytes)
                .ok_or_else(|| corrupt(Damage::new(PageId(id), "page header is cut off")))?;
            let is_free = id >= 2 && !used.contains(id);
            pages.push(PageInfo {
                id,
                page_type: (!is_free).then(|| PageType::of(header.flags)),
                count: header.count,
                overflow: header.overflow,
            });
            id += if is_free { 1 } else { u64::from(header.overflow) + 1 };
        }
        Ok(pages)
    }
}

/// Use of space by a bucket and the buckets in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BucketUsage {
    /// Branch pages, without overflow pages.
    pub branch_pages: u64,
    /// Overflow pages of branch pages.
    pub branch_overflow_pages: u64,
    /// Leaf pages, without overflow pages.
    pub leaf_pages: u64,
    /// Overflow pages of leaf pages.
    pub leaf_overflow_pages: u64,
    /// Keys, those of nested buckets included.
    pub keys: u64,
    /// Levels of pages, from the root of this bucket to the deepest leaf of a nested one.
    pub depth: u64,
    /// Bytes in use in branch pages.
    pub branch_bytes: u64,
    /// Bytes in use in leaf pages.
    pub leaf_bytes: u64,
    /// Buckets: this one and those in it.
    pub buckets: u64,
    /// Buckets that have no page of their own.
    pub inline_buckets: u64,
    /// Bytes in use by these.
    pub inline_bytes: u64,
}

impl BucketUsage {
    /// Adds the usage of another bucket.
    pub fn add(&mut self, other: &Self) {
        self.branch_pages += other.branch_pages;
        self.branch_overflow_pages += other.branch_overflow_pages;
        self.leaf_pages += other.leaf_pages;
        self.leaf_overflow_pages += other.leaf_overflow_pages;
        self.keys += other.keys;
        self.depth = self.depth.max(other.depth);
        self.branch_bytes += other.branch_bytes;
        self.leaf_bytes += other.leaf_bytes;
        self.buckets += other.buckets;
        self.inline_buckets += other.inline_buckets;
        self.inline_bytes += other.inline_bytes;
    }
}

/// A bucket that was visited.
struct Visited {
    /// Place of the bucket that contains it, in the list of visited ones.
    parent: usize,
    /// Levels of its own pages.
    levels: u64,
    /// Levels of the deepest bucket in it.
    levels_below: u64,
}

impl<'tx> Bucket<'tx> {
    /// Measures this bucket and all buckets in it. Reads all of their pages.
    pub fn usage(&self) -> Result<BucketUsage, Error> {
        let snapshot = self.snapshot;
        let corrupt = |damage| snapshot.corrupt(damage);
        let mut reached = PageBits::default();
        reached.grow(snapshot.meta.high_water.0);
        let mut usage = BucketUsage::default();
        let mut visited: Vec<Visited> = Vec::new();
        let mut todo = vec![(*self, 0)];
        while let Some((bucket, parent)) = todo.pop() {
            let place = visited.len();
            usage.buckets += 1;
            let mut levels = 1;
            let mut pages = match bucket.root {
                Root::Page(root) => vec![(root, 1)],
                Root::Inline(page) => {
                    usage.inline_buckets += 1;
                    usage.keys += page.count as u64;
                    usage.inline_bytes += page.used_bytes().map_err(corrupt)? as u64;
                    Vec::new()
                }
            };
            while let Some((id, level)) = pages.pop() {
                let page = snapshot.page(id)?;
                if !reached.insert(id.0) {
                    return Err(corrupt(Damage::new(id, "page has two references")));
                }
                levels = levels.max(level);
                let used = page.used_bytes().map_err(corrupt)? as u64;
                match page.kind {
                    Kind::Branch => {
                        usage.branch_pages += 1;
                        usage.branch_overflow_pages += u64::from(page.overflow);
                        usage.branch_bytes += used;
                        for index in 0..page.count {
                            pages.push((page.child(index).map_err(corrupt)?, level + 1));
                        }
                    }
                    Kind::Leaf => {
                        usage.leaf_pages += 1;
                        usage.leaf_overflow_pages += u64::from(page.overflow);
                        usage.leaf_bytes += used;
                        usage.keys += page.count as u64;
                        for index in (0..page.count).filter(|&index| page.leaf_is_bucket(index)) {
                            let value = page.leaf(index).map_err(corrupt)?.value;
                            todo.push((self.open(page.id, value).map_err(corrupt)?, place));
                        }
                    }
                }
            }
            visited.push(Visited { parent, levels, levels_below: 0 });
        }
        // A bucket is visited after the one that contains it.
        while let Some(Visited { parent, levels, levels_below }) = visited.pop() {
            let levels = levels + levels_below;
            match visited.get_mut(parent) {
                Some(parent) => parent.levels_below = parent.levels_below.max(levels),
                None => usage.depth = levels,
            }
        }
        Ok(usage)
    }
}
