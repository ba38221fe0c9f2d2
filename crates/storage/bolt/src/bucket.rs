//! Buckets and cursors of read transactions.
//!
//! Every bucket is its own B+tree: branch pages refer to child pages, and elements of leaf pages hold a value or another bucket.
//! The key of a branch element is at most the smallest key of its child, and greater than all keys of the previous child.
//!
//! A cursor that keeps moving forward prefetches its next leaves when it meets an uncached one. They may be anywhere in the file, so the
//! kernel's read-ahead cannot do that.

use crate::Error;
use crate::page::{BucketHeader, Damage, ELEMENT_BYTES, Page, PageId};
use crate::snapshot::{OnMiss, Snapshot};

/// Most levels of a tree. Real trees have three or four; with two keys per branch page, 64 levels would hold every
/// page that a file can number. A deeper tree has a cycle.
pub(crate) const DEPTH_MAX: usize = 64;

/// Most bytes that a cursor prefetches at once.
const READ_AHEAD_BYTES: u64 = 4 << 20;

/// Two leaves are requested together if at most this many pages lie between them. Those may be overflow pages that are not known yet.
const GAP_PAGES_MAX: u64 = 3;

/// The root page of a bucket's tree.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Root<'tx> {
    Page(PageId),
    /// The only page of an inline bucket, which is stored in the bucket's value in the parent.
    Inline(Page<'tx>),
}

/// A bucket in a read transaction.
#[derive(Debug, Clone, Copy)]
pub struct Bucket<'tx> {
    pub(crate) snapshot: &'tx Snapshot,
    pub(crate) root: Root<'tx>,
    pub(crate) sequence: u64,
    pub(crate) on_miss: OnMiss,
}

impl<'tx> Bucket<'tx> {
    /// Returns this bucket for a thread that must not wait for the disk. Its reads fail with [`Error::Uncached`] instead, as long as
    /// the file is [cold](vfs::File::is_cold).
    #[must_use]
    pub fn cached_only(self) -> Self {
        Self { on_miss: OnMiss::Fail, ..self }
    }

    /// Returns the value of `key` as a slice of the memory map. Returns `None` also if the key names a nested bucket.
    pub fn get(&self, key: &[u8]) -> Result<Option<&'tx [u8]>, Error> {
        Ok(match self.find(key)? {
            Some((_, element)) if !element.is_bucket => Some(element.value),
            Some(_) | None => None,
        })
    }

    /// Returns the nested bucket with this name. Returns `None` also if the key has a plain value.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'tx>>, Error> {
        let Some((home, element)) = self.find(name)? else { return Ok(None) };
        if !element.is_bucket {
            return Ok(None);
        }
        self.open(home, element.value).map(Some).map_err(|damage| self.snapshot.corrupt(damage))
    }

    /// Opens the bucket whose value was found in page `home`.
    pub(crate) fn open(&self, home: PageId, value: &'tx [u8]) -> Result<Bucket<'tx>, Damage> {
        let (header, image) = BucketHeader::parse(home, value)?;
        let root = match header.root {
            Some(id) => Root::Page(id),
            None => Root::Inline(Page::parse_inline(home, image)?),
        };
        Ok(Bucket { root, sequence: header.sequence, ..*self })
    }

    /// Returns the number of the page where `key` is or would be, for error messages. `None` if a page on the way
    /// there is damaged.
    #[must_use]
    pub fn page_of(&self, key: &[u8]) -> Option<u64> {
        Some(leaf_for(self.snapshot, self.root_page().ok()?, key, self.on_miss).ok()?.id.0)
    }

    /// Prefetches the leaves of these keys, if the file is [cold](vfs::File::is_cold). The lookups that follow report any damage.
    pub fn prefetch(&self, keys: impl Iterator<Item = impl AsRef<[u8]>>) {
        let Ok(root) = self.root_page() else { return };
        if root.kind == crate::page::Kind::Leaf || !self.snapshot.file.file.is_cold() {
            return;
        }
        let levels = crate::scan::branch_levels_below(self.snapshot, root);
        let leaf_of = |key: &[u8]| {
            let mut page = root;
            for _ in 0..levels {
                page = self.snapshot.child(&page, page.child_for(key).ok()?, self.on_miss).ok()?;
                (page.kind == crate::page::Kind::Branch).then_some(())?;
            }
            page.child(page.child_for(key).ok()?).ok()
        };
        let mut request = 0..0;
        for pages in
            keys.filter_map(|key| leaf_of(key.as_ref())).map(|id| self.snapshot.view.extent(id))
        {
            if (request.start..=request.end).contains(&pages.start) {
                request.end = request.end.max(pages.end);
            } else {
                self.snapshot.prefetch(std::mem::replace(&mut request, pages));
            }
        }
        self.snapshot.prefetch(request);
    }

    /// A number that applications of bbolt may keep with a bucket; 0 in etcd.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns a cursor that is not positioned yet.
    #[must_use]
    pub fn cursor(&self) -> Cursor<'tx> {
        Cursor {
            bucket: *self,
            path: Vec::new(),
            position: Position::Start,
            is_bucket: false,
            leaves_passed: 0,
        }
    }

    pub(crate) fn root_page(&self) -> Result<Page<'tx>, Error> {
        match self.root {
            Root::Page(id) => self.snapshot.node(id, None, self.on_miss),
            Root::Inline(page) => Ok(page),
        }
    }

    /// Returns the element of `key` and its page.
    fn find(&self, key: &[u8]) -> Result<Option<(PageId, crate::page::LeafElement<'tx>)>, Error> {
        find(self.snapshot, self.root_page()?, key, self.on_miss)
    }
}

