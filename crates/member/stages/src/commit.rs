//! The committer: does the slow work on the disk, so that the apply stage does not wait for it.
//!
//! Each commit of the database is one bolt transaction with all changes since the last commit. A raft snapshot is saved after
//! the commit of its state, because the database must contain everything that the log forgets. The steps of a
//! [defragmentation](crate::defrag) or a [compaction] run between the commits.
//!
//! A commit or a raft snapshot that finds no [space](crate::space) changes nothing, and the apply stage repeats it later. A commit
//! that finds a damaged page comes back too. Any other error ends the committer, and with it the member, except that of a defragmentation that failed before it changed anything.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backend::CommitJob;
use machine::V2Copy;
use proto::{raftpb, walpb};
use raft::{LogIndex, Message};
use vfs::Dir;

use crate::{Environment, Volumes, apply, compaction, defrag, node, snapshot_file};

/// A job. `W` is a caller who waits for its end.
#[derive(Debug)]
pub enum Job<W> {
    /// Commit the database.
    Commit {
        /// The changes since the last commit.
        job: CommitJob,
        /// Work for after the commit, in this order.
        then: Vec<AfterCommit<W>>,
    },
    /// Run a step of a defragmentation.
    Defragment(Box<defrag::Step<W>>),
    /// Run a step of a compaction.
    Compact(Box<compaction::Step>),
}

/// Work that waits for a commit.
#[derive(Debug)]
pub enum AfterCommit<W> {
    /// Save the state of the commit as a raft snapshot.
    SaveSnapshot(raftpb::Snapshot),
    /// The database that a leader sent with this snapshot is installed: those that were received before it may go.
    Installed(LogIndex),
    /// A caller must see the effects on disk.
    Answer(W),
    /// Members are too far behind: send them the state of the commit, with these messages.
    SendState(Vec<Message>, raftpb::Snapshot),
    /// Put the state of the commit into the slot. The apply stage adds the v2 store when it takes the commit.
    Capture(Arc<OnceLock<CommittedState>>, Option<V2Copy>),
}

/// The database and the v2 store after the same entry, for a backup.
#[derive(Debug, Clone)]
pub struct CommittedState {
    /// The committed database. The view pins its pages.
    pub database: backend::View,
    /// `None` from 3.6 on.
    pub v2: Option<V2Copy>,
}

/// A commit that has found no space, or a damaged page.
#[derive(Debug)]
pub struct Refused<W> {
    /// The changes.
    pub job: CommitJob,
    /// The work that waited for it.
    pub then: Vec<AfterCommit<W>>,
    /// Duration of the attempt.
    pub took: Duration,
}

/// Result of a job.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all values are the large variant; a box would cost each an allocation"
)]
pub enum Effect<W> {
    /// For the node loop.
    Node(node::Input<W>),
    /// The end of a job for which a caller waits. Only a defragmentation can fail and leave the member going on.
    Answer(W, Result<(), String>),
    /// Send the database to a member, with this message. Report the end with [`raft_driver::Input::SnapshotSent`].
    SendSnapshot(Message, backend::Snapshot),
}

/// Why the committer failed.
#[derive(Debug, thiserror::Error)]
pub enum CommitFailure {
    /// The database.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// A snapshot file.
    #[error(transparent)]
    Snapshot(#[from] wal::Error),
}

/// Commits and saves. See the [module's documentation](self).
#[derive(Debug)]
pub struct Committer {
    backend: backend::Reader,
    snap_dir: Arc<dyn Dir>,
    volumes: Volumes,
    /// Entries that stay in memory behind a raft snapshot.
    catchup_entries: u64,
}

impl Committer {
    /// Makes the committer of an open database. `snap_dir` holds the raft snapshots.
    #[must_use]
    pub fn new(
        backend: backend::Reader,
        snap_dir: Arc<dyn Dir>,
        volumes: Volumes,
        catchup_entries: u64,
    ) -> Self {
        Self { backend, snap_dir, volumes, catchup_entries }
    }

    /// Does a job and adds the results to `effects`, including the end of the job.
    ///
    /// # Errors
    /// [`CommitFailure`].
    pub fn run<W>(
        &self,
        job: Job<W>,
        env: &mut impl Environment,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), CommitFailure> {
        let ended = match job {
            Job::Commit { job, then } => {
                let begin = env.now();
                if let Err(job) = self.commit(job, env)? {
                    let took = env.now().saturating_sub(begin);
                    apply::Request::CommitRefused(Box::new(Refused { job, then, took }))
                } else {
                    for after in then {
                        self.finish(after, env, effects)?;
                    }
                    apply::Request::JobEnded
                }
            }
            Job::Defragment(step) => {
                let stepped = step.run(&self.volumes, env, effects);
                // If it failed while it swapped the files, there can be no more commits.
                self.backend.check_health()?;
                apply::Request::DefragStepped(Box::new(stepped))
            }
            Job::Compact(step) => apply::Request::CompactionStepped(Box::new(step.run(env))),
        };
        effects.push(Effect::Node(node::Input::Apply(ended)));
        Ok(())
    }

