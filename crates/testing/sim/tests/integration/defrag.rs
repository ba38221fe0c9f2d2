//! A member defragments while it serves requests, with a power loss after each disk operation, or an error in each one.

use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::internal_raft_request::Request;
use sim::workload::{Defragmented, run_with_defragmentation};
use sim::{Settings, Solo, crash};
use vfs::OpenMode;
use vfs::sim::{Fault, FaultKind, Op, SimDisk};

/// These seeds cover both orders in which a directory's changes may become durable.
const SEEDS: [u64; 2] = [1, 2];

#[test]
fn power_loss_at_any_step_of_a_defragmentation_loses_nothing() {
    for seed in SEEDS {
        let (recorded, end) = run_with_defragmentation(seed, &Settings::default(), None).unwrap();
        assert_eq!(end, Defragmented::Done, "seed {seed}");
        crash::every_cut(&recorded, 3, seed).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
}

#[test]
fn disk_error_at_any_step_of_a_defragmentation_loses_nothing() {
    let (seed, settings) = (SEEDS[0], Settings::default());
    let (clean, _) = run_with_defragmentation(seed, &settings, None).unwrap();
    let count = |is_it: fn(&Op) -> bool| clean.journal.ops().iter().filter(|op| is_it(op)).count();
    let syncs = count(|op| matches!(op, Op::SyncData { .. } | Op::SyncAll { .. }));
    let names = count(|op| matches!(op, Op::Create { .. } | Op::Rename { .. } | Op::Remove { .. }));
    let (mut survived, mut stopped) = (0, 0);
    for (kind, calls) in [
        (FaultKind::Write, count(|op| matches!(op, Op::Write { .. }))),
        (FaultKind::Sync, syncs),
        // The journal has no reads. The database is mapped once for each commit, and each commit has a sync.
        (FaultKind::Read, syncs),
        (FaultKind::SyncDir, count(|op| matches!(op, Op::SyncDir { .. }))),
        (FaultKind::Resize, count(|op| matches!(op, Op::SetLen { .. } | Op::Allocate { .. }))),
        (FaultKind::Names, names),
    ] {
        for skip in 0..calls as u64 {
            let fault = Some(Fault::once(kind, skip));
            let (recorded, end) = run_with_defragmentation(seed, &settings, fault).unwrap();
            let what = format!("{kind:?} fails after {skip} calls: {end:?}");
            survived += u32::from(matches!(end, Defragmented::Failed(_)));
            stopped += u32::from(matches!(end, Defragmented::MemberFailed(_)));
            if let Defragmented::Failed(why) | Defragmented::MemberFailed(why) = &end {
                assert!(why.contains("os error 5"), "{what}");
            }
            crash::last_cut(&recorded, 3, skip).unwrap_or_else(|why| panic!("{what}: {why}"));
        }
    }
    assert!(survived > 20 && stopped > 20, "{survived} survived, {stopped} stopped");
}

/// Starts a member, and commits this many puts.
fn member_with(disk: &SimDisk, puts: u8) -> Solo {
    let mut solo = Solo::open(&disk.dir(), &Settings::default()).unwrap();
    solo.lead().unwrap();
    for number in 0..puts {
        let (key, value) = (vec![b'k', number].into(), vec![puts; 300].into());
        solo.propose(Request::Put(PutRequest { key, value, ..PutRequest::default() }));
    }
    solo.settle().unwrap();
    (0..10).for_each(|_| solo.step_committer().unwrap());
    solo
}

#[test]
fn snapshot_from_the_leader_cancels_a_defragmentation_and_restarts_it() {
    let disk = SimDisk::new();
    let (mut follower, mut leader) = (member_with(&disk, 20), member_with(&SimDisk::new(), 30));
    let snap = disk.dir().subdir("snap").unwrap();
    let has_copy = || snap.list().unwrap().iter().any(|entry| entry.name.starts_with("db.tmp."));
    follower.defragment().unwrap();
    (0..5).for_each(|_| follower.step_committer().unwrap());
    assert!(has_copy());

    let snapshot = leader.machine().snapshot();
    let mut database = leader.machine().writer().view().snapshot();
    let mut bytes = vec![0; usize::try_from(database.len_bytes()).unwrap()];
    database.read(&mut bytes).unwrap();
    let name = backend::snapshot_db_name(snapshot.metadata.index);
    snap.open(&name, OpenMode::Create).unwrap().write_at(&bytes, 0).unwrap();
    follower.install(raft::codec::snapshot_from_proto(snapshot));
    // The installation waits for the step that the committer has already.
    follower.step_committer().unwrap();
    assert!(!has_copy() && follower.defragmented().is_none());

    (0..100).for_each(|_| follower.step_committer().unwrap());
    assert_eq!(follower.defragmented(), Some(Ok(())));
    let hash = |solo: &mut Solo| solo.machine().reader().hash_kv(0).unwrap().hashed.hash;
    assert_eq!(hash(&mut follower), hash(&mut leader));
}
