//! CPU time, memory and disk writes of the servers' processes, from `/proc`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

/// Interval between samples of anonymous memory, for which the kernel keeps no peak. A process touches only a few
/// megabytes of new memory in this time.
const MEMORY_INTERVAL: Duration = Duration::from_millis(5);

/// The processes of the server: one for each member.
#[derive(Clone, Debug)]
pub(crate) struct Processes {
    folders: Vec<PathBuf>,
}

/// The kernel's counters at one moment, summed over all processes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Sample {
    /// CPU time of all its threads, user and system, in seconds (resolution: a clock tick, 10 ms).
    pub(crate) cpu_seconds: f64,
    /// Bytes written to disk: pages that the process made dirty, and direct writes.
    pub(crate) write_bytes: u64,
    /// Resident memory, in bytes.
    pub(crate) rss_bytes: u64,
    /// Peak resident memory, in bytes.
    pub(crate) rss_peak_bytes: u64,
    /// The part of the resident memory that is not a mapped file, in bytes.
    pub(crate) anonymous_bytes: u64,
}

impl Processes {
    /// Takes processes by their ids.
    pub(crate) fn new(pids: &[u32]) -> Self {
        Self { folders: pids.iter().map(|pid| PathBuf::from(format!("/proc/{pid}"))).collect() }
    }

    /// Reads the counters.
    pub(crate) fn sample(&self) -> Result<Sample> {
        let mut all = Sample::default();
        for folder in &self.folders {
            let one = Sample::of(folder)?;
            all.cpu_seconds += one.cpu_seconds;
            all.write_bytes += one.write_bytes;
            all.rss_bytes += one.rss_bytes;
            all.rss_peak_bytes += one.rss_peak_bytes;
            all.anonymous_bytes += one.anonymous_bytes;
        }
        Ok(all)
    }
}

impl Sample {
    fn of(folder: &Path) -> Result<Self> {
        let read = |name: &str| {
            let path = folder.join(name);
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
        };
        let stat = read("stat")?;
        let ticks = cpu_ticks(&stat).context("parse /proc/PID/stat")?;
        let io = read("io")?;
        let status = read("status")?;
        let kib = |key| {
            field(&status, key).map(|kib| kib * 1024).with_context(|| format!("{key} is missing"))
        };
        Ok(Self {
            // Seconds and bytes far below 2^52: the conversion is exact.
            cpu_seconds: ticks as f64 / rustix::param::clock_ticks_per_second() as f64,
            write_bytes: field(&io, "write_bytes:").context("write_bytes is missing")?,
            rss_bytes: kib("VmRSS:")?,
            rss_peak_bytes: kib("VmHWM:")?,
            anonymous_bytes: kib("RssAnon:")?,
        })
    }
}

/// Samples the anonymous memory (`RssAnon`) of processes on a thread, until it is dropped.
#[derive(Debug)]
pub(crate) struct PeakMemory(Arc<Mutex<Sampled>>);

#[derive(Debug, Default)]
struct Sampled {
    pids: Vec<u32>,
    peak_kib: u64,
}

impl PeakMemory {
    /// Starts sampling.
    pub(crate) fn start(pids: Vec<u32>) -> Self {
        let shared = Arc::new(Mutex::new(Sampled { pids, peak_kib: 0 }));
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || {
            while let Some(memory) = weak.upgrade().map(Self) {
                memory.sample();
                std::thread::sleep(MEMORY_INTERVAL);
            }
        });
        Self(shared)
    }

    /// Replaces the processes, after a restart.
    pub(crate) fn set_pids(&self, pids: Vec<u32>) {
        self.lock().pids = pids;
    }

    /// The largest sample of any one process, in MiB.
    pub(crate) fn peak_mib(&self) -> f64 {
        self.sample();
        self.lock().peak_kib as f64 / 1024.0
    }

    fn sample(&self) {
        let pids = self.lock().pids.clone();
        // A process that has exited has no sample. One that has only just started still shows the name and the memory of this one.
        let kib = pids.iter().filter_map(|pid| {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            field(&status, "RssAnon:").filter(|_| !status.starts_with("Name:\tbench\n"))
        });
        let kib = kib.max().unwrap_or(0);
        let mut sampled = self.lock();
        sampled.peak_kib = sampled.peak_kib.max(kib);
    }

    fn lock(&self) -> MutexGuard<'_, Sampled> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The bytes that a process has read from disks, including read-ahead.
pub(crate) fn read_bytes(pid: u32) -> Result<u64> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).context("read /proc/PID/io")?;
    field(&io, "read_bytes:").context("read_bytes is missing")
}

/// The number of open file descriptors of a process.
pub(crate) fn descriptors(pid: u32) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{pid}/fd")).context("list file descriptors")?.count())
}

/// Returns true while the process still has a deleted file open whose path ends with this text.
pub(crate) fn has_deleted_file(pid: u32, end: &str) -> Result<bool> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).context("list open files")?;
    // A descriptor that was closed meanwhile has no target.
    let mut targets = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let end = format!("{end} (deleted)");
    Ok(targets.any(|target| target.to_string_lossy().ends_with(&end)))
}

/// Lets this process and its children open as many file descriptors as the hard limit allows.
pub(crate) fn raise_descriptor_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .context("raise the limit of file descriptors")
}

/// The CPU time of each thread of a process, which the kernel counts in nanoseconds.
#[derive(Debug)]
pub(crate) struct ThreadTimes(BTreeMap<PathBuf, u64>);

impl ThreadTimes {
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).context("list threads")?;
        // A thread that has just ended has no file.
        let times = threads.filter_map(|thread| {
            let path = thread.ok()?.path().join("schedstat");
            let nanos = std::fs::read_to_string(&path).ok()?.split(' ').next()?.parse().ok()?;
            Some((path, nanos))
        });
        Ok(Self(times.collect()))
    }

    /// Returns the seconds that the threads have used since `earlier`. Threads that have ended in between are missing.
    pub(crate) fn seconds_since(&self, earlier: &Self) -> f64 {
        let used = self.0.iter().map(|(thread, now)| now - earlier.0.get(thread).unwrap_or(&0));
        used.sum::<u64>() as f64 / 1e9
    }
}

/// The CPU time of all children that this process has waited for.
pub(crate) fn children_seconds() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").context("read /proc/self/stat")?;
    let ticks = two_fields(&stat, 16).context("parse /proc/self/stat")?;
    Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

fn cpu_ticks(stat: &str) -> Option<u64> {
    two_fields(stat, 14)
}

/// Adds a field of `/proc/PID/stat` to the next. The second field is a name in brackets that may hold anything.
fn two_fields(stat: &str, number: usize) -> Option<u64> {
    let after_name = stat.get(stat.rfind(')')? + 1..)?;
    let mut fields = after_name.split_whitespace().skip(number - 3);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

fn field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_ticks_are_found_after_a_process_name_with_brackets() {
        let stat = "7 (a ) b) S 1 2 3 4 5 6 7 8 9 10 120 30 0 0";
        assert_eq!(cpu_ticks(stat), Some(150));
    }

    #[test]
    fn process_sample_has_memory_of_own_process() {
        let sample = Processes::new(&[std::process::id()]).sample().unwrap();
        assert!(sample.rss_bytes > 0 && sample.rss_peak_bytes >= sample.rss_bytes, "{sample:?}");
    }
}
