//! Metrics of the traffic with other members, by member.
//!
//! A member's channels hold its [`PeerFigures`]. They stay when the member is removed, like counters in Go.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use locks::Mutex;

pub use metrics::{Buckets, Counter, Gauge, GaugeGuard, Histogram, MILLISECOND, SECOND};

/// Snapshots in a single direction.
#[derive(Debug)]
pub struct Snapshots {
    /// Snapshots that the receiver has accepted.
    pub succeeded: Counter,
    /// Snapshots that were not accepted.
    pub failed: Counter,
    /// Snapshots that are being transferred.
    pub under_way: Gauge,
    /// Duration of successful transfers.
    pub took: Histogram,
}

impl Default for Snapshots {
    fn default() -> Self {
        let took = Buckets::Doubling { first: 100 * MILLISECOND, count: 10 };
        Self {
            succeeded: Counter::default(),
            failed: Counter::default(),
            under_way: Gauge::default(),
            took: Histogram::new(took, SECOND),
        }
    }
}

/// Metrics of a single member.
#[derive(Debug)]
pub struct PeerFigures {
    /// Bytes sent to the member.
    pub sent_bytes: Counter,
    /// Bytes received from the member.
    pub received_bytes: Counter,
    /// Messages dropped because a queue was full, and failed posts and streams.
    pub send_failures: Counter,
    /// Messages that were refused or invalid.
    pub receive_failures: Counter,
    /// Smoothed round-trip time, from the prober.
    pub round_trip: Histogram,
    /// How often the connection to the member was lost.
    pub lost: Counter,
    /// Snapshots sent to the member.
    pub snapshots_sent: Snapshots,
    /// Snapshots received from the member.
    pub snapshots_received: Snapshots,
    /// True once the member has been reachable.
    was_active: AtomicBool,
    is_active: AtomicBool,
}

impl Default for PeerFigures {
    fn default() -> Self {
        let round_trip = Buckets::Doubling { first: MILLISECOND / 10, count: 16 };
        Self {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            send_failures: Counter::default(),
            receive_failures: Counter::default(),
            round_trip: Histogram::of_seconds(round_trip),
            lost: Counter::default(),
            snapshots_sent: Snapshots::default(),
            snapshots_received: Snapshots::default(),
            was_active: AtomicBool::new(false),
            is_active: AtomicBool::new(false),
        }
    }
}

impl PeerFigures {
    /// Records that the member has become reachable, or unreachable.
    pub fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, Ordering::Relaxed);
        if is_active {
            self.was_active.store(true, Ordering::Relaxed);
        } else {
            self.lost.count();
        }
    }

    /// Returns whether the member is reachable; `None` if it never was.
    pub fn is_active(&self) -> Option<bool> {
        self.was_active.load(Ordering::Relaxed).then(|| self.is_active.load(Ordering::Relaxed))
    }
}

/// Metrics of all members that this one has communicated with.
#[derive(Debug)]
pub struct PeerTable {
    /// Time to sync a received database, from any member.
    pub snap_db_fsync: Histogram,
    /// Time to receive a database from any member, including the sync.
    pub snap_db_save: Histogram,
    /// Locked to find or add a member.
    peers: Mutex<BTreeMap<u64, Arc<PeerFigures>>>,
}

impl Default for PeerTable {
    fn default() -> Self {
        let save = Buckets::Doubling { first: 100 * MILLISECOND, count: 10 };
        Self {
            snap_db_fsync: Histogram::usual(),
            snap_db_save: Histogram::of_seconds(save),
            peers: Mutex::default(),
        }
    }
}

impl PeerTable {
    /// Returns a member's metrics, and creates them at the first call.
    pub fn of(&self, id: u64) -> Arc<PeerFigures> {
        Arc::clone(self.peers.lock().entry(id).or_default())
    }

    /// Returns all metrics, sorted by member id.
    pub fn all(&self) -> Vec<(u64, Arc<PeerFigures>)> {
        self.peers.lock().iter().map(|(id, figures)| (*id, Arc::clone(figures))).collect()
    }
}
