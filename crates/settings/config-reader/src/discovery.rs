//! The flags for discovery of the other members.

use std::time::Duration;

use config::version::Version;

use super::go_fields::DISCOVERY_SERVER_NAME;
use super::lookup::Lookup;

/// How the other members are found.
#[derive(Debug, Clone)]
pub enum Discovery {
    /// By SRV records.
    Dns {
        /// The domain.
        domain: String,
        /// The suffix of the service names; empty means none.
        service: String,
    },
    /// By a registry.
    Registry(Box<Registry>),
    /// By a service that speaks the v2 keys API.
    Keys(V2Discovery),
}

/// Settings of v2 discovery: a service that speaks the v2 keys API.
#[derive(Clone)]
pub struct V2Discovery {
    /// URL of the cluster's directory there, as given. It is also the cluster's token.
    pub url: String,
    /// The HTTP proxy for requests to the service; empty means none.
    pub proxy: String,
    /// Whether to run a v2 proxy if the cluster is full.
    pub falls_back_to_proxy: bool,
    /// Whether v2 discovery is deprecated in the emulated version.
    pub is_deprecated: bool,
}

impl std::fmt::Debug for V2Discovery {
    /// Leaves passwords out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeysService")
            .field("url", &logging::without_passwords(&self.url))
            .field("proxy", &logging::without_passwords(&self.proxy))
            .field("falls_back_to_proxy", &self.falls_back_to_proxy)
            .field("is_deprecated", &self.is_deprecated)
            .finish()
    }
}

/// Settings of v3 discovery: a registry in another etcd.
#[derive(Clone)]
pub struct Registry {
    /// The discovery token, which names the cluster in the registry.
    pub token: String,
    /// Endpoints of the other etcd.
    pub endpoints: Vec<String>,
    /// Time limit of connecting.
    pub dial_timeout: Duration,
    /// Time limit of a request.
    pub request_timeout: Duration,
    /// Idle time after which a connection is probed.
    pub keepalive_time: Duration,
    /// How long a probe may go unanswered.
    pub keepalive_timeout: Duration,
    /// TLS settings; `None` for plain connections.
    pub tls: Option<tls::Settings>,
    /// Name and password.
    pub user: Option<(String, String)>,
}

impl std::fmt::Debug for Registry {
    /// Leaves the password out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry")
            .field("token", &self.token)
            .field("endpoints", &self.endpoints)
            .field("user", &self.user.as_ref().map(|(name, _)| name))
            .finish_non_exhaustive()
    }
}

/// Error if settings of v2 and v3 discovery are mixed.
const MIXED_VERSIONS: &str = "both v2 discovery settings (discovery, discovery-proxy) and v3 discovery settings \
    (discovery-token, discovery-endpoints, discovery-cert, discovery-key, discovery-cacert, \
    discovery-user, discovery-password) are set";
/// Flags that count as settings of v3 discovery.
const V3_FLAGS: &[&str] = &[
    "discovery-token",
    "discovery-endpoints",
    "discovery-cert",
    "discovery-key",
    "discovery-cacert",
    "discovery-user",
    "discovery-password",
];

/// etcd's error for more than one way to find the members. The text depends on the version.
fn conflict(version: Version) -> String {
    let ways = match (version.has_v2_discovery(), version.has_v3_discovery()) {
        (_, false) => "\"initial-cluster\", \"discovery\" or \"discovery-srv\"",
        (true, true) => {
            "\"initial-cluster\", \"discovery\", \"discovery-endpoints\" or \"discovery-srv\""
        }
        (false, true) => "\"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
    };
    format!("multiple discovery or bootstrap flags are set. Choose one of {ways}")
}

