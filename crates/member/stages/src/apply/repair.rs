//! A damaged database: the member leaves service, keeps voting, and takes a healthy member's database.
//!
//! ```text
//!           finding                  a database at an entry of the log          the skipped entries are applied
//! healthy ───────────► suspended ──────────────────────────────────► replaying ───────────────────────────────► healthy
//!                      └───────────────────── quarantined ─────────────────────┘
//! ```
//!
//! The backend records findings, and this stage acts on them. A [suspended](machine::Machine::suspend) machine follows the membership, so
//! raft goes on as usual. The new database goes beneath the log: raft does not notice it, and the stage reads the entries after it from the
//! WAL. The rename of the file is the only durable step, so after a crash the member has one database or the other.
//!
//! The same holds for the only voter, and for voters that are all damaged. They stay quarantined until an operator recovers, restores or accepts
//! the data. A start does not know which page is damaged, and the index of the keys is built from all pages, so no key can be trusted.

use std::collections::VecDeque;
use std::sync::Arc;

use backend::schema::members;
use backend::{Cause, Damage};
use machine::{Applied, Committed, Fatal, Machine};
use raft::EntryId;
use raft_driver::Input;
use vfs::Dir;

use super::{ApplyStage, Output};
use crate::{Environment, compaction};

/// Size of the entries that one step of a replay reads.
const REPLAY_BYTES: u64 = 1 << 20;

/// The stage's state about damage.
#[derive(Debug)]
pub(super) struct Repair {
    member_dir: Arc<dyn Dir>,
    wal: wal::EntryReader,
    is_quarantined: bool,
    is_only_voter: bool,
    /// The last skipped entry of each term, until it is replayed.
    skipped: VecDeque<EntryId>,
    /// A snapshot whose database waits until the machine has passed its index, and the committer has no job.
    offer: Option<raft::Snapshot>,
}

/// Returns the error, unless it is damage. The backend has recorded that, so the next [check](ApplyStage::check_damage) quarantines the member.
pub(super) fn tolerate(error: Fatal) -> Result<(), Fatal> {
    if error.is_damage() { Ok(()) } else { Err(error) }
}

impl Repair {
    pub(super) fn new(machine: &mut Machine, member_dir: Arc<dyn Dir>, wal: &wal::Wal) -> Self {
        // The machine's members may be older than the rows. If those cannot be read, the backend has recorded the damage.
        let is_only_voter = members::all(&machine.database().view()).is_ok_and(|members| {
            members
                .iter()
                .filter(|member| !member.is_learner)
                .map(|member| member.id)
                .eq([machine.member_id()])
        });
        Self {
            member_dir,
            wal: wal.entry_reader(),
            is_quarantined: false,
            is_only_voter,
            skipped: VecDeque::new(),
            offer: None,
        }
    }

    /// Forgets the findings about a database that was replaced.
    pub(super) fn database_replaced(&self) {
        if let Err(error) = Damage::clear(&*self.member_dir) {
            tracing::error!(%error, "failed to delete member/QUARANTINED; delete it before the next start");
        }
    }

    /// Returns whether the WAL has the skipped entries after this index intact. A replay cannot be abandoned halfway.
    fn can_replay(&mut self, mut index: u64) -> bool {
        for last in &self.skipped {
            while index < last.index.0 {
                match self.wal.read((index + 1, last.index.0), last.term.0, REPLAY_BYTES) {
                    Ok(entries) => index += entries.len() as u64,
                    Err(error) => {
                        tracing::warn!(%error, "failed to read the skipped entries from the WAL; waiting for a newer database");
                        self.wal.skip_written();
                        return false;
                    }
                }
            }
        }
        true
    }

    fn skip(&mut self, entry: EntryId) {
        match self.skipped.back_mut() {
            Some(last) if last.index >= entry.index => {}
            Some(last) if last.term == entry.term => *last = entry,
            Some(_) | None => self.skipped.push_back(entry),
        }
    }
}

impl<W> ApplyStage<W> {
    /// Acts on the backend's finding, on a received database, and on the end of a replay. Each step does that too; call it once before the
    /// member serves.
    ///
    /// # Errors
    /// [`Fatal`].
    pub fn check_damage(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), Fatal> {
        self.install_offer(env, output)?;
        let machine = &mut self.machine;
        if machine.applied() >= machine.database().consistent().index {
            self.repair.is_only_voter = machine.conf_state().voters == [machine.member_id()];
        }
        self.backend.set_last_copy(self.repair.is_only_voter);
        if let Some(damage) = self.backend.damage() {
            self.suspend(&damage, env, output)?;
        }
        if self.machine.is_suspended() {
            if !self.compactions.has_step() {
                self.compactions = compaction::Scheduler::default();
            }
        } else if self.repair.is_quarantined && !self.is_replaying() {
            self.repair.is_quarantined = false;
            self.repair.skipped.clear();
            let term = self.machine.writer().consistent().term;
            self.count_leases(term, env);
            output.inputs.push(Input::EndQuarantine);
            env.quarantine_changed(false);
        }
        Ok(())
    }

