//! HTTP proxies from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, or from a flag.
//!
//! Each [`Target`] has one [`Route`]: through the proxy that `settings` selects, or direct if there is none. If the proxy fails, or its
//! variable cannot be used, the connection fails with [`DialError::Proxy`]. No text of this module contains the proxy's credentials.
//!
//! `hyper-util` does not fit here. Its `NO_PROXY` has curl's rules, without ports and `*.example.com`. Its tunnel discards the bytes
//! that arrive together with the proxy's response, such as the first frame of a gRPC server.
//!
//! Upstream: Go's `http.ProxyFromEnvironment`, which grpc-go uses too. Differs: Go ignores a variable that does not parse, and its HTTP
//! client also supports `https` and `socks5` proxies.

mod route;
mod settings;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, LazyLock};

pub use route::Route;
use settings::Settings;
pub use settings::basic_authorization;

use crate::DialError;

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

impl Target {
    /// Returns the error for a failure of this target's proxy. `flag` has named the proxy, if no variable has.
    fn proxy_error(&self, flag: Option<&'static str>, reason: String) -> DialError {
        let variable = flag.unwrap_or(match self.protocol {
            Protocol::Http => "HTTP_PROXY",
            Protocol::Https | Protocol::Grpc => "HTTPS_PROXY",
        });
        DialError::Proxy { variable, target: self.to_string(), reason }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_and_port(&self.host, self.port))
    }
}

fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The proxy settings. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Proxies {
    settings: Arc<Settings>,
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
        Self { settings: Arc::new(Settings::new(variable)) }
    }

    /// Uses the proxy that a flag names for every target, even for this machine.
    ///
    /// # Errors
    /// The URL cannot be used. The reason does not quote it.
    pub fn from_flag(flag: &'static str, url: &str) -> Result<Self, &'static str> {
        Ok(Self { settings: Arc::new(Settings::from_flag(flag, url)?) })
    }

    /// Returns the route to a target.
    ///
    /// # Errors
    /// The target needs a proxy, and the value of its variable cannot be used.
    pub fn route(&self, target: Target) -> Result<Route, DialError> {
        let flag = self.settings.flag;
        match self.settings.proxy_for(&target).transpose() {
            Ok(proxy) => Ok(Route { target, proxy, flag }),
            Err(reason) => Err(target.proxy_error(flag, reason.to_owned())),
        }
    }
}
