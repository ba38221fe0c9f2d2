//! A row of the table of metrics, and its constructors.

use machine::Version;
use metrics::Histogram;

use super::Scrape;
use crate::observe::metrics::text::{Family, Kind, Page};

/// Condition of the metrics that a single member does not have.
pub(super) const IN_CLUSTER: &str = "in a cluster";
/// Condition of the metrics that `--metrics=basic` leaves out.
pub(super) const EXTENSIVE: &str = "with `--metrics=extensive`";

/// The declaration of a metric.
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// Label names, sorted. Samples give their values in this order.
    pub(super) labels: &'static [&'static str],
    pub(super) help: &'static str,
    /// Returns true if a member that emulates this version exports the metric.
    pub(super) is_in_version: fn(Version) -> bool,
    /// Conditions under which the source has samples, for the manual; empty if it always has some.
    #[cfg_attr(not(test), allow(dead_code, reason = "a test generates the manual's page"))]
    pub(super) conditions: &'static [&'static str],
    source: Source,
}

/// Reads the samples of a metric.
enum Source {
    Value(fn(&Scrape<'_>) -> f64),
    Count(fn(&Scrape<'_>) -> u64),
    Histogram(for<'a> fn(&'a Scrape<'a>) -> &'a Histogram),
    Samples(fn(&Scrape<'_>, &mut Family<'_>)),
}

impl Metric {
    const fn new(kind: Kind, name: &'static str, help: &'static str, source: Source) -> Self {
        Self { name, kind, labels: &[], help, is_in_version: |_| true, conditions: &[], source }
    }

    /// Limits the metric to the versions that have a behaviour, such as [`Version::times_requests`].
    pub(super) const fn versions(self, is_in_version: fn(Version) -> bool) -> Self {
        Self { is_in_version, ..self }
    }

    /// Documents when the metric has samples.
    pub(super) const fn appears(self, conditions: &'static [&'static str]) -> Self {
        Self { conditions, ..self }
    }

    pub(super) fn write(&self, scrape: &Scrape<'_>, page: &mut Page) {
        let mut family = page.family(self.kind, self.name, self.labels, self.help);
        match self.source {
            Source::Value(read) => family.value(&[], read(scrape)),
            Source::Count(read) => family.value(&[], read(scrape) as f64),
            Source::Histogram(read) => family.histogram(&[], read(scrape)),
            Source::Samples(write) => write(scrape, &mut family),
        }
    }
}

/// Declares a gauge without labels.
pub(super) const fn gauge(
    name: &'static str,
    help: &'static str,
    read: fn(&Scrape<'_>) -> f64,
) -> Metric {
    Metric::new(Kind::Gauge, name, help, Source::Value(read))
}

/// Declares a counter without labels.
pub(super) const fn counter(
    name: &'static str,
    help: &'static str,
    read: fn(&Scrape<'_>) -> u64,
) -> Metric {
    Metric::new(Kind::Counter, name, help, Source::Count(read))
}

/// Declares a histogram without labels.
pub(super) const fn histogram(
    name: &'static str,
    help: &'static str,
    read: for<'a> fn(&'a Scrape<'a>) -> &'a Histogram,
) -> Metric {
    Metric::new(Kind::Histogram, name, help, Source::Histogram(read))
}

/// Declares a metric with any number of samples. While it has none, it is not on the page.
pub(super) const fn family(
    kind: Kind,
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
    write: fn(&Scrape<'_>, &mut Family<'_>),
) -> Metric {
    Metric { labels, ..Metric::new(kind, name, help, Source::Samples(write)) }
}

/// Returns the value of a boolean gauge.
pub(super) fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}
