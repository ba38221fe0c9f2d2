//! A follower near its quota waits for its compactions.
//!
//! A follower that catches up applies entries much faster than the leader did, so its compactions fall behind. It would then hold
//! more revisions than the leader ever has, and its file would outgrow the quota. So while it compacts, it may fill only
//! [`Policy::room_percent`] of the room that it had when the compaction began. Beyond that, it applies nothing until the pages of its
//! compactions are free. They run without pauses and without their hash meanwhile.
//!
//! Example: with 50 %, a follower that begins at 92 % of its quota waits at 96 %. The pages that the compaction itself rewrites count too,
//! so within about 25 MB of its quota even a follower that keeps up may wait.
//!
//! A leader never waits: its entries arrive at the pace of the clients, and it reaches its quota as in etcd.

#[cfg(doc)]
use super::Policy;
use super::{ApplyStage, Order};

impl<W> ApplyStage<W> {
    /// Returns the size above which this member waits for its compactions, if there is one.
    fn follower_bytes_max(&self) -> Option<u64> {
        let quota = self.machine.quota().limit_bytes().filter(|_| self.leader_term.is_none())?;
        // Above the quota, waiting prevents no alarm.
        let room = quota.checked_sub(self.bytes_before_compaction)?;
        Some(self.bytes_before_compaction + room / 100 * self.policy.room_percent)
    }

    /// Returns whether the next order is a batch of entries that has to wait for a compaction.
    pub(super) fn waits_for_compaction(&self) -> bool {
        matches!(self.orders.front(), Some(Order::Apply(_))) && self.is_out_of_room()
    }

    /// Returns whether this follower has filled the room that it may use while it compacts.
    pub(super) fn is_out_of_room(&self) -> bool {
        // A full volume may hold up the compaction for good.
        let frees_space =
            self.compactions.has_pages_to_free() && self.disk_space.commit_retry_at.is_none();
        frees_space
            && self.follower_bytes_max().is_some_and(|max| self.backend.used_when_committed() > max)
    }
}
