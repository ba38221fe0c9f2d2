//! `--raft-read-timeout` and `--raft-write-timeout`.

use std::time::Duration;

/// How long a connection between members may make no progress before it is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// Longest wait for data: on a stream, for a request or the next piece of its body, and for a TLS handshake, which
    /// `tls::HANDSHAKE_LIMIT` limits too.
    pub read: Duration,
    /// Longest wait for a peer to accept more data.
    pub write: Duration,
}

impl Timeouts {
    /// etcd's defaults, which are also its minimum.
    pub const DEFAULT: Self = Self { read: Duration::from_secs(5), write: Duration::from_secs(5) };
}
