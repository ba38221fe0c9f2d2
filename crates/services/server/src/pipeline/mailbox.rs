//! A queue between two stages. The receiver always takes the whole batch.
//!
//! Sending takes one short lock. The receiver takes everything that arrived while it was busy, which gives group commit
//! without further effort: the slower the disk, the larger the next batch. A full mailbox refuses items, and the sender
//! reports that to its client.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Weak};
use std::time::Instant;

use locks::{Condvar, Mutex, MutexGuard};

/// The sending side; clones share the queue.
#[derive(Debug)]
pub(crate) struct Sender<T> {
    shared: Arc<Shared<T>>,
}

/// The receiving side.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
}

/// Runs a receiver that has no thread of its own.
pub(crate) trait Runner: Send + Sync {
    /// Makes another thread run the receiver.
    fn wake(&self);

    /// Runs the receiver on this thread if that saves a wake-up. Otherwise like [`Runner::wake`].
    fn run(&self);
}

/// Why an item was not queued. Contains the item.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SendError<T> {
    /// The queue has reached its capacity.
    Full(T),
    /// The receiver is gone.
    Closed(T),
}

#[derive(Debug)]
struct Shared<T> {
    capacity: usize,
    /// Items that have a size are refused once the queued ones have this many bytes.
    bytes_max: usize,
    bytes_of: fn(&T) -> usize,
    /// Locked for a push or a swap, never during work.
    state: Mutex<State<T>>,
    arrived: Condvar,
}

#[derive(Debug)]
struct State<T> {
    queue: VecDeque<T>,
    /// Size of the items that came through [`Sender::send`].
    bytes: usize,
    is_receiver_waiting: bool,
    /// See [`Receiver::park`].
    is_awaiting: bool,
    /// Without one, the receiver blocks its thread.
    runner: Option<Weak<dyn Runner>>,
    is_receiver_gone: bool,
    senders: usize,
}

impl<T> State<T> {
    fn take_all(&mut self, into: &mut VecDeque<T>) {
        mem::swap(&mut self.queue, into);
        self.bytes = 0;
        self.is_receiver_waiting = false;
    }
}

/// Result of waiting for items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// There are items.
    Ready,
    /// The deadline passed.
    TimedOut,
    /// All senders are gone and the queue is empty.
    Closed,
}

/// Creates a mailbox. Only [`Sender::send`] respects the capacity.
pub(crate) fn mailbox<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    sized_mailbox(capacity, usize::MAX, |_| 0)
}

/// Creates a mailbox that also limits the size of its items.
pub(crate) fn sized_mailbox<T>(
    capacity: usize,
    bytes_max: usize,
    bytes_of: fn(&T) -> usize,
) -> (Sender<T>, Receiver<T>) {
    let shared = Arc::new(Shared {
        capacity,
        bytes_max,
        bytes_of,
        state: Mutex::new(State {
            queue: VecDeque::new(),
            bytes: 0,
            is_receiver_waiting: false,
            is_awaiting: false,
            runner: None,
            is_receiver_gone: false,
            senders: 1,
        }),
        arrived: Condvar::default(),
    });
    (Sender { shared: Arc::clone(&shared) }, Receiver { shared })
}

impl<T> Shared<T> {
    /// Locks the queue. Ignores poisoning: in production a panic ends the process (`panic = "abort"`), and in tests the
    /// state is consistent between any two statements.
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock()
    }

    /// Wakes the receiver, after releasing the lock.
    fn wake_receiver(&self, state: MutexGuard<'_, State<T>>, wake: fn(&dyn Runner)) {
        let runner = state.runner.as_ref().and_then(Weak::upgrade);
        drop(state);
        match runner {
            Some(runner) => wake(&*runner),
            None => self.arrived.notify_one(),
        }
    }
}

