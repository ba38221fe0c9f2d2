//! Forwards the lease renewals that wait at the same time in one request to the leader. Only retcd has this path.
//!
//! ```text
//! POST /retcd/leases    lease ids                    8 bytes each, big-endian
//! 200                   a TTL in seconds for each    the same; 0 if the lease was not renewed
//! ```
//!
//! Renewals that arrive during a request form the next batch. That is sent when the request ends, or after [`PIPELINE_INTERVAL`], so
//! over a long link a renewal takes one round trip, not two. If a batch does not renew a lease, the
//! caller falls back to etcd's `/leases` request, which handles errors and retries. After a failed request (the leader is etcd, slow or
//! gone), batching to that leader pauses for ten seconds. Each queued renewal belongs to a client request, which bounds the queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use lease::MAX_TTL;
use locks::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::{PeerClient, Question};

/// The path on the peer port.
pub const PATH: &str = "/retcd/leases";

/// Most leases in a request.
const LEASES_MAX: usize = 1024;

/// Longest time for which a batch waits for the request before it.
pub const PIPELINE_INTERVAL: Duration = Duration::from_millis(10);

/// Most requests in flight. Each takes a connection.
pub const IN_FLIGHT_MAX: u16 = 16;

/// Time without batches after one has failed.
const PAUSE: Duration = Duration::from_secs(10);

/// Encodes the body of a request or a response.
#[must_use]
pub fn encode(numbers: impl IntoIterator<Item = i64>) -> Vec<u8> {
    numbers.into_iter().flat_map(i64::to_be_bytes).collect()
}

/// Decodes the body of a request or a response.
#[must_use]
pub fn decode(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    (rest.is_empty() && numbers.len() <= LEASES_MAX)
        .then(|| numbers.iter().copied().map(i64::from_be_bytes).collect())
}

/// Batches renewals. See the [module's documentation](self).
#[derive(Debug)]
pub struct Renewals {
    client: Arc<PeerClient>,
    in_flight: Arc<Semaphore>,
    /// Locked to add a renewal or to take a batch.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The leader's peer URL, as the latest caller knew it.
    url: String,
    /// Lease ids, with the callers that wait for their TTLs.
    waiting: Vec<(i64, oneshot::Sender<i64>)>,
    is_sending: bool,
    /// When a batch to `url` last failed.
    failed: Option<Instant>,
}

