//! Opens a member that has run before, as retcd or as etcd.
//!
//! Each kind of [`Directory`] has its own way to a [`Log`] and a database. From there, all starts have the same checks.

use backend::Writer;
use machine::Version;
use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::{raftpb, walpb};
use raft::{EntryId, LogIndex, Peer, Term};
use raft_driver::Setup;
use wal::{AppliedEntries, Batch, Recovered, Wal};

use crate::prepared::{Changes, Repairs};
use crate::{
    Database, Dirs, Error, NewMember, Options, Origin, Prepared, Restart, Start, assemble,
    log_metadata, needs_data, open_database, recovery, same_cluster, setup, standalone, version,
    wal_damage, wal_record,
};

/// The kinds of data directory that have a WAL.
enum Directory {
    /// It has a database.
    Ordinary(Database),
    /// It has no database, but the WAL has every entry.
    WalOnly,
    /// A copy from an old `etcdctl backup`. It has a raft snapshot, but no database, or the empty one of an interrupted start.
    OldBackup(Option<Database>),
}

impl Directory {
    fn classify(
        dirs: &Dirs,
        options: &Options,
        snapshot: &raftpb::Snapshot,
        database: Option<Database>,
    ) -> Result<Self, Error> {
        let has_snapshot = snapshot.metadata.index > 0;
        let is_empty = database.as_ref().is_none_or(|(writer, _)| writer.consistent().index == 0);
        if options.force_new_cluster && has_snapshot && is_empty {
            let metadata = log_metadata(&wal::metadata(&dirs.wal_parent, &dirs.wal_name)?, dirs)?;
            if !recovery::is_named(metadata.node_id, snapshot, &[])? {
                return Ok(Self::OldBackup(database));
            }
        }
        match database {
            Some(database) => Ok(Self::Ordinary(database)),
            None if has_snapshot => Err(Error::DatabaseMissing { path: dirs.snap.path().into() }),
            None => Ok(Self::WalOnly),
        }
    }
}

/// Opens a member with its own database, if it has one.
pub(crate) fn prepare(
    dirs: Dirs,
    options: &Options,
    database: Option<Database>,
) -> Result<Prepared, Error> {
    let needs_file = database.as_ref().is_none_or(|(writer, _)| needs_snap_file(writer, options));
    let base = Base::find(&dirs, needs_file)?;
    let create_database = || open_database(&dirs, options, mvcc::Loader::default());
    let directory = Directory::classify(&dirs, options, &base.snapshot, database)?;
    let (mut log, mut database) = match directory {
        Directory::Ordinary((mut writer, rows)) => {
            let mut received = mvcc::Loader::default();
            let install = writer.resume_install(base.snapshot.metadata.index, &mut received)?;
            let rows = if install.is_some() { received } else { rows };
            let mut log = Log::read(&dirs, options, base, writer.consistent().index)?;
            log.repairs.install = install;
            (log, (writer, rows))
        }
        Directory::WalOnly => (Log::read(&dirs, options, base, 0)?, create_database()?),
        Directory::OldBackup(database) => {
            let mut log = Log::read(&dirs, options, base, 0)?;
            if !log.is_backup()? {
                return Err(Error::DatabaseMissing { path: dirs.snap.path().into() });
            }
            log.details.lacked_database = true;
            (log, database.map_or_else(create_database, Ok)?)
        }
    };
    log.fit_database(&mut database.0, options)?;
    log.start(dirs, options, database)
}

/// Opens a member with a placeholder for its damaged database.
pub(crate) fn with_placeholder(
    dirs: Dirs,
    options: &Options,
    placeholder: Writer,
) -> Result<Prepared, Error> {
    let log = Log::read(&dirs, options, Base::find(&dirs, true)?, placeholder.consistent().index)?;
    log.start(dirs, options, (placeholder, mvcc::Loader::default()))
}

/// Whether the member's version ignores a raft snapshot that has no `.snap` file. [`assemble`] reports errors about the version.
fn needs_snap_file(writer: &Writer, options: &Options) -> bool {
    !version::read_versions(writer, &raftpb::Snapshot::default(), &[])
        .and_then(|stored| version::choose(stored, options.asked_version, options.machine.version))
        .is_ok_and(Version::starts_without_snap_files)
}

