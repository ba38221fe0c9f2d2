//! Clients on a thread of their own, so that busy clients do not delay those whose latency is measured.

use anyhow::{Context, Result};
use tokio::sync::oneshot;

/// Completes when the work is to end.
pub(crate) type Stop = oneshot::Receiver<()>;

/// Work on another thread. Dropping the handle also tells the work to end.
pub(crate) struct Background<T> {
    stop: oneshot::Sender<()>,
    result: oneshot::Receiver<Result<T>>,
}

impl<T: Send + 'static> Background<T> {
    /// Starts `work`, which may spawn local tasks.
    pub(crate) fn spawn(work: impl AsyncFnOnce(Stop) -> Result<T> + Send + 'static) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (sender, result) = oneshot::channel();
        // Sending fails only if the handle was dropped, and then the result is not needed.
        std::thread::spawn(move || drop(sender.send(crate::block_on(work(stopped)))));
        Self { stop, result }
    }

    /// Returns true if the work has returned, for example after an error.
    pub(crate) fn has_ended(&self) -> bool {
        self.stop.is_closed()
    }

    /// Tells the work to end, and waits for its result. By then all its sockets are closed.
    pub(crate) async fn finish(self) -> Result<T> {
        drop(self.stop);
        self.result.await.context("a background thread has panicked")?
    }
}
