//! Lets the thread that completes a call write its response.
//!
//! Usually that thread wakes the connection's task, and with it a thread of the executor. On an idle server, the wake-up costs more than
//! the response. Within [`respond_directly`], the thread borrows the connection instead, polls the calls that it has woken, and writes to
//! the socket without blocking. It never reads, so it starts no request.
//!
//! The task owns the connection, and lends it only between its polls. [`http2::lending`] has the rules.
//!
//! The task handles all other cases: a full socket, an error, a panic, a connection that is closing, and calls that
//! [may not be polled directly](super::RequestHandler::may_respond_directly).

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use http2::lending::Place;
use locks::{Mutex, MutexGuard};

/// Maximum number of connections that one [`respond_directly`] serves. It wakes the tasks of the others.
const CONNECTIONS_MAX: usize = 4;

/// A connection and its task.
type Woken = (Weak<dyn Lender>, Waker);

thread_local! {
    /// The connections that were woken within [`respond_directly`]. `None` outside it.
    static WOKEN: RefCell<Option<Vec<Woken>>> = const { RefCell::new(None) };
}

/// Calls `wake`, and then polls on this thread the HTTP/2 calls that it has woken.
///
/// The caller must have entered their tokio runtime. It must not hold a lock that those calls need, or it deadlocks.
pub fn respond_directly(wake: impl FnOnce()) {
    let woken = {
        let _collecting = Collecting::begin();
        wake();
        WOKEN.take()
    };
    for (lender, task) in woken.into_iter().flatten() {
        if !lender.upgrade().is_some_and(|lender| lender.respond(&task)) {
            task.wake();
        }
    }
}

/// Wakes the collected tasks if `wake` panics.
struct Collecting;

impl Collecting {
    fn begin() -> Self {
        WOKEN.with_borrow_mut(|woken| _ = woken.get_or_insert_default());
        Self
    }
}

impl Drop for Collecting {
    fn drop(&mut self) {
        WOKEN.take().into_iter().flatten().for_each(|(_, task)| task.wake());
    }
}

/// Wakes the task of a connection, unless this thread will respond itself.
pub(super) fn wake(lender: &Weak<dyn Lender>, task: Waker) {
    let mut task = Some(task);
    // Fails while the thread ends. Then the task is woken.
    let _ = WOKEN.try_with(|woken| {
        if let Some(woken) = woken.borrow_mut().as_mut()
            && woken.len() < CONNECTIONS_MAX
        {
            woken.extend(task.take().map(|task| (Weak::clone(lender), task)));
        }
    });
    if let Some(task) = task {
        task.wake();
    }
}

/// A connection whose responses another thread than its task's can write.
pub(super) trait Respond: Future + Send + Unpin + 'static {
    /// Polls the woken calls and writes their responses. `context` wakes the task. Returns false if the task has work left.
    fn respond(&mut self, context: &mut Context<'_>) -> bool;
}

/// The type-erased side of a [`Lending`] task, for the wakers of its calls.
pub(super) trait Lender: Send + Sync {
    /// Borrows the connection for [`Respond::respond`]. Returns false if the task must be woken.
    fn respond(&self, task: &Waker) -> bool;
}

/// The lock is held only to change the state.
struct Shared<C>(Mutex<State<C>>);

struct State<C> {
    place: Place<Box<C>>,
    /// A call has panicked while a borrower polled it. The task panics in its place.
    panic: Option<Box<dyn Any + Send>>,
}

impl<C> Shared<C> {
    fn lock(&self) -> MutexGuard<'_, State<C>> {
        self.0.lock()
    }

    fn take(&self, is_task: bool) -> Option<Box<C>> {
        let mut state = self.lock();
        if let Some(panic) = state.panic.take_if(|_| is_task) {
            drop(state);
            resume_unwind(panic)
        }
        state.place.take(is_task)
    }

    /// Returns true if the task has missed a poll. Drops the connection if the task has ended.
    fn put_back(&self, connection: Box<C>) -> bool {
        let put_back = self.lock().place.put_back(connection);
        put_back.unwrap_or(false)
    }
}

impl<C: Respond> Lender for Shared<C> {
    fn respond(&self, task: &Waker) -> bool {
        let Some(mut connection) = self.take(false) else { return false };
        // The connection is not used again after a panic.
        match catch_unwind(AssertUnwindSafe(|| connection.respond(&mut Context::from_waker(task))))
        {
            Ok(is_done) => !self.put_back(connection) && is_done,
            Err(panic) => {
                self.lock().panic = Some(panic);
                false
            }
        }
    }
}

