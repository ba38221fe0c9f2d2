//! Takes the place of `resolver` without the feature `dns`, and on macOS and Windows, where `/etc/resolv.conf` does not have the
//! system's rules. The C library resolves host names, on tokio's blocking threads.

use std::net::IpAddr;

use crate::lookup::{Addresses, LookupError, Reason, Service};

pub(crate) struct Resolver;

pub(crate) static SYSTEM: Resolver = Resolver;

impl Resolver {
    pub(crate) async fn look_up(&self, host: &str) -> Result<Addresses, LookupError> {
        let reason = match tokio::net::lookup_host((host, 0)).await.map(Vec::from_iter) {
            Ok(found) if found.is_empty() => Reason::NoSuchHost,
            Ok(found) => return Ok(Addresses::complete(found)),
            Err(error) => Reason::Other(error.to_string()),
        };
        Err(LookupError::new(host, reason))
    }

    pub(crate) async fn services(&self, name: &str) -> Result<Vec<Service>, LookupError> {
        Err(needs_dns(name))
    }

    pub(crate) async fn names(&self, address: IpAddr) -> Result<Vec<String>, LookupError> {
        Err(needs_dns(&address.to_string()))
    }
}

fn needs_dns(name: &str) -> LookupError {
    LookupError::new(name, Reason::Other("this needs Linux and the Cargo feature dns".to_owned()))
}
