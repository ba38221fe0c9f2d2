//! The client, its options, and the code that all unary calls share.

mod login;
mod streaming;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use locks::Mutex;
use tokio::time::Instant;
use tonic::metadata::{Ascii, AsciiMetadataValue, MetadataValue};
use tonic::{Code, Request, Response, Status};

use tls::Connector;

use crate::candidate::Places;
use crate::connect_error::ConnectErrorKind;
use crate::endpoint::{Endpoint, Scheme};
use crate::error::{Error, Result};
use crate::metrics;
use crate::retry::{self, FailedAttempt, Observer, Policy};
use crate::transport::{ConnectionObserver, ConnectionSlot, Dialing, Transport, UsedConnection};
use crate::watch::SharedWatchers;
use login::{Login, parse_token};
pub use streaming::Streaming;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// [`Client::call`] for a method of a generated stub, optionally with the size of the largest response to decode. A macro, because
/// the stubs have no common trait.
macro_rules! call {
    ($client:expr, $policy:ident, $stub:ident::$method:ident, $request:expr $(, $bytes_max:expr)?) => {
        $client.call($crate::retry::Policy::$policy, $request, |transport, request| async move {
            $stub::new(transport)$(.max_decoding_message_size($bytes_max))?.$method(request).await
        })
    };
}
pub(crate) use call;

/// API version of this client; servers have a metric of requests by version.
const CLIENT_API_VERSION: &str = "3.5";

/// Maximum size of a request. Same as in etcd's client: larger requests fail before they are sent.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Longer timeouts are shortened to this, because neither the clock nor the header `grpc-timeout` can hold every duration.
const TIMEOUT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Settings of a [`Client`]. `Default` has those of etcdctl, but no pings and no timeout.
#[derive(Clone)]
pub struct Options {
    /// TLS settings. Whether an endpoint uses TLS depends on its scheme (see the crate's documentation).
    pub tls: Option<tls::Settings>,
    /// Whether the settings are only for endpoints with the scheme `https`, so that they do not ask for TLS by themselves.
    pub tls_needs_scheme: bool,
    /// The name that servers' certificates must have; `None` for the name of each endpoint.
    pub server_name: Option<String>,
    /// Name and password. If they are given, [`Client::connect`] authenticates first.
    pub user: Option<(String, String)>,
    /// Timeout for that first authentication.
    pub dial_timeout: Duration,
    /// Time without incoming data on a connection after which the client sends a keep-alive ping. At least 10 s, as in gRPC.
    /// Without pings, calls and watches on a frozen member wait for ever.
    pub keepalive_time: Option<Duration>,
    /// How long to wait for the response to that ping before the connection is closed. Zero means 20 s, as in gRPC.
    pub keepalive_timeout: Duration,
    /// Whether connections without active calls are pinged too.
    pub keepalive_while_idle: bool,
    /// Timeout of each unary call; `None` for no timeout. See [`Client::with_timeout`].
    pub timeout: Option<Duration>,
    /// A token to send with calls, for clients that have one and do not authenticate.
    pub token: Option<String>,
    /// Maximum size of a request.
    pub request_bytes_max: usize,
    /// Maximum size of a response. It is checked when the response has arrived.
    pub response_bytes_max: usize,
    /// Called after each failed attempt of a unary call.
    pub observer: Option<Observer>,
    /// Called at each change of a connection.
    pub connection_observer: Option<ConnectionObserver>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tls: None,
            tls_needs_scheme: false,
            server_name: None,
            user: None,
            dial_timeout: Duration::from_secs(2),
            keepalive_time: None,
            keepalive_timeout: Duration::from_secs(6),
            keepalive_while_idle: false,
            timeout: None,
            token: None,
            request_bytes_max: REQUEST_BYTES_MAX,
            response_bytes_max: usize::MAX,
            observer: None,
            connection_observer: None,
        }
    }
}

