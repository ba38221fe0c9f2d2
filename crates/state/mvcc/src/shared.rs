//! State shared by the writer, the readers and compactions, and how a reader gets a consistent answer from it.
//!
//! ```text
//!   writer:   rows ─► backend     entries ─► index     publish rows     current := n
//!   reader:   lock index for reading: at := current, take a backend view, find revisions   ─►  read rows
//! ```
//!
//! - A reader at revision r sees all rows up to r, because `current` is raised after they are published, and the view is taken
//!   after `current` was read. It sees nothing newer, because it asks the index for r.
//! - A compaction at c first waits until no reader below c is registered ([`Shared::pins`]), then marks the index as incomplete
//!   below c ([`KeyIndex::incomplete_below`]), both under the index's write lock. Only then it removes anything. A reader
//!   registers under the read lock. So it either finds a complete index for its revision, or learns that it came too late.
//! - When a raft snapshot replaces the whole content, everything that a reader combines changes under one write lock: index,
//!   backend, `current`, `compacted`, and the caller's own state. A reader that combines two of these takes them under the read
//!   lock ([`Shared::lock_state`]). If it needs the lock again later, it detects the change by [`Content::incarnation`] and
//!   starts over.
//!
//! The write lock is held for one entry, a few leaves, or a few pointer swaps. Indexes are built and freed without it.
//!
//! Lock order: index, then pins or retained views, then those of the backend. None is held while a row is read.

mod count;

use std::{collections::BTreeMap, ops::ControlFlow};

use backend::{
    RowReader, Value, View,
    schema::{Revision, RowKey},
};
use locks::atomic::Published;
use locks::rule::check_io;
use locks::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use self::count::RecentCounts;
use crate::{
    Error, KeyRange, RequestError, Rules, StorageError,
    allowance::Allowance,
    compaction::ObsoleteRows,
    hash::HashCache,
    index::{Found, KEYS_PER_LOCK, KeyIndex},
    range::Retained,
};

/// Compact revision before the first compaction.
pub(crate) const NEVER_COMPACTED: i64 = -1;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) backend: backend::Reader,
    pub(crate) rules: Rules,
    /// Guards the index. Held for a limited number of keys at a time.
    content: RwLock<Content>,
    /// The newest revision that readers may see. Only the writer changes it. Reading it alone needs no lock.
    current: Published,
    /// The lowest revision that clients may read; never above `current`. Only the writer changes it. Reading it alone
    /// needs no lock.
    compacted: Published,
    /// Revisions used by readers that work in several steps, with the number of these readers.
    pins: Mutex<BTreeMap<i64, usize>>,
    pub(crate) hashes: Mutex<HashCache>,
    /// Locked only to add or take rows.
    pub(crate) obsolete: Mutex<ObsoleteRows>,
    pub(crate) retained: Retained,
    recent_counts: RecentCounts,
}

/// The state that changes as a whole when a raft snapshot is installed.
#[derive(Debug, Default)]
pub(crate) struct Content {
    pub(crate) index: KeyIndex,
    pub(crate) incarnation: u64,
}

impl Shared {
    pub(crate) fn new(
        backend: backend::Reader,
        rules: Rules,
        index: KeyIndex,
        current: i64,
        compacted: i64,
    ) -> Self {
        Shared {
            backend,
            rules,
            content: RwLock::new(Content { index, incarnation: 0 }),
            current: Published::new(current.cast_unsigned()),
            compacted: Published::new(compacted.cast_unsigned()),
            pins: Mutex::default(),
            hashes: Mutex::default(),
            obsolete: Mutex::default(),
            retained: Retained::default(),
            recent_counts: RecentCounts::default(),
        }
    }

    pub(crate) fn current(&self) -> i64 {
        // A reader that sees the revision also sees its rows and index entries.
        self.current.get().cast_signed()
    }

    pub(crate) fn set_current(&self, revision: i64) {
        self.current.set(revision.cast_unsigned());
    }

    pub(crate) fn compacted(&self) -> i64 {
        self.compacted.get().cast_signed()
    }

    pub(crate) fn set_compacted(&self, revision: i64) {
        self.compacted.set(revision.cast_unsigned());
    }

    pub(crate) fn content(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read()
    }

    pub(crate) fn content_mut(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write()
    }

