//! The scanner: visits every page of a state once, in the order of the file. Opening, the integrity check, and all jobs that read a whole
//! bucket in any order use it.
//!
//! After updates and deletions, neighbours in key order are far apart in the file. So the scanner first reads the branch pages, level by
//! level, which are about 1 % of a tree. That gives it the list of all leaves, which it reads by ascending offset, in large requests.
//! The list takes 16 bytes for each leaf.
//!
//! It makes the checks of `bbolt check`:
//!
//! - no page has two references or lies at or above the high water mark; each page has its own number and the flags
//!   of a tree page;
//! - keys strictly ascend in every page; the keys of a child are not below its key in the branch page, and below
//!   the next key there;
//! - with a stored free list: no page is in it twice, or both free and in use, or neither.
//!
//! In addition, inline buckets are read, and the [checksums](crate::checksum) are verified, or recorded if they are unknown. The scanner
//! does not recurse and visits each page once, so it ends on any input.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::bucket::{DEPTH_MAX, Root};
use crate::checksum::{Checksum, Digest, KEY_BUCKET, Mismatch};
use crate::free::PageBits;
use crate::freelist;
use crate::meta::Meta;
use crate::page::{Damage, Kind, Page, PageId, index};
use crate::snapshot::{Nodes, Snapshot};

/// Most problems that a check reports. Further ones add no information.
pub const PROBLEMS_MAX: usize = 1000;

/// Size of a request for leaves. It includes the free pages between them, which is cheaper than more requests.
const REQUEST_BYTES: u64 = 128 << 10;

/// Requests that are in progress ahead of the scanner.
const REQUESTS_AHEAD: usize = 16;

/// A copy takes its pages out of resident memory in steps of this size, because it may be cancelled.
const RELEASE_BYTES: u64 = 8 << 20;

/// A violation found by the check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The affected page.
    pub page: u64,
    /// Description of the problem.
    pub what: String,
    /// Whether a read has failed although the page may be intact. That ends a scan, and is not recorded as damage.
    pub is_read_error: bool,
}

impl From<Damage> for Problem {
    fn from(Damage { page, what, is_read_error }: Damage) -> Self {
        Self { page: page.0, what, is_read_error }
    }
}

impl From<Problem> for Damage {
    fn from(Problem { page, what, is_read_error }: Problem) -> Self {
        Self { page: PageId(page), what, is_read_error }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "page {}: {}", self.page, self.what)
    }
}

/// Gets each key of a bucket with its value, in no particular order. A nested bucket has an empty value, as for a cursor.
pub type Visit<'v> = &'v mut dyn FnMut(&[u8], &[u8]);

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Findings {
    /// At most [`PROBLEMS_MAX`] problems. If there are any, the scan may have missed keys.
    pub problems: Vec<Problem>,
    /// The first problem that leaves it unknown which pages are in use. Keys in the wrong order do not.
    pub broken_tree: Option<Problem>,
    /// Set if all nodes were reached, and do not match the stored digest. It is the last of the problems then.
    pub mismatch: Option<Mismatch>,
    /// The pages that were reached, including those of the stored free list.
    reached: PageBits,
    /// The digest of the nodes that were reached.
    pub(crate) digest: Digest,
}

/// The part of a scan that opening a file for writing needs. With it, a file that was checked is not read again.
#[derive(Debug)]
pub struct Scanned {
    meta: Meta,
    findings: Findings,
    pub(crate) nodes: Nodes,
}

impl Scanned {
    /// `findings` must be those of a whole scan of this state. Returns `None` if they have a problem.
    pub(crate) fn new(snapshot: &Snapshot, findings: Findings) -> Option<Self> {
        findings.problems.is_empty().then(|| Self {
            meta: snapshot.meta,
            findings,
            nodes: snapshot.view.nodes(),
        })
    }

    /// Stands in for a scan of the same state in a newly opened file.
    pub(crate) fn into_findings(self, snapshot: &Snapshot) -> Result<Findings, Damage> {
        if self.meta != snapshot.meta {
            return Err(Damage::new(PageId(0), "the file has changed since it was checked"));
        }
        Ok(self.findings)
    }
}

impl Findings {
    /// Returns the pages in use.
    pub(crate) fn into_used(self) -> Result<PageBits, Damage> {
        self.broken_tree.map_or(Ok(self.reached), |problem| Err(problem.into()))
    }

