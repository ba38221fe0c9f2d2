use std::collections::VecDeque;
use std::time::Duration;

use machine::{Committed, ConfChangeContext};
use proto::raftpb::{ConfChange, ConfChangeType, EntryType};
use raft::{Body, Message, Rejection};
use raft_driver::{Effect, Input};
use vfs::OpenMode;
use vfs::sim::SimDisk;
use wal::Batch;

use super::*;
use crate::testing::{carry_out, dirs, entries, founding, ids, large_put, options, put, write_log};

/// Applies these entries, the first ones of the log, and commits the database.
fn apply(disk: &SimDisk, options: &Options, entries: Vec<raftpb::Entry>) {
    let mut member = open(dirs(disk), options).unwrap();
    for entry in entries {
        member.machine.apply(&Committed::from_entry(entry).unwrap(), Duration::ZERO).unwrap();
    }
    member.machine.writer().take_commit().unwrap().run().unwrap();
}

/// Appends entries to the log, with this commit index.
fn write(disk: &SimDisk, entries: &[raftpb::Entry], commit: u64) {
    let dirs = dirs(disk);
    let start = walpb::Snapshot::default();
    let options = options(false).wal;
    let (mut wal, _) = Wal::open(&dirs.wal_parent, &dirs.wal_name, &start, &options).unwrap();
    let hard_state = raftpb::HardState { term: 3, vote: 0, commit };
    wal.append(&Batch { entries, hard_state: Some(hard_state) }).unwrap();
}

#[test]
fn wal_that_replaced_last_applied_entry_stops_start() {
    let disk = SimDisk::new();
    // The log does not store every new commit index at once, so it may not know that entry 8 is committed.
    write_log(&disk, "a", 8, 7);
    apply(&disk, &options(false), entries(8));
    open(dirs(&disk), &options(false)).unwrap();
    write(&disk, &[raftpb::Entry { term: 3, ..put(8) }], 7);
    for force_new_cluster in [false, true] {
        let error = open(dirs(&disk), &options(force_new_cluster)).map(drop).unwrap_err();
        assert_eq!(
            error.to_string(),
            "/sim/snap/db: the last entry applied is 8 of term 2, and in the WAL /sim/wal entry 8 has term 3: the WAL lost that entry \
             and got another, or the two files belong to different members"
        );
    }
}

/// Returns name and content of each file in `snap` and `wal`.
fn files(disk: &SimDisk) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    for dir in ["snap", "wal"].map(|name| disk.dir().subdir(name).unwrap()) {
        for entry in dir.list().unwrap() {
            let file = dir.open(&entry.name, OpenMode::Read).unwrap();
            let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
            file.read_at(&mut bytes, 0).unwrap();
            files.push((entry.name, bytes));
        }
    }
    files
}

const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

fn overwrite(disk: &SimDisk, dir: &str, name: &str, bytes: &[u8], offset: u64) {
    let file = disk.dir().subdir(dir).unwrap().open(name, OpenMode::Create).unwrap();
    file.write_at(bytes, offset).unwrap();
}

/// Adds files that a successful start removes or renames.
fn add_leftovers(disk: &SimDisk) {
    for name in ["db.tmp.1", "tmp-1", &wal::snap::file_name(9, 999)] {
        overwrite(disk, "snap", name, b"incomplete", 0);
    }
    overwrite(disk, "wal", "0.tmp", b"", 0);
}

#[test]
fn start_that_is_refused_after_a_zeroed_sector_changes_no_file() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 200, 200);
    apply(&disk, &options(false), entries(200));
    add_leftovers(&disk);
    overwrite(&disk, "wal", FIRST_SEGMENT, &[0; 512], 2048);
    let before = files(&disk);
    let error = open(dirs(&disk), &options(false)).map(drop).unwrap_err();
    assert!(matches!(error, Error::LogBehindDatabase { .. }) && error.is_wal_damaged(), "{error}");
    assert!(files(&disk) == before);
}

