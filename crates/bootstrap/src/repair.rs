//! Installs a leader's snapshot in a member whose database is too damaged to open (`--auto-repair`).
//!
//! The WAL has the member's promises, so it must be intact. The rules and the order of the writes are those of a running follower:
//!
//! ```text
//! INDEX.snap.db is durable ─► .snap file ─► its record and the commit index in the WAL ─► rename INDEX.snap.db to db
//! ```
//!
//! After a crash before the rename, the next start finds the damaged database again.

use proto::etcdserverpb::Metadata;
use proto::{raftpb, walpb};
use wal::{AppliedEntries, Batch, Wal};

use crate::{Dirs, Error, log_metadata};

/// A member with an intact WAL, which is locked. Its files stay unchanged if this is dropped.
pub struct DamagedMember {
    /// The IDs of the member and its cluster.
    pub metadata: Metadata,
    dirs: Dirs,
    wal: wal::Unrepaired,
    hard_state: raftpb::HardState,
    /// Term and index of the last entry.
    last: (u64, u64),
}

impl DamagedMember {
    /// Reads and checks the whole WAL.
    ///
    /// # Errors
    /// The WAL is missing, damaged or in use.
    pub fn open(dirs: Dirs, options: &wal::Options) -> Result<Self, Error> {
        let snapshots = wal::valid_snapshots(&dirs.wal_parent, &dirs.wal_name)?;
        let start = snapshots.into_iter().max_by_key(|record| record.index).unwrap_or_default();
        let without_data = AppliedEntries { last: u64::MAX, tail_bytes: 0, needs_data: |_| false };
        let (wal, recovered) = Wal::read_locked(
            &dirs.wal_parent,
            &dirs.wal_name,
            &start,
            options,
            Some(&without_data),
        )?;
        let last = recovered
            .entries
            .last()
            .map_or((start.term, start.index), |entry| (entry.term, entry.index));
        let metadata = log_metadata(&recovered.metadata, &dirs)?;
        Ok(Self { metadata, dirs, wal, hard_state: recovered.hard_state, last })
    }

    /// Returns whether the snapshot of a leader in this term covers every entry that the member has acknowledged and that can still be
    /// committed.
    #[must_use]
    pub fn accepts(&self, leader_term: u64, snapshot: &raftpb::Snapshot) -> bool {
        let raftpb::SnapshotMetadata { conf_state, index, term } = &snapshot.metadata;
        leader_term >= self.hard_state.term.max(*term)
            && *index > self.hard_state.commit
            && (*term, *index) > self.last
            && conf_state
                .voters
                .iter()
                .chain(&conf_state.learners)
                .any(|id| *id == self.metadata.node_id)
    }

    /// Replaces the database with the one that was received with this snapshot.
    ///
    /// # Errors
    /// A file cannot be written.
    ///
    /// # Panics
    /// If the member does not [accept](Self::accepts) the snapshot.
    pub fn install(self, leader_term: u64, snapshot: &raftpb::Snapshot) -> Result<(), Error> {
        assert!(
            self.accepts(leader_term, snapshot),
            "the snapshot would undo acknowledged entries"
        );
        let raftpb::SnapshotMetadata { conf_state, index, term } = snapshot.metadata.clone();
        let (mut wal, _) = self.wal.repair()?;
        let dir = &self.dirs.snap;
        wal::snap::save(dir, snapshot)?;
        wal.save_snapshot(&walpb::Snapshot { index, term, conf_state: Some(conf_state) })?;
        let vote = if leader_term == self.hard_state.term { self.hard_state.vote } else { 0 };
        let hard_state = Some(raftpb::HardState { term: leader_term, vote, commit: index });
        wal.stage(&Batch { entries: &[], hard_state });
        wal.sync()?;
        let name = backend::snapshot_db_name(index);
        dir.rename(&name, backend::DB_FILE).and_then(|()| dir.sync()).map_err(|source| {
            backend::Error::Io {
                step: "rename",
                path: dir.path().join(&name).display().to_string(),
                source,
            }
        })?;
        Ok(wal.close()?)
    }
}

#[cfg(test)]
mod tests {
    use vfs::OpenMode;
    use vfs::sim::{KeepAll, LoseAll, Replayer, SimDisk};

    use super::*;
    use crate::testing::{dirs, entries, options, take_snapshot, write_log};

    fn write(disk: &SimDisk, name: &str, content: &[u8]) {
        let dir = dirs(disk).snap;
        let file = dir.open(name, OpenMode::Truncate).unwrap();
        file.write_at(content, 0).and_then(|()| file.sync_all()).and_then(|()| dir.sync()).unwrap();
    }

    /// Gives `disk` the database of a leader at this index, and returns its snapshot.
    fn receive(disk: &SimDisk, index: u64) -> raftpb::Snapshot {
        let leader = SimDisk::new();
        write_log(&leader, "b", index, index);
        let snapshot =
            take_snapshot(crate::open(dirs(&leader), &options(false)).unwrap(), entries(index));
        let mut database =
            backend::open_view(&dirs(&leader).snap, backend::DB_FILE).unwrap().snapshot();
        let mut content = vec![0; database.len_bytes().try_into().unwrap()];
        database.read(&mut content).unwrap();
        write(disk, &backend::snapshot_db_name(index), &content);
        snapshot
    }

    fn damaged(disk: &SimDisk) -> DamagedMember {
        DamagedMember::open(dirs(disk), &options(false).wal).unwrap()
    }

    #[test]
    fn snapshot_behind_the_wal_or_from_an_earlier_term_is_refused() {
        let disk = SimDisk::new();
        write_log(&disk, "a", 10, 6);
        let member = damaged(&disk);
        assert!(!member.accepts(2, &receive(&disk, 9)));
        assert!(!member.accepts(1, &receive(&disk, 11)));
        assert!(member.accepts(2, &receive(&disk, 11)));
    }

    #[test]
    fn crash_at_any_step_keeps_the_vote_and_allows_another_repair() {
        let disk = SimDisk::new();
        let id = write_log(&disk, "a", 10, 6);
        write(&disk, backend::DB_FILE, &[7; 32_768]);
        let snapshot = receive(&disk, 12);
        disk.record();
        damaged(&disk).install(2, &snapshot).unwrap();
        let journal = disk.take_journal();
        let mut replayer = Replayer::new(&journal);
        while replayer.advance().is_some() {
            let plan = replayer.plan();
            for image in [plan.image_with(&mut KeepAll), plan.image_with(&mut LoseAll)] {
                if let Err(error) = crate::open(dirs(&image), &options(false)) {
                    assert!(error.is_database_damaged(), "{error}");
                    damaged(&image).install(2, &receive(&image, 13)).unwrap();
                }
                assert!(
                    crate::open(dirs(&image), &options(false)).unwrap().machine.applied() >= 12
                );
                let raftpb::HardState { term, vote, .. } = damaged(&image).hard_state;
                assert_eq!((term, vote), (2, id));
            }
        }
    }
}
