//! The observations of the well-behaved client, and the statistics that follow from them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The kinds of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Put,
    Get,
    /// A page of a list.
    Page,
    /// A watch. It is recorded only if it has lost events to a compaction.
    Watch,
}

/// A request that has ended, including its retries.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) operation: Operation,
    pub(super) time: Range<Instant>,
    pub(super) error: Option<String>,
}

/// The observations of a run.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) requests: Vec<Request>,
    /// When the put of each revision was sent; only acknowledged puts.
    pub(super) puts: BTreeMap<i64, Instant>,
    /// For each watch, when the event of each revision arrived.
    pub(super) events: Vec<BTreeMap<i64, Instant>>,
    /// The longest time between two keep-alive responses for a lease. etcd's client gives a lease up if this exceeds the TTL.
    pub(super) longest_renewal_gap: Duration,
}

impl History {
    fn started_since(&self, start: Instant) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(move |request| request.time.start >= start)
    }

    /// The number of requests of one kind that were started since `start`.
    pub(super) fn attempts(&self, operation: Operation, start: Instant) -> usize {
        self.started_since(start).filter(|request| request.operation == operation).count()
    }

    /// The number of successful requests of one kind that were started since `start`.
    pub(super) fn successes(&self, operation: Operation, start: Instant) -> usize {
        let is_counted =
            |request: &&Request| request.operation == operation && request.error.is_none();
        self.started_since(start).filter(is_counted).count()
    }

    /// The number of failed requests by kind and error.
    pub(super) fn failures(&self, start: Instant) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for request in self.started_since(start) {
            if let Some(error) = &request.error {
                *counts.entry(format!("{:?}: {error}", request.operation)).or_default() += 1;
            }
        }
        counts
    }

    /// The 99th percentile of the latencies. A failed request counts as `timeout`, so that failing fast gains nothing.
    pub(super) fn p99(&self, start: Instant, timeout: Duration) -> Duration {
        let latency = |request: &Request| match request.error {
            Some(_) => timeout,
            None => request.time.end - request.time.start,
        };
        let mut latencies: Vec<_> = self.started_since(start).map(latency).collect();
        latencies.sort();
        latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default()
    }

    /// The longest time within `window` in which no put succeeded, or no get.
    pub(super) fn longest_outage(&self, window: &Range<Instant>) -> Duration {
        let longest_gap = |operation| {
            let successes = self
                .requests
                .iter()
                .filter(|request| request.operation == operation && request.error.is_none());
            let mut times: Vec<_> = successes.map(|request| request.time.end).collect();
            times.retain(|time| window.contains(time));
            times.extend([window.start, window.end]);
            times.sort();
            times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
        };
        longest_gap(Operation::Put).max(longest_gap(Operation::Get))
    }

    /// Returns true if every watch has the events of all acknowledged puts.
    pub(super) fn have_watches_caught_up(&self) -> bool {
        let Some((last, _)) = self.puts.last_key_value() else { return true };
        self.events.iter().all(|events| events.contains_key(last))
    }

    /// The longest time from sending a put until a watch had its event.
    pub(super) fn longest_watch_delay(&self) -> Duration {
        let events = self.events.iter().flatten();
        let delays = events.filter_map(|(revision, arrived)| {
            Some(arrived.saturating_duration_since(*self.puts.get(revision)?))
        });
        delays.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successful_gets_and_failed_puts_do_not_end_an_outage_of_puts() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let request = |operation, end, error: Option<&str>| Request {
            operation,
            time: at(end - 1)..at(end),
            error: error.map(str::to_owned),
        };
        let mut history = History::default();
        history.requests.extend((1..10).map(|end| request(Operation::Get, end, None)));
        history.requests.extend([
            request(Operation::Put, 2, None),
            request(Operation::Put, 5, Some("no leader")),
            request(Operation::Put, 8, None),
        ]);
        assert_eq!(history.longest_outage(&(start..at(10))), Duration::from_secs(6));
        assert_eq!(history.failures(start), [("Put: no leader".to_owned(), 1)].into());
        assert_eq!(history.p99(start, Duration::from_secs(5)), Duration::from_secs(5));
        assert_eq!(history.p99(at(5), Duration::from_secs(5)), Duration::from_secs(1));
    }
}
