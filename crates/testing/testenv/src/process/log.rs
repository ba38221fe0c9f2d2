//! The log of a child process: a thread fills it, and tests wait for its lines.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, PipeReader, Write as _};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::lock;

/// Lines in memory: a few megabytes for each process.
const LINES_MAX: usize = 10_000;

/// Lines in error messages.
const TAIL_LINES: usize = 60;

/// Longest wait for the last lines of a process that has exited. Its own children may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Logs that [`show_logs_on_error`] keeps: enough for a cluster of five and its proxies.
const KEPT_LOGS_MAX: usize = 8;

/// The logs of the latest processes that were dropped. `None` outside [`show_logs_on_error`].
static KEPT_LOGS: Mutex<Option<VecDeque<String>>> = Mutex::new(None);

#[derive(Debug, Default)]
pub(super) struct Log {
    /// Locked for one line at a time.
    content: Mutex<Content>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Content {
    lines: VecDeque<String>,
    /// The number of older lines, which are no longer in memory.
    dropped: usize,
    complaints: Vec<String>,
    has_ended: bool,
}

impl Log {
    /// Starts the thread that reads the pipe to its end, and copies it to the file.
    pub(super) fn follow(reader: PipeReader, mut file: Option<File>) -> io::Result<Arc<Self>> {
        let log = Arc::new(Self::default());
        let sink = Arc::clone(&log);
        thread::Builder::new().name("member-log".to_owned()).spawn(move || {
            for mut line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
                let text = String::from_utf8_lossy(&line).into_owned();
                if let Some(file) = &mut file {
                    line.push(b'\n');
                    // Write errors are ignored: if reading stopped because of a full disk, the member would block on its log.
                    let _ = file.write_all(&line);
                }
                sink.push(text);
            }
            lock(&sink.content).has_ended = true;
            sink.changed.notify_all();
        })?;
        Ok(log)
    }

    fn push(&self, line: String) {
        let level = line.split_once("\"level\":\"").and_then(|(_, rest)| rest.split('"').next());
        let mut content = lock(&self.content);
        if matches!(level, Some("warn" | "error" | "panic" | "fatal")) {
            content.complaints.push(line.clone());
        }
        if content.lines.len() == LINES_MAX {
            content.lines.pop_front();
            content.dropped += 1;
        }
        content.lines.push_back(line);
        self.changed.notify_all();
    }

    /// Yields all lines until the log ends, and errors after the deadline.
    pub(super) fn lines(
        self: Arc<Self>,
        deadline: Instant,
    ) -> impl Iterator<Item = io::Result<String>> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let content =
                self.wait_while(deadline, |content| next >= content.dropped + content.lines.len());
            next = next.max(content.dropped);
            match content.lines.get(next - content.dropped) {
                None if content.has_ended => None,
                Some(line) if Instant::now() < deadline => {
                    next += 1;
                    Some(Ok(line.clone()))
                }
                Some(_) | None => Some(Err(io::ErrorKind::TimedOut.into())),
            }
        })
    }

    /// Waits for the last lines of a process that has exited.
    pub(super) fn drain(&self) {
        drop(self.wait_while(Instant::now() + DRAIN_TIMEOUT, |_| true));
    }

    /// Waits while the condition holds, but not beyond the deadline or the end of the log.
    fn wait_while(
        &self,
        deadline: Instant,
        holds: impl Fn(&Content) -> bool,
    ) -> MutexGuard<'_, Content> {
        let left = deadline.saturating_duration_since(Instant::now());
        let keeps_waiting = |content: &mut Content| !content.has_ended && holds(content);
        let waited = self.changed.wait_timeout_while(lock(&self.content), left, keeps_waiting);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    pub(super) fn tail(&self) -> String {
        let content = lock(&self.content);
        let tail = content.lines.range(content.lines.len().saturating_sub(TAIL_LINES)..);
        tail.map(|line| format!("  {line}\n")).collect()
    }

    pub(super) fn complaints(&self) -> Vec<String> {
        lock(&self.content).complaints.clone()
    }
}

/// Runs the main function of a binary that starts servers. Their logs are printed only if it fails or panics.
pub fn show_logs_on_error<T, E>(run: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    *lock(&KEPT_LOGS) = Some(VecDeque::new());
    let result = run();
    let logs = lock(&KEPT_LOGS).take().unwrap_or_default();
    if result.is_err() {
        logs.into_iter().for_each(show);
    }
    result
}

/// Prints the log of a dropped process, or keeps it for [`show_logs_on_error`].
#[allow(clippy::print_stderr, reason = "the test harness captures only the print macros")]
pub(super) fn show(log: String) {
    match lock(&KEPT_LOGS).as_mut() {
        Some(logs) if !thread::panicking() => {
            if logs.len() == KEPT_LOGS_MAX {
                logs.pop_front();
            }
            logs.push_back(log);
        }
        Some(_) | None => eprintln!("{log}"),
    }
}
