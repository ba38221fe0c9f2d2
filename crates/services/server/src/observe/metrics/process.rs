//! Statistics of this process from the operating system (`/proc/self`).

use std::{fs, io};

/// The statistics at one moment. A value that cannot be read is `None`.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) resident_bytes: Option<f64>,
    /// Resident memory that no file backs.
    pub(crate) anonymous_bytes: Option<f64>,
    pub(crate) virtual_bytes: Option<f64>,
    pub(crate) virtual_bytes_max: Option<f64>,
    /// Unix time of the start.
    pub(crate) start_seconds: Option<f64>,
    pub(crate) descriptors: Option<f64>,
    pub(crate) descriptors_max: Option<f64>,
    pub(crate) threads: Option<f64>,
    /// Threads, and tasks of the current runtime.
    pub(crate) tasks_and_threads: Option<f64>,
    /// Traffic of the whole network namespace.
    pub(crate) received_bytes: Option<f64>,
    pub(crate) sent_bytes: Option<f64>,
}

impl Process {
    pub(crate) fn read() -> Self {
        let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // The process name in parentheses may contain any character, so split behind it. The first field after it is number 3.
        let fields: Vec<&str> =
            stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
        let field =
            |number: usize| fields.get(number - 3).and_then(|text| text.parse::<f64>().ok());
        let ticks_per_second = rustix::param::clock_ticks_per_second() as f64;
        let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
        let threads = field(20);
        let tasks = tokio::runtime::Handle::try_current()
            .ok()
            .map(|runtime| runtime.metrics().num_alive_tasks() as f64);
        let (received_bytes, sent_bytes) = network_bytes().unzip();
        Self {
            cpu_seconds: field(14)
                .zip(field(15))
                .map(|(user, system)| (user + system) / ticks_per_second),
            resident_bytes: field(24).map(|pages| pages * rustix::param::page_size() as f64),
            anonymous_bytes: anonymous_bytes(),
            virtual_bytes: field(23),
            virtual_bytes_max: limit(&limits, "Max address space"),
            start_seconds: field(22)
                .and_then(|ticks| Some(boot_time()? + ticks / ticks_per_second)),
            descriptors: open_descriptors().ok().map(|open| open as f64),
            descriptors_max: descriptor_limit().ok().map(|limit| limit as f64),
            threads,
            tasks_and_threads: threads.zip(tasks).map(|(threads, tasks)| threads + tasks),
            received_bytes,
            sent_bytes,
        }
    }
}

/// Returns the number of open file descriptors.
pub(crate) fn open_descriptors() -> io::Result<u64> {
    Ok(fs::read_dir("/proc/self/fd")?.count() as u64)
}

/// Returns the limit on open file descriptors; the largest number if there is none.
pub(crate) fn descriptor_limit() -> io::Result<u64> {
    Ok(rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX))
}

fn anonymous_bytes() -> Option<f64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kibibytes: f64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1024.0)
}

/// Returns the boot time of the machine, in seconds since 1970.
fn boot_time() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Returns a soft limit by its name.
fn limit(limits: &str, name: &str) -> Option<f64> {
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    match line.split_whitespace().next()? {
        // Go shows the largest number too.
        "unlimited" => Some(u64::MAX as f64),
        number => number.parse().ok(),
    }
}

/// Returns the bytes received and sent on all network interfaces.
fn network_bytes() -> Option<(f64, f64)> {
    let table = fs::read_to_string("/proc/self/net/netstat").ok()?;
    let mut rows = table.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let (names, values) = (rows.next()?, rows.next()?);
    let of = |wanted: &str| {
        let place = names.split(' ').position(|name| name == wanted)?;
        values.split(' ').nth(place)?.parse::<f64>().ok()
    };
    Some((of("InOctets")?, of("OutOctets")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_are_present() {
        let process = Process::read();
        assert!(process.cpu_seconds.unwrap() >= 0.0, "{process:?}");
        for value in [
            process.resident_bytes,
            process.descriptors,
            process.descriptors_max,
            process.start_seconds,
        ] {
            assert!(value.unwrap() > 0.0, "{process:?}");
        }
    }

    #[test]
    fn process_limits_are_parsed() {
        let text = "Limit  Soft Limit  Hard Limit  Units\nMax open files  1024  4096  files\n\
                    Max address space  unlimited  unlimited  bytes\n";
        assert_eq!(limit(text, "Max open files"), Some(1024.0));
        assert_eq!(limit(text, "Max address space"), Some(u64::MAX as f64));
        assert_eq!(limit(text, "Max nothing"), None);
    }
}
