//! The queue of a log output. A thread writes its lines, so that no other thread waits for an output that hangs: a pipe that
//! nobody reads, or a disk that does not answer.
//!
//! ```text
//! thread that logs ──► Queue ──► thread "log lines" ──► output
//! ```
//!
//! A queue holds at most [`BYTES_MAX`]; the thread may hold as much again. Further lines are dropped. When the output takes lines
//! again, a line in their place says how many are missing. Lines that could not be written, for example to a full disk, count as
//! missing too.
//!
//! Lines are lost if the process is killed before they are written. Before the process ends by itself, it calls [`Queue::flush`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use locks::{Condvar, Mutex, MutexGuard};

/// Limit on the lines in a queue: more than ten thousand usual lines.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// Memory that a line takes besides its text, roughly.
const OVERHEAD_BYTES: usize = 128;
/// An output that takes no line for so long is not waited for at the end of the process.
const STALL: Duration = Duration::from_secs(1);

/// A finished line.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) level: &'static str,
    pub(crate) caller: String,
    /// The line in its format, newline included.
    pub(crate) text: String,
    pub(crate) time: SystemTime,
}

/// Lines on their way to an output.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// Never locked while a line is written.
    state: Mutex<State>,
    /// Wakes the thread that writes.
    filled: Condvar,
    /// Wakes threads in [`Queue::flush`].
    drained: Condvar,
    /// Lines that the output has taken or refused. Relaxed: it is only compared with its own earlier values.
    done: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<Arc<Entry>>,
    len_bytes: usize,
    /// Number of dropped lines. After the first, all are dropped until the thread takes the queue, so that there is one gap.
    dropped: u64,
    /// Whether the thread waits for a line, and everything is written.
    is_idle: bool,
}

impl Queue {
    /// Starts the thread that calls `write` for each line. `missing` makes the line that says how many are missing.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(crate) fn start(
        mut write: impl FnMut(&Entry) -> io::Result<()> + Send + 'static,
        missing: impl Fn(u64) -> Entry + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let own = Arc::clone(&queue);
        std::thread::Builder::new().name("log lines".to_owned()).spawn(move || {
            let (mut lines, mut lost) = (Vec::new(), 0);
            loop {
                lost += own.take(&mut lines);
                for line in lines.drain(..) {
                    if write(&line).is_err() {
                        lost += 1;
                    }
                    own.done.fetch_add(1, Ordering::Relaxed);
                }
                if lost > 0 && write(&missing(lost)).is_ok() {
                    lost = 0;
                }
            }
        })?;
        Ok(queue)
    }

    /// Adds a line, or drops it if the queue is full. Does not wait.
    pub(crate) fn push(&self, line: &Arc<Entry>) {
        let mut state = self.lock();
        let len_bytes = state.len_bytes + line.text.len() + OVERHEAD_BYTES;
        // A queue that is empty takes a line of any length.
        let is_full = !state.lines.is_empty() && len_bytes > BYTES_MAX;
        if is_full || state.dropped > 0 {
            state.dropped += 1;
            return;
        }
        state.len_bytes = len_bytes;
        state.lines.push(Arc::clone(line));
        // A thread that is busy needs no system call to find the line.
        if std::mem::take(&mut state.is_idle) {
            drop(state);
            self.filled.notify_one();
        }
    }

    /// Waits for lines, and swaps them with the empty `lines`. Returns the number of lines that were dropped after them.
    fn take(&self, lines: &mut Vec<Arc<Entry>>) -> u64 {
        let mut state = self.lock();
        while state.lines.is_empty() {
            state.is_idle = true;
            self.drained.notify_all();
            state = self.filled.wait(state);
        }
        state.is_idle = false;
        state.len_bytes = 0;
        std::mem::swap(&mut state.lines, lines);
        std::mem::take(&mut state.dropped)
    }

    /// Waits until all lines are written, at most until the deadline. Gives up earlier if the output takes no line for [`STALL`].
    pub(crate) fn flush(&self, deadline: Instant) {
        let mut state = self.lock();
        while !state.is_idle || !state.lines.is_empty() {
            let done = self.done.load(Ordering::Relaxed);
            let left = deadline.saturating_duration_since(Instant::now()).min(STALL);
            let (next, timeout) = self.drained.wait_timeout(state, left);
            let is_stalled = left < STALL || done == self.done.load(Ordering::Relaxed);
            if timeout.timed_out() && is_stalled {
                return;
            }
            state = next;
        }
    }

    /// Locks the state.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    fn line(text: String) -> Arc<Entry> {
        Arc::new(Entry { level: "info", caller: String::new(), text, time: SystemTime::UNIX_EPOCH })
    }

    fn missing(count: u64) -> Entry {
        Arc::into_inner(line(format!("{count} missing"))).unwrap()
    }

    /// A queue whose output hangs until the sender is dropped; then it takes the lines that the receiver gives.
    fn hanging() -> (Arc<Queue>, Sender<()>, Receiver<String>) {
        let (opened, gate) = channel::<()>();
        let (taken, lines) = channel();
        let write = move |line: &Entry| {
            let _ = gate.recv();
            taken.send(line.text.clone()).map_err(io::Error::other)
        };
        (Queue::start(write, missing).unwrap(), opened, lines)
    }

    fn in_a_minute() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[test]
    fn log_output_that_hangs_loses_lines_beyond_the_limit_and_says_how_many() {
        const COUNT: usize = 3 * BYTES_MAX / 1000;
        let (queue, opened, lines) = hanging();
        // None of these waits.
        for number in 0..COUNT {
            queue.push(&line(format!("{number:01000}")));
        }
        assert!(queue.lock().len_bytes <= BYTES_MAX);
        drop(opened);
        queue.flush(in_a_minute());
        queue.push(&line("later".to_owned()));
        queue.flush(in_a_minute());
        let lines: Vec<String> = lines.try_iter().collect();
        let written = lines.len() - 2;
        assert!(written > BYTES_MAX / 2000 && written < COUNT, "{written}");
        for (number, line) in lines[..written].iter().enumerate() {
            assert_eq!(line.parse(), Ok(number));
        }
        assert_eq!(lines[written..], [format!("{} missing", COUNT - written), "later".to_owned()]);
    }

    #[test]
    fn log_lines_that_a_full_disk_refused_are_counted() {
        let (taken, lines) = channel();
        let mut attempts = 0;
        let write = move |line: &Entry| {
            attempts += 1;
            if attempts <= 3 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            taken.send(line.text.clone()).map_err(io::Error::other)
        };
        let queue = Queue::start(write, missing).unwrap();
        // The first two attempts are for this line, and for the one about it.
        queue.push(&line("a".to_owned()));
        queue.flush(in_a_minute());
        queue.push(&line("b".to_owned()));
        queue.flush(in_a_minute());
        assert_eq!(lines.try_iter().collect::<Vec<_>>(), ["2 missing"]);
    }

    #[test]
    fn log_output_that_hangs_delays_the_end_for_a_moment_only() {
        let (queue, _opened, _lines) = hanging();
        queue.push(&line("a".to_owned()));
        let begun = Instant::now();
        queue.flush(in_a_minute());
        assert!(begun.elapsed() < Duration::from_secs(30));
    }
}
