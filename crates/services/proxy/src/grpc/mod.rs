//! The gRPC proxy: its options, and how its services are put together.
//!
//! ```text
//!  listener ─► routes ─┬─ KV, Watch, MemberList, Authenticate, LeaseTimeToLive, LeaseKeepAlive   decoded
//!                      ├─ with a namespace also Lock, Election, LeaseRevoke                      decoded
//!                      ├─ other methods of etcd's services                                       forwarded
//!                      └─ HTTP: /metrics, /health, /proxy/metrics, /proxy/health, /debug/pprof
//! ```
//!
//! Background tasks track the leader, probe for authentication, register the proxy, follow the other registered proxies, and update the
//! endpoints. They live as long as the proxy: dropping the future of [`GrpcProxy::run`] ends them.
//!
//! Upstream: `server/etcdmain/grpc_proxy.go` (3.6.16).

mod receive;
mod routes;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use client::Client;
use inbound::connection::ConnectionOptions;
use inbound::descriptors::Reserve;
use inbound::{Admission, Gate};
use memory::Budget;
use tls::{Acceptor, Settings};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tonic::service::Routes;

use crate::auth_probe::AuthProbe;
use crate::cache::Cache;
use crate::cluster::{self, MemberList, Proxies};
use crate::leader::Tracker;
use crate::lease::KeepAlive;
use crate::leasing::Leasing;
use crate::metrics::Metrics;
use crate::namespace::Namespace;
use crate::register;
use crate::upstream::Upstream;
use crate::users::Users;
use crate::web::Web;
use crate::{kv, listen, watch};
use routes::{DecodedServices, routes};

pub use crate::register::Registration;

/// ALPN protocols of the client listener, in order of preference.
const PROTOCOLS: &[&str] = &["h2", "http/1.1"];

/// File descriptors for the listeners, the certificates and the connections to members, which all clients share.
const OWN_DESCRIPTORS: u16 = 48;

/// Timeout for reading the list of members.
const SYNC_LIMIT: Duration = Duration::from_secs(5);

/// Settings of a gRPC proxy.
#[derive(Debug, Clone)]
pub struct Options {
    /// `host:port` to accept clients on.
    pub listen_address: String,
    /// URL of an additional listener that serves only metrics and health.
    pub metrics_address: Option<String>,
    /// Address that `MemberList` gives to clients, and at which the proxy checks its own health. Empty for none.
    pub advertised: String,
    /// Endpoints of the cluster. Must not be empty.
    pub endpoints: Vec<String>,
    /// How often the endpoints are updated from the list of members. `None` for never.
    pub sync_interval: Option<Duration>,
    /// Where the proxy registers itself, so that `MemberList` can name all proxies. `None` for nowhere.
    pub registration: Option<Registration>,
    /// Prefix that is added to all keys of clients.
    pub namespace: String,
    /// Prefix of the lease keys, which say which proxy may answer reads of a key from memory. Empty for no leasing.
    pub leasing_prefix: String,
    /// Whether a serializable read must never return an older revision than clients of this proxy have already seen.
    pub is_ordered: bool,
    /// Largest message that is sent to the cluster.
    pub send_bytes_max: usize,
    /// Largest message that is taken from the cluster.
    pub recv_bytes_max: usize,
    /// Time without incoming data on a connection to the cluster after which the proxy sends a keep-alive ping.
    pub dial_keepalive_time: Option<Duration>,
    /// How long to wait for the response to that ping before the connection is closed.
    pub dial_keepalive_timeout: Duration,
    /// Whether connections without active calls are pinged too.
    pub dial_keepalive_while_idle: bool,
    /// Minimum interval between the pings of a client; zero for gRPC's default of five minutes.
    pub keepalive_min_time: Duration,
    /// Time without incoming data on a client's connection after which the proxy sends a keep-alive ping.
    pub keepalive_interval: Option<Duration>,
    /// How long to wait for the response to that ping before the connection is closed.
    pub keepalive_timeout: Duration,
    /// Maximum number of concurrent streams on a client's connection.
    pub max_concurrent_streams: u32,
    /// TLS settings of connections to the cluster. If the first endpoint has a scheme (`http`, `https`), the scheme
    /// decides whether TLS is used.
    pub upstream_tls: Option<Settings>,
    /// TLS settings of the listeners. Without a certificate they use plain text, unless `auto_tls` is set.
    pub listen_tls: Settings,
    /// Whether each message from and to clients is logged.
    pub logs_calls: bool,
    /// Enables `/debug/pprof` on the client listener, but not on the additional one for metrics. Contains the
    /// command line to show there, without secrets.
    pub profiled: Option<Vec<String>>,
    /// Folder and years of validity of a generated certificate, used if `listen_tls` has neither a certificate nor a CA.
    pub auto_tls: Option<(PathBuf, u32)>,
}

