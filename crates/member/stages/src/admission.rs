//! Proposals that wait before they reach raft.
//!
//! Raft would drop a proposal that it cannot take, and if another member forwarded it, its client would only get a timeout. So
//! proposals wait here:
//! - all of them, while this member leads and has too many entries to write and apply;
//! - large ones, while too much waits for a commit of the database. Small ones go on: a lease or an alarm may be among them;
//! - forwarded ones, while leadership is being transferred. Plain ones then go to the new leader. Fenced ones are dropped, and
//!   their senders propose them again.
//!
//! Each member limits the large proposals that its clients have in progress, so the queue has room for that much from each member.

use std::collections::VecDeque;

use raft::{Body, Message};
use raft_driver::Input;

/// From this size on a request is large. Counting smaller ones before they are proposed would cost every put something.
pub const LARGE_BYTES: usize = 16 * 1024;

/// Approximate memory of a waiting proposal without its data.
const PROPOSAL_BYTES: u64 = 256;

/// Returns the size of the entries in a client's or a forwarded proposal; `None` for other inputs.
#[must_use]
pub fn proposal_bytes(input: &Input) -> Option<usize> {
    if let Input::Propose(proposal) = input {
        Some(proposal.data.len())
    } else if let Input::Received(Message { body: Body::Propose { entries }, .. }) = input {
        Some(entries.iter().map(|entry| entry.data.len()).sum())
    } else {
        None
    }
}

/// The proposals that wait, with their sizes.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    small: VecDeque<(Input, usize)>,
    large: VecDeque<(Input, usize)>,
    bytes: u64,
}

impl Admission {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the approximate memory of the proposals.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether a proposal of this size would overtake others of its kind.
    pub(crate) fn has_earlier(&self, bytes: usize) -> bool {
        !(if bytes < LARGE_BYTES { &self.small } else { &self.large }).is_empty()
    }

    pub(crate) fn push(&mut self, proposal: Input, bytes: usize) {
        self.bytes += PROPOSAL_BYTES + bytes as u64;
        let queue = if bytes < LARGE_BYTES { &mut self.small } else { &mut self.large };
        queue.push_back((proposal, bytes));
    }

    /// Takes the next proposal, small ones first. `is_backlogged`: large ones must go on waiting.
    pub(crate) fn pop(&mut self, is_backlogged: bool) -> Option<Input> {
        let takes_large = self.small.is_empty() && !is_backlogged;
        let queue = if takes_large { &mut self.large } else { &mut self.small };
        let (proposal, bytes) = queue.pop_front()?;
        self.bytes -= PROPOSAL_BYTES + bytes as u64;
        Some(proposal)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft::{Entry, NodeId, Term};

    use super::*;

    #[test]
    fn small_proposals_go_first_and_large_ones_wait_for_a_commit() {
        let mut admission = Admission::default();
        for bytes in [LARGE_BYTES, 100] {
            let body = Body::Propose { entries: vec![Entry::normal(Bytes::from(vec![0; bytes]))] };
            let message = Message { to: NodeId(1), from: NodeId(2), term: Term::ZERO, body };
            admission.push(Input::Received(message), bytes);
        }
        let mut pop = |is_backlogged| proposal_bytes(&admission.pop(is_backlogged)?);
        assert_eq!([pop(true), pop(true), pop(false)], [Some(100), None, Some(LARGE_BYTES)]);
        assert!(admission.is_empty());
    }
}
