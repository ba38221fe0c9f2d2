//! The lookups and their results, with either resolver.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::{BoxFuture, FutureExt as _};

use crate::resolver::{Resolver, SYSTEM};

/// Why a lookup failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("lookup {name}: {reason}")]
pub struct LookupError {
    name: String,
    reason: Reason,
}

impl LookupError {
    pub(crate) fn new(name: &str, reason: Reason) -> Self {
        Self { name: name.to_owned(), reason }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reason {
    #[error("no such host")]
    NoSuchHost,
    #[error("i/o timeout")]
    TimedOut,
    #[error("server misbehaving")]
    #[cfg(all(feature = "dns", target_os = "linux"))]
    ServerMisbehaving,
    #[error("{0}")]
    Other(String),
}

/// An SRV record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Name of the host, which ends in a dot.
    pub target: String,
    /// TCP port.
    pub port: u16,
    /// Hosts with the lowest value are used first.
    pub priority: u16,
    /// Share of connections within the priority.
    pub weight: u16,
}

/// The addresses of a host, without a port.
pub(crate) struct Addresses {
    /// There is at least one.
    pub(crate) early: Vec<SocketAddr>,
    /// The addresses of the other family, if the name server is slow to send them.
    pub(crate) late: BoxFuture<'static, Vec<SocketAddr>>,
}

impl Addresses {
    pub(crate) fn complete(early: Vec<SocketAddr>) -> Self {
        Self { early, late: async { Vec::new() }.boxed() }
    }
}

/// Returns the addresses of a host, which may itself be an address. There is at least one. IPv4 addresses come first, so that the first
/// is the address that Go's `ResolveTCPAddr` returns.
///
/// # Errors
/// The name has no address, or no name server answers.
pub async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, LookupError> {
    SYSTEM.resolve(host, port).await
}

/// Returns the SRV records of a name, those with the lowest priority value first. There is at least one.
///
/// # Errors
/// The name has no SRV records, or no name server answers.
pub async fn services(name: &str) -> Result<Vec<Service>, LookupError> {
    SYSTEM.services(name).await
}

/// Returns the names of an address. There is at least one.
///
/// # Errors
/// The address has no name, or no name server answers.
pub async fn names(address: IpAddr) -> Result<Vec<String>, LookupError> {
    SYSTEM.names(address).await
}

impl Resolver {
    pub(crate) async fn resolve(
        &self,
        host: &str,
        port: u16,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        let Addresses { early: mut found, late } = self.look_up(host).await?;
        // Callers take the first address, so the order of the answers must not decide its family.
        if found.iter().all(SocketAddr::is_ipv6) {
            found.extend(late.await);
        }
        found.sort_by_key(SocketAddr::is_ipv6);
        found.iter_mut().for_each(|address| address.set_port(port));
        Ok(found)
    }
}