/// Descends from `page` to the element of `key`.
pub(crate) fn find<'tx>(
    snapshot: &'tx Snapshot,
    page: Page<'tx>,
    key: &[u8],
    on_miss: OnMiss,
) -> Result<Option<(PageId, crate::page::LeafElement<'tx>)>, Error> {
    let named = |damage| snapshot.corrupt(damage);
    let leaf = leaf_for(snapshot, page, key, on_miss)?;
    match leaf.search(key).map_err(named)? {
        Ok(index) => Ok(Some((leaf.id, leaf.leaf(index).map_err(named)?))),
        Err(_) => Ok(None),
    }
}

/// Descends from `page` to the leaf where `key` belongs.
fn leaf_for<'tx>(
    snapshot: &'tx Snapshot,
    mut page: Page<'tx>,
    key: &[u8],
    on_miss: OnMiss,
) -> Result<Page<'tx>, Error> {
    for _ in 0..DEPTH_MAX {
        match page.kind {
            crate::page::Kind::Branch => {
                let index = page.child_for(key).map_err(|damage| snapshot.corrupt(damage))?;
                page = snapshot.child(&page, index, on_miss)?;
            }
            crate::page::Kind::Leaf => return Ok(page),
        }
    }
    Err(cycle_error(snapshot, page.id))
}

/// Returns the index of the first key at or after `key`, if `page` is a leaf whose first and last key enclose `key`. Returns `None`
/// for a damaged page too: the descent from the root reports it.
fn search_inside(page: &Page<'_>, key: &[u8]) -> Option<usize> {
    let last = page.count.checked_sub(1)?;
    let is_inside = page.kind == crate::page::Kind::Leaf
        && page.key(0).ok()? <= key
        && key <= page.key(last).ok()?;
    if !is_inside {
        return None;
    }
    match page.search(key).ok()? {
        Ok(index) | Err(index) => Some(index),
    }
}

pub(crate) fn cycle_error(snapshot: &Snapshot, id: PageId) -> Error {
    snapshot.corrupt(Damage::new(
        id,
        format!("tree has more than {DEPTH_MAX} levels, so it has a cycle"),
    ))
}

/// A key and its value; the value is empty for a nested bucket, see [`Cursor::is_bucket`].
pub type Entry<'tx> = (&'tx [u8], &'tx [u8]);

/// A cursor over a bucket, in key order.
///
/// It returns keys in strictly ascending order (descending with [`Cursor::prev`]), even in a damaged file: a step
/// that breaks the order is an error, so no iteration is endless.
#[derive(Debug, Clone)]
pub struct Cursor<'tx> {
    bucket: Bucket<'tx>,
    /// The pages from the root to a leaf. Each index is valid in its page, except in an empty leaf.
    path: Vec<Level<'tx>>,
    position: Position,
    is_bucket: bool,
    /// Leaves that it has left forward since its last descent from the root. It prefetches more the further it has come.
    leaves_passed: usize,
}

#[derive(Debug, Clone, Copy)]
struct Level<'tx> {
    page: Page<'tx>,
    index: usize,
    /// The children before this element were prefetched.
    prefetched: usize,
}

impl<'tx> Level<'tx> {
    fn new(page: Page<'tx>, index: usize) -> Self {
        Self { page, index, prefetched: 0 }
    }

