//! Metrics of gRPC calls, watches and leases.

use machine::Version;

use super::Scrape;
use super::metric::{EXTENSIVE, Metric, counter, family, gauge, histogram};
use crate::observe::metrics::WatchSends;
use crate::observe::metrics::calls::{CODES, Calls, Method};
use crate::observe::metrics::text::Family;
use crate::observe::metrics::text::Kind::{Counter, Histogram};

const METHOD: &[&str] = &["grpc_method", "grpc_service", "grpc_type"];

pub(super) const CALLS: &[Metric] = &[
    family(Counter, "grpc_server_started_total", METHOD, "Started gRPC calls.", |s, out| {
        per_method(s, out, |method| method.started.get())
    }),
    family(
        Counter,
        "grpc_server_handled_total",
        &["grpc_code", "grpc_method", "grpc_service", "grpc_type"],
        "Completed gRPC calls.",
        handled,
    ),
    family(
        Counter,
        "grpc_server_msg_received_total",
        METHOD,
        "gRPC messages received.",
        |s, out| per_method(s, out, |method| method.received.get()),
    ),
    family(Counter, "grpc_server_msg_sent_total", METHOD, "gRPC messages sent.", |s, out| {
        per_method(s, out, |method| method.sent.get())
    }),
    family(
        Histogram,
        "grpc_server_handling_seconds",
        METHOD,
        "Latency of gRPC calls, to the end of their streams.",
        |s, out| {
            for method in &s.methods {
                if let Some(handling) = &method.handling {
                    out.histogram(&labels(method), handling);
                }
            }
        },
    )
    .appears(&[EXTENSIVE]),
    counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes of gRPC messages from clients.",
        |s| s.metrics.calls.bytes.received.get(),
    ),
    counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes of gRPC messages to clients.",
        |s| s.metrics.calls.bytes.sent.get(),
    ),
    family(
        Counter,
        "etcd_server_client_requests_total",
        &["client_api_version", "type"],
        "Started gRPC calls, by the API version that the client reports.",
        |s, out| {
            for (version, [unary, streams]) in s.metrics.calls.clients() {
                out.nonzero(&[&version, "stream"], streams);
                out.nonzero(&[&version, "unary"], unary);
            }
        },
    )
    .appears(&["after the first call"]),
    family(
        Histogram,
        "etcd_server_range_duration_seconds",
        &["success"],
        "Latency of range requests.",
        |s, out| {
            let calls = &s.metrics.calls;
            if calls.failed_range.count() > 0 {
                out.histogram(&["false"], &calls.failed_range);
            }
            out.histogram(&["true"], &calls.range);
        },
    )
    .versions(Version::times_ranges),
    family(
        Histogram,
        "etcd_server_request_duration_seconds",
        &["success", "type"],
        "Latency of requests.",
        |s, out| {
            let mut times: Vec<_> = s.metrics.requests.iter().flat_map(|all| all.times()).collect();
            times.sort_unstable_by_key(|(name, is_success, _)| (*is_success, *name));
            for (name, is_success, times) in times {
                out.histogram(&[&is_success.to_string(), name], times);
            }
        },
    )
    .versions(Version::times_requests)
    .appears(&["after the first request"]),
    gauge("retcd_auth_simple_tokens", "Simple tokens that are valid on this member.", |s| {
        s.server.access.tokens().counts().valid as f64
    }),
    counter(
        "retcd_auth_simple_tokens_evicted_total",
        "Simple tokens that were removed before they expired, because there were too many.",
        |s| s.server.access.tokens().counts().evicted,
    ),
];

pub(super) const WATCHES: &[Metric] = &[
    gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", |s| {
        s.watches.streams as f64
    }),
    gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", |s| s.watches.watchers as f64),
    gauge("etcd_debugging_mvcc_slow_watcher_total", "Unsynced watchers.", |s| {
        s.watches.lagging as f64
    }),
    counter(
        "etcd_debugging_mvcc_events_total",
        "Events queued for watchers, counted once per watcher.",
        |s| s.watches.events,
    ),
    gauge("etcd_debugging_mvcc_pending_events_total", "Queued watch responses.", |s| {
        s.pending_watch_responses as f64
    }),
    family(
        Histogram,
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
        &[],
        "Time to prepare a watch response with events.",
        |s, out| watch_sends(s, out, |sends| &sends.events),
    )
    .versions(Version::times_requests),
    family(
        Histogram,
        "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
        &[],
        "Time to prepare a watch response, per event.",
        |s, out| watch_sends(s, out, |sends| &sends.per_event),
    )
    .versions(Version::times_requests),
    family(
        Histogram,
        "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
        &[],
        "Time to prepare the response to the creation or cancellation of a watcher.",
        |s, out| watch_sends(s, out, |sends| &sends.control),
    )
    .versions(Version::times_requests),
    family(
        Histogram,
        "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
        &[],
        "Time to prepare a progress notification.",
        |s, out| watch_sends(s, out, |sends| &sends.progress),
    )
    .versions(Version::times_requests),
];

pub(super) const LEASES: &[Metric] = &[
    counter("etcd_debugging_lease_granted_total", "Leases granted.", |s| {
        s.metrics.leases.granted.get()
    }),
    counter("etcd_debugging_lease_revoked_total", "Leases revoked.", |s| {
        s.metrics.leases.revoked.get()
    }),
    counter(
        "etcd_debugging_lease_renewed_total",
        "Lease renewals by this member as the leader.",
        |s| s.metrics.leases.renewed.get(),
    ),
    counter(
        "etcd_debugging_server_lease_expired_total",
        "Expired leases that this member revoked as the leader.",
        |s| s.metrics.leases.expired.get(),
    ),
    histogram("etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds.", |s| {
        &s.metrics.leases.ttl
    }),
];

/// Returns the methods that have samples.
pub(super) fn exported_methods(calls: &Calls) -> Vec<&Method> {
    let mut methods = calls.methods();
    methods.retain(|method| !is_registered_late(method) || method.started.get() > 0);
    methods
}

/// etcd registers the lock and election services late, so their series only appear once they are used.
fn is_registered_late(method: &Method) -> bool {
    method.service.starts_with("v3")
}

/// Returns the values of the labels in [`METHOD`].
fn labels(method: &Method) -> [&str; 3] {
    [&method.name, &method.service, method.kind]
}

fn per_method(scrape: &Scrape<'_>, out: &mut Family<'_>, count: fn(&Method) -> u64) {
    for method in &scrape.methods {
        out.value(&labels(method), count(method) as f64);
    }
}

fn handled(scrape: &Scrape<'_>, out: &mut Family<'_>) {
    let mut codes: Vec<(usize, &str)> = CODES.into_iter().enumerate().collect();
    codes.sort_unstable_by_key(|(_, name)| *name);
    for (code, code_name) in codes {
        for method in &scrape.methods {
            let [name, service, kind] = labels(method);
            let count = method.handled.get(code).map_or(0, |handled| handled.get());
            if count > 0 || !is_registered_late(method) {
                out.value(&[code_name, name, service, kind], count as f64);
            }
        }
    }
}

fn watch_sends(
    scrape: &Scrape<'_>,
    out: &mut Family<'_>,
    select: fn(&WatchSends) -> &metrics::Histogram,
) {
    if let Some(sends) = &scrape.metrics.watch_sends {
        out.histogram(&[], select(sends));
    }
}
