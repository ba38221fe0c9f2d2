//! The metrics page (`/metrics`): a table with one row for each metric.
//!
//! A row ([`Metric`]) has the name, type, labels and help text, the versions that export the metric, and a function that reads its
//! value from a [`Scrape`]. The page and `docs/reference/metrics.md` are both written from these rows. To add a metric, add a row to one of
//! the [`SECTIONS`]; the test in `reference` then prints the command that rewrites the manual.

mod backup;
mod certificates;
mod member;
mod metric;
mod operations;
mod peers;
mod process;
mod requests;
mod scrub;
mod storage;

use std::sync::Arc;

use peer::metrics::PeerFigures;

use self::metric::Metric;
use crate::driver::watching::Watching;
use crate::observe::metrics::Metrics;
use crate::observe::metrics::calls::Method;
use crate::observe::metrics::process::Process;
use crate::observe::metrics::text::Page;
use crate::state::Server;

/// All metrics, under their headings in the manual. The page itself is sorted by name.
const SECTIONS: &[(&str, &[Metric])] = &[
    ("Member and cluster", member::STATE),
    ("Raft", member::RAFT),
    ("Health checks", member::HEALTH),
    ("Scrubbing", scrub::SCRUBBING),
    ("Client requests", requests::CALLS),
    ("Watches", requests::WATCHES),
    ("Leases", requests::LEASES),
    ("Keys and compaction", storage::KEYS),
    ("Database", storage::DATABASE),
    ("WAL and raft snapshots", storage::WAL),
    ("Peers", peers::PEERS),
    ("Backups", backup::BACKUPS),
    ("Certificates", certificates::CERTIFICATES),
    ("Audit log, rate limits and reloads", operations::OPERATIONS),
    ("Process", process::PROCESS),
    ("gRPC proxy and v2 store", process::ALWAYS_ZERO),
];

/// The sources of one scrape. Values that several metrics share are read once.
struct Scrape<'a> {
    server: &'a Server,
    metrics: &'a Metrics,
    /// This member's ID, as a label.
    local_id: String,
    size: backend::Size,
    watches: mvcc::watch::Stats,
    pending_watch_responses: usize,
    /// The other members, with their IDs as labels.
    peers: Vec<(String, Arc<PeerFigures>)>,
    /// The gRPC methods that are on the page.
    methods: Vec<&'a Method>,
    process: Process,
}

impl<'a> Scrape<'a> {
    fn new(server: &'a Server, watching: &Watching) -> Self {
        let metrics: &Metrics = &server.metrics;
        let (watches, pending_watch_responses) = watching.stats();
        let peers = metrics.peers.all().into_iter();
        Self {
            server,
            metrics,
            local_id: server.local.member_id.to_string(),
            size: server.storage.backend.size(),
            watches,
            pending_watch_responses,
            peers: peers.map(|(id, peer)| (ids::MemberId(id).to_string(), peer)).collect(),
            methods: requests::exported_methods(&metrics.calls),
            process: Process::read(),
        }
    }
}

/// Writes the current page.
pub(crate) fn page(server: &Server, watching: &Watching) -> String {
    server.metrics.scrapes.count();
    let scrape = Scrape::new(server, watching);
    let mut page = Page::default();
    for metric in all().filter(|metric| (metric.is_in_version)(server.local.version)) {
        metric.write(&scrape, &mut page);
    }
    page.finish()
}

fn all() -> impl Iterator<Item = &'static Metric> {
    SECTIONS.iter().flat_map(|(_, metrics)| *metrics)
}

#[cfg(test)]
mod reference;
