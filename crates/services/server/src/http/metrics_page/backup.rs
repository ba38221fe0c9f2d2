//! Metrics of scheduled backups and log archiving.

use backup::{Problem, Status};

use super::Scrape;
use super::metric::{Metric, family, flag};
use crate::observe::metrics::text::Kind;

pub(super) const WITH_BACKUPS: &str = "with `--backup-url`";
pub(super) const WITH_LOG: &str = "with `--backup-log`";

pub(super) const BACKUPS: &[Metric] = &[
    family(
        Kind::Gauge,
        "retcd_backup_last_success_timestamp_seconds",
        &[],
        "Unix time of the cluster's newest verified backup that this member has seen in the store; 0 if none.",
        |s, out| {
            out.optional(backups(s).map(|b| b.last_backup.map_or(0.0, |(t, _)| t.0 as f64 / 1e3)));
        },
    )
    .appears(&[WITH_BACKUPS]),
    family(Kind::Gauge, "retcd_backup_last_size_bytes", &[], "Stored size of that backup.", |s, out| {
        out.optional(backups(s).map(|b| b.last_backup.map_or(0.0, |(_, bytes)| bytes as f64)));
    })
    .appears(&[WITH_BACKUPS]),
    family(Kind::Gauge, "retcd_backup_interval_seconds", &[], "`--backup-interval`.", |s, out| {
        out.optional(s.server.runtime.get().backup.as_ref().map(|backup| backup.interval.as_secs_f64()));
    })
    .appears(&[WITH_BACKUPS]),
    family(
        Kind::Counter,
        "retcd_backup_successes_total",
        &[],
        "Full backups that this member has saved and verified.",
        |s, out| out.optional(backups(s).map(|b| b.backups as f64)),
    )
    .appears(&[WITH_BACKUPS]),
    family(
        Kind::Counter,
        "retcd_backup_failures_total",
        &["operation"],
        "Failed attempts to take a backup, to prune old ones, or to upload a log segment.",
        |s, out| {
            if let Some(b) = backups(s) {
                out.value(&["backup"], b.backup_failures as f64);
                out.value(&["log"], b.upload_failures as f64);
                out.value(&["prune"], b.prune_failures as f64);
            }
        },
    )
    .appears(&[WITH_BACKUPS]),
    family(
        Kind::Gauge,
        "retcd_backup_problem",
        &["kind"],
        "1 while the backups have this problem: `backup`, `clock`, `damage`, `gap`, `log`, `other_cluster`, `prune` or `store_missing`.",
        |s, out| {
            let Some(problems) = backups(s).map(|_| s.metrics.backup.problems()) else { return };
            for kind in Problem::ALL {
                out.value(&[kind.name()], flag(problems.contains_key(&kind)));
            }
        },
    )
    .appears(&[WITH_BACKUPS]),
    family(
        Kind::Gauge,
        "retcd_backup_inflight",
        &[],
        "1 while this member takes a full backup.",
        |s, out| out.optional(backups(s).map(|b| flag(b.is_backing_up))),
    )
    .appears(&[WITH_BACKUPS]),
    family(
        Kind::Gauge,
        "retcd_backup_damaged_chains",
        &[],
        "Chains in the store that lack a snapshot, a manifest or a log segment.",
        |s, out| out.optional(backups(s).map(|b| b.damaged_chains as f64)),
    )
    .appears(&[WITH_BACKUPS]),
    family(
        Kind::Gauge,
        "retcd_backup_log_active",
        &[],
        "1 on the member that archives the log.",
        |s, out| out.optional(log(s).map(|b| flag(b.is_archiving))),
    )
    .appears(&[WITH_LOG]),
    family(
        Kind::Gauge,
        "retcd_backup_log_lag_seconds",
        &[],
        "Age of the oldest write that may not be restorable yet. Take the maximum over the members.",
        |s, out| out.optional(log(s).map(|_| s.metrics.backup.lag().as_secs_f64())),
    )
    .appears(&[WITH_LOG]),
    family(
        Kind::Gauge,
        "retcd_backup_log_revision",
        &[],
        "The last revision that this member has archived.",
        |s, out| out.optional(log(s).map(|b| b.archived_revision as f64)),
    )
    .appears(&[WITH_LOG]),
    family(
        Kind::Counter,
        "retcd_backup_log_interruptions_total",
        &[],
        "Chains that ended early, for example because the buffer was full. A member continues them from its WAL.",
        |s, out| out.optional(log(s).map(|b| b.interruptions as f64)),
    )
    .appears(&[WITH_LOG]),
];

fn backups(scrape: &Scrape<'_>) -> Option<Status> {
    scrape.server.runtime.get().backup.as_ref().map(|_| scrape.metrics.backup.status())
}

fn log(scrape: &Scrape<'_>) -> Option<Status> {
    scrape.server.runtime.get().backup.as_ref()?.log_interval.and(backups(scrape))
}