    fn has_read_error(&self) -> bool {
        self.broken_tree.as_ref().is_some_and(|problem| problem.is_read_error)
    }

    fn report(&mut self, damage: Damage) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(damage.into());
        }
    }

    fn report_broken(&mut self, damage: Damage) {
        self.broken_tree.get_or_insert_with(|| damage.clone().into());
        self.report(damage);
    }

    /// Marks the pages of a run, which lies below the high water mark.
    fn mark_reached(&mut self, start: PageId, pages: u64) -> Result<(), Damage> {
        let mut result = Ok(());
        for page in start.0..start.0 + pages {
            if !self.reached.insert(page) {
                result = Err(Damage::new(PageId(page), "page has two references"));
            }
        }
        result
    }
}

/// The tree that a page belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tree {
    /// The list of top-level buckets.
    Root,
    /// The bucket whose keys are visited.
    Visited,
    Other,
}

/// A page that is still to be visited.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    page: PageId,
    /// Its place in [`Scanner::parents`].
    parent: u32,
    /// Its element in the parent.
    element: u16,
}

/// A branch page that was visited, or a bucket.
#[derive(Clone, Copy)]
struct Parent {
    /// `None` for a bucket.
    page: Option<PageId>,
    /// The page and the element whose key is above all keys of this subtree.
    until: Option<(PageId, usize)>,
    tree: Tree,
    is_in_key_bucket: bool,
    /// Levels of branch pages below it. It only decides the order of the visits, so it may be wrong in a damaged tree.
    branch_levels: usize,
}

impl Parent {
    fn bucket(tree: Tree, is_in_key_bucket: bool) -> Self {
        Self { page: None, until: None, tree, is_in_key_bucket, branch_levels: 0 }
    }
}

/// A scan in progress. It keeps its state in use.
pub struct Scanner {
    snapshot: Arc<Snapshot>,
    bucket: Vec<u8>,
    parents: Vec<Parent>,
    /// Pages that lead to other pages. They come before the leaves.
    inner: Vec<Node>,
    leaves: Vec<Node>,
    round: Round,
    /// While it follows a copy: the nodes that were checked before the leaves, and may be read again for the copy.
    checked_early: Option<BTreeSet<u64>>,
    findings: Findings,
}

/// The pages that are being visited, in the order of the file.
#[derive(Default)]
struct Round {
    nodes: Vec<Node>,
    has_leaves: bool,
    visited: usize,
    /// Number of nodes whose first page was prefetched.
    prefetched: usize,
    /// The page after the last prefetched one.
    prefetched_end: u64,
    /// The last pages that were found readable.
    loaded: Range<u64>,
}

impl fmt::Debug for Scanner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scanner").field("problems", &self.findings.problems).finish_non_exhaustive()
    }
}

/// Returns the pages in use, including those of the stored free list.
pub(crate) fn pages_in_use(snapshot: &Arc<Snapshot>) -> Result<PageBits, Damage> {
    Scanner::new(snapshot, &[]).finish(&mut |_, _| {}).into_used()
}

/// Checks the tree below a page, and the buckets in it.
pub(crate) fn check_from(snapshot: &Arc<Snapshot>, start: PageId) -> Vec<Problem> {
    let mut scanner = Scanner::new(snapshot, &[]);
    scanner.inner[0].page = start;
    scanner.parents[0].tree = Tree::Other;
    // This scan also records the checksums, each with its bucket.
    let used = pages_in_use(snapshot);
    if start.0 < snapshot.meta.high_water.0 && used.is_ok_and(|used| !used.contains(start.0)) {
        scanner.findings.report(Damage::new(start, "page is free"));
    }
    scanner.advance(None, &mut |_, _| {});
    scanner.findings.problems
}

impl Scanner {
    /// Begins a scan that visits the keys of this top-level bucket. No bucket has the empty name.
    pub(crate) fn new(snapshot: &Arc<Snapshot>, bucket: &[u8]) -> Self {
        let mut findings = Findings::default();
        findings.reached.grow(snapshot.meta.high_water.0);
        Self {
            snapshot: Arc::clone(snapshot),
            bucket: bucket.to_vec(),
            parents: vec![Parent::bucket(Tree::Root, false)],
            inner: vec![Node { page: snapshot.meta.root, parent: 0, element: 0 }],
            leaves: Vec::new(),
            round: Round::default(),
            checked_early: None,
            findings,
        }
    }

