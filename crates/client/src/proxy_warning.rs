//! Items without an effect, which stay so that applications keep building. The failure of a proxy is an error of the connection.

/// The argument of the hook of [`on_proxy_warning`]. The client never creates one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", ProxyFailure::WARNING)]
#[non_exhaustive]
pub struct ProxyFailure {}

impl ProxyFailure {
    /// The text of the failure.
    pub const WARNING: &'static str = "failed to connect through the proxy";
}

/// Does nothing. If a proxy fails, the error of the call says so.
pub fn on_proxy_warning(_hook: fn(&ProxyFailure)) {}