impl Renewals {
    /// Creates a batcher that sends through this client.
    #[must_use]
    pub fn new(client: Arc<PeerClient>) -> Arc<Self> {
        Arc::new(Self {
            client,
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX.into())),
            state: Mutex::default(),
        })
    }

    /// Returns the lease's TTL if the leader at `url` has renewed it. A request may take `limit`; a renewal may also wait for the
    /// requests before its own.
    pub async fn renew(self: &Arc<Self>, url: &str, id: i64, limit: Duration) -> Option<i64> {
        let (sender, ttl) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if state.url != url {
                (state.url, state.failed) = (url.to_owned(), None);
            } else if state.failed.is_some_and(|failed| failed.elapsed() < PAUSE) {
                return None;
            }
            state.waiting.push((id, sender));
            if !std::mem::replace(&mut state.is_sending, true) {
                tokio::spawn(Arc::clone(self).send_waiting(limit));
            }
        }
        ttl.await.ok().filter(|ttl| *ttl > 0)
    }

    async fn send_waiting(self: Arc<Self>, limit: Duration) {
        while let Ok(permit) = Arc::clone(&self.in_flight).acquire_owned().await {
            let (url, batch) = {
                let mut state = self.state.lock();
                if state.waiting.is_empty() {
                    state.is_sending = false;
                    return;
                }
                let count = state.waiting.len().min(LEASES_MAX);
                (state.url.clone(), state.waiting.drain(..count).collect::<Vec<_>>())
            };
            let renewals = Arc::clone(&self);
            let request = tokio::spawn(async move {
                renewals.send(&url, batch, limit).await;
                drop(permit);
            });
            // After the timeout, the request goes on beside the next one.
            let _ = tokio::time::timeout(PIPELINE_INTERVAL, request).await;
        }
    }

    async fn send(&self, url: &str, batch: Vec<(i64, oneshot::Sender<i64>)>, limit: Duration) {
        let request = Question::post(PATH, encode(batch.iter().map(|(id, _)| *id)));
        let response = self.client.call(url, request, limit).await.ok();
        let response = response.filter(|response| response.status == StatusCode::OK);
        match response.and_then(|response| decode(&response.body)) {
            // Text from another server can have the right length too.
            Some(ttls) if ttls.len() == batch.len() && ttls.iter().all(|ttl| *ttl <= MAX_TTL) => {
                for ((_, caller), ttl) in batch.into_iter().zip(ttls) {
                    // A caller that has gone needs no response.
                    let _ = caller.send(ttl);
                }
            }
            Some(_) | None => self.pause(url),
        }
    }

    /// Makes all callers send requests of their own, unless the leader has changed meanwhile.
    fn pause(&self, url: &str) {
        let mut state = self.state.lock();
        if state.url == url {
            state.failed = Some(Instant::now());
            state.waiting.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::Router;
    use bytes::Bytes;
    use tokio::net::TcpListener;
    use tokio::sync::watch;

    use super::*;
    use crate::Dialler;

    const LIMIT: Duration = Duration::from_secs(60);

    /// The leader never responds to a batch of this lease.
    const UNANSWERED: i64 = 404;

    /// Starts a leader that responds with `status`, and with each id as its TTL. Returns its URL and the count of its requests.
    async fn leader(status: StatusCode) -> (String, Arc<AtomicUsize>) {
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        let routes = Router::new().fallback(move |ids: Bytes| {
            counted.fetch_add(1, Ordering::Relaxed);
            async move {
                if decode(&ids) == Some(vec![UNANSWERED]) {
                    std::future::pending::<()>().await;
                }
                (status, ids)
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (_stop, stopping) = watch::channel(false);
            crate::serve(crate::Timeouts::DEFAULT, listener, None, routes, None, stopping).await;
        });
        (url, requests)
    }

    fn renewals() -> Arc<Renewals> {
        Renewals::new(Arc::new(PeerClient::new(Dialler::new(LIMIT, None))))
    }

    #[tokio::test]
    async fn concurrent_renewals_share_a_request_and_get_their_own_ttls() {
        let ((url, requests), renewals) = (leader(StatusCode::OK).await, renewals());
        let renew = |id| renewals.renew(&url, id, LIMIT);
        assert_eq!(tokio::join!(renew(5), renew(0), renew(9)), (Some(5), None, Some(9)));
        assert_eq!(requests.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn renewal_does_not_wait_for_the_batch_before_it() {
        let ((url, requests), renewals) = (leader(StatusCode::OK).await, renewals());
        let later = async {
            while requests.load(Ordering::Relaxed) == 0 {
                tokio::task::yield_now().await;
            }
            renewals.renew(&url, 5, LIMIT).await
        };
        tokio::select! {
            _ = renewals.renew(&url, UNANSWERED, LIMIT) => panic!("the first batch ended first"),
            ttl = later => assert_eq!(ttl, Some(5)),
        }
    }

    #[tokio::test]
    async fn leader_without_the_path_gets_one_batch_and_its_successor_gets_the_next() {
        let ((etcd, requests), renewals) = (leader(StatusCode::NOT_FOUND).await, renewals());
        for _ in 0..3 {
            assert_eq!(renewals.renew(&etcd, 5, LIMIT).await, None);
        }
        assert_eq!(requests.load(Ordering::Relaxed), 1);
        assert_eq!(renewals.renew(&leader(StatusCode::OK).await.0, 5, LIMIT).await, Some(5));
    }

    #[test]
    fn body_with_a_partial_number_or_too_many_is_refused() {
        assert_eq!(decode(&encode([-1, 7])), Some(vec![-1, 7]));
        assert_eq!(decode(&[0; 9]), None);
        assert_eq!(decode(&[0; 8 * (LEASES_MAX + 1)]), None);
    }
}
