//! Probes a peer at intervals: measures its response time and compares its clock with this member's.
//!
//! ```text
//!  every 4 s        GET /raft/probing ──► Health: smoothed round trip, difference of clocks, last error
//!  every 5 or 30 s  Health ──► warnings
//! ```
//!
//! A clock that differs from the leader's makes leases and logs misleading, and the operator has to correct it. The round-trip time
//! says how long a member waits for its leader's responses. Probes do not affect whether a peer counts as reachable.
//!
//! Upstream: server/etcdserver/api/rafthttp/probing_status.go (3.5.30). Differs: etcd sends two probes, over its stream
//! connections and over its snapshot connections, which it configures differently. Here both kinds come from the same dialler,
//! with the same limits and TLS settings, so a second probe would show nothing new. The log uses the name of the first.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::StatusCode;
use locks::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::client::{CallError, Question};
use super::status::Status;
use super::urls::Urls;
use super::{Shared, answers};

/// Interval between probes, as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// Time limit for a response, the same as for silence on a stream.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for warnings while the peer is healthy.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Time until the first check, and between checks while the peer is unhealthy.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A warning is logged if the peer's clock is behind by more than this.
const CLOCK_DRIFT_MAX: Duration = Duration::from_secs(1);
/// Each round trip has a weight of 1/8 in the smoothed value.
const SMOOTHING: u32 = 8;
/// etcd's name for the connections that carry its first probe.
const ROUND_TRIPPER: &str = "ROUND_TRIPPER_RAFT_MESSAGE";

/// Results of the probes of a peer. If a probe fails, the last measurements stay.
#[derive(Debug, Clone, Default)]
pub(crate) struct Health {
    /// Smoothed round-trip time; zero before the first response.
    pub(crate) round_trip: Duration,
    /// How far this member's clock is ahead of the peer's.
    pub(crate) clock_ahead: Drift,
    /// Number of probes sent.
    pub(crate) asked: u64,
    /// Number of failed probes.
    pub(crate) lost: u64,
    /// True if the last probe succeeded.
    pub(crate) is_well: bool,
    /// Error of the last probe, if it failed.
    pub(crate) error: Option<String>,
}

/// Difference between two clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drift {
    /// Ahead by this time, or equal.
    Ahead(Duration),
    /// Behind by this time.
    Behind(Duration),
}

impl Default for Drift {
    fn default() -> Self {
        Self::Ahead(Duration::ZERO)
    }
}

impl Drift {
    /// Returns how far `first` is ahead of `second`.
    fn between(first: Duration, second: Duration) -> Self {
        match first.checked_sub(second) {
            Some(ahead) => Self::Ahead(ahead),
            None => Self::Behind(second.saturating_sub(first)),
        }
    }
}

impl Health {
    /// Records a response. `now` is this member's clock when it arrived, `theirs` the peer's clock in it, both since 1970.
    fn answered(&mut self, round_trip: Duration, now: Duration, theirs: Duration) {
        let before = if self.round_trip.is_zero() { round_trip } else { self.round_trip };
        self.round_trip = (before * (SMOOTHING - 1) + round_trip) / SMOOTHING;
        // The response took half a round trip to arrive.
        self.clock_ahead = Drift::between(now, theirs.saturating_add(self.round_trip / 2));
        self.asked += 1;
        self.is_well = true;
        self.error = None;
    }

    fn failed(&mut self, error: String) {
        self.asked += 1;
        self.lost += 1;
        self.is_well = false;
        self.error = Some(error);
    }

    /// Returns how far the peer's clock is behind, if that needs a warning. A peer whose clock is ahead warns itself, as in
    /// etcd.
    fn high_drift(&self) -> Option<Duration> {
        match self.clock_ahead {
            Drift::Ahead(ahead) if ahead > CLOCK_DRIFT_MAX => Some(ahead),
            Drift::Ahead(_) | Drift::Behind(_) => None,
        }
    }
}

/// Returns the time of this machine's clock since 1970.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Reasons why a probe failed.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("got unexpected HTTP status code {0}")]
    Status(StatusCode),
    #[error("the response cannot be read")]
    Unreadable,
}

