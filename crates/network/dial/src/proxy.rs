//! HTTP proxies from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, with a fallback to a direct connection.
//!
//! `settings` decides which proxy a target has. [`Proxies::dial`] then has two routes to choose from:
//!
//! ```text
//!  preferred route ──► attempt ──────────────────────────────┬──► the first success; its route is preferred from now on
//!  other route     ··· waits for a failure or a moment ──► attempt
//! ```
//!
//! The proxy is preferred at first. The caller supplies the attempt, which must include a response of the server: a proxy may
//! accept a connection and still be of no use. An attempt sends no request that has an effect, since both may run at once.
//!
//! The first fallback is logged as a warning. If both routes fail at once, the server is probably down: the error names both, and
//! there is no warning. No text of this module contains the proxy's credentials.
//!
//! Upstream: Go's `http.ProxyFromEnvironment`, which grpc-go uses too. Differs: Go has no fallback, and its HTTP client also
//! supports `https` and `socks5` proxies.

mod route;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use locks::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

pub use route::{Route, request_tunnel};
pub use settings::basic_authorization;
use settings::{Proxy, Settings};

/// Longest time for which only the preferred route is tried: a quarter of etcdctl's dial timeout.
const HEAD_START_MAX: Duration = Duration::from_millis(500);

/// Pause before a failed direct attempt is repeated while the proxy has not responded. Same as gRPC's first backoff.
const DIRECT_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of targets for which the direct route is remembered. Far more than a cluster has URLs.
const BYPASSED_MAX: usize = 1024;

/// The protocol of a connection. It selects the variable, and how the proxy is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// HTTP/1.1 without TLS: the proxy of `HTTP_PROXY` forwards each request.
    Http,
    /// HTTP/1.1 with TLS: a tunnel through `HTTPS_PROXY`.
    Https,
    /// gRPC with or without TLS: a tunnel through `HTTPS_PROXY`.
    Grpc,
}

/// A server to connect to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Target {
    /// The protocol that the caller speaks.
    pub protocol: Protocol,
    /// A name, or an address without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_and_port(&self.host, self.port))
    }
}

fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// A failure of a proxy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{target} through the proxy of {variable}: {reason}")]
pub struct ProxyFailure {
    variable: &'static str,
    target: String,
    reason: String,
}

impl ProxyFailure {
    /// The message of the warning.
    pub const WARNING: &'static str = "failed to connect through the proxy; falling back to direct connections (list the host in NO_PROXY to skip the proxy)";

    fn new(target: &Target, reason: &str) -> Self {
        let variable = match target.protocol {
            Protocol::Http => "HTTP_PROXY",
            Protocol::Https | Protocol::Grpc => "HTTPS_PROXY",
        };
        Self { variable, target: target.to_string(), reason: reason.to_owned() }
    }
}

/// All routes to a target failed.
#[derive(Debug)]
pub struct Unreachable<E> {
    /// The error of the direct attempt.
    pub direct: E,
    /// The failure of the proxy, if the target has one.
    pub proxy: Option<ProxyFailure>,
}

impl<E: fmt::Display> fmt::Display for Unreachable<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.proxy {
            None => write!(f, "{}", self.direct),
            Some(proxy) => write!(f, "{} ({proxy})", self.direct),
        }
    }
}

static WARNING_HOOK: OnceLock<fn(&ProxyFailure)> = OnceLock::new();

/// Sends the warning about a proxy to `hook` instead of `tracing`. Only the first call has an effect.
pub fn on_proxy_warning(hook: fn(&ProxyFailure)) {
    WARNING_HOOK.get_or_init(|| hook);
}

/// The proxy settings, and the routes that have worked. Clones share both.
#[derive(Debug, Clone)]
pub struct Proxies {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    settings: Settings,
    /// Targets for which the direct route is preferred. Locked for a single operation on the set.
    bypassed: Mutex<HashSet<Target>>,
    has_warned: AtomicBool,
}

impl Proxies {
    /// Returns the proxies of this process. The environment is read once.
    #[must_use]
    pub fn from_environment() -> Self {
        static PROCESS: LazyLock<Proxies> =
            LazyLock::new(|| Proxies::from_variables(|name| std::env::var(name).ok()));
        PROCESS.clone()
    }

