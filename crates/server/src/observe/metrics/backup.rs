//! The figures of scheduled backups and log archiving.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use stages::backup::{Problems, Status};

/// The last status that the backup thread has shared, and the time since which applied entries are not archived.
#[derive(Debug, Default)]
pub(crate) struct Backup(Mutex<(Status, Option<Instant>, Problems)>);

impl Backup {
    pub(crate) fn set(
        &self,
        status: Status,
        problems: &Problems,
        unarchived_since: Option<Instant>,
    ) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            (status, unarchived_since, problems.clone());
    }

    pub(crate) fn status(&self) -> Status {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0
    }

    pub(crate) fn problems(&self) -> Problems {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).2.clone()
    }

    pub(crate) fn lag(&self) -> Duration {
        let since = self.0.lock().unwrap_or_else(PoisonError::into_inner).1;
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}
