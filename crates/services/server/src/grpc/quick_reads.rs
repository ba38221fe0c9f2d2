//! Runs short reads: on the calling rpc thread if their pages are cached, and otherwise on a thread that may wait for the disk. So an
//! uncached read delays only its own request. The parts of a long response are such reads too.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_stream::Stream;
use tonic::Status;

use super::status;

/// Reads that wait for the disk at once. Each takes a thread, and a disk gains little from more.
const UNCACHED_READS_MAX: usize = 32;

/// A read that returns `None` if it would take more than a moment of CPU time.
pub(super) type QuickRead<R, T> = fn(&mvcc::Reader, &R) -> Result<Option<T>, mvcc::Error>;

/// See the module's documentation.
#[derive(Debug, Clone)]
pub(super) struct QuickReads {
    store: mvcc::Reader,
    cached: mvcc::Reader,
    threads: Arc<Semaphore>,
}

impl QuickReads {
    pub(super) fn new(store: &mvcc::Reader) -> Self {
        let threads = Arc::new(Semaphore::new(UNCACHED_READS_MAX));
        Self { store: store.clone(), cached: store.cached_only(), threads }
    }

    pub(super) async fn run<R: Clone + Send + Sync + 'static, T: Send + 'static>(
        &self,
        request: &R,
        read: QuickRead<R, T>,
    ) -> Result<Option<T>, Status> {
        match read(&self.cached, request) {
            Err(error) if error.is_uncached() => {}
            result => return result.map_err(|error| status::of_read(&error)),
        }
        // Boxed, so that cached reads do not pay for the size of this future.
        Box::pin(self.run_uncached(request.clone(), read)).await
    }

    async fn run_uncached<R: Send + 'static, T: Send + 'static>(
        &self,
        request: R,
        read: QuickRead<R, T>,
    ) -> Result<Option<T>, Status> {
        let store = self.store.clone();
        let result = on_thread(Arc::clone(&self.threads), move || read(&store, &request)).await?;
        result.map_err(|error| status::of_read(&error))
    }

    /// Returns the parts of a response, each of which reads the store. While the database is cold, they are read on another thread.
    pub(super) fn stream<
        T: Send + 'static,
        I: Iterator<Item = Result<T, Status>> + Send + 'static,
    >(
        self,
        parts: I,
    ) -> impl Stream<Item = Result<T, Status>> + Send + 'static {
        futures_util::stream::unfold(Some((self, parts)), async |state| {
            let (reads, mut parts) = state?;
            if !reads.store.is_cold() {
                return Some((parts.next()?, Some((reads, parts))));
            }
            // A task of its own, because the response of a stalled client is not polled, and must not keep a permit.
            let reading = on_thread(Arc::clone(&reads.threads), move || (parts.next(), parts));
            match tokio::spawn(reading).await.map_err(internal).flatten() {
                Ok((part, parts)) => Some((part?, Some((reads, parts)))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }
}

async fn on_thread<T: Send + 'static>(
    threads: Arc<Semaphore>,
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let permit = threads.acquire_owned().await;
    let reading = tokio::task::spawn_blocking(move || {
        // The thread keeps it, because the read goes on if its call is cancelled.
        let _permit = permit;
        read()
    });
    reading.await.map_err(internal)
}

fn internal(error: tokio::task::JoinError) -> Status {
    Status::internal(error.to_string())
}
