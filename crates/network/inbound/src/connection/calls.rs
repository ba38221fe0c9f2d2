//! The calls of a connection, and how they wake its task.
//!
//! Each call has a slot, and each slot a waker, which later calls use again. A call that can go on adds its slot to a list, and
//! wakes the task if that is not running. So the task polls only these calls, and a call costs no allocation for its waker.
//! Within [`direct::respond_directly`], the waking thread polls them instead.
//! A late wake-up of an earlier call polls the present one once in vain.

use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};

use locks::Mutex;
use locks::atomic::WakeFlag;

use super::direct::{self, Lender};

/// Calls that can go on, and request bodies that were read. The lock is held to add an entry, or to take all.
#[derive(Debug)]
pub(super) struct Wakeups {
    pending: Mutex<Pending>,
    lender: Weak<dyn Lender>,
}

#[derive(Debug, Default)]
struct Pending {
    woken: Woken,
    /// The connection's task.
    task: Option<Waker>,
    /// Whether the task waits for a wake-up.
    is_waiting: bool,
}

/// Reasons to wake the connection's task.
#[derive(Debug, Default)]
pub(super) struct Woken {
    /// Slots of calls that can go on.
    pub(super) slots: Vec<usize>,
    /// Streams, and bytes of their request that were read.
    pub(super) released: Vec<(u32, u32)>,
}

impl Woken {
    fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.released.is_empty()
    }
}

impl Wakeups {
    pub(super) fn new(lender: Weak<dyn Lender>) -> Self {
        Self { pending: Mutex::default(), lender }
    }

    fn add(&self, add: impl FnOnce(&mut Woken)) {
        let mut pending = self.pending.lock();
        add(&mut pending.woken);
        let task =
            if std::mem::take(&mut pending.is_waiting) { pending.task.clone() } else { None };
        drop(pending);
        if let Some(task) = task {
            direct::wake(&self.lender, task);
        }
    }

    /// Tells the connection that a call has read bytes of its request.
    pub(super) fn release(&self, stream: u32, bytes: u32) {
        self.add(|woken| woken.released.push((stream, bytes)));
    }

    /// Exchanges the reasons since the last time for these, which are empty.
    pub(super) fn take(&self, woken: &mut Woken) {
        let mut pending = self.pending.lock();
        pending.is_waiting = false;
        std::mem::swap(&mut pending.woken, woken);
    }

    /// Undoes [`Wakeups::take`], and empties `woken`. The caller wakes the task.
    pub(super) fn put_back(&self, woken: &mut Woken) {
        let mut pending = self.pending.lock();
        pending.woken.slots.append(&mut woken.slots);
        pending.woken.released.append(&mut woken.released);
    }

    /// Registers the task. Returns false if there is a reason already.
    pub(super) fn wait(&self, context: &Context<'_>) -> bool {
        let mut pending = self.pending.lock();
        if !pending.woken.is_empty() {
            return false;
        }
        if !pending.task.as_ref().is_some_and(|task| task.will_wake(context.waker())) {
            pending.task = Some(context.waker().clone());
        }
        pending.is_waiting = true;
        true
    }
}

/// Lists a slot when its call can go on.
#[derive(Debug)]
struct SlotWaker {
    slot: usize,
    /// Whether the slot is in the list.
    is_listed: WakeFlag,
    wakeups: Arc<Wakeups>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_listed.raise() {
            self.wakeups.add(|woken| woken.slots.push(self.slot));
        }
    }
}

/// The waker of a slot.
#[derive(Debug)]
pub(super) struct Signal {
    slot: Arc<SlotWaker>,
    waker: Waker,
}

impl Signal {
    pub(super) fn new(slot: usize, wakeups: &Arc<Wakeups>) -> Self {
        let is_listed = WakeFlag::default();
        let slot = Arc::new(SlotWaker { slot, is_listed, wakeups: Arc::clone(wakeups) });
        Self { waker: Waker::from(Arc::clone(&slot)), slot }
    }

    /// Returns the waker for a poll. Wake-ups from here on lead to another poll.
    pub(super) fn for_poll(&self) -> &Waker {
        self.slot.is_listed.lower();
        &self.waker
    }
}

/// The calls of a connection, by slot.
#[derive(Debug)]
pub(super) struct Calls<C> {
    slots: Vec<(Option<C>, Signal)>,
    free: Vec<usize>,
    wakeups: Arc<Wakeups>,
}

impl<C> Calls<C> {
    pub(super) fn new(wakeups: &Arc<Wakeups>) -> Self {
        Self { slots: Vec::new(), free: Vec::new(), wakeups: Arc::clone(wakeups) }
    }

    /// Adds a call and returns its slot.
    pub(super) fn add(&mut self, call: C) -> usize {
        if let Some(number) = self.free.pop()
            && let Some((free, _)) = self.slots.get_mut(number)
        {
            *free = Some(call);
            return number;
        }
        let number = self.slots.len();
        self.slots.push((Some(call), Signal::new(number, &self.wakeups)));
        number
    }

    pub(super) fn remove(&mut self, number: usize) -> Option<C> {
        let call = self.slots.get_mut(number)?.0.take()?;
        self.free.push(number);
        Some(call)
    }

    /// Drops all calls.
    pub(super) fn clear(&mut self) {
        self.slots.clear();
        self.free.clear();
    }

    pub(super) fn get_mut(&mut self, number: usize) -> Option<&mut C> {
        self.slots.get_mut(number)?.0.as_mut()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &C> {
        self.slots.iter().filter_map(|(call, _)| call.as_ref())
    }

    /// Returns a call and its waker for a poll.
    pub(super) fn for_poll(&mut self, number: usize) -> Option<(&mut C, &Waker)> {
        let (call, signal) = self.slots.get_mut(number)?;
        let waker = signal.for_poll();
        Some((call.as_mut()?, waker))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_is_listed_once_until_it_is_polled() {
        let wakeups = Arc::new(Wakeups::new(direct::no_lender()));
        let mut calls = Calls::new(&wakeups);
        let slots = [calls.add('a'), calls.add('b')];
        let waker = calls.for_poll(slots[1]).unwrap().1.clone();
        waker.wake_by_ref();
        waker.wake_by_ref();
        let context = Context::from_waker(Waker::noop());
        assert!(!wakeups.wait(&context));
        let mut woken = Woken::default();
        wakeups.take(&mut woken);
        assert_eq!(woken.slots, [slots[1]]);
        assert!(wakeups.wait(&context));
        assert_eq!(calls.for_poll(slots[1]).map(|(call, _)| *call), Some('b'));
        waker.wake_by_ref();
        assert!(!wakeups.wait(&context));
        // The next call has the slot of one that ended.
        assert_eq!((calls.remove(slots[0]), calls.add('c')), (Some('a'), slots[0]));
    }
}