/// The task of a connection, which lends it between its polls. Dropping it drops the connection.
pub(super) struct Lending<C>(Arc<Shared<C>>);

impl<C: Respond> Lending<C> {
    /// `connect` gets the handle for [`wake`].
    pub(super) fn new(connect: impl FnOnce(Weak<dyn Lender>) -> C) -> Self {
        Self(Arc::new_cyclic(|shared: &Weak<Shared<C>>| {
            let place = Place::Idle(Box::new(connect(shared.clone())));
            Shared(Mutex::new(State { place, panic: None }))
        }))
    }
}

impl<C: Respond> Future for Lending<C> {
    type Output = C::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<C::Output> {
        let Some(mut connection) = self.0.take(true) else { return Poll::Pending };
        let polled = Pin::new(&mut *connection).poll(context);
        if polled.is_pending() {
            self.0.put_back(connection);
        }
        polled
    }
}

impl<C> Drop for Lending<C> {
    fn drop(&mut self) {
        let place = mem::replace(&mut self.0.lock().place, Place::Ended);
        // Outside the lock: calls may wake others when they are dropped.
        drop(place);
    }
}

/// Returns the handle of a connection that has ended.
#[cfg(test)]
pub(super) fn no_lender() -> Weak<dyn Lender> {
    Weak::<Shared<tests::Probe>>::new()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    /// A connection that never ends, and responds by calling its function.
    pub(super) struct Probe(Box<dyn FnMut() -> bool + Send>);

    impl Future for Probe {
        type Output = ();

        fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
            Poll::Pending
        }
    }

    impl Respond for Probe {
        fn respond(&mut self, _: &mut Context<'_>) -> bool {
            (self.0)()
        }
    }

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    type Task = Arc<Mutex<Option<Lending<Probe>>>>;

    /// Wakes a connection directly, `count` times. Returns its task, and how often that was woken.
    fn wake_directly(
        count: usize,
        mut respond: impl FnMut(&Task) -> bool + Send + 'static,
    ) -> (Task, usize) {
        let (task, wakes) = (Task::default(), Arc::new(Wakes::default()));
        let (own, mut lender) = (Arc::downgrade(&task), no_lender());
        *task.lock() = Some(Lending::new(|handle| {
            lender = handle;
            Probe(Box::new(move || respond(&own.upgrade().unwrap())))
        }));
        respond_directly(|| (0..count).for_each(|_| wake(&lender, Arc::clone(&wakes).into())));
        (task, wakes.0.load(Ordering::Relaxed))
    }

    #[test]
    fn task_is_woken_only_for_work_that_is_left() {
        assert_eq!(wake_directly(1, |_| true).1, 0);
        assert_eq!(wake_directly(1, |_| false).1, 1);
        assert_eq!(wake_directly(CONNECTIONS_MAX + 3, |_| true).1, 3);
    }

    #[test]
    fn task_that_finds_its_connection_borrowed_is_woken_afterwards() {
        let (_, wakes) = wake_directly(1, |task| {
            let context = &mut Context::from_waker(Waker::noop());
            Pin::new(task.lock().as_mut().unwrap()).poll(context).is_pending()
        });
        assert_eq!(wakes, 1);
    }

    #[test]
    fn panic_of_a_call_ends_the_task_and_not_the_borrower() {
        let (task, wakes) = wake_directly(1, |_| panic!("in a call"));
        assert_eq!(wakes, 1);
        let mut task = task.lock().take().unwrap();
        let poll = || Pin::new(&mut task).poll(&mut Context::from_waker(Waker::noop()));
        let panic = catch_unwind(AssertUnwindSafe(poll)).unwrap_err();
        assert_eq!(panic.downcast_ref(), Some(&"in a call"));
    }

    #[test]
    fn borrower_drops_the_connection_of_a_task_that_was_dropped() {
        let socket = Arc::new(());
        let held = Arc::clone(&socket);
        let _ = wake_directly(1, move |task| {
            task.lock().take().is_some() && Arc::strong_count(&held) == 2
        });
        assert_eq!(Arc::strong_count(&socket), 1);
    }
}
