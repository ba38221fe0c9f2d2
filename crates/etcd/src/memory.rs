//! Memory settings of the process: small pages, and locked memory (`--memory-mlock`).
//!
//! Both apply to the whole process; call them before it starts threads.

use std::io;

use rustix::mm::{MlockAllFlags, mlockall};

/// Disables transparent huge pages.
///
/// The allocator spreads small objects over its arenas. With huge pages, the first byte used in each 2 MiB makes all of it
/// resident: a member without data then takes twice the memory, at the same speed.
pub fn use_small_pages() {
    #[cfg(target_os = "linux")]
    // An error is harmless: the kernel has no huge pages, or goes on using them.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Locks all memory of the process, also what it will use later, so that none is swapped out (`--memory-mlock`).
///
/// Memory that is only reserved gets locked when it is first used: the allocator and the threads' stacks reserve gigabytes.
///
/// # Errors
///
/// Those of `mlockall(2)`: most often, the limit on locked memory is too low.
pub fn lock() -> io::Result<()> {
    let all = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    Ok(mlockall(all)?)
}
