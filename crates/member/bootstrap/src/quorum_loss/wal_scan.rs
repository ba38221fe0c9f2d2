//! Reads a WAL that may be damaged, and keeps the term and a digest of each entry.
//!
//! A WAL is a list of [`Run`]s. A new run begins after a snapshot from the leader, which replaces the log, and in the segment after
//! a damaged one. The rest of a damaged segment is not used: its checksums are chained.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;

use machine::membership::document;
use machine::{Committed, DecodedRequest, EntrySubject, Payload, Version};
use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::raftpb::{self, EntryType};
use wal::{RecordContent, Records};

use super::{Position, RecoverError, Source};
use crate::Dirs;

/// Highest accepted index. No cluster reaches it, and calculations with lower ones cannot overflow.
pub(super) const INDEX_MAX: u64 = u64::MAX / 2;

/// The term in which each member writes the first entries by itself. No leader has it.
pub(super) const BOOTSTRAP_TERM: u64 = 1;

/// Enough of an entry to compare it with that of another WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) term: u64,
    digest: u64,
}

impl Mark {
    pub(super) fn new(entry: &raftpb::Entry) -> Self {
        let mut hasher = DefaultHasher::new();
        // The encoding of bootstrap entries depends on the member's version.
        if entry.term != BOOTSTRAP_TERM {
            (entry.r#type, entry.data.as_deref().unwrap_or_default()).hash(&mut hasher);
        }
        Self { term: entry.term, digest: hasher.finish() }
    }
}

/// Consecutive entries of a WAL.
#[derive(Debug)]
pub(super) struct Run {
    /// Index of the entry before the first one.
    pub(super) after: u64,
    /// Term of that entry, if the run begins at a snapshot.
    after_term: Option<u64>,
    marks: Vec<Mark>,
    /// The member knew that the entries up to this index are committed.
    pub(super) commit: u64,
    /// The index with which [`Records::open`] finds these entries.
    pub(super) opened_at: u64,
}

impl Run {
    pub(super) fn last_index(&self) -> u64 {
        self.after + self.marks.len() as u64
    }

    pub(super) fn mark(&self, index: u64) -> Option<Mark> {
        self.marks.get(usize::try_from(index.checked_sub(self.after + 1)?).ok()?).copied()
    }

    pub(super) fn position(&self, index: u64) -> Option<Position> {
        let term = match index == self.after {
            true => self.after_term?,
            false => self.mark(index)?.term,
        };
        Some(Position { term, index })
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = Position> {
        let indexes = self.after + 1..;
        indexes.zip(&self.marks).map(|(index, mark)| Position { term: mark.term, index })
    }
}

/// The readable content of a WAL.
#[derive(Debug, Default)]
pub(super) struct WalScan {
    pub(super) exists: bool,
    pub(super) metadata: Option<Metadata>,
    pub(super) runs: Vec<Run>,
    /// The highest commit index.
    pub(super) commit: u64,
    /// The recorded raft snapshots. Each is at a committed entry.
    pub(super) snapshots: Vec<Position>,
    /// Ids of all members that the WAL names.
    pub(super) ids: BTreeSet<u64>,
    /// Cluster versions that entries set, with their indexes.
    pub(super) versions: Vec<(u64, Version)>,
    /// Whether the cluster began with a restore, so that its first keys are in no entry.
    pub(super) is_restored: bool,
    pub(super) has_v2_content: bool,
    /// Empty if the WAL has every entry that its member has acknowledged.
    pub(super) problems: Vec<String>,
}

/// The state of one read, which ends at the first damage.
#[derive(Default)]
struct Pass {
    opened_at: u64,
    run: Option<Run>,
    hard_state: raftpb::HardState,
    /// The last snapshot record. If it came from the leader, the next commit index or entry shows that it was installed.
    snapshot: Option<Position>,
}

impl WalScan {
    pub(super) fn read(source: &Source) -> Result<Self, RecoverError> {
        let Dirs { snap, wal_parent, wal_name } = &source.dirs;
        let path = wal_parent.path().join(wal_name);
        let mut scan = Self::default();
        let segments = match list_segments(&source.dirs) {
            Ok(segments) => segments,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => {
                scan.add_error(&wal::Error::io(path.display(), "list")(source))?;
                Vec::new()
            }
        };
        scan.exists = !segments.is_empty() || !scan.problems.is_empty();
        if !scan.exists {
            scan.problems.push(format!(
                "there is no WAL in {}; if the member ran with --wal-dir, add --source-wal-dir {}=WAL_DIRECTORY",
                path.display(),
                source.path.display()
            ));
        }
        let mut next = 0;
        while let Some((_, index)) = segments.get(next) {
            let mut pass = Pass { opened_at: *index, ..Pass::default() };
            let read = scan.read_pass(&source.dirs, &mut pass);
            scan.runs.extend(pass.run);
            let Err(error) = read else { break };
            scan.add_error(&error)?;
            let damaged = segments.iter().position(|(name, _)| error.path().ends_with(name));
            next = damaged.unwrap_or(next).max(next) + 1;
        }
        if scan.problems.is_empty() && scan.metadata.is_none() {
            scan.problems.push(format!("the WAL in {} is damaged: it is empty", path.display()));
        }
        if scan.problems.is_empty() {
            match wal::lost::index(wal_parent, wal_name) {
                Ok(index) if index > scan.last().map_or(scan.commit, |last| last.index) => {
                    scan.problems.push(format!(
                        "the WAL is outdated: it lacks the acknowledged entry {index}"
                    ));
                }
                Ok(_) => {}
                Err(error) => scan.add_error(&error)?,
            }
        }
        // A recovery can do without the `.snap` files, so damaged ones are skipped.
        for name in wal::snap::names(snap).unwrap_or_default() {
            let Ok(snapshot) = wal::snap::load(snap, &name) else { continue };
            scan.is_restored |= snapshot.metadata.term == BOOTSTRAP_TERM;
            scan.has_v2_content |=
                snapshot.data.is_some_and(|data| document::has_v2_content(&data).unwrap_or(false));
        }
        Ok(scan)
    }

