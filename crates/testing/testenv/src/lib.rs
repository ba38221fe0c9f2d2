//! Makes tests independent of the machine and the shell that run them.
//!
//! - [`skip`] is the only way to leave out a test or a part of it. It prints a notice, and fails in CI.
//! - [`Process`] launches every server under test, waits for its log lines, and shows its log if the test fails.
//! - [`CommandExt`] and [`ChildExt`] start child processes with default signal handling, and wait for them with a deadline.
//! - [`lines`], [`connect`] and [`accept`] give blocking pipes and sockets a deadline, and [`watchdog`] a whole test.
//! - [`wait_until`] waits for a condition.
//! - [`reserve_address`] returns a loopback port that no other process gets.
//! - [`Stranger`] answers at a member's address with every status.
//! - [`count()`] chooses between the short and the long form of a test.
//! - [`check_reference_page`] compares a generated page of the manual with the code.
//!
//! This crate is separate from `testkit` so that the tests of a small crate need not compile gRPC.

#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "only the client's unit tests run there")
)]

#[cfg(target_os = "linux")]
mod child;
mod count;
#[cfg(feature = "pki")]
pub mod pki;
#[cfg(target_os = "linux")]
mod port;
mod prerequisite;
#[cfg(target_os = "linux")]
mod process;
mod reference;
#[cfg(target_os = "linux")]
mod socket;
mod stranger;

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

#[cfg(target_os = "linux")]
pub use child::{ChildExt, CommandExt, lines};
pub use count::count;
#[cfg(target_os = "linux")]
pub use port::{Reservation, reserve_address, reserve_address_on};
pub use prerequisite::{etcd_artifact_or_skip, is_root, notice, root_or_skip, skip};
#[cfg(target_os = "linux")]
pub use process::{Process, Spawner, keep_default_threads, show_logs_on_error};
pub use reference::check_reference_page;
#[cfg(target_os = "linux")]
pub use socket::{accept, connect, connect_unix};
pub use stranger::Stranger;

/// Returns the value of a series, such as `name{label="value"}`, in a page of Prometheus metrics.
#[must_use]
pub fn metric<T: std::str::FromStr>(page: &str, series: &str) -> Option<T> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Limit of each wait. It is long enough for a busy machine, so only a failing test reaches it.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Pause between two checks of a condition. A check may start a process, so it must leave CPU time for the servers.
const CONDITION_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for a condition. [`Process::wait_until`] also notices that a server has exited.
///
/// # Panics
///
/// After [`TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "not in {TIMEOUT:?}: {what}");
        thread::sleep(CONDITION_INTERVAL);
    }
}

/// The guard that [`watchdog`] returns. Dropping it stops the watchdog.
#[derive(Debug)]
#[must_use = "the watchdog stops when this is dropped"]
pub struct Watchdog {
    _stop: Sender<()>,
}

/// Ends the test binary with a failure unless the guard is dropped within [`TIMEOUT`]. It works with a paused tokio clock too.
///
/// Use it for tests whose peers run in the same process. It runs no destructors, so it would leave child processes behind.
pub fn watchdog() -> Watchdog {
    let test = thread::current();
    let (stop, stopped) = channel();
    thread::spawn(move || {
        if stopped.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            notice(&format!(
                "FAILED: {} did not end in {TIMEOUT:?}",
                test.name().unwrap_or("a test")
            ));
            std::process::exit(101);
        }
    });
    Watchdog { _stop: stop }
}

/// Ignores poisoning, so that a failed test does not fail the others.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `attempt` until it returns a value or an error, or until the deadline.
fn poll<T>(deadline: Instant, mut attempt: impl FnMut() -> io::Result<Option<T>>) -> io::Result<T> {
    loop {
        if let Some(value) = attempt()? {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        thread::sleep(Duration::from_millis(1));
    }
}