impl std::fmt::Debug for Options {
    /// Omits the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("user", &self.user.as_ref().map(|(name, _)| name))
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// A client of a cluster. Clones share the connections and are cheap.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    timeout: Option<Duration>,
    deadline: Option<Instant>,
    require_leader: bool,
    /// Sent instead of the token of the client's own user.
    token: Option<MetadataValue<Ascii>>,
    /// The metadata `authorization`.
    authorization: Option<MetadataValue<Ascii>>,
    /// Whether calls carry no token at all.
    is_anonymous: bool,
    /// Whether failed attempts are reported to [`Options::observer`].
    is_observed: bool,
    /// Whether they are reported only if their call fails in the end.
    has_quiet_retries: bool,
}

/// Omits the tokens.
impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("endpoints", &self.endpoints())
            .field("options", &self.shared.options)
            .finish_non_exhaustive()
    }
}

/// The metadata in which the streams of a client's clones can differ: `hasleader`, `token` and `authorization`.
pub(crate) type StreamMetadata = (bool, [Option<MetadataValue<Ascii>>; 2]);

struct Shared {
    /// Guards the list of endpoints, which is only replaced as a whole.
    endpoints: Mutex<Vec<Endpoint>>,
    options: Options,
    transport: Transport,
    pem: tls::Pem,
    login: Login,
    watchers: SharedWatchers,
    places: Arc<Places>,
    /// It runs the connections, and the tasks that the clones share. A caller's runtime may be idle.
    runtime: tokio::runtime::Handle,
}

impl Client {
    /// Creates a client. If it has a user, authenticates. Connections are established in the background, so a server
    /// that is down only shows in later calls.
    ///
    /// Must be called within a tokio runtime.
    pub async fn connect<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Self> {
        Self::start(endpoints, options, tls::Pem::default(), Arc::default())?.logged_in().await
    }

