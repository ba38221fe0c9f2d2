//! Drives the replicas: writes their logs, applies their entries, and carries their messages and snapshots.

use std::sync::Arc;
use std::time::Duration;

use automation::scrub::Comparison;
use bytes::{Buf as _, Bytes};
use raft::{Body, ConfChange, Entry, EntryKind, Message, NodeId, Role, Snapshot, SnapshotMetadata};
use raft_driver::{Effect, Input, Proposal};

use super::store::{Command, Store};
use super::world::{CLUSTER, Checked, World};
use super::{Mark, PlantedBug};
use crate::violation::broken;

/// Most messages in a row that fit into a tick.
const HOPS_MAX: u64 = 8;

fn reference(index: usize) -> Bytes {
    Bytes::copy_from_slice(&(index as u64).to_be_bytes())
}

fn dereference<T: Clone>(table: &[T], mut data: Bytes) -> Option<T> {
    table.get(usize::try_from(data.try_get_u64().ok()?).ok()?).cloned()
}

impl World {
    pub(super) fn propose(&mut self, at: usize, command: Command) -> Checked {
        let data = reference(self.commands.len());
        let input = match command.conf_change() {
            None => Input::Propose(Proposal { request_id: 0, data, request: Arc::default() }),
            Some((kind, id)) => {
                let change = ConfChange { id: 0, kind, node_id: NodeId(id), context: data };
                Input::ProposeConfChange { request_id: 0, change }
            }
        };
        self.commands.push(command);
        self.input(at, input)
    }

