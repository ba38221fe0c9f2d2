//! Finds a cluster's endpoints by the SRV records of a domain: `_etcd-client-ssl[-NAME]._tcp.DOMAIN` for endpoints with TLS,
//! `_etcd-client[-NAME]._tcp.DOMAIN` for those without.
//!
//! Upstream: `GetClient` in `client/pkg/srv/srv.go` (3.6).

use std::fmt::Display;

use dial::Service;

/// An endpoint that a record names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveredEndpoint {
    /// Whether it has TLS.
    pub is_secure: bool,
    /// Name of the host. It keeps the dot at its end, so that no search domain is appended to it.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Hosts with the lowest value are used first.
    pub priority: u16,
    /// Share of connections within the priority.
    pub weight: u16,
}

impl DiscoveredEndpoint {
    /// The endpoint in the form of `--endpoints`.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.is_secure { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.host, self.port)
    }
}

/// Looks the endpoints up. `suffix` is the end of the service names; empty means none.
///
/// # Errors
/// Both lookups fail; the text says why.
pub async fn find_endpoints(domain: &str, suffix: &str) -> Result<Vec<DiscoveredEndpoint>, String> {
    find_endpoints_with(async |name: &str| dial::services(name).await, domain, suffix).await
}

/// Like [`find_endpoints`], with a function that looks up the records of a name.
///
/// # Errors
/// Both lookups fail; the text says why.
pub async fn find_endpoints_with<E: Display>(
    look_up: impl AsyncFn(&str) -> Result<Vec<Service>, E>,
    domain: &str,
    suffix: &str,
) -> Result<Vec<DiscoveredEndpoint>, String> {
    let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
    let secured = look_up(&format!("_etcd-client-ssl{suffix}._tcp.{domain}")).await;
    let plain = look_up(&format!("_etcd-client{suffix}._tcp.{domain}")).await;
    if let (Err(secured), Err(plain)) = (&secured, &plain) {
        return Err(format!("dns lookup errors: {secured} and {plain}"));
    }
    let endpoint = |is_secure: bool, record: Service| DiscoveredEndpoint {
        is_secure,
        host: record.target,
        port: record.port,
        priority: record.priority,
        weight: record.weight,
    };
    let secured = secured.unwrap_or_default().into_iter().map(|record| endpoint(true, record));
    let plain = plain.unwrap_or_default().into_iter().map(|record| endpoint(false, record));
    Ok(secured.chain(plain).collect())
}
