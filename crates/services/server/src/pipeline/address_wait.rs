//! The time after a start in which a member is not ready, because its peers cannot dial it yet.
//!
//! A restarted pod has a new address, and caching name servers return the old one for a while: 30 s with CoreDNS. The member
//! dials its peers, so it votes and serves reads at once. But if a rolling update went on then, the next restarted member and this
//! one could not dial each other, and stopping a third would end the quorum. Peers also could not forward lease renewals or
//! send a snapshot to it.
//!
//! So `/readyz` fails until each peer that this member reaches has dialled it. Peers that are down do not count. The wait ends
//! for good when the member has been ready once, or after [`LIMIT`], because a firewall may allow only one direction.
//! The health endpoints own the check; this module has its state.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use address::Url;

/// Longest wait. It covers two caches of 30 s in a row, such as CoreDNS and a cache on the node.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// The state of the wait.
#[derive(Debug)]
pub(crate) struct AddressWait {
    deadline: Instant,
    was_ready: AtomicBool,
}

impl AddressWait {
    pub(crate) fn new(started: Instant) -> Self {
        Self { deadline: started + LIMIT, was_ready: AtomicBool::new(false) }
    }

    /// Records that the member is ready. A peer that restarts later does not make it unready.
    pub(crate) fn finish(&self) {
        self.was_ready.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.was_ready.load(Ordering::Relaxed) || now >= self.deadline
    }
}

/// Returns true if the URL has a host name, whose address may have changed with the restart.
pub(crate) fn can_move(url: &Url) -> bool {
    let host = url.host();
    url.socket_path().is_none() && host != "localhost" && host.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_wait_ends_at_the_limit_or_when_the_member_was_ready() {
        let started = Instant::now();
        let wait = AddressWait::new(started);
        assert!(!wait.is_over(started + LIMIT / 2) && wait.is_over(started + LIMIT));
        wait.finish();
        assert!(wait.is_over(started));
    }

    #[test]
    fn address_wait_applies_only_to_host_names() {
        let can_move = |url| can_move(&Url::parse(url).unwrap());
        assert!(can_move("https://kv-0.kv-members:2380"));
        for url in ["http://10.0.0.1:1", "http://[::1]:1", "http://localhost:1", "unix://peer:1"] {
            assert!(!can_move(url), "{url}");
        }
    }
}
