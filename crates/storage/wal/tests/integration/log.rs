//! Tests of single behaviours: locks, cuts, purging, failures, and handwritten logs.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proto::{raftpb, walpb};
use vfs::real::RealDir;
use vfs::sim::{Fault, FaultKind, LoseAll, SimDisk};
use vfs::{Dir, OpenMode};
use wal::{Appended, AppliedEntries, Batch, Error, Options, Wal};

use crate::support::{entry, names, read_file, snapshot, state};

const METADATA: Bytes = Bytes::from_static(b"\x08\x01\x10\x02");
const SMALL: Options = Options { segment_bytes: 2_000 };

fn create(disk: &SimDisk) -> Wal {
    Wal::create(&disk.dir(), "wal", METADATA, &SMALL).unwrap()
}

fn open(disk: &SimDisk) -> Result<(Wal, wal::Recovered), Error> {
    Wal::open(&disk.dir(), "wal", &walpb::Snapshot::default(), &SMALL)
}

fn segments(dir: &Arc<dyn Dir>) -> Vec<String> {
    names(&dir.subdir("wal").unwrap()).into_iter().filter(|name| name.ends_with(".wal")).collect()
}

/// Appends entries of 300 bytes, each in its own batch.
fn append(log: &mut Wal, indexes: std::ops::RangeInclusive<u64>) {
    for index in indexes {
        let hard_state = Some(state(1, 1, index - 1));
        log.append(&Batch { entries: &[entry(1, index, 300)], hard_state }).unwrap();
    }
}

#[test]
fn wal_keeps_data_of_applied_entries_only_near_its_end() {
    let disk = SimDisk::new();
    append(&mut create(&disk), 1..=40);
    let opened = |last, tail_bytes| {
        let applied = AppliedEntries { last, tail_bytes, needs_data: |entry| entry.index == 3 };
        let start = walpb::Snapshot::default();
        let (_, recovered) =
            Wal::open_after(&disk.dir(), "wal", &start, &SMALL, Some(&applied)).unwrap();
        assert!(recovered.entries.iter().map(|entry| entry.index).eq(1..=40));
        let without = recovered.entries.iter().filter(|entry| entry.data.is_none());
        let without: Vec<_> = without.map(|entry| entry.index).collect();
        assert!(without.iter().copied().eq((1..=recovered.stripped as u64).filter(|&i| i != 3)));
        recovered.stripped
    };
    assert_eq!(opened(10, 0), 10);
    assert_eq!(opened(40, u64::MAX), 0);
    // The limit holds however large the segments are.
    for tail_bytes in [1, 500, 2_000] {
        let complete = 40 - opened(40, tail_bytes) as u64;
        assert!(complete <= 1 + tail_bytes / 100 && complete >= tail_bytes / 400, "{complete}");
    }
}

#[test]
fn wal_create_is_atomic_and_durable() {
    let disk = SimDisk::new();
    assert!(!wal::exists(&disk.dir(), "wal").unwrap());
    // Leftovers of a crash during an earlier attempt.
    disk.dir().create_subdir("wal.tmp").unwrap().open("junk", OpenMode::Create).unwrap();
    disk.dir().create_subdir("wal").unwrap();
    drop(create(&disk));
    disk.crash(&mut LoseAll);
    assert_eq!(names(&disk.dir()), ["wal"]);
    assert!(wal::exists(&disk.dir(), "wal").unwrap());
    let (_log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.metadata, METADATA);
    assert_eq!(recovered.hard_state, raftpb::HardState::default());
    assert!(recovered.entries.is_empty() && recovered.snapshot_found);
    let error = Wal::create(&disk.dir(), "wal", METADATA, &SMALL).unwrap_err();
    assert!(matches!(error, Error::Exists { .. }), "{error}");
}

/// The directory of `--wal-dir` may be a mount point, which can be neither removed nor renamed over, or a link to another disk.
#[test]
fn wal_is_created_in_an_existing_directory_without_replacing_it() {
    use std::os::unix::fs::MetadataExt as _;

    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name);
    for name in ["mounted", "elsewhere"] {
        std::fs::create_dir_all(path(name).join("lost+found")).unwrap();
    }
    std::os::unix::fs::symlink("elsewhere", path("link")).unwrap();
    let parent = RealDir::open(root.path()).unwrap();
    for (name, real) in [("mounted", "mounted"), ("link", "elsewhere")] {
        let before = std::fs::metadata(path(real)).unwrap().ino();
        assert!(!wal::exists(&parent, name).unwrap());
        append(&mut Wal::create(&parent, name, METADATA, &SMALL).unwrap(), 1..=3);
        assert!(wal::exists(&parent, name).unwrap());
        assert_eq!(std::fs::metadata(path(real)).unwrap().ino(), before, "{name}");
        let files = names(&parent.subdir(real).unwrap());
        assert_eq!(files, ["0000000000000000-0000000000000000.wal", "lost+found"], "{name}");
        let start = walpb::Snapshot::default();
        assert_eq!(Wal::open(&parent, name, &start, &SMALL).unwrap().1.entries.len(), 3);
    }
    assert!(std::fs::symlink_metadata(path("link")).unwrap().is_symlink());
}

