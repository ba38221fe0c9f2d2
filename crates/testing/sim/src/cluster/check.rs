//! Checks the invariants of raft after every step, over all nodes and the whole history.
//!
//! [`Checker::committed`] records each entry when the first node commits it. Every node is compared with this log, beginning
//! after the entries that were compared before, so there is one comparison per entry and node. Log matching is checked by
//! induction: an entry with a given index and term has the same content and the same predecessor on all nodes.

use std::collections::BTreeMap;

use raft::{ConfState, Entry, EntryKind, LogIndex, NodeId};

use crate::rng::{mix, mix_bytes};
pub(super) use crate::violation::{Violation, broken};

/// Term and content hash of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Digest {
    pub(super) term: u64,
    pub(super) content: u64,
    pub(super) is_conf_change: bool,
}

impl Digest {
    pub(super) fn of(entry: &Entry) -> Self {
        let kind = match entry.kind {
            EntryKind::Normal => 0,
            EntryKind::ConfChange => 1,
            EntryKind::ConfChangeV2 => 2,
        };
        Self {
            term: entry.term.0,
            content: mix_bytes(kind, &entry.data),
            is_conf_change: entry.kind != EntryKind::Normal,
        }
    }
}

/// Returns the hash of the state machine after an entry. `before` is its hash before the entry.
pub(super) fn state_hash(before: u64, index: u64, digest: &Digest) -> u64 {
    mix(mix(mix(before, index), digest.term), digest.content)
}

/// A committed entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Committed {
    pub(super) digest: Digest,
    /// Hash of the state machine after this entry.
    pub(super) state_hash: u64,
    /// Term of the node that committed it first.
    committed_in_term: u64,
}

/// A node's log as the raft core has it, including pending writes.
#[derive(Debug, Default)]
pub(super) struct NodeLog {
    /// Index and term of the entry before the first.
    before: (u64, u64),
    entries: std::collections::VecDeque<Digest>,
    /// The last entry that was compared with the committed log.
    verified: u64,
    /// Index of the last conf change in the log.
    last_conf_change: u64,
}

impl NodeLog {
    pub(super) fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    fn get(&self, index: u64) -> Option<Digest> {
        let place = index.checked_sub(self.before.0 + 1)?;
        self.entries.get(usize::try_from(place).ok()?).copied()
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.before.0 {
            return Some(self.before.1);
        }
        self.get(index).map(|digest| digest.term)
    }

    /// Removes entries up to `index`, if they have been compared.
    pub(super) fn trim(&mut self, index: u64) {
        while self.before.0 < index.min(self.verified)
            && let Some(first) = self.entries.pop_front()
        {
            self.before = (self.before.0 + 1, first.term);
        }
    }
}

/// An entry that was in any node's log, and the term of its predecessor. There is only one for each index and term.
#[derive(Debug, Clone, Copy)]
struct SeenEntry {
    digest: Digest,
    term_before: u64,
}

/// Records the history of all nodes, and compares each step with it.
#[derive(Debug)]
pub(super) struct Checker {
    /// The committed log, by index. The first element stands for index 0.
    pub(super) committed: Vec<Committed>,
    seen_entries: Vec<Vec<SeenEntry>>,
    leaders: BTreeMap<u64, u64>,
    votes: BTreeMap<(u64, u64), u64>,
    /// Conf states by the index of the conf change.
    confs: BTreeMap<u64, ConfState>,
    /// Lowest index that a read may return if it begins now: the highest index of which any client has seen the effect.
    pub(super) floor: u64,
    founders: u64,
    /// Whether to compare sent messages with the sender's disk. Otherwise only their consequences are checked.
    pub(super) inspects_sends: bool,
}

impl Checker {
    pub(super) fn new(founders: u64, inspects_sends: bool) -> Self {
        let digest = Digest { term: 0, content: 0, is_conf_change: false };
        Self {
            committed: vec![Committed { digest, state_hash: 0, committed_in_term: 0 }],
            seen_entries: vec![Vec::new()],
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            confs: BTreeMap::new(),
            floor: 0,
            founders,
            inspects_sends,
        }
    }

    /// Returns the index of the last committed entry.
    pub(super) fn last_committed(&self) -> u64 {
        self.committed.len() as u64 - 1
    }

    pub(super) fn committed_at(&self, index: u64) -> Option<&Committed> {
        self.committed.get(usize::try_from(index).ok()?)
    }

    /// Returns the conf state after the last conf change that any node has applied.
    pub(super) fn newest_conf(&self) -> Option<&ConfState> {
        self.confs.last_key_value().map(|(_, conf)| conf)
    }

    /// Records that a node starts with a log.
    pub(super) fn started(
        &mut self,
        node: u64,
        before: (u64, u64),
        entries: &[Entry],
    ) -> Result<NodeLog, Violation> {
        let mut log = NodeLog { before, verified: before.0, ..NodeLog::default() };
        self.snapshot_fits(node, before)?;
        self.appended(node, &mut log, entries)?;
        Ok(log)
    }