/// Probes a single peer.
#[derive(Debug)]
pub(crate) struct Prober {
    peer: ids::MemberId,
    urls: Arc<Urls>,
    status: Arc<Status>,
    shared: Arc<Shared>,
    /// Locked to read or update it.
    health: Mutex<Health>,
}

impl Prober {
    pub(crate) fn new(
        peer: u64,
        urls: Arc<Urls>,
        status: Arc<Status>,
        shared: Arc<Shared>,
    ) -> Self {
        let peer = ids::MemberId(peer);
        Self { peer, urls, status, shared, health: Mutex::default() }
    }

    /// Returns the smoothed round-trip time; zero before the first response.
    pub(crate) fn round_trip(&self) -> Duration {
        self.health.lock().round_trip
    }

    /// Returns the results so far.
    pub(crate) fn health(&self) -> Health {
        self.health.lock().clone()
    }

    /// Runs until the caller aborts it, which happens when the peer is removed.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.probe_forever(), self.check_forever());
    }

    async fn probe_forever(&self) {
        let mut questions = interval_at(Instant::now() + PROBE_INTERVAL, PROBE_INTERVAL);
        // If the machine was suspended, missed probes are skipped.
        questions.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            questions.tick().await;
            self.probe().await;
        }
    }

    async fn check_forever(&self) {
        let mut pause = RECHECK_INTERVAL;
        loop {
            sleep(pause).await;
            pause = self.check();
        }
    }

    /// Sends a probe and records the result.
    pub(crate) async fn probe(&self) {
        let url = self.urls.pick();
        let start = Instant::now();
        match self.ask(&url.to_string()).await {
            Ok(theirs) => self.health.lock().answered(start.elapsed(), now(), theirs),
            Err(error) => {
                self.urls.failed(&url);
                self.health.lock().failed(error.to_string());
            }
        }
    }

    async fn ask(&self, url: &str) -> Result<Duration, ProbeError> {
        let answer =
            self.shared.client.call(url, Question::get("/raft/probing"), PROBE_TIMEOUT).await?;
        if answer.status != StatusCode::OK {
            return Err(ProbeError::Status(answer.status));
        }
        answers::probed(&answer.body).ok_or(ProbeError::Unreadable)
    }

    /// Updates the round-trip metric and logs warnings. Returns the time until the next check.
    fn check(&self) -> Duration {
        let health = self.health();
        self.status.figures().round_trip.observe(health.round_trip);
        let error = health.error.as_deref();
        if !health.is_well {
            tracing::warn!(
                round_tripper_name = ROUND_TRIPPER,
                remote_peer_id = %self.peer,
                rtt = ?health.round_trip,
                error,
                "prober detected unhealthy status"
            );
        }
        if let Some(clock_drift) = health.high_drift() {
            tracing::warn!(
                round_tripper_name = ROUND_TRIPPER,
                remote_peer_id = %self.peer,
                ?clock_drift,
                rtt = ?health.round_trip,
                error,
                "prober found high clock drift"
            );
        }
        if health.is_well { CHECK_INTERVAL } else { RECHECK_INTERVAL }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn prober_smooths_round_trips_and_compares_clocks() {
        let mut health = Health::default();
        health.answered(ms(80), ms(10_040), ms(10_000));
        assert_eq!(health.round_trip, ms(80));
        assert_eq!(health.clock_ahead, Drift::Ahead(ms(0)));
        health.answered(ms(160), ms(20_000), ms(21_000));
        assert_eq!(health.round_trip, ms(90));
        assert_eq!(health.clock_ahead, Drift::Behind(ms(1045)));
        assert_eq!(health.high_drift(), None, "that peer's warning");
        health.answered(ms(90), ms(31_045), ms(30_000));
        assert_eq!(health.high_drift(), None, "a second is not more than a second");
        health.answered(ms(90), ms(41_046), ms(40_000));
        assert_eq!(health.high_drift(), Some(ms(1001)));
        health.failed("gone".to_owned());
        assert_eq!((health.asked, health.lost, health.is_well), (5, 1, false));
        assert_eq!((health.round_trip, health.high_drift()), (ms(90), Some(ms(1001))));
        health.answered(ms(90), ms(50_045), ms(50_000));
        assert!(health.is_well && health.error.is_none() && health.high_drift().is_none());
    }
}
