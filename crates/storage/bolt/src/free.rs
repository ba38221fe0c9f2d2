//! Free space: tracks which pages may be allocated, and when.
//!
//! A page is *live* (the current state uses it), *pending* (a commit freed it, but an older state that is still being
//! read may use it) or *free*. Pending and free pages are kept in bitmaps with a summary: they take 32 KiB for each GiB
//! of file, and finding the lowest free page or the lowest run of n pages reads few words. Allocating the lowest pages
//! first keeps files compact, allows neighbouring pages to be written together, and gives the same result on every run.
//!
//! A page allocated by transaction `born` and freed by `freed_by` belongs to the states `born..freed_by`. It
//! becomes free when none of those has a reader. New readers only get the current state, so the set of readers that
//! hold the page back only shrinks, and it has to be checked again only when the reader it waits for is gone.
//!
//! Crashes: the last committed state is always complete on disk. Transaction t only overwrites pages that were
//! freed by t-1 or earlier. State t-1 does not use them, and its meta is durable before t begins.

use std::collections::BTreeMap;

use crate::page::{Damage, PageId, TxId, index};

/// A set of page numbers with fast search for the next member and for runs of members.
#[derive(Debug, Default)]
pub(crate) struct PageBits {
    words: Vec<u64>,
    /// Has a bit for each word, set if the word is not zero.
    summary: Vec<u64>,
    count: u64,
}