    pub(crate) fn hashes(&self) -> MutexGuard<'_, HashCache> {
        self.hashes.lock()
    }

    /// Whether a compaction at `at` would keep any row: see [`KeyIndex::keeps_any`]. The result is meaningless if the content is replaced
    /// meanwhile.
    pub(crate) fn keeps_any(&self, at: i64, with_tombstones: bool) -> bool {
        let mut start = Vec::new();
        loop {
            match self.content().index.keeps_any(&start, at, with_tombstones) {
                ControlFlow::Continue(next) => start = next,
                ControlFlow::Break(keeps_any) => return keeps_any,
            }
        }
    }

    /// The lowest revision that registered readers use.
    pub(crate) fn lowest_pin(&self) -> Option<i64> {
        self.lock_pins().keys().next().copied()
    }

    fn lock_pins(&self) -> MutexGuard<'_, BTreeMap<i64, usize>> {
        self.pins.lock()
    }

    fn pin(&self, revision: i64) -> Pin<'_> {
        *self.lock_pins().entry(revision).or_insert(0) += 1;
        Pin { shared: self, revision }
    }

    /// Locks the index for reading, together with matching revisions. While the result is held, the content is not
    /// replaced, and the index is complete from `compacted` to `current`.
    fn lock_state(&self) -> LockedState<'_> {
        loop {
            let content = self.content();
            let current = self.current();
            let compacted = self.compacted();
            // Otherwise the store has moved on and was compacted beyond `current`: there is a newer revision, so try again.
            if current >= compacted && current >= content.index.incomplete_below() {
                return LockedState { content, current, compacted };
            }
        }
    }

    /// Returns a view, and the revision below which it may lack rows.
    pub(crate) fn history(&self) -> (View, i64) {
        let _content = self.content();
        let view = self.backend.view();
        // Read this after taking the view: a compaction announces its revision before it removes rows.
        (view, self.compacted())
    }

    /// Opens the current state for reading in several steps, at `revision`, or at the newest revision if it is 0 or less.
    pub(crate) fn source(&self, revision: i64) -> Result<Source<'_>, RequestError> {
        let state = self.lock_state();
        let at = resolve(revision, state.current, state.compacted)?;
        Ok(self.open(&state, at, at))
    }

    /// Like [`Shared::source`] at the newest revision, but for requests that may also read older ones.
    pub(crate) fn source_with_history(&self) -> Source<'_> {
        let state = self.lock_state();
        self.open(&state, state.current, state.compacted)
    }

    /// Opens a source at revision `at`, which may read revisions down to `lowest`.
    fn open(&self, state: &LockedState<'_>, at: i64, lowest: i64) -> Source<'_> {
        Source {
            shared: self,
            _pin: Some(self.pin(lowest)),
            view: self.backend.view(),
            current: state.current,
            at,
            compacted: state.compacted,
            incarnation: state.content.incarnation,
            counts: true,
            allowance: None,
        }
    }

    /// Opens the writer's own view. `current` is the revision of its transaction, including unpublished changes.
    ///
    /// It need not be registered: compactions only remove revisions below `compacted`, which only the writer's thread changes.
    pub(crate) fn writer_source(&self, view: View, current: i64) -> Source<'_> {
        let incarnation = self.content().incarnation;
        let compacted = self.compacted();
        Source {
            shared: self,
            view,
            current,
            at: current,
            compacted,
            incarnation,
            counts: true,
            allowance: None,
            _pin: None,
        }
    }

    /// Finds one key, and opens a view that contains its row. The reader is not registered.
    pub(crate) fn find_single(
        &self,
        key: &[u8],
        revision: i64,
    ) -> Result<SingleLookup, RequestError> {
        let LockedState { content, current, compacted } = self.lock_state();
        let found = content.index.find(key, resolve(revision, current, compacted)?);
        let view = found.map(|_| self.backend.view());
        Ok(SingleLookup { current, found: found.zip(view) })
    }
}

/// Result of [`Shared::lock_state`].
struct LockedState<'s> {
    content: RwLockReadGuard<'s, Content>,
    current: i64,
    compacted: i64,
}

/// Returns the revision to read at, by the rules for range requests.
pub(crate) fn resolve(requested: i64, current: i64, compacted: i64) -> Result<i64, RequestError> {
    if requested > current {
        Err(RequestError::FutureRevision { requested, current })
    } else if requested <= 0 {
        Ok(current)
    } else if requested < compacted {
        Err(RequestError::Compacted { requested, compacted })
    } else {
        Ok(requested)
    }
}

/// Result of [`Shared::find_single`].
pub(crate) struct SingleLookup {
    pub(crate) current: i64,
    pub(crate) found: Option<(Found, View)>,
}

/// Registers a reader, until dropped. Compactions wait for it before they remove revisions that it uses.
#[derive(Debug)]
struct Pin<'s> {
    shared: &'s Shared,
    revision: i64,
}

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        let mut pins = self.shared.lock_pins();
        if let Some(count) = pins.get_mut(&self.revision) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&self.revision);
            }
        }
    }
}

/// A consistent state of the store that can be read in several steps.
#[derive(Debug)]
pub(crate) struct Source<'s> {
    shared: &'s Shared,
    pub(crate) view: View,
    /// The store's revision when this was opened, as reported in headers.
    pub(crate) current: i64,
    /// The revision to read at.
    pub(crate) at: i64,
    pub(crate) compacted: i64,
    incarnation: u64,
    /// Whether scans count all keys of their range, even unwanted ones.
    counts: bool,
    /// `None` for no limit.
    allowance: Option<&'s Allowance<'s>>,
    _pin: Option<Pin<'s>>,
}