    pub(super) fn member_id(&self) -> Option<u64> {
        self.metadata.as_ref().map(|metadata| metadata.node_id)
    }

    pub(super) fn last(&self) -> Option<Position> {
        self.runs.last().and_then(|run| run.position(run.last_index()))
    }

    /// Reports a WAL that ends before the last entry of its database. A database from the leader may be ahead of a sound WAL for a
    /// moment, but that cannot be told from a loss.
    pub(super) fn check_reaches(&mut self, applied: u64) {
        let last = self.last().map_or(self.commit, |last| last.index);
        let is_reached =
            last >= applied || self.snapshots.iter().any(|snapshot| snapshot.index >= applied);
        if is_reached || !self.problems.is_empty() {
            return;
        }
        let has_received = self.runs.last().is_some_and(|run| run.after_term.is_some())
            || self.snapshots.iter().any(|snapshot| snapshot.index > last);
        let doubt =
            if has_received { ", unless the member had just received a snapshot" } else { "" };
        self.problems.push(format!(
            "the WAL is damaged{doubt}: it ends at entry {last}, and the database has applied entry {applied}"
        ));
    }

    fn add_error(&mut self, error: &wal::Error) -> Result<(), RecoverError> {
        if let wal::Error::Io { file, source, .. } = error
            && source.kind() == io::ErrorKind::PermissionDenied
        {
            return Err(RecoverError::Denied { path: file.into() });
        }
        let state = if error.is_damage() { "is damaged" } else { "cannot be read" };
        let problem = format!("the WAL {state}: {error}");
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
        Ok(())
    }

    fn read_pass(&mut self, dirs: &Dirs, pass: &mut Pass) -> Result<(), wal::Error> {
        let records = Records::open(&dirs.wal_parent, &dirs.wal_name, pass.opened_at)?;
        let summary = records.summary().clone();
        if let Ok(metadata) = Metadata::decode(summary.metadata)
            && metadata.node_id != 0
        {
            self.ids.insert(metadata.node_id);
            self.metadata = Some(metadata);
        }
        for record in records {
            if let Err(what) = self.take(record?, pass) {
                self.problems.push(format!("the WAL is damaged: {what}"));
                return Ok(());
            }
        }
        if let Some(wal::Repair { file, offset, .. }) = summary.torn {
            self.problems.push(format!(
                "the WAL ends with an incomplete record ({file}, offset {offset}): harmless after a power failure, but a disk \
                 that lost data looks the same"
            ));
        }
        Ok(())
    }