    /// Returns the first problem so far.
    #[must_use]
    pub fn first_problem(&self) -> Option<&Problem> {
        self.findings.problems.first()
    }

    /// Keeps up with a [copy](crate::CopyStream) of the same state, which has just read `block` at `offset`. Visits all branch pages and
    /// the leaves that begin before the block's end, while they are cached. The block must have the bytes that were checked.
    pub fn follow(&mut self, offset: u64, block: &[u8], visit: Visit<'_>) {
        let (page_size, end) = (self.snapshot.page_size() as u64, offset + block.len() as u64);
        self.checked_early.get_or_insert_default();
        self.advance(Some(end.div_ceil(page_size)), visit);
        let file = self.snapshot.bytes();
        for page in offset / page_size..end.div_ceil(page_size) {
            let part = (page * page_size).max(offset)..((page + 1) * page_size).min(end);
            let copied = block.get(index(part.start - offset)..index(part.end - offset));
            let is_early = self.checked_early.as_ref().is_some_and(|early| early.contains(&page));
            if self.findings.reached.contains(page)
                && (copied != file.get(index(part.start)..index(part.end))
                    || (is_early && self.snapshot.verified_page(PageId(page)).is_err()))
            {
                self.findings.report(Damage::new(PageId(page), "two reads gave different bytes"));
            }
        }
        let [from, until] = [offset, end].map(|at| index(at - at % RELEASE_BYTES));
        self.snapshot.view.map.release(from, until - from);
    }

    /// Visits all remaining pages.
    #[must_use]
    pub fn finish(mut self, visit: Visit<'_>) -> Findings {
        self.advance(None, visit);
        if let Some(list) = self.snapshot.meta.freelist
            && !self.findings.has_read_error()
            && let Err(damage) = self.check_freelist(list)
        {
            self.findings.report_broken(damage);
        }
        let stored = self.snapshot.meta.digest.filter(|_| self.findings.broken_tree.is_none());
        self.findings.mismatch = stored.and_then(|stored| stored.mismatch(self.findings.digest));
        if let Some(mismatch) = self.findings.mismatch {
            self.findings.report(Damage::new(PageId(0), mismatch.to_string()));
        }
        self.findings
    }

    /// Visits pages until the next one is a leaf at or after the page `end`.
    fn advance(&mut self, end: Option<u64>, visit: Visit<'_>) {
        let snapshot = Arc::clone(&self.snapshot);
        while !self.findings.has_read_error() {
            let Some(&node) = self.round.nodes.get(self.round.visited) else {
                let has_leaves = self.inner.is_empty();
                let mut nodes =
                    std::mem::take(if has_leaves { &mut self.leaves } else { &mut self.inner });
                nodes.sort_unstable();
                self.round = Round { nodes, has_leaves, ..Round::default() };
                if self.round.nodes.is_empty() {
                    return;
                }
                continue;
            };
            if self.round.has_leaves && end.is_some_and(|end| node.page.0 >= end) {
                return;
            }
            self.round.prefetch(&snapshot);
            self.round.visited += 1;
            if let Err(damage) = self.visit(&snapshot, node, visit) {
                self.findings.report_broken(damage);
            }
        }
    }

    fn visit(&mut self, snapshot: &Snapshot, node: Node, visit: Visit<'_>) -> Result<(), Damage> {
        let (parent, element) = (self.parents[node.parent as usize], usize::from(node.element));
        let page = self.read(snapshot, node.page, parent.is_in_key_bucket)?;
        self.findings.mark_reached(page.id, page.pages())?;
        snapshot.view.set_extent(page.id, page.pages());
        if let Some(checked) = self.checked_early.as_mut().filter(|_| !self.round.has_leaves) {
            checked.insert(page.id.0);
        }
        let from = parent.page.map(|id| (id, element));
        let has_next = |&(id, next): &(PageId, usize)| {
            snapshot.page_unvalidated(id).is_ok_and(|parent| next < parent.count)
        };
        let until = parent.page.map(|id| (id, element + 1)).filter(has_next).or(parent.until);
        match check_keys(snapshot, &page, from, until) {
            Ok(()) => snapshot.view.validated.insert(page.id),
            Err(damage) => self.findings.report(damage),
        }
        match page.kind {
            Kind::Branch => {
                let branch_levels = match parent.page {
                    Some(_) => parent.branch_levels.saturating_sub(1),
                    None => branch_levels_below(snapshot, page),
                };
                self.add_children(
                    &page,
                    Parent { page: Some(page.id), until, branch_levels, ..parent },
                )
            }
            Kind::Leaf => {
                if parent.tree == Tree::Visited {
                    visit_values(&page, visit);
                }
                for at in (0..page.count).filter(|&at| page.leaf_is_bucket(at)) {
                    if let Err(damage) = self.add_bucket(snapshot, &page, at, parent.tree, visit) {
                        self.findings.report_broken(damage);
                    }
                }
                Ok(())
            }
        }
    }

