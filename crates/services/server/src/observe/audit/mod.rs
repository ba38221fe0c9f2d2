//! The audit log (`--audit-log-outputs`): a JSON line for each write, administrative request and denial that this member receives.
//!
//! ```text
//!  end of a call ─► Audit::write ─► buffer ─► thread "audit", a batch every 50 ms ─► outputs
//! ```
//!
//! No request waits for an output. A record that does not fit into the buffer, or whose write fails, is dropped and counted. It has used up its
//! number, so readers see the gap. Records contain names and keys, but no values, passwords or tokens.

mod record;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use locks::{Condvar, Mutex, MutexGuard};
use metrics::Counter;

use crate::config::AuditOutputs;
pub(crate) use record::{Fields, List, Record, Verdict};

/// Limit on the records that wait: about 30,000 usual ones. The thread may hold as much again.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// Memory that a buffer keeps between batches.
const KEPT_BYTES: usize = 1 << 20;
/// Pause between two batches, so that a record costs no system call.
const PAUSE: Duration = Duration::from_millis(50);
/// If a write has taken this long when the outputs are replaced, the new outputs get a new thread.
const HUNG_AFTER: Duration = Duration::from_secs(1);
/// `etcdctl doctor` reports a write that has taken this long.
const REPORT_HUNG_AFTER: Duration = Duration::from_secs(5);
/// Longest wait for the last records when the member stops.
const FLUSH_LIMIT: Duration = Duration::from_secs(2);

/// The kind of a request. It decides whether the request is audited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// A write, or an administrative request.
    Write,
    /// A read.
    Read,
    /// A keep-alive, a health check or a poll for status. Only its denial is recorded.
    Routine,
}

/// The audit log of a member. Dropping it ends its thread.
#[derive(Debug)]
pub(crate) struct Audit {
    /// Both are relaxed: a request during a reload may be recorded by either settings.
    is_on: AtomicBool,
    includes_reads: AtomicBool,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Held to format a record, never during a write.
    state: Mutex<State>,
    changed: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct State {
    member: String,
    lines: Vec<u8>,
    line_count: u64,
    /// Number of the last record.
    sequence: u64,
    clock: record::Clock,
    /// Changes of the outputs that the thread makes before it writes `lines`.
    switches: VecDeque<Switch>,
    /// Number of threads that were started. All but the last end after their write.
    threads: u64,
    /// When the last thread began the batch that it is writing.
    writing_since: Option<Instant>,
    /// Why the last batch for the current outputs failed.
    error: Option<String>,
    /// The thread waits, and has written everything.
    is_idle: bool,
    is_closed: bool,
}

/// A change of the outputs.
struct Switch {
    /// The last records for the old outputs.
    lines: Vec<u8>,
    line_count: u64,
    outputs: AuditOutputs,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("sequence", &self.sequence).finish_non_exhaustive()
    }
}

impl State {
    fn append(&mut self, record: &Record<'_>) {
        self.sequence += 1;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        record.encode(&mut self.lines, self.clock.format(now), self.sequence, &self.member);
        self.line_count += 1;
    }
}

impl Audit {
    /// Creates a log that is off.
    pub(crate) fn new(member_id: ids::MemberId) -> Self {
        let shared = Arc::new(Shared::default());
        shared.lock().member = member_id.to_string();
        Self { is_on: AtomicBool::new(false), includes_reads: AtomicBool::new(false), shared }
    }

