//! Handing work to the driver, and handling its confirmations.
//!
//! Nothing is handed out twice: the next [`Ready`] continues after the previous one. In asynchronous mode several
//! writes may be under way at once; each is confirmed by its own token, in order. In synchronous mode there is one
//! at a time, and [`Core::advance`] confirms all of it.

use super::{Core, outbox::Unsent};
use crate::{
    config::CompatMode,
    ready::{Append, Appended, Applied, Apply, Ready, Stable},
    storage::Storage,
    trace::trace,
    types::{Entry, HardState, LogIndex, NodeId, Role, SoftState, encoded_size, payload_size},
};

/// The state that the driver received last, to tell what has changed since.
#[derive(Debug, Default)]
pub(super) struct LastReady {
    soft_state: SoftState,
    hard_state: HardState,
    /// Synchronous mode: the work that `advance` will confirm.
    to_advance: Option<(Appended, Option<Applied>)>,
}

impl LastReady {
    pub(super) fn start(&mut self, soft_state: SoftState, hard_state: HardState) {
        self.soft_state = soft_state;
        self.hard_state = hard_state;
    }

    /// Makes the next ready contain the hard state even if it has not changed.
    pub(super) fn forget_hard_state(&mut self) {
        self.hard_state = HardState::default();
    }
}

impl<S: Storage> Core<S> {
    /// Returns whether [`Core::ready`] would return any work.
    pub fn has_ready(&self) -> bool {
        let hard_state = self.hard_state();
        !self.messages.is_empty()
            || self.unsent != Unsent::default()
            || !self.after_append.is_empty()
            || !self.self_acks.is_empty()
            || self.soft_state() != self.ready.soft_state
            || (!hard_state.is_empty() && hard_state != self.ready.hard_state)
            || self.log.unstable.next_snapshot().is_some()
            || self.log.unstable.next_entries().len() > 0
            || self.log.has_next_committed(self.applies_unstable())
            || !self.read_states.is_empty()
            || !self.fetches.is_empty()
    }

    /// Takes all work that is outstanding. The driver must carry it out; nothing is handed out twice.
    ///
    /// # Panics
    /// In synchronous mode, panics if the previous work was not confirmed with [`Core::advance`].
    pub fn ready(&mut self) -> Ready {
        self.broadcast_unsent();
        let soft_state = Some(self.soft_state()).filter(|&state| state != self.ready.soft_state);
        if let Some(state) = soft_state {
            self.ready.soft_state = state;
        }
        let committed = self.log.next_committed(self.applies_unstable());
        let apply = self.hand_out_apply(committed);
        let append = self.hand_out_append();
        let mut ready = Ready {
            soft_state,
            read_states: std::mem::take(&mut self.read_states),
            messages: std::mem::take(&mut self.messages),
            append: None,
            apply,
            fetches: std::mem::take(&mut self.fetches),
        };
        if self.config.async_storage_writes {
            ready.append = append;
        } else if let Some(mut append) = append {
            // The driver writes before it sends, so the responses need not be held back.
            ready.messages.append(&mut append.responses);
            let done = std::mem::take(&mut append.done);
            self.expect_advance(done, ready.apply.as_ref());
            if append.hard_state.is_some()
                || append.snapshot.is_some()
                || !append.entries.is_empty()
            {
                ready.append = Some(append);
            }
        } else {
            self.expect_advance(Appended::default(), ready.apply.as_ref());
        }
        ready
    }

    fn expect_advance(&mut self, appended: Appended, apply: Option<&Apply>) {
        assert!(
            self.ready.to_advance.is_none(),
            "two accepted Ready structs without call to Advance"
        );
        let applied = apply.map(|apply| apply.done);
        if !appended.is_empty() || applied.is_some() {
            self.ready.to_advance = Some((appended, applied));
        }
    }

    fn hand_out_apply(&mut self, entries: Vec<Entry>) -> Option<Apply> {
        let index = entries.last()?.index;
        let encoded_bytes = encoded_size(&entries);
        let done = Applied { index, encoded_bytes, payload_bytes: payload_size(&entries) };
        self.log.accept_applying(index, encoded_bytes, self.applies_unstable());
        Some(Apply { entries, done })
    }

    fn hand_out_append(&mut self) -> Option<Append> {
        let now = self.hard_state();
        let before = std::mem::replace(&mut self.ready.hard_state, now);
        let hard_state = Some(now).filter(|state| *state != before && !state.is_empty());
        let entries: Vec<Entry> = self.log.unstable.next_entries().cloned().collect();
        let snapshot = self.log.unstable.next_snapshot().cloned();
        let has_messages = !self.after_append.is_empty() || !self.self_acks.is_empty();
        let is_idle = hard_state.is_none() && entries.is_empty() && snapshot.is_none();
        if is_idle && !has_messages {
            return None;
        }
        // etcd-io/raft does not demand a sync for a snapshot: etcd syncs it anyway.
        let must_sync = !entries.is_empty()
            || now.vote != before.vote
            || now.term != before.term
            || (snapshot.is_some() && self.config.compat == CompatMode::Hardened);
        let covers_log = !entries.is_empty()
            || now.term != before.term
            || self.config.compat == CompatMode::Upstream;
        let has_new_vote = now.vote != NodeId::NONE
            && (now.term, now.vote) != (before.term, before.vote)
            && self.config.compat == CompatMode::Hardened;
        let done = Appended {
            vote: has_new_vote.then_some(now.term),
            acks: std::mem::take(&mut self.self_acks),
            stable: self.stable_after_write(
                covers_log,
                snapshot.as_ref().map(|snapshot| snapshot.metadata.index),
            ),
        };
        self.log.unstable.accept_in_progress();
        Some(Append {
            hard_state,
            snapshot,
            entries,
            must_sync,
            responses: std::mem::take(&mut self.after_append),
            done,
        })
    }

