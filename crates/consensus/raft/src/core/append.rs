//! Replication: the leader sends its log and counts acknowledgements, followers append and answer.

use bytes::Bytes;

use super::Core;
use crate::{
    config::CompatMode,
    error::{StepError, StorageError},
    message::{Body, Rejection},
    progress::ProgressState,
    storage::Storage,
    trace::trace,
    types::{Entry, EntryId, LogIndex, NodeId, Role, Term, payload_size},
};

/// Whether to send an append even if it has no entries, to probe or to announce the commit index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfEmpty {
    Send,
    Skip,
}

// On the leader.
impl<S: Storage> Core<S> {
    /// Tells the leader that messages to a member may have been lost. It goes back to probing.
    pub fn report_unreachable(&mut self, id: NodeId) {
        if self.role != Role::Leader {
            return;
        }
        let Some(progress) = self.tracker.progress.get_mut(&id) else { return };
        if progress.state == ProgressState::Replicate {
            progress.become_probe();
        }
        trace!(
            self.config.trace,
            Debug,
            "{} failed to send message to {id} because it is unreachable [{progress}]",
            self.config.id
        );
    }

    /// Sends an append to each follower that is not paused, with the entries that it lacks.
    pub(super) fn broadcast_append(&mut self) {
        self.for_each_follower(|core, id| {
            core.send_append(id, IfEmpty::Send);
        });
    }

    pub(super) fn broadcast_heartbeat(&mut self) {
        let context = self.reads.heartbeat_context();
        self.for_each_follower(|core, id| core.send_heartbeat(id, context.clone()));
    }

    /// Sends the broadcasts that waited for this ready, so that a batch of proposals takes one append and a batch
    /// of reads one round of heartbeats.
    pub(super) fn broadcast_unsent(&mut self) {
        let unsent = std::mem::take(&mut self.unsent);
        if self.role != Role::Leader {
            return;
        }
        // The heartbeats of a tick may have counted the reads already.
        if unsent.heartbeat && self.reads.needs_heartbeat_round() {
            // Only voters can confirm a read.
            let context = self.reads.heartbeat_context();
            self.for_each_follower(|core, id| {
                if core.tracker.config.voters.contains(id) {
                    core.send_heartbeat(id, context.clone());
                }
            });
        }
        if unsent.entries {
            self.broadcast_batch();
        }
    }

    /// Sends a follower the entries that it lacks, as far as it has room for them.
    pub(super) fn send_entries(&mut self, to: NodeId) {
        while self.send_append(to, IfEmpty::Skip) {}
    }

    pub(super) fn for_each_follower(&mut self, mut visit: impl FnMut(&mut Self, NodeId)) {
        let mut id = NodeId::NONE;
        while let Some(next) = self.tracker.member_after(id) {
            id = next;
            if id != self.config.id {
                visit(self, id);
            }
        }
    }

