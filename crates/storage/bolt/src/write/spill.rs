//! The third and fourth steps of a commit: split changed nodes and allocate their pages, then write all of them in page order.
//!
//! If items were only appended to a node, and its page had no room for the first of them, the page stays, and the new items go to
//! pages of their own. So appending in order (as in etcd's `key` bucket) writes a full page once, where bbolt writes it again.

use super::draft::{BucketIndex, Child, Content, Draft, Item, Node, NodeIndex, ROOT, Slice};
use crate::checksum::{Checksum, KEY_BUCKET};
use crate::db::NewState;
use crate::free::{PageAllocator, Run};
use crate::freelist;
use crate::meta::Meta;
use crate::page::{
    BucketHeader, Damage, ELEMENT_BYTES, FLAG_BRANCH, FLAG_LEAF, Header, Kind, LEAF_FLAG_BUCKET,
    PAGE_HEADER_BYTES, Page, PageId, TxId, index,
};
use crate::snapshot::View;
use crate::{CommitStats, Db, Error};

/// Neighbouring pages are written together up to this size: large enough to make write calls rare, small enough for
/// the CPU cache.
const WRITE_BYTES: usize = 256 << 10;

/// A node of at least this many pages holds large values, and is not rewritten to merge a small neighbour or to
/// fill a page. For smaller nodes bbolt's rule applies (at least two items, so that values a little larger than a
/// page do not waste half of the second one).
pub(super) const LARGE_NODE_PAGES: usize = 8;

/// Fewest items in each part of a split node, unless the items are large.
const SPLIT_ITEMS_MIN: usize = 2;
/// Nodes with up to this many items are not split, unless the items are large.
const UNSPLIT_ITEMS_MAX: usize = 4;
/// Most items in a page: the count is a u16, and `0xFFFF` has a special meaning in free lists.
const PAGE_ITEMS_MAX: usize = 0xFFFE;

/// A page to be written.
#[derive(Debug)]
struct Image {
    run: Run,
    content: ImageContent,
}

#[derive(Debug)]
enum ImageContent {
    /// Items `from..to` of a node.
    Items {
        node: NodeIndex,
        from: usize,
        to: usize,
        is_in_key_bucket: bool,
    },
    Freelist(Vec<u64>),
}

/// The pages of a spilled node: its old page, if that is kept, and the new pages after it.
struct NodePages {
    kept: Option<PageId>,
    parts: Vec<Item>,
}

/// A new state in memory, with all its pages allocated.
#[derive(Debug)]
pub(crate) struct Spilled {
    /// Its digest lacks the new nodes.
    pub(super) meta: Meta,
    pub(super) nodes_split: u64,
    images: Vec<Image>,
    freed: Vec<Run>,
}

impl Spilled {
    /// Returns all runs that were allocated.
    pub(super) fn runs(&self) -> impl Iterator<Item = Run> {
        self.images.iter().map(|image| image.run)
    }

    /// Completes the state with the result of [`Draft::write`].
    pub(super) fn into_state(self, written: Vec<(Run, Option<Checksum>)>) -> NewState {
        let mut digest = self.meta.digest.unwrap_or_default();
        written.iter().filter_map(|(_, checksum)| *checksum).for_each(|new| digest.add(new));
        NewState { meta: Meta { digest: Some(digest), ..self.meta }, written, freed: self.freed }
    }
}

/// The new pages of a commit, collected while its nodes are spilled.
struct SpillContext<'a> {
    allocator: &'a mut PageAllocator,
    tx: TxId,
    images: Vec<Image>,
    nodes_split: u64,
    /// Whether the nodes that are being spilled are those of [`KEY_BUCKET`].
    is_in_key_bucket: bool,
}