    /// Returns the part of the log that is stable when the write that is now handed out completes.
    ///
    /// The term guards against a race of pipelined writes. Write 1 has entries of an old leader. Write 2 replaces
    /// them by those of a new leader. Write 3 brings the first ones back, sent again by a third leader. When write
    /// 1 is confirmed, its entries equal those in the log, yet write 2 will still replace them on disk for a while.
    /// Each of these leaders has a new term, so the core ignores confirmations from earlier terms.
    ///
    /// So that the ignored confirmations do not leave entries unstable for ever, the first write of a new term covers the
    /// whole log, not only its own entries. (In etcd-io/raft every write does so, even if it has nothing but a commit index.)
    fn stable_after_write(&self, covers_log: bool, snapshot: Option<LogIndex>) -> Option<Stable> {
        let last = (covers_log && self.log.unstable.has_entries()).then(|| self.log.last_id());
        (last.is_some() || snapshot.is_some()).then_some(Stable { term: self.term, last, snapshot })
    }

    /// Asynchronous mode: the [`Append`] that came with this token, and all before it, are durable, and what they hold is
    /// in [`Core::storage_mut`].
    pub fn persisted(&mut self, done: Appended) {
        if let Some(term) = done.vote {
            self.vote_synced(term);
        }
        // Handle the acknowledgements first: while the entries are still in memory, their terms can be compared
        // without reading storage.
        for ack in done.acks {
            // The message may be stale by now; then it is ignored like any other stale message.
            let _ = self.dispatch(ack.message);
        }
        if let Some(stable) = done.stable {
            self.mark_stable(stable);
        }
    }

    /// Asynchronous mode: returns whether [`Core::persisted`] could lead to new work. If not, the driver may send the responses of a
    /// durable write, and confirm it with its next input. Call this when [`Core::has_ready`] is false.
    pub fn awaits_persisted(&self) -> bool {
        let unstable = &self.log.unstable;
        if unstable.snapshot().is_some() || unstable.offset() <= self.log.committed {
            return true;
        }
        match self.role {
            Role::Follower => false,
            // Its own acknowledgement can complete a quorum only if another voter is ahead, or if there is no other.
            Role::Leader => {
                // `None`, which compares lowest, for a removed or demoted leader: its own acknowledgement makes it count the new quorum.
                let own = self.tracker.progress.get(&self.config.id).filter(|own| !own.is_learner);
                let own = own.map(|own| own.match_index);
                let voters = self.tracker.progress.iter().filter(|(_, member)| !member.is_learner);
                let others = voters.filter(|(id, _)| **id != self.config.id);
                let furthest = others.map(|(_, other)| other.match_index).max();
                furthest.is_none() || furthest > own
            }
            Role::PreCandidate | Role::Candidate => true,
        }
    }

    fn mark_stable(&mut self, stable: Stable) {
        if let Some(last) = stable.last {
            if stable.term == self.term {
                self.log.unstable.stable_to(last);
            } else {
                trace!(
                    self.config.trace,
                    Info,
                    "{} [term: {}] ignored entry appends from a MsgStorageAppendResp message with lower term [term: {}]",
                    self.config.id,
                    self.term,
                    stable.term
                );
            }
        }
        if let Some(index) = stable.snapshot {
            // A snapshot contains only committed entries, so it stays valid in a later term.
            self.log.unstable.stable_snapshot_to(index);
            self.applied_to(index, 0);
        }
    }

    /// Asynchronous mode: the [`Apply`] that came with this token is applied.
    pub fn applied(&mut self, done: Applied) {
        self.applied_to(done.index, done.encoded_bytes);
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(done.payload_bytes);
        self.release_held_conf_change();
    }

    /// Synchronous mode: all work of the last [`Ready`] is done, in the order write, apply, send.
    ///
    /// # Panics
    /// Panics in asynchronous mode.
    pub fn advance(&mut self) {
        assert!(
            !self.config.async_storage_writes,
            "advance must not be called with asynchronous storage writes"
        );
        if let Some((appended, applied)) = self.ready.to_advance.take() {
            self.persisted(appended);
            if let Some(applied) = applied {
                self.applied(applied);
            }
        }
    }

    /// Returns whether committed entries may be applied before they are stable here. In synchronous mode they may,
    /// because the driver writes before it applies.
    fn applies_unstable(&self) -> bool {
        !self.config.async_storage_writes
    }
}
