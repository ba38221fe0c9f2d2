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
        self.defrag.cancel(Cancellation::Snapshot, env);
        env.install_begins(index, &self.machine);
        // Without them, because another snapshot has arrived meanwhile, the database is read again.
        let rows = self.download.take_if(|(downloaded, _)| *downloaded == index);
        let rows = rows.map(|(_, rows)| *rows).unwrap_or_default();
        let received =
            self.machine.receive_with(&raft::codec::snapshot_to_proto(snapshot), rows)?;
        env.install_prepared();
        env.permissions_received(received.auth());
        let mut replaced =
            self.machine.take_over(received, |rights| env.publish_permissions(rights))?;
        // The compactions of the old content are obsolete.
        self.compactions = compaction::Scheduler::new(replaced.take_compaction());
        self.pending_since = None;
        self.last_snapshot = index.0;
        self.saved_snapshot = index.0;
        self.disk_space.snapshot_taken(snapshot.data.len());
        self.disk_space.alarms.forget();
        self.set_download_waits(false, env);
        self.disk_space.report(env);
        self.is_migration_due = true;
        self.is_snapshot_wanted = false;
        self.is_commit_wanted = true;
        self.after_commit.push(AfterCommit::Installed(index));
        env.installed(&self.machine);
        self.release_over_quota(output);
        output.reloaded = Some(self.machine.revision());
        output.replaced = Some(replaced);
        Ok(())
    }
}