impl Draft {
    /// Splits all changed nodes and allocates their pages. `is_in_use` tells the pages of the state that the transaction began with.
    pub(super) fn spill(
        &mut self,
        allocator: &mut PageAllocator,
        is_in_use: impl Fn(u64) -> bool,
        tx: TxId,
        sync_freelist: bool,
    ) -> Result<Spilled, Error> {
        let mut context = SpillContext {
            allocator,
            tx,
            images: Vec::new(),
            nodes_split: 0,
            is_in_key_bucket: false,
        };
        let root = self.spill_bucket(ROOT, false, &mut context)?;
        let base = self.base().snapshot.meta;
        let SpillContext { allocator, mut images, nodes_split, .. } = context;
        if let Some(at) = base.freelist {
            let list =
                freelist::read(&self.base().snapshot, at).map_err(|damage| self.corrupt(damage))?;
            self.freed.push(list.run);
        }
        let (freed, mut digest) =
            (std::mem::take(&mut self.freed), base.digest.unwrap_or_default());
        for &run in &freed {
            // The length of a run comes from its page's header. The allocator cannot tell a page that it has just handed out.
            if let Some(page) = run.range().find(|page| !is_in_use(*page)) {
                return Err(self.corrupt(Damage::new(PageId(page), "page is freed twice")));
            }
            allocator.free(run, tx).map_err(|damage| self.corrupt(damage))?;
            if let Some(old) = self.base().snapshot.view.checksums.get(run.start) {
                digest.remove(old);
            }
        }
        let mut freelist = None;
        if sync_freelist {
            // Allocating pages for the list removes them from it, so it can only get shorter.
            let count = index(allocator.free_pages() + allocator.pending_pages());
            let pages = freelist::pages_needed(count, self.page_size());
            let run = Run { start: allocator.allocate(pages, tx), pages };
            images.push(Image { run, content: ImageContent::Freelist(allocator.stored_list()) });
            freelist = Some(run.start);
        }
        images.sort_unstable_by_key(|image| image.run.start);
        let sequence = self.buckets[ROOT].sequence;
        let (high_water, digest) = (allocator.high_water(), Some(digest));
        let meta = Meta { root, sequence, freelist, high_water, tx, digest, ..base };
        Ok(Spilled { meta, nodes_split, images, freed })
    }

    /// Spills the nested buckets, then the bucket itself; returns its root page.
    fn spill_bucket(
        &mut self,
        bucket: BucketIndex,
        is_key_bucket: bool,
        context: &mut SpillContext<'_>,
    ) -> Result<PageId, Error> {
        let children: Vec<(Vec<u8>, BucketIndex)> = self.buckets[bucket]
            .children
            .iter()
            .map(|(name, &child)| (name.clone(), child))
            .collect();
        for (name, child) in children {
            if !self.buckets[child].is_changed {
                continue;
            }
            let sequence = self.buckets[child].sequence;
            let value = match self.inline_root(child) {
                Some(root) => {
                    let mut value = BucketHeader { root: None, sequence }.encode().to_vec();
                    let to = self.node(root).items.len();
                    self.encode_items(&mut value, root, 0, to, Run { start: PageId(0), pages: 1 });
                    self.drop_page(root);
                    value
                }
                None => {
                    let root =
                        self.spill_bucket(child, bucket == ROOT && name == KEY_BUCKET, context)?;
                    BucketHeader { root: Some(root), sequence }.encode().to_vec()
                }
            };
            self.set_bucket_value(bucket, &name, &value)?;
        }
        let Child::Node(mut root) = self.buckets[bucket].root else {
            return self.unchanged_root(bucket);
        };
        context.is_in_key_bucket = is_key_bucket;
        loop {
            let NodePages { kept, parts } =
                self.spill_node(root, self.buckets[bucket].fill_percent, context)?;
            let first = kept.map(|page| Item {
                key: self.node(root).items.first().map_or(Slice::EMPTY, |item| item.key),
                content: Content::Child(Child::Page(page)),
            });
            let items: Vec<Item> = first.into_iter().chain(parts).collect();
            if let [item] = items.as_slice()
                && let Some(Child::Page(page)) = item.child()
            {
                self.buckets[bucket].root = Child::Page(page);
                return Ok(page);
            }
            // The root was split: a new branch above the parts becomes the root.
            root = self.add_node(Node::new(Kind::Branch, items));
        }
    }

