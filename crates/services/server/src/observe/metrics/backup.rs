//! The figures of scheduled backups and log archiving.

use std::time::{Duration, Instant};

use backup::{Problems, Status};
use locks::Mutex;

/// The last status that the backup thread has shared, and when it did so.
#[derive(Debug, Default)]
pub(crate) struct Backup(Mutex<(Status, Option<Instant>, Problems)>);

impl Backup {
    pub(crate) fn set(&self, status: Status, problems: &Problems) {
        *self.0.lock() = (status, Some(Instant::now()), problems.clone());
    }

    pub(crate) fn status(&self) -> Status {
        self.0.lock().0
    }

    pub(crate) fn problems(&self) -> Problems {
        self.0.lock().2.clone()
    }

    /// Returns the age of the oldest entry that is not restorable yet. It keeps growing if the backup thread hangs.
    pub(crate) fn lag(&self) -> Duration {
        let (status, shared_at, _) = &*self.0.lock();
        status.log_lag.zip(*shared_at).map_or(Duration::ZERO, |(lag, at)| lag + at.elapsed())
    }
}
