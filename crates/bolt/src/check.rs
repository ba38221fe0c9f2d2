//! The integrity check. It makes the same checks as `bbolt check`:
//!
//! - no page has two references or lies at or above the high water mark; each page has its own number and the flags
//!   of a tree page;
//! - keys strictly ascend in every page; the keys of a child are not below its key in the branch page, and below
//!   the next key there;
//! - with a stored free list: no page is in it twice, or both free and in use, or neither.
//!
//! In addition, inline buckets are read. The walk keeps its own stack and visits each page once, so it ends on any input.

use crate::bucket::Root;
use crate::free::PageBits;
use crate::freelist;
use crate::page::{Damage, Kind, Page, PageId};
use crate::snapshot::Snapshot;

/// Most problems that a check reports. Further ones add no information.
pub const PROBLEMS_MAX: usize = 1000;

/// A violation found by the check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The affected page.
    pub page: u64,
    /// Description of the problem.
    pub what: String,
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "page {}: {}", self.page, self.what)
    }
}

/// A subtree that is still to be checked, with the range of keys that its parent gives it.
struct Subtree<'a> {
    page: PageId,
    from: Option<&'a [u8]>,
    until: Option<&'a [u8]>,
    place: Place,
}

/// The tree that a page belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// The list of top-level buckets.
    Root,
    /// The bucket of the [`Visitor`].
    Visited,
    Other,
}

/// The name of a top-level bucket, and a function that gets each of its keys with the value, in order.
pub(crate) type Visitor<'v> = (&'v [u8], &'v mut dyn FnMut(&[u8], &[u8]));

struct Check<'a, 'v> {
    visitor: Option<Visitor<'v>>,
    snapshot: &'a Snapshot,
    reached: PageBits,
    todo: Vec<Subtree<'a>>,
    problems: Vec<Problem>,
}

/// Checks a whole state or, if `start` is given, the tree below this page and the buckets in it.
pub(crate) fn check(
    snapshot: &Snapshot,
    start: Option<PageId>,
    visitor: Option<Visitor<'_>>,
) -> Vec<Problem> {
    let mut reached = PageBits::default();
    reached.grow(snapshot.meta.high_water.0);
    let page = start.unwrap_or(snapshot.meta.root);
    let todo = vec![Subtree { page, from: None, until: None, place: Place::Root }];
    let mut check = Check { visitor, snapshot, reached, todo, problems: Vec::new() };
    if let Some(start) = start
        && start.0 < snapshot.meta.high_water.0
        && freelist::pages_in_use(snapshot).is_ok_and(|used| !used.contains(start.0))
    {
        check.report(Damage::new(start, "page is free"));
    }
    while let Some(subtree) = check.todo.pop() {
        if let Err(damage) = check.visit(&subtree) {
            check.report(damage);
        }
    }
    if start.is_none()
        && let Some(list) = snapshot.meta.freelist
        && let Err(damage) = check.stored_freelist(list)
    {
        check.report(damage);
    }
    check.problems
}

impl<'a> Check<'a, '_> {
    fn report(&mut self, damage: Damage) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(Problem { page: damage.page.0, what: damage.what });
        }
    }

    /// Marks the pages of a run as reached.
    fn mark_reached(&mut self, start: PageId, pages: u64) -> Result<(), Damage> {
        let mut result = Ok(());
        for page in start.0..start.0.saturating_add(pages).min(self.snapshot.meta.high_water.0) {
            if !self.reached.insert(page) {
                result = Err(Damage::new(PageId(page), "page has two references"));
            }
        }
        result
    }

    fn visit(&mut self, subtree: &Subtree<'a>) -> Result<(), Damage> {
        let page = self.snapshot.page_unvalidated(subtree.page)?;
        self.mark_reached(page.id, page.pages())?;
        page.validate()?;
        if page.count > 0 {
            let (first, last) = (page.key(0)?, page.key(page.count - 1)?);
            if subtree.from.is_some_and(|from| first < from) {
                self.report(Damage::new(page.id, "first key is below the key in the parent"));
            }
            if subtree.until.is_some_and(|until| last >= until) {
                self.report(Damage::new(
                    page.id,
                    "last key is not below the next key in the parent",
                ));
            }
        }
        match page.kind {
            Kind::Branch => self.visit_children(&page, subtree),
            Kind::Leaf => self.visit_leaf(&page, subtree.place),
        }
    }

    fn visit_children(&mut self, page: &Page<'a>, subtree: &Subtree<'a>) -> Result<(), Damage> {
        for index in (0..page.count).rev() {
            let next =
                if index + 1 < page.count { Some(page.key(index + 1)?) } else { subtree.until };
            self.todo.push(Subtree {
                page: page.child(index)?,
                from: Some(page.key(index)?),
                until: next,
                place: subtree.place,
            });
        }
        Ok(())
    }

    fn visit_leaf(&mut self, page: &Page<'a>, place: Place) -> Result<(), Damage> {
        if place == Place::Visited {
            self.visit_values(page)?;
        }
        for index in (0..page.count).filter(|&index| page.leaf_is_bucket(index)) {
            let element = page.leaf(index)?;
            let is_visited = place == Place::Root
                && self.visitor.as_ref().is_some_and(|(name, _)| *name == element.key);
            match self.snapshot.root_bucket().open(page.id, element.value)?.root {
                Root::Page(page) => {
                    let place = if is_visited { Place::Visited } else { Place::Other };
                    self.todo.push(Subtree { page, from: None, until: None, place });
                }
                Root::Inline(leaf) if is_visited => self.visit_values(&leaf)?,
                Root::Inline(_) => {}
            }
        }
        Ok(())
    }

    /// A nested bucket has an empty value, as for a cursor.
    fn visit_values(&mut self, leaf: &Page<'a>) -> Result<(), Damage> {
        let Some((_, visit)) = &mut self.visitor else { return Ok(()) };
        for index in 0..leaf.count {
            let element = leaf.leaf(index)?;
            visit(element.key, if leaf.leaf_is_bucket(index) { &[] } else { element.value });
        }
        Ok(())
    }

    fn stored_freelist(&mut self, at: PageId) -> Result<(), Damage> {
        let list = freelist::read(self.snapshot, at)?;
        self.mark_reached(list.run.start, list.run.pages)?;
        let mut free = PageBits::default();
        free.grow(self.snapshot.meta.high_water.0);
        for &page in &list.pages {
            if page < 2 || page >= self.snapshot.meta.high_water.0 {
                self.report(Damage::new(PageId(page), "page outside the file is in the free list"));
            } else if !free.insert(page) {
                self.report(Damage::new(PageId(page), "page is in the free list twice"));
            } else if self.reached.contains(page) {
                self.report(Damage::new(PageId(page), "page is free and in use"));
            }
        }
        for page in 2..self.snapshot.meta.high_water.0 {
            if !self.reached.contains(page) && !free.contains(page) {
                self.report(Damage::new(PageId(page), "page is neither in use nor free"));
            }
        }
        Ok(())
    }
}
