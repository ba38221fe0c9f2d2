//! Decides when a client pings too often, by the rules of grpc-go's servers, which etcd uses.
//!
//! A ping that comes too soon after the previous one is a strike, and the third strike ends the connection with the reason
//! `too_many_pings`, which makes gRPC clients ping less often. The minimum interval is `--grpc-keepalive-min-time` while a call is
//! open, and two hours otherwise. The strikes are cleared if the server has sent headers or data since the last ping, because
//! some clients ping to measure the bandwidth.
//!
//! Upstream: grpc-go's `internal/transport/http2_server.go`.

use std::time::Duration;

use tokio::time::Instant;

/// Number of strikes that are tolerated. One more ends the connection.
const STRIKES_MAX: u8 = 2;
/// Minimum interval between two pings while no call is open.
const IDLE_MIN: Duration = Duration::from_secs(2 * 3600);
/// Default of the minimum interval while a call is open.
const MIN_DEFAULT: Duration = Duration::from_secs(5 * 60);

/// Counts the pings of a connection.
#[derive(Debug)]
pub(super) struct PingPolicy {
    /// Minimum interval between two pings while a call is open.
    min: Duration,
    last: Option<Instant>,
    strikes: u8,
}

impl PingPolicy {
    /// `min` is the minimum interval between two pings while a call is open. Zero stands for gRPC's default of five minutes, as
    /// in etcd.
    pub(super) fn new(min: Duration) -> Self {
        let min = if min.is_zero() { MIN_DEFAULT } else { min };
        Self { min, last: None, strikes: 0 }
    }

    /// Counts a ping. Returns false if it is one too many. `has_answered` says whether the server has sent headers or data since
    /// the last ping.
    pub(super) fn allow(&mut self, now: Instant, has_calls: bool, has_answered: bool) -> bool {
        let last = self.last.replace(now);
        if has_answered {
            self.strikes = 0;
            return true;
        }
        let min = if has_calls { self.min } else { IDLE_MIN };
        if last.is_some_and(|last| now.duration_since(last) < min) {
            self.strikes = self.strikes.saturating_add(1);
        }
        self.strikes <= STRIKES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_secs(5);

    /// Sends ten pings at this interval. Returns the number of the ping that ends the connection.
    fn until_end(policy: &mut PingPolicy, interval: Duration, has_calls: bool) -> Option<u32> {
        let start = Instant::now();
        (1..=10).find(|number| !policy.allow(start + interval * *number, has_calls, false))
    }

    #[test]
    fn keepalive_pings_end_the_connection_at_the_fourth_in_a_row() {
        let second = Duration::from_secs(1);
        assert_eq!(until_end(&mut PingPolicy::new(MIN), second, true), Some(4));
        assert_eq!(until_end(&mut PingPolicy::new(MIN), MIN, true), None);
        assert_eq!(until_end(&mut PingPolicy::new(MIN), MIN, false), Some(4), "no call is open");
        assert_eq!(until_end(&mut PingPolicy::new(MIN), IDLE_MIN, false), None);
        assert_eq!(until_end(&mut PingPolicy::new(Duration::ZERO), MIN, true), Some(4));
    }

    #[test]
    fn keepalive_strikes_are_cleared_by_responses() {
        let mut policy = PingPolicy::new(MIN);
        let now = Instant::now();
        for _ in 0..20 {
            assert!([true, false, false].iter().all(|answered| policy.allow(now, true, *answered)));
        }
    }
}