    fn send_heartbeat(&mut self, to: NodeId, context: Bytes) {
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return };
        // Never beyond the last match: the follower's log may lack committed entries, or hold conflicting ones.
        let commit = progress.match_index.min(self.log.committed);
        progress.sent_commit(commit);
        let fences = self.config.compat == CompatMode::Hardened;
        let leader_commit = if fences { self.log.committed } else { LogIndex::ZERO };
        self.send(to, Body::Heartbeat { commit, context, fences, leader_commit });
    }

    /// Sends one append, or a snapshot in its place, unless the follower is paused. Returns whether anything was sent.
    pub(super) fn send_append(&mut self, to: NodeId, if_empty: IfEmpty) -> bool {
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return false };
        if progress.is_paused() {
            return false;
        }
        let index = progress.next.prev();
        let Ok(term) = self.log.term(index) else {
            return self.send_snapshot(to);
        };
        let entries = if progress.has_room() {
            match self.log.entries_from(progress.next, self.config.max_message_bytes) {
                Ok(entries) => entries,
                Err(StorageError::Evicted { last }) => {
                    self.fetch(to, last);
                    return false;
                }
                Err(_) => return if_empty == IfEmpty::Send && self.send_snapshot(to),
            }
        } else {
            Vec::new()
        };
        if entries.is_empty() && if_empty == IfEmpty::Skip {
            return false;
        }
        self.queue_append(to, EntryId { term, index }, entries);
        true
    }

    /// Sends the entries after `prev`, which must be the next ones for this follower.
    pub(super) fn queue_append(&mut self, to: NodeId, prev: EntryId, entries: Vec<Entry>) {
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return };
        let commit = self.log.committed;
        progress.deferred_until = None;
        if let Some(last) = entries.last() {
            progress.latency.sent(last.index, self.thrifty.now);
        }
        progress.sent_entries(entries.len(), payload_size(&entries));
        progress.sent_commit(commit);
        self.send(to, Body::Append { prev, entries, commit });
    }

    pub(super) fn handle_accepted(
        &mut self,
        from: NodeId,
        index: LogIndex,
    ) -> Result<(), StepError> {
        if self.role != Role::Leader {
            return Ok(());
        }
        let last = self.log.last_index();
        if index > last {
            return Err(StepError::Malformed {
                from,
                what: "acknowledges entries that were never sent",
            });
        }
        let is_own = from == self.config.id;
        let Some(progress) = self.tracker.progress.get_mut(&from) else {
            self.trace_unknown(from);
            return Ok(());
        };
        progress.recent_active = true;
        let is_probed = progress.state == ProgressState::Probe && progress.match_index == index;
        if !progress.maybe_update(index) && !is_probed {
            return Ok(());
        }
        // Evicted entries do not count before the snapshot: the driver has just declined to read them.
        let resumes_from = if progress.match_index >= progress.pending_snapshot {
            self.log.first_index()
        } else {
            self.log.first_in_memory()
        };
        match progress.state {
            ProgressState::Probe => progress.become_replicate(),
            // It does not matter which snapshot the follower installed, or who sent it, as long as our log continues after it.
            ProgressState::Snapshot if progress.match_index.next() >= resumes_from => {
                trace!(
                    self.config.trace,
                    Debug,
                    "{} recovered from needing snapshot, resumed sending replication messages to {from} [{progress}]",
                    self.config.id
                );
                progress.become_probe();
                progress.become_replicate();
            }
            ProgressState::Snapshot => {}
            ProgressState::Replicate => progress.inflights.free_up_to(index),
        }
        let can_bump_commit = !is_own && progress.can_bump_commit(self.log.committed);
        let is_caught_up = progress.match_index == last;

        if self.maybe_commit() {
            self.release_early_reads();
            self.for_each_follower(|core, id| {
                if !core.defer(id, last) {
                    core.send_append(id, IfEmpty::Send);
                }
            });
        } else if can_bump_commit && !self.defer(from, last) {
            // The next heartbeat would announce the commit index too, but later.
            self.send_append(from, IfEmpty::Send);
        }
        if !is_own && !self.defer(from, last) {
            // The acknowledgement may have made room for several appends.
            self.send_entries(from);
        }
        if from == self.transferee && is_caught_up {
            trace!(
                self.config.trace,
                Info, "{} sent MsgTimeoutNow to {from} after received MsgAppResp", self.config.id
            );
            self.send(from, Body::TimeoutNow);
        }
        Ok(())
    }

    pub(super) fn handle_rejected(
        &mut self,
        from: NodeId,
        rejected: LogIndex,
        rejection: Rejection,
    ) {
        if self.role != Role::Leader {
            return;
        }
        let Some(progress) = self.tracker.progress.get_mut(&from) else {
            self.trace_unknown(from);
            return;
        };
        progress.recent_active = true;
        let Rejection { hint, hint_term } = rejection;
        trace!(
            self.config.trace,
            Debug,
            "{} received MsgAppResp(rejected, hint: (index {hint}, term {hint_term})) from {from} for index {rejected}",
            self.config.id
        );
        // Terms never decrease along a log, so up to the hint the follower has no entry with a term above
        // `hint_term`. Our entries with a higher term cannot match there, and the next probe skips them: one probe
        // per term suffices, not one per entry. The follower computes its hint by the same rule.
        //
        //   index      1 2 3 4 5 6 7 8 9
        //   leader     1 3 3 3 5 5 5 5 5       probe at 9 rejected, hint (6, term 2)
        //   follower   1 1 1 1 2 2             => next probe at 1, where our term is at most 2
        let next_probe = if hint_term > Term::ZERO {
            self.log.conflict_hint(hint, hint_term).index
        } else {
            hint
        };
        if progress.maybe_decrease(rejected, next_probe) {
            trace!(
                self.config.trace,
                Debug, "{} decreased progress of {from} to [{progress}]", self.config.id
            );
            if progress.state == ProgressState::Replicate {
                progress.become_probe();
            }
            self.send_append(from, IfEmpty::Send);
        }
    }

    pub(super) fn handle_heartbeat_response(
        &mut self,
        from: NodeId,
        context: &[u8],
    ) -> Result<(), StepError> {
        if self.role != Role::Leader {
            return Ok(());
        }
        let count = self.confirmed_read_count(from, context)?;
        let Some(progress) = self.tracker.progress.get_mut(&from) else {
            self.trace_unknown(from);
            return Ok(());
        };
        progress.recent_active = true;
        if self.config.compat == CompatMode::Upstream {
            progress.append_paused = false;
            progress.was_probed = false;
        }
        // A follower in state Probe gets an append even if it lacks nothing, so that its response ends the probing.
        let is_behind =
            progress.match_index < self.log.last_index() || progress.state == ProgressState::Probe;
        // Each round of reads has its own heartbeats, so responses may come thousands of times a second.
        if is_behind && !std::mem::replace(&mut progress.was_probed, true) {
            if progress.append_paused {
                self.send_empty_probe(from);
            } else {
                self.send_append(from, IfEmpty::Send);
            }
        }
        if let Some(count) = count {
            self.confirm_reads(from, count);
        }
        Ok(())
    }

    /// Asks a paused follower how far its log reaches, in case the last appends or their responses were lost. The follower stays
    /// paused until it responds: a heartbeat response does not show that its disk works, so it earns neither entries nor a snapshot.
    fn send_empty_probe(&mut self, to: NodeId) {
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return };
        if progress.state == ProgressState::Snapshot {
            return;
        }
        let index = progress.next.prev();
        // If the entry is compacted, any response will do. An entry of our own term can only be ours, so no false match is possible.
        let term = self.log.term(index).unwrap_or(self.term);
        let (prev, commit) = (EntryId { term, index }, self.log.committed);
        progress.sent_commit(commit);
        self.send(to, Body::Append { prev, entries: Vec::new(), commit });
    }

    /// Commits the entries that a quorum holds. Returns whether the commit index advanced; the followers should then be told.
    pub(super) fn maybe_commit(&mut self) -> bool {
        self.log.maybe_commit(EntryId { term: self.term, index: self.tracker.quorum_index() })
    }

    pub(super) fn trace_unknown(&self, from: NodeId) {
        trace!(self.config.trace, Debug, "{} no progress available for {from}", self.config.id);
    }
}

