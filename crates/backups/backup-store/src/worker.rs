//! Runs blocking file operations with a timeout.
//!
//! A call on a hung network file system cannot be cancelled. So each operation gets a detached thread, for which the runtime's
//! shutdown does not wait, and the next one starts only after it has ended: a hung folder costs one thread, and operations keep
//! their order.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};

#[derive(Debug, Clone)]
pub(crate) struct Worker {
    turn: Arc<Semaphore>,
    timeout: Duration,
}

impl Worker {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { turn: Arc::new(Semaphore::new(1)), timeout }
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let running = async {
            let turn = Arc::clone(&self.turn).acquire_owned().await.map_err(io::Error::other)?;
            let (sender, receiver) = oneshot::channel();
            std::thread::Builder::new().name("archive-io".to_owned()).spawn(move || {
                // Sending fails only if the caller has stopped waiting.
                let _ = sender.send(operation());
                drop(turn);
            })?;
            receiver.await.map_err(io::Error::other)?
        };
        let result = tokio::time::timeout(self.timeout, running).await;
        result.map_err(|_| crate::timed_out(self.timeout))?
    }
}
