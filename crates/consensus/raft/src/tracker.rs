//! The group as this member sees it: the active configuration and each member's progress and vote.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Bound::{Excluded, Unbounded},
};

use crate::{
    inflights::Inflights,
    progress::Progress,
    quorum::{Joint, VoteResult, write_ids},
    types::{ConfState, LogIndex, NodeId},
};

/// The members of the group: voters and learners.
///
/// No member is voter and learner at once. An outgoing voter that is to become a learner therefore waits in
/// `learners_next` until the joint configuration is left.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// Members that vote.
    pub voters: Joint,
    /// The leader ends the joint configuration by itself.
    pub auto_leave: bool,
    /// Members that receive the log and do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Outgoing voters that become learners when the joint configuration is left.
    pub learners_next: BTreeSet<NodeId>,
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "voters={}", self.voters)?;
        if !self.learners.is_empty() {
            f.write_str(" learners=")?;
            write_ids(f, &self.learners)?;
        }
        if !self.learners_next.is_empty() {
            f.write_str(" learners_next=")?;
            write_ids(f, &self.learners_next)?;
        }
        if self.auto_leave {
            f.write_str(" autoleave")?;
        }
        Ok(())
    }
}

/// The progress of all members, in id order.
pub type ProgressMap = BTreeMap<NodeId, Progress>;

/// Configuration, progress and votes.
#[derive(Clone, Debug)]
pub struct Tracker {
    /// The active configuration.
    pub config: Configuration,
    /// The progress of each member of the configuration.
    pub progress: ProgressMap,
    votes: BTreeMap<NodeId, bool>,
    inflight_messages_max: usize,
    inflight_bytes_max: u64,
}

impl Tracker {
    /// Returns a tracker without members.
    pub fn new(inflight_messages_max: usize, inflight_bytes_max: u64) -> Self {
        Self {
            config: Configuration::default(),
            progress: ProgressMap::new(),
            votes: BTreeMap::new(),
            inflight_messages_max,
            inflight_bytes_max,
        }
    }

    /// Sets the size of the windows that are created from now on.
    pub(crate) fn set_inflight_bytes_max(&mut self, bytes: u64) {
        self.inflight_bytes_max = bytes;
    }

    /// Returns a window with the configured limits.
    pub(crate) fn new_inflights(&self) -> Inflights {
        Inflights::new(self.inflight_messages_max, self.inflight_bytes_max)
    }

    /// Returns the active configuration in the form that snapshots hold.
    pub fn conf_state(&self) -> ConfState {
        fn list(ids: &BTreeSet<NodeId>) -> Vec<NodeId> {
            ids.iter().copied().collect()
        }
        ConfState {
            voters: list(&self.config.voters.incoming.0),
            learners: list(&self.config.learners),
            voters_outgoing: list(&self.config.voters.outgoing.0),
            learners_next: list(&self.config.learners_next),
            auto_leave: self.config.auto_leave,
        }
    }

    /// Returns the member with the next id after `id`. Called repeatedly from [`NodeId::NONE`] on, it visits all
    /// members without keeping the tracker borrowed.
    pub(crate) fn member_after(&self, id: NodeId) -> Option<NodeId> {
        self.progress.range((Excluded(id), Unbounded)).next().map(|(&id, _)| id)
    }

    /// Returns the last index that a quorum is known to hold. Only meaningful on the leader.
    pub(crate) fn quorum_index(&self) -> LogIndex {
        LogIndex(
            self.config.voters.acked_by_quorum(|id| {
                self.progress.get(&id).map(|progress| progress.match_index.0)
            }),
        )
    }

    /// Returns whether the leader has recently heard from a quorum.
    pub(crate) fn quorum_active(&self) -> bool {
        let active = |id| self.progress.get(&id).map(|progress| progress.recent_active);
        self.config.voters.vote_result(active) == VoteResult::Won
    }

    /// Forgets all votes, before an election.
    pub(crate) fn reset_votes(&mut self) {
        self.votes.clear();
    }

    /// Records a vote. Only a member's first vote counts.
    pub(crate) fn record_vote(&mut self, id: NodeId, granted: bool) {
        self.votes.entry(id).or_insert(granted);
    }

    /// Returns the numbers of granted and rejected votes, and the result so far.
    pub(crate) fn tally_votes(&self) -> (usize, usize, VoteResult) {
        let (mut granted, mut rejected) = (0, 0);
        for (id, progress) in &self.progress {
            match self.votes.get(id) {
                Some(_) if progress.is_learner => {}
                Some(true) => granted += 1,
                Some(false) => rejected += 1,
                None => {}
            }
        }
        (granted, rejected, self.config.voters.vote_result(|id| self.votes.get(&id).copied()))
    }
}