/// The server refuses `--enable-v2` when it knows the version, after all checks of this crate.
#[test]
fn start_changes_no_file_until_it_is_finished() {
    let source = SimDisk::new();
    write_log(&source, "b", 8, 8);
    let mut member = open(dirs(&source), &options(false)).unwrap();
    for entry in entries(8) {
        member.machine.apply(&Committed::from_entry(entry).unwrap(), Duration::ZERO).unwrap();
    }
    member.machine.writer().take_commit().unwrap().run().unwrap();
    let snapshot = member.machine.snapshot();
    let (_, database) = files(&source).into_iter().find(|(name, _)| name == "db").unwrap();

    // This member stopped before it installed the other one's snapshot, and in the middle of a write.
    let disk = SimDisk::new();
    write_log(&disk, "a", 5, 5);
    let mut member = open(dirs(&disk), &options(false)).unwrap();
    overwrite(&disk, "snap", &backend::snapshot_db_name(8), &database, 0);
    wal::snap::save(&member.dirs.snap, &snapshot).unwrap();
    let conf_state = Some(snapshot.metadata.conf_state);
    member.wal.save_snapshot(&walpb::Snapshot { index: 8, term: 2, conf_state }).unwrap();
    let hard_state = Some(raftpb::HardState { term: 3, vote: 0, commit: 8 });
    member.wal.append(&Batch { entries: &[], hard_state }).unwrap();
    drop(member);
    overwrite(&disk, "wal", FIRST_SEGMENT, b"a later sector", 8192);
    add_leftovers(&disk);

    let before = files(&disk);
    drop(prepare(dirs(&disk), &options(true)).unwrap());
    assert!(files(&disk) == before);

    let mut member = open(dirs(&disk), &options(true)).unwrap();
    assert_eq!(member.machine.writer().consistent().index, 8);
    let names: Vec<String> = files(&disk).into_iter().map(|(name, _)| name).collect();
    let broken = |name: &str| format!("{name}.broken");
    let (snap, unreadable) = (wal::snap::file_name(2, 8), broken(&wal::snap::file_name(9, 999)));
    assert_eq!(names, [&snap, &unreadable, "db", FIRST_SEGMENT, &broken(FIRST_SEGMENT)]);
}

/// The operator forgot `--wal-dir`, or copied a backup to `member/snap/db`.
#[test]
fn wal_that_is_missing_stops_start() {
    let disk = SimDisk::new();
    let member_id = write_log(&disk, "a", 8, 8);
    apply(&disk, &options(false), entries(8));
    disk.dir().remove_subdir("wal").unwrap();

    let founding = founding();
    let begin = |beginning| Options { beginning, ..options(false) };
    let found = begin(Beginning::Found(FoundingOptions {
        name: "a".to_owned(),
        members: founding.members.iter().map(|m| (m.name.clone(), m.peer_urls.clone())).collect(),
        cluster_token: "token".to_owned(),
    }));
    let cluster_id = founding.cluster_id;
    let join = |id| begin(Beginning::Join { cluster_id, member_id: MemberId(id) });
    let refused = |options: &Options| {
        let error = open(dirs(&disk), options).map(drop).unwrap_err();
        assert!(matches!(error, Error::LogMissing { applied: 8, .. }), "{error}");
        assert!(!wal::exists(&disk.dir(), "wal").unwrap(), "nothing is created");
    };
    refused(&found);
    refused(&Options { force_new_cluster: true, ..found });

    // A member that joins may begin with a copy of the cluster's database, unless it has run with that database itself.
    let (mut writer, _) = backend::open(&dirs(&disk).snap, &options(false).backend).unwrap();
    let rows = backend::schema::members::all(&writer.view()).unwrap();
    let own = rows.into_iter().find(|row| row.id == member_id).unwrap();
    let client_urls = vec!["http://a:2379".to_owned()];
    let own = backend::schema::members::MemberRow { client_urls, ..own };
    backend::schema::members::put(&mut writer, &own);
    writer.publish();
    writer.take_commit().unwrap().run().unwrap();
    drop(writer);
    refused(&join(member_id));
    open(dirs(&disk), &join(7)).unwrap();
}

/// Both clusters are young: the last applied entry has the same term in both.
#[test]
fn wal_of_another_cluster_stops_start() {
    let other = SimDisk::new();
    write_log(&other, "a", 8, 8);
    apply(&other, &options(false), entries(8));
    let (mut writer, _) = backend::open(&dirs(&other).snap, &options(false).backend).unwrap();
    backend::schema::members::clear(&mut writer).unwrap();
    let row = backend::schema::members::MemberRow { id: 0xabc, ..Default::default() };
    backend::schema::members::put(&mut writer, &row);
    writer.publish();
    writer.take_commit().unwrap().run().unwrap();
    drop(writer);
    let error = open(dirs(&other), &options(false)).map(drop).unwrap_err();
    assert!(matches!(error, Error::OtherCluster { .. }), "{error}");
    assert!(
        error.to_string().contains("its members are abc, and those in the WAL are "),
        "{error}"
    );
}