/// Why a proxy cannot start. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The listen address cannot be bound.
    #[error("listen tcp {address}: {}", inbound::bind_error(source))]
    Listen {
        /// Address as it was configured.
        address: String,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The URL for metrics cannot be parsed.
    #[error("cannot parse {0:?}")]
    MetricsAddress(String),
    /// The TLS settings are invalid.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// The client for the cluster cannot be created.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The client certificate has a common name. Members would take it for a user, and all clients of the proxy
    /// would have this user's permissions.
    #[error("cert has non empty Common Name ({name}): {file}", file = file.display())]
    CommonName {
        /// The common name.
        name: String,
        /// File of the certificate.
        file: PathBuf,
    },
}

/// A gRPC proxy whose listeners are bound. Call [`GrpcProxy::run`] to serve clients.
#[derive(Debug)]
pub struct GrpcProxy {
    options: Options,
    listener: TcpListener,
    metrics_listener: Option<(TcpListener, bool)>,
    acceptor: Option<Acceptor>,
    client: Client,
    /// Connects to this proxy itself, to check its health.
    own_client: Option<Client>,
}

impl GrpcProxy {
    /// Reads the certificates, binds the listeners, and starts to connect to the cluster.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn bind(options: Options) -> Result<Self, StartError> {
        let listen_tls = listen_tls(&options)?;
        let acceptor = match &listen_tls {
            Some(settings) => {
                tracing::info!(tls_info = settings.summary(), "gRPC proxy server TLS");
                Some(Acceptor::new(settings, PROTOCOLS)?)
            }
            None => None,
        };
        let listener = bind(&options.listen_address).await?;
        let address = &options.listen_address;
        tracing::info!(address, "listening for gRPC proxy client requests");
        if let Some(settings) = &options.upstream_tls {
            check_common_name(settings)?;
            if settings.skip_server_check {
                tracing::warn!(
                    "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS certificates. This option should be enabled only for testing purposes."
                );
            }
            tracing::info!(tls_info = settings.summary(), "gRPC proxy client TLS");
        }
        let client = Client::connect(&options.endpoints, client_options(&options)).await?;
        let own_client = own_client(&options.advertised, listen_tls).await?;
        let metrics_listener = match &options.metrics_address {
            Some(url) => Some(bind_metrics(url, acceptor.is_some()).await?),
            None => None,
        };
        Ok(Self { options, listener, metrics_listener, acceptor, client, own_client })
    }

    /// Returns the address of the client listener.
    ///
    /// # Errors
    /// The operating system does not return the address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns the address of the additional listener for metrics, if there is one.
    #[must_use]
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_listener.as_ref().and_then(|(listener, _)| listener.local_addr().ok())
    }

    /// Serves until the future is dropped.
    pub async fn run(self) -> ! {
        let _reserve = Reserve::new(OWN_DESCRIPTORS);
        let Self { options, listener, metrics_listener, acceptor, client, own_client } = self;
        let mut tasks = Tasks::default();
        let memory = Budget::new(memory::detect());
        let namespace = Namespace::new(options.namespace.clone());
        let metrics = Arc::new(Metrics::default());
        let upstream = Upstream {
            client: client.clone(),
            send_bytes_max: options.send_bytes_max,
            recv_bytes_max: options.recv_bytes_max,
        };
        let leasing = match options.leasing_prefix.as_str() {
            "" => None,
            prefix => {
                let (leasing, session) =
                    Leasing::start(&upstream, &namespace, prefix, &memory.limits).await;
                tasks.0.push(session);
                Some(leasing)
            }
        };
        let (auth_probe, probing) = AuthProbe::start(&client, &namespace);
        tasks.0.push(probing);
        let kv = kv::Service::new(
            &upstream,
            &namespace,
            &metrics,
            Cache::new(&memory.limits),
            auth_probe,
            leasing,
            options.is_ordered,
        );
        kv.recover_order().await;
        let (leader, tracking) = Tracker::start(&client);
        let (keep_alive, renewing) = KeepAlive::start(&client, &leader);
        tasks.0.extend([tracking, renewing]);
        let proxies = Proxies::default();
        if let Some(registration) = options.registration.clone() {
            let prefix = registration.prefix.clone();
            let (client, namespace) = (client.clone(), namespace.clone());
            let following =
                cluster::follow(client.clone(), namespace.clone(), prefix, Arc::clone(&proxies));
            tasks.spawn(following);
            let advertised = options.advertised.clone();
            tasks.spawn(register::run(client, namespace, registration, advertised));
        }
        if let Some(interval) = options.sync_interval {
            tasks.spawn(sync_endpoints(client.clone(), interval));
        }
        let web = Web::new(client.clone(), kv.clone(), own_client, Arc::clone(&metrics), &options);
        let member_list =
            MemberList { upstream: upstream.clone(), advertised: options.advertised, proxies };
        let users = Users::default();
        let watch = watch::Service::new(
            &upstream,
            &kv,
            &namespace,
            &leader,
            &users,
            &metrics,
            &memory.watch,
        );
        let decoded =
            DecodedServices { upstream, namespace, users, kv, watch, member_list, keep_alive };
        let profiled = options.profiled.map(Into::into);
        if profiled.is_some() {
            tracing::info!(path = "/debug/pprof", "gRPC proxy enabled pprof");
        }
        let web_of_all = web.clone().with_profiles(profiled);
        let routes = routes(decoded, client, web_of_all, &memory, options.logs_calls);
        let connections = ConnectionOptions {
            accepts_http1: true,
            accepts_http2: true,
            max_streams: options.max_concurrent_streams,
            keepalive_interval: options.keepalive_interval,
            keepalive_timeout: options.keepalive_timeout,
            ping_interval_min: Some(options.keepalive_min_time),
        };
        if let Some((listener, is_secure)) = metrics_listener {
            let tls = acceptor.clone().filter(|_| is_secure);
            let answer = move |request: Request| async move { web.answer(request).await };
            let routes = Routes::from(axum::Router::new().fallback(answer));
            tracing::info!("gRPC proxy server metrics URL serving");
            let connections = ConnectionOptions {
                keepalive_interval: None,
                ping_interval_min: None,
                ..connections
            };
            let memory = memory.clone();
            let gate = Gate::new(listener, "metrics", Admission::for_metrics());
            tasks.spawn(async move {
                match listen::serve(gate, tls, routes, connections, memory).await {}
            });
        }
        tracing::info!(address = options.listen_address, "started gRPC proxy");
        let gate = Gate::new(listener, "client", Admission::Unreserved);
        listen::serve(gate, acceptor, routes, connections, memory).await
    }
}

