//! A thread that only sleeps and syncs a file. Its delays are stalls of the disk or the machine, which any server would meet.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

/// Runs `work` beside a control that syncs a file in `folder` at this interval. Also returns the times from each due sync to its end.
pub(crate) fn beside<T>(
    folder: &Path,
    interval: Duration,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Vec<Range<Instant>>)> {
    let file = tempfile::tempfile_in(folder).context("make a file to sync")?;
    std::thread::scope(|scope| {
        let (stop, stopped) = channel::<()>();
        let probe = scope.spawn(move || {
            let (mut stalls, mut last) = (Vec::new(), Instant::now());
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                file.write_all_at(b"probe", 0).and_then(|()| file.sync_data())?;
                stalls.push(last + interval..Instant::now());
                last = Instant::now();
            }
            anyhow::Ok(stalls)
        });
        let result = work();
        drop(stop);
        let stalls = probe.join().map_err(|_| anyhow!("the stall probe has panicked"))?;
        Ok((result?, stalls.context("sync a file")?))
    })
}

/// Like [`beside`], with only the longest delay.
pub(crate) fn longest_stall<T>(
    folder: &Path,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Duration)> {
    let (result, stalls) = beside(folder, Duration::from_millis(50), work)?;
    Ok((result, stalls.iter().map(|stall| stall.end - stall.start).max().unwrap_or_default()))
}