    /// Gives an input to the member on this host, if one runs, and carries out all that follows.
    pub(super) fn input(&mut self, at: usize, input: Input) -> Checked {
        if self.hosts[at].member.is_none() {
            return Ok(());
        }
        let (mut inputs, is_stalled) = (vec![input], self.hosts[at].stalled_since.is_some());
        loop {
            let (member, volume) = self.parts(at);
            if !is_stalled {
                let written = member.unwritten.drain(..).inspect(|append| volume.write(append));
                inputs.extend(written.map(Input::Persisted));
            }
            if inputs.is_empty() {
                return Ok(());
            }
            let (mut effects, role) = (Vec::new(), member.replica.status().role);
            inputs.drain(..).for_each(|input| member.replica.handle(input, &mut effects));
            member.replica.flush(&mut effects);
            if let Some(term) = member.replica.leader_term().filter(|_| role != Role::Leader) {
                self.note(at, "elected", term.0);
                if self.volume(at).finding.is_some() {
                    self.mark(at, Mark::QuarantinedLed);
                }
            }
            for effect in effects {
                self.carry_out(at, effect, &mut inputs)?;
            }
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect, inputs: &mut Vec<Input>) -> Checked {
        match effect {
            Effect::Send(mut messages) => {
                if self.has_bug(PlantedBug::QuarantinedNeverLeads)
                    && self.volume(at).finding.is_some()
                {
                    messages.retain(|message| !matches!(message.body, Body::PreVote(_)));
                }
                self.messages.extend(messages.into_iter().map(|message| (self.now, at, message)));
            }
            Effect::SendSnapshot(message) => inputs.push(self.send_snapshot(at, message)),
            Effect::Install(snapshot) => {
                self.note(at, "install", snapshot.metadata.index.0);
                let store =
                    dereference(&self.copies, snapshot.data).expect("a snapshot has a copy");
                self.parts(at).1.store = store;
                inputs.push(self.database_replaced(at));
            }
            Effect::Persist(append) => self.parts(at).0.unwritten.push(append),
            Effect::Apply(batch) => {
                for committed in batch.entries {
                    self.apply(at, committed.entry, inputs)?;
                }
                inputs.push(Input::Applied(batch.done));
            }
            Effect::Rejected(error @ raft::StepError::CommitOutOfRange { .. }) => {
                return broken("no acknowledged write is lost", format!("host {at}: {error}"));
            }
            // These volumes have no WAL to read from, so the follower gets a snapshot.
            Effect::Fetch(lacked) => inputs.push(Input::Fetched(lacked.fetch, Vec::new())),
            Effect::ConfState(_)
            | Effect::ReadReady { .. }
            | Effect::Dropped { .. }
            | Effect::Rejected(_)
            | Effect::Status(_) => {}
        }
        Ok(())
    }

    fn apply(&mut self, at: usize, entry: Entry, inputs: &mut Vec<Input>) -> Checked {
        let id = entry.id();
        let change = (entry.kind == EntryKind::ConfChange).then(|| {
            raft::codec::decode_conf_change(entry.data.clone()).expect("raft has encoded it")
        });
        let data = change.as_ref().map_or(entry.data, |change| change.context.clone());
        let command = dereference(&self.commands, data).unwrap_or(Command::Nothing);
        let (_, volume) = self.parts(at);
        volume.store.applied = id;
        let is_valid = volume.store.apply(command).is_some();
        if let Some(change) = change {
            let node_id = if is_valid { change.node_id } else { NodeId::NONE };
            let change = ConfChange { node_id, ..change }.into();
            inputs.push(Input::ConfChangeApplied { index: id.index, change });
        }
        if volume.cluster_id != CLUSTER {
            return Ok(());
        }
        let puts = volume.store.puts;
        if puts > self.puts {
            (self.puts, self.served_at) = (puts, self.now);
        }
        if *self.committed.entry(id.index).or_insert(id.term) != id.term {
            return broken(
                "no acknowledged write is lost",
                format!("entry {} was replaced", id.index),
            );
        }
        Ok(())
    }

    pub(super) fn snapshot_of(&mut self, store: Store) -> Snapshot {
        let (index, term) = (store.applied.index, store.applied.term);
        let metadata = SnapshotMetadata { conf_state: store.conf_state(), index, term };
        self.copies.push(store);
        Snapshot { metadata, data: reference(self.copies.len() - 1) }
    }

    fn send_snapshot(&mut self, at: usize, message: Message) -> Input {
        let to = message.to;
        if self.volume(at).finding.is_some() || self.has_wrong_checksum(at) {
            return Input::SnapshotSent { to, is_taken: false };
        }
        let snapshot = self.snapshot_of(self.volume(at).store.clone());
        let index = snapshot.metadata.index;
        let arrival = self.now + Duration::from_millis(self.random.below(4000));
        self.messages.push((
            arrival,
            at,
            Message { body: Body::Snapshot(Box::new(snapshot)), ..message },
        ));
        Input::SnapshotMade { to, index }
    }

    fn database_replaced(&mut self, at: usize) -> Input {
        let now = self.now;
        let (member, volume) = self.parts(at);
        volume.is_unconfirmed = true;
        (volume.adopted, member.comparison) = (volume.store.flaw, Comparison::default());
        if volume.finding.take().is_some() {
            member.repairs += 1;
            member.next_repair =
                now + automation::repair::backoff(member.repairs, super::world::ELECTION);
            self.mark(at, Mark::Repaired);
        }
        Input::EndQuarantine
    }

    /// Installs a database beneath the log of a quarantined member. After the replay, only its deviations remain.
    fn offer(&mut self, at: usize, message: &Message) -> Checked {
        let (Body::Snapshot(snapshot), Some(_)) = (&message.body, self.volume(at).finding) else {
            return Ok(());
        };
        let copy = dereference(&self.copies, snapshot.data.clone()).expect("a snapshot has a copy");
        let store = &mut self.parts(at).1.store;
        (store.flaw, store.lost) = (copy.flaw, copy.lost);
        let input = self.database_replaced(at);
        self.input(at, input)
    }

    pub(super) fn deliver(&mut self) -> Checked {
        for _ in 0..self.random.between((2, HOPS_MAX)) {
            let due: Vec<_> =
                self.messages.extract_if(.., |(time, ..)| *time <= self.now).collect();
            for (_, from, message) in due {
                let (sender, to) = (message.from.0, message.to);
                let is_snapshot = matches!(message.body, Body::Snapshot(_));
                let is_running = self.host_of(sender) == Some(from);
                let target = self.host_of(to.0).filter(|at| !self.cut.contains(&(from, *at)));
                let target = target.filter(|at| !self.volume(*at).store.removed.contains(&sender));
                if let Some(at) = target {
                    self.offer(at, &message)?;
                    self.input(at, Input::Received(message))?;
                }
                if is_snapshot && is_running {
                    self.input(from, Input::SnapshotSent { to, is_taken: target.is_some() })?;
                }
            }
        }
        Ok(())
    }
}