    /// Like [`Client::connect`], with certificates from memory. Endpoints without a scheme use TLS.
    pub async fn connect_with_pem<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
        mut options: Options,
        pem: tls::Pem,
    ) -> Result<Self> {
        options.tls.get_or_insert_default();
        Self::start(endpoints, options, pem, Arc::default())?.logged_in().await
    }

    /// Like [`Client::connect`], but [`Options::observer`] gets the attempts of a call only when the call has failed. For example, it gets
    /// nothing about a put that a learner refuses and the next endpoint accepts.
    pub async fn connect_with_quiet_retries<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
        options: Options,
    ) -> Result<Self> {
        let client = Self::start(endpoints, options, tls::Pem::default(), Arc::default())?;
        Self { has_quiet_retries: true, ..client }.logged_in().await
    }

    async fn logged_in(self) -> Result<Self> {
        self.clone()
            .with_timeout(Some(self.shared.options.dial_timeout))
            .log_in(self.token_generation())
            .await?;
        Ok(self)
    }

    fn start<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
        options: Options,
        pem: tls::Pem,
        places: Arc<Places>,
    ) -> Result<Self> {
        let endpoints: Vec<Endpoint> =
            endpoints.into_iter().map(|text| Endpoint::parse(text.as_ref())).collect();
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let tls_without_scheme = uses_tls_without_scheme(endpoints.first(), &options);
        let uses_tls = endpoints.iter().any(|endpoint| endpoint.uses_tls(tls_without_scheme));
        let dialing = Dialing {
            tls: uses_tls.then(|| connector(&options, &pem, &["h2"])).transpose()?,
            tls_without_scheme,
            server_name: options.server_name.clone(),
            keepalive_time: options.keepalive_time,
            keepalive_timeout: options.keepalive_timeout,
            keepalive_while_idle: options.keepalive_while_idle,
            observer: options.connection_observer.clone(),
        };
        let token = options.token.as_deref().map(parse_token).transpose()?;
        let transport = Transport::start(&endpoints, dialing);
        let timeout = options.timeout;
        let endpoints = Mutex::new(endpoints);
        let (login, watchers) = Default::default();
        let shared = Shared {
            endpoints,
            options,
            transport,
            pem,
            login,
            watchers,
            places,
            runtime: tokio::runtime::Handle::current(),
        };
        shared.login.set_token(token);
        let shared = Arc::new(shared);
        Ok(Self {
            shared,
            timeout,
            deadline: None,
            require_leader: false,
            token: None,
            authorization: None,
            is_anonymous: false,
            is_observed: true,
            has_quiet_retries: false,
        })
    }

    /// Returns a client for a single endpoint, with the same options, timeout, deadline and token. Maintenance calls need
    /// it, since they concern a particular member.
    pub fn at(&self, endpoint: &str) -> Result<Self> {
        self.for_endpoints([endpoint])
    }

    /// Returns a client like this one, with connections of its own.
    pub fn with_own_connections(&self) -> Result<Self> {
        self.for_endpoints(self.endpoints())
    }

    fn for_endpoints<S: AsRef<str>>(&self, endpoints: impl IntoIterator<Item = S>) -> Result<Self> {
        let mut other = Self::start(
            endpoints,
            self.shared.options.clone(),
            self.shared.pem.clone(),
            Arc::clone(&self.shared.places),
        )?;
        other.shared.login.set_token(self.token());
        other.timeout = self.timeout;
        other.deadline = self.deadline;
        other.has_quiet_retries = self.has_quiet_retries;
        Ok(other)
    }

    /// Sets the timeout of each unary call. Streams have no timeout.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the time at which all unary calls end together, in addition to the timeout of each. Streams have no deadline.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Option<Instant>) -> Self {
        self.deadline = deadline;
        self
    }

    /// Returns a client for background reads, whose failures do not concern the user.
    pub(crate) fn unobserved(&self) -> Self {
        Self { is_observed: false, ..self.clone() }
    }

    pub(crate) fn without_time_limit(&self) -> Self {
        Self { timeout: None, deadline: None, ..self.clone() }
    }

    pub(crate) fn has_other_endpoints(&self) -> bool {
        self.lock_endpoints().len() > 1
    }

    pub(crate) fn runtime(&self) -> &tokio::runtime::Handle {
        &self.shared.runtime
    }

    pub(crate) fn places(&self) -> &Places {
        &self.shared.places
    }

    pub(crate) fn shared_watcher(&self) -> crate::Watcher {
        let metadata = (self.require_leader, [self.token.clone(), self.authorization.clone()]);
        self.shared.watchers.get_or_start(metadata, || self.watcher())
    }

    /// Returns the deadline of a unary call that starts now.
    fn call_deadline(&self) -> Option<Instant> {
        let of_call = self.timeout.map(|timeout| Instant::now() + timeout.min(TIMEOUT_MAX));
        of_call.into_iter().chain(self.deadline).min()
    }

    /// Makes calls and streams fail if the member that serves them has no leader.
    #[must_use]
    pub fn require_leader(mut self) -> Self {
        self.require_leader = true;
        self
    }

    /// Makes calls use this token, for example that of another client's user.
    #[must_use]
    pub fn with_token(mut self, token: Option<MetadataValue<Ascii>>) -> Self {
        self.token = token;
        self
    }

    /// Makes calls carry this metadata `authorization`. The Operations service accepts a password there, which needs no quorum.
    pub fn with_authorization(mut self, value: &str) -> Result<Self> {
        self.authorization = Some(parse_token(value)?);
        Ok(self)
    }

    /// Returns the endpoints as they were given.
    pub fn endpoints(&self) -> Vec<String> {
        self.lock_endpoints().iter().map(|endpoint| endpoint.text.clone()).collect()
    }

    /// Replaces the endpoints, for all clones too. An empty list changes nothing. If no endpoint of [`Client::connect`]
    /// used TLS, then endpoints that need it cannot be reached. Must be called within a tokio runtime.
    pub fn set_endpoints<S: AsRef<str>>(&self, endpoints: impl IntoIterator<Item = S>) {
        let endpoints: Vec<Endpoint> =
            endpoints.into_iter().map(|text| Endpoint::parse(text.as_ref())).collect();
        if endpoints.is_empty() {
            return;
        }
        self.shared.transport.set_endpoints(&endpoints);
        *self.lock_endpoints() = endpoints;
    }

    fn lock_endpoints(&self) -> locks::MutexGuard<'_, Vec<Endpoint>> {
        self.shared.endpoints.lock()
    }

    /// Reads the metrics of the first endpoint's member, in the text format of Prometheus.
    pub async fn metrics(&self) -> Result<String> {
        Ok(self.metrics_and_certificate().await?.0)
    }

    /// Like [`Client::metrics`], and also returns the validity of the member's certificate if the connection uses TLS.
    pub async fn metrics_and_certificate(&self) -> Result<(String, Option<tls::Validity>)> {
        self.get_page("/metrics").await
    }

    /// Reads a page of the first endpoint over HTTP/1.1.
    pub(crate) async fn get_page(&self, path: &str) -> Result<(String, Option<tls::Validity>)> {
        let endpoint = self.lock_endpoints().first().cloned().ok_or(Error::NoEndpoints)?;
        let options = &self.shared.options;
        let is_secure = endpoint.uses_tls(uses_tls_without_scheme(Some(&endpoint), options));
        let tls =
            is_secure.then(|| connector(options, &self.shared.pem, &["http/1.1"])).transpose()?;
        self.in_time(metrics::read(&endpoint, path, tls)).await
    }

    /// Returns the transport, for generated stubs whose methods this client does not wrap.
    pub fn transport(&self) -> Transport {
        self.shared.transport.clone()
    }

    /// Creates a request with the metadata that every call needs.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", AsciiMetadataValue::from_static(CLIENT_API_VERSION));
        if self.require_leader {
            metadata.insert("hasleader", AsciiMetadataValue::from_static("true"));
        }
        if let Some(token) = self.token() {
            metadata.insert("token", token);
        }
        if let Some(authorization) = &self.authorization {
            metadata.insert("authorization", authorization.clone());
        }
        request
    }

    /// Makes a unary call with deadline, retries, and renewal of the token. Boxed, so that the loop is not compiled into each caller.
    pub(crate) fn call<'a, Q, R, F, U>(
        &'a self,
        policy: Policy,
        message: Q,
        invoke: F,
    ) -> BoxFuture<'a, R>
    where
        Q: prost::Message + Clone + 'a,
        R: prost::Message + 'a,
        F: Fn(Transport, Request<Q>) -> U + Send + Sync + 'a,
        U: Future<Output = std::result::Result<Response<R>, Status>> + Send + 'a,
    {
        Box::pin(async move {
            let deadline = self.call_deadline();
            let mut attempt = 0;
            let mut unreported = Vec::new();
            loop {
                let (connection, generation) = (ConnectionSlot::default(), self.token_generation());
                let outcome = self.attempt(&message, &invoke, deadline, &connection).await;
                let error = match outcome
                    .and_then(|response| self.check_response_size(&response).map(|()| response))
                {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                };
                // Load balancers replace connections routinely, and a stuck member hands back many calls. Neither needs a warning.
                if !retry::is_unprocessed(&error) {
                    unreported.push((attempt, connection, error.clone()));
                }
                if !self.has_quiet_retries {
                    self.observe_all(&mut unreported);
                }
                attempt += 1;
                let client = self.clone().with_deadline(deadline);
                if let Err(error) = client.prepare_retry(error, policy, attempt, generation).await {
                    self.observe_all(&mut unreported);
                    return Err(error);
                }
            }
        })
    }

    /// Logs in and pauses as the next attempt needs it. Returns the error that is final. Boxed, so that it is compiled once.
    fn prepare_retry(
        &self,
        error: Error,
        policy: Policy,
        attempt: u32,
        generation: u64,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let endpoints = self.lock_endpoints().len();
            if attempt >= retry::ATTEMPTS_MAX {
                return Err(error);
            }
            if self.token_is_refused(&error) {
                self.log_in(generation).await?;
            } else if !retry::may_retry(&error, policy, endpoints) {
                return Err(error);
            }
            match retry::pause_before(attempt, endpoints, jitter(attempt)) {
                Some(pause) => sleep_within(pause, self.deadline).await,
                None => Ok(()),
            }
        })
    }

    pub(crate) fn check_request_size(&self, message: &impl prost::Message) -> Result<()> {
        let length_bytes = message.encoded_len();
        let limit_bytes = self.shared.options.request_bytes_max;
        if length_bytes > limit_bytes {
            let text = format!(
                "trying to send message larger than max ({length_bytes} vs. {limit_bytes})"
            );
            return Err(Error::rpc(Code::ResourceExhausted, text));
        }
        Ok(())
    }

    /// Refuses a response above the limit, with gRPC's error.
    pub(crate) fn check_response_size(&self, response: &impl prost::Message) -> Result<()> {
        let limit_bytes = self.shared.options.response_bytes_max;
        // Usually there is no limit, and the size need not be computed.
        if limit_bytes == usize::MAX || response.encoded_len() <= limit_bytes {
            return Ok(());
        }
        let length_bytes = response.encoded_len();
        let text =
            format!("grpc: received message larger than max ({length_bytes} vs. {limit_bytes})");
        Err(Error::rpc(Code::ResourceExhausted, text))
    }

    async fn attempt<Q, R, F, U>(
        &self,
        message: &Q,
        invoke: &F,
        deadline: Option<Instant>,
        connection: &ConnectionSlot,
    ) -> Result<R>
    where
        Q: prost::Message + Clone,
        R: prost::Message,
        F: Fn(Transport, Request<Q>) -> U,
        U: Future<Output = std::result::Result<Response<R>, Status>>,
    {
        self.check_request_size(message)?;
        let mut request = self.request(message.clone());
        if self.shared.options.observer.is_some() {
            request.extensions_mut().insert(connection.clone());
        }
        let Some(deadline) = deadline else {
            return Ok(invoke(self.transport(), request).await?.into_inner());
        };
        request.set_timeout(deadline.saturating_duration_since(Instant::now()).min(TIMEOUT_MAX));
        match tokio::time::timeout_at(deadline, invoke(self.transport(), request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            // The server also checks the deadline, possibly slightly earlier than this client.
            Ok(Err(status))
                if status.code() == Code::DeadlineExceeded && is_almost_reached(deadline) =>
            {
                Err(Error::DeadlineExceeded { detail: status.message().to_owned() })
            }
            Ok(Err(status)) if Instant::now() < deadline => Err(status.into()),
            // The server resets the stream at the deadline, and that can arrive before the timer fires.
            Ok(Err(_)) | Err(_) => {
                let is_reported = self.shared.options.observer.is_some();
                Err(self.deadline_error(connection.get(), is_reported))
            }
        }
    }

    /// Opens a stream of responses to a single request, within the time limit of a unary call. Repeats a request that the server
    /// declared unprocessed, or whose token it refused.
    pub(crate) async fn open_stream<Q, R, U>(
        &self,
        message: Q,
        invoke: impl Fn(Transport, Request<Q>) -> U,
    ) -> Result<Streaming<R>>
    where
        Q: Clone,
        R: prost::Message,
        U: Future<Output = std::result::Result<Response<tonic::Streaming<R>>, Status>>
            + Send
            + 'static,
    {
        let opening = async {
            let mut attempt = 0;
            loop {
                let generation = self.token_generation();
                let call = invoke(self.transport(), self.request(message.clone()));
                let mut stream = Streaming::new(self, call);
                attempt += 1;
                let Err(error) = stream.opened().await else { return Ok(stream) };
                self.prepare_retry(error, Policy::NonRepeatable, attempt, generation).await?;
            }
        };
        self.in_time(opening).await
    }

    /// Returns a timeout that displays why there is no connection, unless that `is_reported` to the observer.
    fn deadline_error(&self, connection: Option<&UsedConnection>, is_reported: bool) -> Error {
        let last_connect_error =
            if connection.is_some() { None } else { self.shared.transport.last_connect_error() };
        let cause = last_connect_error.map(|error| {
            format!("latest balancer error: connection error: desc = {:?}", error.text)
        });
        match cause {
            Some(cause) if !is_reported => Error::timed_out(&cause),
            cause => Error::DeadlineExceeded {
                detail: cause.unwrap_or_else(|| "context deadline exceeded".to_owned()),
            },
        }
    }

    /// Waits until an endpoint is connected, within the time limit of a unary call.
    pub async fn connected(&self) -> Result<()> {
        self.in_time(async {
            self.shared.transport.connected().await;
            Ok(())
        })
        .await
    }

    /// Returns why the latest attempt to connect failed; `None` if an endpoint is connected, or no attempt has failed yet.
    pub fn connect_error_kind(&self) -> Option<ConnectErrorKind> {
        self.shared.transport.last_connect_error().map(|error| error.kind)
    }

    /// Waits for `work` within the time limit of a unary call.
    pub(crate) async fn in_time<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(deadline) = self.call_deadline() else { return work.await };
        let outcome = tokio::time::timeout_at(deadline, work).await;
        outcome.unwrap_or_else(|_| Err(self.deadline_error(None, false)))
    }

    fn observe_all(&self, attempts: &mut Vec<(u32, ConnectionSlot, Error)>) {
        for (attempt, connection, error) in attempts.drain(..) {
            self.observe(attempt, connection.get(), &error);
        }
    }

    fn observe(&self, attempt: u32, connection: Option<&UsedConnection>, error: &Error) {
        let Some(observer) = self.shared.options.observer.as_ref().filter(|_| self.is_observed)
        else {
            return;
        };
        let target = self.lock_endpoints().first().map(Endpoint::target);
        if let Some(target) = target {
            observer(&FailedAttempt {
                target: &target,
                connection: connection.map(|connection| (*connection.addresses).clone()),
                is_secure: connection.is_some_and(|connection| connection.is_secure),
                attempt,
                error: error.grpc_text(),
            });
        }
    }
}

