//! The metrics of a member, and the page that Prometheus scrapes (`/metrics`).
//!
//! ```text
//!  node loop, log writer, apply stage, committer ──► Metrics ◄── services, peers' channels, health checks
//!                                                       │
//!  raft status, membership, store, backend, watchers ─► page ──► text     read on each scrape
//! ```
//!
//! - Each stage records its own figures in its group of [`Metrics`], with one or a few relaxed atomic additions. No request
//!   waits here or takes a lock, except for the short list of client versions. Figures that the member has anyway are not
//!   recorded: the page reads them.
//! - The crates below know nothing about metrics: they return results and plain numbers.
//! - Names, types, labels and buckets are etcd's, because dashboards and alerts depend on them
//!   (`crates/testing/testkit/tests/integration/metrics.rs` compares them with those of a real etcd). The help texts are our own.
//!
//! Why not the `prometheus` crates: `prometheus-client` only writes OpenMetrics, which adds `_total` to counters that do not
//! have it in etcd, and removes it from gauges that do. `prometheus` formats the bounds of buckets differently from Go
//! (`le="1048576"`), which would change the labels of series, and it looks up labels in locked tables. The part of them that
//! is needed here takes two hundred lines.
//!
//! Upstream: the `metrics.go` of each package (3.5.30).

pub(crate) mod backup;
pub(crate) mod calls;
pub(crate) mod process;
pub(crate) mod scrub;
pub(crate) mod text;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use locks::Mutex;
use machine::Version;
use metrics::{Buckets, Counter, Gauge, Histogram, MILLISECOND};
use peer::metrics::PeerTable;
use proto::etcdserverpb::{ResponseOp, response_op};

pub(crate) use process::{descriptor_limit, open_descriptors};
pub(crate) use text::CONTENT_TYPE;

use calls::Calls;

/// All metrics that a member records.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) backup: backup::Backup,
    pub(crate) consensus: Consensus,
    pub(crate) log: Log,
    pub(crate) applying: Applying,
    pub(crate) committing: Committing,
    pub(crate) leases: Leases,
    pub(crate) checks: Checks,
    pub(crate) promotions: Promotions,
    pub(crate) scrubbing: scrub::Scrubbing,
    /// Recorded from 3.7 on.
    pub(crate) requests: Option<Requests>,
    /// Recorded from 3.7 on.
    pub(crate) watch_sends: Option<WatchSends>,
    pub(crate) calls: Arc<Calls>,
    pub(crate) peers: Arc<PeerTable>,
    /// Number of scrapes.
    pub(crate) scrapes: Counter,
}

impl Metrics {
    /// Creates the metrics for the emulated etcd version. `is_extensive` also measures the duration of calls, as
    /// `--metrics=extensive` does.
    pub(crate) fn new(version: Version, is_extensive: bool) -> Self {
        Self {
            backup: backup::Backup::default(),
            consensus: Consensus::default(),
            log: Log::default(),
            applying: Applying::default(),
            committing: Committing::default(),
            leases: Leases::default(),
            checks: Checks::default(),
            promotions: Promotions::default(),
            scrubbing: scrub::Scrubbing::default(),
            requests: version.times_requests().then(Requests::default),
            watch_sends: version.times_requests().then(WatchSends::default),
            calls: Arc::new(Calls::new(version, is_extensive)),
            peers: Arc::default(),
            scrapes: Counter::default(),
        }
    }
}

/// Figures about consensus, from the node loop and the services.
#[derive(Debug, Default)]
pub(crate) struct Consensus {
    pub(crate) leader_changes: Counter,
    /// Heartbeats that this member, as the leader, sent too late.
    pub(crate) late_heartbeats: Counter,
    pub(crate) failed_proposals: Counter,
    pub(crate) slow_reads: Counter,
    pub(crate) failed_reads: Counter,
}

/// Figures of the log writer.
#[derive(Debug)]
pub(crate) struct Log {
    /// Time to write a batch and sync it. Both happen in a single wait for the device.
    pub(crate) fsync: Histogram,
    /// Time to encode a batch.
    pub(crate) write: Histogram,
    pub(crate) written_bytes: Counter,
}

impl Default for Log {
    fn default() -> Self {
        Self {
            fsync: Histogram::usual(),
            write: Histogram::usual(),
            written_bytes: Counter::default(),
        }
    }
}

/// Durations of a single kind of entry or request.
#[derive(Debug)]
struct OpTimes {
    failed: Histogram,
    succeeded: Histogram,
}

impl OpTimes {
    fn new(buckets: Buckets) -> Self {
        Self { failed: Histogram::of_seconds(buckets), succeeded: Histogram::of_seconds(buckets) }
    }