/// TOB-013: etcd crashed when a log was read that had just been created. Here the types prevent this: a log is open
/// either for writing or for recovery.
#[test]
fn tob_013_a_log_that_was_just_made_is_read() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let found = wal::read_only(&disk.dir(), "wal", &walpb::Snapshot::default()).unwrap();
    assert_eq!((found.metadata, found.entries.len()), (METADATA, 0));
    drop(log);
    let (mut log, recovered) = open(&disk).unwrap();
    assert_eq!((recovered.metadata, recovered.entries.len()), (METADATA, 0));
    append(&mut log, 1..=1);
    drop(log);
    assert_eq!(open(&disk).unwrap().1.entries.len(), 1);
}

#[test]
fn wal_open_by_a_second_process_is_refused() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, Error::Locked { .. }), "{error}");
    wal::read_only(&disk.dir(), "wal", &walpb::Snapshot::default()).unwrap();
    drop(log);
    open(&disk).unwrap();
}

#[test]
fn wal_segment_is_named_by_next_index_and_truncated_when_cut() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    let mut cuts = 0;
    for index in 1..=20 {
        let appended =
            log.append(&Batch { entries: &[entry(1, index, 300)], hard_state: None }).unwrap();
        assert!(appended.synced);
        cuts += usize::from(appended.cut);
    }
    let segments = segments(&disk.dir());
    assert_eq!(segments.len(), cuts + 1);
    assert_eq!(segments[1], "0000000000000001-0000000000000007.wal");
    let dir = disk.dir().subdir("wal").unwrap();
    for (place, name) in segments.iter().enumerate() {
        let len_bytes = dir.open(name, OpenMode::Read).unwrap().len_bytes().unwrap();
        assert_eq!(len_bytes == SMALL.segment_bytes, place == cuts, "{name} has {len_bytes} bytes");
    }
    drop(log);
    let (_, recovered) = open(&disk).unwrap();
    assert!(recovered.entries.iter().map(|entry| entry.index).eq(1..=20));
}

#[test]
fn hard_state_with_only_a_new_commit_is_synced_later() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    append(&mut log, 1..=2);
    let commit = |log: &mut Wal, commit| {
        log.append(&Batch { entries: &[], hard_state: Some(state(1, 1, commit)) }).unwrap()
    };
    assert_eq!(commit(&mut log, 2), Appended { synced: false, cut: false });
    assert!(log.staged_bytes() > 0);
    let left = |disk: &SimDisk| {
        let image = disk.crash_image(&mut LoseAll);
        open(&image).unwrap().1.hard_state
    };
    assert_eq!(left(&disk), state(1, 1, 1));
    log.sync().unwrap();
    assert_eq!(left(&disk), state(1, 1, 2));
    // A vote is a promise, so it is synced at once.
    let vote = Batch { entries: &[], hard_state: Some(state(1, 3, 2)) };
    assert_eq!(log.append(&vote).unwrap(), Appended { synced: true, cut: false });
    assert_eq!(left(&disk), state(1, 3, 2));
    // An empty hard state means that nothing changed.
    log.append(&Batch { entries: &[], hard_state: Some(raftpb::HardState::default()) }).unwrap();
    assert_eq!(log.staged_bytes(), 0);
}

#[test]
fn wal_staged_commit_can_be_written_without_a_sync() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    append(&mut log, 1..=2);
    log.append(&Batch { entries: &[], hard_state: Some(state(1, 1, 2)) }).unwrap();
    let commit = || {
        let start = walpb::Snapshot::default();
        wal::read_only(&disk.dir(), "wal", &start).unwrap().hard_state.commit
    };
    assert_eq!(commit(), 1);
    log.write_staged().unwrap();
    assert_eq!((commit(), log.staged_bytes()), (2, 0));
    disk.crash(&mut LoseAll);
    assert_eq!(commit(), 1);

    let (mut log, _) = open(&disk).unwrap();
    log.append(&Batch { entries: &[], hard_state: Some(state(1, 1, 2)) }).unwrap();
    log.write_staged().unwrap();
    log.sync().unwrap();
    disk.crash(&mut LoseAll);
    assert_eq!(commit(), 2);
}

#[test]
fn wal_staged_batches_share_one_write_and_one_sync() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    disk.record();
    for index in 1..=5 {
        log.stage(&Batch {
            entries: &[entry(1, index, 100)],
            hard_state: Some(state(1, 1, index - 1)),
        });
    }
    log.commit().unwrap();
    assert_eq!(disk.take_journal().ops().len(), 2);
}