impl<T> Sender<T> {
    /// Queues an item, if there is room.
    pub(crate) fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.send_with(item, |runner| runner.wake())
    }

    /// Like [`Sender::send`], but may [run](Runner::run) an idle receiver on this thread. For an item that has no others to be batched
    /// with. The caller must hold no lock.
    pub(crate) fn send_and_run(&self, item: T) -> Result<(), SendError<T>> {
        self.send_with(item, |runner| runner.run())
    }

    fn send_with(&self, item: T, wake: fn(&dyn Runner)) -> Result<(), SendError<T>> {
        let bytes = (self.shared.bytes_of)(&item);
        let mut state = self.shared.lock();
        if state.is_receiver_gone {
            return Err(SendError::Closed(item));
        }
        if state.queue.len() >= self.shared.capacity
            || (bytes > 0 && state.bytes >= self.shared.bytes_max)
        {
            return Err(SendError::Full(item));
        }
        state.bytes += bytes;
        state.queue.push_back(item);
        self.wake(state, wake);
        Ok(())
    }

    /// Queues all items, even beyond the capacity. For results of work that the receiver has handed out itself, which limits
    /// their number, and for rare requests that must not be refused. Does nothing if the receiver is gone.
    pub(crate) fn send_all(&self, items: impl IntoIterator<Item = T>) {
        let mut state = self.shared.lock();
        if !state.is_receiver_gone {
            state.queue.extend(items);
            self.wake(state, |runner| runner.wake());
        }
    }

    /// Like [`Sender::send_all`], but wakes nobody: the receiver finds the items with the next others, or at its own deadline. Returns
    /// whether the receiver has [parked](Receiver::park) with `is_awaiting`.
    pub(crate) fn send_quietly(&self, items: impl IntoIterator<Item = T>) -> bool {
        let mut state = self.shared.lock();
        if !state.is_receiver_gone {
            state.queue.extend(items);
        }
        state.is_receiver_waiting && state.is_awaiting && !state.queue.is_empty()
    }

    /// Whether the receiver waits for items, and has worked off all earlier ones.
    pub(crate) fn is_receiver_idle(&self) -> bool {
        let state = self.shared.lock();
        state.is_receiver_waiting && state.queue.is_empty()
    }

    fn wake(&self, mut state: MutexGuard<'_, State<T>>, wake: fn(&dyn Runner)) {
        // Check the queue first: a call without items must not clear the flag while the receiver waits.
        if !state.queue.is_empty() && mem::take(&mut state.is_receiver_waiting) {
            self.shared.wake_receiver(state, wake);
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.shared.lock().senders += 1;
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.senders -= 1;
        if state.senders == 0 {
            self.shared.wake_receiver(state, |runner| runner.wake());
        }
    }
}

impl<T> Receiver<T> {
    /// Waits until there are items, the deadline passes, or all senders are gone. Takes all items.
    pub(crate) fn take(&self, into: &mut VecDeque<T>, deadline: Option<Instant>) -> Wait {
        debug_assert!(into.is_empty(), "the last batch is worked off before the next is taken");
        let mut state = self.shared.lock();
        loop {
            if !state.queue.is_empty() {
                state.take_all(into);
                return Wait::Ready;
            }
            if state.senders == 0 {
                return Wait::Closed;
            }
            state.is_receiver_waiting = true;
            state = match deadline {
                None => self.shared.arrived.wait(state),
                Some(deadline) => {
                    let Some(left) = deadline
                        .checked_duration_since(Instant::now())
                        .filter(|left| !left.is_zero())
                    else {
                        state.is_receiver_waiting = false;
                        return Wait::TimedOut;
                    };
                    self.shared.arrived.wait_timeout(state, left).0
                }
            };
        }
    }

    /// Takes all items, without waiting.
    pub(crate) fn try_take(&self, into: &mut VecDeque<T>) {
        debug_assert!(into.is_empty(), "the last batch is worked off before the next is taken");
        self.shared.lock().take_all(into);
    }

    /// Makes the next item wake `runner`. Returns false instead if there are items already. `is_awaiting` is for
    /// [`Sender::send_quietly`].
    pub(crate) fn park(&self, runner: &Weak<dyn Runner>, is_awaiting: bool) -> bool {
        let mut state = self.shared.lock();
        if !state.queue.is_empty() {
            return false;
        }
        (state.is_receiver_waiting, state.is_awaiting) = (true, is_awaiting);
        state.runner.get_or_insert_with(|| Weak::clone(runner));
        true
    }