    fn unchanged_root(&self, bucket: BucketIndex) -> Result<PageId, Error> {
        match self.buckets[bucket].root {
            Child::Page(page) => Ok(page),
            Child::Node(_) => Err(self.corrupt(Damage::new(PageId(0), "bucket without a root"))),
        }
    }

    /// Returns the root node of a bucket if the bucket is to be stored inline in its parent: a single small leaf
    /// without nested buckets.
    fn inline_root(&self, bucket: BucketIndex) -> Option<NodeIndex> {
        let Child::Node(root) = self.buckets[bucket].root else { return None };
        let node = self.node(root);
        let is_small = node.kind == Kind::Leaf && node.len_bytes() <= self.page_size() / 4;
        let is_plain = || node.items.iter().all(|item| matches!(item.content, Content::Value(_)));
        (is_small && is_plain()).then_some(root)
    }

    // The recursion is at most `DEPTH_MAX` deep, because opening a path stops there.
    fn spill_node(
        &mut self,
        node: NodeIndex,
        fill: f32,
        context: &mut SpillContext<'_>,
    ) -> Result<NodePages, Error> {
        if self.node(node).kind == Kind::Branch {
            self.spill_children(node, fill, context)?;
        }
        if self.node(node).is_unchanged() {
            let kept = self.node(node).origin.map(|origin| origin.run.start);
            return Ok(NodePages { kept, parts: Vec::new() });
        }
        let page_size = self.page_size();
        let kept_items = full_origin_items(self.node(node), page_size);
        let kept = if kept_items > 0 {
            self.node(node).origin.map(|origin| origin.run.start)
        } else {
            None
        };
        if kept.is_none() {
            self.drop_page(node);
        }
        let items = &self.node(node).items;
        let mut parts = Vec::new();
        let mut from = kept_items;
        for to in split(items, kept_items, page_size, fill) {
            // bbolt panics when it has to merge the only child of a branch. Neither rebalancing nor a split leaves such a branch.
            debug_assert!(
                self.node(node).kind == Kind::Leaf || to - from >= 2,
                "branch with one child"
            );
            let len_bytes =
                PAGE_HEADER_BYTES + items[from..to].iter().map(Item::len_bytes).sum::<usize>();
            let pages = len_bytes.div_ceil(page_size) as u64;
            let run = Run { start: context.allocator.allocate(pages, context.tx), pages };
            let key = items.get(from).map_or(Slice::EMPTY, |item| item.key);
            parts.push(Item { key, content: Content::Child(Child::Page(run.start)) });
            let is_in_key_bucket = context.is_in_key_bucket;
            context.images.push(Image {
                run,
                content: ImageContent::Items { node, from, to, is_in_key_bucket },
            });
            from = to;
        }
        assert_eq!(from, items.len(), "a split has lost items");
        context.nodes_split += u64::from(parts.len() + usize::from(kept.is_some()) > 1);
        Ok(NodePages { kept, parts })
    }

    /// Spills the open children of a branch, and replaces each by its new pages.
    fn spill_children(
        &mut self,
        node: NodeIndex,
        fill: f32,
        context: &mut SpillContext<'_>,
    ) -> Result<(), Error> {
        let items = std::mem::take(&mut self.node_mut(node).items);
        let mut spilled = Vec::with_capacity(items.len());
        for item in items {
            let Some(Child::Node(child)) = item.child() else {
                spilled.push(item);
                continue;
            };
            let NodePages { kept, parts } = self.spill_node(child, fill, context)?;
            if let Some(page) = kept {
                spilled.push(Item { key: item.key, content: Content::Child(Child::Page(page)) });
            }
            if !parts.is_empty() {
                self.node_mut(node).touch(spilled.len());
                spilled.extend(parts);
            }
        }
        self.node_mut(node).items = spilled;
        Ok(())
    }