    /// Replaces the outputs. Without any, the log is off. After an error nothing has changed.
    ///
    /// `change` describes new settings. The old outputs get it as their last record, unless they hang, and the new ones as their first.
    pub(crate) fn configure(
        &self,
        outputs: AuditOutputs,
        includes_reads: bool,
        change: Option<&Record<'_>>,
    ) -> std::io::Result<()> {
        let (mut state, is_on) = (self.shared.lock(), !outputs.is_empty());
        let is_hung = state.writing_since.is_some_and(|since| since.elapsed() > HUNG_AFTER);
        let is_new_thread = is_on && (state.threads == 0 || is_hung);
        if is_new_thread {
            let (shared, number) = (Arc::clone(&self.shared), state.threads + 1);
            std::thread::Builder::new()
                .name("audit".to_owned())
                .spawn(move || shared.run(number))?;
            (state.threads, state.writing_since) = (number, None);
        }
        let mut switch = Switch { lines: Vec::new(), line_count: 0, outputs };
        if self.is_on() && !is_new_thread && (change.is_some() || !is_on) {
            if let Some(change) = change {
                state.append(change);
            }
            switch.lines = std::mem::take(&mut state.lines);
            switch.line_count = std::mem::take(&mut state.line_count);
        }
        state.switches.push_back(switch);
        if let Some(change) = change.filter(|_| is_on) {
            state.append(change);
        }
        self.includes_reads.store(includes_reads, Ordering::Relaxed);
        self.is_on.store(is_on, Ordering::Relaxed);
        self.shared.wake(state);
        Ok(())
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn includes_reads(&self) -> bool {
        self.includes_reads.load(Ordering::Relaxed)
    }

    /// Returns why records are being lost or delayed, if they are.
    pub(crate) fn problem(&self) -> Option<String> {
        let state = self.shared.lock();
        let hung = state.writing_since.filter(|since| since.elapsed() > REPORT_HUNG_AFTER);
        let hung =
            hung.map(|since| format!("a write has hung for {} s", since.elapsed().as_secs()));
        hung.or_else(|| state.error.clone()).filter(|_| self.is_on())
    }

    /// Whether a request of this class is recorded if it ends in this way.
    pub(crate) fn wants(&self, class: Class, verdict: Verdict) -> bool {
        let is_wanted_read = || class == Class::Read && self.includes_reads();
        self.is_on() && (class == Class::Write || verdict == Verdict::Denied || is_wanted_read())
    }

    /// Queues a record. Never waits for an output.
    pub(crate) fn write(&self, record: &Record<'_>) {
        let mut state = self.shared.lock();
        if state.lines.len() >= BUFFER_BYTES_MAX {
            state.sequence += 1;
            return self.shared.dropped.count();
        }
        state.append(record);
        self.shared.wake(state);
    }

    /// Returns the number of all records, and of the dropped ones.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.shared.lock().sequence, self.shared.dropped.get())
    }

    /// Waits until all records are written, for at most [`FLUSH_LIMIT`].
    pub(crate) async fn flush(&self) {
        let written = async {
            while !self.shared.is_written() {
                tokio::time::sleep(PAUSE / 10).await;
            }
        };
        if tokio::time::timeout(FLUSH_LIMIT, written).await.is_err() {
            tracing::warn!("stopping before the audit log is written: an output is too slow");
        }
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.is_closed = true;
        self.shared.wake(state);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn wake(&self, mut state: MutexGuard<'_, State>) {
        if std::mem::take(&mut state.is_idle) {
            drop(state);
            self.changed.notify_one();
        }
    }

    fn is_written(&self) -> bool {
        let state = self.lock();
        state.is_idle || state.threads == 0
    }

    fn run(&self, number: u64) {
        let (mut outputs, mut lines, mut error) = (Vec::new(), Vec::new(), None);
        let mut has_failed = false;
        loop {
            let mut state = self.lock();
            if state.threads != number {
                return;
            }
            state.writing_since = None;
            state.error.clone_from(&error);
            while state.lines.is_empty() && state.switches.is_empty() {
                if state.is_closed {
                    return;
                }
                state.is_idle = true;
                state = self.changed.wait(state);
            }
            state.writing_since = Some(Instant::now());
            let (count, next) = if let Some(switch) = state.switches.pop_front() {
                lines = switch.lines;
                (switch.line_count, Some(switch.outputs))
            } else {
                std::mem::swap(&mut state.lines, &mut lines);
                (std::mem::take(&mut state.line_count), None)
            };
            drop(state);
            if count > 0 {
                error = write_batch(&mut outputs, &lines, has_failed).err();
                has_failed = error.is_some();
                self.dropped.add(if has_failed || outputs.is_empty() { count } else { 0 });
            }
            lines.clear();
            lines.shrink_to(KEPT_BYTES);
            match next {
                Some(next) => (outputs, error) = (next, None),
                None => std::thread::sleep(PAUSE),
            }
        }
    }
}

/// Writes the lines to all outputs. Returns the error of the last one that failed.
fn write_batch(outputs: &mut AuditOutputs, lines: &[u8], has_failed: bool) -> Result<(), String> {
    // A failed write may have left half a line.
    let separator: &[u8] = if has_failed { b"\n" } else { b"" };
    let mut result = Ok(());
    for output in outputs {
        let written = output.write_all(separator).and_then(|()| output.write_all(lines));
        if let Err(error) = written.and_then(|()| output.flush()) {
            if !has_failed {
                tracing::error!(%error, "failed to write the audit log; dropping records until it works again");
            }
            result = Err(error.to_string());
        }
    }
    result
}

#[cfg(test)]
mod tests;