impl PageBits {
    /// Makes room for page numbers below `pages`.
    pub(crate) fn grow(&mut self, pages: u64) {
        let words = index(pages.div_ceil(64));
        if words > self.words.len() {
            self.words.resize(words, 0);
            self.summary.resize(words.div_ceil(64), 0);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn contains(&self, page: u64) -> bool {
        self.words.get(index(page / 64)).is_some_and(|word| word & (1 << (page % 64)) != 0)
    }

    /// Adds a page. Returns false if it was in the set already, or is beyond the room made by [`Self::grow`].
    pub(crate) fn insert(&mut self, page: u64) -> bool {
        let at = index(page / 64);
        let Some(word) = self.words.get_mut(at) else { return false };
        let bit = 1 << (page % 64);
        let is_new = *word & bit == 0;
        *word |= bit;
        if let Some(summary) = self.summary.get_mut(at / 64) {
            *summary |= 1 << (at % 64);
        }
        self.count += u64::from(is_new);
        is_new
    }

    pub(crate) fn remove(&mut self, page: u64) -> bool {
        let at = index(page / 64);
        let Some(word) = self.words.get_mut(at) else { return false };
        let bit = 1 << (page % 64);
        let was_there = *word & bit != 0;
        *word &= !bit;
        if *word == 0
            && let Some(summary) = self.summary.get_mut(at / 64)
        {
            *summary &= !(1 << (at % 64));
        }
        self.count -= u64::from(was_there);
        was_there
    }

    /// Returns the smallest member at or above `from`.
    pub(crate) fn next(&self, from: u64) -> Option<u64> {
        let at = index(from / 64);
        let word = self.words.get(at)? & (u64::MAX << (from % 64));
        if word != 0 {
            return Some(at as u64 * 64 + u64::from(word.trailing_zeros()));
        }
        // Find the next non-zero word with the summary.
        let mut group = (at + 1) / 64;
        let mut mask = u64::MAX << ((at + 1) % 64);
        loop {
            let bits = self.summary.get(group)? & mask;
            if bits != 0 {
                let at = group * 64 + bits.trailing_zeros() as usize;
                let word = self.words.get(at)?;
                return Some(at as u64 * 64 + u64::from(word.trailing_zeros()));
            }
            group += 1;
            mask = u64::MAX;
        }
    }

    /// Returns the end of the run of members that starts at `from`, but at most `limit`.
    fn run_end(&self, from: u64, limit: u64) -> u64 {
        let mut at = from;
        while at < limit {
            let Some(word) = self.words.get(index(at / 64)) else { return at };
            let ones = u64::from((word >> (at % 64)).trailing_ones());
            let to_word_end = 64 - at % 64;
            if ones < to_word_end {
                return (at + ones).min(limit);
            }
            at += to_word_end;
        }
        limit
    }

    /// Returns the lowest run of `pages` members that starts at or above `from`.
    fn find_run(&self, pages: u64, from: u64) -> Option<u64> {
        let mut start = self.next(from)?;
        loop {
            let end = self.run_end(start, start + pages);
            if end - start >= pages {
                return Some(start);
            }
            start = self.next(end)?;
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        let mut from = 0;
        std::iter::from_fn(move || {
            let page = self.next(from)?;
            from = page + 1;
            Some(page)
        })
    }
}

/// A page and its overflow pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) start: PageId,
    pub(crate) pages: u64,
}

impl Run {
    pub(crate) fn range(self) -> std::ops::Range<u64> {
        self.start.0..self.start.0 + self.pages
    }
}

/// A run that a commit freed.
#[derive(Debug, Clone, Copy)]
struct FreedRun {
    run: Run,
    born: TxId,
    freed_by: TxId,
}

/// The writer's record of all free and pending pages.
#[derive(Debug)]
pub(crate) struct PageAllocator {
    high_water: u64,
    free: PageBits,
    pending: PageBits,
    /// For each page, the transaction that allocated it last, as an offset from `opened_at`; 0 if it was allocated
    /// before the file was opened.
    born: Vec<u32>,
    opened_at: TxId,
    /// Runs that the last commit freed; the next `release` checks them.
    newly_freed: Vec<FreedRun>,
    /// Pending runs, by the newest reader that holds them back.
    waiting: BTreeMap<TxId, Vec<FreedRun>>,
    /// An entry `(n, page)` means: no free run of n or more pages starts below that page. Valid until pages are released.
    search_starts: BTreeMap<u64, u64>,
}

impl PageAllocator {
    /// Starts from state `tx`, where `used` are the live pages below the high water mark; all others are free.
    pub(crate) fn new(used: &PageBits, high_water: PageId, tx: TxId) -> Self {
        let mut free = PageBits::default();
        free.grow(high_water.0);
        for page in (2..high_water.0).filter(|&page| !used.contains(page)) {
            free.insert(page);
        }
        let mut pending = PageBits::default();
        pending.grow(high_water.0);
        Self {
            high_water: high_water.0,
            free,
            pending,
            born: vec![0; index(high_water.0)],
            opened_at: tx,
            newly_freed: Vec::new(),
            waiting: BTreeMap::new(),
            search_starts: BTreeMap::new(),
        }
    }

    pub(crate) fn high_water(&self) -> PageId {
        PageId(self.high_water)
    }

    pub(crate) fn free_pages(&self) -> u64 {
        self.free.count()
    }

    pub(crate) fn pending_pages(&self) -> u64 {
        self.pending.count()
    }

    /// Frees the pending pages that no reader uses any more. `readers` are the states that are being read, in ascending order.
    pub(crate) fn release(&mut self, readers: &[TxId]) {
        assert!(readers.is_sorted(), "readers {readers:?} are not in order");
        let mut look_at = std::mem::take(&mut self.newly_freed);
        let gone: Vec<TxId> = self
            .waiting
            .keys()
            .copied()
            .filter(|reader| readers.binary_search(reader).is_err())
            .collect();
        for reader in gone {
            look_at.append(&mut self.waiting.remove(&reader).unwrap_or_default());
        }
        if !look_at.is_empty() {
            self.search_starts.clear();
        }
        for freed in look_at {
            let older = readers.partition_point(|&reader| reader < freed.freed_by);
            match older.checked_sub(1).and_then(|at| readers.get(at)) {
                Some(&reader) if reader >= freed.born => {
                    self.waiting.entry(reader).or_default().push(freed)
                }
                Some(_) | None => {
                    for page in freed.run.range() {
                        let was_pending = self.pending.remove(page);
                        let is_new = self.free.insert(page);
                        assert!(was_pending && is_new, "page {page} is released twice");
                    }
                }
            }
        }
    }

    /// Allocates a run for transaction `tx`: the lowest free one, or new pages at the high water mark.
    pub(crate) fn allocate(&mut self, pages: u64, tx: TxId) -> PageId {
        assert!(pages > 0, "an empty run is allocated");
        let floor = self.search_starts.range(..=pages).map(|(_, &page)| page).max().unwrap_or(0);
        let found = if pages > self.free.count() { None } else { self.free.find_run(pages, floor) };
        let start = match found {
            Some(start) => {
                for page in start..start + pages {
                    let was_free = self.free.remove(page);
                    assert!(was_free, "page {page} is allocated twice");
                    assert!(
                        !self.pending.contains(page),
                        "page {page} is allocated under a reader"
                    );
                }
                self.search_starts.insert(pages, start + pages);
                start
            }
            None => {
                self.search_starts.insert(pages, u64::MAX);
                let start = self.high_water;
                self.high_water += pages;
                self.free.grow(self.high_water);
                self.pending.grow(self.high_water);
                self.born.resize(index(self.high_water), 0);
                start
            }
        };
        // More than 2^32 transactions after opening, the offset no longer fits. The page then counts as old, which is safe.
        let age = u32::try_from(tx.0 - self.opened_at.0).unwrap_or(0);
        self.born[index(start)..index(start + pages)].fill(age);
        PageId(start)
    }

    /// Frees a run that state `tx` no longer uses.
    pub(crate) fn free(&mut self, run: Run, tx: TxId) -> Result<(), Damage> {
        let pages = run.start.0..run.start.0.saturating_add(run.pages);
        if run.start.0 < 2 || pages.end > self.high_water {
            return Err(Damage::new(run.start, "page outside the file is freed"));
        }
        for page in pages {
            if self.free.contains(page) || !self.pending.insert(page) {
                return Err(Damage::new(PageId(page), "page is freed twice"));
            }
        }
        let age = self.born.get(index(run.start.0)).copied().unwrap_or(0);
        let born = if age == 0 { TxId(0) } else { TxId(self.opened_at.0 + u64::from(age)) };
        self.newly_freed.push(FreedRun { run, born, freed_by: tx });
        Ok(())
    }

    /// Undoes a commit that was not published. It has allocated these runs, and began with this high water mark.
    pub(crate) fn roll_back(&mut self, allocated: impl Iterator<Item = Run>, high_water: PageId) {
        assert!(high_water.0 <= self.high_water, "a commit has lowered the high water mark");
        // `release` has emptied this list when the transaction began.
        for page in self.newly_freed.drain(..).flat_map(|freed| freed.run.range()) {
            self.pending.remove(page);
        }
        for page in allocated.flat_map(Run::range).filter(|page| *page < high_water.0) {
            let is_new = self.free.insert(page);
            assert!(is_new, "page {page} is rolled back, but was not allocated");
        }
        self.high_water = high_water.0;
        self.born.truncate(index(high_water.0));
        self.search_starts.clear();
    }

    /// Returns the content of the stored free list: all free and pending pages, in ascending order.
    pub(crate) fn stored_list(&self) -> Vec<u64> {
        let mut list: Vec<u64> = self.free.iter().chain(self.pending.iter()).collect();
        list.sort_unstable();
        list
    }
}

#[cfg(test)]
mod tests;