/// Background tasks, which are aborted when the proxy stops.
#[derive(Default)]
struct Tasks(Vec<AbortHandle>);

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push(tokio::spawn(task).abort_handle());
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

async fn bind(address: &str) -> Result<TcpListener, StartError> {
    listen::bind(address)
        .await
        .map_err(|source| StartError::Listen { address: address.to_owned(), source })
}

/// Binds the listener for metrics. Returns it, and whether it uses TLS.
async fn bind_metrics(url: &str, may_be_secure: bool) -> Result<(TcpListener, bool), StartError> {
    let refused = || StartError::MetricsAddress(url.to_owned());
    let (scheme, _) = url.split_once("://").ok_or_else(refused)?;
    let is_secure = match scheme {
        "http" => false,
        "https" if may_be_secure => true,
        "https" => return Err(StartError::Tls(tls::Error::NoPair)),
        _ => return Err(refused()),
    };
    let listener = bind(listen::without_scheme(url)).await?;
    tracing::info!(address = url, "gRPC proxy listening for metrics");
    Ok((listener, is_secure))
}

/// Returns the TLS settings of the listener; `None` for plain text. Generates a certificate if `auto_tls` asks for it.
fn listen_tls(options: &Options) -> Result<Option<Settings>, StartError> {
    let settings = options.listen_tls.clone();
    if settings.has_pair() || settings.trusted_ca.is_some() {
        return Ok(Some(settings));
    }
    let Some((folder, years)) = &options.auto_tls else { return Ok(None) };
    let host = listen::split_host_port(&options.listen_address).map_or("", |(host, _)| host);
    let generated = tls::generate(folder, &[host.to_owned()], *years)?;
    // The proxy's own client uses these settings too, and cannot verify a certificate that no CA has signed.
    Ok(Some(Settings { pair: Some(generated.pair), skip_server_check: true, ..settings }))
}

