//! Measures stalls of the machine itself, which cause elections and failed requests that no injected fault explains.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `work` beside a thread that sleeps and syncs a file in `folder`. Also returns that thread's longest delay.
pub(super) fn measure<T>(folder: &Path, work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
    let file = tempfile::tempfile_in(folder).context("make a file to sync")?;
    std::thread::scope(|scope| {
        let (stop, stopped) = channel::<()>();
        let probe = scope.spawn(move || {
            let (mut longest, mut last) = (Duration::ZERO, Instant::now());
            while stopped.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                file.write_all_at(b"probe", 0).and_then(|()| file.sync_data())?;
                longest = longest.max(last.elapsed().saturating_sub(PROBE_INTERVAL));
                last = Instant::now();
            }
            anyhow::Ok(longest)
        });
        let result = work();
        drop(stop);
        let longest = probe.join().map_err(|_| anyhow!("the stall probe has panicked"))?;
        Ok((result?, longest.context("sync a file")?))
    })
}