    fn snapshot_fits(&self, node: u64, (index, term): (u64, u64)) -> Result<(), Violation> {
        match self.committed_at(index) {
            Some(committed) if committed.digest.term == term => Ok(()),
            Some(committed) => broken(
                "log matching",
                format!(
                    "n{node} has a snapshot at {index} of term {term}, committed is term {}",
                    committed.digest.term
                ),
            ),
            None => broken(
                "state machine safety",
                format!("n{node} has a snapshot at {index}, which nobody committed"),
            ),
        }
    }

    /// Records that a node replaces its log by a snapshot.
    pub(super) fn restored(
        &mut self,
        node: u64,
        log: &mut NodeLog,
        at: (u64, u64),
    ) -> Result<(), Violation> {
        self.snapshot_fits(node, at)?;
        *log = NodeLog { before: at, verified: at.0, ..NodeLog::default() };
        Ok(())
    }

    /// Records entries that a node appends to its log. Returns whether they replace others.
    pub(super) fn appended(
        &mut self,
        node: u64,
        log: &mut NodeLog,
        entries: &[Entry],
    ) -> Result<bool, Violation> {
        let mut has_replaced = false;
        for entry in entries {
            let index = entry.index.0;
            let digest = Digest::of(entry);
            if index > log.last() + 1 || index <= log.before.0 {
                return broken(
                    "log continuity",
                    format!("n{node} appends {index} to a log that ends at {}", log.last()),
                );
            }
            if index <= log.verified && log.get(index) != Some(digest) {
                return broken(
                    "log matching",
                    format!("n{node} overwrites entry {index}, which it knows to be committed"),
                );
            }
            has_replaced |= index <= log.last();
            let keep = usize::try_from(index - log.before.0 - 1).unwrap_or(usize::MAX);
            log.entries.truncate(keep);
            if log.last_conf_change >= index {
                log.last_conf_change = 0;
            }
            let term_before = log.term(index - 1).unwrap_or(0);
            log.entries.push_back(digest);
            self.record_entry(node, index, SeenEntry { digest, term_before })?;
            if digest.is_conf_change {
                log.last_conf_change = index;
            }
        }
        Ok(has_replaced)
    }

