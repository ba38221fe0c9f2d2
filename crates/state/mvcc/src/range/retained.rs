//! Keeps the rows of responses that are still being sent when a compaction or a snapshot removes them.
//!
//! Compactions do not wait for these responses, since a stalled client could hold them up for ever. Each response has a [`Slot`]
//! instead. Before rows are removed, the writer puts a view into the slots of the responses that may need them.
//!
//! A view pins pages, so the server ends it when its client stops reading ([`Retention`]). If the rows of a response are not committed
//! yet, its view also pins write buffers, and those have a memory limit. A response without a view goes on with the newest rows, and
//! fails only if one of its own is gone.

use std::sync::{Arc, Weak};

use backend::View;
use locks::Mutex;

use crate::shared::Source;
use crate::{Error, Reader, RequestError, StorageError};

/// Views with write buffers that are kept whatever their size.
const BUFFERED_VIEWS_MIN: usize = 4;

/// A client that reads this much between two calls of [`Retention::age`] keeps its view.
const PROGRESS_BYTES: usize = 1 << 20;

/// The slots of all responses that are being sent.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    /// Taken before the lock of a slot.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// With the revision that each response shows.
    slots: Vec<(i64, Weak<Slot>)>,
    /// The views that pin write buffers.
    buffered: Vec<Weak<View>>,
    buffered_bytes_max: u64,
}

/// The view of one response.
#[derive(Debug, Default)]
pub(crate) struct Slot(Mutex<Kept>);

#[derive(Debug, Default)]
enum Kept {
    #[default]
    Nothing,
    /// With the bytes that were read since the view was last renewed.
    Fresh(Arc<View>, usize),
    /// [`Retention::age`] has seen the view once since then.
    Old(Arc<View>, usize),
    Expired,
}

impl Retained {
    /// Sets the limit for the write buffers of all views.
    pub(crate) fn set_buffered_bytes_max(&self, bytes: u64) {
        self.state.lock().buffered_bytes_max = bytes;
    }

    /// Registers a response that has selected its rows in `source`.
    pub(crate) fn register(&self, source: &Source<'_>) -> Result<Arc<Slot>, StorageError> {
        let slot = Arc::new(Slot::default());
        {
            let slots = &mut self.state.lock().slots;
            if slots.len() == slots.capacity() {
                slots.retain(|(_, slot)| slot.strong_count() > 0);
            }
            slots.push((source.at, Arc::downgrade(&slot)));
        }
        // A compaction or a snapshot that came before the registration has missed the slot.
        drop(source.content()?);
        let compacted = source.compacted_now();
        if compacted > source.at {
            self.fill(|other| std::ptr::eq(other.1.as_ptr(), &*slot), || source.view.clone());
        }
        Ok(slot)
    }

    /// Gives a view to the responses that show a revision below `revision`. Call it before their rows are removed.
    pub(crate) fn keep_below(&self, revision: i64, view: impl FnOnce() -> View) {
        self.fill(|(at, _)| *at < revision, view);
    }

    fn fill(&self, needs: impl Fn(&(i64, Weak<Slot>)) -> bool, view: impl FnOnce() -> View) {
        let mut state = self.state.lock();
        let slots: Vec<_> = state
            .slots
            .iter()
            .filter(|slot| needs(slot))
            .filter_map(|(at, slot)| Some((*at, slot.upgrade()?)))
            .filter(|(_, slot)| matches!(*slot.0.lock(), Kept::Nothing))
            .collect();
        if slots.is_empty() {
            return;
        }
        let view = Arc::new(view());
        let committed = Arc::new(view.committed());
        // If the tree cannot be read, the responses report that when they read their rows.
        let last_committed = view.last_tree_row().ok().flatten().map_or(0, |row| row.revision.main);
        let may_buffer = state.admit_buffered(&view);
        for (at, slot) in slots {
            *slot.0.lock() = if at <= last_committed {
                Kept::Fresh(Arc::clone(&committed), 0)
            } else if may_buffer {
                Kept::Fresh(Arc::clone(&view), 0)
            } else {
                // A later view would lack the rows that are removed now.
                Kept::Expired
            };
        }
    }
}

impl State {
    /// Returns true if the write buffers of this view fit the limit, and counts them for as long as the view exists.
    fn admit_buffered(&mut self, view: &Arc<View>) -> bool {
        self.buffered.retain(|view| view.strong_count() > 0);
        self.buffered.push(Arc::downgrade(view));
        let views = self.buffered.iter().filter_map(Weak::upgrade);
        self.buffered.len() <= BUFFERED_VIEWS_MIN
            || views.map(|view| view.buffered_bytes()).sum::<u64>() <= self.buffered_bytes_max
    }
}

impl Slot {
    /// Calls `read` with a view that has the rows of revision `at`, unless they are no longer kept. `read` returns the number of bytes
    /// that it has read.
    pub(super) fn read(
        &self,
        reader: &Reader,
        at: i64,
        read: impl FnOnce(&View) -> Result<usize, Error>,
    ) -> Result<(), Error> {
        // In this order: a compaction fills the slot before it removes rows.
        let (newest, compacted) = reader.shared().history();
        let retained = match &*self.0.lock() {
            Kept::Fresh(view, _) | Kept::Old(view, _) => Some(Arc::clone(view)),
            Kept::Nothing | Kept::Expired => None,
        };
        match retained {
            Some(view) => read(&view).map(|bytes| self.count_progress(bytes)),
            None => match read(&newest) {
                Err(_) if compacted > at => {
                    Err(RequestError::Compacted { requested: at, compacted }.into())
                }
                read => read.map(drop),
            },
        }
    }

    fn count_progress(&self, bytes: usize) {
        let mut kept = self.0.lock();
        if let Kept::Fresh(view, read) | Kept::Old(view, read) = &mut *kept {
            *read += bytes;
            if *read >= PROGRESS_BYTES {
                *kept = Kept::Fresh(Arc::clone(view), 0);
            }
        }
    }
}

/// Limits how long a response keeps compacted rows. It does not keep the response alive.
#[derive(Debug)]
pub struct Retention(Weak<Slot>);

impl Retention {
    pub(super) fn of(slot: &Arc<Slot>) -> Self {
        Self(Arc::downgrade(slot))
    }

    /// Call this at an interval: the second call that finds a view drops it, unless the client has read a mebibyte meanwhile.
    /// Returns false if no more calls are needed.
    #[must_use]
    pub fn age(&self) -> bool {
        let Some(slot) = self.0.upgrade() else { return false };
        let mut kept = slot.0.lock();
        *kept = match std::mem::take(&mut *kept) {
            Kept::Nothing => Kept::Nothing,
            Kept::Fresh(view, read) => Kept::Old(view, read),
            Kept::Old(..) | Kept::Expired => Kept::Expired,
        };
        !matches!(*kept, Kept::Expired)
    }
}