impl<'s> Source<'s> {
    /// The rules for answers.
    pub(crate) fn rules(&self) -> Rules {
        self.shared.rules
    }

    /// Limits reading. Check [`Allowance::is_exceeded`] afterwards.
    pub(crate) fn within(mut self, allowance: &'s Allowance<'s>) -> Self {
        self.allowance = Some(allowance);
        self
    }

    /// Makes scans stop when no more keys are wanted. They then only count the keys visited.
    pub(crate) fn without_count(mut self) -> Self {
        self.counts = false;
        self
    }

    /// See [`Allowance::fits`].
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        self.allowance.is_none_or(|allowance| allowance.fits(bytes))
    }

    /// See [`Allowance::hold`].
    pub(crate) fn hold(&self, bytes: usize) -> bool {
        self.allowance.is_none_or(|allowance| allowance.hold(bytes))
    }

    /// See [`Allowance::may_continue`].
    pub(crate) fn may_continue(&self) -> bool {
        self.allowance.is_none_or(Allowance::may_continue)
    }

    /// Returns the compact revision of this moment. It may be above [`Source::at`].
    pub(crate) fn compacted_now(&self) -> i64 {
        self.shared.compacted()
    }

    /// Locks the index for reading, if it still belongs to the view.
    pub(crate) fn content(&self) -> Result<RwLockReadGuard<'_, Content>, StorageError> {
        let content = self.shared.content();
        if content.incarnation == self.incarnation {
            Ok(content)
        } else {
            Err(StorageError::Replaced)
        }
    }

    /// Finds one key at revision `at`.
    pub(crate) fn find(&self, key: &[u8], at: i64) -> Result<Option<Found>, StorageError> {
        Ok(self.content()?.index.find(key, at))
    }

    /// Passes the keys of `range` that exist at `at` and that `want` selects to `each`, in order and in runs of limited
    /// length. Returns the number of keys in the range, selected or not.
    pub(crate) fn scan(
        &self,
        range: KeyRange<'_>,
        at: i64,
        want: &mut dyn FnMut(&[u8], Found) -> Wanted,
        each: &mut dyn FnMut(&[Found]) -> Result<(), Error>,
    ) -> Result<i64, Error> {
        let mut count = 0;
        let mut run = Vec::new();
        let mut next: Option<Vec<u8>> = None;
        loop {
            let rest = next.as_deref().map_or(range, |next| range.rest_from(next));
            let mut is_sated = false;
            let resume = self.content()?.index.visit(rest, at, &mut |key, found| {
                count += 1;
                match want(key, found) {
                    Wanted::Yes => run.push(found),
                    Wanted::No => {}
                    Wanted::NoMore => is_sated = true,
                }
                if is_sated { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            if !run.is_empty() {
                each(&run)?;
                run.clear();
            }
            match resume {
                Some(key) if is_sated => {
                    if self.counts && self.fits(0) {
                        count += self.count(range.rest_from(&key), at, count)?;
                    }
                    return Ok(count);
                }
                Some(key) if self.may_continue() => next = Some(key),
                Some(_) | None => return Ok(count),
            }
        }
    }

    /// Reads the row for a revision found in the index. To read many rows, use [`Source::rows`].
    pub(crate) fn row(&self, revision: Revision) -> Result<Value<'_>, StorageError> {
        row(&self.view, revision)
    }

    /// Returns a reader for many rows.
    pub(crate) fn rows(&self) -> Result<Rows<'_>, StorageError> {
        Rows::new(&self.view)
    }
}

/// Reads rows for revisions found in the index. Rows that were written one after the other are found fastest.
pub(crate) struct Rows<'s> {
    view: &'s View,
    reader: RowReader<'s>,
}

impl<'s> Rows<'s> {
    pub(crate) fn new(view: &'s View) -> Result<Self, StorageError> {
        Ok(Self { view, reader: view.row_reader()? })
    }

    pub(crate) fn row(&mut self, revision: Revision) -> Result<Value<'s>, StorageError> {
        check_io();
        let found = self.reader.row(RowKey::put(revision))?;
        found.ok_or_else(|| missing_row(self.view, revision))
    }
}

/// Whether a scan selects a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Yes,
    No,
    /// Skip this key and all keys after it.
    NoMore,
}

/// Reads the row for a revision found in the index.
pub(crate) fn row(view: &View, revision: Revision) -> Result<Value<'_>, StorageError> {
    check_io();
    view.row(RowKey::put(revision))?.ok_or_else(|| missing_row(view, revision))
}

fn missing_row(view: &View, revision: Revision) -> StorageError {
    StorageError::row(revision, "the index knows the row, and it is not there").within(view)
}