/// The raft snapshot to start from, and the damage that the search for it has passed.
struct Base {
    snapshot: raftpb::Snapshot,
    /// The entries up to the snapshot that the WAL still has, as [`wal::Terms::up_to`] returns them.
    older: Vec<(u64, u64)>,
    broken_snapshots: Vec<(String, String)>,
    ignored_damage: Vec<wal::Error>,
}

impl Base {
    fn find(dirs: &Dirs, needs_file: bool) -> Result<Self, Error> {
        // Only the whole WAL tells which snapshots are valid. Without snapshots, it is read once, by `Log::read`.
        let wal::Scan { snapshots: valid, terms, skipped: ignored_damage } =
            match wal::snap::names(&dirs.snap)?.is_empty() && needs_file {
                true => Default::default(),
                false => wal::scan_snapshots(&dirs.wal_parent, &dirs.wal_name)?,
            };
        let newest = wal::snap::find_newest(&dirs.snap, &valid)?;
        let mut snapshot = newest.loaded.map(|loaded| loaded.snapshot).unwrap_or_default();
        if !needs_file
            && let Some(walpb::Snapshot { index, term, conf_state: Some(conf_state) }) =
                valid.into_iter().max_by_key(|record| record.index)
            && index > snapshot.metadata.index
        {
            // Without a document, the state machine reads the members from the database.
            let metadata = raftpb::SnapshotMetadata { conf_state, index, term };
            snapshot = raftpb::Snapshot { data: None, metadata };
        }
        let older = terms.up_to((snapshot.metadata.index, snapshot.metadata.term));
        Ok(Self { snapshot, older, broken_snapshots: newest.broken, ignored_damage })
    }
}

/// The raft log of a member, and the repairs and details that its start has collected.
struct Log {
    metadata: Metadata,
    snapshot: raftpb::Snapshot,
    /// See [`Base::older`].
    older: Vec<(u64, u64)>,
    recovered: Recovered,
    repairs: Box<Repairs>,
    details: Restart,
}

impl Log {
    /// Locks and reads the WAL. `applied` is the last entry in the database.
    fn read(dirs: &Dirs, options: &Options, base: Base, applied: u64) -> Result<Self, Error> {
        let Base { snapshot, older, broken_snapshots, ignored_damage } = base;
        let start = wal_record(&snapshot);
        // The server has to see the last one again: it may have removed this member from the cluster.
        let last = applied.saturating_sub(1);
        let applied = Some(&AppliedEntries { last, tail_bytes: options.catchup_bytes, needs_data });
        let (wal, recovered) =
            Wal::read_locked(&dirs.wal_parent, &dirs.wal_name, &start, &options.wal, applied)?;
        let metadata = log_metadata(&recovered.metadata, dirs)?;
        let repairs = Repairs { wal, broken_snapshots, install: None, commits_database: false };
        let details = Restart { ignored_damage, ..Restart::default() };
        Ok(Self { metadata, snapshot, older, recovered, repairs: Box::new(repairs), details })
    }

    /// Whether `etcdctl backup` has written this log.
    fn is_backup(&self) -> Result<bool, Error> {
        Ok(!recovery::is_named(self.metadata.node_id, &self.snapshot, &self.recovered.entries)?)
    }

    /// Makes the database fit a log that one of etcd's [`recovery`] tools has written.
    fn fit_database(&mut self, writer: &mut Writer, options: &Options) -> Result<(), Error> {
        if options.force_new_cluster && self.is_backup()? {
            let is_moved = recovery::fit_backup(&self.snapshot, &self.recovered.entries, writer);
            let is_adopted = recovery::adopt_copied_database(&self.snapshot, writer)?;
            self.repairs.commits_database = is_moved || is_adopted;
        }
        if recovery::is_just_restored(&self.snapshot, writer) {
            self.details.is_just_restored = self.recovered.hard_state.term <= 1;
            self.details.had_old_members = recovery::finish_restore(&self.snapshot, writer)?;
            version::lower_restored(writer, options.asked_version)?;
        }
        Ok(())
    }

