//! Formats requests as in etcd's log, and writes the line with the configuration.
//!
//! Stored values never appear in the log, only their sizes. Keys do, but long ones are cut.

mod request;
mod trace;

use std::time::Duration;

use gotext::{format_bytes, format_duration};
#[cfg(test)]
pub(crate) use peer::log_format::lines;
pub(crate) use peer::log_format::{Transfer, url_texts, urls};
pub(crate) use request::{Form, delete_range, proposal, put, range, shown_key, txn};
use serde_json::{Value, json};
pub(crate) use trace::{TRACE_AFTER, Trace};

use crate::config::{AutoCompaction, ClusterState, Config, Feature};
use crate::version::{OWN, Version};

/// Logs a slow request.
pub(crate) fn slow(
    took: Duration,
    limit: Duration,
    prefix: &str,
    request: &str,
    response: &str,
    error: Option<&dyn std::fmt::Display>,
) {
    let took = format_duration(took);
    let expected_duration = format_duration(limit);
    match error {
        Some(error) => tracing::warn!(
            took, expected_duration, prefix, request, response, error = %error, "apply request took too long"
        ),
        None => tracing::warn!(
            took,
            expected_duration,
            prefix,
            request,
            response,
            "apply request took too long"
        ),
    }
}

/// Logs that a request exceeded the quota, which raises the NOSPACE alarm.
pub(crate) fn over_quota(config: &Config) {
    let quota = config.quota_bytes().unwrap_or(u64::MAX);
    tracing::warn!(
        quota_size_bytes = quota,
        quota_size = format_bytes(quota),
        error = "etcdserver: mvcc: database space exceeded",
        "message exceeded backend quota; raising alarm"
    );
}

/// Logs the start of a defragmentation.
pub(crate) fn defragmenting(path: &std::path::Path, size: backend::Size) {
    tracing::info!(
        path = %path.display(),
        current_db_size_bytes = size.total_bytes,
        current_db_size = format_bytes(size.total_bytes),
        current_db_size_in_use_bytes = size.in_use_bytes,
        current_db_size_in_use = format_bytes(size.in_use_bytes),
        "defragmenting"
    );
}

/// Logs the result of a defragmentation.
pub(crate) fn defragmented(path: &std::path::Path, stats: &backend::DefragStats, took: Duration) {
    let backend::DefragStats { before, after } = stats;
    tracing::info!(
        path = %path.display(),
        current_db_size_bytes_diff = after.total_bytes.cast_signed() - before.total_bytes.cast_signed(),
        current_db_size_bytes = after.total_bytes,
        current_db_size = format_bytes(after.total_bytes),
        current_db_size_in_use_bytes_diff =
            after.in_use_bytes.cast_signed() - before.in_use_bytes.cast_signed(),
        current_db_size_in_use_bytes = after.in_use_bytes,
        current_db_size_in_use = format_bytes(after.in_use_bytes),
        took = format_duration(took),
        "finished defragmenting directory"
    );
}

/// Formats feature gates: `A=true,B=false`.
fn features(features: &[Feature]) -> String {
    let shown = features.iter().map(|feature| format!("{}={}", feature.name, feature.is_on));
    shown.collect::<Vec<_>>().join(",")
}

