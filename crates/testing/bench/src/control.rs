//! A thread that only sleeps and syncs a file. Its delays are stalls of the disk or the machine, which any server would meet.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

/// The interval for a comparison with the latencies of puts. A stall can begin this long before the control notices it.
pub(crate) const INTERVAL: Duration = Duration::from_millis(5);

/// A running control. Dropping it ends its thread.
pub(crate) struct Control {
    stop: Sender<()>,
    thread: JoinHandle<std::io::Result<Vec<Range<Instant>>>>,
}

impl Control {
    /// Begins to sync a file in `folder` at this interval.
    pub(crate) fn start(folder: &Path, interval: Duration) -> Result<Self> {
        let file = tempfile::tempfile_in(folder).context("make a file to sync")?;
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            let (mut stalls, mut last) = (Vec::new(), Instant::now());
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                file.write_all_at(b"probe", 0).and_then(|()| file.sync_data())?;
                stalls.push(last + interval..Instant::now());
                last = Instant::now();
            }
            Ok(stalls)
        });
        Ok(Self { stop, thread })
    }

    /// Returns the times from each due sync to its end.
    pub(crate) fn finish(self) -> Result<Vec<Range<Instant>>> {
        drop(self.stop);
        self.thread
            .join()
            .map_err(|_| anyhow!("the stall probe has panicked"))?
            .context("sync a file")
    }
}

/// Runs `work` beside a control that syncs a file in `folder` at this interval. Also returns the times from each due sync to its end.
pub(crate) fn beside<T>(
    folder: &Path,
    interval: Duration,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Vec<Range<Instant>>)> {
    let control = Control::start(folder, interval)?;
    let result = work()?;
    Ok((result, control.finish()?))
}

/// Like [`beside`], with only the longest delay.
pub(crate) fn longest_stall<T>(
    folder: &Path,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Duration)> {
    let (result, stalls) = beside(folder, Duration::from_millis(50), work)?;
    Ok((result, stalls.iter().map(|stall| stall.end - stall.start).max().unwrap_or_default()))
}

/// Returns the part of a wait in which the control was not waiting too. `stalls` are in order, as [`beside`] returns them.
pub(crate) fn unshared(wait: &Range<Instant>, stalls: &[Range<Instant>]) -> Duration {
    let first = stalls.partition_point(|stall| stall.end <= wait.start);
    let overlapping = stalls[first..].iter().take_while(|stall| stall.start < wait.end);
    let shared = overlapping.map(|stall| stall.end.min(wait.end) - stall.start.max(wait.start));
    (wait.end - wait.start).saturating_sub(shared.sum())
}