/// Makes member a the leader. Returns its answer to member b, whose log ends at `index`.
fn answer_to_follower(member: &mut Member, index: u64) -> Body {
    let follower = NodeId(founding().member("b").unwrap().id);
    let mut inputs = VecDeque::new();
    let mut effects = Vec::new();
    for _ in 0..100 {
        inputs.push_back(Input::Tick);
        while let Some(input) = inputs.pop_front() {
            member.replica.handle(input, &mut effects);
            member.replica.flush(&mut effects);
            while let Some(effect) = effects.pop() {
                let sent = if let Effect::Send(messages) = effect {
                    messages
                } else if let Effect::SendSnapshot(message) = effect {
                    vec![message]
                } else if let Effect::Fetch(raft_driver::Lacked { fetch, .. }) = effect {
                    let range = (fetch.first.0, fetch.last.index.0);
                    let read = member.wal.entry_reader().read(range, fetch.last.term.0, 1).unwrap();
                    let entries = read.into_iter().map(raft::codec::entry_from_proto);
                    inputs.push_back(Input::Fetched(fetch, entries.map(Result::unwrap).collect()));
                    continue;
                } else {
                    carry_out(member, effect, &mut effects);
                    continue;
                };
                for Message { from, to, term, body } in sent {
                    let answer = if matches!(body, Body::PreVote(_)) {
                        Body::PreVoteResponse { reject: false }
                    } else if matches!(body, Body::Vote(_)) {
                        Body::VoteResponse { reject: false }
                    } else if to != follower {
                        continue;
                    } else if let Body::Append { prev, .. } = body
                        && prev.index.0 > index
                    {
                        let rejection =
                            Rejection { hint: LogIndex(index), hint_term: raft::Term(3) };
                        Body::AppendResponse { index: prev.index, rejection: Some(rejection) }
                    } else if matches!(body, Body::Append { .. } | Body::Snapshot(_)) {
                        return body;
                    } else {
                        continue;
                    };
                    let answer = Message { from: to, to: from, term, body: answer };
                    inputs.push_back(Input::Received(answer));
                }
            }
        }
    }
    panic!("no answer: {:?}", member.replica.status());
}

/// Without raft snapshots, a log may have gigabytes of entries that are in the database.
#[test]
fn restart_keeps_only_log_entries_that_followers_may_need() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 3, 3);
    let large = |index| raftpb::Entry { term: 3, ..large_put(index) };
    for index in 4..=40 {
        write(&disk, &[large(index)], index - 1);
    }
    let learner = add_learner(41, 77);
    write(&disk, std::slice::from_ref(&learner), 40);
    for index in 42..=80 {
        write(&disk, &[large(index)], index - 1);
    }
    let all = (entries(3).into_iter().chain((4..=40).map(large)).chain([learner]))
        .chain((42..=78).map(large));
    apply(&disk, &options(false), all.collect());

    let complete = open(dirs(&disk), &options(false)).unwrap();
    assert_eq!(complete.machine.applied(), 0, "raft hands out all entries again");
    drop(complete);
    let options = Options { catchup_bytes: 128 * 1024, ..options(false) };
    let open = || open(dirs(&disk), &options).unwrap();
    let mut member = open();
    let replayed = member.machine.applied();
    assert!((42..78).contains(&replayed), "{replayed}");
    assert_eq!(member.snapshot_index, 0, "the next raft snapshot is due as before");
    assert_eq!(member.machine.conf_state().learners, [77]);
    assert_eq!(member.replica.conf_state().learners, [NodeId(77)]);
    assert_eq!(ids(&member).len(), 4);

    let Body::Append { prev, entries, .. } = answer_to_follower(&mut member, replayed) else {
        panic!("the follower needs no entry that is missing")
    };
    assert_eq!(prev.index.0, replayed);
    assert_eq!(entries[0].data, large(replayed + 1).data.unwrap());
    assert_eq!(member.machine.applied(), 79, "raft hands out the committed entries after them");
    drop(member);
    let Body::Append { entries, .. } = answer_to_follower(&mut open(), 9) else {
        panic!("the WAL has the older entries")
    };
    assert_eq!(entries[0].data, large(10).data.unwrap());
}

