//! Metrics of the proxy, with etcd's names.

use std::fmt::Write as _;

use metrics::{Counter, Gauge};

/// Counted by all parts of the proxy.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) cache_keys: Gauge,
    pub(crate) cache_hits: Counter,
    pub(crate) cache_misses: Counter,
    pub(crate) events_coalescing: Counter,
    /// Watchers that share a watch of the cluster, without the first one of each watch.
    pub(crate) watchers_coalescing: Gauge,
}

impl Metrics {
    /// Returns all metrics in the Prometheus text format. The types are etcd's, which declares counters of hits as gauges.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        let mut add = |name: &str, kind: &str, help: &str, value: &dyn std::fmt::Display| {
            let name = format!("etcd_grpc_proxy_{name}_total");
            // Writing to a String does not fail.
            let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
        };
        let hits = self.cache_hits.get();
        add("cache_hits", "gauge", "Total number of cache hits", &hits);
        let keys = self.cache_keys.get();
        add("cache_keys", "gauge", "Total number of keys/ranges cached", &keys);
        let misses = self.cache_misses.get();
        add("cache_misses", "gauge", "Total number of cache misses", &misses);
        let events = self.events_coalescing.get();
        add("events_coalescing", "counter", "Total number of events coalescing", &events);
        let watchers = self.watchers_coalescing.get();
        let help = "Total number of current watchers coalescing";
        add("watchers_coalescing", "gauge", help, &watchers);
        let name = "retcd_connections_refused_total";
        let help = "Connections that were refused or closed for lack of file descriptors.";
        let refused = inbound::refused();
        // Writing to a String does not fail.
        let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} counter\n{name} {refused}\n");
        text
    }
}