    fn observe(&self, is_success: bool, took: Duration) {
        if is_success { &self.succeeded } else { &self.failed }.observe(took);
    }

    /// Returns the histograms that have any values, with name and success.
    fn used<'a>(
        names: &'a [&'static str],
        times: &'a [Self],
    ) -> impl Iterator<Item = (&'static str, bool, &'a Histogram)> {
        names
            .iter()
            .zip(times)
            .flat_map(|(name, times)| {
                [(*name, false, &times.failed), (*name, true, &times.succeeded)]
            })
            .filter(|(_, _, times)| times.count() > 0)
    }
}

/// Durations of client requests, by operation.
#[derive(Debug)]
pub(crate) struct Requests {
    /// Indexed like [`OPS`].
    ops: Vec<OpTimes>,
    /// Read-only transactions, which are not proposed to raft.
    read_only_txns: OpTimes,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            ops: OPS.iter().map(|_| OpTimes::new(Buckets::USUAL)).collect(),
            read_only_txns: OpTimes::new(Buckets::USUAL),
        }
    }
}

impl Requests {
    /// Records a request that has ended, with or without a response, whether it was proposed or not.
    pub(crate) fn answered(&self, op: &'static str, is_success: bool, took: Duration) {
        if let Some(times) = self.ops.get(OPS.partition_point(|known| *known < op)) {
            times.observe(is_success, took);
        }
    }

    pub(crate) fn read_only_txn_answered(&self, is_success: bool, took: Duration) {
        self.read_only_txns.observe(is_success, took);
    }

    pub(crate) fn times(&self) -> impl Iterator<Item = (&'static str, bool, &Histogram)> {
        let read_only = std::slice::from_ref(&self.read_only_txns);
        OpTimes::used(&OPS, &self.ops).chain(OpTimes::used(&["ReadonlyTxn"], read_only))
    }
}

/// Time to prepare the responses of watch streams.
#[derive(Debug)]
pub(crate) struct WatchSends {
    /// Responses with events.
    pub(crate) events: Histogram,
    /// The same, divided by the number of events.
    pub(crate) per_event: Histogram,
    /// Responses about the creation or end of a watcher.
    pub(crate) control: Histogram,
    /// Progress notifications.
    pub(crate) progress: Histogram,
}

impl Default for WatchSends {
    fn default() -> Self {
        Self {
            events: Histogram::usual(),
            per_event: Histogram::usual(),
            control: Histogram::usual(),
            progress: Histogram::usual(),
        }
    }
}

impl WatchSends {
    /// Records a response that is ready to be sent.
    pub(crate) fn sent(&self, body: &mvcc::watch::Body, took: Duration) {
        use mvcc::watch::Body;
        match body {
            Body::Events(events) => {
                self.events.observe(took);
                let count = u32::try_from(events.len()).unwrap_or(u32::MAX).max(1);
                self.per_event.observe(took / count);
            }
            // etcd counts this response among those with events.
            Body::Compacted { .. } => self.events.observe(took),
            Body::Created | Body::Refused { .. } | Body::Canceled => self.control.observe(took),
            Body::Progress => self.progress.observe(took),
        }
    }
}

/// Figures of the apply stage.
#[derive(Debug)]
pub(crate) struct Applying {
    /// Indexed like [`OPS`].
    ops: Vec<OpTimes>,
    pub(crate) slow: Counter,
    pub(crate) puts: Counter,
    pub(crate) deletes: Counter,
    pub(crate) ranges: Counter,
    pub(crate) txns: Counter,
    pub(crate) put_bytes: Counter,
    pub(crate) compacted_rows: Counter,
    /// End of the last compaction, in seconds since 1970; 0 if there was none.
    pub(crate) last_compaction: Gauge,
    /// Duration of each step of a compaction.
    pub(crate) compaction_steps: Histogram,
    /// Duration of complete compactions.
    pub(crate) compactions: Histogram,
    pub(crate) index_compactions: Histogram,
    pub(crate) installing: Gauge,
    /// By [`stages::apply::CaughtUpFrom`].
    pub(crate) catch_ups: [Counter; 2],
}

impl Default for Applying {
    fn default() -> Self {
        let op = Buckets::Doubling { first: MILLISECOND / 10, count: 20 };
        let of_ms = |first, count| Histogram::new(Buckets::Doubling { first, count }, MILLISECOND);
        Self {
            ops: OPS.iter().map(|_| OpTimes::new(op)).collect(),
            slow: Counter::default(),
            puts: Counter::default(),
            deletes: Counter::default(),
            ranges: Counter::default(),
            txns: Counter::default(),
            put_bytes: Counter::default(),
            compacted_rows: Counter::default(),
            last_compaction: Gauge::default(),
            compaction_steps: of_ms(MILLISECOND, 13),
            compactions: of_ms(100 * MILLISECOND, 14),
            index_compactions: of_ms(MILLISECOND / 2, 14),
            installing: Gauge::default(),
            catch_ups: Default::default(),
        }
    }
}

