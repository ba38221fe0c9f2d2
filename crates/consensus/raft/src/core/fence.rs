//! Fenced proposals: forwarded proposals that are appended at most once, and only in the term for which they were sent.
//!
//! Their sender can therefore prove that one is lost, and propose it again. `docs/dev/replication.md` has the argument.
//!
//! A fenced proposal carries the sender's term, so `terms` drops it in any later one. It has a single entry, whose index is a sequence
//! number. A leader announces fencing in its heartbeats; other leaders get plain proposals.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Core;
use crate::{
    error::{ProposalDropped, StepError},
    message::{Body, Message},
    storage::Storage,
    types::{Entry, LogIndex, NodeId, Role},
};

/// Most ranges that a leader remembers. Only a lost message or a restart of its sender leaves a gap between two.
const RANGES_MAX: usize = 16_384;

/// The sequence numbers that a leader has received in its term.
#[derive(Debug, Default)]
pub(super) struct Sequences {
    /// The last number of each range, by its sender and its first number.
    ranges: BTreeMap<(NodeId, u64), u64>,
}

impl Sequences {
    /// Records a number, and returns whether it is new.
    fn insert(&mut self, from: NodeId, number: u64) -> bool {
        let first = match self.ranges.range((from, 0)..=(from, number)).next_back() {
            Some((_, &last)) if number <= last => return false,
            Some((&(_, first), &last)) if number == last + 1 => first,
            Some(_) | None => number,
        };
        let following = number.checked_add(1).and_then(|next| self.ranges.remove(&(from, next)));
        if self.ranges.len() >= RANGES_MAX {
            self.ranges.pop_first();
        }
        self.ranges.insert((from, first), following.unwrap_or(number));
        true
    }
}

impl<S: Storage> Core<S> {
    /// Returns whether this member follows a leader that has announced fencing.
    pub fn leader_fences(&self) -> bool {
        self.role == Role::Follower && self.leader != NodeId::NONE && self.fenced_term == self.term
    }

    /// Forwards a proposal that only the current leader may append, in the current term.
    ///
    /// The leader drops a `sequence` that it has seen from this member, even before a restart. So count up from a random number.
    ///
    /// # Errors
    /// Drops the proposal unless [`Core::leader_fences`].
    pub fn propose_fenced(&mut self, data: Bytes, sequence: u64) -> Result<(), ProposalDropped> {
        if !self.leader_fences() || self.config.disable_proposal_forwarding {
            return Err(ProposalDropped);
        }
        let entries = vec![Entry { index: LogIndex(sequence), ..Entry::normal(data) }];
        let (to, from, term) = (self.leader, self.config.id, self.term);
        self.queue(Message { to, from, term, body: Body::Propose { entries } });
        Ok(())
    }

    /// Handles a fenced proposal of the current term.
    pub(super) fn handle_fenced(
        &mut self,
        from: NodeId,
        entries: Vec<Entry>,
    ) -> Result<(), StepError> {
        let [entry] = entries.as_slice() else {
            return Err(StepError::Malformed {
                from,
                what: "fenced proposal with several entries",
            });
        };
        if self.role != Role::Leader {
            return Err(ProposalDropped.into());
        }
        if self.sequences.insert(from, entry.index.0) {
            self.handle_propose(from, entries)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sequences_are_a_set_with_one_range_for_each_run(
            numbers in prop::collection::vec((1..3_u64, prop_oneof![0..12_u64, u64::MAX - 2..]), 0..60),
        ) {
            let (mut sequences, mut set) = (Sequences::default(), BTreeSet::new());
            for (from, number) in numbers {
                prop_assert_eq!(sequences.insert(NodeId(from), number), set.insert((from, number)));
            }
            let runs = set.iter().filter(|&&(from, n)| n == 0 || !set.contains(&(from, n - 1)));
            prop_assert_eq!(sequences.ranges.len(), runs.count());
        }
    }

    #[test]
    fn gaps_take_bounded_memory() {
        let mut sequences = Sequences::default();
        for number in 0..2 * RANGES_MAX as u64 {
            assert!(sequences.insert(NodeId(1), 2 * number));
        }
        assert_eq!(sequences.ranges.len(), RANGES_MAX);
    }
}