    /// Reads a node, verifies or records its checksum, and adds it to the digest.
    fn read<'s>(
        &mut self,
        snapshot: &'s Snapshot,
        id: PageId,
        is_in_key_bucket: bool,
    ) -> Result<Page<'s>, Damage> {
        self.round.load(snapshot, id.0..id.0.saturating_add(1))?;
        if let Ok(page) = snapshot.page_unvalidated(id) {
            self.round.prefetch_overflow(snapshot, &page);
            self.round.load(snapshot, id.0..id.0 + page.pages())?;
        }
        let page = snapshot.verified_page(id)?;
        let checksums = &snapshot.view.checksums;
        let checksum = checksums.get(id).unwrap_or_else(|| Checksum::of(&page, is_in_key_bucket));
        checksums.set(id, Some(checksum));
        self.findings.digest.add(checksum);
        Ok(page)
    }

    fn add_parent(&mut self, page: PageId, parent: Parent) -> Result<u32, Damage> {
        let place = u32::try_from(self.parents.len())
            .map_err(|_| Damage::new(page, "the file has too many branch pages"))?;
        self.parents.push(parent);
        Ok(place)
    }

    fn add_children(&mut self, page: &Page<'_>, as_parent: Parent) -> Result<(), Damage> {
        let parent = self.add_parent(page.id, as_parent)?;
        let is_inner = as_parent.branch_levels > 0 || as_parent.tree == Tree::Root;
        let nodes = if is_inner { &mut self.inner } else { &mut self.leaves };
        for element in (0..=u16::MAX).take(page.count) {
            nodes.push(Node { page: page.child(element.into())?, parent, element });
        }
        Ok(())
    }

    /// Adds the bucket in element `at` of a leaf.
    fn add_bucket(
        &mut self,
        snapshot: &Snapshot,
        leaf: &Page<'_>,
        at: usize,
        tree: Tree,
        visit: Visit<'_>,
    ) -> Result<(), Damage> {
        let element = leaf.leaf(at)?;
        let is_visited = tree == Tree::Root && element.key == self.bucket;
        match snapshot.root_bucket().open(leaf.id, element.value)?.root {
            Root::Page(root) => {
                let is_key_bucket = tree == Tree::Root && element.key == KEY_BUCKET;
                let tree = if is_visited { Tree::Visited } else { Tree::Other };
                let parent = self.add_parent(leaf.id, Parent::bucket(tree, is_key_bucket))?;
                self.inner.push(Node { page: root, parent, element: 0 });
            }
            Root::Inline(inline) if is_visited => visit_values(&inline, visit),
            Root::Inline(_) => {}
        }
        Ok(())
    }

    fn check_freelist(&mut self, at: PageId) -> Result<(), Damage> {
        let list = freelist::read(&self.snapshot, at)?;
        let (findings, high_water) = (&mut self.findings, self.snapshot.meta.high_water.0);
        findings.mark_reached(list.run.start, list.run.pages)?;
        let mut free = PageBits::default();
        free.grow(high_water);
        for &page in &list.pages {
            let damage = |what| Damage::new(PageId(page), what);
            if page < 2 || page >= high_water {
                findings.report(damage("page outside the file is in the free list"));
            } else if !free.insert(page) {
                findings.report(damage("page is in the free list twice"));
            } else if findings.reached.contains(page) {
                findings.report_broken(damage("page is free and in use"));
            }
        }
        for page in 2..high_water {
            if !findings.reached.contains(page) && !free.contains(page) {
                findings.report(Damage::new(PageId(page), "page is neither in use nor free"));
            }
        }
        Ok(())
    }
}