/// Operation names in `etcd_server_apply_duration_seconds` and `etcd_server_request_duration_seconds`, sorted. Operations
/// without a name of their own count as `unknown`.
const OPS: [&str; 31] = [
    "Alarm",
    "AuthDisable",
    "AuthEnable",
    "AuthRoleAdd",
    "AuthRoleDelete",
    "AuthRoleGet",
    "AuthRoleGrantPermission",
    "AuthRoleList",
    "AuthRoleRevokePermission",
    "AuthStatus",
    "AuthUserAdd",
    "AuthUserChangePassword",
    "AuthUserDelete",
    "AuthUserGet",
    "AuthUserGrantRole",
    "AuthUserList",
    "AuthUserRevokeRole",
    "Authenticate",
    "ClusterMemberAttrSet",
    "ClusterVersionSet",
    "Compaction",
    "DeleteRange",
    "DowngradeInfoSet",
    "DowngradeVersionTest",
    "LeaseCheckpoint",
    "LeaseGrant",
    "LeaseRevoke",
    "Put",
    "Range",
    "Txn",
    "unknown",
];

impl Applying {
    /// Records an applied entry.
    pub(crate) fn applied(&self, op: &'static str, outcome: &machine::Outcome, took: Duration) {
        // etcd has no name for this operation in this metric.
        let op = if op == "AuthStatus" { "unknown" } else { op };
        let place = OPS.partition_point(|known| *known < op);
        if let Some(times) = self.ops.get(place) {
            times.observe(outcome.is_ok(), took);
        }
        let Ok(answer) = outcome else { return };
        match &answer.response {
            machine::Response::Put(_) => self.puts.count(),
            machine::Response::DeleteRange(_) => self.deletes.count(),
            machine::Response::Txn(txn) => {
                let mut counts = Counts::default();
                counts.add(&txn.responses);
                self.puts.add(counts.puts);
                self.deletes.add(counts.deletes);
                self.ranges.add(counts.ranges);
                // etcd only counts transactions with more than one operation.
                if counts.puts + counts.deletes + counts.ranges > 1 {
                    self.txns.count();
                }
            }
            machine::Response::Done
            | machine::Response::LeaseRevoke(_)
            | machine::Response::LeaseGrant(_)
            | machine::Response::Alarms(_)
            | machine::Response::Auth(_)
            | machine::Response::V2(_)
            | machine::Response::Members(_) => {}
        }
    }

    /// Records the deletion of a lease's keys.
    pub(crate) fn revoked(&self, keys: usize) {
        self.deletes.add(keys as u64);
    }

    /// Records a read-only transaction.
    pub(crate) fn read_txn(&self, responses: &[ResponseOp]) {
        let mut counts = Counts::default();
        counts.add(responses);
        self.ranges.add(counts.ranges);
    }

    /// Returns the durations of applied entries, by name and success, if there are any.
    pub(crate) fn times(&self) -> impl Iterator<Item = (&'static str, bool, &Histogram)> {
        OpTimes::used(&OPS, &self.ops)
    }

