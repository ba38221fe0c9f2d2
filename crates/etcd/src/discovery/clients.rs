//! Finds a cluster's endpoints for the gateway and the gRPC proxy, by SRV records (`client::find_endpoints`).
//!
//! An attacker who can forge DNS answers controls these records. So, without `--insecure-discovery`, only endpoints with TLS
//! that accept a connection are used. Certificates are not checked here but by the program that speaks TLS with the members:
//! the proxy, or the gateway's clients. etcd reads `--trusted-ca-file` at this point, but does not check certificates with it
//! either.
//!
//! Upstream: `server/etcdmain/util.go`, `client/pkg/srv/srv.go`, `client/pkg/transport/tls.go` (3.6.16).

use std::time::Duration;

use client::DiscoveredEndpoint;
use proxy::gateway::Target;

use super::dns::{Dns, SystemResolver};

/// How long an endpoint may take to accept a connection.
const DIAL_LIMIT: Duration = Duration::from_secs(5);

/// Which endpoints to look for.
#[derive(Debug, Clone)]
pub struct Search {
    /// The domain.
    pub domain: String,
    /// The suffix of the service names; empty means none.
    pub service: String,
    /// Whether to accept endpoints without TLS, and those that cannot be reached now.
    pub takes_insecure: bool,
}

/// An endpoint that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Whether it has TLS.
    pub is_secure: bool,
    /// Its address, with the priority and weight of its record.
    pub target: Target,
}

impl Endpoint {
    /// The endpoint in the form of `--endpoints`.
    #[must_use]
    pub fn url(&self) -> String {
        let scheme = if self.is_secure { "https" } else { "http" };
        format!("{scheme}://{}", self.target.address())
    }
}

/// Finds the endpoints that may be used; there may be none.
///
/// # Errors
/// Both lookups fail; the text says why.
pub async fn find(search: &Search) -> Result<Vec<Endpoint>, String> {
    let found = look_up(&SystemResolver, search).await?;
    log("discovered cluster from SRV", search, &found);
    if search.takes_insecure {
        return Ok(found);
    }
    log("validating discovered SRV endpoints", search, &found);
    let (validated, refusals) = validate(found).await;
    if refusals.is_empty() {
        log("using validated discovered SRV endpoints", search, &validated);
    } else {
        tracing::warn!(
            srv_server = search.domain,
            endpoints = ?urls(&validated),
            error = refusals.join(","),
            "failed to validate discovered endpoints"
        );
    }
    Ok(validated)
}

fn log(message: &str, search: &Search, endpoints: &[Endpoint]) {
    tracing::info!(srv_server = search.domain, endpoints = ?urls(endpoints), "{message}");
}

fn urls(endpoints: &[Endpoint]) -> Vec<String> {
    endpoints.iter().map(Endpoint::url).collect()
}

async fn look_up(dns: &impl Dns, search: &Search) -> Result<Vec<Endpoint>, String> {
    let look_up = async |name: &str| dns.records(name).await;
    let found = client::find_endpoints_with(look_up, &search.domain, &search.service).await?;
    let endpoint = |DiscoveredEndpoint { is_secure, host, port, priority, weight }| Endpoint {
        is_secure,
        target: Target { host, port, priority, weight },
    };
    Ok(found.into_iter().map(endpoint).collect())
}

/// Returns the endpoints that have TLS and accept a connection, and the errors of the others.
async fn validate(found: Vec<Endpoint>) -> (Vec<Endpoint>, Vec<String>) {
    let (mut validated, mut refusals) = (Vec::new(), Vec::new());
    for endpoint in found {
        let url = endpoint.url();
        if !endpoint.is_secure {
            refusals.push(format!("{url:?} is insecure"));
            continue;
        }
        let Target { host, port, .. } = &endpoint.target;
        match dial::connect(host, *port, DIAL_LIMIT).await {
            Ok(_) => validated.push(endpoint),
            Err(error) => refusals.push(format!("{url:?} failed to dial ({error})")),
        }
    }
    (validated, refusals)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use dial::Service;
    use tokio::net::TcpListener;

    use super::*;

    /// Records by name; looking up an address fails.
    struct Table(Vec<(&'static str, Vec<Service>)>);

    impl Dns for Table {
        async fn records(&self, name: &str) -> Result<Vec<Service>, String> {
            let found = self.0.iter().find(|(known, _)| *known == name);
            found
                .map(|(_, records)| records.clone())
                .ok_or_else(|| format!("lookup {name}: no such host"))
        }

        async fn address(&self, host: &str, _: u16) -> Result<SocketAddr, String> {
            Err(format!("lookup {host}: no such host"))
        }
    }

    fn record(target: &str, port: u16, priority: u16, weight: u16) -> Service {
        Service { target: target.to_owned(), port, priority, weight }
    }

    fn search(service: &str) -> Search {
        let service = service.to_owned();
        Search { domain: "example.com".to_owned(), service, takes_insecure: false }
    }

    #[tokio::test]
    async fn discovery_srv_finds_endpoints_with_and_without_tls() {
        let dns = Table(vec![
            ("_etcd-client-ssl-west._tcp.example.com", vec![record("n1.example.", 1, 2, 3)]),
            ("_etcd-client-west._tcp.example.com", vec![record("n2.example.", 4, 5, 6)]),
        ]);
        let found = look_up(&dns, &search("west")).await.unwrap();
        assert_eq!(urls(&found), ["https://n1.example.:1", "http://n2.example.:4"]);
        assert_eq!((found[1].target.priority, found[1].target.weight), (5, 6));
        assert_eq!(
            look_up(&dns, &search("")).await.unwrap_err(),
            "dns lookup errors: lookup _etcd-client-ssl._tcp.example.com: no such host and \
             lookup _etcd-client._tcp.example.com: no such host"
        );
    }

    #[tokio::test]
    async fn cve_2020_15136_only_reachable_endpoints_with_tls_are_used() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let endpoint = |is_secure: bool, port: u16| Endpoint {
            is_secure,
            target: Target { host: "127.0.0.1".to_owned(), port, priority: 0, weight: 0 },
        };
        // Connecting to port 0 always fails.
        let found = vec![endpoint(true, port), endpoint(false, port), endpoint(true, 0)];
        let (validated, refusals) = validate(found).await;
        assert_eq!(validated, [endpoint(true, port)]);
        assert_eq!(refusals[0], format!("\"http://127.0.0.1:{port}\" is insecure"));
        assert!(
            refusals[1].starts_with("\"https://127.0.0.1:0\" failed to dial ("),
            "{refusals:?}"
        );
    }
}