    /// Prefetches `count` children from the current one on, if that one is not cached and less than half of them were prefetched before.
    fn read_ahead(&mut self, snapshot: &Snapshot, count: usize) {
        let extent = |at| self.page.child(at).ok().map(|id| snapshot.view.extent(id));
        let end = self.index.saturating_add(count).min(self.page.count);
        if self.prefetched >= end.min(self.index + count / 2)
            || extent(self.index).is_none_or(|pages| snapshot.is_cached(pages))
        {
            return;
        }
        let mut pages_left = READ_AHEAD_BYTES / snapshot.page_size() as u64;
        let (mut at, mut request) = (self.prefetched.max(self.index), 0..0);
        while at < end
            && pages_left > 0
            && let Some(pages) = extent(at)
        {
            pages_left = pages_left.saturating_sub(pages.end - pages.start);
            if pages.start.checked_sub(request.end).is_some_and(|gap| gap <= GAP_PAGES_MAX) {
                request.end = pages.end;
            } else {
                snapshot.prefetch(std::mem::replace(&mut request, pages));
            }
            at += 1;
        }
        snapshot.prefetch(request);
        self.prefetched = at;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    /// Before the first entry.
    Start,
    /// On an entry.
    Entry,
    /// After the last entry.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Backward,
}

impl<'tx> Cursor<'tx> {
    /// Moves to the first entry.
    pub fn first(&mut self) -> Result<Option<Entry<'tx>>, Error> {
        self.edge(Direction::Forward)
    }

