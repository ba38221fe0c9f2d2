//! Append latency: the time from sending entries to a follower until it acknowledges them. It includes the follower's WAL sync.
//!
//! The leader times one append per follower at a time. If that append is lost, the sample includes the retransmission.
//!
//! The driver updates the clock after it has handled its inputs. If an input triggers an append, the send time is therefore that of the
//! previous turn, and the sample includes the time for which the leader was idle.

use std::time::Duration;

use crate::types::LogIndex;

/// A new sample has the weight `1 / SAMPLES_AVERAGED`, as in TCP.
const SAMPLES_AVERAGED: u32 = 8;

/// Adds a sample to an exponential moving average.
pub(crate) fn moving_average(mean: Duration, sample: Duration) -> Duration {
    mean.saturating_sub(mean / SAMPLES_AVERAGED).saturating_add(sample / SAMPLES_AVERAGED)
}

/// The append latency of one follower.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppendLatency {
    /// The last entry of the append that is being measured, and when it was sent.
    pending: Option<(LogIndex, Duration)>,
    mean: Option<Duration>,
}

impl AppendLatency {
    /// Records an append that ends with the entry `last`.
    pub(crate) fn sent(&mut self, last: LogIndex, now: Duration) {
        self.pending.get_or_insert((last, now));
    }

    /// Records that the follower has acknowledged the entries up to `index`.
    pub(crate) fn acknowledged(&mut self, index: LogIndex, now: Duration) {
        if let Some((_, sent)) = self.pending.take_if(|(last, _)| *last <= index) {
            let sample = now.saturating_sub(sent);
            let mean = self.mean.map_or(sample, |mean| moving_average(mean, sample));
            // A follower that has recovered from an outage would otherwise look slow for dozens of samples.
            self.mean = Some(mean.min(sample.saturating_mul(2)));
        }
    }

    /// Returns the moving average, or twice the last sample if that is lower. A follower that was never measured counts as the slowest.
    pub(crate) fn mean(&self) -> Duration {
        self.mean.unwrap_or(Duration::MAX)
    }
}
