//! The proxy of the v2 API (`--proxy`), up to etcd 3.5: passes HTTP requests on to the members of a cluster.
//!
//! ```text
//!  client ──► V2Proxy ──► the first member that answers
//!               ▲
//!               └─ refresh: asks the members, by their peer URLs, for the current members and their client URLs
//! ```
//!
//! The peer URLs are kept in `proxy/cluster` in the data directory, so that the proxy finds the cluster again after all founding members
//! were replaced. A member that does not answer is left out for a while.
//!
//! A request needs a connection to a member, so clients and these connections each get half of the file descriptors.
//!
//! Upstream: `startProxy` in `server/etcdmain/etcd.go`, `server/proxy/httpproxy` (3.5.36). Differs: serves no metrics of its own; a request
//! has at most [`BODY_BYTES_MAX`].

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use inbound::Admission;
use inbound::descriptors::Reserve;
use locks::{Mutex, MutexGuard};
use peer::{CallError, Dialler, PeerClient, Question};
use serde::{Deserialize, Serialize};
use tls::Connector;
use tokio::sync::watch;
use tokio::task::JoinSet;

use config::V2ProxyOptions;

use crate::access::ConnectionInfo;
use crate::config::{Config, Url};
use crate::http::call_router::CallRouter;
use crate::listen::{self, GrpcOptions, Traffic};
use crate::member::bootstrap::StartError;
use crate::member::joining;
use crate::member::signal::{Stop, StopSignals};
use crate::member::systemd;
use crate::member::tls_setup::MemberTls;

/// Largest accepted request.
const BODY_BYTES_MAX: usize = 10 * 1024 * 1024;

/// File descriptors for the listeners, the cluster file and the refreshes.
const OWN_DESCRIPTORS: u16 = 32;

/// Interval between two refreshes while no member is known.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Longest wait for a member's answer about the cluster.
const REFRESH_LIMIT: Duration = Duration::from_secs(10);

/// Headers for the connection only, which are not passed on.
const HOP_HEADERS: [HeaderName; 8] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// A member's client URL.
#[derive(Debug, Clone)]
struct Endpoint {
    url: String,
    /// When it may be tried again after a failure.
    failed_until: Option<Instant>,
}

/// The file `proxy/cluster`.
#[derive(Debug, Serialize, Deserialize)]
struct ClusterFile {
    #[serde(rename = "PeerURLs")]
    peer_urls: Vec<String>,
}

#[derive(Debug)]
struct V2Proxy {
    options: V2ProxyOptions,
    /// For requests of clients.
    client: Arc<PeerClient>,
    /// For questions to peer URLs.
    peers: PeerClient,
    cluster_file: PathBuf,
    /// In the order in which requests try them.
    endpoints: Mutex<Vec<Endpoint>>,
}

