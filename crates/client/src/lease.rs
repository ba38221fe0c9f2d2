//! Lease calls, and keep-alives that continue after a lost connection.

use std::time::Duration;

use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use rpc::etcdserverpb::lease_client::LeaseClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::client::{Client, Streaming};
use crate::error::{Error, Result};
use crate::retry::Policy;
use crate::transport::Transport;

/// Pause before a broken keep-alive stream is reopened. Same as etcd's client.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// How long to wait for the response to the first renewal before another endpoint is tried. Later it is a sixth of the time to
/// live, so that three attempts fit, and a third after a failure; but not less than [`RESPONSE_TIMEOUT_MIN`].
const RESPONSE_TIMEOUT_FIRST: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Capacity of the request queue of a keep-alive stream.
const STREAM_REQUESTS_MAX: usize = 64;

impl Client {
    /// Grants a lease. With id 0 the server chooses the id.
    pub async fn lease_grant(&self, ttl: i64, id: i64) -> Result<LeaseGrantResponse> {
        let request = LeaseGrantRequest { ttl, id };
        self.call(Policy::Repeatable, request, |transport, request| async move {
            LeaseClient::new(transport).lease_grant(request).await
        })
        .await
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse> {
        let request = LeaseRevokeRequest { id };
        self.call(Policy::Repeatable, request, |transport, request| async move {
            LeaseClient::new(transport).lease_revoke(request).await
        })
        .await
    }

    /// Returns the remaining time of a lease and, on request, its keys.
    pub async fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse> {
        let request = LeaseTimeToLiveRequest { id, keys };
        self.call(Policy::Repeatable, request, |transport, request| async move {
            LeaseClient::new(transport)
                .max_decoding_message_size(usize::MAX)
                .lease_time_to_live(request)
                .await
        })
        .await
    }

    /// Lists the leases.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse> {
        self.call(Policy::Repeatable, LeaseLeasesRequest {}, |transport, request| async move {
            LeaseClient::new(transport)
                .max_decoding_message_size(usize::MAX)
                .lease_leases(request)
                .await
        })
        .await
    }

    /// Renews a lease once. If it does not exist, the error is `etcdserver: requested lease not found`.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse> {
        self.in_time(async {
            loop {
                let error = match self.renew_once(id).await {
                    Ok(response) if response.ttl > 0 => return Ok(response),
                    Ok(_) => return Err(lease_not_found()),
                    Err(error) => error,
                };
                if !self.can_reopen_after(&error).await {
                    return Err(error);
                }
                tokio::time::sleep(REOPEN_PAUSE).await;
            }
        })
        .await
    }

    async fn renew_once(&self, id: i64) -> Result<LeaseKeepAliveResponse> {
        let (sender, mut stream) = self.lease_keep_alive_stream().await?;
        sender.send(id).await?;
        stream.message().await?.ok_or_else(ended)
    }

    /// Opens a keep-alive stream without retries. The server answers each id with one response, in order.
    pub async fn lease_keep_alive_stream(
        &self,
    ) -> Result<(KeepAliveSender, Streaming<LeaseKeepAliveResponse>)> {
        Ok(self.open_keep_alive_stream(self.transport()))
    }

    fn open_keep_alive_stream(
        &self,
        transport: Transport,
    ) -> (KeepAliveSender, Streaming<LeaseKeepAliveResponse>) {
        let (sender, receiver) = mpsc::channel(STREAM_REQUESTS_MAX);
        let request = self.request(ReceiverStream::new(receiver));
        let mut stub = LeaseClient::new(transport);
        let stream = Streaming::new(self, async move { stub.lease_keep_alive(request).await });
        (KeepAliveSender { sender }, stream)
    }

    /// Returns a handle that renews the lease at a third of its time to live, while [`KeepAlive::next`] is called.
    pub fn lease_keep_alive(&self, id: i64) -> KeepAlive {
        let client = self.clone().require_leader();
        KeepAlive {
            transport: self.transport().with_own_rotation(),
            client,
            id,
            open: None,
            next_in: None,
            requested: tokio::time::Instant::now(),
            response_timeout: RESPONSE_TIMEOUT_FIRST,
            first_timeout: None,
        }
    }
}

