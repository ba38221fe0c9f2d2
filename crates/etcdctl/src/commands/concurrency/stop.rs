//! Stops the command of a lock that is lost, with all its descendants: a shell does not pass signals on.
//!
//! The command stays in the process group of etcdctl, so that a terminal's signals reach it. Its descendants are therefore looked up in
//! `/proc`. A process whose parent had already exited is not found.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::time::{Instant, sleep};

/// Time between SIGTERM and SIGKILL. Short, because another client may hold the lock already.
const GRACE: Duration = Duration::from_secs(2);
/// Interval at which the processes are checked meanwhile.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Sends SIGTERM to the command and its descendants, and SIGKILL to those that still run after [`GRACE`].
pub(super) async fn stop(command: &mut Child) -> std::io::Result<()> {
    let Some(id) = command.id().and_then(|id| i32::try_from(id).ok()) else { return Ok(()) };
    let mut running = with_descendants(Process::read(id).as_slice());
    for id in
        running.iter().map(|process| process.id).filter(|other| *other != id).chain([id]).rev()
    {
        send(id, Signal::TERM);
    }
    let deadline = Instant::now() + GRACE;
    while (command.try_wait()?.is_none() || !running.is_empty()) && Instant::now() < deadline {
        sleep(CHECK_INTERVAL).await;
        running = with_descendants(&running);
    }
    for process in running {
        send(process.id, Signal::KILL);
    }
    if command.try_wait()?.is_none() {
        command.kill().await?;
    }
    Ok(())
}

fn send(id: i32, signal: Signal) {
    if let Some(Err(error)) = Pid::from_raw(id).map(|pid| kill_process(pid, signal))
        && error != rustix::io::Errno::SRCH
    {
        crate::terminal::error_line(&format!("cannot stop process {id}: {error}"));
    }
}

/// A running process. Its start time tells it from a later process with the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    id: i32,
    parent: i32,
    started: u64,
}

impl Process {
    /// Returns `None` if the process has exited.
    fn read(id: i32) -> Option<Self> {
        let stat = std::fs::read(format!("/proc/{id}/stat")).ok()?;
        // The name before the last parenthesis may contain any byte.
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        fields.next().filter(|state| *state != "Z")?;
        let parent = fields.next()?.parse().ok()?;
        Some(Self { id, parent, started: fields.nth(17)?.parse().ok()? })
    }
}

/// Returns those of the processes that still run, followed by their descendants.
fn with_descendants(known: &[Process]) -> Vec<Process> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let (mut found, mut others): (Vec<_>, Vec<_>) =
        ids.filter_map(Process::read).partition(|process| {
            known.iter().any(|known| (known.id, known.started) == (process.id, process.started))
        });
    let mut next = 0;
    while let Some(parent) = found.get(next).map(|process| process.id) {
        found.extend(others.extract_if(.., |process| process.parent == parent));
        next += 1;
    }
    found
}
