//! Delays and log lines for a step that fails repeatedly.

use std::time::Duration;

/// Delay after the first failure. It doubles with each further one.
const DELAY_MIN: Duration = Duration::from_millis(500);

/// Shortest time between two log lines about a lasting failure.
const LOG_INTERVAL: Duration = Duration::from_secs(300);

/// The consecutive failures of a step.
#[derive(Debug)]
pub(super) struct Retry {
    delay_max: Duration,
    failures: u32,
    /// The time of the last log line. It outlasts a success, so that a store that fails every other request is not logged more often.
    logged_at: Option<Duration>,
    /// Whether one of the current failures was logged.
    is_logged: bool,
}

impl Retry {
    pub(super) fn new(delay_max: Duration) -> Self {
        Self { delay_max, failures: 0, logged_at: None, is_logged: false }
    }

    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    /// Counts a failure, and returns the time of the next attempt.
    pub(super) fn failed(&mut self, message: &str, error: &str, now: Duration) -> Duration {
        let delay = DELAY_MIN.saturating_mul(1 << self.failures.min(20)).min(self.delay_max);
        self.failures = self.failures.saturating_add(1);
        if self.logged_at.is_none_or(|at| now - at >= LOG_INTERVAL) {
            (self.logged_at, self.is_logged) = (Some(now), true);
            tracing::warn!(error, failures = self.failures, retry_in = ?delay, "{message}");
        }
        now + delay
    }

    /// Resets the delay, and logs `message` if a failure was logged.
    pub(super) fn succeeded(&mut self, message: &str) {
        if std::mem::take(&mut self.is_logged) {
            tracing::info!(failures = self.failures, "{message}");
        }
        self.failures = 0;
    }
}
