//! loom's atomics, with orderings that [`check`] can weaken.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::panic::Location;
pub(crate) use std::sync::atomic::Ordering;

type Site = &'static Location<'static>;

// loom runs all threads of a model on the calling thread.
thread_local! {
    /// The operations that were not relaxed.
    static SITES: RefCell<BTreeSet<Site>> = RefCell::default();
    static WEAKENED: Cell<Option<Site>> = Cell::default();
    static HAS_FAILED: Cell<bool> = Cell::default();
}

/// Checks that a model returns true in every execution, and that it needs each of its orderings for that. Returns their number.
///
/// # Panics
/// If either is not so, or on a deadlock.
pub fn check(model: fn() -> bool) -> usize {
    let fails = |weakened| {
        WEAKENED.set(weakened);
        loom::model(move || HAS_FAILED.set(!model() || HAS_FAILED.get()));
        HAS_FAILED.take()
    };
    assert!(!fails(None), "the model fails");
    for site in SITES.with_borrow(BTreeSet::clone) {
        assert!(fails(Some(site)), "the model also passes with a weaker ordering at {site}");
    }
    SITES.take().len()
}

#[track_caller]
fn in_force(ordering: Ordering) -> Ordering {
    let site = Location::caller();
    if ordering != Ordering::Relaxed {
        SITES.with_borrow_mut(|sites| sites.insert(site));
    }
    match (WEAKENED.get() == Some(site), ordering == Ordering::SeqCst) {
        (false, _) => ordering,
        (true, true) => Ordering::AcqRel,
        (true, false) => Ordering::Relaxed,
    }
}

#[track_caller]
pub(crate) fn fence(ordering: Ordering) {
    loom::sync::atomic::fence(in_force(ordering));
}

#[derive(Debug, Default)]
pub(crate) struct AtomicU64(loom::sync::atomic::AtomicU64);

impl AtomicU64 {
    pub(crate) fn new(value: u64) -> Self {
        Self(value.into())
    }

    #[track_caller]
    pub(crate) fn load(&self, ordering: Ordering) -> u64 {
        self.0.load(in_force(ordering))
    }

    #[track_caller]
    pub(crate) fn store(&self, value: u64, ordering: Ordering) {
        self.0.store(value, in_force(ordering));
    }

    #[track_caller]
    pub(crate) fn swap(&self, value: u64, ordering: Ordering) -> u64 {
        self.0.swap(value, in_force(ordering))
    }

    #[track_caller]
    pub(crate) fn fetch_add(&self, value: u64, ordering: Ordering) -> u64 {
        self.0.fetch_add(value, in_force(ordering))
    }

    #[track_caller]
    pub(crate) fn fetch_sub(&self, value: u64, ordering: Ordering) -> u64 {
        self.0.fetch_sub(value, in_force(ordering))
    }
}
