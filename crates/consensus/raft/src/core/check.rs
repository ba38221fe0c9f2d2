//! Refuses messages that no correct peer sends, before they change any state.
//!
//! etcd-io/raft trusts its peers: several of these messages crash a Go member. Here the sender's message is refused with an
//! error. Checks that depend on the state at the time of handling (an acknowledgement beyond the log, say) are in the handlers.

use super::Core;
use crate::{
    error::StepError,
    message::{Body, Message},
    storage::Storage,
    types::{Entry, EntryId, LogIndex, Term},
};

/// Largest term or index that is accepted from a peer. No group gets there by counting, and a member that adopted a
/// number near `u64::MAX` could not count on from it.
const TERM_AND_INDEX_MAX: u64 = 1 << 62;

impl<S: Storage> Core<S> {
    pub(super) fn check(&self, message: &Message) -> Result<(), StepError> {
        let Message { to, from, term, ref body } = *message;
        if let Some(error) = &self.lost_log {
            return Err(error.clone());
        }
        if to != self.config.id {
            return Err(StepError::NotAddressee { to });
        }
        let malformed = |what| Err(StepError::Malformed { from, what });
        // Forwarded requests keep the id of the member where they were made, and may come back to that member.
        let is_forwarded =
            matches!(body, Body::Propose { .. } | Body::ReadIndex { .. } | Body::TransferLeader);
        if !from.is_member() || (from == self.config.id && !is_forwarded) {
            return Err(StepError::LocalSender);
        }
        if body.kind().is_response() && !self.tracker.progress.contains_key(&from) {
            return Err(StepError::PeerNotFound);
        }
        let is_without_term = matches!(body, Body::Propose { .. } | Body::ReadIndex { .. });
        if is_without_term != (term == Term::ZERO) && !message.is_fenced() {
            return malformed("term does not go with the kind of message");
        }
        if term.0 > TERM_AND_INDEX_MAX {
            return malformed("term is out of reach");
        }
        match body {
            Body::Propose { entries } if entries.is_empty() => {
                malformed("proposal without entries")
            }
            Body::Append { prev, entries, .. } if !are_consecutive(*prev, entries, term) => {
                malformed("entries do not follow each other")
            }
            Body::Snapshot(snapshot) if snapshot.is_empty() => malformed("empty snapshot"),
            Body::Snapshot(snapshot)
                if snapshot.metadata.index.0 > TERM_AND_INDEX_MAX
                    || snapshot.metadata.term > term =>
            {
                malformed("snapshot is out of reach")
            }
            Body::Propose { .. }
            | Body::Append { .. }
            | Body::AppendResponse { .. }
            | Body::Vote(_)
            | Body::VoteResponse { .. }
            | Body::Snapshot(_)
            | Body::Heartbeat { .. }
            | Body::HeartbeatResponse { .. }
            | Body::TransferLeader
            | Body::TimeoutNow
            | Body::ReadIndex { .. }
            | Body::ReadIndexResponse { .. }
            | Body::PreVote(_)
            | Body::PreVoteResponse { .. } => Ok(()),
        }
    }
}

/// Returns whether the entries can follow `prev` in the log of a leader of `term`: indexes without a gap, terms
/// that never decrease and do not exceed `term`.
fn are_consecutive(prev: EntryId, entries: &[Entry], term: Term) -> bool {
    let mut before = prev;
    for entry in entries {
        let Some(index) = before.index.0.checked_add(1) else { return false };
        if entry.index != LogIndex(index) || entry.term < before.term {
            return false;
        }
        before = entry.id();
    }
    before.term <= term && before.index.0 <= TERM_AND_INDEX_MAX
}