#[test]
fn database_locked_by_another_process_is_told_apart() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 8, 8);
    let _member = open(dirs(&disk), &options(false)).unwrap();
    let error = open(dirs(&disk), &options(false)).map(drop).unwrap_err();
    assert!(error.is_database_locked(), "{error}");
}

#[test]
fn commit_index_covers_applied_entry_after_restart() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 9, 4);
    apply(&disk, &options(false), entries(8));
    let mut member = open(dirs(&disk), &options(false)).unwrap();
    member.replica.flush(&mut Vec::new());
    assert_eq!(member.replica.status().commit, LogIndex(8));
    let Origin::Restart(restart) = &member.origin else { panic!("{:?}", member.origin) };
    assert_eq!(restart.commit_index, 4, "as the log says");
    // The log's commit index is updated before a snapshot of that entry is saved. Otherwise the log would ignore the snapshot.
    let conf_state = Some(member.machine.conf_state().clone());
    member.wal.save_snapshot(&walpb::Snapshot { index: 8, term: 2, conf_state }).unwrap();
    let dirs = dirs(&disk);
    let snapshots = wal::valid_snapshots(&dirs.wal_parent, &dirs.wal_name).unwrap();
    assert_eq!(snapshots.last().map(|snapshot| snapshot.index), Some(8));
}

/// A member that was far behind got the leader's database, which has applied entry 12, with a raft snapshot of entry 10, and lost
/// the leader before it got the entries between them. Entries 11 and 12 of a forced cluster would remove the other members,
/// and the database would skip them.
#[test]
fn etcd_22688_force_new_cluster_without_entries_that_the_database_has_changes_nothing() {
    let leader = SimDisk::new();
    write_log(&leader, "a", 12, 12);
    let mut member = open(dirs(&leader), &options(false)).unwrap();
    let mut snapshot = None;
    for entry in entries(12) {
        let is_snapshot_index = entry.index == 10;
        member.machine.apply(&Committed::from_entry(entry).unwrap(), Duration::ZERO).unwrap();
        if is_snapshot_index {
            snapshot = Some(member.machine.snapshot());
        }
    }
    member.machine.writer().take_commit().unwrap().run().unwrap();
    drop(member);
    let snapshot = snapshot.unwrap();

    let disk = SimDisk::new();
    write_log(&disk, "b", 4, 4);
    let Dirs { snap, wal_parent, .. } = dirs(&disk);
    let sent = dirs(&leader).snap.open(backend::DB_FILE, OpenMode::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(sent.len_bytes().unwrap()).unwrap()];
    sent.read_at(&mut bytes, 0).unwrap();
    snap.open(backend::DB_FILE, OpenMode::Create).unwrap().write_at(&bytes, 0).unwrap();
    wal::snap::save(&snap, &snapshot).unwrap();
    let (mut wal, _) =
        Wal::open(&wal_parent, "wal", &walpb::Snapshot::default(), &options(false).wal).unwrap();
    let conf_state = Some(snapshot.metadata.conf_state.clone());
    wal.save_snapshot(&walpb::Snapshot { index: 10, term: 2, conf_state }).unwrap();
    let hard_state = raftpb::HardState { term: 2, vote: 0, commit: 10 };
    wal.stage(&Batch { entries: &[], hard_state: Some(hard_state) });
    wal.sync().unwrap();
    drop(wal);

    let error = open(dirs(&disk), &options(true)).map(drop).unwrap_err().to_string();
    assert!(
        error.starts_with("/sim/wal: the WAL ends at entry 10, and the database that came from"),
        "{error}"
    );
    // The leader may be back: then it sends what is missing.
    let member = open(dirs(&disk), &options(false)).unwrap();
    assert_eq!(member.wal.last_index(), 10);
    assert_eq!(member.machine.membership().members().count(), 3);
}

fn add_learner(index: u64, id: u64) -> raftpb::Entry {
    let peer_urls = vec![format!("http://l{id}:2380")];
    let member = machine::Member { id, peer_urls, is_learner: true, ..machine::Member::default() };
    let context = ConfChangeContext { member, is_promote: false }.encode();
    let change = ConfChange {
        r#type: ConfChangeType::ConfChangeAddLearnerNode.into(),
        node_id: id,
        context: Some(context.into()),
        ..ConfChange::default()
    };
    raftpb::Entry {
        r#type: EntryType::EntryConfChange.into(),
        term: 3,
        index,
        data: Some(change.encode_to_vec().into()),
    }
}

