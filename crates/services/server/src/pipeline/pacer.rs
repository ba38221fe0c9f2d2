//! [`stages::pace`] for the background work that has a thread or a task of its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use locks::Mutex;
use stages::pace::Pace;
use vfs::Times;

use super::raft_status::RaftStatus;

/// Tells the jobs of a member how long to pause. Any thread may ask.
#[derive(Debug)]
pub(crate) struct Pacer {
    status: Arc<RaftStatus>,
    epoch: Instant,
    pace: Mutex<Pace>,
}

impl Pacer {
    pub(crate) fn new(status: Arc<RaftStatus>) -> Self {
        Self { pace: Mutex::new(Pace::new(status.applied().0)), status, epoch: Instant::now() }
    }

    /// Returns the pause after a step that has just ended.
    pub(crate) fn pause_after(&self, took: Times) -> Duration {
        let mut pace = self.pace.lock();
        pace.pause_after(took, self.status.applied().0, self.epoch.elapsed())
    }

    /// Runs a step, and blocks for the pause after it.
    pub(crate) fn step<T>(&self, work: impl FnOnce() -> T) -> T {
        let (result, took) = Times::of(work);
        std::thread::sleep(self.pause_after(took));
        result
    }
}

/// Blocks until the WAL has made room for the next `bytes` of a copy of the database. Fails if it cannot.
pub(crate) fn wait_for_room(volumes: &stages::Volumes, bytes: u64) -> std::io::Result<()> {
    let begun = Instant::now();
    while !volumes.make_room_for_copy(bytes, bytes, begun.elapsed())? {
        std::thread::sleep(stages::space::RETRY);
    }
    Ok(())
}
