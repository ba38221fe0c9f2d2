//! Runs a workload in a closed or open loop and measures it.
//!
//! Closed loop: each of N callers starts its next operation when the previous one has ended. Latencies are those of
//! single operations, and the throughput is the most that the server can do for N callers.
//!
//! Open loop: operations start at a fixed rate, whether or not earlier ones have ended. The latency counts from the
//! *intended* start, so it includes the time in which an operation waits for a free caller. A closed loop leaves that
//! time out ("coordinated omission", Tene 2013).
//!
//! ```text
//!  time ──►  warm-up          | measured                          | drain
//!                             | latencies of those that begin here| their answers are awaited, no new ones begin
//!                             | throughput: those that end here   |
//!            server counters ─┘ read ..... and read again ────────┘
//! ```

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::sync::{Mutex, mpsc};

use crate::process::{Processes, Sample};

/// The longest latency that the histogram can hold, in nanoseconds.
const LATENCY_MAX: u64 = 120_000_000_000;

/// Longest measured time and longest warm-up.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(86_400);

/// Highest rate of an open loop. The starts of operations that are late are kept in memory.
const RATE_MAX: f64 = 1_000_000.0;

/// Longest wait for the operations that are in progress at the end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the progress bar is drawn.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Length, rate and number of callers of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Number of callers. Each has one operation in progress at a time.
    pub(crate) clients: usize,
    /// Time at the start that is not measured.
    pub(crate) warmup: Duration,
    /// Measured time, after the warm-up.
    pub(crate) duration: Duration,
    /// Operations per second (open loop); `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    /// Ends the run after this many operations, if `duration` has not passed by then. Such a run has no warm-up.
    pub(crate) total: Option<u64>,
    /// Whether to draw a progress bar on standard error.
    pub(crate) has_progress: bool,
}

/// Results of a run.
pub(crate) struct Measured {
    /// Latencies in nanoseconds, of the operations that began inside the measured time.
    pub(crate) latencies: Histogram<u64>,
    /// Operations that ended inside the measured time.
    pub(crate) operations: u64,
    /// Operations that succeeded at any time.
    pub(crate) succeeded: u64,
    /// Number of operations that failed, and the text of the first error.
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    /// The measured time.
    pub(crate) elapsed: Duration,
    /// The server's counters at the start and at the end of the measured time.
    pub(crate) server: Option<(Sample, Sample)>,
}

/// Counts operations and their latencies. Shared by all callers, which run on one thread.
pub(crate) struct Meter {
    start: Instant,
    measured_from: Instant,
    /// The planned end; replaced by the actual end if all operations are done earlier.
    measured_until: Cell<Instant>,
    latencies: RefCell<Histogram<u64>>,
    operations: Cell<u64>,
    done: Cell<u64>,
    errors: Cell<u64>,
    first_error: RefCell<Option<String>>,
}

impl Meter {
    fn new(start: Instant, measured_from: Instant, measured_until: Instant) -> Result<Self> {
        let latencies =
            Histogram::new_with_bounds(1, LATENCY_MAX, 3).context("make a histogram")?;
        Ok(Self {
            start,
            measured_from,
            measured_until: Cell::new(measured_until),
            latencies: RefCell::new(latencies),
            operations: Cell::new(0),
            done: Cell::new(0),
            errors: Cell::new(0),
            first_error: RefCell::new(None),
        })
    }

    /// Records an operation that began at `began` and has just ended. Workloads that count something other than calls
    /// (delivered events) call this themselves.
    pub(crate) fn record(&self, began: Instant) {
        self.record_at(began, Instant::now());
    }

    fn record_at(&self, began: Instant, ended: Instant) {
        self.done.set(self.done.get() + 1);
        let is_measured = |time| (self.measured_from..=self.measured_until.get()).contains(&time);
        // The server's counters are read at the same two moments, so its work for an operation is counted where it is done.
        if is_measured(ended) {
            self.operations.set(self.operations.get() + 1);
        }
        if is_measured(began) {
            let nanos = u64::try_from((ended - began).as_nanos()).unwrap_or(LATENCY_MAX);
            // Saturating: never fails.
            self.latencies.borrow_mut().saturating_record(nanos.min(LATENCY_MAX));
        }
    }

    fn fail(&self, error: &anyhow::Error) {
        self.errors.set(self.errors.get() + 1);
        self.first_error.borrow_mut().get_or_insert_with(|| format!("{error:#}"));
    }
}

/// Whether [`drive`] records the operations, or the operations do it themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recording {
    /// [`drive`] records a latency for each call of the operation.
    PerCall,
    /// The operation calls [`Meter::record`].
    ByOperation,
}

