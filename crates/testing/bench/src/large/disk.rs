//! Counts the reads from the disk, and times plain reads and copies of a database for comparison.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::fs::{Advice, fadvise, major, minor};

use crate::process;

/// The reads so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reads {
    /// Bytes that one process has read.
    pub(super) bytes: u64,
    /// Read requests of the whole device: the kernel does not count them per process. `None` if the folder is not on a block device.
    requests: Option<u64>,
}

impl Reads {
    /// Reads the counters. `pid` is `None` for a process that has yet to start.
    pub(super) fn of(pid: Option<u32>, folder: &Path) -> Result<Self> {
        let device = folder.metadata()?.dev();
        let stat =
            fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)));
        let requests = stat.ok().and_then(|stat| stat.split_whitespace().next()?.parse().ok());
        Ok(Self { bytes: pid.map_or(Ok(0), process::read_bytes)?, requests })
    }

    /// Formats the reads since `before`: the bytes as a multiple of the file, and the requests.
    pub(super) fn since(self, before: Self, file_bytes: u64) -> String {
        let factor = (self.bytes - before.bytes) as f64 / file_bytes as f64;
        let requests = self.requests.zip(before.requests).map(|(after, before)| after - before);
        format!(
            "{factor:.2} / {}",
            requests.map_or("unknown".to_owned(), |count| count.to_string())
        )
    }
}

/// Takes a file out of the page cache, except for pages that a process has mapped.
pub(super) fn evict(path: &Path) -> Result<()> {
    let file = File::open(path)?;
    file.sync_data()?;
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Returns the time to read the first `bytes` of an uncached file, which is evicted again afterwards.
pub(super) fn time_read(path: &Path, bytes: u64) -> Result<Duration> {
    evict(path)?;
    let (mut source, mut buffer) = (File::open(path)?.take(bytes), vec![0; 1 << 20]);
    let begun = Instant::now();
    while source.read(&mut buffer)? > 0 {}
    let took = begun.elapsed();
    evict(path)?;
    Ok(took)
}

/// Returns the time for a durable copy of the first `bytes` of a file on the same volume, without reflinks. The copy is deleted again.
pub(super) fn time_copy(path: &Path, bytes: u64) -> Result<Duration> {
    let folder = path.parent().context("no folder")?;
    let (mut source, mut copy) = (File::open(path)?.take(bytes), tempfile::tempfile_in(folder)?);
    rustix::fs::syncfs(&copy)?;
    let (begun, mut buffer) = (Instant::now(), vec![0; 1 << 20]);
    while let length @ 1.. = source.read(&mut buffer)? {
        copy.write_all(&buffer[..length])?;
    }
    copy.sync_all()?;
    let took = begun.elapsed();
    // Freeing the blocks must not overlap with the next measurement.
    copy.set_len(0)?;
    copy.sync_all()?;
    // Pages that this process has cached would not count against a member's limit.
    evict(path)?;
    Ok(took)
}
