//! Sends the unary calls of clients on to the cluster.
//!
//! A call keeps the metadata of its client ([`Caller`]): the token, whether it requires a leader, and the deadline.
//! It waits for a connection until that deadline, and is retried by the rules of etcd's client: reads while the
//! cluster is unavailable, writes only if no member can have seen them.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use client::retry::{Policy, may_retry};
use client::{Client, Error, Transport};
use prost::Message;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Request, Response, Status};

/// Maximum attempts of one call, and the pause between two. Same as etcd's client.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// Metadata that is passed on: the token under both of its names, the require-leader flag, the deadline, and the
/// client's API version, which members count.
const FORWARDED_METADATA: &[&str] =
    &["token", "authorization", "hasleader", "grpc-timeout", "client-api-version"];

/// The metadata of a client's call that is passed on to the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Caller {
    metadata: MetadataMap,
}

impl Caller {
    /// Takes from a request's metadata what is passed on.
    pub(crate) fn of(metadata: &MetadataMap) -> Self {
        let mut passed = MetadataMap::new();
        for name in FORWARDED_METADATA {
            if let Some(value) = metadata.get(*name) {
                passed.insert(*name, value.clone());
            }
        }
        Self { metadata: passed }
    }

    /// The token, if there is one.
    pub(crate) fn token(&self) -> Option<MetadataValue<Ascii>> {
        self.metadata.get("token").or_else(|| self.metadata.get("authorization")).cloned()
    }

    /// Returns the token, or nothing: callers with the same identity have the same permissions.
    pub(crate) fn identity(&self) -> Bytes {
        self.token().map(|token| Bytes::copy_from_slice(token.as_bytes())).unwrap_or_default()
    }

    /// Whether the call must fail if there is no leader.
    pub(crate) fn needs_leader(&self) -> bool {
        self.metadata.get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
    }
}

/// The client for the cluster, and the size limits of its messages. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Upstream {
    pub(crate) client: Client,
    pub(crate) send_bytes_max: usize,
    pub(crate) recv_bytes_max: usize,
}

/// [`Upstream::call`] for a method of a generated stub. A macro, because the stubs have no common trait.
macro_rules! call {
    ($upstream:expr, $caller:expr, $policy:expr, $stub:ident::$method:ident, $request:expr) => {{
        let limit = $upstream.recv_bytes_max;
        $upstream.call($caller, $policy, $request, move |transport, request| async move {
            $stub::new(transport).max_decoding_message_size(limit).$method(request).await
        })
    }};
}
pub(crate) use call;

impl Upstream {
    /// Makes a unary call, and retries it as `policy` allows.
    pub(crate) async fn call<Q, R, F, U>(
        &self,
        caller: &Caller,
        policy: Policy,
        message: Q,
        invoke: F,
    ) -> Result<R, Status>
    where
        Q: Message + Clone,
        F: Fn(Transport, Request<Q>) -> U,
        U: Future<Output = Result<Response<R>, Status>>,
    {
        let (length, limit) = (message.encoded_len(), self.send_bytes_max);
        if length > limit {
            // The text is grpc-go's.
            return Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({length} vs. {limit})"
            )));
        }
        let mut attempt = 0;
        loop {
            let mut request = self.client.request(message.clone());
            for name in FORWARDED_METADATA {
                if let Some(value) = caller.metadata.get(*name) {
                    request.metadata_mut().insert(*name, value.clone());
                }
            }
            let error = match invoke(self.client.transport(), request).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => Error::from(with_grpc_go_text(status)),
            };
            attempt += 1;
            let endpoints = self.client.endpoints().len();
            if attempt >= ATTEMPTS_MAX || !may_retry(&error, policy, endpoints) {
                return Err(status_of(&error));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Converts an error into the status that the proxy's client gets.
pub(crate) fn status_of(error: &Error) -> Status {
    Status::new(error.code(), error.message())
}

/// Gives an error about a message that cannot be received the code and text of grpc-go.
pub(crate) fn with_grpc_go_text(status: Status) -> Status {
    rpc::wording::reworded(&status).unwrap_or(status)
}