#[test]
fn hard_state_that_is_staged_before_the_repair_goes_out_with_the_next_write() {
    let disk = SimDisk::new();
    append(&mut create(&disk), 1..=2);
    let start = walpb::Snapshot::default();
    let (mut unrepaired, _) = Wal::read_locked(&disk.dir(), "wal", &start, &SMALL, None).unwrap();
    unrepaired.stage(&Batch { entries: &[], hard_state: Some(state(1, 1, 2)) });
    let (mut log, _) = unrepaired.repair().unwrap();
    log.append(&Batch { entries: &[entry(1, 3, 10)], hard_state: None }).unwrap();
    drop(log);
    assert_eq!(open(&disk).unwrap().1.hard_state, state(1, 1, 2));
}

#[test]
fn wal_purge_removes_only_released_segments() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    append(&mut log, 1..=30);
    // First indexes: 1, then about every sixth entry.
    let firsts: Vec<u64> = segments(&disk.dir())
        .iter()
        .map(|name| u64::from_str_radix(&name[17..33], 16).unwrap())
        .collect();
    assert!(firsts.len() > 4, "{firsts:?}");
    assert!(wal::purge(&disk.dir(), "wal", 1).unwrap().is_empty(), "all are held");
    log.save_snapshot(&snapshot(1, firsts[3])).unwrap();
    log.release_to(firsts[3]);
    assert!(wal::purge(&disk.dir(), "wal", 0).unwrap().is_empty(), "0 keeps all");
    assert_eq!(
        wal::purge(&disk.dir(), "wal", firsts.len() - 1).unwrap().len(),
        1,
        "only what is above the limit"
    );
    // The segment before the one that starts at the snapshot's index may contain that index as its last entry.
    assert_eq!(wal::purge(&disk.dir(), "wal", 1).unwrap().len(), 1);
    drop(log);
    let (_, recovered) = Wal::open(&disk.dir(), "wal", &snapshot(1, firsts[3]), &SMALL).unwrap();
    assert!(recovered.entries.iter().map(|entry| entry.index).eq(firsts[3] + 1..=30));
    let error = open(&disk).unwrap_err();
    assert!(error.to_string().contains("wal: file not found"), "{error}");
}

#[test]
fn wal_refuses_everything_after_a_failed_write_or_sync() {
    for kind in [FaultKind::Write, FaultKind::Sync] {
        let disk = SimDisk::new();
        let mut log = create(&disk);
        append(&mut log, 1..=1);
        disk.inject(Fault::once(kind, 0));
        let batch = [entry(1, 2, 300)];
        let batch = Batch { entries: &batch, hard_state: None };
        let error = log.append(&batch).unwrap_err();
        assert!(matches!(error, Error::Io { .. }), "{error}");
        assert!(matches!(log.append(&batch).unwrap_err(), Error::Failed { .. }));
        assert!(matches!(log.sync().unwrap_err(), Error::Failed { .. }));
        assert!(matches!(log.save_snapshot(&snapshot(1, 1)).unwrap_err(), Error::Failed { .. }));
        drop(log);
        disk.crash(&mut LoseAll);
        let (_, recovered) = open(&disk).unwrap();
        assert_eq!(recovered.entries.len(), 1);
    }
}

#[test]
fn wal_that_is_opened_after_a_failed_sync_has_its_records_on_the_disk() {
    for has_markers in [false, true] {
        let disk = SimDisk::new();
        let mut log = create(&disk);
        if has_markers {
            log.enable_sync_markers(7);
        }
        append(&mut log, 1..=2);
        disk.inject(Fault::once(FaultKind::Sync, 0));
        log.append(&Batch { entries: &[entry(1, 3, 300)], hard_state: None }).unwrap_err();
        drop(log);
        disk.kill();
        let (mut log, recovered) = open(&disk).unwrap();
        assert_eq!(recovered.entries.len(), 3, "the page cache has the entry");
        append(&mut log, 4..=4);
        drop(log);
        disk.crash(&mut LoseAll);
        assert_eq!(open(&disk).unwrap().1.entries.len(), 4, "markers: {has_markers}");
    }
}

#[test]
fn wal_segment_cut_that_fails_stops_the_log_and_loses_nothing() {
    for (kind, skip) in
        [(FaultKind::Sync, 1), (FaultKind::Sync, 2), (FaultKind::Write, 1), (FaultKind::SyncDir, 0)]
    {
        let disk = SimDisk::new();
        let mut log = create(&disk);
        disk.inject(Fault::once(kind, skip));
        let entries: Vec<_> = (1..=8).map(|index| entry(1, index, 300)).collect();
        let error = log.append(&Batch { entries: &entries, hard_state: None }).unwrap_err();
        assert!(matches!(error, Error::Io { .. }), "{kind:?} {skip}: {error}");
        assert!(matches!(log.sync().unwrap_err(), Error::Failed { .. }));
        drop(log);
        disk.crash(&mut LoseAll);
        let (mut log, recovered) = open(&disk).unwrap();
        assert_eq!(recovered.entries, entries, "{kind:?} {skip}");
        append(&mut log, 9..=9);
    }
}

