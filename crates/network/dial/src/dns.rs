//! Queries to the name servers of `/etc/resolv.conf`, in the order and with the search domains that it gives.
//!
//! Each server has a resolver of its own. A single one for all of them would not keep their order, and would give up when the
//! first server is silent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::xfer::FirstAnswer as _;
use hickory_resolver::net::{DnsError, DnsHandle as _, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Query};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, Resolver, TlsConfig};
use resolv_conf::Config;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::exchange::Exchanges;
use crate::hosts;
use crate::lookup::Reason;
use crate::network::Network;

/// How long to wait for the other records of a name after the first ones have arrived. Some name servers never answer questions for
/// IPv6 addresses.
const REST_DELAY: Duration = Duration::from_millis(300);

/// Name servers that are used. Same as in Go and glibc.
const SERVERS_MAX: usize = 3;

/// The records of a name.
#[derive(Clone)]
pub(crate) struct Records {
    /// The records that arrived in time. There is at least one.
    pub(crate) early: Arc<[RData]>,
    /// The records of a type that took longer than [`REST_DELAY`]. Dropping the last clone ends that query.
    pub(crate) late: Shared<BoxFuture<'static, Vec<RData>>>,
}

/// Looks up records of one or two types. Returns those of the first name of the search list that has any.
pub(crate) async fn look_up(
    resolv_conf: &[u8],
    port: u16,
    name: &str,
    types: &[RecordType],
) -> Result<Records, Reason> {
    let (mut config, _) = Config::parse_with_errors(resolv_conf);
    config.nameservers.truncate(SERVERS_MAX);
    // Go accepts the BSD names of the option too.
    config.use_vc |= String::from_utf8_lossy(resolv_conf).lines().any(|line| {
        let mut words = line.split_whitespace();
        words.next() == Some("options") && words.any(|word| matches!(word, "usevc" | "tcp"))
    });
    let servers: Arc<[Server]> = servers(&config, port)?.into();
    let attempts = config.attempts.max(1);
    let mut failure = None;
    for name in search_list(&config, name) {
        let mut queries = JoinSet::new();
        for &kind in types {
            let (servers, name) = (Arc::clone(&servers), name.clone());
            queries.spawn(async move { ask_in_turn(&servers, attempts, &name, kind).await });
        }
        let mut records = Vec::new();
        loop {
            let answer = match records.is_empty() {
                true => next_answer(&mut queries).await,
                false => timeout(REST_DELAY, next_answer(&mut queries)).await.unwrap_or(None),
            };
            match answer {
                Some(Ok(found)) => records.extend(found),
                // Other names may still have records. As in Go, the first failure is reported if none has.
                Some(Err(reason)) => failure = failure.or(Some(reason)),
                None => break,
            }
        }
        if !records.is_empty() {
            let limit = query_timeout(&config);
            let late = async move {
                // The name has records, so a failure of the other query is no error.
                let answer = timeout(limit, next_answer(&mut queries)).await.unwrap_or(None);
                answer.and_then(Result::ok).unwrap_or_default()
            };
            return Ok(Records { early: records.into(), late: late.boxed().shared() });
        }
    }
    Err(failure.unwrap_or(Reason::NoSuchHost))
}

type Answer = Result<Vec<RData>, Reason>;

async fn next_answer(queries: &mut JoinSet<Answer>) -> Option<Answer> {
    Some(queries.join_next().await?.unwrap_or_else(|error| Err(Reason::Other(error.to_string()))))
}

fn query_timeout(config: &Config) -> Duration {
    Duration::from_secs(u64::from(config.timeout.max(1)))
}

/// Returns the names to ask for. A name that ends in a dot is complete. Any other is tried in the search domains too: first, if it
/// has fewer dots than `ndots`, and last otherwise.
fn search_list(config: &Config, name: &str) -> Vec<Name> {
    let mut domains: Vec<String> = match name.ends_with('.') {
        true => Vec::new(),
        false => config.get_last_search_or_domain().cloned().collect(),
    };
    if domains.is_empty() && !name.ends_with('.') {
        domains.extend(config.get_system_domain());
    }
    let mut names: Vec<String> =
        domains.iter().map(|domain| format!("{name}.{}", domain.trim_end_matches('.'))).collect();
    let has_enough_dots = name.matches('.').count() >= config.ndots as usize;
    names.insert(if has_enough_dots { 0 } else { names.len() }, name.to_owned());
    // A name that DNS cannot express does not exist.
    let names = names.iter().filter_map(|name| Name::from_str_relaxed(name).ok());
    names
        .map(|mut name| {
            name.set_fqdn(true);
            name
        })
        .collect()
}

