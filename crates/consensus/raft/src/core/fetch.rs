//! Replication of entries that are [evicted](crate::MemoryStorage::evict) from memory.
//!
//! The leader asks its driver to read them, one append at a time for each follower, and goes on with other work. The follower may have
//! moved by the time that they arrive. Then they are dropped, and the leader asks for those that it lacks now.

use super::Core;
use crate::{
    progress::ProgressState,
    ready::Fetch,
    storage::Storage,
    types::{Entry, EntryId, NodeId, Role},
};

impl<S: Storage> Core<S> {
    /// Asks for a follower's next entries, up to `last`, unless the driver is reading them already.
    pub(super) fn fetch(&mut self, to: NodeId, last: EntryId) {
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return };
        let first = progress.next;
        if progress.fetching.replace(first) != Some(first) {
            self.fetches.push(Fetch { to, first, last, max_bytes: self.config.max_message_bytes });
        }
    }

    /// Takes the result of a [`Fetch`]: consecutive entries from its first one on. If there are none, the follower gets a snapshot.
    pub fn fetched(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        let Fetch { to, first, .. } = fetch;
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return };
        if self.role != Role::Leader || progress.fetching.take_if(|at| *at == first).is_none() {
            return;
        }
        let is_wanted = progress.next == first && !progress.is_paused() && progress.has_room();
        if is_wanted && entries.is_empty() {
            return self.send_snapshot_or_pause(to);
        }
        if is_wanted && let Ok(term) = self.log.term(first.prev()) {
            self.queue_append(to, EntryId { term, index: first.prev() }, entries);
        }
        self.send_entries(to);
    }

    /// A silent follower gets no snapshot. The leader then waits for its next response, instead of asking for the same entries again.
    fn send_snapshot_or_pause(&mut self, to: NodeId) {
        if self.send_snapshot(to) {
            return;
        }
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return };
        if progress.state == ProgressState::Replicate {
            progress.become_probe();
        }
        progress.append_paused = true;
    }
}
