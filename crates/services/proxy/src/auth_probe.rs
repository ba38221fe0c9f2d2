//! Finds out whether authentication is off, before the proxy answers from memory without a token.
//!
//! Members do not announce that authentication is turned on, so the proxy asks with a *probe*: a serializable read without a user
//! that returns no keys. Each caller waits for a probe that was sent after its request arrived. Callers that wait at the same time
//! share one probe, so the load on the cluster does not grow with their number.
//!
//! If a member does not answer, the probe is also sent to the next one. If no member answers for [`OUTAGE_AFTER`], the last result
//! counts until one does: a member that is cut off also serves serializable reads by the permissions that it knows. Probes in idle
//! times keep that result recent.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use proto::etcdserverpb::RangeRequest;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tonic::Code;

use crate::namespace::Namespace;

/// Time after which an unanswered probe is also sent to the next member.
const RESEND_AFTER: Duration = Duration::from_millis(200);
/// Timeout of one attempt. With [`RESEND_AFTER`], it limits the attempts in progress to 25.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(5);
/// Time without a response after which the cluster counts as unreachable. Less than the 5 s that etcdctl waits.
const OUTAGE_AFTER: Duration = Duration::from_secs(2);
/// Interval of probes while no caller waits and authentication is off.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Most callers that share a probe.
const WAITERS_MAX: usize = 16 * 1024;

/// A handle to the task that sends the probes. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct AuthProbe {
    waiters: mpsc::Sender<oneshot::Sender<bool>>,
}

impl AuthProbe {
    /// Starts the task. It runs until it is aborted with the returned handle.
    pub(crate) fn start(client: &Client, namespace: &Namespace) -> (Self, AbortHandle) {
        let (waiters, inbox) = mpsc::channel(WAITERS_MAX);
        let client = client.clone().with_timeout(Some(ATTEMPT_LIMIT));
        let key = namespace.key(&Bytes::from_static(b"\0"));
        (Self { waiters }, tokio::spawn(run(client, key, inbox)).abort_handle())
    }

    /// Returns true if the cluster serves reads without a user.
    pub(crate) async fn is_auth_off(&self) -> bool {
        let (waiter, result) = oneshot::channel();
        self.waiters.send(waiter).await.is_ok() && result.await == Ok(true)
    }
}

async fn run(client: Client, key: Bytes, mut inbox: mpsc::Receiver<oneshot::Sender<bool>>) {
    // Data for callers without a token gets into memory only while authentication is off.
    let mut is_off = true;
    let mut waiters = Vec::new();
    loop {
        tokio::select! {
            count = inbox.recv_many(&mut waiters, WAITERS_MAX) => {
                if count == 0 {
                    return;
                }
            }
            () = sleep(IDLE_INTERVAL), if is_off => {}
        }
        let outage = async {
            sleep(OUTAGE_AFTER).await;
            loop {
                wake(&mut waiters, is_off);
                if inbox.recv_many(&mut waiters, WAITERS_MAX).await == 0 {
                    return;
                }
            }
        };
        let result = tokio::select! {
            biased;
            result = probe(&client, &key) => result,
            () = outage => return,
        };
        is_off = result;
        wake(&mut waiters, is_off);
    }
}

fn wake(waiters: &mut Vec<oneshot::Sender<bool>>, is_off: bool) {
    for waiter in waiters.drain(..) {
        // Fails if the client has disconnected.
        let _ = waiter.send(is_off);
    }
}

/// Sends the read until a member answers. Returns false if the member refuses it.
async fn probe(client: &Client, key: &Bytes) -> bool {
    let request = RangeRequest {
        key: key.clone(),
        serializable: true,
        count_only: true,
        ..RangeRequest::default()
    };
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(client.range(request.clone()));
        let mut resend = pin!(sleep(RESEND_AFTER));
        loop {
            let attempt = tokio::select! {
                Some(attempt) = attempts.next() => attempt,
                () = &mut resend => break,
            };
            match attempt.map_err(|error| error.code()) {
                Ok(_) => return true,
                Err(Code::Unavailable | Code::DeadlineExceeded) => {}
                Err(_) => return false,
            }
        }
    }
}
