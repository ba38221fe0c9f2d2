//! The plain HTTP endpoints: metrics and health of the cluster and of the proxy.
//!
//! | path | answer |
//! | --- | --- |
//! | `/metrics` | the metrics of a member, unchanged |
//! | `/health` | whether a read of the cluster succeeds |
//! | `/proxy/metrics` | the metrics of the proxy |
//! | `/proxy/health` | whether a read and a watch succeed through the proxy's own listener |
//! | `/debug/pprof/` | the profiles of the proxy, if a flag enables them |
//!
//! Upstream: `server/proxy/grpcproxy/{health,metrics}.go` (3.6.16). Differs: `/metrics` asks the other members when
//! one does not answer.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use client::{Client, Endpoint, Scheme};
use http::{HeaderMap, Method, StatusCode, Uri, header};
use http_body_util::Empty;
use httpclient::{Address, Connection, Dialler, HeaderCase, Server, read_body};
use inbound::descriptors::Reserve;
use inbound::{metrics_response, profile};
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use rpc::errors::Error;
use serde_json::json;
use tls::{Connector, Settings};
use tokio::time::timeout;

use crate::grpc::Options;
use crate::kv;
use crate::listen;
use crate::metrics::Metrics;
use crate::upstream::Caller;

/// Timeout for the read of a health check. Same as upstream.
const READ_LIMIT: Duration = Duration::from_secs(1);
/// Timeout for the watch of a health check. Same as upstream.
const WATCH_LIMIT: Duration = Duration::from_secs(3);
/// Key that health checks read and watch. Same as upstream.
const HEALTH_KEY: &str = "a";
/// Timeout for reading the metrics of a member.
const METRICS_LIMIT: Duration = Duration::from_secs(10);
/// Requests for the metrics of members at a time. Further ones wait.
const FETCHES_MAX: u16 = 8;
/// Maximum size of a member's metrics, which usually have some hundred KiB.
const METRICS_BYTES_MAX: usize = 16 << 20;

/// Answers plain HTTP requests. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Web {
    shared: Arc<Shared>,
    /// The command line to show with the profiles; `None` if they are disabled.
    profiled: Option<Arc<[String]>>,
}

#[derive(Debug)]
struct Shared {
    client: Client,
    kv: kv::Service,
    own_client: Option<Client>,
    metrics: Arc<Metrics>,
    /// For members with TLS. `None` if the certificates cannot be read; `client`, which uses the same files, reports that.
    connector: Option<Connector>,
    is_secure: bool,
    /// Each request for a member's metrics needs a connection of its own.
    fetches: Reserve,
}

impl Web {
    pub(crate) fn new(
        client: Client,
        kv: kv::Service,
        own_client: Option<Client>,
        metrics: Arc<Metrics>,
        options: &Options,
    ) -> Self {
        let settings = options.upstream_tls.clone();
        let is_secure = settings.is_some();
        let settings: Settings = settings.unwrap_or_default();
        let connector = Connector::new(&settings, &["http/1.1"]).ok();
        let fetches = Reserve::new(FETCHES_MAX);
        let shared = Shared { client, kv, own_client, metrics, connector, is_secure, fetches };
        Self { shared: Arc::new(shared), profiled: None }
    }

    /// Enables profiles if there is a command line to show with them.
    pub(crate) fn with_profiles(self, profiled: Option<Arc<[String]>>) -> Self {
        Self { profiled, ..self }
    }