/// Runs the proxy on the client URLs until a signal stops it.
///
/// # Errors
/// The data directory or a listener cannot be opened, or the TLS settings are wrong.
pub async fn run_v2_proxy(
    config: Config,
    options: V2ProxyOptions,
    mut signals: StopSignals,
) -> Result<Stop, StartError> {
    let system = |what| move |source| StartError::System { what, source };
    tracing::info!("v2 API proxy starting");
    let member_tls = MemberTls::load(&config)?;
    let client_tls = if config.client_tls.has_pair() || config.client_tls.trusted_ca.is_some() {
        Some(Connector::new(&config.client_tls, &[])?)
    } else {
        None
    };
    let folder = config.data_dir.join("proxy");
    fs::create_dir_all(&folder)
        .map_err(|source| StartError::Directory { path: folder.clone(), source })?;
    let _reserve = Reserve::new(OWN_DESCRIPTORS);
    let client = PeerClient::new(Dialler::new(options.dial_limit, client_tls));
    let proxy = Arc::new(V2Proxy {
        options,
        client: Arc::new(client.within(Reserve::half_of_rest())),
        peers: PeerClient::new(member_tls.dialler.clone()),
        cluster_file: config.v2_proxy_cluster_file(),
        endpoints: Mutex::default(),
    });
    let mut peer_urls = proxy.known_peers(&config).map_err(system("read the cluster file"))?;

    let stopping = watch::Sender::new(false);
    let memory = memory::Budget::new(config.memory_limit);
    let mut connections = GrpcOptions::of(&config, &memory);
    connections.admission = Admission::Within(Reserve::half_of_rest());
    let mut listeners = JoinSet::new();
    let own = Arc::clone(&proxy);
    let router = CallRouter::new(None, move |request: Request| {
        let proxy = Arc::clone(&own);
        async move { proxy.answer(request).await }
    });
    for listener in listen::bind(&config.listen_client_urls, config.socket_reuse_port).await? {
        tracing::info!(host = listener.address(), "v2 proxy started listening on client requests");
        let (router, stopping) = (router.clone(), stopping.subscribe());
        let (tls, options) = (member_tls.clients.clone(), connections.clone());
        listeners.spawn(async move {
            listen::serve(listener.into(), Traffic::Http, tls.as_ref(), router, options, stopping)
                .await;
        });
    }
    systemd::ready();
    let refreshing = async {
        loop {
            let has_members = proxy.refresh(&mut peer_urls).await;
            let interval = options.refresh_interval;
            let interval = if has_members { interval } else { interval.min(SEARCH_INTERVAL) };
            tokio::time::sleep(interval).await;
        }
    };
    let stop = tokio::select! {
        signal = signals.first() => signal,
        never = refreshing => never,
    };
    stop.log_shutdown();
    stopping.send_replace(true);
    // Long polls would keep the listeners until a key changes.
    listeners.shutdown().await;
    Ok(stop)
}

