//! Taking over the state that a leader sent.
//!
//! The new state is read in this stage, which has nothing else to do: all further entries come after the snapshot. Clients
//! are served from the old state until the new one is whole ([`machine::Machine::receive`]).

use super::{ApplyStage, Output};
use crate::commit::AfterCommit;
use crate::defrag::Cancellation;
use crate::{Environment, compaction};

impl<W> ApplyStage<W> {
    /// Takes over the state that came with a snapshot. Only while the committer has no job.
    pub(super) fn install(
        &mut self,
        snapshot: &raft::Snapshot,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), machine::Fatal> {
        let index = snapshot.metadata.index;
        env.install_begins(index, &self.machine);
        let received = self.receive(snapshot)?;
        (self.last_snapshot, self.saved_snapshot) = (index.0, index.0);
        self.disk_space.snapshot_taken(snapshot.data.len());
        self.catches_up_from_snapshot(index, env);
        self.take_over(received, env, output)?;
        self.end_replay_if_done(env);
        Ok(())
    }

    /// Opens and reads the database that came with a snapshot.
    pub(super) fn receive(
        &mut self,
        snapshot: &raft::Snapshot,
    ) -> Result<machine::Received, machine::OpenError> {
        // Without them, because another snapshot has arrived meanwhile, the database is read again.
        let rows = self.download.take_if(|(downloaded, _)| *downloaded == snapshot.metadata.index);
        let rows = rows.map(|(_, rows)| *rows).unwrap_or_default();
        self.machine.receive_with(&raft::codec::snapshot_to_proto(snapshot), rows)
    }

    /// Puts a received state in the place of the present one.
    pub(super) fn take_over(
        &mut self,
        received: machine::Received,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), machine::Fatal> {
        self.defrag.cancel(Cancellation::Snapshot, env);
        let was_damaged = self.backend.damage().is_some();
        self.set_unconfirmed(true);
        env.install_prepared();
        env.permissions_received(received.auth());
        let mut replaced =
            self.machine.take_over(received, |rights| env.publish_permissions(rights))?;
        // The compactions of the old content are obsolete.
        self.compactions = compaction::Scheduler::new(replaced.take_compaction());
        self.pending_since = None;
        if was_damaged {
            self.repair.database_replaced();
        }
        self.disk_space.alarms.forget();
        self.set_download_waits(false, env);
        self.disk_space.report(env);
        self.is_migration_due = true;
        self.is_snapshot_wanted = false;
        self.is_commit_wanted = true;
        self.after_commit.push(AfterCommit::Installed(raft::LogIndex(self.machine.applied())));
        env.installed(&self.machine);
        self.release_over_quota(output);
        output.reloaded = Some(self.machine.revision());
        output.replaced = Some(replaced);
        Ok(())
    }
}
