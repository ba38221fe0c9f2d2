//! Metrics of the audit log, rate limits and reloads.

use super::Scrape;
use super::metric::{Metric, family, flag};
use crate::observe::metrics::text::Kind::{Counter, Gauge};

const WITH_AUDIT_LOG: &[&str] = &["with `--audit-log-outputs`"];

pub(super) const OPERATIONS: &[Metric] = &[
    family(
        Counter,
        "retcd_audit_records_total",
        &[],
        "Audit records, including dropped ones.",
        |s, out| {
            out.optional(audit(s).map(|(all, _)| all as f64));
        },
    )
    .appears(WITH_AUDIT_LOG),
    family(
        Counter,
        "retcd_audit_dropped_total",
        &[],
        "Audit records that an output was too slow for, or failed to write.",
        |s, out| {
            out.optional(audit(s).map(|(_, dropped)| dropped as f64));
        },
    )
    .appears(WITH_AUDIT_LOG),
    family(
        Counter,
        "retcd_rate_limited_total",
        &["limit"],
        "Requests that a rate limit has refused.",
        |s, out| {
            for (limit, count) in s.server.rate_limits.refusals() {
                out.value(&[&limit], count as f64);
            }
        },
    )
    .appears(&["with `--rate-limits`"]),
    family(
        Gauge,
        "retcd_config_last_reload_successful",
        &[],
        "0 if the last reload of the runtime configuration failed.",
        |s, out| {
            out.optional(
                s.server.config.reloader.as_ref().map(|_| flag(s.server.runtime.error().is_none())),
            );
        },
    )
    .appears(&["with `--runtime-config-file`"]),
];

fn audit(scrape: &Scrape<'_>) -> Option<(u64, u64)> {
    scrape.server.audit.is_on().then(|| scrape.server.audit.counts())
}
