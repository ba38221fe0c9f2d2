//! The limits that the state machine puts on catching up from the WAL. Beyond them, a follower gets a snapshot, as in etcd.
//!
//! - **No entries, while a member has never started in this cluster.** A cluster that was restored, or bootstrapped again with the same
//!   settings, repeats the IDs, indexes and terms of its predecessor. The old log of a member that was left out may seem to match.
//! - **None up to the end of a NOSPACE alarm.** A follower that has missed it has missed the defragmentation too, and would raise the alarm again.
//! - **Only as many as fit into the quota.** The [purger](crate::log) works that out.

use super::ApplyStage;

impl<W> ApplyStage<W> {
    pub(super) fn report_catch_up_limits(&self) {
        // A member publishes its client URLs at its first start.
        let is_unstarted = |member: &machine::Member| member.client_urls.is_empty();
        let members = || self.machine.membership().members();
        let is_one_left_out = members().any(is_unstarted) && !members().all(is_unstarted);
        let after = if is_one_left_out { u64::MAX } else { self.last_entry_under_alarm };
        self.disk_space.volumes.limit_catch_up(after, self.machine.quota().limit_bytes());
    }
}
