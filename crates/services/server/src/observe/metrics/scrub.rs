//! The results of background scrubbing.

use metrics::{Counter, Gauge};

/// The results of all checks.
#[derive(Debug, Default)]
pub(crate) struct Scrubbing {
    pub(crate) database: Check,
    pub(crate) wal: Check,
    pub(crate) hash: Check,
    pub(crate) read_bytes: Counter,
    pub(crate) repairs: Counter,
}

impl Scrubbing {
    /// Returns the checks with their labels. The check of the database includes its digest.
    pub(crate) fn checks(&self) -> [(&'static str, &Check); 4] {
        [
            ("database", &self.database),
            ("digest", &self.database),
            ("hash", &self.hash),
            ("wal", &self.wal),
        ]
    }
}

/// The results of one check.
#[derive(Debug, Default)]
pub(crate) struct Check {
    pub(crate) completed: Counter,
    /// Unix time of the last result, in seconds.
    pub(crate) completed_at: Gauge,
}

impl Check {
    pub(crate) fn complete(&self) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.completed_at.set(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
        self.completed.count();
    }
}