    /// Writes all allocated pages, in order, neighbouring pages together. Returns each run with its checksum.
    pub(super) fn write(
        &self,
        spilled: &Spilled,
        db: &Db,
        view: &View,
        stats: &mut CommitStats,
    ) -> Result<Vec<(Run, Option<Checksum>)>, Error> {
        let page_size = self.page_size();
        let mut written = Vec::with_capacity(spilled.images.len());
        let pages: u64 = spilled.images.iter().map(|image| image.run.pages).sum();
        let mut flush = |start: PageId, buffer: &mut Vec<u8>| -> Result<(), Error> {
            if !buffer.is_empty() {
                db.write_pages(view, start, buffer)?;
                stats.writes += 1;
                stats.bytes_written += buffer.len() as u64;
                buffer.clear();
            }
            Ok(())
        };
        let mut buffer = Vec::with_capacity(WRITE_BYTES.min(index(pages) * page_size));
        let mut start = PageId(0);
        let mut end = PageId(0);
        for image in &spilled.images {
            assert!(image.run.start >= end, "{:?} overlaps the run before it", image.run);
            assert!(
                image.run.range().end <= spilled.meta.high_water.0,
                "{:?} is beyond the high water mark",
                image.run
            );
            let len_bytes = index(image.run.pages) * page_size;
            if image.run.start != end || buffer.len() + len_bytes > WRITE_BYTES {
                flush(start, &mut buffer)?;
                start = image.run.start;
            }
            let at = buffer.len();
            match &image.content {
                ImageContent::Items { node, from, to, is_in_key_bucket } => {
                    self.encode_items(&mut buffer, *node, *from, *to, image.run);
                    assert!(buffer.len() <= at + len_bytes, "a node exceeds {:?}", image.run);
                    buffer.resize(at + len_bytes, 0);
                    let page = Page::parse(image.run.start, &buffer[at..], page_size);
                    let page = page.map_err(|damage| self.corrupt(damage))?;
                    written.push((image.run, Some(Checksum::of(&page, *is_in_key_bucket))));
                }
                ImageContent::Freelist(pages) => {
                    buffer.extend_from_slice(&freelist::encode(pages, image.run, page_size));
                    written.push((image.run, None));
                }
            }
            end = PageId(image.run.start.0 + image.run.pages);
        }
        flush(start, &mut buffer)?;
        stats.pages_written += pages;
        Ok(written)
    }

    /// Appends a page image: header, element table, keys and values.
    fn encode_items(&self, out: &mut Vec<u8>, node: NodeIndex, from: usize, to: usize, run: Run) {
        let Node { kind, items, .. } = self.node(node);
        let items = &items[from..to];
        let flags = if *kind == Kind::Branch { FLAG_BRANCH } else { FLAG_LEAF };
        let count = u16::try_from(items.len()).expect("a split keeps pages below 0xFFFF items");
        let overflow = u32::try_from(run.pages - 1).expect("a node is below 4 GiB");
        out.extend_from_slice(&Header { id: run.start, flags, count, overflow }.encode());
        // Distance from an element to its key. For the first element that is the length of the table.
        let mut position = items.len() * ELEMENT_BYTES;
        for item in items {
            let key_bytes = item.key.len();
            let pos = u32::try_from(position).expect("a node is below 4 GiB").to_le_bytes();
            let ksize = u32_bytes(key_bytes);
            let mut element = [0; ELEMENT_BYTES];
            let value_bytes = match item.content {
                Content::Child(child) => {
                    let page = match child {
                        Child::Page(page) => page.0,
                        Child::Node(_) => unreachable!("children are spilled before their parent"),
                    };
                    element[0..4].copy_from_slice(&pos);
                    element[4..8].copy_from_slice(&ksize);
                    element[8..16].copy_from_slice(&page.to_le_bytes());
                    0
                }
                Content::Value(value) | Content::Bucket(value) => {
                    let is_bucket = matches!(item.content, Content::Bucket(_));
                    element[0..4].copy_from_slice(
                        &(if is_bucket { LEAF_FLAG_BUCKET } else { 0 }).to_le_bytes(),
                    );
                    element[4..8].copy_from_slice(&pos);
                    element[8..12].copy_from_slice(&ksize);
                    element[12..16].copy_from_slice(&u32_bytes(value.len()));
                    value.len()
                }
            };
            out.extend_from_slice(&element);
            position = position - ELEMENT_BYTES + key_bytes + value_bytes;
        }
        for item in items {
            out.extend_from_slice(self.store.bytes(item.key));
            match item.content {
                Content::Value(value) | Content::Bucket(value) => {
                    out.extend_from_slice(self.store.bytes(value))
                }
                Content::Child(_) => {}
            }
        }
    }
}

