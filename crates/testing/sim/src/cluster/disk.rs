//! Simulated disk with a raft log. A crash keeps all durable writes and a random part of the others.
//!
//! Writes become durable in order. So a crash keeps any number of the pending writes, from the first on, and perhaps a part of
//! the next one: some of its entries, without the hard state, which follows them in the log.

use std::collections::VecDeque;

use raft::{Append, Entry, HardState, Snapshot};

use super::plant::PlantedBug;
use crate::rng::Stream;

/// A pending write.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) kind: Kind,
    /// Time when the write completes. If it has to be synced, it is durable then.
    pub(super) done_at_us: u64,
}

/// Content of a write.
#[derive(Debug)]
pub(super) enum Kind {
    /// A write that the raft core asked for.
    Append(Append),
    /// A snapshot that this node took.
    Snapshot(Snapshot),
}

/// Content of the disk.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    pub(super) snapshot: Snapshot,
    /// Entries after the snapshot.
    pub(super) entries: VecDeque<Entry>,
    /// A hard state that is written but not synced, because only its commit index has changed.
    cached: Option<HardState>,
}

/// Damage done by a crash, for the coverage marks.
#[derive(Debug, Default)]
pub(super) struct Damage {
    pub(super) unsynced_entries: usize,
    pub(super) lost_writes: usize,
    pub(super) is_torn: bool,
    pub(super) lost_commit: bool,
}

impl Disk {
    pub(super) fn last_index(&self) -> u64 {
        self.snapshot.metadata.index.0 + self.entries.len() as u64
    }

    /// Whether it has the entry, or a snapshot that covers it.
    pub(super) fn holds(&self, index: u64, term: u64) -> bool {
        let first = self.snapshot.metadata.index.0;
        if index <= first {
            return true;
        }
        let place = usize::try_from(index - first - 1).unwrap_or(usize::MAX);
        self.entries.get(place).is_some_and(|entry| entry.term.0 == term)
    }

    /// Applies a completed write.
    pub(super) fn apply(&mut self, kind: &Kind, plant: PlantedBug) {
        match kind {
            Kind::Append(append) => {
                if let Some(state) = append.hard_state {
                    if !append.must_sync {
                        self.cached = Some(self.as_written(state, plant));
                        return;
                    }
                } else if !append.must_sync {
                    return;
                }
                self.sync();
                if let Some(snapshot) = &append.snapshot {
                    self.receive(snapshot, plant);
                }
                self.write_entries(&append.entries, plant);
                if let Some(state) = append.hard_state {
                    self.hard_state = self.as_written(state, plant);
                }
            }
            Kind::Snapshot(snapshot) => {
                self.sync();
                let index = snapshot.metadata.index.0;
                if index > self.snapshot.metadata.index.0 {
                    let covered = index - self.snapshot.metadata.index.0;
                    let covered = usize::try_from(covered).unwrap_or(usize::MAX);
                    self.entries.drain(..covered.min(self.entries.len()));
                    self.snapshot = snapshot.clone();
                }
            }
        }
    }

    fn sync(&mut self) {
        if let Some(state) = self.cached.take() {
            self.hard_state = state;
        }
    }

    fn as_written(&self, mut state: HardState, plant: PlantedBug) -> HardState {
        match plant {
            PlantedBug::VoteNotPersisted => state.vote = raft::NodeId::NONE,
            PlantedBug::TermNotPersisted if self.hard_state.term.0 > 0 => {
                state.term = self.hard_state.term;
                state.vote = self.hard_state.vote;
            }
            _ => {}
        }
        state
    }

    fn receive(&mut self, snapshot: &Snapshot, plant: PlantedBug) {
        if plant != PlantedBug::SnapshotKeepsLog {
            self.entries.clear();
        }
        self.snapshot = snapshot.clone();
    }

    fn write_entries(&mut self, entries: &[Entry], plant: PlantedBug) {
        for entry in entries {
            let Some(place) = entry.index.0.checked_sub(self.snapshot.metadata.index.0 + 1) else {
                // This node has taken a snapshot meanwhile that covers the entry.
                continue;
            };
            let place = usize::try_from(place).unwrap_or(usize::MAX);
            if plant == PlantedBug::OverwriteKeepsTail && place < self.entries.len() {
                self.entries[place] = entry.clone();
                continue;
            }
            self.entries.truncate(place);
            self.entries.push_back(entry.clone());
        }
    }

    /// Simulates a power loss with these pending writes.
    pub(super) fn crash(
        &mut self,
        writes: &VecDeque<Write>,
        now_us: u64,
        plant: PlantedBug,
        rng: &mut Stream,
    ) -> Damage {
        let certain = writes.iter().take_while(|write| write.done_at_us <= now_us).count();
        let at_risk = writes.len() - certain;
        let lucky = match rng.below(4) {
            0 => 0,
            1 => at_risk,
            _ => usize::try_from(rng.below(at_risk as u64 + 1)).unwrap_or(0),
        };
        let kept = certain + lucky;
        let mut damage = Damage { lost_writes: writes.len() - kept, ..Damage::default() };
        for write in writes.iter().skip(certain) {
            if let Kind::Append(append) = &write.kind {
                damage.unsynced_entries += append.entries.len();
            }
        }
        for write in writes.iter().take(kept) {
            self.apply(&write.kind, plant);
        }
        if let Some(Write { kind: Kind::Append(append), .. }) = writes.get(kept)
            && append.snapshot.is_none()
            && append.entries.len() > 1
            && rng.percent(50)
        {
            damage.is_torn = true;
            let part = 1 + rng.below(append.entries.len() as u64 - 1);
            self.sync();
            self.write_entries(&append.entries[..usize::try_from(part).unwrap_or(1)], plant);
        }
        if rng.percent(50) {
            self.sync();
        } else if self.cached.take().is_some() {
            damage.lost_commit = true;
        }
        damage
    }
}
