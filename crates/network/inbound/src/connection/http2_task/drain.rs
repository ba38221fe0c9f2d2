//! Tells a stopping server when a connection is drained.
//!
//! A connection without calls ends, which drops its receiver. One with endless calls stays open, so that they get the server's last
//! status. It sends a ping after its last other response: the answer confirms that the client has read everything before it.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Http2Task, LINGER, NEVER, Timer};
use crate::connection::RequestHandler;

pub(super) struct Drain {
    /// Held until the connection is drained.
    receiver: Option<watch::Receiver<bool>>,
    /// Whether the ping was sent.
    is_confirming: bool,
    /// The last write since the server began to stop.
    pub(super) last_write: Option<Instant>,
}

impl Drain {
    pub(super) fn new(receiver: watch::Receiver<bool>) -> Self {
        Self { receiver: Some(receiver), is_confirming: false, last_write: None }
    }
}

impl<S, H> Http2Task<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: RequestHandler,
{
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_none()
    }

    /// Sends the ping if only endless calls are left. Returns true if it did so now.
    pub(super) fn ask_for_confirmation(&mut self) -> bool {
        let is_due = !self.drain.is_confirming
            && self.connection.finished_bytes() == 0
            && self.calls.iter().all(|call| self.handler.is_endless(&call.head.path));
        if is_due {
            self.drain.is_confirming = true;
            self.connection.ping();
            self.set_timer(Timer::Confirming, Instant::now() + LINGER);
        }
        is_due
    }

    pub(super) fn receive_pong(&mut self) {
        if self.drain.is_confirming {
            self.drain.receiver = None;
        }
    }

    /// Waits longer for a client that is still reading, and gives up on a silent one.
    pub(super) fn confirmation_is_due(&mut self, now: Instant) {
        let last_active = self.drain.last_write.map_or(self.last_read, |at| at.max(self.last_read));
        if now < last_active + LINGER {
            self.set_timer(Timer::Confirming, last_active + LINGER);
        } else {
            self.drain.receiver = None;
            self.set_timer(Timer::Silence, now + NEVER);
        }
    }
}