impl Round {
    /// Returns the pages of one request.
    fn request_pages(&self, snapshot: &Snapshot) -> u64 {
        if self.has_leaves { (REQUEST_BYTES / snapshot.page_size() as u64).max(1) } else { 1 }
    }

    /// Requests the next node's page and those after it.
    fn prefetch(&mut self, snapshot: &Snapshot) {
        let pages = self.request_pages(snapshot);
        let horizon = self.nodes[self.visited].page.0.saturating_add(REQUESTS_AHEAD as u64 * pages);
        while let Some(&Node { page: PageId(page), .. }) = self.nodes.get(self.prefetched)
            && (page < horizon || self.prefetched < self.visited + REQUESTS_AHEAD)
        {
            if let Some(gap) = page.checked_sub(self.prefetched_end) {
                // A small gap may have the overflow pages of the node before.
                let start = if gap < pages { self.prefetched_end } else { page };
                self.prefetched_end = start.saturating_add(pages);
                snapshot.prefetch(start..self.prefetched_end);
            }
            self.prefetched += 1;
        }
    }

    /// Waits for these pages, and fails if they cannot be read. One system call covers the nodes of a whole request.
    fn load(&mut self, snapshot: &Snapshot, pages: Range<u64>) -> Result<(), Damage> {
        if self.loaded.start <= pages.start && pages.end <= self.loaded.end {
            return Ok(());
        }
        let limit = pages.start.saturating_add(self.request_pages(snapshot));
        let next = self.nodes[self.visited..].iter().take_while(|node| node.page.0 < limit).last();
        let together = pages.start..pages.end.max(next.map_or(0, |node| node.page.0 + 1));
        // A free page between the nodes may be the one that cannot be read.
        self.loaded = match snapshot.load(together.clone()) {
            Ok(()) => together,
            Err(_) => snapshot.load(pages.clone()).map(|()| pages)?,
        };
        Ok(())
    }

    /// Requests the rest of the node that is being visited, unless the requests for the next node include it.
    fn prefetch_overflow(&self, snapshot: &Snapshot, page: &Page<'_>) {
        let is_near = |next: &Node| next.page.0 - page.id.0 <= self.request_pages(snapshot);
        if page.overflow > 0 && !self.nodes.get(self.visited).is_some_and(is_near) {
            snapshot.prefetch(page.id.0 + 1..page.id.0 + page.pages());
        }
    }
}

/// Counts the branch pages on the way from a root to its first leaf. All leaves of a tree have the same depth.
pub(crate) fn branch_levels_below(snapshot: &Snapshot, root: Page<'_>) -> usize {
    let first_child = |page: &Page<'_>| {
        let id = page.child(0).ok()?;
        snapshot.prefetch(id.0..id.0.saturating_add(1));
        snapshot.load(id.0..id.0.saturating_add(1)).ok()?;
        snapshot.page_unvalidated(id).ok().filter(|child| child.kind == Kind::Branch)
    };
    std::iter::successors(first_child(&root), first_child).take(DEPTH_MAX).count()
}

/// Checks a page's elements, and that its keys are in the range between two elements of the pages above it.
fn check_keys(
    snapshot: &Snapshot,
    page: &Page<'_>,
    from: Option<(PageId, usize)>,
    until: Option<(PageId, usize)>,
) -> Result<(), Damage> {
    page.validate()?;
    let Some(last) = page.count.checked_sub(1) else { return Ok(()) };
    let (first, last) = (page.key(0)?, page.key(last)?);
    // An element that cannot be read was reported with its own page.
    let key = |(id, element)| snapshot.page_unvalidated(id).ok()?.key(element).ok();
    if from.and_then(key).is_some_and(|from| first < from) {
        return Err(Damage::new(page.id, "first key is below the key in the parent"));
    }
    if until.and_then(key).is_some_and(|until| last >= until) {
        return Err(Damage::new(page.id, "last key is not below the next key in the parent"));
    }
    Ok(())
}

/// Leaves out the elements that cannot be read. [`check_keys`] has reported them.
fn visit_values(leaf: &Page<'_>, visit: Visit<'_>) {
    for element in (0..leaf.count).filter_map(|at| leaf.leaf(at).ok()) {
        visit(element.key, if element.is_bucket { &[] } else { element.value });
    }
}