#[test]
fn wal_on_a_full_disk_loses_nothing_and_opens_again() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 1 << 20 };
    let mut log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    append(&mut log, 1..=3);
    disk.set_capacity(Some(disk.used_bytes()));
    // The reserved space can still be used.
    append(&mut log, 4..=6);
    assert!(log.preallocator().run().is_err(), "there is no room for the next segment");
    append(&mut log, 7..=7);
    let big = [entry(1, 8, 2 << 20)];
    log.append(&Batch { entries: &big, hard_state: None }).unwrap_err();
    drop(log);
    disk.kill();
    let start = walpb::Snapshot::default();
    // The full disk cut the large entry short: it is torn, and a copy of it does not fit either.
    disk.set_capacity(None);
    let (log, recovered) = Wal::open(&disk.dir(), "wal", &start, &options).unwrap();
    assert_eq!(recovered.entries.len(), 7);
    drop(log);
    disk.set_capacity(Some(0));
    let (_log, recovered) = Wal::open(&disk.dir(), "wal", &start, &options).unwrap();
    assert_eq!(recovered.entries.len(), 7);
}

#[test]
fn wal_append_on_a_full_disk_takes_the_space_of_the_next_segment() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 1 << 20 };
    let mut log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    log.preallocator().run().unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    for index in 1..=5 {
        log.append(&Batch { entries: &[entry(1, index, 300_000)], hard_state: None }).unwrap();
    }
    drop(log);
    disk.crash(&mut LoseAll);
    let (_, recovered) =
        Wal::open(&disk.dir(), "wal", &walpb::Snapshot::default(), &options).unwrap();
    assert_eq!(recovered.entries.len(), 5);
}

#[test]
fn wal_reserves_space_until_the_volume_is_full_and_goes_on_when_space_returns() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 1 << 16 };
    let mut log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    log.preallocator().run().unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut last = 0;
    for (capacity, count_min) in [(disk.used_bytes(), 100), (disk.used_bytes() + 200_000, 280)] {
        disk.set_capacity(Some(capacity));
        while log.reserve(1_100).unwrap()
            || (log.preallocator().release().unwrap() && log.reserve(1_100).unwrap())
        {
            last += 1;
            log.append(&Batch { entries: &[entry(1, last, 1_000)], hard_state: None }).unwrap();
        }
        assert!(last >= count_min, "{last}");
    }
    drop(log);
    disk.crash(&mut LoseAll);
    let (_, recovered) =
        Wal::open(&disk.dir(), "wal", &walpb::Snapshot::default(), &options).unwrap();
    assert_eq!(recovered.entries.len() as u64, last);
}

#[test]
fn next_segment_takes_back_only_the_space_that_is_free() {
    let (disk, options) = (SimDisk::new(), Options { segment_bytes: 64_000 });
    let log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    let next = log.preallocator();
    next.run().unwrap();
    assert!(next.shrink(30_000).unwrap());
    disk.set_capacity(Some(disk.used_bytes()));
    next.run().unwrap();
    for (free_bytes, expected) in [(0, 34_000), (50_000, 54_000), (50_000, 64_000)] {
        disk.set_capacity(Some(disk.used_bytes() + free_bytes));
        next.regrow(20_000).unwrap();
        assert_eq!(next.next_bytes(), expected);
    }
}

#[test]
fn restart_on_a_full_volume_keeps_the_space_of_the_current_segment() {
    let (disk, options) = (SimDisk::new(), Options { segment_bytes: 1 << 16 });
    drop(Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap());
    // Freed space is lost.
    disk.set_capacity(Some(0));
    let (log, _) = Wal::open(&disk.dir(), "wal", &walpb::Snapshot::default(), &options).unwrap();
    assert!(log.unused_bytes() > 60_000);
}

#[test]
fn wal_on_a_volume_that_stays_full_goes_on_in_its_next_segment() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 1 << 16 };
    let mut log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    log.preallocator().run().unwrap();
    let mut last = 0;
    loop {
        disk.set_capacity(Some(disk.used_bytes()));
        if !log.reserve(10_100).unwrap() && !log.cut_early().unwrap() {
            break;
        }
        last += 1;
        log.append(&Batch { entries: &[entry(1, last, 10_000)], hard_state: None }).unwrap();
    }
    assert_eq!((last, segments(&disk.dir()).len()), (12, 2));
    drop(log);
    disk.crash(&mut LoseAll);
    let (_, recovered) =
        Wal::open(&disk.dir(), "wal", &walpb::Snapshot::default(), &options).unwrap();
    assert_eq!(recovered.entries.len(), 12);
}