/// Logs the configuration. It has more fields than a `tracing` event can have, so they are passed as a single JSON list of
/// pairs, which the log writer splits again.
pub(crate) fn start(config: &Config, version: Version, has_begun: bool) {
    let cluster: Vec<String> = config
        .initial_cluster
        .iter()
        .flat_map(|(name, members)| {
            urls(members).into_iter().map(move |url| format!("{name}={url}"))
        })
        .collect();
    let (mode, retention) = match config.auto_compaction {
        AutoCompaction::Off => ("periodic", Value::from("0s")),
        AutoCompaction::Periodic(period) => ("periodic", format_duration(period).into()),
        AutoCompaction::Revision(count) => ("revision", format!("{count}ns").into()),
    };
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let quota = match config.quota_bytes() {
        Some(bytes) => i64::try_from(bytes).unwrap_or(i64::MAX),
        None => config.quota_backend_bytes,
    };
    let wal_dir = config.wal_dir.as_ref().map(|path| path.display().to_string());
    let dedicated = config.has_dedicated_wal_dir().then(|| config.wal_path());
    let state = match config.initial_cluster_state {
        ClusterState::New => "new",
        ClusterState::Existing => "existing",
    };
    let mut fields: Vec<(&str, Value)> = vec![
        ("etcd-version", version.to_string().into()),
        ("git-sha", crate::version::commit().into()),
        ("go-version", "none".into()),
        ("go-os", std::env::consts::OS.into()),
        ("go-arch", crate::version::go_arch().into()),
        ("max-cpu-set", processors.into()),
        ("max-cpu-available", processors.into()),
        ("retcd-version", OWN.into()),
        ("member-initialized", has_begun.into()),
        ("name", config.name.clone().into()),
        ("data-dir", config.data_dir.display().to_string().into()),
        ("wal-dir", wal_dir.unwrap_or_default().into()),
        ("wal-dir-dedicated", dedicated.unwrap_or_default().display().to_string().into()),
        ("member-dir", config.member_dir().display().to_string().into()),
        ("force-new-cluster", config.force_new_cluster.into()),
        ("heartbeat-interval", format_duration(config.heartbeat).into()),
        ("election-timeout", format_duration(config.election).into()),
        ("initial-election-tick-advance", config.initial_election_tick_advance.into()),
        ("snapshot-count", config.snapshot_count(version).into()),
        ("max-wals", config.max_wals.into()),
        ("max-snapshots", config.max_snapshots.into()),
        ("snapshot-catchup-entries", config.snapshot_catchup_entries.into()),
        ("initial-advertise-peer-urls", urls(&config.initial_advertise_peer_urls).into()),
        ("listen-peer-urls", urls(&config.listen_peer_urls).into()),
        ("advertise-client-urls", urls(&config.advertise_client_urls).into()),
        ("listen-client-urls", urls(&config.listen_client_urls).into()),
        ("listen-metrics-urls", urls(&config.listen_metrics_urls).into()),
        ("cors", config.cors.clone().into()),
        ("host-whitelist", config.host_whitelist.clone().into()),
        ("initial-cluster", cluster.join(",").into()),
        ("initial-cluster-state", state.into()),
        ("initial-cluster-token", config.initial_cluster_token.clone().into()),
        ("quota-backend-bytes", quota.into()),
        ("max-request-bytes", config.max_request_bytes.into()),
        ("max-concurrent-streams", config.max_concurrent_streams.into()),
        ("pre-vote", config.pre_vote.into()),
    ];
    if version.has_feature_gates() {
        fields.push(("feature-gates", features(&config.features).into()));
    }
    fields.push(("initial-corrupt-check", config.initial_corrupt_check.into()));
    fields.push(("corrupt-check-time-interval", format_duration(config.corrupt_check_time).into()));
    if !version.has_feature_gates() {
        // A feature gate from 3.6 on.
        fields.push(("compact-check-time-enabled", config.compact_hash_check_enabled.into()));
    }
    fields.extend([
        ("compact-check-time-interval", format_duration(config.compact_hash_check_time).into()),
        ("auto-compaction-mode", mode.into()),
        ("auto-compaction-retention", retention.clone()),
        ("auto-compaction-interval", retention),
        ("downgrade-check-interval", format_duration(config.downgrade_check_interval).into()),
    ]);
    if version.has_learners_max() {
        fields.push(("max-learners", config.max_learners.into()));
        // The stage that is in effect, whatever was configured.
        fields.push(("v2-deprecation", "write-only".into()));
    }
    tracing::info!(zap_fields = json!(fields).to_string(), "starting an etcd server");
}