    fn record_entry(&mut self, node: u64, index: u64, entry: SeenEntry) -> Result<(), Violation> {
        let Ok(place) = usize::try_from(index) else { return Ok(()) };
        if self.seen_entries.len() <= place {
            self.seen_entries.resize(place + 1, Vec::new());
        }
        let at_index = &mut self.seen_entries[place];
        match at_index.iter().find(|known| known.digest.term == entry.digest.term) {
            None => at_index.push(entry),
            Some(known) if known.digest != entry.digest => {
                return broken(
                    "log matching",
                    format!("entry {index} of term {} at n{node} differs", entry.digest.term),
                );
            }
            Some(known) if known.term_before != entry.term_before => {
                return broken(
                    "log matching",
                    format!(
                        "entry {index} of term {} at n{node} follows one of term {}, elsewhere one of term {}",
                        entry.digest.term, entry.term_before, known.term_before
                    ),
                );
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Checks that a leader appends a conf change only after it has applied the one before. `last_before` is the index of the
    /// last conf change before `entries`.
    pub(super) fn check_pending_conf_change(
        &self,
        node: u64,
        entries: &[Entry],
        last_before: u64,
        applied: u64,
    ) -> Result<(), Violation> {
        let mut pending = last_before;
        for entry in entries.iter().filter(|entry| entry.kind != EntryKind::Normal) {
            if pending > applied && entry.index.0 > self.founders {
                return broken(
                    "one conf change at a time",
                    format!(
                        "leader n{node} appends a change at {} while that at {pending} is not applied ({applied})",
                        entry.index
                    ),
                );
            }
            pending = entry.index.0;
        }
        Ok(())
    }

    pub(super) fn last_conf_change(log: &NodeLog) -> u64 {
        log.last_conf_change
    }

    /// Records a node's commit index. Returns the entries that no node had committed before.
    pub(super) fn commits(
        &mut self,
        node: u64,
        log: &mut NodeLog,
        term: u64,
        commit: u64,
    ) -> Result<std::ops::RangeInclusive<u64>, Violation> {
        let first_new = self.committed.len() as u64;
        for index in log.verified + 1..=commit {
            let Some(digest) = log.get(index) else {
                return broken(
                    "commit within the log",
                    format!("n{node} commits {commit}, its log ends at {}", log.last()),
                );
            };
            match self.committed_at(index) {
                Some(committed) if committed.digest == digest => {}
                Some(committed) => {
                    return broken(
                        "state machine safety",
                        format!(
                            "n{node} commits entry {index} of term {}, committed is term {}",
                            digest.term, committed.digest.term
                        ),
                    );
                }
                None => {
                    let before = self.committed.last().map_or(0, |committed| committed.state_hash);
                    let state_hash = state_hash(before, index, &digest);
                    self.committed.push(Committed { digest, state_hash, committed_in_term: term });
                }
            }
        }
        log.verified = log.verified.max(commit);
        Ok(first_new..=self.last_committed())
    }

    /// Checks that a newly committed entry is on the disks of a quorum.
    pub(super) fn check_durable(
        &self,
        node: u64,
        index: u64,
        conf: &ConfState,
        holds: impl Fn(u64, u64, u64) -> bool,
    ) -> Result<(), Violation> {
        if index <= self.founders {
            return Ok(());
        }
        let term = self.committed_at(index).map_or(0, |committed| committed.digest.term);
        for half in [&conf.voters, &conf.voters_outgoing] {
            let holders = half.iter().filter(|voter| holds(voter.0, index, term)).count();
            if !half.is_empty() && holders <= half.len() / 2 {
                return broken(
                    "commit is durable on a quorum",
                    format!(
                        "n{node} commits entry {index} of term {term}, on {holders} disks of {half:?}"
                    ),
                );
            }
        }
        Ok(())
    }

    /// Records a new leader. Its log must have all entries that were committed in earlier terms.
    pub(super) fn leader_elected(
        &mut self,
        node: u64,
        term: u64,
        log: &NodeLog,
    ) -> Result<(), Violation> {
        let leader = *self.leaders.entry(term).or_insert(node);
        if leader != node {
            return broken("election safety", format!("n{leader} and n{node} lead term {term}"));
        }
        self.votes(node, term, node)?;
        let behind = log.verified.max(log.before.0);
        for index in behind + 1..=self.last_committed() {
            let Some(committed) = self.committed_at(index) else { break };
            if committed.committed_in_term < term && log.get(index) != Some(committed.digest) {
                return broken(
                    "leader completeness",
                    format!(
                        "n{node} leads term {term} without entry {index}, committed in term {}",
                        committed.committed_in_term
                    ),
                );
            }
        }
        Ok(())
    }

    /// Records a vote. A node may vote for only one candidate per term.
    pub(super) fn votes(&mut self, node: u64, term: u64, whom: u64) -> Result<(), Violation> {
        let voted = *self.votes.entry((node, term)).or_insert(whom);
        if voted != whom {
            return broken(
                "one vote a term",
                format!("n{node} votes for n{voted} and for n{whom} in term {term}"),
            );
        }
        Ok(())
    }

    /// Checks the conf state of a node after a conf change: it must be the same on all nodes.
    pub(super) fn conf_changed(
        &mut self,
        node: u64,
        index: u64,
        conf: &ConfState,
    ) -> Result<(), Violation> {
        // The bootstrap adds all initial members at once, but a replay adds them one by one.
        if index < self.founders {
            return Ok(());
        }
        let known = self.confs.entry(index).or_insert_with(|| conf.clone());
        if known.is_equivalent(conf) {
            return Ok(());
        }
        broken(
            "equal configurations",
            format!("n{node} has {conf:?} after entry {index}, elsewhere it is {known:?}"),
        )
    }

    /// Checks the state machine of a node that has applied the entries up to `applied`.
    pub(super) fn check_state(&self, node: u64, applied: u64, hash: u64) -> Result<(), Violation> {
        match self.committed_at(applied) {
            Some(committed) if committed.state_hash == hash => Ok(()),
            Some(_) => broken(
                "state machine safety",
                format!("n{node}'s state after entry {applied} differs"),
            ),
            None => broken(
                "state machine safety",
                format!("n{node} applied entry {applied}, which nobody committed"),
            ),
        }
    }

    /// Records that a node acknowledges the proposal at `index` to a client.
    pub(super) fn acknowledged(&mut self, node: u64, index: u64) -> Result<(), Violation> {
        if index > self.last_committed() {
            return broken(
                "acknowledged is committed",
                format!("n{node} acknowledges entry {index}, which nobody committed"),
            );
        }
        self.floor = self.floor.max(index);
        Ok(())
    }

    /// Checks a read that returns the state after `applied`. `floor` is the value of [`Checker::floor`] when the read began.
    pub(super) fn read(&mut self, node: u64, applied: u64, floor: u64) -> Result<(), Violation> {
        if applied < floor {
            return broken(
                "linearizable reads",
                format!("n{node} reads at {applied}, {floor} was known before the read began"),
            );
        }
        self.floor = self.floor.max(applied);
        Ok(())
    }
}

/// Returns whether a node is a voter or a learner in a configuration.
pub(super) fn conf_contains(conf: &ConfState, node: u64) -> bool {
    let node = NodeId(node);
    [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|ids| ids.contains(&node))
}

/// Converts a number to a [`LogIndex`].
pub(super) fn index_of(index: u64) -> LogIndex {
    LogIndex(index)
}