/// A call of an operation.
pub(crate) struct Call {
    /// The number of the caller, from 0.
    pub(crate) caller: usize,
    /// When the operation should begin. In an open loop it may begin later, and its latency counts from here.
    pub(crate) intended: Instant,
    pub(crate) meter: Rc<Meter>,
}

/// Parses the seconds of a flag.
pub(crate) fn parse_seconds(text: &str) -> Result<Duration, String> {
    let duration = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration
        .filter(|duration| *duration <= DURATION_MAX)
        .ok_or_else(|| format!("not a number from 0 to {}", DURATION_MAX.as_secs()))
}

/// Parses the rate of a flag.
pub(crate) fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| *rate > 0.0 && *rate <= RATE_MAX);
    rate.ok_or_else(|| format!("not a number above 0 and up to {RATE_MAX}"))
}

/// Calls the operation repeatedly, as planned.
pub(crate) async fn drive<F, Fut>(
    plan: &Plan,
    server: Option<&Processes>,
    recording: Recording,
    operation: F,
) -> Result<Measured>
where
    F: Fn(Call) -> Fut + 'static,
    Fut: Future<Output = Result<()>> + 'static,
{
    let warmup = if plan.total.is_some() { Duration::ZERO } else { plan.warmup };
    let start = Instant::now();
    let meter = Rc::new(Meter::new(start, start + warmup, start + warmup + plan.duration)?);
    let operation = Rc::new(operation);
    let schedule = Rc::new(Schedule::new(plan, &meter));
    let callers: Vec<_> = (0..plan.clients)
        .map(|caller| {
            let (meter, operation, schedule) =
                (Rc::clone(&meter), Rc::clone(&operation), Rc::clone(&schedule));
            tokio::task::spawn_local(async move {
                while let Some(intended) = schedule.next().await {
                    match operation(Call { caller, intended, meter: Rc::clone(&meter) }).await {
                        Ok(()) if recording == Recording::PerCall => meter.record(intended),
                        Ok(()) => {}
                        Err(error) => {
                            meter.fail(&error);
                            // A server that refuses at once must not turn the caller into a busy loop.
                            tokio::time::sleep(Duration::from_millis(10)).await;
                        }
                    }
                }
            })
        })
        .collect();
    let progress = plan
        .has_progress
        .then(|| tokio::task::spawn_local(show_progress(plan.clone(), Rc::clone(&meter))));
    tokio::time::sleep_until(meter.measured_from.into()).await;
    let before = server.map(Processes::sample).transpose()?;
    let mut drained = Box::pin(async move {
        for caller in callers {
            // If a caller has panicked, its message is on standard error already.
            let _ = caller.await;
        }
    });
    // Wait for the end of the measured time or of all operations, whichever comes first.
    let is_drained = tokio::select! {
        () = tokio::time::sleep_until(meter.measured_until.get().into()) => false,
        () = &mut drained => {
            meter.measured_until.set(Instant::now());
            true
        }
    };
    let elapsed = meter.measured_until.get() - meter.measured_from;
    let after = server.map(Processes::sample).transpose()?;
    let operations = meter.operations.get();
    // The latencies of operations in progress still count: without the slowest ones the result would look too good.
    if !is_drained {
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
    }
    if let Some(progress) = progress {
        progress.abort();
    }
    let latencies = meter.latencies.borrow().clone();
    let first_error = meter.first_error.borrow().clone();
    Ok(Measured {
        latencies,
        operations,
        succeeded: meter.done.get(),
        errors: meter.errors.get(),
        first_error,
        elapsed,
        server: before.zip(after),
    })
}

/// Tells the callers when to begin their next operations.
enum Schedule {
    /// Closed loop: at once, until the operations or the time are used up.
    Closed { left: Cell<u64>, meter: Rc<Meter> },
    /// Open loop: at the times that a pacing thread sends.
    Open { due: Mutex<mpsc::UnboundedReceiver<Instant>> },
}

impl Schedule {
    fn new(plan: &Plan, meter: &Rc<Meter>) -> Self {
        let Some(rate) = plan.rate else {
            return Self::Closed {
                left: Cell::new(plan.total.unwrap_or(u64::MAX)),
                meter: Rc::clone(meter),
            };
        };
        let (sender, receiver) = mpsc::unbounded_channel();
        let (start, until) = (meter.start, meter.measured_until.get());
        let total = plan.total.unwrap_or(u64::MAX);
        // A thread, because tokio's timer is only good to a millisecond.
        std::thread::spawn(move || {
            for due in open_loop(start, until, rate, total) {
                if let Some(wait) = due.checked_duration_since(Instant::now()) {
                    std::thread::sleep(wait);
                }
                if sender.send(due).is_err() {
                    return;
                }
            }
        });
        Self::Open { due: Mutex::new(receiver) }
    }