// On followers.
impl<S: Storage> Core<S> {
    pub(super) fn handle_append(
        &mut self,
        from: NodeId,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: LogIndex,
    ) {
        let committed = self.log.committed;
        if prev.index < committed {
            // A later append or a snapshot arrived first.
            self.send(from, Body::AppendResponse { index: committed, rejection: None });
            return;
        }
        let may_skip_response = entries.is_empty() && self.config.compat == CompatMode::Hardened;
        match self.log.try_append(prev, entries, commit) {
            // The append only announced a commit index. If it was a probe too, the leader repeats it after a heartbeat.
            Some(_) if may_skip_response && self.log.committed > committed => {}
            Some(index) => self.send(from, Body::AppendResponse { index, rejection: None }),
            None => self.reject_append(from, prev),
        }
    }

    fn reject_append(&mut self, from: NodeId, prev: EntryId) {
        let EntryId { term, index } = prev;
        trace!(
            self.config.trace,
            Debug,
            "{} [logterm: {}, index: {index}] rejected MsgApp [logterm: {term}, index: {index}] from {from}",
            self.config.id,
            self.log.term_or_zero(index)
        );
        // The last index at which the logs may match: our term there is not above the leader's term at `prev`.
        let hint = self.log.conflict_hint(index.min(self.log.last_index()), term);
        let rejection = Some(Rejection { hint: hint.index, hint_term: hint.term });
        self.send(from, Body::AppendResponse { index, rejection });
    }

    pub(super) fn handle_heartbeat(
        &mut self,
        from: NodeId,
        commit: LogIndex,
        context: Bytes,
    ) -> Result<(), StepError> {
        let last = self.log.last_index();
        if commit > last {
            // The leader's heartbeats never go beyond the entries that this member acknowledged, so the log has lost some.
            return Err(self.mark_log_lost(StepError::CommitOutOfRange { commit, last }));
        }
        self.log.commit_to(commit);
        self.send(from, Body::HeartbeatResponse { context });
        Ok(())
    }

    /// Returns the term of the entry at `index`.
    ///
    /// # Errors
    /// Fails outside the log.
    pub fn log_term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.log.term(index)
    }
}
