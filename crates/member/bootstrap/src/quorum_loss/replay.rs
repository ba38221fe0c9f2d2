//! Applies the planned entries to a database with the member's own state machine, and lists the uncertain writes among them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backend::schema::members;
use bytes::Bytes;
use machine::{
    Applied, Committed, DecodedRequest, EntrySubject, Machine, Member, Payload, Quota, Version,
};
use proto::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use proto::raftpb;
use v2store::Store;
use vfs::Dir;
use wal::{RecordContent, Records};

use super::history::Step;
use super::v2::store_at;
use super::wal_scan::Mark;
use super::{RecoverError, Survey};

/// Pending writes are committed at this size, so that a long replay needs little memory.
const COMMIT_BYTES: u64 = 64 << 20;

/// A request that changed something, and is not known to be committed.
#[derive(Debug, Clone)]
pub struct UncertainWrite {
    /// Index of its entry.
    pub index: u64,
    /// Its changes.
    pub changes: Vec<Change>,
}

/// A change that a request made. Values of keys are left out.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// This key was written.
    Put(Bytes),
    /// This key was deleted.
    Delete(Bytes),
    /// A request about leases, users, roles or compaction. It may contain a password.
    Other(Box<InternalRaftRequest>),
}

/// The state after the replay.
pub(super) struct Replayed {
    pub(super) last_index: u64,
    pub(super) revision: i64,
    pub(super) committed_revision: i64,
    pub(super) version: Version,
    pub(super) members: Vec<Member>,
    pub(super) alarms: Vec<AlarmMember>,
    pub(super) uncertain: Vec<UncertainWrite>,
    /// The voters after the last committed entry, and after each later conf change. Any of these sets may have committed more.
    pub(super) voter_sets: Vec<BTreeSet<u64>>,
    /// The v2 store, if the cluster has used the v2 API and the sources are enough to rebuild it.
    pub(super) v2: Option<Store>,
}

/// Replays the plan on the database in `snap`, which is a copy or an overlay. Commits it only if `is_durable`.
///
/// Writes after the commit index are listed as uncertain. They stay in the database unless `committed_only` is set.
///
/// Example: the plan has the puts 11 to 14, and is committed up to 12. The result ends at 14, or at 12 with `committed_only`. Both
/// list 13 and 14. If the WAL is that of the only voter, all four are committed.
pub(super) fn run(
    survey: &Survey,
    snap: &Arc<dyn Dir>,
    committed_only: bool,
    is_durable: bool,
) -> Result<Replayed, RecoverError> {
    let mut machine = open(survey, snap)?;
    let start = survey.base().map(|base| base.applied).unwrap_or_default();
    let mut v2 = match machine.v2() {
        Some(_) => store_at(survey, start)?,
        // Old files can have v2 data from before the upgrade to 3.6.
        None => None,
    };
    let mut commit = survey.plan.commit;
    let mut committed_revision = machine.revision();
    let mut uncertain = Vec::new();
    let mut voter_sets = vec![voters(&machine)];
    // With `committed_only`, later entries are still applied to list their changes, but never committed.
    let mut finished = None;
    for step in &survey.plan.steps {
        let writer_id = survey.sources[step.source].wal.member_id();
        read_entries(survey, step, |entry| {
            let index = entry.index;
            // The only voter commits an entry by writing it.
            if index == commit + 1 && voters(&machine).into_iter().map(Some).eq([writer_id]) {
                commit = index;
            }
            if index > commit && committed_only && finished.is_none() {
                finished = Some(finish(&mut machine, is_durable)?);
            }
            if let Some(store) = &mut v2
                && finished.is_none()
            {
                machine::replay_on_v2(store, Committed::from_entry(entry.clone())?)?;
            }
            let entry = without_v2_request(entry)?;
            let applied = machine.apply_metered(&entry, Duration::ZERO, &|_, _| false)?;
            check_revision(survey, index, machine.revision())?;
            if matches!(entry.payload, Payload::ConfChange(_)) {
                if index <= commit {
                    voter_sets.clear();
                }
                voter_sets.push(voters(&machine));
            }
            if index <= commit {
                committed_revision = machine.revision();
            } else {
                let changes = changes(&entry, &applied)?;
                if !changes.is_empty() {
                    uncertain.push(UncertainWrite { index, changes });
                }
            }
            if is_durable && finished.is_none() && machine.writer().pending_bytes() > COMMIT_BYTES {
                commit_database(&mut machine)?;
            }
            Ok(())
        })?;
    }
    let state = match finished {
        Some(state) => state,
        None => finish(&mut machine, is_durable)?,
    };
    Ok(Replayed { committed_revision, uncertain, voter_sets, v2, ..state })
}

/// Compares the replay with the damaged databases that end at this entry. Their members may have served.
fn check_revision(survey: &Survey, index: u64, revision: i64) -> Result<(), RecoverError> {
    for one in &survey.sources {
        if let Some((applied, stored)) = one.databases.damaged_end
            && applied == index
            && stored != revision
        {
            return Err(RecoverError::Diverged { path: one.source.path.clone(), stored, revision });
        }
    }
    Ok(())
}

