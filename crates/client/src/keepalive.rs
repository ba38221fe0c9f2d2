//! Makes any bytes from the server count as a sign of life, as in gRPC.
//!
//! hyper counts only the response to its ping and the parts of a response that the caller has taken. On a slow link, a ping or its
//! response waits behind a large message, and hyper would close the connection while window updates or data arrive.
//!
//! hyper's HTTP/2 client uses its timer only for keep-alives: to wait until a ping is due, and for the ping's timeout. So it gets a
//! [`SilenceTimer`], which fires only when the connection has been silent for the keep-alive time.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use locks::{Mutex, MutexGuard};
use tokio::time::{Instant, Sleep, sleep_until};

/// A timer whose sleeps last at least until the connection has been silent for a time. Clones belong to the same connection.
#[derive(Clone, Debug)]
pub(crate) struct SilenceTimer {
    silence: Duration,
    /// Only the connection's task uses it, so the lock is never contended.
    last_read: Arc<Mutex<Instant>>,
}

impl SilenceTimer {
    pub(crate) fn new(silence: Duration) -> Self {
        Self { silence, last_read: Arc::new(Mutex::new(Instant::now())) }
    }

    /// Records that bytes have arrived.
    pub(crate) fn restart(&self) {
        *self.last_read() = Instant::now();
    }

    fn last_read(&self) -> MutexGuard<'_, Instant> {
        self.last_read.lock()
    }
}

impl hyper::rt::Timer for SilenceTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(SilenceSleep {
            timer: self.clone(),
            sleep: Box::pin(tokio::time::sleep(duration)),
        })
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(SilenceSleep {
            timer: self.clone(),
            sleep: Box::pin(sleep_until(deadline.into())),
        })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

struct SilenceSleep {
    timer: SilenceTimer,
    sleep: Pin<Box<Sleep>>,
}

impl Future for SilenceSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(context));
            let silent_at = *self.timer.last_read() + self.timer.silence;
            if silent_at <= self.sleep.deadline() {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(silent_at);
        }
    }
}

impl hyper::rt::Sleep for SilenceSleep {}