/// Asks one server after the other until there is an answer. No records are an answer too.
async fn ask_in_turn(servers: &[Server], attempts: u32, name: &Name, kind: RecordType) -> Answer {
    let mut failure = None;
    for _ in 0..attempts {
        for server in servers {
            let reason = match server.ask(name, kind).await {
                Ok(found) => {
                    let records = found.into_iter().map(|record| record.data);
                    return Ok(records.filter(|data| data.record_type() == kind).collect());
                }
                Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
                Err(NetError::Timeout) => Reason::TimedOut,
                Err(NetError::Dns(DnsError::ResponseCode(_))) => Reason::ServerMisbehaving,
                Err(error) => Reason::Other(format!("name server {}: {error}", server.address)),
            };
            failure = failure.or(Some(reason));
        }
    }
    Err(failure.unwrap_or_else(|| Reason::Other("there is no usable name server".to_owned())))
}

/// A name server.
struct Server {
    address: SocketAddr,
    resolver: Resolver<Exchanges>,
    /// For names below `localhost`, which the resolver answers itself.
    pool: NameServerPool<Exchanges>,
}

impl Server {
    async fn ask(&self, name: &Name, kind: RecordType) -> Result<Vec<Record>, NetError> {
        if !hosts::is_below_localhost(&name.to_ascii()) {
            return Ok(self.resolver.lookup(name.clone(), kind).await?.answers().to_vec());
        }
        let query = Query::query(name.clone(), kind);
        let response = self.pool.lookup(query, DnsRequestOptions::default()).first_answer().await?;
        Ok(response.into_message().answers)
    }
}

fn servers(config: &Config, port: u16) -> Result<Vec<Server>, Reason> {
    let addresses = config.get_nameservers_or_local().into_iter();
    // The interface of a link-local address may be gone.
    let addresses = addresses.filter_map(|server| hosts::literal(&server.to_string()));
    let built = addresses.map(|mut address| {
        address.set_port(port);
        let mut server = match config.use_vc {
            true => NameServerConfig::tcp(address.ip()),
            false => NameServerConfig::udp_and_tcp(address.ip()),
        };
        for connection in &mut server.connections {
            connection.port = port;
        }
        let only = ResolverConfig::from_parts(None, Vec::new(), vec![server.clone()]);
        let exchanges = Exchanges(Network::to(address));
        let mut builder = Resolver::builder_with_config(only, exchanges.clone());
        let options = builder.options_mut();
        options.timeout = query_timeout(config);
        // Always, as in Go: without EDNS, a datagram is cut off after 512 bytes.
        options.edns0 = true;
        // `ask_in_turn` repeats questions, `hosts` reads the file, and answers are not kept.
        options.attempts = 0;
        options.use_hosts_file = ResolveHosts::Never;
        options.cache_size = 0;
        options.os_port_selection = true;
        let failed = |error: NetError| Reason::Other(error.to_string());
        let context = PoolContext::new(options.clone(), TlsConfig::new().map_err(failed)?);
        let pool = NameServerPool::from_config([server], Arc::new(context), exchanges);
        Ok(Server { address, resolver: builder.build().map_err(failed)?, pool })
    });
    built.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_tries_search_domains_as_resolv_conf_says() {
        let names = |text: &str, name: &str| {
            let (config, _) = Config::parse_with_errors(text.as_bytes());
            search_list(&config, name).iter().map(Name::to_string).collect::<Vec<_>>()
        };
        let pod = "search svc.cluster.local cluster.local.\noptions ndots:5\n";
        assert_eq!(
            names(pod, "m1.etcd"),
            ["m1.etcd.svc.cluster.local.", "m1.etcd.cluster.local.", "m1.etcd."]
        );
        assert_eq!(names(pod, "m1.etcd."), ["m1.etcd."]);
        let host = "domain example.com";
        assert_eq!(names(host, "m1"), ["m1.example.com.", "m1."]);
        assert_eq!(names(host, "m1.test"), ["m1.test.", "m1.test.example.com."]);
        // Docker Compose makes such names.
        assert_eq!(names(host, "app_etcd_1."), ["app_etcd_1."]);
        assert_eq!(names(host, "a..b"), [""; 0]);
    }
}
