//! Work that is due between batches: commits, raft snapshots, defragmentations, steps of a compaction, the storage version.

use std::time::Duration;

use machine::StorageMigration;

use super::disk_space::file_bytes;
use super::{ApplyStage, Output};
use crate::commit::{AfterCommit, Job};
use crate::defrag::Cancellation;
use crate::{Environment, compaction};

impl<W> ApplyStage<W> {
    /// Does the work that is due. Call this when no order is left. After [`super::Order::Stop`], nothing is due any more.
    ///
    /// # Errors
    /// [`machine::Fatal`].
    pub fn run_due_work(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), machine::Fatal> {
        if self.is_stopping {
            if !self.defrag.has_step() {
                self.defrag.cancel(Cancellation::Shutdown, env);
            }
            return Ok(());
        }
        self.check_space_if_due(env.now(), env);
        self.end_shrinking_if_done(env);
        self.defrag.advance(self.compactions.revisions());
        if self.is_migration_due && !self.machine.is_suspended() {
            self.migrate_storage().or_else(super::repair::tolerate)?;
        }
        self.look_after_alarm(env, output);
        self.start_job(env, output)?;
        env.uncommitted(self.machine.writer().uncommitted_bytes());
        Ok(())
    }

    /// Returns when the next work is due, if no order comes before.
    pub fn deadline(&mut self) -> Option<Duration> {
        // A commit that is due while a job runs waits for the job's end, which is an order.
        let has_job = self.has_job();
        let commit = self.commit_deadline();
        let commit = self.disk_space.commit_retry_at.or(commit);
        let timeout = self.policy.request_timeout;
        let alarm = self.over_quota.as_ref().map(|over_quota| over_quota.deadline(timeout));
        let defrag = self.defrag.deadline(self.jobs_checked).filter(|_| !has_job);
        let may_compact = !has_job && self.compaction_allowance().is_some();
        let compaction = self.compactions.deadline().filter(|_| may_compact);
        let space = self.disk_space.deadline().filter(|_| !self.is_stopping);
        let due = [commit.filter(|_| !has_job), defrag, compaction, alarm, space];
        due.into_iter().flatten().min()
    }

    /// Returns when the pending changes have waited long enough, if there are any.
    fn commit_deadline(&mut self) -> Option<Duration> {
        let since = self.pending_since?;
        Some(self.commit_timer.deadline(since, self.machine.writer().pending_bytes()))
    }

    /// Updates the storage version to the cluster version, if that is possible now.
    fn migrate_storage(&mut self) -> Result<(), machine::Fatal> {
        // The entry that lowered the version asked for a snapshot, which is on disk when the committer is idle again.
        let may_lower = !self.is_snapshot_wanted
            && self.disk_space.snapshot_retry_at.is_none()
            && !self.has_job()
            && self.saved_snapshot == self.last_snapshot;
        match self.machine.migrate_storage(may_lower)? {
            StorageMigration::Settled => self.is_migration_due = false,
            StorageMigration::Waiting => {}
            StorageMigration::Done(version) => {
                self.is_migration_due = false;
                tracing::info!(new_storage_version = %version, "updated storage version");
                let downgrade = self.machine.membership().downgrade();
                if downgrade.enabled {
                    tracing::info!(
                        target_version = downgrade.target_version,
                        server_version = %self.machine.version(),
                        "The server is ready to downgrade"
                    );
                }
            }
        }
        Ok(())
    }

    pub(super) fn compaction_stepped(
        &mut self,
        stepped: compaction::Stepped,
        env: &mut impl Environment,
    ) -> Result<(), machine::Fatal> {
        let paced = self.pace.pause_after(stepped.took, self.machine.applied(), env.now());
        let defrag_waits = self.defrag.waits_for_compaction();
        // The caller of a defragmentation often has a short timeout.
        let pauses = if self.waits_for_compaction() || (defrag_waits && self.defrag.is_hurried) {
            (Duration::ZERO, Duration::ZERO)
        } else if defrag_waits {
            (paced, paced)
        } else {
            (paced, paced.max(self.compaction_step_size().1.saturating_sub(stepped.took.wall)))
        };
        let done = self.compactions.step_ended(stepped, self.machine.database(), pauses, env);
        if let Some(done) =
            done.or_else(|error| super::repair::tolerate(error.into()).map(|()| None))?
        {
            self.is_commit_wanted = true;
            // A commit that waits for space may be smaller now.
            self.disk_space.commit_retry_at = self.disk_space.commit_retry_at.map(|_| env.now());
            env.compaction_finished(&done, &self.machine);
        }
        Ok(())
    }

    fn compaction_step_size(&self) -> (usize, Duration) {
        compaction::step_size(self.policy.compaction_batch, self.policy.compaction_pause)
    }

    /// Returns how many bytes the next step of a compaction may make the next commit write again; `None` if the step must wait.
    fn compaction_allowance(&mut self) -> Option<u64> {
        let (_, revision) = self.compactions.revisions()?;
        let (limit, writer) = (self.disk_space.space.rewrite_bytes_max(), self.machine.writer());
        // The tombstones of a large deletion may not fit. Only a complete compaction drops them from the commit.
        let may_shrink_commit = self.disk_space.commit_retry_at.is_some()
            && writer.pending_bytes() > limit
            && writer.first_pending_row().is_some_and(|row| row.revision.main < revision);
        let used = if may_shrink_commit { 0 } else { self.compactions.rewritten_bytes() };
        (used < limit && !self.defrag.suspends_compaction()).then(|| limit - used)
    }

