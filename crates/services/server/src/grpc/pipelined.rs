//! Handles several requests of a stream at a time, and returns their responses in order.
//!
//! A stream may always have one request in progress. Each further one takes a permit that all streams share, so that their memory is
//! bounded. Without a permit, the stream reads its next request after its next response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::stream::FuturesOrdered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_stream::Stream;

/// Most permits of one stream, so that it leaves some to the others.
const PERMITS_MAX: usize = 2048;

/// The outputs of a stream of futures. See the [module's documentation](self).
pub(super) struct Pipelined<S, F: Future> {
    /// `None` after the last request.
    requests: Option<Pin<Box<S>>>,
    running: FuturesOrdered<F>,
    shared: Arc<Semaphore>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl<S, F: Future> Pipelined<S, F> {
    pub(super) fn new(requests: S, shared: Arc<Semaphore>) -> Self {
        let requests = Some(Box::pin(requests));
        Self { requests, running: FuturesOrdered::new(), shared, permits: Vec::new() }
    }
}

impl<S: Stream<Item = F>, F: Future> Stream for Pipelined<S, F> {
    type Item = F::Output;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        let Self { requests, running, shared, permits } = &mut *self;
        loop {
            if let Poll::Ready(Some(response)) = Pin::new(&mut *running).poll_next(context) {
                permits.pop();
                return Poll::Ready(Some(response));
            }
            let Some(stream) = requests else {
                return if running.is_empty() { Poll::Ready(None) } else { Poll::Pending };
            };
            let permit = match running.len() {
                0 => None,
                1..=PERMITS_MAX if let Ok(permit) = Arc::clone(shared).try_acquire_owned() => {
                    Some(permit)
                }
                _ => return Poll::Pending,
            };
            match ready!(stream.as_mut().poll_next(context)) {
                Some(request) => {
                    running.push_back(request);
                    permits.extend(permit);
                }
                None => *requests = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};
    use tokio_stream::StreamExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_overlap_as_far_as_there_are_permits_and_responses_keep_their_order() {
        for (permits, total_seconds) in [(0, 6), (1, 4), (9, 3)] {
            let requests = tokio_stream::iter([3, 2, 1]).map(async |seconds| {
                sleep(Duration::from_secs(seconds)).await;
                seconds
            });
            let (shared, begun) = (Arc::new(Semaphore::new(permits)), Instant::now());
            let responses: Vec<u64> = Pipelined::new(requests, Arc::clone(&shared)).collect().await;
            assert_eq!((responses, begun.elapsed().as_secs()), (vec![3, 2, 1], total_seconds));
            assert_eq!(shared.available_permits(), permits);
        }
    }
}