#[test]
fn wal_with_a_torn_record_opens_without_room_to_copy_the_segment() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 1 << 20 };
    let mut log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    log.append(&Batch { entries: &[entry(1, 1, 900_000)], hard_state: None }).unwrap();
    drop(log);
    let dir = disk.dir().subdir("wal").unwrap();
    let segment = dir.open(&segments(&disk.dir())[0], OpenMode::ReadWrite).unwrap();
    segment.write_at(b"torn", 1_000_000).unwrap();
    drop(segment);
    disk.set_capacity(Some(disk.used_bytes() + 200_000));
    let (_, recovered) =
        Wal::open(&disk.dir(), "wal", &walpb::Snapshot::default(), &options).unwrap();
    assert_eq!(recovered.entries.len(), 1);
    let repair = recovered.repair.unwrap();
    let copy = dir.open(&repair.copy.unwrap(), OpenMode::Read).unwrap();
    let mut tail = [0; 4];
    copy.read_at(&mut tail, 1_000_000 - repair.offset).unwrap();
    assert_eq!(&tail, b"torn");
}

#[test]
fn wal_begins_a_segment_without_room_to_reserve_it() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    disk.set_capacity(Some(disk.used_bytes() + SMALL.segment_bytes * 9 / 10));
    append(&mut log, 1..=9);
    assert_eq!(segments(&disk.dir()).len(), 2);
    drop(log);
    disk.crash(&mut LoseAll);
    assert_eq!(open(&disk).unwrap().1.entries.len(), 9);
}

#[test]
fn wal_segment_cut_uses_the_preallocated_file() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    log.preallocator().run().unwrap();
    log.preallocator().run().unwrap();
    // The first segment was reserved under the other name.
    let reserved = "1.tmp".to_owned();
    assert_eq!(names(&disk.dir().subdir("wal").unwrap()).last(), Some(&reserved));
    append(&mut log, 1..=6);
    assert_eq!(segments(&disk.dir()).len(), 2);
    assert!(!names(&disk.dir().subdir("wal").unwrap()).contains(&reserved));
    log.preallocator().run().unwrap();
    // A file left by an earlier process: its content must not appear after the first records of the segment.
    drop(log);
    let dir = disk.dir().subdir("wal").unwrap();
    dir.open("0.tmp", OpenMode::Create).unwrap().write_at(&[7; 1000], 0).unwrap();
    let (mut log, _) = open(&disk).unwrap();
    assert_eq!(names(&dir).iter().filter(|name| name.ends_with(".tmp")).count(), 0);
    dir.open("0.tmp", OpenMode::Create).unwrap().write_at(&[7; 1000], 0).unwrap();
    append(&mut log, 7..=14);
    drop(log);
    let (log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.entries.len(), 14);
    log.preallocator().run().unwrap();
    log.close().unwrap();
    assert!(names(&dir).iter().all(|name| name.ends_with(".wal")));
}

#[test]
fn wal_preallocator_works_on_another_thread() {
    let root = tempfile::tempdir().unwrap();
    let member = RealDir::open(root.path()).unwrap();
    let options = Options { segment_bytes: 100_000 };
    let mut log = Wal::create(&member, "wal", METADATA, &options).unwrap();
    std::thread::scope(|scope| {
        let (kick, kicked) = std::sync::mpsc::channel();
        let preallocator = log.preallocator();
        scope.spawn(move || kicked.iter().for_each(|()| preallocator.run().unwrap()));
        kick.send(()).unwrap();
        for index in 1..=200 {
            let appended = log
                .append(&Batch { entries: &[entry(1, index, 5_000)], hard_state: None })
                .unwrap();
            if appended.cut {
                kick.send(()).unwrap();
            }
        }
    });
    log.close().unwrap();
    assert!(segments(&member).len() > 9);
    let (_, recovered) = Wal::open(&member, "wal", &walpb::Snapshot::default(), &options).unwrap();
    assert_eq!(recovered.entries.len(), 200);
}