    /// Records the end of a compaction.
    pub(crate) fn compaction_finished(&self, took: Duration) {
        self.compactions.observe(took);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.last_compaction.set(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    }
}

/// Numbers of operations in a transaction.
#[derive(Debug, Default)]
struct Counts {
    puts: u64,
    deletes: u64,
    ranges: u64,
}

impl Counts {
    fn add(&mut self, responses: &[ResponseOp]) {
        for response in responses {
            match &response.response {
                Some(response_op::Response::ResponsePut(_)) => self.puts += 1,
                Some(response_op::Response::ResponseDeleteRange(_)) => self.deletes += 1,
                Some(response_op::Response::ResponseRange(_)) => self.ranges += 1,
                Some(response_op::Response::ResponseTxn(txn)) => self.add(&txn.responses),
                None => {}
            }
        }
    }
}

/// Figures of the committer, and of all code that writes snapshot files.
#[derive(Debug)]
pub(crate) struct Committing {
    pub(crate) commit: Histogram,
    pub(crate) rebalance: Histogram,
    pub(crate) spill: Histogram,
    pub(crate) write: Histogram,
    pub(crate) defrag: Histogram,
    /// Duration of the last step of a defragmentation.
    pub(crate) defrag_blocking: Histogram,
    pub(crate) defrag_failures: Counter,
    pub(crate) defragmenting: Gauge,
    /// Time to encode a raft snapshot.
    pub(crate) snap_marshal: Histogram,
    /// Time to write a raft snapshot's file and sync it.
    pub(crate) snap_fsync: Histogram,
    /// Both of these together.
    pub(crate) snap_save: Histogram,
}

impl Default for Committing {
    fn default() -> Self {
        let defrag = Buckets::Doubling { first: 100 * MILLISECOND, count: 13 };
        Self {
            commit: Histogram::usual(),
            rebalance: Histogram::usual(),
            spill: Histogram::usual(),
            write: Histogram::usual(),
            defrag: Histogram::of_seconds(defrag),
            defrag_blocking: Histogram::usual(),
            defrag_failures: Counter::default(),
            defragmenting: Gauge::default(),
            snap_marshal: Histogram::usual(),
            snap_fsync: Histogram::usual(),
            snap_save: Histogram::usual(),
        }
    }
}

impl Default for Metrics {
    /// Metrics of the oldest emulated version, without durations of calls. For tests.
    fn default() -> Self {
        Self::new(Version::v3(5, 0), false)
    }
}

/// Figures about leases.
#[derive(Debug)]
pub(crate) struct Leases {
    pub(crate) granted: Counter,
    pub(crate) revoked: Counter,
    pub(crate) renewed: Counter,
    /// Leases that this member, as the leader, revoked because they had expired.
    pub(crate) expired: Counter,
    /// TTLs in seconds.
    pub(crate) ttl: Histogram,
}

impl Default for Leases {
    fn default() -> Self {
        Self {
            granted: Counter::default(),
            revoked: Counter::default(),
            renewed: Counter::default(),
            expired: Counter::default(),
            ttl: Histogram::new(Buckets::Doubling { first: 1, count: 24 }, 1),
        }
    }
}

impl Leases {
    /// Records an applied entry.
    pub(crate) fn applied(&self, outcome: &machine::Outcome) {
        let Ok(answer) = outcome else { return };
        if let machine::Response::LeaseGrant(granted) = &answer.response {
            self.granted.count();
            self.ttl.observe_number(u64::try_from(granted.ttl).unwrap_or(0));
        } else if let machine::Response::LeaseRevoke(_) = answer.response {
            self.revoked.count();
        }
    }
}

/// Learners that this member, as the leader, promoted to voters.
#[derive(Debug, Default)]
pub(crate) struct Promotions {
    pub(crate) succeeded: Counter,
    /// Failures by reason. Locked to count a failure; there are only a few reasons.
    failed: Mutex<BTreeMap<String, u64>>,
}

impl Promotions {
    /// Records a refused promotion with its error text.
    pub(crate) fn refused(&self, text: &str) {
        // The label has etcd's internal error texts, which differ from those for clients.
        let reason = match text {
            "etcdserver: member not found" => "membership: ID not found",
            "etcdserver: can only promote a learner member" => {
                "membership: can only promote a learner member"
            }
            text => text,
        };
        let mut failed = self.failed.lock();
        *failed.entry(reason.to_owned()).or_default() += 1;
    }

    /// Returns the reasons with their counts, sorted.
    pub(crate) fn failures(&self) -> Vec<(String, u64)> {
        let failed = self.failed.lock();
        failed.iter().map(|(reason, count)| (reason.clone(), *count)).collect()
    }
}

/// Results of a single check of `/livez` or `/readyz`.
#[derive(Debug, Default)]
pub(crate) struct CheckFigures {
    pub(crate) succeeded: Counter,
    pub(crate) failed: Counter,
    /// 1 if the latest check succeeded, otherwise 0.
    pub(crate) last: Gauge,
}

/// Results of health checks.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// Successful requests to `/health`.
    pub(crate) succeeded: Counter,
    /// Failed requests to `/health`.
    pub(crate) failed: Counter,
    /// Results by check and endpoint (`livez` or `readyz`). Locked to find an entry. Only known checks are added, so the size
    /// is limited.
    named: Mutex<BTreeMap<(&'static str, &'static str), CheckFigures>>,
}

impl Checks {
    /// Records the result of a check.
    pub(crate) fn checked(&self, endpoint: &'static str, check: &'static str, is_well: bool) {
        let mut named = self.named.lock();
        let figures = named.entry((check, endpoint)).or_default();
        if is_well { &figures.succeeded } else { &figures.failed }.count();
        figures.last.set(i64::from(is_well));
    }

    /// Passes all results to `show`, sorted by check and endpoint.
    pub(crate) fn with_named(
        &self,
        show: impl FnOnce(&BTreeMap<(&'static str, &'static str), CheckFigures>),
    ) {
        show(&self.named.lock());
    }
}

#[cfg(test)]
mod tests;
