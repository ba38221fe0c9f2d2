//! Warns when the process approaches its limit of open files and connections.
//!
//! Upstream: `monitorFileDescriptor` of server/etcdserver/metrics.go.

use std::io;
use std::time::Duration;

use crate::observe::metrics;

/// As in etcd. Counting takes time when many files are open.
const INTERVAL: Duration = Duration::from_secs(600);

/// Checks at once and then at each interval. Returns when the numbers cannot be read.
pub(crate) async fn watch() {
    let mut ticks = tokio::time::interval(INTERVAL);
    loop {
        ticks.tick().await;
        if !warn_if_near_limit(metrics::open_descriptors(), metrics::descriptor_limit()) {
            return;
        }
    }
}

/// Warns if 80% of the file descriptors are in use. Returns false if the numbers cannot be read.
fn warn_if_near_limit(used: io::Result<u64>, limit: io::Result<u64>) -> bool {
    let used = used
        .inspect_err(|error| tracing::warn!(error = %error, "failed to get file descriptor usage"));
    let Ok(used) = used else { return false };
    let limit = limit
        .inspect_err(|error| tracing::warn!(error = %error, "failed to get file descriptor limit"));
    let Ok(limit) = limit else { return false };
    if used >= limit / 5 * 4 {
        tracing::warn!(used, limit, "80% of file descriptors are used");
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::log_format::lines::Lines;

    #[test]
    fn file_descriptor_warning_starts_at_80_percent() {
        let (lines, _told) = Lines::gather();
        let told =
            || lines.with(&["WARN", "used=800 limit=1000", "80% of file descriptors are used"]);
        for (used, limit) in [(799, 1000), (5, u64::MAX)] {
            assert!(warn_if_near_limit(Ok(used), Ok(limit)));
            assert_eq!(lines.with(&[]), 0, "{used} of {limit}");
        }
        assert!(warn_if_near_limit(Ok(800), Ok(1000)));
        assert_eq!(told(), 1);
        assert!(!warn_if_near_limit(Ok(800), Err(io::ErrorKind::PermissionDenied.into())));
        assert_eq!(lines.with(&["WARN", "failed to get file descriptor limit"]), 1);
        assert!(!warn_if_near_limit(Err(io::ErrorKind::PermissionDenied.into()), Ok(1000)));
        assert_eq!(lines.with(&["WARN", "failed to get file descriptor usage"]), 1);
    }

    #[test]
    fn file_descriptor_usage_and_limit_can_be_read() {
        let used = metrics::open_descriptors().unwrap();
        assert!(used >= 3 && used <= metrics::descriptor_limit().unwrap(), "{used}");
    }
}