/// Opens the state machine at the database's last entry, as the newest version that the database or the entries need.
fn open(survey: &Survey, snap: &Arc<dyn Dir>) -> Result<Machine, RecoverError> {
    let start = survey.base().map(|base| base.applied).unwrap_or_default();
    let set_later = survey.plan.steps.iter().flat_map(|step| {
        let versions = survey.sources[step.source].wal.versions.iter();
        versions.filter(|(index, _)| step.entries.contains(index)).map(|(_, version)| *version)
    });
    let version = match set_later.chain(survey.base().and_then(|base| base.version)).max() {
        Some(cluster) => Version::emulated_for(cluster.of_cluster())
            .ok_or(crate::Error::UnknownVersion { cluster })?,
        None => Version::EMULATED[0],
    };
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let mut rows = survey.base().map(|base| base.loader.take()).unwrap_or_default();
    let (writer, _) = backend::open_keeping_leftovers(snap, &options, &mut rows)?;
    writer.view().refuse_damage()?;
    let mut conf_state = raftpb::ConfState::default();
    let recorded = backend::schema::meta::conf_state(&writer.view())?.unwrap_or_default();
    for member in members::all(&writer.view())? {
        // etcd before 3.5.22 did not record a promotion in the member's row.
        match member.is_learner && !recorded.voters.contains(&member.id) {
            true => conf_state.learners.push(member.id),
            false => conf_state.voters.push(member.id),
        }
    }
    conf_state.voters.sort_unstable();
    conf_state.learners.sort_unstable();
    let metadata = raftpb::SnapshotMetadata { conf_state, index: start.index, term: start.term };
    let options = machine::Options {
        quota: Quota::from_flag(-1),
        learners_max: usize::MAX,
        ..machine::Options::new(0, version)
    };
    // The new member resumes a compaction that is scheduled.
    let (machine, _) =
        Machine::open_with(options, writer, &raftpb::Snapshot { data: None, metadata }, rows)?;
    Ok(machine)
}

/// Reads the entries of a step again, and checks that they are those that were examined.
pub(super) fn read_entries(
    survey: &Survey,
    step: &Step,
    mut take: impl FnMut(raftpb::Entry) -> Result<(), RecoverError>,
) -> Result<(), RecoverError> {
    let examined = &survey.sources[step.source];
    let (dirs, run) = (&examined.source.dirs, &examined.wal.runs[step.run]);
    let mut index = *step.entries.start();
    for record in Records::open(&dirs.wal_parent, &dirs.wal_name, run.opened_at)? {
        let RecordContent::Entry(entry) = record? else { continue };
        if entry.index == index && run.mark(index) == Some(Mark::new(&entry)) {
            take(entry)?;
            if index == *step.entries.end() {
                return Ok(());
            }
            index += 1;
        }
    }
    Err(RecoverError::Changed { path: examined.source.path.clone(), index })
}

/// Replaces a request of the v2 API by an empty entry. It writes no row, and a state machine of 3.6 would refuse it.
fn without_v2_request(entry: raftpb::Entry) -> Result<Committed, machine::Fatal> {
    let is_key_change = !crate::needs_data(&entry);
    let entry = Committed::from_entry(entry)?;
    Ok(match !is_key_change && machine::entry_subject(entry.clone())? == EntrySubject::V2 {
        true => Committed { payload: Payload::Empty, ..entry },
        false => entry,
    })
}

/// Returns the changes that an entry made. Reads, refused requests and the members' own bookkeeping are left out.
fn changes(entry: &Committed, applied: &Applied) -> Result<Vec<Change>, machine::Fatal> {
    // The events show the changes of the first three.
    const UNLISTED: &[&str] = &[
        "Put",
        "DeleteRange",
        "Txn",
        "Alarm",
        "ClusterVersionSet",
        "Range",
        "Authenticate",
        "AuthStatus",
        "AuthUserGet",
        "AuthUserList",
        "AuthRoleGet",
        "AuthRoleList",
        "LeaseCheckpoint",
        "ClusterMemberAttrSet",
    ];
    let mut changes = Vec::new();
    if let Payload::Raw(bytes) = &entry.payload
        && matches!(applied.outcome, Some(Ok(_)))
        && applied.op.is_some_and(|op| !UNLISTED.contains(&op))
        && let DecodedRequest::Request(request) =
            machine::decode_request(entry.index, bytes.clone())?
    {
        changes.push(Change::Other(request));
    }
    for event in applied.events.iter().flat_map(|batch| &batch.events) {
        // A copy does not keep the value in memory.
        let key = Bytes::copy_from_slice(&event.key);
        changes.push(match event.kind {
            mvcc::EventKind::Put { .. } => Change::Put(key),
            mvcc::EventKind::Delete => Change::Delete(key),
        });
    }
    Ok(changes)
}

fn voters(machine: &Machine) -> BTreeSet<u64> {
    machine.conf_state().voters.iter().copied().collect()
}

/// Ends the part of the replay that is kept, and describes its state.
fn finish(machine: &mut Machine, is_durable: bool) -> Result<Replayed, RecoverError> {
    if is_durable {
        commit_database(machine)?;
        // The storage version depends on rows that only a commit writes.
        machine.migrate_storage(false)?;
        commit_database(machine)?;
    }
    Ok(Replayed {
        last_index: machine.applied(),
        revision: machine.revision(),
        committed_revision: machine.revision(),
        version: machine.version(),
        members: machine.membership().members().cloned().collect(),
        alarms: machine.alarms().list(AlarmType::None.into()),
        uncertain: Vec::new(),
        voter_sets: Vec::new(),
        v2: None,
    })
}

fn commit_database(machine: &mut Machine) -> Result<(), backend::Error> {
    let job = machine.writer().take_commit();
    job.expect("each earlier job of this writer has succeeded").run().map(drop)
}
