//! Election timeouts that allow for slow and stalled disks.
//!
//! An election takes two WAL syncs, one after the other: the candidate's, then the voter's. etcd's driver does not tick while it
//! syncs. Here ticks go on, so a timeout shorter than the two syncs would end every election before its votes arrive.
//!
//! - The election timer stands still while a member without a leader syncs its vote. Meanwhile the member ignores pre-vote
//!   requests: its late response would start the next election just when this one ends.
//! - A candidate then waits longer for votes, by at least the time that its own sync took.
//! - A vote that arrives after its election shows that the voter is slower still. Each such vote doubles the extra time, until
//!   there is a leader.
//! - A member whose disk is stalled, or was recently, campaigns after all healthy members. It does campaign in the end: all
//!   disks may be slow, or it may have the only complete log.
//!
//! Only timeouts change, so none of this affects safety.

use super::Core;
use crate::{
    config::CompatMode,
    message::{Body, Message},
    storage::Storage,
    types::{NodeId, Role, Term},
};

/// Most election timeouts that a candidate allows for the sync of a voter. Requests time out after seven.
const SYNC_TIMEOUTS_MAX: u32 = 10;

/// Election timeouts after a stall during which a member still campaigns late. A disk that stalled often stalls again.
const PROBATION_TIMEOUTS: u32 = 30;

/// A member's knowledge of the speed of its own disk and those of its voters.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    /// The last term in which this member's vote is durable.
    synced_vote: Term,
    /// Ticks for which the election timer has stood still during the sync of the current vote.
    sync_ticks: u32,
    /// Ticks to allow for the sync of a voter, judging by votes that came too late.
    voter_ticks: u32,
    is_stalled: bool,
    /// Ticks left until this member campaigns as early as the others again.
    probation_ticks: u32,
}

impl SlowDisk {
    pub(super) fn tick(&mut self) {
        self.probation_ticks = self.probation_ticks.saturating_sub(1);
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Forgets what the last elections showed.
    pub(super) fn leader_known(&mut self) {
        (self.sync_ticks, self.voter_ticks) = (0, 0);
    }
}

impl<S: Storage> Core<S> {
    /// Tells the core whether this member's disk is stalled. If so, it campaigns late, always with a pre-vote, and does not accept a
    /// leadership transfer.
    pub fn set_disk_stalled(&mut self, is_stalled: bool) {
        if std::mem::replace(&mut self.slow_disk.is_stalled, is_stalled) {
            self.slow_disk.probation_ticks =
                self.config.election_ticks.saturating_mul(PROBATION_TIMEOUTS);
        }
    }

    /// Returns the ticks by which this member campaigns later than its election timeout says.
    pub(super) fn campaign_delay(&self) -> u32 {
        let is_suspect = self.slow_disk.is_stalled || self.slow_disk.probation_ticks > 0;
        if is_suspect { self.config.election_ticks } else { 0 }
    }

    /// Returns whether this member has voted in an election that may still be open, and that vote is not durable yet.
    pub(super) fn is_syncing_vote(&self) -> bool {
        self.config.compat == CompatMode::Hardened
            && self.leader == NodeId::NONE
            && self.vote != NodeId::NONE
            && self.slow_disk.synced_vote < self.term
    }

    /// Counts a tick during the sync of a vote.
    pub(super) fn tick_vote_sync(&mut self) {
        self.slow_disk.sync_ticks = (self.slow_disk.sync_ticks + 1).min(self.sync_ticks_max());
    }

    /// Records that this member's vote in `term` is durable. A candidate's vote requests are sent now.
    pub(super) fn vote_synced(&mut self, term: Term) {
        self.slow_disk.synced_vote = term;
        let ticks = std::mem::take(&mut self.slow_disk.sync_ticks).max(self.slow_disk.voter_ticks);
        if ticks > 0 && term == self.term && self.role == Role::Candidate {
            // Two campaigns split the votes if they begin within one sync, so the jitter must grow with the sync too.
            let extra = ticks.saturating_add(self.config.rng.below(ticks.saturating_mul(2)));
            self.election_timeout = self.election_timeout.saturating_add(extra);
        }
    }

    /// Allows more time for the next election if the message is a vote in one that this member has given up.
    pub(super) fn notice_late_vote(&mut self, message: &Message) {
        let is_late = matches!(message.body, Body::VoteResponse { reject: false })
            && message.from != self.config.id
            && self.leader == NodeId::NONE
            && (self.role != Role::Candidate || message.term < self.term);
        if is_late && self.config.compat == CompatMode::Hardened {
            let doubled = self.slow_disk.voter_ticks.saturating_mul(2);
            self.slow_disk.voter_ticks =
                doubled.clamp(self.config.election_ticks, self.sync_ticks_max());
        }
    }

    fn sync_ticks_max(&self) -> u32 {
        self.config.election_ticks.saturating_mul(SYNC_TIMEOUTS_MAX)
    }
}
