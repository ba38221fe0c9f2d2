//! Repair: replaces the damaged state machine of a follower that runs release 0.1.0, and lacks no entries.
//!
//! Such a follower installs only a snapshot that is ahead of its log. So the leader stops sending it entries, commits an empty entry with the
//! other members, and then sends an ordinary snapshot. To the follower, this looks like lost appends: it keeps its term and its vote, and
//! gives up no entry that the snapshot does not cover.
//!
//! If the others stop committing meanwhile, the quorum needs this follower, and the leader abandons the repair.

use bytes::Bytes;

use super::Core;
use crate::{
    message::Body,
    progress::{ProgressState, Repair},
    storage::Storage,
    types::{NodeId, Role, Snapshot, SnapshotMetadata},
};

/// Election timeouts without a commit after which a repair is abandoned. With two, a slow disk does not end it.
const STALL_TIMEOUTS: u32 = 2;

impl<S: Storage> Core<S> {
    /// Sends a snapshot to a follower, even a silent one, if this member leads. The [`Body::Snapshot`] has no data: the driver must
    /// fill in its applied state.
    pub fn repair(&mut self, to: NodeId) {
        let follower = self.tracker.progress.get(&to).filter(|_| to != self.config.id);
        if self.role != Role::Leader
            || self.quarantine.is_some()
            || follower.is_none_or(|follower| follower.state == ProgressState::Snapshot)
        {
            return;
        }
        let Some(follower) = self.tracker.progress.get_mut(&to) else { return };
        follower.become_snapshot(follower.match_index);
        let awaited = Some(self.log.last_index().next());
        follower.repair = Some(Repair { awaited, commit: self.log.committed, stalled_ticks: 0 });
        if self.propose(Bytes::new()).is_err() {
            self.report_snapshot(to, false);
        }
    }

    pub(super) fn tick_repairs(&mut self) {
        self.for_each_follower(Self::tick_repair);
    }

    fn tick_repair(&mut self, to: NodeId) {
        let follower = self.tracker.progress.get_mut(&to);
        let Some(repair) = follower.and_then(|follower| follower.repair.as_mut()) else { return };
        let (commit, index) = (self.log.committed, self.log.applied);
        let is_stalled = repair.commit == commit && commit < self.log.last_index();
        repair.stalled_ticks = if is_stalled { repair.stalled_ticks + 1 } else { 0 };
        repair.commit = commit;
        if repair.stalled_ticks >= self.config.election_ticks.saturating_mul(STALL_TIMEOUTS)
            || self.quarantine.is_some()
        {
            self.report_snapshot(to, false);
        } else if let Ok(term) = self.log.term(index)
            && repair.awaited.take_if(|awaited| *awaited <= index).is_some()
        {
            self.snapshot_made(to, index);
            let metadata = SnapshotMetadata { conf_state: self.conf_state(), index, term };
            self.send(to, Body::Snapshot(Box::new(Snapshot { metadata, ..Snapshot::default() })));
        }
    }
}
