//! The audit log (`--audit-log-outputs`): a JSON line for each write, administrative request and denial that this member receives.
//!
//! ```text
//!  end of a call ─► Audit::write ─► buffer ─► thread "audit", a batch every 50 ms ─► outputs
//! ```
//!
//! No request waits for an output. A record that does not fit into the buffer, or whose write fails, is dropped and counted. It has used up its
//! number, so readers see the gap. Records contain names and keys, but no values, passwords or tokens.

mod record;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use metrics::Counter;

use crate::config::AuditOutputs;
pub(crate) use record::{Fields, Record, Verdict};

/// Limit on the records that wait: about 30,000 usual ones. The thread may hold as much again.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// Memory that a buffer keeps between batches.
const KEPT_BYTES: usize = 1 << 20;
/// Pause between two batches, so that a record costs no system call.
const PAUSE: Duration = Duration::from_millis(50);
/// If a write has taken this long when the outputs are replaced, the new outputs get a new thread.
const HUNG_AFTER: Duration = Duration::from_secs(1);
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
    /// Outputs for the thread to switch to, after it has written `lines`.
    next_outputs: Option<AuditOutputs>,
    /// Number of threads that were started. All but the last end after their write.
    threads: u64,
    /// When the last thread began the batch that it is writing.
    writing_since: Option<Instant>,
    /// The thread waits, and has written everything.
    is_idle: bool,
    is_closed: bool,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("sequence", &self.sequence).finish_non_exhaustive()
    }
}

impl Audit {
    /// Creates a log that is off.
    pub(crate) fn new(member_id: u64) -> Self {
        let shared = Arc::new(Shared::default());
        shared.lock().member = format!("{member_id:x}");
        Self { is_on: AtomicBool::new(false), includes_reads: AtomicBool::new(false), shared }
    }

    /// Replaces the outputs. Without any, the log is off. After an error nothing has changed.
    pub(crate) fn configure(
        &self,
        outputs: AuditOutputs,
        includes_reads: bool,
    ) -> std::io::Result<()> {
        let (mut state, is_on) = (self.shared.lock(), !outputs.is_empty());
        let is_hung = state.writing_since.is_some_and(|since| since.elapsed() > HUNG_AFTER);
        if is_on && (state.threads == 0 || is_hung) {
            let (shared, number) = (Arc::clone(&self.shared), state.threads + 1);
            std::thread::Builder::new()
                .name("audit".to_owned())
                .spawn(move || shared.run(number))?;
            (state.threads, state.writing_since) = (number, None);
        }
        state.next_outputs = Some(outputs);
        self.includes_reads.store(includes_reads, Ordering::Relaxed);
        self.is_on.store(is_on, Ordering::Relaxed);
        self.shared.wake(state);
        Ok(())
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Whether a request of this class is recorded if it ends in this way.
    pub(crate) fn wants(&self, class: Class, verdict: Verdict) -> bool {
        let is_wanted_read = || class == Class::Read && self.includes_reads.load(Ordering::Relaxed);
        self.is_on() && (class == Class::Write || verdict == Verdict::Denied || is_wanted_read())
    }

    /// Queues a record. Never waits for an output.
    pub(crate) fn write(&self, record: &Record<'_>) {
        let mut guard = self.shared.lock();
        let state = &mut *guard;
        state.sequence += 1;
        if state.lines.len() >= BUFFER_BYTES_MAX {
            return self.shared.dropped.count();
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        record.encode(&mut state.lines, state.clock.format(now), state.sequence, &state.member);
        state.line_count += 1;
        self.shared.wake(guard);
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
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        let (mut outputs, mut lines, mut has_failed) = (Vec::new(), Vec::new(), false);
        loop {
            let mut state = self.lock();
            if state.threads != number {
                return;
            }
            state.writing_since = None;
            while state.lines.is_empty() && state.next_outputs.is_none() {
                if state.is_closed {
                    return;
                }
                state.is_idle = true;
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            state.writing_since = Some(Instant::now());
            std::mem::swap(&mut state.lines, &mut lines);
            let (count, mut next) =
                (std::mem::take(&mut state.line_count), state.next_outputs.take());
            drop(state);
            // The last records before the log is turned off go to the old outputs.
            if let Some(next) = next.take_if(|next| !next.is_empty()) {
                outputs = next;
            }
            if count > 0 {
                has_failed = !self.write_batch(&mut outputs, &lines, has_failed);
                self.dropped.add(if has_failed { count } else { 0 });
            }
            outputs = next.unwrap_or(outputs);
            lines.clear();
            lines.shrink_to(KEPT_BYTES);
            std::thread::sleep(PAUSE);
        }
    }

    /// Returns true if all outputs have taken the lines.
    fn write_batch(&self, outputs: &mut AuditOutputs, lines: &[u8], has_failed: bool) -> bool {
        // A failed write may have left half a line.
        let separator: &[u8] = if has_failed { b"\n" } else { b"" };
        let mut is_written = true;
        for output in outputs {
            let written = output.write_all(separator).and_then(|()| output.write_all(lines));
            if let Err(error) = written.and_then(|()| output.flush()) {
                is_written = false;
                if !has_failed {
                    tracing::error!(%error, "failed to write the audit log; dropping records until it works again");
                }
            }
        }
        is_written
    }
}

#[cfg(test)]
mod tests;