/// Sends the ids of leases to renew on a keep-alive stream.
#[derive(Clone, Debug)]
pub struct KeepAliveSender {
    sender: mpsc::Sender<LeaseKeepAliveRequest>,
}

impl KeepAliveSender {
    /// Requests a renewal. Waits while the request queue is full.
    pub async fn send(&self, id: i64) -> Result<()> {
        self.sender.send(LeaseKeepAliveRequest { id }).await.map_err(|_| ended())
    }
}

/// Keeps a lease alive while [`KeepAlive::next`] is called.
#[derive(Debug)]
pub struct KeepAlive {
    client: Client,
    /// A reopened stream must go to another member: the TTL leaves no time to try a frozen one twice.
    transport: Transport,
    id: i64,
    open: Option<(KeepAliveSender, Streaming<LeaseKeepAliveResponse>)>,
    /// Time of the next renewal; `None` for at once.
    next_in: Option<tokio::time::Instant>,
    requested: tokio::time::Instant,
    response_timeout: Duration,
    /// Replaces `response_timeout` for the next attempt.
    first_timeout: Option<Duration>,
}

impl KeepAlive {
    /// Waits until the next renewal is due, renews the lease, and returns the response; `None` if the lease does not
    /// exist any more.
    ///
    /// Reopens the stream after a lost connection, and if the member does not answer. An error is final, unless the caller
    /// decides to go on.
    pub async fn next(&mut self) -> Option<Result<LeaseKeepAliveResponse>> {
        if let Some(due) = self.next_in {
            tokio::time::sleep_until(due).await;
        }
        loop {
            match self.renew().await {
                Ok(response) if response.ttl > 0 => {
                    // A third of the time to live, as in etcd's client: two renewals can fail before the lease expires.
                    let third =
                        Duration::from_millis(response.ttl.unsigned_abs().saturating_mul(1000) / 3);
                    self.next_in = Some(tokio::time::Instant::now() + third);
                    self.response_timeout = third.max(RESPONSE_TIMEOUT_MIN);
                    self.first_timeout = Some((third / 2).max(RESPONSE_TIMEOUT_MIN));
                    return Some(Ok(response));
                }
                Ok(_) => return None,
                Err(error) => {
                    self.open = None;
                    if !self.client.can_reopen_after(&error).await {
                        return Some(Err(error));
                    }
                    tokio::time::sleep(REOPEN_PAUSE).await;
                }
            }
        }
    }

    /// Returns when the latest renewal was requested. If it succeeded, the lease lasts at least its time to live from then on.
    #[must_use]
    pub fn requested_at(&self) -> tokio::time::Instant {
        self.requested
    }

    async fn renew(&mut self) -> Result<LeaseKeepAliveResponse> {
        self.requested = tokio::time::Instant::now();
        if self.open.is_none() {
            self.open = Some(self.client.open_keep_alive_stream(self.transport.clone()));
        }
        let Some((sender, stream)) = &mut self.open else { return Err(ended()) };
        sender.send(self.id).await?;
        let timeout = self.first_timeout.take().unwrap_or(self.response_timeout);
        let response = tokio::time::timeout(timeout, stream.message()).await;
        response.unwrap_or_else(|_| Err(ended()))?.ok_or_else(ended)
    }
}

pub(crate) fn lease_not_found() -> Error {
    let error = rpc::errors::Error::LeaseNotFound;
    Error::rpc(error.code(rpc::errors::DEFAULT_MINOR), error.message())
}

/// The server closed the stream without a status, which counts as a lost connection.
fn ended() -> Error {
    Error::rpc(Code::Unavailable, "EOF")
}
