//! Faults of forwarded proposals, and the check that each proposal is applied at most once.
//!
//! Proposals arrive seconds late, out of order or twice, and the transport returns some as not sent. Clients repeat those that are
//! reported as dropped. At each start, a node may become a member without fencing, like etcd.

use std::collections::{BTreeMap, BTreeSet};

use raft::{Body, EntryKind, Message, NodeId, Term};

use crate::net::Fate;
use crate::rng::Stream;
use crate::violation::{Violation, broken};

/// Longest delay of a proposal: several elections.
const DELAY_MAX_US: u64 = 6_000_000;

#[derive(Debug)]
pub(super) struct Forwarding {
    rng: Stream,
    delayed_percent: u64,
    unfenced_percent: u64,
    /// The nodes that run without fencing now.
    unfenced: BTreeSet<u64>,
    /// The leaders and terms for which fencing was announced.
    announced: BTreeSet<(NodeId, Term)>,
    /// The index of each applied value.
    applied: BTreeMap<u64, u64>,
}

impl Forwarding {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Stream::new(seed, "forwarding");
        Self {
            delayed_percent: rng.pick(&[0, 5, 30]).unwrap_or(0),
            unfenced_percent: rng.pick(&[0, 0, 40]).unwrap_or(0),
            rng,
            unfenced: BTreeSet::new(),
            announced: BTreeSet::new(),
            applied: BTreeMap::new(),
        }
    }

    /// Draws the version of a node that starts.
    pub(super) fn started(&mut self, node: u64) {
        self.unfenced.remove(&node);
        if self.rng.percent(self.unfenced_percent) {
            self.unfenced.insert(node);
        }
    }

    /// Removes the announcement from a heartbeat that a node without fencing sends or receives.
    pub(super) fn downgrade(&self, node: u64, message: &mut Message) {
        if let Body::Heartbeat { fences, .. } = &mut message.body {
            *fences &= !self.unfenced.contains(&node);
        }
    }

    /// Checks that a fenced proposal goes to a leader that has announced fencing.
    pub(super) fn sent(&mut self, message: &Message) -> Result<(), Violation> {
        let Message { from, to, term, .. } = *message;
        if matches!(message.body, Body::Heartbeat { fences: true, .. }) {
            self.announced.insert((from, term));
        }
        if message.is_fenced() && !self.announced.contains(&(to, term)) {
            return broken("fencing is announced", format!("n{from} to n{to} in term {term}"));
        }
        Ok(())
    }

    /// Delays a client's proposal and its duplicate. A plain one has no duplicate: as in etcd, it relies on the transport for that.
    pub(super) fn disturb(&mut self, message: &Message, fate: &mut Fate) {
        if !matches!(&message.body, Body::Propose { entries } if entries[0].kind == EntryKind::Normal)
        {
            return;
        }
        fate.again_us = fate.again_us.filter(|_| message.is_fenced());
        for arrives_us in fate.arrives_us.iter_mut().chain(&mut fate.again_us) {
            if self.rng.percent(self.delayed_percent) {
                *arrives_us += self.rng.below(DELAY_MAX_US);
            }
        }
    }

    /// Returns after how long the transport gives a lost message back, if it does.
    pub(super) fn returns_after_us(&mut self, message: &Message) -> Option<u64> {
        let is_returned = matches!(message.body, Body::Propose { .. }) && self.rng.percent(50);
        is_returned.then(|| self.rng.below(DELAY_MAX_US))
    }

    /// Returns after how long a client repeats a dropped proposal, if it does.
    pub(super) fn repeats_after_us(&mut self) -> Option<u64> {
        self.rng.percent(60).then(|| self.rng.below(500_000))
    }

    /// Returns whether a node gets evidence that a peer is gone, after a crash or a partition.
    pub(super) fn notices_loss(&mut self) -> bool {
        self.rng.percent(70)
    }

    pub(super) fn applied(&mut self, value: u64, index: u64) -> Result<(), Violation> {
        let first = *self.applied.entry(value).or_insert(index);
        if first != index {
            return broken("applied at most once", format!("{value} is entry {first} and {index}"));
        }
        Ok(())
    }
}