fn u32_bytes(len_bytes: usize) -> [u8; 4] {
    u32::try_from(len_bytes).expect("keys and values are checked to be below 2 GiB").to_le_bytes()
}

/// Returns the number of bytes up to which a split fills a page. bbolt limits the percentage in the same way.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "a rough share"
)]
pub(super) fn fill_bytes(page_size: usize, fill_percent: f32) -> usize {
    (page_size as f32 * fill_percent.clamp(0.1, 1.0)) as usize
}

/// Returns the number of items on a node's old page if that page can be kept: items were only appended, and the
/// page has no room for the first of them. Otherwise returns 0.
fn full_origin_items(node: &Node, page_size: usize) -> usize {
    let Some(origin) = node.origin else { return 0 };
    let Some(next) = node.items.get(origin.count) else { return 0 };
    if origin.intact != origin.count {
        return 0;
    }
    let origin_bytes =
        PAGE_HEADER_BYTES + node.items[..origin.count].iter().map(Item::len_bytes).sum::<usize>();
    // A page with one item does not count as full, unless the item is large: see `LARGE_NODE_PAGES`. In a branch
    // each part must have at least two items.
    let has_enough =
        origin.count >= SPLIT_ITEMS_MIN || origin_bytes >= LARGE_NODE_PAGES * page_size;
    let leaves_enough =
        node.kind == Kind::Leaf || node.items.len() - origin.count >= SPLIT_ITEMS_MIN;
    if has_enough && leaves_enough && origin_bytes + next.len_bytes() >= page_size {
        origin.count
    } else {
        0
    }
}

/// Decides how to split `items[from..]` into pages. Returns the end of each part.
///
/// This follows bbolt: a node that fits a page, or has up to four items, stays whole; otherwise a part is filled up
/// to the fill percentage, with at least two items. There are two differences. Large items need not share a page
/// with another one. And a part that is longer than a page continues until its last page is well used, since each
/// part starts on a new page: values of 4 KiB then take 1.2 pages each, and not 1.5 as in pairs.
fn split(items: &[Item], from: usize, page_size: usize, fill_percent: f32) -> Vec<usize> {
    let threshold = fill_bytes(page_size, fill_percent);
    let large = LARGE_NODE_PAGES * page_size;
    let mut remaining =
        PAGE_HEADER_BYTES + items[from..].iter().map(Item::len_bytes).sum::<usize>();
    let mut ends = Vec::new();
    let mut start = from;
    let mut len_bytes = PAGE_HEADER_BYTES;
    for (at, item) in items.iter().enumerate().skip(from) {
        let (count, left) = (at - start, items.len() - at);
        let next_bytes = item.len_bytes();
        let must_split = count + left > PAGE_ITEMS_MAX;
        let may_split = remaining >= page_size
            && (count + left > UNSPLIT_ITEMS_MAX || remaining > large)
            || must_split;
        let has_enough = count >= SPLIT_ITEMS_MIN || (count > 0 && len_bytes >= large);
        let leaves_enough = left >= SPLIT_ITEMS_MIN || next_bytes >= large;
        let unused = len_bytes.next_multiple_of(page_size) - len_bytes;
        // The last possible split, if the last part is not to overflow.
        let is_last_chance = left == SPLIT_ITEMS_MIN && len_bytes <= page_size;
        let is_full = is_last_chance
            || len_bytes + next_bytes > threshold
                && (len_bytes <= page_size || unused <= len_bytes / 8 || len_bytes >= large);
        if may_split && has_enough && leaves_enough && is_full || count == PAGE_ITEMS_MAX {
            ends.push(at);
            start = at;
            remaining -= len_bytes - PAGE_HEADER_BYTES;
            len_bytes = PAGE_HEADER_BYTES;
        }
        len_bytes += next_bytes;
    }
    ends.push(items.len());
    ends
}

#[cfg(test)]
mod tests;