    /// Reads the settings from a function that returns the value of a variable.
    #[must_use]
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let settings = Settings::new(variable);
        let (bypassed, has_warned) = Default::default();
        Self { shared: Arc::new(Shared { settings, bypassed, has_warned }) }
    }

    /// Runs `attempt` on the routes to a target, and returns the first success. The second route starts after a quarter of
    /// `dial_timeout` at the latest. `attempt` must limit its own duration.
    ///
    /// # Errors
    /// All routes failed.
    pub async fn dial<T, E, F>(
        &self,
        target: Target,
        dial_timeout: Duration,
        attempt: impl Fn(Route) -> F,
    ) -> Result<T, Unreachable<E>>
    where
        E: fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        let proxy = match self.shared.settings.proxy_for(&target) {
            // Boxed, so that callers without a proxy do not carry two attempts in their futures.
            Some(Ok(proxy)) => {
                return Box::pin(self.race(target, proxy, dial_timeout, attempt)).await;
            }
            Some(Err(reason)) => {
                Some(ProxyFailure::new(&target, reason)).inspect(|failure| self.warn(failure))
            }
            None => None,
        };
        attempt(Route::only(target)).await.map_err(|direct| Unreachable { direct, proxy })
    }

    async fn race<T, E, F>(
        &self,
        target: Target,
        proxy: Arc<Proxy>,
        dial_timeout: Duration,
        attempt: impl Fn(Route) -> F,
    ) -> Result<T, Unreachable<E>>
    where
        E: fmt::Display,
        F: Future<Output = Result<T, E>>,
    {
        let head_start = match dial_timeout.is_zero() {
            true => HEAD_START_MAX,
            false => HEAD_START_MAX.min(dial_timeout / 4),
        };
        let prefers_direct = self.bypassed().contains(&target);
        let direct_failed = Notify::new();
        let (proxy_failed, mut proxy_failure) = watch::channel(None);
        let through_proxy = async {
            if prefers_direct {
                // Either outcome starts this attempt.
                let _ = timeout(head_start, direct_failed.notified()).await;
            }
            let reason = match attempt(Route::proxied(target.clone(), proxy, self.clone())).await {
                Ok(connection) => return connection,
                Err(error) => error.to_string(),
            };
            let failure = ProxyFailure::new(&target, &reason);
            proxy_failed.send_replace(Some(failure.clone()));
            // Behind a firewall the direct attempt hangs, and the caller may give up before it gets an error.
            sleep(head_start).await;
            self.warn(&failure);
            std::future::pending().await
        };
        let directly = async {
            if !prefers_direct {
                failure_within(head_start, &mut proxy_failure).await;
            }
            loop {
                let direct = match attempt(Route::fallback(target.clone())).await {
                    Ok(connection) => return Ok(connection),
                    Err(error) => error,
                };
                direct_failed.notify_one();
                // A proxy that hangs must not delay the connection to a server that is just starting.
                let proxy = failure_within(DIRECT_RETRY_PAUSE, &mut proxy_failure).await;
                if proxy.is_some() {
                    return Err(Unreachable { direct, proxy });
                }
            }
        };
        tokio::select! {
            biased;
            connection = through_proxy => {
                self.bypassed().remove(&target);
                Ok(connection)
            }
            outcome = directly => {
                if outcome.is_ok() {
                    let reason = proxy_failed.borrow().as_ref().map(|failure| failure.reason.clone());
                    let silent = || format!("no response within {head_start:?}");
                    self.bypass(&target, &reason.unwrap_or_else(silent));
                }
                outcome
            }
        }
    }

    /// Reports a failure that the proxy may have caused: the next connection prefers the direct route. Returns false, and does
    /// nothing, if the target has no proxy.
    #[must_use]
    pub fn report_failure(&self, target: &Target, reason: &str) -> bool {
        let has_proxy = matches!(self.shared.settings.proxy_for(target), Some(Ok(_)));
        if has_proxy {
            self.bypass(target, reason);
        }
        has_proxy
    }

    /// Prefers the direct route to a target from now on.
    fn bypass(&self, target: &Target, reason: &str) {
        self.warn(&ProxyFailure::new(target, reason));
        let mut bypassed = self.bypassed();
        if bypassed.len() >= BYPASSED_MAX {
            bypassed.clear();
        }
        bypassed.insert(target.clone());
    }

    /// Logs a failure of the proxy if it is the first.
    fn warn(&self, failure: &ProxyFailure) {
        // The flag guards no other data.
        if !self.shared.has_warned.swap(true, Ordering::Relaxed) {
            match WARNING_HOOK.get() {
                Some(hook) => hook(failure),
                None => tracing::warn!(error = %failure, "{}", ProxyFailure::WARNING),
            }
        }
    }

    fn bypassed(&self) -> MutexGuard<'_, HashSet<Target>> {
        self.shared.bypassed.lock()
    }
}

/// Waits at most `limit` for the attempt through the proxy to fail.
async fn failure_within(
    limit: Duration,
    failure: &mut watch::Receiver<Option<ProxyFailure>>,
) -> Option<ProxyFailure> {
    timeout(limit, failure.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
}
