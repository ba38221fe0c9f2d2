//! Tells whether the pages of a mapped file are in the page cache, at almost no cost while all of them are.
//!
//! A page fault on an uncached page blocks its thread, and reads the device's whole read-ahead. Asking the kernel first costs a
//! system call for each page. So a file is *cold* only after a thread has had a major page fault, and until many pages in a row were cached.
//!
//! `MADV_RANDOM` would also stop the read-ahead. But since Linux 6.3 the kernel then ignores accesses to the map when it chooses pages to
//! evict, so hot keys would not stay cached. And `mincore` is not in systemd's `SystemCallFilter=@system-service`, so it would kill the
//! process in a hardened unit. The question is therefore a read that must not wait.

use std::cell::Cell;
use std::fs;
use std::io::IoSliceMut;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::libc;
use nix::sys::resource::{UsageWho, getrusage};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

/// Calls of [`PageCache::is_cold`] between two looks at the thread's page faults: about 60 gets.
const CALLS_PER_SAMPLE: u32 = 256;

/// Cached pages in a row after which a file is no longer cold.
const HITS_UNTIL_WARM: u32 = 32_768;

/// The usual size of a page.
const PAGE_BYTES: u64 = 4096;

/// Bytes at the start of a range that are read to see whether it is cached. Of the rest, only the last byte is.
const PROBE_BYTES: usize = 16 << 10;

thread_local! {
    /// Calls until the next sample, and the thread's major page faults at the last one.
    static SAMPLE: Cell<(u32, libc::c_long)> = const { Cell::new((0, 0)) };
}

/// The recent experience with one open file. It begins cold, for at most as many hits as it has pages: later pages come from writes, which
/// leave them cached.
#[derive(Debug)]
pub(super) struct PageCache {
    /// Relaxed, and lost updates do no harm: it is only an estimate.
    hits_until_warm: AtomicU32,
}

impl PageCache {
    pub(super) fn new(file: &fs::File) -> Self {
        let pages = file
            .metadata()
            .ok()
            .and_then(|metadata| u32::try_from(metadata.len() / PAGE_BYTES).ok());
        Self { hits_until_warm: AtomicU32::new(pages.unwrap_or(u32::MAX).min(HITS_UNTIL_WARM)) }
    }

    /// Returns whether pages were missing recently.
    pub(super) fn is_cold(&self) -> bool {
        if has_new_major_faults() {
            self.hits_until_warm.store(HITS_UNTIL_WARM, Ordering::Relaxed);
        }
        self.hits_until_warm.load(Ordering::Relaxed) > 0
    }

    /// Returns whether these bytes of the file are cached.
    pub(super) fn contains(&self, file: &fs::File, range: Range<u64>) -> bool {
        let len = usize::try_from(range.end.saturating_sub(range.start)).unwrap_or(usize::MAX);
        let is_cached =
            reads_at_once(file, &mut [0; PROBE_BYTES][..len.min(PROBE_BYTES)], range.start)
                && (len <= PROBE_BYTES || reads_at_once(file, &mut [0], range.end - 1));
        let left = self.hits_until_warm.load(Ordering::Relaxed).saturating_sub(1);
        self.hits_until_warm
            .store(if is_cached { left } else { HITS_UNTIL_WARM }, Ordering::Relaxed);
        is_cached
    }
}

fn has_new_major_faults() -> bool {
    let (calls, before) = SAMPLE.get();
    if let Some(calls) = calls.checked_sub(1) {
        SAMPLE.set((calls, before));
        return false;
    }
    let faults =
        getrusage(UsageWho::RUSAGE_THREAD).map_or(before, |usage| usage.major_page_faults());
    SAMPLE.set((CALLS_PER_SAMPLE, faults));
    faults != before
}

/// Returns true too if the file system cannot tell, as tmpfs and NFS.
fn reads_at_once(file: &fs::File, buf: &mut [u8], offset: u64) -> bool {
    let len = buf.len();
    match preadv2(file, &mut [IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) {
        Ok(count) => count == len,
        Err(error) => error != Errno::AGAIN,
    }
}
