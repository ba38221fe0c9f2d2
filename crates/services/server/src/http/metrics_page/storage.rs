//! Metrics of the key space, the database and the WAL.

use machine::Version;
use stages::apply::CaughtUpFrom;

use super::metric::{Metric, counter, family, gauge, histogram};
use crate::observe::metrics::text::Kind;

pub(super) const KEYS: &[Metric] = &[
    gauge("etcd_debugging_mvcc_keys_total", "Number of keys.", |s| {
        s.server.storage.store.key_count() as f64
    }),
    gauge("etcd_debugging_mvcc_current_revision", "The current revision.", |s| {
        s.server.storage.store.current_revision() as f64
    }),
    counter("etcd_mvcc_put_total", "Puts applied.", |s| s.metrics.applying.puts.get()),
    counter("etcd_mvcc_delete_total", "Deletes applied.", |s| s.metrics.applying.deletes.get()),
    counter("etcd_mvcc_txn_total", "Applied transactions with more than one operation.", |s| {
        s.metrics.applying.txns.get()
    }),
    counter("etcd_mvcc_range_total", "Ranges read.", |s| s.metrics.applying.ranges.get()),
    counter("etcd_debugging_mvcc_range_total", "The same as etcd_mvcc_range_total.", |s| {
        s.metrics.applying.ranges.get()
    })
    .versions(Version::has_debugging_range_total),
    gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Total size of the key-value pairs put.",
        |s| s.metrics.applying.put_bytes.get() as f64,
    ),
    gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the last compaction; -1 before the first.",
        |s| s.server.storage.store.compact_revision() as f64,
    ),
    gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "Unix time at which the last compaction finished; 0 before the first.",
        |s| s.metrics.applying.last_compaction.get() as f64,
    ),
    counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Key revisions that compactions removed from the database.",
        |s| s.metrics.applying.compacted_rows.get(),
    ),
    histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Duration of compactions.",
        |s| &s.metrics.applying.compactions,
    ),
    histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Time for which a compaction step delays applying entries.",
        |s| &s.metrics.applying.compaction_steps,
    ),
    histogram(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Time to start a compaction in the key index.",
        |s| &s.metrics.applying.index_compactions,
    ),
    histogram("etcd_mvcc_hash_duration_seconds", "Latency of Hash requests.", |s| {
        &s.metrics.calls.hash
    }),
    histogram("etcd_mvcc_hash_rev_duration_seconds", "Latency of HashKV requests.", |s| {
        &s.metrics.calls.hash_kv
    }),
];

pub(super) const DATABASE: &[Metric] = &[
    gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the database file.", |s| {
        s.size.total_bytes as f64
    }),
    gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Size of the database without its free pages.",
        |s| s.size.in_use_bytes as f64,
    ),
    gauge("etcd_server_quota_backend_bytes", "The database's quota; -1 if there is none.", |s| {
        s.server.runtime.get().quota_bytes().map_or(-1.0, |bytes| bytes as f64)
    }),
    gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Always 1: all readers share one read transaction.",
        |_| 1.0,
    ),
    histogram("etcd_disk_backend_commit_duration_seconds", "Latency of database commits.", |s| {
        &s.metrics.committing.commit
    }),
    histogram(
        "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
        "Time that a commit takes to merge small pages.",
        |s| &s.metrics.committing.rebalance,
    ),
    histogram(
        "etcd_debugging_disk_backend_commit_spill_duration_seconds",
        "Time that a commit takes to split large pages.",
        |s| &s.metrics.committing.spill,
    ),
    histogram(
        "etcd_debugging_disk_backend_commit_write_duration_seconds",
        "Time that a commit takes to write and sync its pages.",
        |s| &s.metrics.committing.write,
    ),
    gauge("etcd_disk_defrag_inflight", "1 during a defragmentation.", |s| {
        s.metrics.committing.defragmenting.get() as f64
    }),
    histogram("etcd_disk_backend_defrag_duration_seconds", "Duration of defragmentations.", |s| {
        &s.metrics.committing.defrag
    }),
    histogram(
        "etcd_disk_backend_defrag_blocking_duration_seconds",
        "Time for which commits wait while a defragmentation swaps the files. Requests do not wait.",
        |s| &s.metrics.committing.defrag_blocking,
    ),
    counter("retcd_defrag_failures_total", "Failed defragmentations.", |s| {
        s.metrics.committing.defrag_failures.get()
    }),
    histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Time to send a database snapshot to a client.",
        |s| &s.metrics.calls.snapshot,
    ),
];

pub(super) const WAL: &[Metric] = &[
    histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "Latency of writing and syncing a WAL batch.",
        |s| &s.metrics.log.fsync,
    ),
    histogram("etcd_disk_wal_write_duration_seconds", "Time to encode a WAL batch.", |s| {
        &s.metrics.log.write
    }),
    gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.", |s| {
        s.metrics.log.written_bytes.get() as f64
    }),
    histogram(
        "etcd_debugging_snap_save_total_duration_seconds",
        "Time to save a raft snapshot.",
        |s| &s.metrics.committing.snap_save,
    ),
    histogram(
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        "Time to encode a raft snapshot.",
        |s| &s.metrics.committing.snap_marshal,
    ),
    histogram("etcd_snap_fsync_duration_seconds", "Time to write and sync a .snap file.", |s| {
        &s.metrics.committing.snap_fsync
    }),
    histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "Time to receive and save a database snapshot from the leader.",
        |s| &s.metrics.peers.snap_db_save,
    ),
    histogram(
        "etcd_snap_db_fsync_duration_seconds",
        "Time to sync a database snapshot from the leader.",
        |s| &s.metrics.peers.snap_db_fsync,
    ),
    gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while a snapshot from the leader is being applied.",
        |s| s.metrics.applying.installing.get() as f64,
    ),
    family(
        Kind::Counter,
        "retcd_catch_ups_total",
        &["source"],
        "Times that this member has caught up on missed entries, from the leader's `log` or from a `snapshot`.",
        |s, out| {
            for from in CaughtUpFrom::ALL {
                out.value(&[from.name()], s.metrics.applying.catch_ups[from as usize].get() as f64);
            }
        },
    ),
];
