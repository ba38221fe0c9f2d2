//! An etcd client, used by applications, `etcdctl`, the gRPC proxy and v3 discovery.
//!
//! [`Client::execute`] sends a [`Get`], [`Put`], [`Delete`] or [`Txn`], or starts a [`Watch`]. [`Session`], [`Lock`] and [`Leadership`] keep a
//! lease alive. The other methods of [`Client`] take and return etcd's protobuf messages.
//!
//! Its visible behaviour is that of etcd's own client library:
//!
//! - **Endpoints** have one HTTP/2 connection each, and calls use them in turn (round robin). A call *waits for a ready
//!   connection* until its deadline, so a server that is down shows as an expired deadline, never as "connection refused".
//! - **Retries** follow etcd's rules (see [`retry`]): reads are repeated while the server is unavailable, writes
//!   only if the server certainly never processed them, so that no write takes effect twice.
//! - **Watches and lease keep-alives** resume after a lost connection, without gaps or duplicates, or end with an error. The timeout
//!   ends a request, never a watch, a keep-alive or the wait for a lock.
//! - **Proxies**: connections go through `HTTPS_PROXY` unless `NO_PROXY` lists the host. They fail if the proxy fails.
//! - **Metadata**: every call has `client-api-version`; calls that require a leader have `hasleader`.
//!
//! - **TLS** depends on the scheme of each endpoint: `https` uses TLS, `http` never does. Endpoints without a scheme are
//!   like the first one; if that has none either, [`Options::tls`] decides. In etcd's client the first endpoint decides for
//!   all.
//!
//! ```no_run
//! # async fn example() -> Result<(), retcd_client::Error> {
//! let client = retcd_client::Client::connect(["127.0.0.1:2379"], retcd_client::Options::default()).await?;
//! client.put("key", "value").await?;
//! let found = client.get("key").await?;
//! # let _ = found; Ok(())
//! # }
//! ```

mod auth;
mod candidate;
mod client;
mod cluster;
mod concurrency;
mod connect_error;
mod endpoint;
mod error;
mod http1;
mod keepalive;
mod kv;
mod leaders;
mod lease;
mod lock_services;
mod maintenance;
mod metrics;
mod operations;
mod preface;
mod proxy_warning;
mod requests;
pub mod retry;
mod session;
mod srv;
mod transport;
mod watch;

pub use bytes::Bytes;
pub use client::{Client, Options, Streaming};
pub use concurrency::Held;
pub use connect_error::ConnectErrorKind;
pub use dial::Service as SrvRecord;
pub use endpoint::{Address, Endpoint, Scheme};
pub use error::{Error, Result};
pub use http1::{HttpConnection, HttpError, HttpRequest, HttpResponse, send_http1};
pub use kv::{prefix_end, range_of_prefix};
pub use leaders::Leaders;
pub use lease::{KeepAlive, KeepAliveSender};
pub use proto::etcdserverpb::compare::CompareResult;
pub use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use proto::{authpb, etcdserverpb, mvccpb, v3electionpb, v3lockpb};
pub use proxy_warning::{ProxyFailure, on_proxy_warning};
pub use requests::{Condition, Delete, Get, Keys, Operation, Put, Txn, WatchKeys};
pub use retry::{FailedAttempt, Observer};
pub use rpc::errors::Error as EtcdError;
pub use rpc::operations::UsageRequest;
pub use session::{Leadership, Lock, Loss, Session};
pub use srv::{DiscoveredEndpoint, find_endpoints, find_endpoints_with};
pub use tls::{
    Connector as TlsConnector, Pair as TlsPair, Pem as TlsPem, Settings as TlsSettings,
    Validity as CertificateValidity,
};
pub use tokio_stream::Stream;
pub use tonic::Code;
pub use transport::{ConnectionEvent, ConnectionObserver, Transport};
pub use watch::{Watch, WatchSender, Watcher};