/// Whether endpoints without a scheme use TLS. The first endpoint decides.
fn uses_tls_without_scheme(first: Option<&Endpoint>, options: &Options) -> bool {
    match first.map(|endpoint| endpoint.scheme) {
        Some(Scheme::Tls) => true,
        Some(Scheme::None) => options.tls.is_some() && !options.tls_needs_scheme,
        Some(Scheme::Plain) | None => false,
    }
}

fn connector(options: &Options, pem: &tls::Pem, protocols: &[&str]) -> Result<Connector> {
    let settings = options.tls.clone().unwrap_or_default();
    Connector::with_pem(&settings, pem.clone(), protocols)
        .map_err(|error| Error::Tls(error.to_string()))
}

/// Whether the deadline has been reached, give or take 20 ms for the server's clock and the scheduler.
fn is_almost_reached(deadline: Instant) -> bool {
    Instant::now() + Duration::from_millis(20) >= deadline
}

async fn sleep_within(pause: Duration, deadline: Option<Instant>) -> Result<()> {
    let until = Instant::now() + pause;
    match deadline {
        Some(deadline) if deadline < until => {
            tokio::time::sleep_until(deadline).await;
            Err(Error::DeadlineExceeded { detail: "context deadline exceeded".to_owned() })
        }
        Some(_) | None => {
            tokio::time::sleep_until(until).await;
            Ok(())
        }
    }
}

/// Returns a number in 0..1 that differs between processes and attempts. That is random enough to spread the retries
/// of many clients.
fn jitter(attempt: u32) -> f64 {
    let nanos = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| since.subsec_nanos());
    f64::from(nanos.wrapping_add(attempt) % 1000) / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stream_that_is_reset_at_the_deadline_is_deadline_exceeded() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client =
            Client::connect([listener.local_addr().unwrap().to_string()], Options::default())
                .await
                .unwrap();
        let reset = |_, _| async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Err::<Response<()>, _>(Status::unavailable("stream was reset"))
        };
        for (seconds, code) in [(1, Code::DeadlineExceeded), (2, Code::Unavailable)] {
            let deadline = Some(Instant::now() + Duration::from_secs(seconds));
            let outcome = client.attempt(&(), &reset, deadline, &ConnectionSlot::default()).await;
            assert_eq!(outcome.unwrap_err().code(), code);
        }
    }
}