fn check_common_name(settings: &Settings) -> Result<(), StartError> {
    let Some(pair) = &settings.pair else { return Ok(()) };
    match tls::common_name(&pair.certificate)? {
        Some(name) => Err(StartError::CommonName { name, file: pair.certificate.clone() }),
        None => Ok(()),
    }
}

fn client_options(options: &Options) -> client::Options {
    client::Options {
        tls: options.upstream_tls.clone(),
        keepalive_time: options.dial_keepalive_time,
        keepalive_timeout: options.dial_keepalive_timeout,
        keepalive_while_idle: options.dial_keepalive_while_idle,
        request_bytes_max: options.send_bytes_max,
        ..client::Options::default()
    }
}

/// Creates a client for the advertised address. It uses the certificate and the CA of the listener.
async fn own_client(
    advertised: &str,
    settings: Option<Settings>,
) -> Result<Option<Client>, StartError> {
    if advertised.is_empty() {
        return Ok(None);
    }
    let options = client::Options { tls: settings, ..client::Options::default() };
    let client = Client::connect([advertised], options).await?;
    tracing::info!(grpc_proxy_advertise_client_url = advertised, "create proxy client");
    Ok(Some(client))
}

/// Updates the endpoints from the list of members. Never returns.
async fn sync_endpoints(client: Client, interval: Duration) {
    let client = client.with_timeout(Some(SYNC_LIMIT));
    loop {
        tokio::time::sleep(interval).await;
        let members = match client.member_list(true).await {
            Ok(response) => response.members,
            Err(error) => {
                tracing::warn!(error = %error, "failed to sync endpoints");
                continue;
            }
        };
        let endpoints = usable_endpoints(members);
        if !endpoints.is_empty() && endpoints != client.endpoints() {
            tracing::info!(endpoints = ?endpoints, "set etcd endpoints by autoSync");
            client.set_endpoints(&endpoints);
        }
    }
}

/// Returns the client URLs of the members that serve requests.
fn usable_endpoints(members: Vec<proto::etcdserverpb::Member>) -> Vec<String> {
    // A member without a name has not started yet, and a learner rejects most requests.
    let started = members.into_iter().filter(|m| !m.name.is_empty() && !m.is_learner);
    started.flat_map(|member| member.client_urls).collect()
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::Member;

    use super::*;

    #[test]
    fn auto_sync_skips_learners_and_members_that_have_not_started() {
        let members =
            [("voter", false), ("learner", true), ("", false)].map(|(name, is_learner)| {
                let client_urls = vec![format!("http://{name}:2379")];
                Member { name: name.to_owned(), is_learner, client_urls, ..Member::default() }
            });
        assert_eq!(usable_endpoints(members.into()), ["http://voter:2379"]);
    }
}
