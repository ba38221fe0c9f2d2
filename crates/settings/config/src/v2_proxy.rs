//! Settings of the v2 proxy.

use std::time::Duration;

/// Settings of the proxy, besides those that it shares with members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct V2ProxyOptions {
    /// Whether requests other than GET are refused.
    pub is_read_only: bool,
    /// How long a member that does not answer is left out.
    pub failure_wait: Duration,
    /// Interval at which the members are asked for changes.
    pub refresh_interval: Duration,
    /// Longest wait for a connection to a member.
    pub dial_limit: Duration,
}

impl Default for V2ProxyOptions {
    /// etcd's defaults.
    fn default() -> Self {
        Self {
            is_read_only: false,
            failure_wait: Duration::from_secs(5),
            refresh_interval: Duration::from_secs(30),
            dial_limit: Duration::from_secs(1),
        }
    }
}
