//! Thrifty replication: under steady load, the leader sends an entry at once only to the followers that it needs.
//!
//! An append costs a follower two wake-ups and a WAL sync, whether it has one entry or ten. A commit needs only a quorum, so the other
//! followers can get several entries in one append. The leader defers their appends, and new commit indexes, for at most the
//! [batch interval](Core::set_batch_interval). Watchers and serializable reads on these followers see a write that much later.
//!
//! ```text
//!             put via A          put via the leader      put via B
//! to A    append 1, commit 1         append 2            (deferred)
//! to B        (deferred)            (deferred)       append 1-3, commit 3
//! ```
//!
//! The leader decides anew for each batch of proposals. It defers nothing unless all of this holds:
//!
//! - On average, batches come less than half the interval apart. Otherwise no further entry is likely to share the append. A short burst
//!   does not bring the average down that far.
//! - All earlier entries are committed, and in the leader's WAL. A slower or busier cluster forms batches by itself, and should
//!   commit with its fastest members.
//! - Enough voters for a quorum have acknowledged all that they were sent. So a voter that hangs delays one batch, by at most the interval.
//! - Those voters are not [unfit](Core::set_unfit). If the leader fails, one of them has to lead.
//! - No membership change or leadership transfer is under way.
//!
//! The quorum is the leader, the proposer, and the other voters with the lowest [append latency](crate::latency). Voters that are about
//! equally fast take turns, so that their deferral rarely expires: an append at that time would cost a sync that no commit needs.
//!
//! A follower is never deferred while it waits for a proposal that it forwarded, or while it catches up. A read index request ends the
//! deferral of its sender, which also gets the next entry at once, because more reads are likely to follow.
//!
//! To a follower, a deferred append is a message that the network has delayed. So safety is not affected, and Go members need no change.

use std::{mem, time::Duration};

use super::{Core, append::IfEmpty};
use crate::{
    latency::moving_average,
    progress::{Progress, ProgressState},
    storage::Storage,
    types::{LogIndex, NodeId, Role},
};

/// A voter counts as equally fast if its latency exceeds the lowest of the remaining candidates by at most `1 / LATENCY_MARGIN`. A smaller
/// margin would be within the noise of a busy machine.
const LATENCY_MARGIN: u32 = 4;

/// The leader's state for thrifty replication. [`Progress`] has the part that concerns one follower.
#[derive(Debug, Default)]
pub(super) struct Thrifty {
    interval: Duration,
    pub(super) now: Duration,
    /// When the previous batch of proposals was sent.
    batch_time: Duration,
    /// The last entry of that batch.
    batch_index: LogIndex,
    /// Moving average of the time between batches.
    mean_gap: Duration,
    /// Whether followers may be deferred until the next batch.
    is_active: bool,
}

impl Thrifty {
    /// Forgets the batches of an earlier term or role.
    pub(super) fn reset(&mut self) {
        *self = Self { interval: self.interval, now: self.now, ..Self::default() };
    }

    /// Records a batch. Returns whether the load is steady enough to defer it.
    fn note_batch(&mut self) -> bool {
        let gap = self.now.saturating_sub(mem::replace(&mut self.batch_time, self.now));
        self.mean_gap = moving_average(self.mean_gap, gap);
        self.mean_gap < self.interval / 2
    }
}

impl<S: Storage> Core<S> {
    /// Lets a leader defer appends to followers outside the quorum for up to `interval`. Zero, the default, defers nothing.
    /// Otherwise the driver must call [`Core::set_time`] after each batch of inputs, and at [`Core::deferred_until`].
    pub fn set_batch_interval(&mut self, interval: Duration) {
        self.thrifty.interval = interval;
    }

    /// Sets the time, on a monotonic clock with any origin, and sends the deferred appends that are due.
    pub fn set_time(&mut self, now: Duration) {
        self.thrifty.now = now;
        if self.role != Role::Leader {
            return;
        }
        for member in self.tracker.progress.values_mut() {
            member.latency.acknowledged(member.match_index, now);
        }
        while let Some((until, id)) = self.first_deferred()
            && until <= now
        {
            // If the entries are not committed yet, their commit index must not wait another interval.
            self.thrifty.is_active = false;
            self.send_deferred(id);
        }
    }

    /// Returns when the next deferred append is due.
    pub fn deferred_until(&self) -> Option<Duration> {
        self.first_deferred().map(|(until, _)| until)
    }

    fn first_deferred(&self) -> Option<(Duration, NodeId)> {
        if self.role != Role::Leader {
            return None;
        }
        let members = self.tracker.progress.iter();
        members.filter_map(|(id, progress)| Some((progress.deferred_until?, *id))).min()
    }

