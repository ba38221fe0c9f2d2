//! Metrics of the process, with the names of Prometheus' Go library, and metrics that exist only because etcd has them.

use super::metric::{Metric, counter, family, gauge};
use crate::observe::metrics::text::Kind::{Counter, Gauge};

/// The `go_` metrics are those that etcd's dashboards use and that have an equivalent here. Garbage collection has none.
pub(super) const PROCESS: &[Metric] = &[
    family(Counter, "process_cpu_seconds_total", &[], "User and system CPU time.", |s, out| {
        out.optional(s.process.cpu_seconds)
    }),
    family(Gauge, "process_resident_memory_bytes", &[], "Resident memory (RSS).", |s, out| {
        out.optional(s.process.resident_bytes)
    }),
    family(Gauge, "process_virtual_memory_bytes", &[], "Virtual memory.", |s, out| {
        out.optional(s.process.virtual_bytes)
    }),
    family(Gauge, "process_virtual_memory_max_bytes", &[], "Limit of virtual memory.", |s, out| {
        out.optional(s.process.virtual_bytes_max)
    }),
    family(
        Gauge,
        "process_start_time_seconds",
        &[],
        "Unix time at which the process started.",
        |s, out| out.optional(s.process.start_seconds),
    ),
    family(Gauge, "process_open_fds", &[], "Open file descriptors.", |s, out| {
        out.optional(s.process.descriptors)
    }),
    family(Gauge, "process_max_fds", &[], "Limit of open file descriptors.", |s, out| {
        out.optional(s.process.descriptors_max)
    }),
    gauge("retcd_reserved_fds", "File descriptors that client connections cannot use.", |_| {
        inbound::descriptors::reserved() as f64
    }),
    counter(
        "retcd_connections_refused_total",
        "Connections that were refused or closed for lack of file descriptors.",
        |_| inbound::refused(),
    ),
    family(Gauge, "os_fd_used", &[], "The same as process_open_fds.", |s, out| {
        out.optional(s.process.descriptors)
    }),
    family(Gauge, "os_fd_limit", &[], "The same as process_max_fds.", |s, out| {
        out.optional(s.process.descriptors_max)
    }),
    family(
        Counter,
        "process_network_receive_bytes_total",
        &[],
        "Bytes received in the process's network namespace.",
        |s, out| out.optional(s.process.received_bytes),
    )
    .appears(&["if the kernel reports it"]),
    family(
        Counter,
        "process_network_transmit_bytes_total",
        &[],
        "Bytes sent in the process's network namespace.",
        |s, out| out.optional(s.process.sent_bytes),
    )
    .appears(&["if the kernel reports it"]),
    family(Gauge, "go_goroutines", &[], "Async tasks and threads.", |s, out| {
        out.optional(s.process.tasks_and_threads)
    }),
    family(Gauge, "go_threads", &[], "Threads.", |s, out| out.optional(s.process.threads)),
    family(Gauge, "go_memstats_alloc_bytes", &[], "Anonymous resident memory.", |s, out| {
        out.optional(s.process.anonymous_bytes)
    }),
    family(Gauge, "go_memstats_heap_inuse_bytes", &[], "Anonymous resident memory.", |s, out| {
        out.optional(s.process.anonymous_bytes)
    }),
    gauge("promhttp_metric_handler_requests_in_flight", "Always 1: the current scrape.", |_| 1.0),
    family(
        Counter,
        "promhttp_metric_handler_requests_total",
        &["code"],
        "Completed scrapes, by HTTP status.",
        |s, out| {
            out.value(&["200"], s.metrics.scrapes.get().saturating_sub(1) as f64);
            out.value(&["500"], 0.0);
            out.value(&["503"], 0.0);
        },
    ),
];

const V2_STORE: &str = "Always 0. The v2 store's counters are at /v2/stats/store.";

/// The gRPC proxy exports its metrics at `/proxy/metrics`. They are zero on etcd's members too.
pub(super) const ALWAYS_ZERO: &[Metric] = &[
    gauge(
        "etcd_grpc_proxy_cache_hits_total",
        "Cache hits of the gRPC proxy; 0 on a member.",
        |_| 0.0,
    ),
    gauge(
        "etcd_grpc_proxy_cache_misses_total",
        "Cache misses of the gRPC proxy; 0 on a member.",
        |_| 0.0,
    ),
    gauge(
        "etcd_grpc_proxy_cache_keys_total",
        "Cached keys and ranges of the gRPC proxy; 0 on a member.",
        |_| 0.0,
    ),
    gauge(
        "etcd_grpc_proxy_watchers_coalescing_total",
        "Coalesced watchers of the gRPC proxy; 0 on a member.",
        |_| 0.0,
    ),
    counter(
        "etcd_grpc_proxy_events_coalescing_total",
        "Coalesced events of the gRPC proxy; 0 on a member.",
        |_| 0,
    ),
    counter("etcd_debugging_store_expires_total", V2_STORE, |_| 0),
    counter("etcd_debugging_store_watch_requests_total", V2_STORE, |_| 0),
    gauge("etcd_debugging_store_watchers", V2_STORE, |_| 0.0),
];