/// Reads the flags. Returns `None` if `--initial-cluster` names the members.
///
/// # Errors
/// etcd's texts.
pub(crate) fn build(
    get: &Lookup<'_>,
    version: Option<Version>,
) -> Result<Option<Discovery>, String> {
    // In etcd, an empty list on the command line has one empty endpoint.
    if get.is_given("discovery-endpoints") && get.text("discovery-endpoints").is_empty() {
        return Err(match get.text("discovery-token").is_empty() {
            true => "both --discovery-token and --discovery-endpoints must be set",
            false => "--discovery-endpoints must not contain empty endpoints",
        }
        .to_owned());
    }
    let version = version.unwrap_or(config::version::NEW_CLUSTER);
    let url = get.text("discovery");
    let proxy = get.text("discovery-proxy");
    let falls_back_to_proxy = get.text("discovery-fallback") == "proxy";
    if falls_back_to_proxy && get.is_given("discovery-fallback") && !version.has_v2() {
        return Err(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\""
                .to_owned(),
        );
    }
    let domain = get.text("discovery-srv");
    let token = get.text("discovery-token");
    let endpoints = get.text("discovery-endpoints");
    let endpoints: Vec<String> = match endpoints.is_empty() {
        true => Vec::new(),
        false => endpoints.split(',').map(|item| item.trim().to_owned()).collect(),
    };
    let is_static = get.is_given("initial-cluster") && !get.text("initial-cluster").is_empty();
    let ways = [is_static, !url.is_empty(), !domain.is_empty(), !endpoints.is_empty()];
    if ways.iter().filter(|is_set| **is_set).count() > 1 {
        return Err(conflict(version));
    }
    if !proxy.is_empty() && V3_FLAGS.iter().any(|name| !get.text(name).is_empty()) {
        return Err(MIXED_VERSIONS.to_owned());
    }
    if token.is_empty() != endpoints.is_empty() {
        return Err("both --discovery-token and --discovery-endpoints must be set".to_owned());
    }
    if endpoints.iter().any(String::is_empty) {
        return Err("--discovery-endpoints must not contain empty endpoints".to_owned());
    }
    if !url.is_empty() {
        let is_deprecated = !version.has_v2();
        let falls_back_to_proxy = falls_back_to_proxy && !is_deprecated;
        let service = V2Discovery { url, proxy, falls_back_to_proxy, is_deprecated };
        return Ok(Some(Discovery::Keys(service)));
    }
    if !domain.is_empty() {
        return Ok(Some(Discovery::Dns { domain, service: get.text("discovery-srv-name") }));
    }
    if endpoints.is_empty() {
        return Ok(None);
    }
    let (user, password) = match get.text("discovery-user") {
        user if user.is_empty() => (None, get.text("discovery-password")),
        user => match (user.split_once(':'), get.text("discovery-password")) {
            (_, password) if !password.is_empty() => (Some(user), password),
            (Some((name, password)), _) => (Some(name.to_owned()), password.to_owned()),
            (None, _) => {
                return Err(
                    "--discovery-user needs a password: user:password, or --discovery-password"
                        .to_owned(),
                );
            }
        },
    };
    let path = |name: &str| Some(get.text(name)).filter(|path| !path.is_empty()).map(Into::into);
    let pair = tls::Pair::of(&get.text("discovery-cert"), &get.text("discovery-key"))
        .map_err(|error| error.to_string())?;
    let trusted_ca = path("discovery-cacert");
    let skip_server_check = get.boolean("discovery-insecure-skip-tls-verify")?;
    let server_name = get.optional(DISCOVERY_SERVER_NAME);
    let is_secure = !get.boolean("discovery-insecure-transport")?
        || pair.is_some()
        || trusted_ca.is_some()
        || server_name.is_some();
    Ok(Some(Discovery::Registry(Box::new(Registry {
        token,
        endpoints,
        dial_timeout: get.duration("discovery-dial-timeout")?,
        request_timeout: get.duration("discovery-request-timeout")?,
        keepalive_time: get.duration("discovery-keepalive-time")?,
        keepalive_timeout: get.duration("discovery-keepalive-timeout")?,
        tls: is_secure.then(|| tls::Settings {
            pair,
            trusted_ca,
            skip_server_check,
            server_name,
            ..tls::Settings::default()
        }),
        user: user.map(|name| (name, password)),
    }))))
}