    /// Sends a batch of proposals to a quorum, and to the other followers unless they can be deferred.
    pub(super) fn broadcast_batch(&mut self) {
        let previous = mem::replace(&mut self.thrifty.batch_index, self.log.last_index());
        self.thrifty.is_active =
            self.thrifty.note_batch() && self.is_settled(previous) && self.send_to_quorum(previous);
        self.for_each_follower(|core, id| {
            if !core.defer(id, previous) {
                core.send_entries(id);
            }
        });
    }

    /// Returns whether the entries up to `index` are committed, and in this leader's WAL.
    fn is_settled(&self, index: LogIndex) -> bool {
        let own = self.tracker.progress.get(&self.config.id);
        self.log.committed >= index
            && own.is_some_and(|own| !own.is_learner && own.match_index >= index)
    }

    /// Sends the entries after `previous` to as many idle voters as a quorum needs. Returns false if there are too few.
    fn send_to_quorum(&mut self, previous: LogIndex) -> bool {
        let (own, last) = (self.config.id, self.log.last_index());
        let voters = self.tracker.progress.values().filter(|member| !member.is_learner).count();
        for _ in 0..voters / 2 {
            let idle = self.tracker.progress.iter().filter(|(id, follower)| {
                **id != own
                    && !follower.is_learner
                    && !follower.is_unfit
                    && follower.is_current(previous)
                    && follower.match_index == follower.next.prev()
                    && follower.next <= last
            });
            let Some(id) = choose_voter(&idle, previous) else { return false };
            self.send_entries(id);
        }
        true
    }

    /// Defers the entries and the commit index that a follower lacks, if it may wait. It must have been sent the entries up to `sent`,
    /// or be deferred already. Returns false if the caller has to send them.
    pub(super) fn defer(&mut self, id: NodeId, sent: LogIndex) -> bool {
        let may_defer = self.thrifty.is_active
            && self.transferee == NodeId::NONE
            && self.pending_conf_index <= self.log.applied
            && !self.tracker.config.voters.is_joint();
        let Some(follower) = self.tracker.progress.get_mut(&id) else { return false };
        if !may_defer || follower.is_waiting() || !follower.is_current(sent) {
            return false;
        }
        if follower.next <= self.log.last_index() || follower.can_bump_commit(self.log.committed) {
            let until = self.thrifty.now.saturating_add(self.thrifty.interval);
            follower.deferred_until.get_or_insert(until);
        }
        true
    }

    /// Notes that a follower has forwarded the last entry, and waits for its commit.
    pub(super) fn note_proposer(&mut self, id: NodeId) {
        if let Some(follower) = self.tracker.progress.get_mut(&id) {
            follower.proposed = self.log.last_index();
        }
    }

    /// Brings a follower that has requested a read index up to date, and keeps it so for the next entry.
    pub(super) fn note_reader(&mut self, id: NodeId) {
        self.send_deferred(id);
        if let Some(follower) = self.tracker.progress.get_mut(&id) {
            follower.after_last_read = self.log.last_index().next();
        }
    }

    /// Ends the deferral of a follower, if there is one.
    fn send_deferred(&mut self, id: NodeId) {
        let Some(follower) = self.tracker.progress.get_mut(&id) else { return };
        if follower.deferred_until.take().is_none() {
            return;
        }
        if follower.can_bump_commit(self.log.committed) {
            self.send_append(id, IfEmpty::Send);
        }
        self.send_entries(id);
    }
}

/// Chooses one of the `idle` voters for the entries after `previous`: their proposer, which gets them anyway, or else the fast voter that
/// has been deferred longest.
fn choose_voter<'a>(
    idle: &(impl Iterator<Item = (&'a NodeId, &'a Progress)> + Clone),
    previous: LogIndex,
) -> Option<NodeId> {
    let lowest = idle.clone().map(|(_, voter)| voter.latency.mean()).min()?;
    let limit = lowest.saturating_add(lowest / LATENCY_MARGIN);
    let best = idle.clone().min_by_key(|(_, voter)| {
        let until = voter.deferred_until.unwrap_or(Duration::MAX);
        (voter.proposed <= previous, voter.latency.mean() > limit, until)
    });
    best.map(|(id, _)| *id)
}

impl Progress {
    /// Returns whether the follower has acknowledged all that it was sent, and the leader has deferred the rest.
    pub fn lacks_only_deferred(&self) -> bool {
        self.deferred_until.is_some() && self.match_index == self.next.prev()
    }

    /// Returns whether the follower was sent the entries up to `index`, or lacks only entries that were deferred.
    fn is_current(&self, index: LogIndex) -> bool {
        self.state == ProgressState::Replicate
            && !self.append_paused
            && (self.next > index || self.deferred_until.is_some())
    }
}
