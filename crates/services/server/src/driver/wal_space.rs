//! The thread that preallocates the next WAL segment, and frees the space of purged ones.
//!
//! Purged segments are truncated in small steps with pauses, because the disk delays WAL syncs while it discards blocks. What is left
//! of one purge when the next arrives, or when the member stops, is freed at once. No failure here stops the member.

use std::collections::VecDeque;
use std::time::Instant;

use stages::defrag::DefragPolicy;
use wal::{Preallocator, PurgedSegment};

use crate::pipeline::mailbox::{Receiver, Wait};
use crate::pipeline::pacer::Pacer;

/// Work for the thread.
#[derive(Debug)]
pub(crate) enum Job {
    /// The next segment is wanted.
    Preallocate,
    /// These segments were purged.
    Free(Vec<PurgedSegment>),
}

/// Runs until all senders are gone.
pub(crate) fn run(preallocator: &Preallocator, inbox: &Receiver<Job>, pacer: &Pacer) {
    let (mut jobs, mut purged, mut next_step) = (VecDeque::new(), Vec::new(), None);
    while inbox.take(&mut jobs, next_step) != Wait::Closed {
        for job in jobs.drain(..) {
            match job {
                Job::Preallocate => preallocate(preallocator),
                Job::Free(segments) => purged = segments,
            }
        }
        let (_, took) = vfs::Times::of(|| purged.pop_if(|segment| shrink(segment)));
        next_step = (!purged.is_empty()).then(|| Instant::now() + pacer.pause_after(took));
    }
}

fn preallocate(preallocator: &Preallocator) {
    if let Err(error) = preallocator.run() {
        // The WAL creates the segment itself when it needs it.
        tracing::warn!(error = %error, "failed to preallocate the next WAL segment");
    }
}

/// Frees a part of the segment. Returns true if it can be closed.
fn shrink(segment: &PurgedSegment) -> bool {
    segment.shrink(DefragPolicy::default().release_bytes).unwrap_or_else(|error| {
        tracing::warn!(error = %error, "failed to truncate a purged WAL segment; closing it");
        true
    })
}
