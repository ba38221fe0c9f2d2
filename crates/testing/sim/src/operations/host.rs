//! A host: its settings, its volume, and the process that runs on it.

use std::sync::Arc;
use std::time::Duration;

use automation::scrub::Comparison;
use automation::supervisor::{self, Supervisor};
use backend::Cause;
use raft::{Append, Entry, HardState, NodeId, Snapshot};
use raft_driver::{Replica, Setup};

use super::joining::Newcomer;
use super::store::Store;
use super::world::{ELECTION, ELECTION_TICKS};

#[derive(Default)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) url: String,
    /// `--initial-cluster`.
    pub(super) list: Vec<(String, String)>,
    /// It runs etcd, so it has no status, checksums or automatic feature.
    pub(super) is_go: bool,
    pub(super) serves_reads: bool,
    pub(super) priority: u32,
    pub(super) volume: Option<Volume>,
    pub(super) stalled_since: Option<Duration>,
    /// The process, while it has a volume.
    pub(super) member: Option<Running>,
    /// The process, while it has none.
    pub(super) newcomer: Option<Newcomer>,
}

/// A data directory. All writes are durable at once.
#[derive(Debug, Default)]
pub(super) struct Volume {
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    pub(super) hard_state: HardState,
    pub(super) snapshot: Snapshot,
    pub(super) entries: Vec<Entry>,
    pub(super) store: Store,
    /// The flaw that the database had when it got its checksums.
    pub(super) adopted: u32,
    pub(super) is_unconfirmed: bool,
    /// The voters whose data has differed.
    pub(super) mismatch: std::collections::BTreeSet<u64>,
    /// A member with a finding is quarantined.
    pub(super) finding: Option<Cause>,
    /// The member has added itself, and is not promoted yet.
    pub(super) promotes_itself: bool,
}

impl Volume {
    pub(super) fn write(&mut self, append: &Append) {
        self.hard_state = append.hard_state.unwrap_or(self.hard_state);
        if let Some(snapshot) = &append.snapshot {
            (self.snapshot, self.entries) = (snapshot.clone(), Vec::new());
        }
        if let Some(first) = append.entries.first() {
            self.entries.truncate(self.entries.partition_point(|entry| entry.index < first.index));
            self.entries.extend_from_slice(&append.entries);
        }
    }
}

pub(super) struct Running {
    pub(super) replica: Replica,
    /// Writes that wait for a stalled disk.
    pub(super) unwritten: Vec<Append>,
    pub(super) supervisor: Supervisor,
    pub(super) comparison: Comparison,
    pub(super) next_scrub: Duration,
    pub(super) repairs: u32,
    pub(super) next_repair: Duration,
    pub(super) offers_to_lead: bool,
    pub(super) is_replacement_until: Duration,
}

impl Host {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), url: format!("http://{name}:2380"), ..Self::default() }
    }

    pub(super) fn is_up(&self) -> bool {
        self.member.is_some() || self.newcomer.is_some()
    }

    pub(super) fn kill(&mut self) {
        (self.member, self.newcomer) = (None, None);
    }

    pub(super) fn start(&mut self, seed: u64, now: Duration) {
        self.kill();
        let Some(volume) = &mut self.volume else {
            self.newcomer = (!self.is_go).then(|| Newcomer::new(self, seed, now));
            return;
        };
        let mut snapshot = volume.snapshot.clone();
        snapshot.metadata.conf_state = volume.store.conf_state();
        let setup = Setup {
            id: NodeId(volume.member_id),
            snapshot,
            hard_state: volume.hard_state,
            evicted: Vec::new(),
            compactable: Default::default(),
            entries: volume.entries.clone(),
            applied: volume.store.applied.index,
            bootstrap: Vec::new(),
            omits_bootstrap_ids: false,
            election_ticks: ELECTION_TICKS,
            pre_vote: true,
            seed,
            trace: Arc::new(raft::Silent),
        };
        let mut replica = Replica::new(setup).expect("a volume is consistent");
        if volume.finding.is_some() {
            replica.handle(raft_driver::Input::Quarantine, &mut Vec::new());
        }
        self.member = Some(Running {
            replica,
            unwritten: Vec::new(),
            supervisor: Supervisor::new(supervisor::Settings {
                member_id: volume.member_id,
                election: ELECTION,
                leader_priority: self.priority,
                promotes_learners: true,
            }),
            comparison: Comparison::default(),
            next_scrub: now,
            repairs: 0,
            next_repair: Duration::ZERO,
            offers_to_lead: false,

            is_replacement_until: Duration::ZERO,
        });
    }
}
