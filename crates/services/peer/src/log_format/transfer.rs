//! Warns about slow transfers of the database to clients and members. While a snapshot is open for a slow reader, the database
//! file grows.

use std::time::{Duration, Instant};

use tokio::task::AbortHandle;

/// Expected transfer rate, about that of a gigabit network.
const BYTES_PER_SECOND: f64 = (100 * 1024 * 1024) as f64;
/// No warning before this time, however small the database is.
const LEAST: Duration = Duration::from_secs(30);

/// A transfer in progress. Dropping this ends it. Upstream: `Snapshot` of server/storage/backend/backend.go.
#[derive(Debug)]
pub struct Transfer {
    watcher: AbortHandle,
}

impl Transfer {
    /// Starts a transfer. If it takes longer than is usual for its size, a warning is logged, and repeated while it lasts.
    /// Must be called on a tokio runtime; the result may be moved to any thread.
    #[must_use]
    pub fn begin(total_bytes: u64) -> Self {
        Self::expected_within(total_bytes, usual(total_bytes))
    }

    fn expected_within(total_bytes: u64, limit: Duration) -> Self {
        let begun = Instant::now();
        let watcher = tokio::spawn(async move {
            loop {
                tokio::time::sleep(limit).await;
                tracing::warn!(
                    taking = gotext::format_duration(begun.elapsed()),
                    bytes = total_bytes,
                    size = gotext::format_bytes(total_bytes),
                    "snapshotting taking too long to transfer"
                );
            }
        });
        Self { watcher: watcher.abort_handle() }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

/// Returns the time that a transfer of this size usually takes.
fn usual(total_bytes: u64) -> Duration {
    Duration::from_secs_f64(total_bytes as f64 / BYTES_PER_SECOND).max(LEAST)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_format::lines::Lines;

    #[test]
    fn snapshot_transfer_limit_grows_with_size() {
        for (mib, seconds) in [(0, 30), (1, 30), (3_000, 30), (8_000, 80)] {
            assert_eq!(usual(mib << 20), Duration::from_secs(seconds), "{mib} MiB");
        }
    }

    #[tokio::test]
    async fn snapshot_transfer_that_is_slow_is_logged_until_it_ends() {
        let (lines, _told) = Lines::gather();
        let told = || lines.with(&["WARN", "bytes=24576", "size=25 kB", "snapshotting taking"]);
        let transfer = Transfer::expected_within(24_576, Duration::from_millis(1));
        while told() < 2 {
            tokio::task::yield_now().await;
        }
        let watcher = transfer.watcher.clone();
        drop(transfer);
        while !watcher.is_finished() {
            tokio::task::yield_now().await;
        }
    }
}
