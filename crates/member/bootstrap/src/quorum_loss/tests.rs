use std::time::Duration;

use bytes::Bytes;
use machine::Committed;
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{InternalRaftRequest, Metadata, PutRequest};
use proto::{mvccpb, raftpb, walpb};
use vfs::sim::{Fault, FaultKind, KeepAll, LoseAll, Replayer, SimDisk};
use wal::{Batch, Wal};

use super::*;
use crate::testing::{self, dirs, founding, run_until_leader};
use crate::{Error, check_restore_finished};

const BUMP: i64 = 1000;

/// An entry that puts the key `INDEX`. Its value has the term, and can be found in a file.
fn put(term: u64, index: u64) -> raftpb::Entry {
    put_value(term, index, &value(term, index))
}

fn value(term: u64, index: u64) -> String {
    format!("<value {index} of term {term}>")
}

fn put_value(term: u64, index: u64, value: &str) -> raftpb::Entry {
    let (key, value) = (index.to_string().into(), value.to_owned().into());
    let put = Op::Put(PutRequest { key, value, ..PutRequest::default() });
    let request = InternalRaftRequest { request: Some(put), ..InternalRaftRequest::default() };
    raftpb::Entry { term, index, data: Some(request.encode_to_vec().into()), r#type: 0 }
}

/// The three bootstrap entries, and then puts in each term up to its last index.
fn log(terms: &[(u64, u64)]) -> Vec<raftpb::Entry> {
    let mut entries = founding().entries();
    for &(term, last) in terms {
        entries.extend((entries.len() as u64 + 1..=last).map(|index| put(term, index)));
    }
    entries
}

/// A member of the old cluster.
struct Old {
    name: &'static str,
    disk: SimDisk,
}

impl Old {
    /// A member with this log and commit index, whose database ends at `applied`.
    fn new(name: &'static str, entries: &[raftpb::Entry], commit: u64, applied: usize) -> Self {
        let old = Self::with_database(name, &entries[..applied]);
        append(&mut old.create_wal(), entries, commit);
        old
    }

    /// A member without a WAL.
    fn with_database(name: &'static str, entries: &[raftpb::Entry]) -> Self {
        let (disk, options) = (SimDisk::new(), testing::options(false));
        let (writer, _) = backend::open(&dirs(&disk).snap, &options.backend).unwrap();
        let (mut machine, _) =
            machine::Machine::open(options.machine, writer, &raftpb::Snapshot::default()).unwrap();
        for entry in entries {
            machine.apply(&Committed::from_entry(entry.clone()).unwrap(), Duration::ZERO).unwrap();
        }
        machine.writer().take_commit().unwrap().run().unwrap();
        Self { name, disk }
    }

    fn create_wal(&self) -> Wal {
        let node_id = founding().member(self.name).map_or(9, |member| member.id);
        self.create_wal_of(&Metadata { node_id, cluster_id: founding().cluster_id.0 })
    }

    fn create_wal_of(&self, metadata: &Metadata) -> Wal {
        let options = testing::options(false).wal;
        Wal::create(&self.disk.dir(), "wal", metadata.encode_to_vec().into(), &options).unwrap()
    }

    fn source(&self) -> Source {
        Source { path: self.name.into(), dirs: dirs(&self.disk), is_quarantined: false }
    }

    fn fork(&self) -> Self {
        Self { name: self.name, disk: self.disk.fork() }
    }

    /// Flips a bit of this text, in the first file of the directory that has it.
    fn flip(&self, dir_name: &str, text: &str) {
        let dir = self.disk.dir().subdir(dir_name).unwrap();
        for name in dir.list().unwrap().into_iter().map(|entry| entry.name) {
            let file = dir.open(&name, OpenMode::ReadWrite).unwrap();
            let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
            file.read_at(&mut bytes, 0).unwrap();
            if let Some(at) = bytes.windows(text.len()).position(|found| found == text.as_bytes()) {
                return file.write_at(&[bytes[at] ^ 1], at as u64).unwrap();
            }
        }
        panic!("{dir_name} does not have {text}");
    }

    /// Overwrites all pages but the two meta pages.
    fn damage_database(&self) {
        let file = dirs(&self.disk).snap.open("db", OpenMode::ReadWrite).unwrap();
        let rest = usize::try_from(file.len_bytes().unwrap()).unwrap() - 8192;
        file.write_at(&vec![0xab; rest], 8192).unwrap();
    }
}

fn append(wal: &mut Wal, entries: &[raftpb::Entry], commit: u64) {
    let hard_state = raftpb::HardState { term: entries.last().unwrap().term, vote: 0, commit };
    wal.append(&Batch { entries, hard_state: Some(hard_state) }).unwrap();
}

fn options() -> RecoverOptions {
    RecoverOptions {
        committed_only: false,
        name: Some("a".to_owned()),
        peer_urls: None,
        cluster_token: "recovered".to_owned(),
        revision_bump: BUMP,
        wal: testing::options(false).wal,
    }
}

fn survey(members: &[&Old]) -> Result<Survey, RecoverError> {
    examine(members.iter().map(|old| old.source()).collect())
}

fn refusal(members: &[&Old]) -> String {
    survey(members).map(drop).unwrap_err().to_string()
}

fn target(disk: &SimDisk) -> RestoreTarget {
    RestoreTarget { data: disk.dir(), wal_parent: None, wal_name: "wal".to_owned() }
}

/// Starts the new member as the server does.
fn start(disk: &SimDisk) -> Result<crate::Member, Error> {
    check_restore_finished(&disk.dir())?;
    let member = disk.dir().subdir("member").unwrap();
    let snap = member.subdir("snap").unwrap();
    let dirs = Dirs { snap, wal_parent: member, wal_name: "wal".to_owned() };
    crate::open(dirs, &testing::options(false))
}

/// The values that a member has, in the order of their revisions.
fn values(member: &mut crate::Member) -> Vec<String> {
    let view = member.machine.writer().view();
    let rows = view.rows(..).unwrap().map(|row| row.unwrap().1.to_bytes());
    let values = rows.map(|row| mvccpb::KeyValue::decode(row).unwrap().value);
    let values = values.filter(|value| !value.is_empty());
    values.map(|value| String::from_utf8(value.to_vec()).unwrap()).collect()
}

/// The values that the puts of this log write.
fn values_of(entries: &[raftpb::Entry]) -> Vec<String> {
    entries[3..].iter().map(|entry| value(entry.term, entry.index)).collect()
}

/// Recovers, and returns the report and the values of the new member. Also checks what holds for every recovery.
#[track_caller]
fn recover_with(members: &[&Old], options: &RecoverOptions) -> (Recovery, Vec<String>) {
    let sources = members.iter().map(|old| old.source()).collect();
    members.iter().for_each(|old| old.disk.record());
    let survey = examine(sources).unwrap();
    let disk = SimDisk::new();
    let dry_run = survey.dry_run(options).unwrap();
    let recovery = survey.write(&target(&disk), options, |_, _| None).unwrap();
    assert_eq!(format!("{dry_run:?}"), format!("{recovery:?}"));
    for old in members {
        assert!(old.disk.take_journal().ops().is_empty(), "{} was changed", old.name);
    }
    disk.crash(&mut LoseAll);
    let mut member = run_until_leader(start(&disk).unwrap());
    assert_ne!(member.cluster_id.0, founding().cluster_id.0);
    assert_eq!(testing::ids(&member), [member.member_id.0]);
    assert_eq!(member.machine.revision(), recovery.revision + BUMP);
    let values = values(&mut member);
    (recovery, values)
}

#[track_caller]
fn recover(members: &[&Old]) -> (Recovery, Vec<String>) {
    recover_with(members, &options())
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Intact,
    Lost,
    WalDamaged,
    DatabaseDamaged,
}

#[test]
fn every_combination_of_lost_and_damaged_members_recovers_all_that_is_left() {
    const STATES: [State; 4] =
        [State::Intact, State::Lost, State::WalDamaged, State::DatabaseDamaged];
    // Two members have entry 38, so the leader may have acknowledged it.
    const ACKNOWLEDGED: usize = 38;
    let entries = log(&[(2, 18), (3, 40)]);
    // Name, last entry, commit index, last entry in the database, and the entry that damage hits.
    let shapes = [("a", 40, 36, 20, 15), ("b", 38, 30, 34, 36), ("c", 25, 25, 10, 22)];
    let intact = shapes
        .map(|(name, last, commit, applied, _)| Old::new(name, &entries[..last], commit, applied));
    for number in 0..64 {
        let states = [number % 4, number / 4 % 4, number / 16].map(|state: usize| STATES[state]);
        let (mut members, mut readable, mut complete_wals) = (Vec::new(), 0, 0);
        for ((old, state), (_, last, _, applied, hit)) in intact.iter().zip(states).zip(shapes) {
            let old = old.fork();
            match state {
                State::Lost => continue,
                State::Intact => {}
                State::WalDamaged => old.flip("wal", &value(entries[hit - 1].term, hit as u64)),
                State::DatabaseDamaged => old.damage_database(),
            }
            let is_cut = state == State::WalDamaged;
            readable = readable.max(if is_cut { applied.max(hit - 1) } else { last });
            complete_wals += usize::from(!is_cut);
            members.push(old);
        }
        let members: Vec<&Old> = members.iter().collect();
        if members.is_empty() {
            assert!(refusal(&members).starts_with("no database is usable"));
            continue;
        }
        let (recovery, values) = recover(&members);
        assert_eq!(values, values_of(&entries[..readable]), "{states:?}");
        assert_eq!(recovery.loss == Loss::None, complete_wals >= 2, "{states:?}");
        assert!(recovery.loss != Loss::None || readable >= ACKNOWLEDGED, "{states:?}");
        assert_eq!(recovery.unread_voters.len(), 3 - complete_wals, "{states:?}");
        let contents = survey(&members).unwrap().contents();
        let is_reported = contents.iter().map(|content| !content.problems.is_empty());
        let left = states.iter().filter(|state| **state != State::Lost);
        assert!(is_reported.eq(left.map(|state| *state != State::Intact)), "{states:?}");
    }
}

#[test]
fn acknowledged_write_that_force_new_cluster_loses_is_kept_and_listed() {
    // The leader and this follower have entry 10, so it was acknowledged. The new commit index did not arrive any more.
    let entries = log(&[(2, 10)]);
    let follower = Old::new("b", &entries, 9, 6);
    let forced = crate::open(dirs(&follower.fork().disk), &testing::options(true)).unwrap();
    assert_eq!(values(&mut run_until_leader(forced)), values_of(&entries[..9]));

    for (committed_only, kept) in [(false, 10), (true, 9)] {
        let options = RecoverOptions { committed_only, ..options() };
        let (recovery, values) = recover_with(&[&follower], &options);
        assert_eq!(values, values_of(&entries[..kept]));
        let [UncertainWrite { index: 10, changes }] = &recovery.uncertain[..] else {
            panic!("{recovery:?}")
        };
        assert_eq!(changes, &[Change::Put(Bytes::from("10"))]);
        assert_eq!(recovery.entries, [(0, 7..=kept as u64)]);
        assert_eq!(recovery.loss, Loss::Possible);
    }
}

#[test]
fn entries_of_the_only_voter_are_committed_and_a_learner_proves_nothing() {
    let mut entries = vec![founding().entries().remove(0)];
    let voter = founding().members[0].id;
    let member = Member {
        id: 9,
        is_learner: true,
        peer_urls: vec!["http://l:1".into()],
        ..Member::default()
    };
    let change = raftpb::ConfChange {
        r#type: raftpb::ConfChangeType::ConfChangeAddLearnerNode.into(),
        node_id: 9,
        context: Some(machine::ConfChangeContext { member, is_promote: false }.encode().into()),
        id: 0,
    };
    let data = Some(change.encode_to_vec().into());
    entries.push(raftpb::Entry { r#type: 1, term: 2, index: 2, data });
    entries.extend((3..=8).map(|index| put(2, index)));
    let leader = Old::with_database("leader", &entries[..1]);
    let metadata = Metadata { node_id: voter, cluster_id: founding().cluster_id.0 };
    append(&mut leader.create_wal_of(&metadata), &entries, 5);
    let learner = Old::new("learner", &entries[..7], 7, 4);

    let options = RecoverOptions { committed_only: true, name: None, ..options() };
    let (recovery, values) = recover_with(&[&leader], &options);
    assert_eq!((values.len(), recovery.uncertain.len(), recovery.loss), (6, 0, Loss::None));

    // The learner has not published a name.
    let unnamed = survey(&[&learner]).unwrap();
    assert!(unnamed.dry_run(&options).unwrap().founding.is_none());
    let disk = SimDisk::new();
    let error = unnamed.write(&target(&disk), &options, |_, _| None).unwrap_err();
    assert!(matches!(error, RecoverError::MemberUnknown { .. }), "{error}");
    assert_eq!(disk.dir().list().unwrap(), []);
    let peer_urls = Some(vec!["http://l:1".to_owned()]);
    let options = RecoverOptions { name: Some("l".to_owned()), peer_urls, ..options };
    let (recovery, values) = recover_with(&[&learner], &options);
    assert_eq!((values.len(), recovery.loss), (5, Loss::Possible));
    assert_eq!(recovery.unread_voters, [voter]);
}

#[test]
fn longer_log_of_a_deposed_leader_loses() {
    let (old_log, new_log) = (log(&[(2, 20)]), log(&[(2, 10), (3, 12)]));
    let deposed = Old::new("a", &old_log, 10, 8);
    let database_only = Old::with_database("b", &new_log);
    for newer in [Old::new("b", &new_log, 10, 5), Old::new("b", &new_log, 11, 11), database_only] {
        assert_eq!(recover(&[&deposed, &newer]).1, values_of(&new_log));
        let survey = survey(&[&deposed, &newer]).unwrap();
        assert_eq!(survey.newest(), 1);
        let replaced = survey.contents().into_iter().map(|content| content.has_replaced_entries);
        assert!(replaced.eq([true, false]));
    }
}

#[test]
fn committed_entry_wins_over_a_higher_term_that_never_committed() {
    // Figure 8 of the raft paper: a leader of term 4 has committed entry 6 of term 2.
    let committed = log(&[(2, 6)]);
    let members = [Old::new("a", &log(&[(2, 5), (3, 7)]), 5, 4), Old::new("b", &committed, 6, 4)];
    assert_eq!(recover(&[&members[0], &members[1]]).1, values_of(&committed));
}

/// A member that had entries which were never committed, and then received a snapshot at entry 20 with a database.
fn follower_with_snapshot(entries: &[raftpb::Entry], stale_last: u64) -> Old {
    let old = Old::with_database("b", &entries[..20]);
    let mut wal = old.create_wal();
    append(&mut wal, &log(&[(2, stale_last)]), 8);
    let conf_state = Some(raftpb::ConfState::default());
    wal.save_snapshot(&walpb::Snapshot { index: 20, term: 3, conf_state }).unwrap();
    append(&mut wal, &entries[20..], 22);
    old
}

#[test]
fn replay_joins_wals_and_skips_entries_that_a_snapshot_replaced() {
    let entries = log(&[(2, 8), (3, 25)]);
    for stale_last in [12, 30] {
        let follower = follower_with_snapshot(&entries, stale_last);
        assert_eq!(recover(&[&follower]).1, values_of(&entries));

        let snap = dirs(&follower.disk).snap;
        snap.rename("db", &backend::snapshot_db_name(20)).unwrap();
        assert_eq!(recover(&[&follower]).1, values_of(&entries));

        snap.remove(&backend::snapshot_db_name(20)).unwrap();
        let (recovery, values) = recover(&[&Old::new("a", &entries[..22], 9, 6), &follower]);
        assert_eq!(values, values_of(&entries));
        assert_eq!(recovery.entries, [(0, 7..=20), (1, 21..=25)]);

        let (recovery, values) = recover(&[&Old::new("a", &entries[..15], 9, 6), &follower]);
        assert_eq!(values, values_of(&entries[..15]));
        assert_eq!(recovery.loss, Loss::Known(16..=25));
    }
}

#[test]
fn damage_in_an_old_segment_does_not_hide_later_ones() {
    let entries = log(&[(2, 40)]);
    let old = Old::with_database("a", &entries[..30]);
    let metadata = Metadata { node_id: founding().members[0].id, cluster_id: 1 };
    let options = wal::Options { segment_bytes: 512 };
    let mut wal =
        Wal::create(&old.disk.dir(), "wal", metadata.encode_to_vec().into(), &options).unwrap();
    for entry in &entries {
        append(&mut wal, std::slice::from_ref(entry), entry.index - 1);
    }
    let without_segment = old.fork();
    old.flip("wal", &value(2, 10));
    assert_eq!(recover(&[&old]).1, values_of(&entries));

    let dir = without_segment.disk.dir().subdir("wal").unwrap();
    let segments = dir.list().unwrap().into_iter().filter(|entry| entry.name.ends_with(".wal"));
    dir.remove(&segments.collect::<Vec<_>>()[1].name).unwrap();
    assert_eq!(recover(&[&without_segment]).1, values_of(&entries));
}

#[test]
fn torn_wal_and_wal_behind_its_database_are_used_but_prove_nothing() {
    let entries = log(&[(2, 20)]);
    let lagging = Old::new("c", &entries[..6], 6, 6);
    let torn = Old::new("a", &entries[..19], 19, 8);
    let dir = torn.disk.dir().subdir("wal").unwrap();
    let segment = "0000000000000000-0000000000000000.wal";
    dir.open(segment, OpenMode::ReadWrite).unwrap().set_len(1001).unwrap();
    let (recovery, values) = recover(&[&torn, &lagging]);
    assert!((9..19).contains(&recovery.last_index), "{recovery:?}");
    assert_eq!(values, values_of(&entries[..usize::try_from(recovery.last_index).unwrap()]));
    assert_eq!(recovery.loss, Loss::Possible);

    let behind = Old::with_database("a", &entries);
    append(&mut behind.create_wal(), &entries[..12], 12);
    let (recovery, values) = recover(&[&behind, &lagging]);
    assert_eq!((values, recovery.loss), (values_of(&entries), Loss::Possible));
}

#[test]
fn wal_behind_its_database_proves_nothing_after_a_snapshot_from_the_leader() {
    let entries = log(&[(2, 30)]);
    let lagging = Old::new("c", &entries[..6], 6, 6);
    for (last, loss) in [(25, Loss::Possible), (30, Loss::None)] {
        let joined = Old::with_database("b", &entries);
        let mut wal = joined.create_wal();
        let conf_state = Some(raftpb::ConfState::default());
        wal.save_snapshot(&walpb::Snapshot { index: 20, term: 2, conf_state }).unwrap();
        append(&mut wal, &entries[20..last], 22);
        let (recovery, values) = recover(&[&joined, &lagging]);
        assert_eq!((values, recovery.loss), (values_of(&entries), loss));
    }
}

#[test]
fn changed_value_is_found_by_its_checksum_or_outvoted_by_two_databases() {
    let entries = log(&[(2, 20)]);
    let [a, b, c] = [("a", 18), ("b", 12), ("c", 11)]
        .map(|(name, applied)| Old::new(name, &entries, 20, applied));
    a.flip("snap", &value(2, 10));
    let (recovery, values) = recover(&[&a, &b]);
    assert_eq!((values, recovery.database), (values_of(&entries), Some(1)));

    // A database from etcd has no digest.
    for meta in [0, 4096] {
        dirs(&a.disk)
            .snap
            .open("db", OpenMode::ReadWrite)
            .unwrap()
            .write_at(&[0; 24], meta + 80)
            .unwrap();
    }
    let (recovery, values) = recover(&[&a, &b, &c]);
    assert_eq!((values, recovery.database), (values_of(&entries), Some(1)));
    assert!(refusal(&[&a, &b]).starts_with("the databases of a and b differ at revision 8:"));

    let quarantined = Source { is_quarantined: true, ..a.source() };
    let recovery = examine(vec![quarantined, b.source()]).unwrap().dry_run(&options()).unwrap();
    assert_eq!((recovery.database, recovery.last_index), (Some(1), 20));
}

#[test]
fn conflicting_histories_are_refused() {
    let entries = log(&[(2, 12)]);
    let a = Old::new("a", &entries, 12, 8);
    // `--force-new-cluster` writes other entries with the same index and term.
    let forced = Old::new("b", &entries, 9, 8);
    drop(crate::open(dirs(&forced.disk), &testing::options(true)).unwrap());
    let conflict = "a and b have conflicting histories:";
    let text = refusal(&[&a, &forced]);
    assert!(text.starts_with(&format!("{conflict} entry 10 has different content")), "{text}");

    let other_term = log(&[(2, 10), (3, 12)]);
    for b in [Old::new("b", &other_term, 11, 8), Old::with_database("b", &other_term)] {
        assert!(refusal(&[&a, &b]).starts_with(&format!("{conflict} one has committed entry 12")));
    }

    let mut other_value = entries.clone();
    other_value[5] = put_value(2, 6, "other");
    let text = refusal(&[&a, &Old::with_database("b", &other_value)]);
    assert!(text.starts_with("the databases of a and b differ at revision 4:"), "{text}");
}

#[test]
fn other_clusters_running_members_and_empty_directories_are_refused() {
    let entries = log(&[(2, 8)]);
    let a = Old::new("a", &entries, 8, 8);
    let other = Founding::new([("x".to_owned(), vec!["http://x:1".to_owned()])], "other");
    let foreign = Old::with_database("x", &other.entries());
    let text = refusal(&[&a, &foreign]);
    assert!(
        text.starts_with("a and x belong to different clusters: they have no member"),
        "{text}"
    );
    let mixed = foreign.fork();
    append(&mut mixed.create_wal(), &entries, 8);
    assert!(refusal(&[&mixed]).contains("name this member's WAL with --source-wal-dir"));
    let metadata = Metadata { node_id: other.members[0].id, cluster_id: other.cluster_id.0 };
    append(&mut foreign.create_wal_of(&metadata), &other.entries(), 1);
    assert!(refusal(&[&a, &foreign]).contains("different clusters: their cluster IDs are"));

    let options = RecoverOptions { name: None, cluster_token: "other".to_owned(), ..options() };
    let error = survey(&[&foreign]).unwrap().dry_run(&options).unwrap_err();
    assert!(matches!(error, RecoverError::SameClusterId { .. }), "{error}");

    let empty = Old { name: "e", disk: SimDisk::new() };
    assert!(refusal(&[&a, &empty]).starts_with("e has neither a database"));
    let _running = crate::open(dirs(&a.disk), &testing::options(false)).unwrap();
    assert!(refusal(&[&a]).starts_with("a is in use by a running member"));
}

#[test]
fn wal_of_a_restored_cluster_cannot_replace_its_database() {
    let disk = SimDisk::new();
    let old = Old::new("a", &log(&[(2, 8)]), 8, 8);
    survey(&[&old]).unwrap().write(&target(&disk), &options(), |_, _| None).unwrap();
    let member = run_until_leader(start(&disk).unwrap());
    let dirs = member.dirs.clone();
    drop(member);
    let source = || vec![Source { path: "a".into(), dirs: dirs.clone(), is_quarantined: false }];
    let again = RecoverOptions { cluster_token: "again".to_owned(), ..options() };
    assert_eq!(examine(source()).unwrap().dry_run(&again).unwrap().revision, 6 + BUMP);
    dirs.snap.remove("db").unwrap();
    assert!(matches!(examine(source()), Err(RecoverError::NothingUsable { .. })));
}

#[test]
fn crash_or_disk_error_at_any_step_leaves_a_whole_member_or_none() {
    let entries = log(&[(2, 12)]);
    let old = Old::new("a", &entries, 10, 6);
    let survey = survey(&[&old]).unwrap();
    let disk = SimDisk::new();
    disk.record();
    survey.write(&target(&disk), &options(), |_, _| None).unwrap();
    let journal = disk.take_journal();
    let mut replayer = Replayer::new(&journal);
    while replayer.advance().is_some() {
        let plan = replayer.plan();
        for image in [plan.image_with(&mut KeepAll), plan.image_with(&mut LoseAll)] {
            if image.dir().subdir("member").is_err() {
                survey.write(&target(&image), &options(), |_, _| None).unwrap();
            }
            assert_eq!(values(&mut start(&image).unwrap()), values_of(&entries));
        }
    }
    for kind in [FaultKind::Write, FaultKind::Sync] {
        for skip in 0.. {
            let disk = SimDisk::new();
            disk.inject(Fault::once(kind, skip));
            if survey.write(&target(&disk), &options(), |_, _| None).is_ok() {
                assert!(skip > 0);
                break;
            }
            assert_eq!(disk.dir().list().unwrap(), [], "{kind:?} {skip}");
        }
    }
}

#[test]
fn replay_is_refused_if_a_damaged_member_got_other_results() {
    let entries = log(&[(2, 20)]);
    let mut applied = entries.clone();
    // Like a transaction whose comparison has failed on a damaged row.
    applied[10].data = None;
    let old = Old::with_database("a", &applied);
    append(&mut old.create_wal(), &entries, 20);
    old.flip("snap", &value(2, 5));
    let result = survey(&[&old]).unwrap().dry_run(&options());
    assert!(
        matches!(result, Err(RecoverError::Diverged { stored: 17, revision: 18, .. })),
        "{result:?}"
    );
    let [b, c] = ["b", "c"].map(|name| Old::new(name, &entries, 20, 20));
    b.flip("snap", &value(2, 6));
    c.flip("snap", &value(2, 7));
    assert!(
        survey(&[&old, &b, &c]).unwrap().dry_run(&options()).is_err(),
        "only the operator can choose"
    );
    dirs(&old.disk).snap.remove("db").unwrap();
    assert_eq!(recover(&[&old]).1, values_of(&entries));
}

#[test]
fn wal_that_lost_acknowledged_entries_proves_nothing_until_it_has_them_again() {
    let entries = log(&[(2, 10)]);
    for (acknowledged, loss) in [(9, Loss::None), (10, Loss::None), (11, Loss::Possible)] {
        let [a, b] = ["a", "b"].map(|name| Old::new(name, &entries, 10, 6));
        wal::lost::record(&a.disk.dir().subdir("wal").unwrap(), acknowledged).unwrap();
        assert_eq!(recover(&[&a, &b]).0.loss, loss, "{acknowledged}");
    }
}

#[test]
fn hard_state_that_raft_cannot_have_written_is_damage() {
    let entries = log(&[(2, 10)]);
    for (term, commit) in [(1, 10), (2, u64::MAX)] {
        let old = Old::with_database("a", &entries[..6]);
        let mut wal = old.create_wal();
        append(&mut wal, &entries, 9);
        let hard_state = Some(raftpb::HardState { term, vote: 0, commit });
        wal.append(&Batch { entries: &[], hard_state }).unwrap();
        wal.close().unwrap();
        assert_eq!(
            survey(&[&old]).unwrap().contents()[0].problems,
            ["the WAL is damaged: an invalid hard state follows entry 9"]
        );
        assert_eq!(recover(&[&old]).1, values_of(&entries));
    }
}

/// The commit index that follows the snapshot says nothing about the replaced entries with the same indexes.
#[test]
fn snapshot_at_the_end_of_a_wal_does_not_commit_the_entries_that_it_replaced() {
    let entries = log(&[(2, 8), (3, 20)]);
    let follower = Old::with_database("b", &entries);
    let mut wal = follower.create_wal();
    append(&mut wal, &log(&[(2, 30)]), 8);
    let conf_state = Some(raftpb::ConfState::default());
    wal.save_snapshot(&walpb::Snapshot { index: 20, term: 3, conf_state }).unwrap();
    let hard_state = Some(raftpb::HardState { term: 3, vote: 0, commit: 20 });
    wal.append(&Batch { entries: &[], hard_state }).unwrap();
    wal.close().unwrap();
    let (recovery, values) = recover(&[&Old::new("a", &entries, 20, 6), &follower]);
    assert_eq!((values, recovery.loss), (values_of(&entries), Loss::None));
}

#[test]
fn survey_knows_the_terms_from_the_last_applied_entry_on() {
    let old = Old::new("a", &log(&[(2, 6), (3, 8), (4, 10)]), 8, 6);
    let survey = survey(&[&old]).unwrap();
    let indexes = [5, 6, 8, 9, 11];
    assert_eq!(indexes.map(|index| survey.term(index)), [None, Some(2), Some(3), Some(4), None]);
    assert_eq!(
        indexes.map(|index| survey.uncommitted_term(index)),
        [None, None, None, Some(4), None]
    );
}

#[test]
fn v2_keys_are_recovered_from_before_and_after_the_last_entry_of_the_database() {
    let mut entries = log(&[(2, 10)]);
    for index in [5, 8, 10] {
        let request = proto::etcdserverpb::Request {
            method: "PUT".to_owned(),
            path: format!("/1/{index}"),
            ..Default::default()
        };
        let request = Some(Op::V2(Box::new(request)));
        let request = InternalRaftRequest { request, ..InternalRaftRequest::default() };
        entries[index - 1].data = Some(request.encode_to_vec().into());
    }
    let old = Old::new("a", &entries, 9, 6);
    for (committed_only, expected) in [(false, "/1 /1/10 /1/5 /1/8"), (true, "/1 /1/5 /1/8")] {
        let disk = SimDisk::new();
        let options = RecoverOptions { committed_only, ..options() };
        let recovery = survey(&[&old]).unwrap().write(&target(&disk), &options, |_, _| None);
        assert!(recovery.unwrap().is_v2_recovered);
        disk.crash(&mut LoseAll);
        let member = start(&disk).unwrap();
        let mut keys = Vec::new();
        member.machine.v2().unwrap().lock().store.for_each("/1", |node| keys.push(node.key));
        keys.sort();
        assert_eq!(keys.join(" "), expected);
    }
}
