//! The scenarios. Each returns whether its property has held in one execution.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use loom::sync::atomic::AtomicBool;

use crate::atomic::{Listeners, Published};
use crate::calls::{Signal, Wakeups, Woken};
use crate::direct::{Lender, Lending, Respond};
use crate::mailbox::{Runner, Wait, mailbox};

/// A change of other memory, or a wake-up. It orders nothing itself.
#[derive(Default)]
struct Event(AtomicBool);

impl Event {
    fn happen(&self) {
        self.0.store(true, Relaxed);
    }

    fn is_seen(&self) -> bool {
        self.0.load(Relaxed)
    }
}

impl Wake for Event {
    fn wake(self: Arc<Self>) {
        self.happen();
    }
}

impl Runner for Event {
    fn wake(&self) {
        self.happen();
    }

    fn run(&self) {
        self.happen();
    }
}

/// A connection that notes its polls.
struct Connection(Arc<Event>);

impl Future for Connection {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        self.0.happen();
        Poll::Pending
    }
}

impl Respond for Connection {
    fn respond(&mut self, _: &mut Context<'_>) -> bool {
        true
    }
}

/// Returns the task of a connection, and its handle for other threads.
fn connect(polled: &Arc<Event>) -> (Lending<Connection>, Weak<dyn Lender>) {
    let mut handle = None;
    let task = Lending::new(|lender| {
        handle = Some(lender);
        Connection(Arc::clone(polled))
    });
    (task, handle.expect("the task connects at once"))
}

/// Runs two threads on a shared value, and returns their results.
fn race<S: 'static, A: 'static, B>(
    shared: S,
    first: fn(&S) -> A,
    second: impl FnOnce(&S) -> B,
) -> (A, B) {
    let shared = Arc::new(shared);
    let copy = Arc::clone(&shared);
    let thread = loom::thread::spawn(move || first(&copy));
    let result = second(&shared);
    (thread.join().expect("the thread has panicked"), result)
}

/// A reader that sees a revision also sees its rows.
pub fn publication() -> bool {
    let ((), holds) = race(
        (Event::default(), Published::default()),
        |(rows, revision)| {
            rows.happen();
            revision.set(1);
        },
        |(rows, revision)| revision.get() == 0 || rows.is_seen(),
    );
    holds
}

/// A watch stream that opens during a write starts after it, or gets its event.
pub fn new_listener() -> bool {
    let (is_sent, starts_later) = race(
        (Event::default(), Listeners::default()),
        |(write, streams)| {
            write.happen();
            !streams.is_empty()
        },
        |(write, streams)| {
            streams.add();
            write.is_seen()
        },
    );
    is_sent || starts_later
}

/// A call gets its response while it is polled for another reason. That poll sees the response, or another one follows.
pub fn wake_during_poll() -> bool {
    let (task_woken, (_task, lender)) = (Arc::new(Event::default()), connect(&Arc::default()));
    let wakeups = Arc::new(Wakeups::new(lender));
    let signal = Signal::new(0, &wakeups);
    let call = signal.for_poll().clone();
    call.wake_by_ref();
    let ((), goes_on) = race(
        (Event::default(), call),
        |(response, call)| {
            response.happen();
            call.wake_by_ref();
        },
        |(response, _)| {
            wakeups.take(&mut Woken::default());
            signal.for_poll();
            response.is_seen()
                || !wakeups.wait(&Context::from_waker(&Arc::clone(&task_woken).into()))
        },
    );
    goes_on || task_woken.is_seen()
}

/// A task that finds its connection borrowed is woken again.
pub fn poll_while_borrowed() -> bool {
    let polled = Arc::default();
    let (mut task, lender) = connect(&polled);
    let (lets_sleep, _) = race(
        lender,
        |lender| lender.upgrade().is_some_and(|lender| lender.respond(Waker::noop())),
        |_| Pin::new(&mut task).poll(&mut Context::from_waker(Waker::noop())),
    );
    polled.is_seen() || !lets_sleep
}

/// A stage that blocks on its mailbox gets all items, and then the end.
pub fn blocked_receiver() -> bool {
    let (sender, receiver) = mailbox(2);
    for sender in [sender.clone(), sender] {
        loom::thread::spawn(move || sender.send_all([()]));
    }
    let (mut batch, mut count) = (VecDeque::new(), 0);
    while receiver.take(&mut batch, None) == Wait::Ready {
        count += batch.drain(..).count();
    }
    count == 2
}

/// A stage without a thread does not park beside an item, or is run again. That holds for a quiet item too, if the stage awaits it.
pub fn parked_receiver<const IS_QUIET: bool>() -> bool {
    let ((sender, receiver), woken) = (mailbox(1), Arc::new(Event::default()));
    let runner: Weak<dyn Runner> = Arc::<Event>::downgrade(&woken);
    // A clone, because the end of the last sender would wake the stage too.
    let (sender_runs_it, is_parked) = race(
        sender.clone(),
        |sender| if IS_QUIET { sender.send_quietly([()]) } else { sender.send(()).is_err() },
        |_| receiver.park(&runner, IS_QUIET),
    );
    !is_parked || woken.is_seen() || (IS_QUIET && sender_runs_it)
}
