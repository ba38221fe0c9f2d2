//! Applying configuration changes, and the bootstrap of a new group.

use bytes::Bytes;

use super::{Core, append::IfEmpty};
use crate::{
    codec,
    confchange::{Changed, Changer, ConfChange, ConfChangeKind, ConfChangeV2},
    config::CompatMode,
    error::{ConfChangeError, ConfigError},
    storage::Storage,
    trace::trace,
    types::{ConfState, Entry, EntryKind, LogIndex, NodeId, Role, Term},
};

/// A founding member of a new group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The member's id.
    pub id: NodeId,
    /// Becomes the context of the member's `ConfChange`. etcd puts its description of the member there, as JSON.
    pub context: Bytes,
}

/// Returns the first entries of a new group's log: one AddNode entry for each member, in the order given, at term 1
/// and from index 1 on. Every founding member writes the same entries itself; they count as committed.
pub fn bootstrap_entries(peers: &[Peer]) -> Vec<Entry> {
    let mut index = LogIndex::ZERO;
    let entry = |peer: &Peer| {
        index = index.next();
        let change = ConfChange {
            id: 0,
            kind: ConfChangeKind::AddNode,
            node_id: peer.id,
            context: peer.context.clone(),
        };
        let data = codec::encode_conf_change(&change);
        Entry { kind: EntryKind::ConfChange, term: Term(1), index, data }
    };
    peers.iter().map(entry).collect()
}

impl<S: Storage> Core<S> {
    /// Starts a new group on empty storage with [`bootstrap_entries`]. They are part of the first
    /// [`Ready`](crate::Ready), to be written and applied like all others; applying them once more is harmless.
    ///
    /// # Errors
    /// Fails if storage is not empty, if there are no members, or if a member's id is invalid.
    pub fn bootstrap(&mut self, peers: &[Peer]) -> Result<(), ConfigError> {
        self.bootstrap_with(peers, bootstrap_entries(peers))
    }

    /// Like [`Core::bootstrap`], but encodes the entries as etcd 3.7 does: [`codec::without_zero_id`].
    ///
    /// # Errors
    /// Returns the same errors as [`Core::bootstrap`].
    pub fn bootstrap_without_ids(&mut self, peers: &[Peer]) -> Result<(), ConfigError> {
        let mut entries = bootstrap_entries(peers);
        for entry in &mut entries {
            entry.data = codec::without_zero_id(&entry.data);
        }
        self.bootstrap_with(peers, entries)
    }

    fn bootstrap_with(&mut self, peers: &[Peer], entries: Vec<Entry>) -> Result<(), ConfigError> {
        if peers.is_empty() {
            return Err(ConfigError::Bootstrap("must provide at least one peer to Bootstrap"));
        }
        if self.log.last_index() != LogIndex::ZERO {
            return Err(ConfigError::Bootstrap("can't bootstrap a nonempty Storage"));
        }
        if peers.iter().any(|peer| !peer.id.is_member()) {
            return Err(ConfigError::Bootstrap("can't bootstrap with a peer without id"));
        }
        self.become_follower(Term(1), NodeId::NONE);
        self.log.append(entries);
        self.log.committed = LogIndex(peers.len() as u64);
        // The configuration is in force at once, so that the member may campaign before it has applied its first entries.
        for peer in peers {
            let change = ConfChange { node_id: peer.id, ..ConfChange::default() };
            self.apply_conf_change(&change.into())?;
        }
        self.ready.forget_hard_state();
        Ok(())
    }

    /// Puts the configuration change of the entry at `index` into force. The driver calls this when it applies that
    /// entry, in order, and before it applies any later entry. To refuse a change at that point, every member must
    /// skip the call, or clear the ids in the change.
    ///
    /// Does nothing if a snapshot that covers the entry was restored while the state machine was applying it: the
    /// snapshot's configuration includes this change, and perhaps later ones.
    ///
    /// # Errors
    /// Fails if the change does not fit the present configuration. It then fails on every member.
    pub fn apply_conf_change_at(
        &mut self,
        index: LogIndex,
        change: &ConfChangeV2,
    ) -> Result<ConfState, ConfChangeError> {
        if index <= self.restored_index {
            return Ok(self.tracker.conf_state());
        }
        self.apply_conf_change(change)
    }

    /// [`Core::apply_conf_change_at`] for a change that is newer than any snapshot, as in a group of one.
    ///
    /// # Errors
    /// Fails if the change does not fit the present configuration. It then fails on every member.
    pub fn apply_conf_change(
        &mut self,
        change: &ConfChangeV2,
    ) -> Result<ConfState, ConfChangeError> {
        let changer = Changer { tracker: &self.tracker, last_index: self.log.last_index() };
        let changed = changer.change(change)?;
        self.switch_to_config(changed);
        Ok(self.tracker.conf_state())
    }

    /// Installs a configuration. On the leader this may commit entries, answer reads, or end its leadership.
    pub(super) fn switch_to_config(&mut self, changed: Changed) {
        (self.tracker.config, self.tracker.progress) = changed;
        let id = self.config.id;
        trace!(self.config.trace, Info, "{id} switched to configuration {}", self.tracker.config);

        let own = self.tracker.progress.get(&id);
        let is_member = own.is_some();
        self.is_learner = own.is_some_and(|progress| progress.is_learner);
        if self.role != Role::Leader {
            return;
        }
        if !is_member || self.is_learner {
            // Without this option the leader goes on without counting itself, until another member campaigns.
            if self.config.step_down_on_removal {
                self.become_follower(self.term, NodeId::NONE);
            }
            return;
        }
        if self.tracker.config.voters.incoming.0.is_empty() {
            return;
        }
        if self.maybe_commit() {
            // The new quorum may be smaller than the old one, so more entries are committed.
            if self.config.compat == CompatMode::Hardened {
                self.release_early_reads();
            }
            self.broadcast_append();
        } else {
            // Send new members their first append now, not after the next heartbeat.
            self.for_each_follower(|core, id| {
                core.send_append(id, IfEmpty::Skip);
            });
        }
        if self.config.compat == CompatMode::Hardened {
            self.answer_confirmed_reads();
        }
        if !self.tracker.config.voters.contains(self.transferee) {
            self.transferee = NodeId::NONE;
        }
    }

    /// Records that the state machine has applied everything up to `index`. Then the leader proposes to leave a
    /// joint configuration, if that is to happen automatically.
    pub(super) fn applied_to(&mut self, index: LogIndex, encoded_bytes: u64) {
        let applied = index.max(self.log.applied);
        self.log.applied_to(applied, encoded_bytes);

        let may_leave = self.tracker.config.auto_leave && applied >= self.pending_conf_index;
        if !may_leave || self.role != Role::Leader {
            return;
        }
        // An empty entry is never refused for its size. It may be refused during a leadership transfer; then the
        // next leader tries again, or this one when it has applied another entry.
        let leave = Entry { kind: EntryKind::ConfChangeV2, ..Entry::default() };
        match self.handle_propose(NodeId::NONE, vec![leave]) {
            Ok(()) => trace!(
                self.config.trace,
                Info,
                "initiating automatic transition out of joint configuration {}",
                self.tracker.config
            ),
            Err(error) => trace!(
                self.config.trace,
                Debug,
                "not initiating automatic transition out of joint configuration {}: {error}",
                self.tracker.config
            ),
        }
    }
}