    /// Only this stage changes the marker, so that the confirmation of one copy cannot delete the marker of the next.
    pub(super) fn set_unconfirmed(&self, is_unconfirmed: bool) {
        if let Err(error) = self.backend.set_unconfirmed(&*self.repair.member_dir, is_unconfirmed) {
            tracing::warn!(%error, "failed to update member/UNCONFIRMED");
        }
    }

    /// Returns whether the member must not serve clients.
    #[must_use]
    pub fn is_quarantined(&self) -> bool {
        self.repair.is_quarantined
    }

    fn suspend(
        &mut self,
        damage: &Damage,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), Fatal> {
        if !std::mem::replace(&mut self.repair.is_quarantined, true) {
            env.quarantine_changed(true);
            output.inputs.push(Input::Quarantine);
        } else if self.machine.is_suspended() {
            return Ok(());
        }
        // The same disk may have damaged the WAL, which can be healed only after the repair.
        self.repair.wal.skip_written();
        self.disk_space.alarms.forget();
        if let Err(error) = damage.store(&*self.repair.member_dir) {
            tracing::error!(%error, "failed to write member/QUARANTINED; after a restart, this member may serve wrong data");
        }
        Ok(self.machine.suspend()?)
    }

    /// Applies an entry. If it meets damage, the machine is suspended, and skips it.
    pub(super) fn apply_or_skip(
        &mut self,
        entry: &Committed,
        now: std::time::Duration,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<Applied, Fatal> {
        let meter = |request_id, bytes| env.may_respond(request_id, bytes);
        let applied =
            match self.machine.apply_with_hasher(entry, now, &meter, env.password_hasher()) {
                Ok(applied) => applied,
                Err(error) => {
                    let damage = Damage { cause: Cause::Checksum, evidence: error.to_string() };
                    tolerate(error)?;
                    self.suspend(&damage, env, output)?;
                    self.machine.apply(entry, now)?
                }
            };
        if self.machine.is_suspended() {
            self.repair
                .skip(EntryId { term: raft::Term(entry.term), index: raft::LogIndex(entry.index) });
        }
        Ok(applied)
    }

    /// Takes a snapshot that raft gets too. If raft installs it, the machine is no longer suspended when it reaches that index.
    pub(super) fn take_offer(&mut self, snapshot: raft::Snapshot) {
        let index = snapshot.metadata.index;
        if self.machine.is_suspended() {
            self.repair.offer = Some(snapshot);
        } else if index.0 <= self.machine.applied() {
            self.machine.database().discard_received(index.0);
        }
    }

    fn install_offer(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), Fatal> {
        let applied = self.machine.applied();
        let is_due = self.repair.offer.is_some() && !self.has_job();
        let Some(snapshot) =
            self.repair.offer.take_if(|offer| is_due && offer.metadata.index.0 <= applied)
        else {
            return Ok(());
        };
        let index = snapshot.metadata.index.0;
        // The WAL must have all entries after the database, and reads that were confirmed earlier must find theirs in it.
        if self.machine.is_suspended() && index >= self.last_snapshot.max(self.machine.visible()) {
            match self.receive(&snapshot).map(|mut received| {
                let index = received.consistent_index();
                (index <= applied && self.repair.can_replay(index)).then_some(received)
            }) {
                Ok(Some(received)) => {
                    env.install_begins(snapshot.metadata.index, &self.machine);
                    return self.take_over(received, env, output);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to open the received database; waiting for another one")
                }
            }
        }
        self.machine.database().discard_received(index);
        Ok(())
    }

    /// Returns whether a suspended machine may take a raft snapshot, which bounds the WAL. That drops entries which the damaged database
    /// lacks, and which one that is being received needs. So it waits for the WAL's size limit, and for the download.
    pub(super) fn may_drop_skipped(&mut self) -> bool {
        self.is_wal_large()
            && (self.disk_space.is_short()
                || (self.repair.offer.is_none() && !self.machine.database().has_download()))
    }

    /// Returns whether the machine is behind the entries that raft counts as applied.
    pub(super) fn is_replaying(&self) -> bool {
        self.repair.skipped.back().is_some_and(|last| last.index.0 > self.machine.applied())
    }

    /// Applies the next skipped entries. Returns false if there are none, or if they must wait for a commit.
    pub(super) fn replay(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<bool, Fatal> {
        let first = self.machine.applied() + 1;
        let last = self.repair.skipped.iter().find(|last| last.index.0 >= first).copied();
        let Some(last) = last.filter(|_| !self.is_stopping && !self.is_backlog_full()) else {
            return Ok(false);
        };
        let failed = |error: &dyn std::error::Error| Fatal::Entry {
            index: first,
            what: format!("read it from the WAL: {error}"),
        };
        let entries = self
            .repair
            .wal
            .read((first, last.index.0), last.term.0, REPLAY_BYTES)
            .map_err(|error| failed(&error))?;
        let entries = entries.into_iter().map(|entry| {
            let entry = raft::codec::entry_from_proto(entry).map_err(|error| failed(&error))?;
            Ok(raft_driver::Committed { entry, request: None })
        });
        // The next call reads the rest again.
        self.apply(entries.collect::<Result<_, Fatal>>()?, super::Source::Replay, env, output)?;
        Ok(true)
    }
}