    /// Undoes [`Receiver::park`].
    pub(crate) fn unpark(&self) {
        self.shared.lock().is_receiver_waiting = false;
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.is_receiver_gone = true;
        let left = mem::take(&mut state.queue);
        drop(state);
        // Drop these items outside the lock: they may contain senders, which lock it when dropped.
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn mailbox_wakes_waiting_receiver_after_an_empty_send() {
        let (sender, receiver) = mailbox(10);
        let taken = std::thread::spawn(move || {
            let mut batch = VecDeque::new();
            receiver.take(&mut batch, None);
            batch
        });
        while !sender.is_receiver_idle() {
            std::thread::yield_now();
        }
        sender.send_all([]);
        sender.send(7).unwrap();
        assert_eq!(taken.join().unwrap(), [7]);
    }

    #[derive(Default)]
    struct Recorder(Mutex<Vec<&'static str>>);

    impl Runner for Recorder {
        fn wake(&self) {
            self.0.lock().push("wake");
        }

        fn run(&self) {
            self.0.lock().push("run");
        }
    }

    impl Recorder {
        fn new() -> (Arc<Self>, Weak<dyn Runner>) {
            let recorder = Arc::new(Self::default());
            let runner = Arc::downgrade(&recorder);
            (recorder, runner)
        }

        fn take(&self) -> Vec<&'static str> {
            mem::take(&mut self.0.lock())
        }
    }

    #[test]
    fn parked_receiver_is_not_woken_by_quiet_items() {
        let (sender, receiver) = mailbox(10);
        let (recorder, runner) = Recorder::new();
        let mut batch = VecDeque::new();
        for is_awaiting in [false, true] {
            assert!(receiver.park(&runner, is_awaiting));
            assert_eq!(sender.send_quietly([1]), is_awaiting);
            assert!(recorder.take().is_empty());
            sender.send(2).unwrap();
            assert_eq!(recorder.take(), ["wake"]);
            assert!(!receiver.park(&runner, is_awaiting));
            receiver.try_take(&mut batch);
            assert_eq!(mem::take(&mut batch), [1, 2]);
        }
    }

    #[test]
    fn sender_runs_only_a_parked_receiver() {
        let (sender, receiver) = mailbox(10);
        let (recorder, runner) = Recorder::new();
        assert!(receiver.park(&runner, false));
        sender.send_and_run(1).unwrap();
        sender.send_and_run(2).unwrap();
        assert_eq!(recorder.take(), ["run"]);
    }

    #[test]
    fn mailbox_returns_all_items_at_once_and_in_order() {
        let (sender, receiver) = mailbox(10);
        for n in 0..3 {
            sender.send(n).unwrap();
        }
        let mut batch = VecDeque::new();
        assert_eq!(receiver.take(&mut batch, None), Wait::Ready);
        assert_eq!(batch, [0, 1, 2]);
    }

    #[test]
    fn mailbox_that_is_full_returns_the_item() {
        let (sender, _receiver) = mailbox(1);
        sender.send(1).unwrap();
        assert_eq!(sender.send(2), Err(SendError::Full(2)));
    }

    #[test]
    fn mailbox_that_has_enough_bytes_takes_only_items_without_size() {
        let (sender, receiver) = sized_mailbox(10, 100, |bytes| *bytes);
        assert_eq!([500, 1, 0].map(|bytes| sender.send(bytes).is_ok()), [true, false, true]);
        receiver.take(&mut VecDeque::new(), None);
        assert_eq!(sender.send(1), Ok(()));
    }

    #[test]
    fn mailbox_reports_that_the_other_side_is_gone() {
        let (sender, receiver) = mailbox::<u8>(1);
        drop(receiver);
        assert_eq!(sender.send(1), Err(SendError::Closed(1)));
        let (sender, receiver) = mailbox::<u8>(1);
        sender.clone().send(7).unwrap();
        drop(sender);
        let mut batch = VecDeque::new();
        assert_eq!(receiver.take(&mut batch, None), Wait::Ready);
        batch.clear();
        assert_eq!(receiver.take(&mut batch, None), Wait::Closed);
    }

    #[test]
    fn mailbox_wakes_receiver_that_is_a_thread() {
        let (sender, receiver) = mailbox(1);
        let thread = std::thread::spawn(move || {
            let mut batch = VecDeque::new();
            let wait = receiver.take(&mut batch, Some(Instant::now() + Duration::from_secs(60)));
            (wait, batch)
        });
        sender.send(5).unwrap();
        assert_eq!(thread.join().unwrap(), (Wait::Ready, VecDeque::from([5])));
    }
}
