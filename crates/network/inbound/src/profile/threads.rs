//! CPU times of this process' threads, from the kernel's scheduler.

use std::collections::BTreeMap;
use std::{fs, io};

/// CPU time of a thread, or of several, in nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Time {
    /// Time on a CPU.
    pub(super) ran: u64,
    /// Time that the thread was ready to run and waited for a CPU.
    pub(super) waited: u64,
}

/// The threads of this process, and their times since the first reading.
#[derive(Debug, Default)]
pub(super) struct ThreadTimes {
    threads: BTreeMap<u32, Thread>,
    has_looked: bool,
}

#[derive(Debug)]
struct Thread {
    name: String,
    /// Times at the first reading; zero for a thread that started later.
    before: Time,
    now: Time,
}

impl ThreadTimes {
    /// Reads the times of all threads.
    ///
    /// # Errors
    /// The kernel does not provide these times, or they cannot be read.
    pub(super) fn read_all(&mut self) -> io::Result<()> {
        for entry in fs::read_dir("/proc/self/task")? {
            let entry = entry?;
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            let read = |file: &str| fs::read_to_string(entry.path().join(file));
            let (name, figures) = match (read("comm"), read("schedstat")) {
                (Ok(name), Ok(figures)) => (name, figures),
                // The thread has ended meanwhile.
                (Err(_), _) => continue,
                (Ok(_), Err(error)) if error.raw_os_error() == Some(ESRCH) => continue,
                (Ok(_), Err(_)) if read("comm").is_err() => continue,
                (Ok(_), Err(error)) => return Err(error),
            };
            let Some(now) = parse(&figures) else {
                return Err(io::Error::new(io::ErrorKind::InvalidData, figures));
            };
            self.note(id, name.trim_end(), now);
        }
        self.has_looked = true;
        Ok(())
    }

    fn note(&mut self, id: u32, name: &str, now: Time) {
        let before = if self.has_looked { Time::default() } else { now };
        let new = || Thread { name: name.to_owned(), before, now };
        self.threads.entry(id).or_insert_with(new).now = now;
    }

    /// Returns the times between the first and the last reading, summed up by thread name.
    pub(super) fn totals(&self) -> BTreeMap<&str, Time> {
        let mut totals: BTreeMap<&str, Time> = BTreeMap::new();
        for thread in self.threads.values() {
            let total = totals.entry(&thread.name).or_default();
            // If the thread id was reused, the new thread's times start at zero.
            total.ran += thread.now.ran.saturating_sub(thread.before.ran);
            total.waited += thread.now.waited.saturating_sub(thread.before.waited);
        }
        totals
    }
}

/// "No such process": the thread ended between the reading of its name and of its times.
const ESRCH: i32 = rustix::io::Errno::SRCH.raw_os_error();

/// Parses `schedstat`: nanoseconds on a CPU, nanoseconds waiting for one, number of time slices.
fn parse(figures: &str) -> Option<Time> {
    let mut figures = figures.split_ascii_whitespace().map(str::parse);
    let (Some(Ok(ran)), Some(Ok(waited))) = (figures.next(), figures.next()) else { return None };
    Some(Time { ran, waited })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_times_are_summed_up_by_name() {
        let time = |ran, waited| Time { ran, waited };
        let mut times = ThreadTimes::default();
        times.note(1, "heart", time(100, 10));
        times.note(2, "rpc", time(50, 5));
        times.has_looked = true;
        times.note(1, "heart", time(130, 11));
        times.note(3, "rpc", time(7, 0));
        times.note(2, "rpc", time(55, 5));
        let expected = BTreeMap::from([("heart", time(30, 1)), ("rpc", time(12, 0))]);
        assert_eq!(times.totals(), expected);
    }

    #[test]
    fn schedstat_is_parsed() {
        assert_eq!(
            parse("55284466 581748949 86\n"),
            Some(Time { ran: 55_284_466, waited: 581_748_949 })
        );
        for bad in ["", "1", "1 x 2", "-1 2 3"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