impl V2Proxy {
    /// Returns the peer URLs of the cluster: those of the last run, or the founding members'.
    fn known_peers(&self, config: &Config) -> io::Result<Vec<String>> {
        let urls: Vec<String> = match fs::read(&self.cluster_file) {
            Ok(json) => serde_json::from_slice::<ClusterFile>(&json)?.peer_urls,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let members = config.initial_cluster.iter();
                members.flat_map(|(_, urls)| urls).map(Url::to_string).collect()
            }
            Err(error) => return Err(error),
        };
        tracing::info!(peer_urls = ?urls, "proxy using peer URLS");
        Ok(urls)
    }

    /// Asks the members for the current ones. Returns whether there are client URLs.
    async fn refresh(&self, peer_urls: &mut Vec<String>) -> bool {
        let mut members = None;
        for url in peer_urls.iter().filter_map(|url| Url::parse(url).ok()) {
            members = joining::members_of(&self.peers, &url, REFRESH_LIMIT).await;
            if members.is_some() {
                break;
            }
        }
        let Some((_, members)) = members else {
            tracing::warn!(?peer_urls, "failed to get cluster from remote peers");
            return !self.lock().is_empty();
        };
        let current: Vec<String> =
            members.iter().flat_map(|member| &member.peer_urls).cloned().collect();
        if current != *peer_urls {
            tracing::info!(from = ?peer_urls, to = ?current, "proxy updated peer URLs");
            *peer_urls = current;
        }
        if let Err(error) = self.save(peer_urls) {
            tracing::warn!(error = %error, "proxy failed to write cluster file");
        }
        let mut urls: Vec<String> =
            members.into_iter().flat_map(|member| member.client_urls).collect();
        // In another order each time, so that the proxies of a cluster spread over its members.
        let order = RandomState::new();
        urls.sort_by_cached_key(|url| order.hash_one(url));
        let mut endpoints = self.lock();
        if endpoints.is_empty() && !urls.is_empty() {
            tracing::info!(endpoints = ?urls, "endpoints found");
        }
        *endpoints = urls
            .into_iter()
            .map(|url| {
                let known = endpoints.iter().find(|known| known.url == url);
                Endpoint { failed_until: known.and_then(|known| known.failed_until), url }
            })
            .collect();
        !endpoints.is_empty()
    }

    fn save(&self, peer_urls: &[String]) -> io::Result<()> {
        let json = serde_json::to_vec(&ClusterFile { peer_urls: peer_urls.to_vec() })?;
        if fs::read(&self.cluster_file).is_ok_and(|old| old == json) {
            return Ok(());
        }
        let new = self.cluster_file.with_extension("bak");
        fs::write(&new, json)?;
        fs::File::open(&new)?.sync_all()?;
        fs::rename(new, &self.cluster_file)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Endpoint>> {
        self.endpoints.lock()
    }

    /// Returns the client URLs of the members that answered last time.
    fn available(&self) -> Vec<String> {
        let now = Instant::now();
        let is_available = |endpoint: &&Endpoint| endpoint.failed_until.is_none_or(|at| at <= now);
        self.lock().iter().filter(is_available).map(|endpoint| endpoint.url.clone()).collect()
    }

    async fn answer(&self, request: Request) -> Response {
        if self.options.is_read_only && request.method() != Method::GET {
            return StatusCode::NOT_IMPLEMENTED.into_response();
        }
        if request.uri().path() == "/v2/config/local/proxy" {
            if request.method() != Method::GET {
                return (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET")]).into_response();
            }
            let endpoints = serde_json::json!({ "endpoints": self.available() });
            return (StatusCode::OK, format!("{endpoints}\n")).into_response();
        }
        let (head, body) = request.into_parts();
        let body = match Limited::new(body, BODY_BYTES_MAX).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => {
                let why = format!("failed to read request body: {error}");
                return refuse(StatusCode::INTERNAL_SERVER_ERROR, &why);
            }
        };
        let mut headers = head.headers;
        remove_hop_headers(&mut headers);
        let info = head.extensions.get::<ConnectionInfo>();
        if let Some(remote) = info.and_then(|info| info.remote) {
            add_forwarded_for(&mut headers, &remote.ip().to_string());
        }
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        self.pass_on(&head.method, path, &headers, &body).await
    }

    /// Sends a request to one member after the other until one answers.
    async fn pass_on(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Response {
        let endpoints = self.available();
        if endpoints.is_empty() {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "zero endpoints currently available");
        }
        for url in &endpoints {
            let question = Question::new(method.clone(), path)
                .with_headers(headers.clone())
                .with_body(body.clone());
            match self.client.forward(url, question).await {
                Ok(mut response) => {
                    remove_hop_headers(response.headers_mut());
                    return response;
                }
                Err(error @ CallError::NoDescriptor) => {
                    return refuse(StatusCode::SERVICE_UNAVAILABLE, &error.to_string());
                }
                Err(error) => {
                    tracing::info!(url, error = %error, "failed to direct request");
                    let until = Instant::now() + self.options.failure_wait;
                    let mut endpoints = self.lock();
                    let failed = endpoints.iter_mut().find(|endpoint| endpoint.url == *url);
                    if let Some(endpoint) = failed {
                        endpoint.failed_until = Some(until);
                    }
                }
            }
        }
        let why = format!("unable to get response from {} endpoint(s)", endpoints.len());
        refuse(StatusCode::BAD_GATEWAY, &why)
    }
}

fn refuse(status: StatusCode, why: &str) -> Response {
    tracing::info!("{why}");
    let body = serde_json::json!({ "message": format!("httpproxy: {why}") }).to_string();
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

fn remove_hop_headers(headers: &mut HeaderMap) {
    for name in &HOP_HEADERS {
        headers.remove(name);
    }
}

/// Adds the client's address to those of the proxies before.
fn add_forwarded_for(headers: &mut HeaderMap, client: &str) {
    let name = HeaderName::from_static("x-forwarded-for");
    let before = headers.get_all(&name).iter().filter_map(|value| value.to_str().ok());
    let all = before.chain([client]).collect::<Vec<_>>().join(", ");
    headers.extend(HeaderValue::try_from(all).map(|all| (name, all)));
}

#[cfg(test)]
mod tests;