    /// Commits the database. Returns the job if there is no space for it.
    ///
    /// # Errors
    /// The database cannot be written.
    pub fn commit(
        &self,
        job: CommitJob,
        env: &mut impl Environment,
    ) -> Result<Result<(), CommitJob>, CommitFailure> {
        let begin = env.now();
        let attempt = self.volumes.commit(job, &|| env.now().saturating_sub(begin))?;
        Ok(attempt.map(|stats| env.committed(&stats, env.now().saturating_sub(begin))))
    }

    /// Does a task that waited for a commit, which is durable now.
    ///
    /// # Errors
    /// [`CommitFailure`].
    pub fn finish<W>(
        &self,
        after: AfterCommit<W>,
        env: &mut impl Environment,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), CommitFailure> {
        match after {
            AfterCommit::SaveSnapshot(snapshot) => self.save_snapshot(snapshot, env, effects)?,
            AfterCommit::Installed(index) => {
                wal::snap::remove_orphan_dbs(&self.snap_dir, index.0)?;
            }
            AfterCommit::Answer(waiter) => effects.push(Effect::Answer(waiter, Ok(()))),
            AfterCommit::SendState(receivers, state) => {
                self.send_state(receivers, state, effects);
            }
            AfterCommit::Capture(slot, v2) => {
                let database = self.backend.view().committed();
                slot.get_or_init(|| CommittedState { database, v2 });
            }
        }
        Ok(())
    }

    /// Saves a raft snapshot: the file first, then the log's record of it, which makes it count. Only then do older files go, and
    /// only then may the log in memory forget what the snapshot covers.
    fn save_snapshot<W>(
        &self,
        snapshot: raftpb::Snapshot,
        env: &mut impl Environment,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), wal::Error> {
        if !snapshot_file::save(&self.snap_dir, &self.volumes, &snapshot, env)? {
            effects.push(Effect::Node(node::Input::Apply(apply::Request::SnapshotRefused)));
            return Ok(());
        }
        let raftpb::Snapshot { data, metadata } = snapshot;
        let raftpb::SnapshotMetadata { conf_state, index, term } = metadata;
        // The committed database covers the snapshot, so those that were received before are no longer needed.
        wal::snap::remove_orphan_dbs(&self.snap_dir, index)?;
        let compact = LogIndex(index.saturating_sub(self.catchup_entries).max(1));
        env.snapshot_saved(LogIndex(index), compact);
        let record = walpb::Snapshot { index, term, conf_state: Some(conf_state.clone()) };
        let taken = raft_driver::Input::SnapshotTaken {
            index: LogIndex(index),
            conf_state: raft::codec::conf_state_from_proto(conf_state),
            data: data.unwrap_or_default(),
            compact,
        };
        effects.push(Effect::Node(node::Input::SnapshotSaved(record)));
        effects.push(Effect::Node(node::Input::Replica(taken)));
        Ok(())
    }

    /// Sends the committed state. The messages from raft contain an older index, which is replaced by that of this state.
    fn send_state<W>(
        &self,
        receivers: Vec<Message>,
        state: raftpb::Snapshot,
        effects: &mut Vec<Effect<W>>,
    ) {
        let snapshot = raft::codec::snapshot_from_proto(state);
        for message in receivers {
            // The leadership has ended since raft asked. etcd would install a state of a later term than the message's.
            if message.term < snapshot.metadata.term {
                let failed = raft_driver::Input::SnapshotSent { to: message.to, is_taken: false };
                effects.push(Effect::Node(node::Input::Replica(failed)));
                continue;
            }
            // First: raft keeps the entries after this state for the receiver.
            let made =
                raft_driver::Input::SnapshotMade { to: message.to, index: snapshot.metadata.index };
            effects.push(Effect::Node(node::Input::Replica(made)));
            let body = raft::Body::Snapshot(Box::new(snapshot.clone()));
            let message = Message { body, ..message };
            effects.push(Effect::SendSnapshot(message, self.backend.view().checked_snapshot()));
        }
    }
}
