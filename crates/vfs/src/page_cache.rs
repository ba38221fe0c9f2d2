//! Tells whether the pages of a memory map are in the page cache, at almost no cost while all of them are.
//!
//! A page fault on an uncached page blocks its thread, and reads the device's whole read-ahead. Asking the kernel first (`mincore`) costs a
//! system call for each page. So a map is *cold* only after a thread has had a major page fault, and until many pages in a row were cached.
//!
//! `MADV_RANDOM` would also stop the read-ahead. But since Linux 6.3 the kernel then ignores accesses to the map when it chooses pages to
//! evict, so hot keys would not stay cached.

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::libc;
use nix::sys::resource::{UsageWho, getrusage};

/// Calls of [`PageCache::is_cold`] between two looks at the thread's page faults: about 60 gets.
const CALLS_PER_SAMPLE: u32 = 256;

/// Cached pages in a row after which a map is no longer cold. Asking for them takes about 30 ms of CPU time.
const HITS_UNTIL_WARM: u32 = 32_768;

thread_local! {
    /// Calls until the next sample, and the thread's major page faults at the last one.
    static SAMPLE: Cell<(u32, libc::c_long)> = const { Cell::new((0, 0)) };
}

/// The recent experience with one map. A new map is cold.
#[derive(Debug)]
pub(crate) struct PageCache {
    /// Relaxed, and lost updates do no harm: it is only an estimate.
    hits_until_warm: AtomicU32,
}

impl PageCache {
    pub(crate) fn new() -> Self {
        Self { hits_until_warm: AtomicU32::new(HITS_UNTIL_WARM) }
    }

    /// Returns whether pages were missing recently.
    pub(crate) fn is_cold(&self) -> bool {
        if has_new_major_faults() {
            self.hits_until_warm.store(HITS_UNTIL_WARM, Ordering::Relaxed);
        }
        self.hits_until_warm.load(Ordering::Relaxed) > 0
    }

    /// Returns whether all of these mapped bytes are cached.
    pub(crate) fn contains(&self, bytes: &[u8]) -> bool {
        let is_cached = is_resident(bytes);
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

/// Returns true if the kernel does not tell, as for a file that this user may not write.
#[allow(unsafe_code, reason = "neither rustix nor nix wraps mincore")]
fn is_resident(bytes: &[u8]) -> bool {
    const PAGES_PER_CALL: usize = 256;
    let page_bytes = rustix::param::page_size();
    let skipped = bytes.as_ptr().addr() % page_bytes;
    let (start, len) = (bytes.as_ptr().wrapping_sub(skipped), skipped + bytes.len());
    (0..len).step_by(PAGES_PER_CALL * page_bytes).all(|offset| {
        let len = (len - offset).min(PAGES_PER_CALL * page_bytes);
        let (address, mut pages) = (start.wrapping_add(offset), [0_u8; PAGES_PER_CALL]);
        // SAFETY: the kernel does not access the range, and writes one byte for each of its pages. `pages` has room for them.
        let status = unsafe { libc::mincore(address.cast_mut().cast(), len, pages.as_mut_ptr()) };
        status != 0 || pages[..len.div_ceil(page_bytes)].iter().all(|page| page & 1 == 1)
    })
}
