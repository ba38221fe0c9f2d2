//! Runs short reads: on the calling rpc thread if their pages are cached, and otherwise on a thread that may wait for the disk. So an
//! uncached read delays only its own request.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tonic::Status;

use super::status;

/// Reads that wait for the disk at once. Each takes a thread, and a disk gains little from more.
const UNCACHED_READS_MAX: usize = 32;

/// A read that returns `None` if it would take more than a moment of CPU time.
pub(super) type QuickRead<R, T> = fn(&mvcc::Reader, &R) -> Result<Option<T>, mvcc::Error>;

/// See the module's documentation.
#[derive(Debug)]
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
        let (store, permit) = (self.store.clone(), Arc::clone(&self.threads).acquire_owned().await);
        let reading = tokio::task::spawn_blocking(move || {
            // The thread keeps it, because the read goes on if its call is cancelled.
            let _permit = permit;
            read(&store, &request)
        });
        let result = reading.await.map_err(|error| Status::internal(error.to_string()))?;
        result.map_err(|error| status::of_read(&error))
    }
}
