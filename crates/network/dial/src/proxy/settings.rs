//! The proxy variables, and the rule that selects a proxy for a target.
//!
//! Upstream: `golang.org/x/net/http/httpproxy`.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use address::percent;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Protocol, Target};

/// A proxy, or why the value of its variable cannot be used. The reason never quotes the value, which may hold a password.
pub(super) type Parsed = Result<Arc<Proxy>, &'static str>;

#[derive(Debug)]
pub(super) struct Settings {
    http: Option<Parsed>,
    https: Option<Parsed>,
    exceptions: Vec<Exception>,
    /// The flag that names the proxy, if the variables do not.
    pub(super) flag: Option<&'static str>,
}

impl Settings {
    pub(super) fn new(variable: impl Fn(&str) -> Option<String>) -> Self {
        let set = |name: &str| variable(name).filter(|value| !value.is_empty());
        let either = |name: &str| set(name).or_else(|| set(&name.to_ascii_lowercase()));
        let http = either("HTTP_PROXY").map(|url| match set("REQUEST_METHOD") {
            // A web server sets the variable from the `Proxy` header of a request.
            Some(_) => Err("the variable is not trusted in a CGI environment"),
            None => Proxy::parse(&url),
        });
        let https = either("HTTPS_PROXY").map(|url| Proxy::parse(&url));
        let list = either("NO_PROXY").unwrap_or_default().to_ascii_lowercase();
        let exceptions = list.split(',').filter_map(Exception::parse).collect();
        Self { http, https, exceptions, flag: None }
    }

    pub(super) fn from_flag(flag: &'static str, url: &str) -> Result<Self, &'static str> {
        let proxy = Some(Ok(Proxy::parse(url)?));
        Ok(Self { http: proxy.clone(), https: proxy, exceptions: Vec::new(), flag: Some(flag) })
    }

    /// Returns the proxy of a target; `None` if it is reached directly.
    pub(super) fn proxy_for(&self, target: &Target) -> Option<Parsed> {
        let proxy = match target.protocol {
            Protocol::Http => self.http.as_ref(),
            Protocol::Https | Protocol::Grpc => self.https.as_ref(),
        }?;
        // Hosts from SRV records end with a dot.
        let host = target.host.trim_end_matches('.').to_ascii_lowercase();
        let without_zone = host.split('%').next().unwrap_or_default();
        let address = without_zone.parse().ok().map(|address: IpAddr| address.to_canonical());
        let is_local =
            host.is_empty() || host == "localhost" || address.is_some_and(|ip| ip.is_loopback());
        let is_excepted =
            self.exceptions.iter().any(|exception| exception.matches(&host, address, target.port));
        if (is_local && self.flag.is_none()) || is_excepted {
            return None;
        }
        // Such a host would break the request line.
        if !host.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Some(Err("the host is not valid in a URL"));
        }
        Some(proxy.clone())
    }
}

/// An HTTP proxy.
pub(super) struct Proxy {
    pub(super) host: String,
    pub(super) port: u16,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<String>,
}

impl fmt::Debug for Proxy {
    /// Omits the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&super::host_and_port(&self.host, self.port))
    }
}

impl Proxy {
    /// Parses `[http://][user[:password]@]host[:port][/]`.
    fn parse(url: &str) -> Parsed {
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("http", url.trim()));
        if !scheme.eq_ignore_ascii_case("http") {
            return Err("only http:// proxies are supported");
        }
        // The credentials go first, so that a slash in a password cannot turn a part of them into the host.
        let (login, rest) = rest.rsplit_once('@').map_or((None, rest), |(l, r)| (Some(l), r));
        let (host, port) = split_port(rest.split('/').next().unwrap_or_default())
            .filter(|(host, _)| !host.is_empty() && !host.contains(' '))
            .ok_or("the value is not a valid URL")?;
        let authorization = login.map(basic_authorization);
        Ok(Arc::new(Self { host: host.to_owned(), port: port.unwrap_or(80), authorization }))
    }
}

/// Splits an optional port from a host, and removes brackets. Returns `None` if the port is invalid.
fn split_port(text: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, port),
        Some(_) | None => (text, ""),
    };
    let port = if port.is_empty() { None } else { Some(port.parse().ok()?) };
    Some((host.trim_start_matches('[').trim_end_matches(']'), port))
}

/// Converts the `user[:password]` of a URL to the value of an `Authorization` or `Proxy-Authorization` header.
#[must_use]
pub fn basic_authorization(login: &str) -> String {
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let login = [user, password].map(|part| percent::decode_lenient(part.as_bytes())).join(&b':');
    format!("Basic {}", STANDARD.encode(login))
}

/// An entry of `NO_PROXY`.
#[derive(Debug)]
enum Exception {
    All,
    /// A single address is a network with a prefix of full length.
    Network {
        address: IpAddr,
        prefix_bits: u32,
        port: Option<u16>,
    },
    /// `suffix` begins with a dot. `example.com` includes that host itself, `.example.com` and `*.example.com` do not.
    Domain {
        suffix: String,
        includes_itself: bool,
        port: Option<u16>,
    },
}

impl Exception {
    /// Returns `None` for an entry that matches no host.
    fn parse(entry: &str) -> Option<Self> {
        let entry = entry.trim();
        if entry == "*" {
            return Some(Self::All);
        }
        if let Some((address, bits)) = entry.split_once('/') {
            let (address, prefix_bits) = (address.parse().ok()?, bits.parse().ok()?);
            let network = Self::Network { address, prefix_bits, port: None };
            return (prefix_bits <= bits_of(address).1).then_some(network);
        }
        let (host, port) = split_port(entry).filter(|(host, _)| !host.is_empty())?;
        if let Ok(address) = host.parse::<IpAddr>() {
            let address = address.to_canonical();
            return Some(Self::Network { address, prefix_bits: bits_of(address).1, port });
        }
        let below = host.strip_prefix("*.").or_else(|| host.strip_prefix('.'));
        let suffix = format!(".{}", below.unwrap_or(host).trim_end_matches('.'));
        Some(Self::Domain { suffix, includes_itself: below.is_none(), port })
    }

    /// `ip` is the host if that is an address. Names are not resolved.
    fn matches(&self, host: &str, ip: Option<IpAddr>, target_port: u16) -> bool {
        let has_port = |port: &Option<u16>| port.is_none_or(|port| port == target_port);
        match (self, ip) {
            (Self::All, _) => true,
            (Self::Network { address, prefix_bits, port }, Some(ip)) => {
                let ((network, width), (bits, _)) = (bits_of(*address), bits_of(ip));
                let difference = (network ^ bits).checked_shr(width - prefix_bits).unwrap_or(0);
                address.is_ipv4() == ip.is_ipv4() && difference == 0 && has_port(port)
            }
            (Self::Domain { suffix, includes_itself, port }, None) => {
                let is_itself = *includes_itself && suffix.strip_prefix('.') == Some(host);
                (is_itself || host.ends_with(suffix)) && has_port(port)
            }
            (Self::Network { .. }, None) | (Self::Domain { .. }, Some(_)) => false,
        }
    }
}

/// Returns an address as a number, and its width in bits.
fn bits_of(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (address.to_bits().into(), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}
