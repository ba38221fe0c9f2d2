//! Puts at a fixed rate beside some other work, with their latencies in any window of time.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use tokio::time::sleep;

use crate::access::Access;
use crate::background::Stop;
use crate::dataset::Dataset;
use crate::grpc::{self, Connection, frame};
use crate::load::{self, Plan, Recording};

/// Puts in progress at a time. Later ones wait, which counts as latency.
const CALLERS: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A put that has ended.
pub(crate) struct Put {
    pub(crate) intended: Instant,
    pub(crate) ended: Instant,
    pub(crate) is_ok: bool,
}

/// Puts at this rate until `stop`, and then until the puts that were due by then have ended.
pub(crate) async fn put_until(
    endpoint: &str,
    keys: Dataset,
    rate: f64,
    stop: Stop,
) -> Result<Vec<Put>> {
    call_until(endpoint, grpc::PUT, move |number| frame(&keys.put(number)), rate, stop).await
}

/// Like [`put_until`], for any unary method. `request` returns the framed request with a number.
pub(crate) async fn call_until(
    endpoint: &str,
    method: &'static str,
    request: impl Fn(usize) -> Bytes + 'static,
    rate: f64,
    stop: Stop,
) -> Result<Vec<Put>> {
    let connection = Connection::open(endpoint, &Access::default()).await?;
    let target = connection.method(method);
    let (puts, next) = (Rc::new(RefCell::new(Vec::new())), Cell::new(0));
    let plan = Plan {
        clients: CALLERS,
        warmup: Duration::ZERO,
        duration: load::DURATION_MAX,
        rate: Some(rate),
        total: None,
        has_progress: false,
    };
    let recorded = Rc::clone(&puts);
    let load = load::drive(&plan, None, Recording::ByOperation, move |call| {
        let request = request(next.replace(next.get() + 1));
        let (connection, target, puts) = (connection.clone(), target.clone(), Rc::clone(&recorded));
        async move {
            let is_ok = connection.unary(&target, request).await.is_ok();
            puts.borrow_mut().push(Put { intended: call.intended, ended: Instant::now(), is_ok });
            Ok(())
        }
    });
    let drained = async {
        // The handle signals by dropping its sender.
        let _ = stop.await;
        let stopped = Instant::now();
        while puts.borrow().last().is_none_or(|put| put.intended < stopped + POLL_INTERVAL) {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = load => drop(result?),
        () = drained => {}
    }
    Ok(puts.take())
}

/// Returns the 99th percentile of the latencies of the puts that were due in this time.
pub(crate) fn p99(puts: &[Put], time: &Range<Instant>) -> Duration {
    p99_without(puts, time, &[])
}

/// Like [`p99`], without the time in which the [control](crate::control) was stalled too.
pub(crate) fn p99_without(
    puts: &[Put],
    time: &Range<Instant>,
    stalls: &[Range<Instant>],
) -> Duration {
    let due = puts.iter().filter(|put| time.contains(&put.intended));
    let mut latencies: Vec<Duration> =
        due.map(|put| crate::control::unshared(&(put.intended..put.ended), stalls)).collect();
    latencies.sort_unstable();
    latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default()
}

/// Returns the longest time without a successful put that overlaps this time. `puts` are in the order of their ends.
pub(crate) fn longest_pause(puts: &[Put], time: &Range<Instant>) -> Duration {
    pauses(puts, time).map(|pause| pause.end - pause.start).max().unwrap_or_default()
}

/// Returns the times between two successful puts that overlap this time.
pub(crate) fn pauses(puts: &[Put], time: &Range<Instant>) -> impl Iterator<Item = Range<Instant>> {
    let ends = puts.iter().filter(|put| put.is_ok).map(|put| put.ended);
    let gaps = ends.clone().zip(ends.skip(1)).map(|(start, end)| start..end);
    gaps.filter(|gap| gap.end > time.start && gap.start < time.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_includes_failed_puts_and_the_time_after_the_window() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let puts =
            [(0, true), (900, true), (1000, true), (1200, false), (1500, true), (3000, true)]
                .map(|(ms, is_ok)| Put { intended: start, ended: at(ms), is_ok });
        assert_eq!(longest_pause(&puts, &(at(950)..at(1400))), Duration::from_millis(500));
    }
}