/// Encodes records without the crate's own encoder.
fn frames(records: &[(i64, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut crc = 0;
    for (kind, data) in records {
        crc = crc32c::crc32c_append(crc, data);
        let record = walpb::Record { r#type: *kind, crc, data: Some(Bytes::from(data.clone())) }
            .encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let mut word = record.len() as u64;
        if padding > 0 {
            word |= (0x80 | padding as u64) << 56;
        }
        bytes.extend(word.to_le_bytes());
        bytes.extend(record);
        bytes.extend(vec![0; padding]);
    }
    bytes
}

fn log_from_records(records: &[(i64, Vec<u8>)]) -> SimDisk {
    let disk = SimDisk::new();
    let dir = disk.dir().create_subdir("wal").unwrap();
    let file = dir.open("0000000000000000-0000000000000000.wal", OpenMode::Create).unwrap();
    let head = [(1, METADATA.to_vec()), (5, walpb::Snapshot::default().encode_to_vec())];
    file.write_at(&frames(&[&head, records].concat()), 0).unwrap();
    disk
}

fn put(term: u64, index: u64) -> (i64, Vec<u8>) {
    (2, entry(term, index, 10).encode_to_vec())
}

fn hard(term: u64, commit: u64) -> (i64, Vec<u8>) {
    (3, state(term, 1, commit).encode_to_vec())
}

fn recovered_from(records: &[(i64, Vec<u8>)], start: &walpb::Snapshot) -> Vec<(u64, u64)> {
    let disk = log_from_records(records);
    let (_, recovered) = Wal::open(&disk.dir(), "wal", start, &SMALL).unwrap();
    recovered.entries.iter().map(|entry| (entry.term, entry.index)).collect()
}

#[test]
fn wal_later_entries_replace_earlier_ones() {
    let none = walpb::Snapshot::default();
    assert_eq!(
        recovered_from(&[put(1, 1), put(1, 2), put(1, 3), put(2, 2)], &none),
        [(1, 1), (2, 2)]
    );
    // A follower may hold a tail of a higher term than the one that replaces it.
    assert_eq!(recovered_from(&[put(1, 1), put(3, 2), put(2, 2)], &none), [(1, 1), (2, 2)]);
}

/// etcd 3.5 returns entries 7 and 8 to raft here.
#[test]
fn wal_entries_replaced_below_the_snapshot_do_not_come_back() {
    let start = snapshot(2, 6);
    let record = (5, start.encode_to_vec());
    let mut records: Vec<_> = (1..=8).map(|index| put(1, index)).collect();
    records.extend([put(2, 5), put(2, 6), hard(2, 6), record.clone()]);
    assert_eq!(recovered_from(&records, &start), []);
    records.push(put(2, 7));
    assert_eq!(recovered_from(&records, &start), [(2, 7)]);

    // A snapshot that came from the leader replaces a log that differs at its index, and only then.
    let mut records: Vec<_> = (1..=8).map(|index| put(1, index)).collect();
    records.extend([hard(2, 6), record]);
    assert_eq!(recovered_from(&records, &start), []);
    let own = snapshot(1, 6);
    records.pop();
    records.push((5, own.encode_to_vec()));
    assert_eq!(recovered_from(&records, &own), [(1, 7), (1, 8)]);
}

#[test]
fn cve_2020_15112_records_that_no_crash_explains_are_refused() {
    let check = |records: &[(i64, Vec<u8>)], what: &str| {
        let disk = log_from_records(records);
        let error = open(&disk).map(|_| ()).unwrap_err();
        let Error::Corrupt { file, offset, what: found } = &error else { panic!("{error}") };
        assert!(file.ends_with("0000000000000000-0000000000000000.wal"), "{file}");
        assert!(*offset > 0);
        assert!(found.contains(what), "{found:?} should contain {what:?}");
        assert_eq!(segments(&disk.dir()).len(), 1, "nothing is repaired");
    };
    check(&[(9, vec![1])], "unexpected block type 9");
    check(&[(0, vec![])], "unexpected block type 0");
    check(&[(1, vec![8, 9])], "wal: conflicting metadata found");
    check(&[(2, vec![0xff])], "no raftpb.Entry");
    check(&[(3, vec![0xff])], "no raftpb.HardState");
    check(&[(5, vec![0xff])], "no walpb.Snapshot");
    check(&[put(1, 1), put(1, 3)], "wal: slice bounds out of range: entry 3 follows entry 1");
    check(&[put(1, u64::MAX)], "slice bounds out of range");
    check(&[put(0, 1)], "entry 1 has term 0");
    check(&[put(2, 1), put(1, 2)], "entry 2 has term 1, below 2");
    check(&[put(1, 1), hard(1, 1), put(2, 1)], "all up to 1 are committed");
    check(&[hard(2, 0), hard(1, 0)], "the term goes back from 2 to 1");
    check(
        &[(2, raftpb::Entry { r#type: 7, term: 1, index: 1, data: None }.encode_to_vec())],
        "unknown type 7",
    );
}

#[test]
fn wal_torn_record_is_repaired_only_in_the_last_segment() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    append(&mut log, 1..=10);
    drop(log);
    let first = segments(&disk.dir()).remove(0);
    let dir = disk.dir().subdir("wal").unwrap();
    let whole = read_file(&dir, &first);
    let file = dir.open(&first, OpenMode::ReadWrite).unwrap();
    for len_bytes in [whole.len() - 1, whole.len() - 8, whole.len() - 100] {
        file.set_len(len_bytes as u64).unwrap();
        let error = open(&disk).map(|_| ()).unwrap_err();
        assert!(error.to_string().contains("not the last segment"), "{error}");
    }
    file.write_at(&whole, 0).unwrap();
    assert_eq!(open(&disk).unwrap().1.entries.len(), 10);
    // If it is cut between two records, its checksum does not match the next segment.
    let last_record = 24; // Length of the last record, a hard state.
    file.set_len((whole.len() - last_record) as u64).unwrap();
    let error = open(&disk).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("wal: crc mismatch"), "{error}");
}

#[test]
fn wal_tail_after_a_zero_length_word_is_copied_before_it_is_cleared() {
    let disk = SimDisk::new();
    append(&mut create(&disk), 1..=2);
    let segment = segments(&disk.dir()).remove(0);
    assert_eq!(open(&disk).unwrap().1.repair, None, "zeros need no copy");
    let wal_dir = || disk.dir().subdir("wal").unwrap();
    let mut copies = Vec::new();
    for (tail, suffix) in [(b"first", "broken"), (b"other", "1.broken")] {
        wal_dir().open(&segment, OpenMode::ReadWrite).unwrap().write_at(tail, 1_536).unwrap();
        let name = format!("{segment}.{suffix}");
        copies.push((name.clone(), read_file(&wal_dir(), &segment)));
        let recovered = open(&disk).unwrap().1;
        assert_eq!(recovered.entries.len(), 2);
        let repair = recovered.repair.unwrap();
        assert_eq!(repair.copy, Some(name));
        assert!(repair.what.ends_with("at offset 1536"), "{}", repair.what);
        disk.crash(&mut LoseAll);
    }
    for (name, content) in copies {
        assert!(read_file(&wal_dir(), &name) == content, "{name}");
    }
    assert_eq!(open(&disk).unwrap().1.repair, None);
}

#[test]
fn wal_with_a_missing_segment_is_refused() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    append(&mut log, 1..=20);
    drop(log);
    let names = segments(&disk.dir());
    disk.dir().subdir("wal").unwrap().remove(&names[1]).unwrap();
    let error = open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(error, Error::NotFound { .. }), "{error}");
    assert_eq!(wal::scan_snapshots(&disk.dir(), "wal").unwrap().skipped.len(), 1);
}

#[test]
fn cve_2020_15106_a_length_beyond_the_limit_takes_no_memory() {
    let disk = log_from_records(&[]);
    let file = disk
        .dir()
        .subdir("wal")
        .unwrap()
        .open("0000000000000000-0000000000000000.wal", OpenMode::ReadWrite)
        .unwrap();
    let end = file.len_bytes().unwrap();
    file.write_at(&(1u64 << 40).to_le_bytes(), end).unwrap();
    // A record that reaches beyond the end of the file counts as torn, as in etcd.
    let image = disk.fork();
    assert!(open(&image).unwrap().1.repair.is_some());
    // If the file is long enough for the record, it is damage: no writer makes such a record.
    file.set_len(1 << 41).unwrap();
    let error = open(&disk).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("above the limit"), "{error}");
}

#[test]
fn wal_read_error_is_not_reported_as_corruption() {
    let disk = SimDisk::new();
    drop(create(&disk));
    // The second start succeeds when it repeats its read.
    disk.inject(Fault { times: 3, ..Fault::once(FaultKind::Read, 0) });
    assert!(matches!(open(&disk).map(|_| ()).unwrap_err(), Error::Io { .. }));
    open(&disk).unwrap();
}

#[test]
fn valid_snapshots_are_not_above_the_commit_index() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    append(&mut log, 1..=5);
    log.save_snapshot(&snapshot(1, 3)).unwrap();
    log.save_snapshot(&snapshot(1, 5)).unwrap();
    let indexes = |disk: &SimDisk| -> Vec<u64> {
        wal::valid_snapshots(&disk.dir(), "wal")
            .unwrap()
            .iter()
            .map(|snapshot| snapshot.index)
            .collect()
    };
    assert_eq!(indexes(&disk), [0, 3]);
    log.append(&Batch { entries: &[], hard_state: Some(state(1, 1, 5)) }).unwrap();
    log.sync().unwrap();
    assert_eq!(indexes(&disk), [0, 3, 5]);
}

