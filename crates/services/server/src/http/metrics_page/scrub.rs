//! Metrics of background scrubbing.

use super::Scrape;
use super::metric::{Metric, family, flag};
use crate::observe::metrics::scrub::Check;
use crate::observe::metrics::text::Family;
use crate::observe::metrics::text::Kind::{Counter, Gauge};

const SCRUBBING_ON: &[&str] = &["with `--scrub-interval`"];

pub(super) const SCRUBBING: &[Metric] = &[
    family(
        Gauge,
        "retcd_scrub_quarantined",
        &[],
        "1 if the member has stopped serving because its database is damaged.",
        |s, out| {
            let is_active = s.server.health.quarantined.is_set();
            if is_on(s) || is_active {
                out.value(&[], flag(is_active));
            }
        },
    )
    .appears(&["with `--scrub-interval`, or while quarantined"]),
    family(
        Gauge,
        "retcd_scrub_damage_found",
        &["check"],
        "1 if the database (also as `digest`) or the WAL is damaged, or if members had different hashes.",
        |s, out| {
            for (name, is_damaged) in s.server.health.damage() {
                if is_on(s) || is_damaged {
                    out.value(&[name], flag(is_damaged));
                }
            }
        },
    )
    .appears(&["with `--scrub-interval`, or while the database is damaged"]),
    family(
        Counter,
        "retcd_scrub_checks_total",
        &["check"],
        "Checks that reached a result.",
        |s, out| each_check(s, out, |check| check.completed.get() as f64),
    )
    .appears(SCRUBBING_ON),
    family(
        Gauge,
        "retcd_scrub_last_check_timestamp_seconds",
        &["check"],
        "Time when a check last reached a result; 0 if it has not since the member started.",
        |s, out| each_check(s, out, |check| check.completed_at.get() as f64),
    )
    .appears(SCRUBBING_ON),
    family(
        Counter,
        "retcd_scrub_read_bytes_total",
        &[],
        "Bytes of the database and the WAL that scrubbing has read from disk.",
        |s, out| {
            if is_on(s) {
                out.value(&[], s.metrics.scrubbing.read_bytes.get() as f64);
            }
        },
    )
    .appears(SCRUBBING_ON),
    family(Counter, "retcd_scrub_repairs_total", &[], "Damaged databases that were replaced since the member started.", |s, out| {
        let repairs = s.metrics.scrubbing.repairs.get();
        if is_on(s) || repairs > 0 {
            out.value(&[], repairs as f64);
        }
    })
    .appears(&["with `--scrub-interval`, or after a repair"]),
];

fn is_on(scrape: &Scrape<'_>) -> bool {
    scrape.server.config.scrub_interval.is_some()
}

fn each_check(scrape: &Scrape<'_>, out: &mut Family<'_>, read: fn(&Check) -> f64) {
    if is_on(scrape) {
        for (name, check) in scrape.metrics.scrubbing.checks() {
            out.value(&[name], read(check));
        }
    }
}