    pub(crate) async fn answer(&self, request: Request) -> Response {
        let Shared { metrics, .. } = self.shared.as_ref();
        let (head, _) = request.into_parts();
        if let Some(response) = self.profile(&head.uri).await {
            return response;
        }
        match head.uri.path() {
            "/metrics" => self.members_metrics(&head.headers).await,
            "/proxy/metrics" => {
                let kind = "text/plain; version=0.0.4; charset=utf-8";
                metrics_response(&head.headers, kind, metrics.text().into()).await
            }
            "/health" | "/proxy/health" if head.method != Method::GET => {
                let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
                let get = header::HeaderValue::from_static("GET");
                response.headers_mut().insert(header::ALLOW, get);
                response
            }
            "/health" => health(self.cluster_health().await),
            "/proxy/health" => health(self.own_health().await),
            _ => error(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }

    /// Answers a request for a profile; `None` if it asks for something else, or if profiles are disabled.
    async fn profile(&self, uri: &Uri) -> Option<Response> {
        let command_line = self.profiled.as_ref()?;
        if uri.path() == "/debug/pprof" {
            let place = [(header::LOCATION, profile::PREFIX)];
            return Some((StatusCode::MOVED_PERMANENTLY, place).into_response());
        }
        let name = uri.path().strip_prefix(profile::PREFIX)?;
        let query = uri.query().unwrap_or_default();
        Some(profile::answer(command_line, name, query).await)
    }

    /// Checks with a read whether the cluster works. The error is the reason to report.
    async fn cluster_health(&self) -> Result<(), String> {
        let request = RangeRequest { key: HEALTH_KEY.into(), ..RangeRequest::default() };
        let caller = Caller::default();
        let read = timeout(READ_LIMIT, self.shared.kv.read(&caller, request)).await;
        match read {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) if is_healthy_refusal(status.message()) => Ok(()),
            Ok(Err(status)) => Err(format!("GET ERROR:{}", client::Error::from(status))),
            Err(_) => Err("GET ERROR:context deadline exceeded".to_owned()),
        }
    }

    /// Checks whether a read and a watch through the proxy's own listener work. The error is the reason to report.
    async fn own_health(&self) -> Result<(), String> {
        let Some(client) = &self.shared.own_client else {
            return Err("no connection to proxy".to_owned());
        };
        let client = client.clone().with_timeout(Some(READ_LIMIT));
        match client.get(HEALTH_KEY).await {
            Ok(_) => {}
            Err(error) if is_healthy_refusal(&error.message()) => {}
            Err(error) => return Err(format!("GET ERROR:{error}")),
        }
        let request =
            WatchCreateRequest { key: HEALTH_KEY.into(), ..WatchCreateRequest::default() };
        let watched = timeout(WATCH_LIMIT, async {
            match client.watch(request).await {
                Ok(mut watch) => drop(watch.next().await),
                Err(_) => std::future::pending().await,
            }
        });
        watched.await.map_err(|_| "WATCH TIMEOUT".to_owned())
    }

    /// Returns the metrics of the first member that answers.
    async fn members_metrics(&self, request: &HeaderMap) -> Response {
        let endpoints = self.shared.client.endpoints();
        for endpoint in &endpoints {
            let fetching = async {
                let _permit = self.shared.fetches.take().await;
                self.metrics_of(endpoint).await
            };
            match timeout(METRICS_LIMIT, fetching).await {
                Ok(Ok(body)) => {
                    return metrics_response(request, "text/plain; version=0.0.4", body).await;
                }
                Ok(Err(why)) => {
                    tracing::debug!(endpoint, why, "failed to fetch metrics");
                }
                Err(_) => tracing::debug!(endpoint, "fetching metrics timed out"),
            }
        }
        error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
    }

    async fn metrics_of(&self, endpoint: &str) -> Result<Bytes, String> {
        let endpoint = Endpoint::parse(endpoint);
        let address = endpoint.target();
        let (host, port) = listen::split_host_port(&address).ok_or("no port")?;
        let port = port.parse().map_err(|_| "invalid port")?;
        let is_secure = match endpoint.scheme {
            Scheme::Tls => true,
            Scheme::Plain => false,
            Scheme::None => self.shared.is_secure,
        };
        let server =
            Server { address: Address::Tcp(host, port), tls_name: is_secure.then_some(host) };
        let dialler = Dialler::new(METRICS_LIMIT, self.shared.connector.clone());
        let dialled = dialler.dial(server).await.map_err(text)?;
        let request = http::Request::get("/metrics")
            .header(header::HOST, &address)
            .header(header::CONNECTION, "close")
            .body(Empty::<Bytes>::new())
            .map_err(text)?;
        let connection = Connection::start(dialled, HeaderCase::Lower).await.map_err(text)?;
        let response = connection.send(request).await.map_err(text)?;
        if response.status() != StatusCode::OK {
            return Err(format!("status {}", response.status()));
        }
        read_body(response.into_body(), METRICS_BYTES_MAX).await.map_err(text)
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// Whether a read failed only because authentication is on and the proxy has no user, or because of a rate limit. Such a member is healthy.
fn is_healthy_refusal(error: &str) -> bool {
    error.starts_with(rpc::errors::RATE_LIMIT_EXCEEDED)
        || [Error::PermissionDenied, Error::UserEmpty].iter().any(|known| known.message() == error)
}

fn health(outcome: Result<(), String>) -> Response {
    match outcome {
        Ok(()) => {
            let body = json!({ "health": "true", "reason": "" }).to_string();
            ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
        }
        Err(reason) => {
            tracing::warn!(reason, "serving /health false");
            let body = json!({ "health": "false", "reason": reason }).to_string();
            error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

/// Builds a plain text response, like Go's `http.Error`.
fn error(status: StatusCode, text: &str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, format!("{text}\n")).into_response()
}