    /// Waits until the caller's next operation may begin and returns its intended start; `None` when the run is over.
    async fn next(&self) -> Option<Instant> {
        match self {
            Self::Closed { left, meter } => {
                let now = Instant::now();
                let count = left.get().checked_sub(1)?;
                left.set(count);
                (now < meter.measured_until.get()).then_some(now)
            }
            Self::Open { due } => due.lock().await.recv().await,
        }
    }
}

/// When the operations of an open loop begin: `rate` a second, evenly spread, from `start` until just before `until`.
fn open_loop(
    start: Instant,
    until: Instant,
    rate: f64,
    total: u64,
) -> impl Iterator<Item = Instant> {
    (0..total)
        // Rates and counts are far below 2^52. A time that no `Duration` can hold is after the end.
        .map_while(move |index| {
            start.checked_add(Duration::try_from_secs_f64(index as f64 / rate).ok()?)
        })
        .take_while(move |due| *due < until)
}

async fn show_progress(plan: Plan, meter: Rc<Meter>) {
    let total = plan.total.unwrap_or_else(|| {
        u64::try_from((plan.warmup + plan.duration).as_millis()).unwrap_or(u64::MAX)
    });
    let bar = ProgressBar::new(total);
    let style = ProgressStyle::with_template("{bar:40} {percent:>3}% {msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    let mut last = (Instant::now(), 0);
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let done = meter.done.get();
        let elapsed = meter.start.elapsed();
        let position = if plan.total.is_some() {
            done
        } else {
            u64::try_from(elapsed.as_millis()).unwrap_or(0)
        };
        bar.set_position(position);
        // Counts far below 2^52.
        let rate = (done - last.1) as f64 / last.0.elapsed().as_secs_f64();
        let phase = if Instant::now() < meter.measured_from { "warming up, " } else { "" };
        bar.set_message(format!("{phase}{rate:.0}/s, {} errors", meter.errors.get()));
        last = (Instant::now(), done);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_loop_begins_operations_evenly_until_the_end_or_the_total() {
        let start = Instant::now();
        let millis = |total, rate| -> Vec<u128> {
            open_loop(start, start + Duration::from_secs(1), rate, total)
                .map(|due| (due - start).as_millis())
                .collect()
        };
        assert_eq!(millis(u64::MAX, 4.0), [0, 250, 500, 750]);
        assert_eq!(millis(3, 4.0), [0, 250, 500]);
        assert_eq!(millis(u64::MAX, 0.1), [0]);
        assert_eq!(millis(u64::MAX, f64::MIN_POSITIVE), [0]);
    }

    #[test]
    fn operation_counts_where_it_ends_and_its_latency_where_it_begins() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let meter = Meter::new(start, at(10), at(20)).unwrap();
        let counted = |began, ended| {
            let before = (meter.operations.get(), meter.latencies.borrow().len());
            meter.record_at(at(began), at(ended));
            let after = (meter.operations.get(), meter.latencies.borrow().len());
            (after.0 - before.0, after.1 - before.1)
        };
        assert_eq!(counted(5, 9), (0, 0));
        assert_eq!(counted(9, 11), (1, 0));
        assert_eq!(counted(11, 12), (1, 1));
        assert_eq!(counted(19, 21), (0, 1));
        assert_eq!(counted(21, 22), (0, 0));
    }

    #[test]
    fn open_loop_latency_counts_the_wait_for_a_free_caller() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let plan = Plan {
            clients: 1,
            warmup: Duration::ZERO,
            duration: DURATION_MAX,
            rate: Some(1000.0),
            total: Some(10),
            has_progress: false,
        };
        let operation = |_: Call| async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            Ok(())
        };
        let local = tokio::task::LocalSet::new();
        let run = drive(&plan, None, Recording::PerCall, operation);
        let measured = local.block_on(&runtime, run).unwrap();
        assert_eq!(measured.operations, 10);
        // The last operation should begin after 9 ms. It has to wait for nine others of 20 ms.
        assert!(measured.latencies.max() > 150_000_000, "{} ns", measured.latencies.max());
    }

    #[test]
    fn seconds_and_rates_out_of_range_are_refused() {
        assert_eq!(parse_seconds("0.5"), Ok(Duration::from_millis(500)));
        for text in ["-1", "NaN", "inf", "1e300", "86401", "x"] {
            assert_eq!(
                parse_seconds(text),
                Err("not a number from 0 to 86400".to_owned()),
                "{text}"
            );
        }
        assert_eq!(parse_rate("1000"), Ok(1000.0));
        for text in ["0", "-1", "NaN", "inf", "1000001", "x"] {
            assert_eq!(
                parse_rate(text),
                Err("not a number above 0 and up to 1000000".to_owned()),
                "{text}"
            );
        }
    }
}