/// A snapshot that the member took itself covers entries of its log; one from the leader replaces entries that the
/// log did not have.
#[test]
fn snapshot_from_the_leader_is_distinguished_from_an_own_one() {
    let is_received = |write: &dyn Fn(&mut Wal)| {
        let disk = SimDisk::new();
        let mut log = Wal::create(&disk.dir(), "wal", METADATA, &SMALL).unwrap();
        append(&mut log, 1..=20);
        write(&mut log);
        log.append(&Batch { entries: &[], hard_state: Some(state(2, 1, 40)) }).unwrap();
        log.sync().unwrap();
        drop(log);
        let start = valid(&disk);
        let (_, recovered) = Wal::open(&disk.dir(), "wal", &start, &SMALL).unwrap();
        assert!(recovered.snapshot_found);
        recovered.snapshot_from_leader
    };
    assert!(!is_received(&|log| log.save_snapshot(&snapshot(1, 20)).unwrap()));
    assert!(!is_received(&|log| log.save_snapshot(&snapshot(1, 7)).unwrap()));
    assert!(is_received(&|log| log.save_snapshot(&snapshot(2, 40)).unwrap()));
    // The log had another entry at this index.
    assert!(is_received(&|log| log.save_snapshot(&snapshot(2, 20)).unwrap()));
    assert!(is_received(&|log| {
        log.save_snapshot(&snapshot(2, 30)).unwrap();
        log.append(&Batch { entries: &[entry(2, 31, 300)], hard_state: None }).unwrap();
    }));
}

