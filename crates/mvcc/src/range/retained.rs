//! Keeps the rows of responses that are still being sent when a compaction or a snapshot removes them.
//!
//! Compactions do not wait for these responses, since a stalled client could hold them up for ever. Each response has a [`Slot`]
//! instead. Before rows are removed, the writer puts a view into the slots of the responses that may need them.
//!
//! A view pins pages and write buffers. So only a few are kept at a time, and the server ends each after a while ([`Retention`]). A
//! response without a view goes on with the newest rows, and fails only if one of its own is gone.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use backend::View;

use crate::StorageError;
use crate::shared::Source;

/// Most views that are kept at a time. Each takes a separate compaction during the lifetime of a [`Retention`].
const VIEWS_MAX: usize = 4;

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
    views: Vec<Weak<View>>,
}

/// The view of one response.
#[derive(Debug, Default)]
pub(crate) struct Slot(Mutex<Kept>);

#[derive(Debug, Default)]
enum Kept {
    #[default]
    Nothing,
    Fresh(Arc<View>),
    /// [`Retention::age`] has seen the view once.
    Old(Arc<View>),
    Expired,
}

impl Retained {
    /// Registers a response that has selected its rows in `source`.
    pub(crate) fn register(&self, source: &Source<'_>) -> Result<Arc<Slot>, StorageError> {
        let slot = Arc::new(Slot::default());
        {
            let slots = &mut lock(&self.state).slots;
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
        let mut state = lock(&self.state);
        state.views.retain(|view| view.strong_count() > 0);
        let slots: Vec<_> = state
            .slots
            .iter()
            .filter(|slot| needs(slot))
            .filter_map(|slot| slot.1.upgrade())
            .collect();
        if slots.is_empty() || state.views.len() >= VIEWS_MAX {
            return;
        }
        let view = Arc::new(view());
        state.views.push(Arc::downgrade(&view));
        for slot in slots {
            let mut kept = lock(&slot.0);
            if matches!(*kept, Kept::Nothing) {
                *kept = Kept::Fresh(Arc::clone(&view));
            }
        }
    }
}

impl Slot {
    /// Returns the view that has the rows of the response, if it was given one.
    pub(crate) fn view(&self) -> Option<Arc<View>> {
        match &*lock(&self.0) {
            Kept::Fresh(view) | Kept::Old(view) => Some(Arc::clone(view)),
            Kept::Nothing | Kept::Expired => None,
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

    /// Call this at an interval: the second call that finds a view drops it. Returns false if no more calls are needed.
    #[must_use]
    pub fn age(&self) -> bool {
        let Some(slot) = self.0.upgrade() else { return false };
        let mut kept = lock(&slot.0);
        *kept = match std::mem::take(&mut *kept) {
            Kept::Nothing => Kept::Nothing,
            Kept::Fresh(view) => Kept::Old(view),
            Kept::Old(_) | Kept::Expired => Kept::Expired,
        };
        !matches!(*kept, Kept::Expired)
    }
}

/// Every critical section leaves its state consistent, so a poisoned lock is safe to use.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