    /// Adds a record. Its checksum does not cover its type, so this refuses content that raft cannot have written.
    fn take(&mut self, record: RecordContent, pass: &mut Pass) -> Result<(), String> {
        match record {
            RecordContent::Snapshot(snapshot) if snapshot.index > INDEX_MAX => {
                return Err(format!("a snapshot has index {}", snapshot.index));
            }
            RecordContent::Snapshot(snapshot) if snapshot.index == 0 => {}
            RecordContent::Snapshot(snapshot) => {
                let position = Position { term: snapshot.term, index: snapshot.index };
                let conf_state = snapshot.conf_state.unwrap_or_default();
                self.ids.extend(conf_state.voters.into_iter().chain(conf_state.learners));
                self.is_restored |= position.term == BOOTSTRAP_TERM;
                self.snapshots.push(position);
                pass.snapshot = Some(position);
            }
            RecordContent::HardState(state) => {
                if state.term < pass.hard_state.term || state.commit > INDEX_MAX {
                    return Err(format!("an invalid hard state follows entry {}", self.commit));
                }
                if pass.snapshot.is_some_and(|snapshot| snapshot.index <= state.commit) {
                    self.install_snapshot(pass);
                }
                if let Some(run) = pass.run.as_mut().filter(|run| state.commit <= run.last_index())
                {
                    run.commit = run.commit.max(state.commit);
                }
                self.commit = self.commit.max(state.commit);
                pass.hard_state = state;
            }
            RecordContent::Entry(entry) => self.take_entry(entry, pass)?,
        }
        Ok(())
    }

    fn take_entry(&mut self, entry: raftpb::Entry, pass: &mut Pass) -> Result<(), String> {
        let raftpb::Entry { index, term, .. } = entry;
        let kinds = [EntryType::EntryNormal, EntryType::EntryConfChange].map(i32::from);
        if !(1..=INDEX_MAX).contains(&index) || term == 0 || !kinds.contains(&entry.r#type) {
            return Err(format!("entry {index} is invalid"));
        }
        let after = index - 1;
        if pass.snapshot.is_some_and(|snapshot| snapshot.index == after) {
            self.install_snapshot(pass);
        }
        self.runs.extend(pass.run.take_if(|run| run.last_index() != after));
        let (commit, opened_at) = (pass.hard_state.commit.min(after), pass.opened_at);
        let run = pass.run.get_or_insert(Run {
            after,
            after_term: None,
            marks: Vec::new(),
            commit,
            opened_at,
        });
        if run.position(after).is_some_and(|before| before.term > term) {
            return Err(format!("entry {index} has a lower term than the entry before it"));
        }
        run.marks.push(Mark::new(&entry));
        if crate::needs_data(&entry) {
            self.note_cluster_change(entry);
        }
        Ok(())
    }

    /// Begins a new run at the last snapshot record, unless the member took that snapshot of its own log.
    fn install_snapshot(&mut self, pass: &mut Pass) {
        let Some(snapshot) = pass.snapshot.take() else { return };
        let Position { index, term } = snapshot;
        let is_own = |run: &Run| index <= run.after || run.position(index) == Some(snapshot);
        if !pass.run.as_ref().is_some_and(is_own) {
            self.runs.extend(pass.run.replace(Run {
                after: index,
                after_term: Some(term),
                marks: Vec::new(),
                commit: index,
                opened_at: pass.opened_at,
            }));
        }
    }

    /// Notes members, cluster versions and v2 requests. The replay reports an entry that cannot be decoded, if it needs it.
    fn note_cluster_change(&mut self, entry: raftpb::Entry) {
        let Ok(entry) = Committed::from_entry(entry) else { return };
        if let Payload::ConfChange(change) = &entry.payload {
            self.ids.insert(change.node_id);
        } else if let Payload::Raw(bytes) = &entry.payload
            && let Ok(DecodedRequest::Request(request)) =
                machine::decode_request(entry.index, bytes.clone())
            && let Some(Op::ClusterVersionSet(request)) = request.request
        {
            self.versions.extend(Version::parse(&request.ver).map(|set| (entry.index, set)));
        } else {
            self.has_v2_content |= matches!(machine::entry_subject(entry), Ok(EntrySubject::V2));
        }
    }
}

/// Returns the name of each segment, `SEQ-INDEX.wal`, with its index. The oldest comes first.
fn list_segments(dirs: &Dirs) -> io::Result<Vec<(String, u64)>> {
    let entries = dirs.wal_parent.subdir(&dirs.wal_name)?.list()?;
    let segments = entries.into_iter().filter_map(|entry| {
        let (_, index) = entry.name.strip_suffix(".wal")?.split_once('-')?;
        let index = u64::from_str_radix(index, 16).ok()?;
        Some((entry.name, index))
    });
    Ok(segments.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_error_is_reported_as_damage_only_if_data_is_lost() {
        const EIO: i32 = 5;
        for (source, start) in [
            (io::Error::from_raw_os_error(EIO), "the WAL is damaged: "),
            (io::ErrorKind::TimedOut.into(), "the WAL cannot be read: "),
        ] {
            let mut scan = WalScan::default();
            scan.add_error(&wal::Error::read("0.wal", "read record")(source)).unwrap();
            assert!(scan.problems[0].starts_with(start), "{:?}", scan.problems);
        }
    }
}
