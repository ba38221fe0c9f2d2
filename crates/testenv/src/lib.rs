//! Makes tests independent of the machine and the shell that run them.
//!
//! - [`skip`] is the only way to leave out a test or a part of it. It prints a notice, and fails in CI.
//! - [`CommandExt`] and [`ChildExt`] start child processes with default signal handling, and wait for them with a deadline.
//! - [`lines`], [`connect`] and [`accept`] give blocking pipes and sockets a deadline, and [`watchdog`] a whole test.
//! - [`reserve_address`] returns a loopback port that no other process gets.
//! - [`check_reference_page`] compares a generated page of the manual with the code.
//!
//! This crate is separate from `testkit` so that the tests of a small crate need not compile gRPC.

mod child;
mod port;
mod prerequisite;
mod reference;
mod socket;

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use std::{io, thread};

pub use child::{ChildExt, CommandExt, lines};
pub use port::{reserve_address, reserve_address_on};
pub use prerequisite::{is_root, notice, root_or_skip, shared_or_skip, skip};
pub use reference::check_reference_page;
pub use socket::{accept, connect, connect_unix};

/// Limit of each wait. It is long enough for a busy machine, so only a failing test reaches it.
pub const TIMEOUT: Duration = Duration::from_secs(120);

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
