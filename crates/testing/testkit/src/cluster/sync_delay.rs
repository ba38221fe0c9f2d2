//! Makes the syncs of a member slow, or lets them hang. The delays can change while the member runs.
//!
//! A [`SyncDelayer`] owns two threads. The first has a [`seccomp`](super::seccomp) filter and starts the member's
//! processes, which inherit the filter. The second receives their sync calls and resumes each after its delay. Both end
//! when the delayer is dropped, and the kernel then kills a process that still runs.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use testenv::Spawner;

use super::seccomp::{Call, Listener};

/// Interval at which suspended calls are checked against their delays.
const RESOLUTION: Duration = Duration::from_millis(5);

/// Interval at which an idle thread checks whether the delayer was dropped.
const IDLE_CHECK: Duration = Duration::from_millis(200);

/// Time that each sync of a member waits before it is executed. `Duration::MAX` lets it hang until the delay changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncDelays {
    /// For `member/wal` and the files in it.
    pub wal: Duration,
    /// For `member/snap` and the files in it: the database and the snapshots.
    pub database: Duration,
}

impl SyncDelays {
    fn for_path(self, path: &Path) -> Duration {
        let is_in = |folder| path.ancestors().any(|ancestor| ancestor.ends_with(folder));
        if is_in("member/wal") {
            self.wal
        } else if is_in("member/snap") {
            self.database
        } else {
            Duration::ZERO
        }
    }
}

/// Starts processes whose syncs can be delayed.
#[derive(Debug)]
pub(super) struct SyncDelayer {
    spawner: Spawner,
    /// Locked only to copy or replace the value.
    delays: Arc<Mutex<SyncDelays>>,
}

impl SyncDelayer {
    /// Starts the threads, without delays.
    pub(super) fn new() -> Result<Self> {
        let (sender, installed) = mpsc::channel();
        // The receiver waits below, so sending does not fail.
        let spawner = Spawner::new(move || drop(sender.send(Listener::install())));
        let listener = installed.recv()?.context("install a seccomp filter (needs Linux 5.19)")?;
        let delays = Arc::default();
        let shared = Arc::downgrade(&delays);
        std::thread::spawn(move || {
            // Without the listener the member's next sync fails, so it exits and the run fails.
            if let Err(error) = delay_calls(&listener, &shared) {
                eprintln!("delay syncs: {error}");
            }
        });
        Ok(Self { spawner, delays })
    }

    /// The thread that must start the processes.
    pub(super) fn spawner(&self) -> &Spawner {
        &self.spawner
    }

    /// Sets the delays, also for calls that are waiting.
    pub(super) fn set(&self, delays: SyncDelays) {
        *self.delays.lock().unwrap_or_else(PoisonError::into_inner) = delays;
    }
}

fn delay_calls(listener: &Listener, delays: &Weak<Mutex<SyncDelays>>) -> std::io::Result<()> {
    let mut waiting: Vec<(Instant, Call)> = Vec::new();
    loop {
        let timeout = if waiting.is_empty() { IDLE_CHECK } else { RESOLUTION };
        waiting.extend(listener.receive(timeout)?.map(|call| (Instant::now(), call)));
        let Some(delays) = delays.upgrade() else { return Ok(()) };
        let delays = *delays.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due =
            |(since, call): &mut (Instant, Call)| since.elapsed() >= delays.for_path(&call.path);
        for (_, call) in waiting.extract_if(.., is_due) {
            listener.resume(&call)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use testenv::ChildExt as _;

    use super::*;

    #[test]
    fn wal_sync_hangs_until_released_while_database_sync_passes() {
        let folder = tempfile::tempdir().unwrap();
        let delayer = SyncDelayer::new().unwrap();
        delayer.set(SyncDelays { wal: Duration::MAX, database: Duration::ZERO });
        let sync = |name: &str| {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "data").unwrap();
            let mut command = Command::new("sync");
            command.arg("--data").arg(path);
            delayer.spawner().spawn(command).unwrap()
        };
        let mut wal = sync("member/wal/0.wal");
        for _ in 0..5 {
            assert!(sync("member/snap/db").timed_wait().unwrap().success());
        }
        assert_eq!(wal.try_wait().unwrap(), None);
        delayer.set(SyncDelays::default());
        assert!(wal.timed_wait().unwrap().success());
    }
}
