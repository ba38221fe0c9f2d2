//! Outgoing TCP connections and name lookups of all programs.
//!
//! ```text
//!  connect ──► resolve ──► addresses, IPv6 and IPv4 in turn ──► an attempt for each, begun one after the other ──► first success
//!                 │
//!                 └─ literal address ─► /etc/hosts ─► DNS, as /etc/resolv.conf says ─► loopback for *.localhost
//! ```
//!
//! - [`connect()`] tries the next address as soon as one fails, or is silent for a moment. So an address that does not answer
//!   delays a connection, but does not prevent it.
//! - [`Proxies`] adds the HTTP proxies of the environment, for callers that speak HTTP or gRPC.
//! - No lookup blocks a thread of the caller. Lookups run on a thread of their own (`dns`), which the end of the process does
//!   not wait for.
//! - `/etc/hosts` and `/etc/resolv.conf` are read for each lookup, so that a change counts at once.
//! - Lookups of one name at the same time share their queries. Nothing else is remembered: an answer is never older than the
//!   lookup.
//! - A lookup can only fail with the reasons in [`LookupError`], and a connection with those in [`DialError`]. The texts are
//!   Go's, which operators search for.
//!
//! Upstream: Go's `net` package (`dial.go`, `dnsclient_unix.go`). Differs: Go tries the addresses of one family strictly one
//! after the other, and waits for the answers about both families before it connects.

mod connect;
#[cfg(all(feature = "dns", target_os = "linux"))]
mod dns;
#[cfg(all(feature = "dns", target_os = "linux"))]
mod exchange;
#[cfg(all(feature = "dns", target_os = "linux"))]
mod hosts;
mod lookup;
#[cfg(all(feature = "dns", target_os = "linux"))]
mod network;
mod proxy;
#[cfg_attr(not(all(feature = "dns", target_os = "linux")), path = "libc_resolver.rs")]
mod resolver;
pub mod socket;
#[cfg(test)]
#[cfg(all(feature = "dns", target_os = "linux"))]
mod tests;
mod timeouts;

pub use connect::{DialError, connect, connect_from};
pub use lookup::{LookupError, Service, names, resolve, services};
pub use proxy::{Protocol, Proxies, Route, Target, basic_authorization};
#[cfg(all(feature = "dns", target_os = "linux"))]
pub use resolver::resolve_blocking;
pub use timeouts::Timeouts;