    /// Moves to the last entry.
    pub fn last(&mut self) -> Result<Option<Entry<'tx>>, Error> {
        self.edge(Direction::Backward)
    }

    /// Moves to the first entry at or after `key`. A key in the current leaf is found without descending from the root.
    pub fn seek(&mut self, key: &[u8]) -> Result<Option<Entry<'tx>>, Error> {
        if let Some(leaf) = self.path.last_mut()
            && let Some(index) = search_inside(&leaf.page, key)
        {
            leaf.index = index;
            return self.entry();
        }
        self.path.clear();
        self.leaves_passed = 0;
        let mut page = self.bucket.root_page()?;
        while page.kind == crate::page::Kind::Branch {
            let index = page.child_for(key).map_err(|d| self.corrupt(d))?;
            page = self.push(page, index)?;
        }
        let index = match page.search(key).map_err(|d| self.corrupt(d))? {
            Ok(index) | Err(index) => index,
        };
        self.path.push(Level::new(page, index));
        if index < page.count { self.entry() } else { self.leave_leaf(Direction::Forward) }
    }

    /// Moves to the next entry, or to the first one if the cursor is not positioned yet. Returns `None` at the end.
    #[allow(
        clippy::should_implement_trait,
        reason = "it fails, which an iterator cannot say as directly"
    )]
    pub fn next(&mut self) -> Result<Option<Entry<'tx>>, Error> {
        match self.position {
            Position::Start => self.first(),
            Position::End => Ok(None),
            Position::Entry => {
                if let Some(leaf) = self.path.last_mut()
                    && leaf.index + 1 < leaf.page.count
                {
                    leaf.index += 1;
                    return self.entry();
                }
                self.leave_leaf(Direction::Forward)
            }
        }
    }

    /// Moves to the previous entry, or to the last one if the cursor is at the end. Returns `None` at the start.
    pub fn prev(&mut self) -> Result<Option<Entry<'tx>>, Error> {
        match self.position {
            Position::Start => Ok(None),
            Position::End => self.last(),
            Position::Entry => {
                if let Some(leaf) = self.path.last_mut()
                    && leaf.index > 0
                {
                    leaf.index -= 1;
                    return self.entry();
                }
                self.leave_leaf(Direction::Backward)
            }
        }
    }

    /// Returns whether the entry returned last is a nested bucket.
    #[must_use]
    pub fn is_bucket(&self) -> bool {
        self.is_bucket
    }

    /// Returns the number of the leaf page that the cursor is on.
    #[must_use]
    pub fn leaf(&self) -> Option<u64> {
        self.path.last().map(|leaf| leaf.page.id.0)
    }

    /// Returns the size of the entries in that leaf, with their elements. A change of any of them writes them all again.
    pub fn leaf_bytes(&self) -> Result<u64, Error> {
        let Some(Level { page, .. }) = self.path.last() else { return Ok(0) };
        (0..page.count).try_fold(0, |bytes, index| {
            let element = page.leaf(index).map_err(|d| self.corrupt(d))?;
            Ok(bytes + (ELEMENT_BYTES + element.key.len() + element.value.len()) as u64)
        })
    }

    /// Returns the raw value of the entry returned last, and its page, to open nested buckets.
    pub(crate) fn raw(&self) -> Result<Option<(PageId, &'tx [u8])>, Error> {
        let Some(leaf) = self.path.last().filter(|_| self.position == Position::Entry) else {
            return Ok(None);
        };
        let element = leaf.page.leaf(leaf.index).map_err(|d| self.corrupt(d))?;
        Ok(Some((leaf.page.id, element.value)))
    }

    fn corrupt(&self, damage: Damage) -> Error {
        self.bucket.snapshot.corrupt(damage)
    }

    fn edge(&mut self, direction: Direction) -> Result<Option<Entry<'tx>>, Error> {
        self.path.clear();
        self.leaves_passed = 0;
        let root = self.bucket.root_page()?;
        self.descend(root, direction)?;
        match self.path.last() {
            Some(leaf) if leaf.page.count > 0 => self.entry(),
            Some(_) | None => self.leave_leaf(direction),
        }
    }

    /// Adds a branch page to the path and returns its child at `index`.
    fn push(&mut self, page: Page<'tx>, index: usize) -> Result<Page<'tx>, Error> {
        if self.path.len() >= DEPTH_MAX {
            return Err(cycle_error(self.bucket.snapshot, page.id));
        }
        self.path.push(Level::new(page, index));
        self.bucket.snapshot.child(&page, index, self.bucket.on_miss)
    }

    /// Extends the path from `page` down to its first or last leaf.
    fn descend(&mut self, mut page: Page<'tx>, direction: Direction) -> Result<(), Error> {
        let edge = |page: &Page<'_>| match direction {
            Direction::Forward => 0,
            Direction::Backward => page.count.saturating_sub(1),
        };
        while page.kind == crate::page::Kind::Branch {
            page = self.push(page, edge(&page))?;
        }
        self.path.push(Level::new(page, edge(&page)));
        Ok(())
    }

    /// Moves from the current leaf to the next one that is not empty.
    fn leave_leaf(&mut self, direction: Direction) -> Result<Option<Entry<'tx>>, Error> {
        let left = match self.path.last() {
            Some(Level { page, .. }) if page.count > 0 => {
                let edge = if direction == Direction::Forward { page.count - 1 } else { 0 };
                Some(page.key(edge).map_err(|d| self.corrupt(d))?)
            }
            Some(_) | None => None,
        };
        // This crate's writer leaves no empty leaves, but other writers may, so skip them. A valid tree has fewer
        // of them than the file has pages.
        for _ in 0..self.bucket.snapshot.meta.high_water.0 {
            self.path.pop();
            let Some(parent) = self.path.last_mut() else {
                self.position =
                    if direction == Direction::Forward { Position::End } else { Position::Start };
                self.is_bucket = false;
                return Ok(None);
            };
            match direction {
                Direction::Forward if parent.index + 1 < parent.page.count => parent.index += 1,
                Direction::Backward if parent.index > 0 => parent.index -= 1,
                Direction::Forward | Direction::Backward => continue,
            }
            let Bucket { snapshot, on_miss, .. } = self.bucket;
            if direction == Direction::Forward && on_miss == OnMiss::Wait {
                if snapshot.file.file.is_cold() {
                    parent.read_ahead(snapshot, 2 * self.leaves_passed);
                }
                self.leaves_passed += 1;
            }
            let child = snapshot.child(&parent.page, parent.index, on_miss)?;
            self.descend(child, direction)?;
            let Some(&Level { page: leaf, index, .. }) = self.path.last() else { continue };
            if leaf.count == 0 {
                continue;
            }
            let key = leaf.key(index).map_err(|d| self.corrupt(d))?;
            let in_order = left.is_none_or(|left| {
                if direction == Direction::Forward { key > left } else { key < left }
            });
            if !in_order {
                return Err(self.corrupt(Damage::new(
                    leaf.id,
                    "keys do not ascend from one leaf to the next",
                )));
            }
            return self.entry();
        }
        Err(self
            .corrupt(Damage::new(self.bucket.snapshot.meta.root, "more empty leaves than pages")))
    }

    /// The entry under the cursor.
    fn entry(&mut self) -> Result<Option<Entry<'tx>>, Error> {
        let Some(leaf) = self.path.last() else { return Ok(None) };
        let element = leaf.page.leaf(leaf.index).map_err(|d| self.corrupt(d))?;
        self.position = Position::Entry;
        self.is_bucket = element.is_bucket;
        Ok(Some((element.key, if element.is_bucket { &[] } else { element.value })))
    }
}
