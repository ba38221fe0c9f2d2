//! A queue between two stages. The receiver always takes the whole batch.
//!
//! Sending takes one short lock. The receiver takes everything that arrived while it was busy, which gives group commit
//! without further effort: the slower the disk, the larger the next batch. A full mailbox refuses items, and the sender
//! reports that to its client.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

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
    /// Whether the receiver's wait ends by itself.
    has_deadline: bool,
    /// Whether the receiver waits for the items of [`Sender::send_if_awaited`].
    is_awaiting: bool,
    /// Waker of a receiver that is a task. Without one, the receiver blocks its thread.
    task: Option<Waker>,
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
            has_deadline: false,
            is_awaiting: true,
            task: None,
            is_receiver_gone: false,
            senders: 1,
        }),
        arrived: Condvar::new(),
    });
    (Sender { shared: Arc::clone(&shared) }, Receiver { shared })
}

impl<T> Shared<T> {
    /// Locks the queue. Ignores poisoning: in production a panic ends the process (`panic = "abort"`), and in tests the
    /// state is consistent between any two statements.
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the receiver, after releasing the lock.
    fn wake_receiver(&self, mut state: MutexGuard<'_, State<T>>) {
        let task = state.task.take();
        drop(state);
        match task {
            Some(task) => task.wake(),
            None => self.arrived.notify_one(),
        }
    }
}

impl<T> Sender<T> {
    /// Queues an item, if there is room.
    pub(crate) fn send(&self, item: T) -> Result<(), SendError<T>> {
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
        self.wake(state);
        Ok(())
    }

    /// Queues all items, even beyond the capacity. For results of work that the receiver has handed out itself, which limits
    /// their number, and for rare requests that must not be refused. Does nothing if the receiver is gone.
    pub(crate) fn send_all(&self, items: impl IntoIterator<Item = T>) {
        self.send_and_wake_if(items, |_| true);
    }

    /// Like [`Sender::send_all`], for items that can wait: a receiver that waits with a deadline is not woken for them.
    pub(crate) fn send_by_deadline(&self, items: impl IntoIterator<Item = T>) {
        self.send_and_wake_if(items, |state| !state.has_deadline);
    }

    /// Like [`Sender::send_all`], but does not wake a receiver that has told [`Receiver::poll_take`] that these items can wait.
    pub(crate) fn send_if_awaited(&self, items: impl IntoIterator<Item = T>) {
        self.send_and_wake_if(items, |state| state.is_awaiting);
    }

    fn send_and_wake_if(
        &self,
        items: impl IntoIterator<Item = T>,
        wakes: impl FnOnce(&State<T>) -> bool,
    ) {
        let mut state = self.shared.lock();
        if state.is_receiver_gone {
            return;
        }
        state.queue.extend(items);
        if wakes(&state) {
            self.wake(state);
        }
    }

    /// Whether the receiver waits for items, and has worked off all earlier ones.
    pub(crate) fn is_receiver_idle(&self) -> bool {
        let state = self.shared.lock();
        state.is_receiver_waiting && state.queue.is_empty()
    }

    fn wake(&self, mut state: MutexGuard<'_, State<T>>) {
        // Check the queue first: a call without items must not clear the flag while the receiver waits.
        if !state.queue.is_empty() && mem::take(&mut state.is_receiver_waiting) {
            self.shared.wake_receiver(state);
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
            self.shared.wake_receiver(state);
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
            (state.is_receiver_waiting, state.has_deadline) = (true, deadline.is_some());
            state = match deadline {
                None => self.shared.arrived.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let Some(left) = deadline
                        .checked_duration_since(Instant::now())
                        .filter(|left| !left.is_zero())
                    else {
                        state.is_receiver_waiting = false;
                        return Wait::TimedOut;
                    };
                    self.shared
                        .arrived
                        .wait_timeout(state, left)
                        .unwrap_or_else(PoisonError::into_inner)
                        .0
                }
            };
        }
    }

    /// Like [`Receiver::take`], for a receiver that is a task. The caller must have a deadline of its own.
    /// [`Sender::send_if_awaited`] wakes the task only if `is_awaiting` is set.
    pub(crate) fn poll_take(
        &self,
        into: &mut VecDeque<T>,
        is_awaiting: bool,
        context: &Context<'_>,
    ) -> Poll<Wait> {
        debug_assert!(into.is_empty(), "the last batch is worked off before the next is taken");
        let mut state = self.shared.lock();
        if !state.queue.is_empty() {
            state.take_all(into);
            return Poll::Ready(Wait::Ready);
        }
        if state.senders == 0 {
            return Poll::Ready(Wait::Closed);
        }
        (state.is_receiver_waiting, state.has_deadline) = (true, true);
        state.is_awaiting = is_awaiting;
        match &mut state.task {
            Some(task) => task.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// Whether nothing is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.shared.lock().queue.is_empty()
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
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    #[test]
    fn items_that_can_wait_wake_only_a_receiver_without_a_deadline() {
        for limit in [None, Some(Duration::from_millis(50))] {
            let (sender, receiver) = mailbox(10);
            let deadline = limit.map(|limit| Instant::now() + limit);
            let taking = std::thread::spawn(move || {
                let mut batch = VecDeque::new();
                while receiver.take(&mut batch, deadline) == Wait::TimedOut {}
                (batch, Instant::now())
            });
            while !sender.is_receiver_idle() && deadline.is_none_or(|due| Instant::now() < due) {
                std::thread::yield_now();
            }
            sender.send_by_deadline([7]);
            let (batch, taken) = taking.join().unwrap();
            assert_eq!(batch, [7]);
            assert!(deadline.is_none_or(|due| taken >= due));
        }
    }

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

    #[tokio::test]
    async fn mailbox_wakes_receiver_that_is_a_task() {
        let (sender, receiver) = mailbox(10);
        let mut batch = VecDeque::new();
        let mut take =
            async || poll_fn(|context| receiver.poll_take(&mut batch, true, context)).await;
        let (waited, sent) = tokio::join!(biased; take(), async { sender.send(7) });
        assert_eq!((waited, sent), (Wait::Ready, Ok(())));
        batch.clear();
        let leaving = std::thread::spawn(|| drop(sender));
        let waited = poll_fn(|context| receiver.poll_take(&mut batch, true, context)).await;
        assert_eq!(waited, Wait::Closed);
        leaving.join().unwrap();
    }

    #[test]
    fn send_if_awaited_wakes_only_a_task_that_asked_for_it() {
        let (sender, receiver) = mailbox(10);
        let (mut batch, context) = (VecDeque::new(), Context::from_waker(Waker::noop()));
        for is_awaiting in [false, true] {
            assert!(receiver.poll_take(&mut batch, is_awaiting, &context).is_pending());
            sender.send_if_awaited([1]);
            assert_eq!(sender.shared.lock().task.is_none(), is_awaiting);
            sender.send(2).unwrap();
            assert!(sender.shared.lock().task.is_none(), "other items always wake it");
            assert!(receiver.poll_take(&mut batch, is_awaiting, &context).is_ready());
            assert_eq!(mem::take(&mut batch), [1, 2]);
        }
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