    /// Returns a step of a defragmentation or a compaction, if one is due.
    fn take_step(&mut self, is_commit_due: bool, now: Duration) -> Option<Job<W>> {
        if let Some(step) = self.defrag.take_step(self.machine.database(), is_commit_due, now) {
            return Some(Job::Defragment(Box::new(step)));
        }
        let allowance = self.compaction_allowance()?;
        if self.waits_for_compaction() {
            self.compactions.hurry();
        }
        self.compactions
            .take_step(self.compaction_step_size(), allowance, is_commit_due, now)
            .map(|step| Job::Compact(Box::new(step)))
    }

    /// Gives the committer a job, if it has none and one is due.
    fn start_job(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), backend::Error> {
        let now = env.now();
        self.jobs_checked = now;
        let ops = self.machine.writer().pending_ops();
        if ops == 0 {
            self.pending_since = None;
        } else if self.pending_since.is_none() {
            self.pending_since = Some(now);
        }
        if self.has_job() {
            return Ok(());
        }
        if self.is_snapshot_wanted && self.machine.is_suspended() {
            self.is_snapshot_wanted = self.may_drop_skipped();
        }
        let is_due = self.commit_deadline().is_some_and(|deadline| now >= deadline)
            || ops >= self.policy.commit_ops
            || self.has_many_deletions()
            || self.compactions.rewritten_bytes()
                >= self.disk_space.space.rewrite_bytes_max().min(compaction::COMMIT_BYTES)
            || self.machine.writer().pending_bytes()
                >= self
                    .policy
                    .commit_bytes
                    .min(self.policy.backlog_bytes)
                    .min(self.disk_space.space.proposed_bytes_max());
        let is_wanted = self.is_commit_wanted
            || self.is_snapshot_wanted
            || self.defrag.waits_for_commit()
            || (self.waits_for_compaction() && !self.is_compacting())
            || !self.after_commit.is_empty()
            || !self.receivers.is_empty();
        // While a commit waits for space, the end of a defragmentation frees some, and a compaction can shrink the commit.
        let is_due = self.disk_space.commit_retry_at.map_or(is_due || is_wanted, |at| now >= at);
        let job = match self.take_step(is_due, now) {
            None if is_due => self.commit(env)?,
            step => step,
        };
        output.jobs.extend(job);
        Ok(())
    }

    fn commit(&mut self, env: &mut impl Environment) -> Result<Option<Job<W>>, backend::Error> {
        self.check_space(env);
        // raft has ignored that snapshot.
        self.download.take_if(|(index, _)| index.0 < self.machine.visible());
        self.disk_space.alarms.record(self.machine.writer().consistent().index);
        let takes_snapshot = self.is_snapshot_wanted && self.disk_space.commit_retry_at.is_none();
        // Before the job is taken: it is the state of the commit.
        let state = (takes_snapshot || !self.receivers.is_empty()).then(|| self.machine.snapshot());
        let bytes = self.machine.writer().pending_bytes();
        let Some(job) = self.machine.writer().take_commit() else {
            // No job is running, so the backend has failed. To go on would leave the commit due for ever.
            return self.backend.check_health().map(|()| None);
        };
        self.pending_since = None;
        self.is_commit_wanted = false;
        self.commit_timer.commit_taken(env.now());
        self.defrag.commit_taken(bytes);
        self.compactions.commit_taken();
        let mut then = Vec::new();
        if let Some(state) = &state
            && takes_snapshot
        {
            self.is_snapshot_wanted = false;
            env.snapshot_begins(state.metadata.index, self.last_snapshot);
            self.last_snapshot = state.metadata.index;
            self.disk_space.snapshot_taken(file_bytes(state));
            then.push(AfterCommit::SaveSnapshot(state.clone()));
        }
        for after in &mut self.after_commit {
            if let AfterCommit::Capture(_, v2) = after {
                *v2 = self.machine.copy_v2();
            }
        }
        then.append(&mut self.after_commit);
        if let Some(state) = state
            && !self.receivers.is_empty()
        {
            then.push(AfterCommit::SendState(std::mem::take(&mut self.receivers), state));
        }
        Ok(Some(Job::Commit { job, then }))
    }

    /// Commits what is left. Only when the stage [has ended](ApplyStage::has_ended).
    ///
    /// A commit without space is skipped: the WAL has its entries.
    ///
    /// # Errors
    /// The database cannot be committed.
    pub fn last_commit(&mut self) -> Result<(), machine::Fatal> {
        self.disk_space.alarms.record(self.machine.writer().consistent().index);
        let Some(job) = self.machine.writer().take_commit() else {
            return Ok(self.backend.check_health()?);
        };
        if let Err(mut job) = self.disk_space.volumes.commit(job, &|| Duration::ZERO)? {
            let damage = job.take_damage();
            self.machine.writer().take_back(job);
            if let Some(error) = damage {
                return Err(error.into());
            }
            tracing::warn!(
                "no space for the last commit of the database; the next start restores its writes from the WAL, so do not copy the database file alone"
            );
        }
        Ok(())
    }
}