#[test]
fn max_learners_below_number_of_learners_stops_start() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 3, 3);
    let learners = [add_learner(4, 77), add_learner(5, 78)];
    write(&disk, &learners, 5);
    let with = |learners_max, version: Version| {
        let mut options = options(false);
        options.machine.learners_max = learners_max;
        options.asked_version = Some(version);
        options
    };
    let [v3_5, v3_6, _] = Version::EMULATED;
    apply(&disk, &with(2, v3_6), entries(3).into_iter().chain(learners).collect());
    open(dirs(&disk), &with(2, v3_6)).unwrap();
    let error = open(dirs(&disk), &with(1, v3_6)).map(drop).unwrap_err();
    assert_eq!(
        error.to_string(),
        "membership: too many learner members in cluster: it has 2, and --max-learners is 1; start this member with the value that \
         the others have"
    );
    // In 3.5 the flag has no effect.
    open(dirs(&disk), &with(0, v3_5)).unwrap();
}

#[test]
fn force_new_cluster_keeps_applied_entries_above_the_commit_index() {
    let disk = SimDisk::new();
    let own = write_log(&disk, "a", 9, 4);
    apply(&disk, &options(false), entries(8));
    let member = open(dirs(&disk), &options(true)).unwrap();
    assert_eq!(member.wal.last_index(), 10, "eight entries and two removals");
    assert_eq!(ids(&testing::run_until_leader(member)), [own]);
}

#[test]
fn check_advises_a_restore_only_after_the_remedies_that_keep_all_writes() {
    for advice in check::Kind::ALL.map(check::Kind::advice) {
        if let Some((before, _)) = advice.split_once("restore") {
            assert!(before.contains("keep the files") && before.contains("recover"), "{advice}");
        }
    }
}

#[test]
fn first_start_that_stopped_before_its_first_write_bootstraps_again() {
    let founding = founding();
    let found = |name: &str| {
        let members = founding.members.iter().map(|m| (m.name.clone(), m.peer_urls.clone()));
        Beginning::Found(FoundingOptions {
            name: name.to_owned(),
            members: members.collect(),
            cluster_token: "token".to_owned(),
        })
    };
    let disk = SimDisk::new();
    let is_new = |beginning| {
        let member = open(dirs(&disk), &Options { beginning, ..options(false) }).unwrap();
        matches!(member.origin, Origin::New)
    };
    assert!(is_new(found("a")));
    assert!(is_new(found("a")), "the WAL exists, and has no entry");
    assert!(!is_new(found("b")), "the flags describe another member");
    let member_id = MemberId(founding.member("a").unwrap().id);
    assert!(!is_new(Beginning::Join { cluster_id: founding.cluster_id, member_id }));
    write(&disk, &entries(3), 3);
    assert!(!is_new(found("a")));
}

#[test]
fn follower_gets_entries_from_before_the_raft_snapshot_after_a_restart() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 10, 10);
    testing::take_snapshot(open(dirs(&disk), &options(false)).unwrap(), entries(8));
    let mut member = open(dirs(&disk), &options(false)).unwrap();
    let Body::Append { entries, .. } = answer_to_follower(&mut member, 5) else {
        panic!("the WAL has the older entries")
    };
    assert_eq!(entries[0].index.0, 6);
}

#[test]
fn damage_in_a_segment_before_the_raft_snapshot_is_reported_and_does_not_stop_the_start() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 3, 3);
    let large = |index| raftpb::Entry { term: 3, ..large_put(index) };
    (4..=30).for_each(|index| write(&disk, &[large(index)], index));
    let all = entries(3).into_iter().chain((4..=30).map(large)).collect();
    testing::take_snapshot(open(dirs(&disk), &options(false)).unwrap(), all);
    overwrite(&disk, "wal", FIRST_SEGMENT, b"damage", 20_000);
    let member = open(dirs(&disk), &options(false)).unwrap();
    let Origin::Restart(restart) = &member.origin else { panic!("{:?}", member.origin) };
    assert_eq!(restart.ignored_damage.len(), 1);
}