/// Returns the newest snapshot that the log has a record of.
fn valid(disk: &SimDisk) -> walpb::Snapshot {
    wal::valid_snapshots(&disk.dir(), "wal").unwrap().pop().unwrap()
}

#[test]
fn purged_segments_are_freed_in_steps_unless_they_have_a_hard_link() {
    let folder = tempfile::tempdir().unwrap();
    let member = RealDir::open(folder.path()).unwrap();
    let mut log = Wal::create(&member, "wal", METADATA, &SMALL).unwrap();
    append(&mut log, 1..=30);
    log.save_snapshot(&snapshot(1, 29)).unwrap();
    log.release_to(29);
    let link = folder.path().join("link");
    std::fs::hard_link(folder.path().join("wal").join(&segments(&member)[0]), &link).unwrap();
    let content = std::fs::read(&link).unwrap();

    let purged = wal::purge(&member, "wal", 1).unwrap();
    assert!(purged.iter().all(|segment| !segments(&member).contains(&segment.name)));
    assert!(purged[0].shrink(1500).unwrap());
    assert_eq!(std::fs::read(&link).unwrap(), content);
    assert!(!purged[1].shrink(1500).unwrap(), "the purge has not freed the segment");
    assert!(purged[1].shrink(1500).unwrap());
}

#[test]
fn sync_markers_tell_a_lost_sector_from_a_torn_write() {
    for has_markers in [false, true] {
        let disk = SimDisk::new();
        let mut log = create(&disk);
        if has_markers {
            log.enable_sync_markers(7);
        }
        append(&mut log, 1..=4);
        drop(log);
        let segment =
            disk.dir().subdir("wal").unwrap().open(&segments(&disk.dir())[0], OpenMode::ReadWrite);
        segment.unwrap().write_at(&[0; 512], 512).unwrap();
        let entries = open(&disk).map(|(_, recovered)| recovered.entries.len());
        assert_eq!(entries.ok(), (!has_markers).then_some(1));
    }
}

#[test]
fn last_segment_that_is_zeroed_after_its_first_record_is_damaged() {
    let disk = SimDisk::new();
    append(&mut create(&disk), 1..=8);
    let (dir, last) = (disk.dir().subdir("wal").unwrap(), segments(&disk.dir()).pop().unwrap());
    dir.open(&last, OpenMode::ReadWrite).unwrap().write_at(&[0; 1_984], 16).unwrap();
    let error = open(&disk).map(drop).unwrap_err().to_string();
    assert!(error.contains("the segment has no metadata record"), "{error}");
}

#[test]
fn next_segment_never_takes_the_last_free_space() {
    let (disk, options) = (SimDisk::new(), Options { segment_bytes: 64_000 });
    let log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    for (free_bytes, fits) in [(64_999, false), (65_000, true)] {
        disk.set_capacity(Some(disk.used_bytes() + free_bytes));
        assert_eq!(log.preallocator().run().is_ok(), fits);
    }
}

#[test]
fn unreleased_bytes_are_those_of_the_full_segments_that_a_purge_must_keep() {
    let disk = SimDisk::new();
    let mut log = create(&disk);
    append(&mut log, 1..=40);
    for index in [0, 20, 41] {
        log.release_to(index);
        wal::purge(&disk.dir(), "wal", 1).unwrap();
        let full = segments(&disk.dir()).len() as u64 - 1;
        assert_eq!(log.unreleased_bytes(), full * SMALL.segment_bytes, "{index}");
    }
}

#[test]
fn wal_reads_many_records_with_few_calls() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 1 << 20 };
    append(&mut Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap(), 1..=500);
    disk.inject(Fault { times: u64::MAX, ..Fault::once(FaultKind::Read, 50) });
    assert_eq!(open(&disk).unwrap().1.entries.len(), 500);
}

/// The first sync of a block that was only preallocated costs another disk write.
#[test]
fn small_appends_write_zeros_ahead_and_keep_all_records() {
    let disk = SimDisk::new();
    let options = Options { segment_bytes: 1 << 20 };
    let mut log = Wal::create(&disk.dir(), "wal", METADATA, &options).unwrap();
    let dir = disk.dir().subdir("wal").unwrap();
    let name = segments(&disk.dir()).remove(0);
    dir.open(&name, OpenMode::ReadWrite).unwrap().write_at(&[0xff], 50_000).unwrap();
    append(&mut log, 1..=40);
    assert_eq!(read_file(&dir, &name)[50_000], 0);
    disk.crash(&mut LoseAll);
    assert_eq!(open(&disk).unwrap().1.entries.len(), 40);
}
