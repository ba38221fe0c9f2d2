//! Requests of this member that are in the log and not yet committed, in the order of the log.
//!
//! A deposed leader learns here which of its entries can never be committed. Their clients need not wait for a timeout: the requests
//! are proposed again. This matters after a pause or a partition, during which a leader accepts requests that it cannot replicate.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::etcdserverpb::InternalRaftRequest;
use raft::EntryId;

/// Decoded requests of one term, with their ids. The leader adds them as it appends entries, and removes them as these are committed.
#[derive(Debug, Default)]
pub(crate) struct Proposed {
    queue: VecDeque<(EntryId, u64, Arc<InternalRaftRequest>)>,
}

impl Proposed {
    /// Adds the request of the entry that was just appended.
    pub(crate) fn push(&mut self, id: EntryId, request_id: u64, request: Arc<InternalRaftRequest>) {
        if self.queue.back().is_some_and(|(last, ..)| last.term != id.term) {
            // If such an entry is committed after all, it is decoded like an entry from another member.
            self.queue.clear();
        }
        debug_assert!(
            self.queue.back().is_none_or(|(last, ..)| last.index < id.index),
            "a leader only appends"
        );
        self.queue.push_back((id, request_id, request));
    }

    /// Removes and returns the request of a committed entry, if this member proposed it. Must be called in log order. Calls `lost` with
    /// the id of each request that this entry rules out.
    pub(crate) fn take(
        &mut self,
        id: EntryId,
        mut lost: impl FnMut(u64),
    ) -> Option<Arc<InternalRaftRequest>> {
        // Terms never decrease along a log, so an entry of an earlier term cannot follow this one.
        let is_decided =
            |(first, ..): &mut (EntryId, _, _)| first.index <= id.index || first.term < id.term;
        while let Some((first, request_id, request)) = self.queue.pop_front_if(is_decided) {
            if first == id {
                return Some(request);
            }
            // An earlier index was skipped by a snapshot, which may contain the request.
            if first.index >= id.index {
                lost(request_id);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use raft::{LogIndex, Term};

    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: LogIndex(index) }
    }

    /// Proposes the indexes 5 to 7 in term 2, each with its index as the request id.
    fn proposed() -> Proposed {
        let mut proposed = Proposed::default();
        for index in 5..=7 {
            let request = InternalRaftRequest { id: index, ..InternalRaftRequest::default() };
            proposed.push(id(2, index), index, Arc::new(request));
        }
        proposed
    }

    /// Returns the request of a committed entry, and those that are lost.
    fn commit(proposed: &mut Proposed, id: EntryId) -> (Option<u64>, Vec<u64>) {
        let mut lost = Vec::new();
        (proposed.take(id, |id| lost.push(id)).map(|request| request.id), lost)
    }

    #[test]
    fn proposals_are_lost_when_an_entry_of_a_later_term_is_committed_in_their_place() {
        let mut proposed = proposed();
        assert_eq!(commit(&mut proposed, id(2, 4)), (None, vec![]));
        assert_eq!(commit(&mut proposed, id(2, 5)), (Some(5), vec![]));
        assert_eq!(commit(&mut proposed, id(3, 6)), (None, vec![6, 7]));
        assert_eq!(commit(&mut proposed, id(3, 7)), (None, vec![]));
    }

    #[test]
    fn proposal_that_a_snapshot_may_contain_is_not_reported_as_lost() {
        assert_eq!(commit(&mut proposed(), id(3, 7)), (None, vec![7]));
    }

    #[test]
    fn proposals_of_an_earlier_leadership_are_forgotten() {
        let mut proposed = proposed();
        proposed.push(id(4, 6), 9, Arc::default());
        assert_eq!(commit(&mut proposed, id(2, 5)), (None, vec![]));
        assert_eq!(commit(&mut proposed, id(4, 6)), (Some(0), vec![]));
    }
}
