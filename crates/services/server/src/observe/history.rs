//! Periodic samples of a member's metrics. Their differences give the recent latencies for `etcdctl doctor`, and the status page's charts.

use std::collections::VecDeque;
use std::time::{Duration, Instant, UNIX_EPOCH};

use diagnosis::{Elections, Latency};
use locks::Mutex;
use serde::Serialize;

/// Time between two samples.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// A disk is slow if it was so in one of these windows. The short one shows a new problem, the long one a recurring one.
const LATENCY_WINDOWS: [Duration; 2] = [INTERVAL, Duration::from_secs(300)];
const ELECTION_WINDOW: Duration = Duration::from_secs(900);
const CHART_WINDOW: Duration = Duration::from_secs(3600);

/// The cumulative buckets of a histogram.
type Buckets = Vec<(f64, u64)>;

/// The metrics at one time.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    pub(crate) commit_index: u64,
    pub(crate) leader_changes: u64,
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) size: backend::Size,
    pub(crate) requests: Buckets,
    pub(crate) fsyncs: Buckets,
    pub(crate) commits: Buckets,
}

/// A point of the charts. A percentile is the upper bound of its bucket, and `None` without operations.
#[derive(Debug, Serialize)]
pub(crate) struct Point {
    unix_seconds: f64,
    reads_per_second: f64,
    writes_per_second: f64,
    request_p99_seconds: Option<f64>,
    fsync_p99_seconds: Option<f64>,
    db_bytes: u64,
    db_in_use_bytes: u64,
}

/// The recent samples, oldest first.
#[derive(Debug)]
pub(crate) struct History {
    kept: Duration,
    samples: Mutex<VecDeque<Sample>>,
}

impl History {
    pub(crate) fn new(has_charts: bool) -> Self {
        Self {
            kept: if has_charts { CHART_WINDOW } else { ELECTION_WINDOW },
            samples: Mutex::default(),
        }
    }

    pub(crate) fn push(&self, sample: Sample) {
        let mut samples = self.samples.lock();
        while samples.front().is_some_and(|first| sample.at - first.at > self.kept + INTERVAL / 2) {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Returns the newest sample that is at least this old, or else the oldest.
    fn before(&self, now: Instant, age: Duration) -> Option<Sample> {
        let samples = self.samples.lock();
        samples
            .iter()
            .rfind(|sample| now.saturating_duration_since(sample.at) >= age)
            .or(samples.front())
            .cloned()
    }

    /// Returns a commit index that this member had at least a second ago.
    pub(crate) fn committed_before(&self, now: Instant) -> u64 {
        self.before(now, Duration::from_secs(1)).map_or(0, |sample| sample.commit_index)
    }

    /// Returns the latencies of the shortest window in which they were slow, or else of the longest.
    pub(crate) fn latency(
        &self,
        now: &Sample,
        of: fn(&Sample) -> &Buckets,
        slow_seconds: f64,
    ) -> Option<Latency> {
        let [short, long] = LATENCY_WINDOWS
            .map(|window| Some(latency(&self.before(now.at, window)?, now, of, slow_seconds)));
        short.filter(Latency::is_slow).or(long)
    }

    pub(crate) fn elections(&self, now: &Sample) -> Option<Elections> {
        let before = self.before(now.at, ELECTION_WINDOW)?;
        let count = now.leader_changes.saturating_sub(before.leader_changes.max(1));
        Some(Elections { window_seconds: (now.at - before.at).as_secs_f64(), count })
    }

    /// Returns a point for each interval, and one for the time since the last sample if that is long enough for a rate.
    pub(crate) fn points(&self, now: &Sample) -> Vec<Point> {
        let unix_now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let samples = self.samples.lock();
        let pairs = samples.iter().zip(samples.iter().skip(1).chain([now]));
        let point = |(before, after): (&Sample, &Sample)| {
            let seconds = (after.at - before.at).as_secs_f64();
            let p99 = |of| {
                Some(latency(before, after, of, 0.0))
                    .filter(|found| found.count > 0)
                    .map(|found| found.p99_seconds)
            };
            (seconds >= 1.0).then(|| Point {
                unix_seconds: unix_now.saturating_sub(now.at - after.at).as_secs_f64(),
                reads_per_second: after.reads.saturating_sub(before.reads) as f64 / seconds,
                writes_per_second: after.writes.saturating_sub(before.writes) as f64 / seconds,
                request_p99_seconds: p99(|sample| &sample.requests),
                fsync_p99_seconds: p99(|sample| &sample.fsyncs),
                db_bytes: after.size.total_bytes,
                db_in_use_bytes: after.size.in_use_bytes,
            })
        };
        pairs.filter_map(point).collect()
    }
}

fn latency(
    before: &Sample,
    after: &Sample,
    of: fn(&Sample) -> &Buckets,
    slow_seconds: f64,
) -> Latency {
    let pairs = of(after).iter().zip(of(before));
    let added: Buckets = pairs
        .map(|((bound, after), (_, before))| (*bound, after.saturating_sub(*before)))
        .collect();
    Latency::of_buckets(&added, slow_seconds, (after.at - before.at).as_secs_f64())
}
