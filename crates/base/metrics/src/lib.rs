//! Counters, gauges and histograms that any thread can update. The binary that exports them gives them their names.
//!
//! All accesses are relaxed, because no other memory depends on these numbers. A histogram's buckets and sum are read one
//! after another, so values recorded in between may appear only in the next scrape.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// A number that only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Creates a counter of zero.
    #[must_use]
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Adds a number.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Adds one.
    pub fn count(&self) {
        self.add(1);
    }

    /// Returns the value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A gauge: a number that increases and decreases.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Replaces the value.
    pub fn set(&self, value: i64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Adds a number, which may be negative.
    pub fn add(&self, change: i64) {
        self.0.fetch_add(change, Ordering::Relaxed);
    }

    /// Returns the value.
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Adds one, until the guard is dropped.
    pub fn enter(&self) -> GaugeGuard<'_> {
        self.add(1);
        GaugeGuard(self)
    }
}

/// Guard of [`Gauge::enter`].
#[derive(Debug)]
pub struct GaugeGuard<'a>(&'a Gauge);

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

/// Upper bounds of a histogram's buckets, in the unit that is recorded.
#[derive(Debug, Clone, Copy)]
pub enum Buckets {
    /// `count` bounds, each twice the previous one.
    Doubling {
        /// The first bound.
        first: u64,
        /// Number of bounds.
        count: u32,
    },
    /// These bounds.
    These(&'static [u64]),
}

/// Nanoseconds in a second. Durations are recorded in nanoseconds.
pub const SECOND: u64 = 1_000_000_000;
/// Nanoseconds in a millisecond.
pub const MILLISECOND: u64 = 1_000_000;

impl Buckets {
    /// etcd's buckets for nearly all durations: 1 ms to 8.192 s.
    pub const USUAL: Self = Self::Doubling { first: MILLISECOND, count: 14 };

    fn bounds(self) -> Box<[u64]> {
        match self {
            Self::Doubling { first, count } => (0..count).map(|place| first << place).collect(),
            Self::These(bounds) => bounds.into(),
        }
    }
}

/// A histogram.
#[derive(Debug)]
pub struct Histogram {
    /// Upper bounds, inclusive.
    bounds: Box<[u64]>,
    /// Values in each bucket; the last has those above all bounds.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
    /// Size of the displayed unit, in the unit that is recorded.
    unit: u64,
}

impl Histogram {
    /// Creates a histogram that is displayed in a unit `unit` times as large as the one that is recorded.
    pub fn new(buckets: Buckets, unit: u64) -> Self {
        let bounds = buckets.bounds();
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0), unit }
    }

    /// Creates a histogram of durations that is displayed in seconds.
    pub fn of_seconds(buckets: Buckets) -> Self {
        Self::new(buckets, SECOND)
    }

    /// Creates a histogram of durations with the usual buckets, displayed in seconds.
    pub fn usual() -> Self {
        Self::of_seconds(Buckets::USUAL)
    }

    /// Records a duration.
    pub fn observe(&self, time: Duration) {
        self.observe_number(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Records a number in the recorded unit.
    pub fn observe_number(&self, number: u64) {
        let place = self.bounds.partition_point(|bound| *bound < number);
        if let Some(count) = self.counts.get(place) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.sum.fetch_add(number, Ordering::Relaxed);
    }

    /// Returns each bound with the number of values up to it. The last bound is infinite.
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let mut total = 0;
        let bounds = self.bounds.iter().map(|bound| self.shown(*bound));
        bounds
            .chain([f64::INFINITY])
            .zip(&self.counts)
            .map(|(bound, count)| {
                total += count.load(Ordering::Relaxed);
                (bound, total)
            })
            .collect()
    }

    /// Returns the sum of all values.
    pub fn sum(&self) -> f64 {
        self.shown(self.sum.load(Ordering::Relaxed))
    }

    /// Returns the number of values.
    pub fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    fn shown(&self, number: u64) -> f64 {
        number as f64 / self.unit as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_bucket_includes_its_upper_bound() {
        let histogram = Histogram::of_seconds(Buckets::Doubling { first: MILLISECOND, count: 2 });
        for ms in [0, 1, 2, 3] {
            histogram.observe(Duration::from_millis(ms));
        }
        let buckets = [(0.001, 2), (0.002, 3), (f64::INFINITY, 4)];
        assert_eq!((histogram.buckets().as_slice(), histogram.count()), (&buckets[..], 4));
        assert_eq!(histogram.sum().to_string(), "0.006");
    }

    #[test]
    fn gauge_counts_live_guards() {
        let gauge = Gauge::default();
        let (first, second) = (gauge.enter(), gauge.enter());
        drop(first);
        assert_eq!(gauge.get(), 1);
        drop(second);
        assert_eq!(gauge.get(), 0);
    }
}