    fn start(mut self, dirs: Dirs, options: &Options, db: Database) -> Result<Prepared, Error> {
        self.check(&dirs, options, &db.0)?;
        let (mut setup, applied) = (setup(options, self.metadata.node_id), db.0.consistent().index);
        let (replayed, origin) = if let Some(bootstrap) = self.interrupted_bootstrap(options) {
            // Entries in a log without a hard state are a part of the bootstrap entries, and are overwritten.
            setup.bootstrap = bootstrap;
            (Vec::new(), Origin::New)
        } else {
            if options.force_new_cluster {
                self.force_new_cluster(&dirs, applied)?;
            }
            self.resume(&dirs, applied, &mut setup)?;
            (self.recovered.entries, Origin::Restart(self.details))
        };
        let start = Start { snapshot: self.snapshot, replayed, setup };
        assemble(dirs, options, self.metadata, db, Changes::Repair(self.repairs), start, origin)
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.snapshot.metadata.index {
            return Some(self.snapshot.metadata.term);
        }
        self.recovered.entries.iter().find(|entry| entry.index == index).map(|entry| entry.term)
    }

    /// Fails if the log has lost records, or contradicts the database.
    fn check(&mut self, dirs: &Dirs, options: &Options, writer: &Writer) -> Result<(), Error> {
        let backend::Consistent { index: applied, term: applied_term } = writer.consistent();
        let has_current_term = recovery::has_current_term(writer)?;
        let (base, recovered) = (&self.snapshot.metadata, &self.recovered);
        same_cluster::check(dirs, &writer.view(), applied, &base.conf_state, &recovered.entries)?;
        let last = recovered.entries.last().map_or(base.index, |entry| entry.index);
        wal_damage::check_not_outdated(dirs, last, options)?;
        let (wal, own) = (&mut self.repairs.wal, self.metadata.node_id);
        self.details.hole = wal_damage::check_hole(wal, own, recovered, base, applied, options)?;
        // The log has lost entries. New entries would reuse their indexes, and the database would skip them as applied. Only a
        // database received from another member may be ahead: the additional entries are committed, and the leader sends them again.
        if applied > last && !recovered.snapshot_from_leader {
            return Err(Error::LogBehindDatabase { path: dirs.wal_path(), last, applied });
        }
        // Without the leader, these entries are missing for good. The entries that remove the other members would get their
        // indexes, and the database would skip them.
        if applied > last && options.force_new_cluster {
            return Err(Error::ForcedWithoutEntries { path: dirs.wal_path(), last, applied });
        }
        match self.term_at(applied) {
            // The database would skip a different entry at this index as applied.
            Some(log_term) if has_current_term && log_term != applied_term => {
                let (database, log) = (dirs.db_path(), dirs.wal_path());
                Err(Error::EntryReplaced { database, log, index: applied, applied_term, log_term })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the bootstrap entries of a member that stopped between creating its log and the first write to it. The options
    /// must describe the same member and cluster. A member that joins a cluster has none, and continues like a restarted one.
    fn interrupted_bootstrap(&self, options: &Options) -> Option<Vec<Peer>> {
        if self.snapshot.metadata.index > 0 || self.recovered.hard_state != Default::default() {
            return None;
        }
        let NewMember { metadata, bootstrap } = NewMember::new(options).ok()?;
        (metadata == self.metadata && !bootstrap.is_empty()).then_some(bootstrap)
    }

    /// Removes all other members from the log.
    fn force_new_cluster(&mut self, dirs: &Dirs, applied: u64) -> Result<(), Error> {
        let (own, base) = (self.metadata.node_id, &self.snapshot.metadata);
        let Recovered { entries, hard_state, .. } = &mut self.recovered;
        let commit = hard_state.commit.max(applied);
        if recovery::is_removed(own, &self.snapshot)?
            || standalone::committed(own, &base.conf_state, entries, commit)?.0.was_removed(own)
        {
            let member_id = ids::MemberId(own);
            return Err(Error::ForcedRemoved { member_id, database: dirs.db_path() });
        }
        let wal = &mut self.repairs.wal;
        let forced = standalone::rewrite_log(wal, own, base, entries, hard_state, applied)?;
        self.details.forced = Some(forced);
        Ok(())
    }

    /// Moves the end of the log into `setup`. The entries that remain are for the state machine to replay.
    fn resume(&mut self, dirs: &Dirs, applied: u64, setup: &mut Setup) -> Result<(), Error> {
        let has_applied = self.term_at(applied).is_some();
        let (own, base) = (self.metadata.node_id, &self.snapshot.metadata);
        let Recovered { entries, hard_state, stripped, .. } = &mut self.recovered;
        let (members, _) = standalone::committed(own, &base.conf_state, entries, u64::MAX)?;
        self.details.is_only_voter = members.is_only_voter(own);
        self.details.commit_index = hard_state.commit;
        let commit = commit_of_conf_changes(entries).max(if has_applied { applied } else { 0 });
        let tail = entries.split_off(*stripped).into_iter().map(raft::codec::entry_from_proto);
        setup.entries = tail
            .collect::<Result<_, _>>()
            .map_err(|error| Error::Entry { path: dirs.wal_path(), why: error.to_string() })?;
        if commit > hard_state.commit {
            hard_state.commit = commit;
            // Update the WAL too, because it ignores snapshots above its commit index. The next write includes this record.
            self.repairs.wal.stage(&Batch { entries: &[], hard_state: Some(*hard_state) });
        }
        setup.hard_state = raft::codec::hard_state_from_proto(hard_state);
        setup.snapshot = raft::codec::snapshot_from_proto(self.snapshot.clone());
        if let Some(last) = entries.last() {
            setup.snapshot.metadata.index = LogIndex(last.index);
            setup.snapshot.metadata.term = Term(last.term);
        }
        setup.applied = setup.snapshot.metadata.index;
        let id = |term, index| EntryId { term: Term(term), index: LogIndex(index) };
        let of_terms = entries.chunk_by(|a, b| a.term == b.term).filter_map(<[_]>::last);
        setup.compactable = LogIndex(base.index);
        let older = self.older.iter().filter(|(index, _)| *index < base.index);
        setup.evicted = older
            .map(|&(index, term)| id(term, index))
            .chain([id(base.term, base.index)])
            .collect();
        setup.evicted.extend(of_terms.map(|last| id(last.term, last.index)));
        Ok(())
    }
}

/// Returns the index of the last conf change that another has followed; 0 if there is none. It is committed, because a leader proposes a
/// change only after the one before. A crash can keep the entries and lose that commit index. The member would then campaign with a
/// configuration that is two changes old, whose majority need not overlap the cluster's.
///
/// The changes of a bootstrap and of `--force-new-cluster` have no ID. Those are written together, and prove nothing.
fn commit_of_conf_changes(entries: &[raftpb::Entry]) -> u64 {
    let mut changes =
        entries.iter().rev().filter(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange);
    let is_proposed = |entry: &&raftpb::Entry| {
        let change = raftpb::ConfChange::decode(entry.data.clone().unwrap_or_default());
        change.is_ok_and(|change| change.id != 0)
    };
    changes.find(is_proposed).and_then(|_| changes.next()).map_or(0, |entry| entry.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conf_change_is_committed_if_a_proposed_one_follows() {
        // The ID of each conf change; `None` is another entry.
        for (ids, expected) in [
            (&[None, Some(7)][..], 0),
            (&[Some(7), None, Some(8), None], 1),
            (&[Some(0), Some(7), Some(8)], 2),
            (&[Some(0), Some(0), None], 0),
            (&[Some(7), Some(8), Some(0), Some(0)], 1),
        ] {
            let entry = |(index, id): (u64, &Option<u64>)| {
                let change = id.map(|id| raftpb::ConfChange { id, ..Default::default() });
                let data = change.map(|change| change.encode_to_vec().into());
                raftpb::Entry { index, r#type: id.is_some().into(), data, term: 1 }
            };
            let entries: Vec<_> = (1..).zip(ids).map(entry).collect();
            assert_eq!(commit_of_conf_changes(&entries), expected, "{ids:?}");
        }
    }
}
