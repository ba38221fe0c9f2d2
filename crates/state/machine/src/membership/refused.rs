//! Learners that this member refused because of its `--max-learners`, although other members may have accepted them.
//!
//! A new member applies the log from its first entry. The log may add more learners than the flag allows today, if they
//! were promoted and the flag was lowered later. Refusing them is correct if all members had the same flag. But a leader
//! only proposes to promote learners that it has. So the promotion of a refused learner proves that the cluster accepted
//! it, and this member then adds it as a voter. Otherwise it would count other voters than the rest of the cluster.
//!
//! The list is in memory only: after a restart, the log after the raft snapshot is applied again. A member that takes a snapshot
//! and is restarted between refusal and promotion misses the voter. This is one reason to set the flag alike on all members.

use std::collections::VecDeque;

use super::changes::Change;
use super::{Member, Membership};
use crate::RequestError;

/// Maximum number of refused learners to remember; the oldest are dropped. A script may try to add a learner again and
/// again, each time with a new id.
const REFUSED_LEARNERS_MAX: usize = 100;

/// Refused learners, the oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct RefusedLearners(VecDeque<Member>);

impl RefusedLearners {
    /// Records a learner that was refused because there are too many, or new URLs of such a learner.
    pub(crate) fn record(&mut self, change: Change, refused: &RequestError) {
        match change {
            Change::Add(learner) if *refused == RequestError::TooManyLearners => {
                if self.0.len() == REFUSED_LEARNERS_MAX {
                    self.0.pop_front();
                }
                self.0.push_back(learner);
            }
            Change::Update(new) => {
                if let Some(learner) = self.get_mut(new.id) {
                    learner.peer_urls = new.peer_urls;
                }
            }
            Change::Add(_) | Change::Promote(_) | Change::Remove(_) => {}
        }
    }

    /// Returns a refused learner, to set its name and client URLs.
    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut Member> {
        self.0.iter_mut().find(|learner| learner.id == id)
    }

    /// Converts a change to the one that takes effect in the cluster.
    pub(crate) fn effective_change(&mut self, change: Change, membership: &Membership) -> Change {
        match change {
            Change::Promote(id) if membership.member(id).is_none() => {
                let place = self.0.iter().position(|learner| learner.id == id);
                let learner = place.and_then(|place| self.0.remove(place));
                Change::promotion_of_refused(id, learner)
            }
            Change::Add(_) | Change::Promote(_) | Change::Update(_) | Change::Remove(_) => change,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn learner(id: u64) -> Member {
        Member { id, is_learner: true, ..Member::default() }
    }

    #[test]
    fn refused_learners_keep_only_the_newest() {
        let mut refused = RefusedLearners::default();
        let last = 3 * REFUSED_LEARNERS_MAX as u64;
        for id in 1..=last {
            refused.record(Change::Add(learner(id)), &RequestError::TooManyLearners);
        }
        refused.record(Change::Add(learner(0)), &RequestError::PeerUrlExists);
        assert_eq!(refused.0.len(), REFUSED_LEARNERS_MAX);
        assert!(refused.get_mut(last).is_some());
        assert!(refused.get_mut(0).is_none() && refused.get_mut(1).is_none());
    }
}
