//! Tells other threads which segments a log has not released.

use std::sync::{Arc, Mutex, PoisonError};

use crate::segment::SegmentName;

/// The segments that the next start reads. All clones belong to the same log.
#[derive(Debug, Clone, Default)]
pub struct NeededSegments(Arc<Mutex<Vec<SegmentName>>>);

impl NeededSegments {
    pub(crate) fn set(&self, names: impl Iterator<Item = SegmentName>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = names.collect();
    }

    /// Returns their number.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Returns their file names, oldest first. The oldest ones may be released and purged right afterwards.
    #[must_use]
    pub fn file_names(&self) -> Vec<String> {
        let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        names.iter().map(ToString::to_string).collect()
    }
}
