//! Tells other threads which segments a log has not released.

use std::sync::Arc;

use locks::Mutex;

use crate::segment::SegmentName;

/// The segments that the next start reads. All clones belong to the same log.
#[derive(Debug, Clone, Default)]
pub struct NeededSegments(Arc<Mutex<Vec<SegmentName>>>);

impl NeededSegments {
    pub(crate) fn set(&self, names: impl Iterator<Item = SegmentName>) {
        *self.0.lock() = names.collect();
    }

    /// Returns their number.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns their file names, oldest first. The oldest ones may be released and purged right afterwards.
    #[must_use]
    pub fn file_names(&self) -> Vec<String> {
        let names = self.0.lock();
        names.iter().map(ToString::to_string).collect()
    }
}
