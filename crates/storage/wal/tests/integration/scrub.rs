//! Scrubbing a log that is being written and purged.

use std::sync::Arc;

use bytes::Bytes;
use vfs::sim::{Fault, FaultKind, KeepAll, SimDisk};
use vfs::{Dir, OpenMode};
use wal::{Batch, Error, Options, Scrubber, Wal};

use crate::support::{entry, names, read_file};

fn append(wal: &mut Wal, count: u64) {
    for _ in 0..count {
        let entries = [entry(1, wal.last_index() + 1, 300)];
        wal.append(&Batch { entries: &entries, hard_state: None }).unwrap();
    }
}

/// Returns a log with three full segments and a last one that has a few entries.
fn filled(parent: &Arc<dyn Dir>) -> (Wal, Scrubber, Arc<dyn Dir>, Vec<String>) {
    let options = Options { segment_bytes: 3000 };
    let mut wal = Wal::create(parent, "wal", Bytes::from_static(b"\x08\x01"), &options).unwrap();
    let scrubber = wal.scrubber();
    append(&mut wal, 34);
    let dir = parent.subdir("wal").unwrap();
    let segments: Vec<_> = names(&dir).into_iter().filter(|name| name.ends_with(".wal")).collect();
    assert_eq!(segments.len(), 4);
    (wal, scrubber, dir, segments)
}

/// Runs a pass, and returns the number of bytes that it verified.
fn pass(scrubber: &Scrubber, mut between: impl FnMut()) -> Result<u64, Error> {
    let (mut scrub, mut total) = (scrubber.begin(), 0);
    while let Some(bytes) = scrub.step(500)? {
        total += bytes;
        between();
    }
    Ok(total)
}

#[test]
fn scrub_finds_changed_and_zeroed_records_in_every_segment() {
    let disk = SimDisk::new();
    let (_wal, scrubber, dir, segments) = filled(&disk.dir());
    for name in &segments {
        let (file, content) = (dir.open(name, OpenMode::ReadWrite).unwrap(), read_file(&dir, name));
        // Zeros from a record's start on look like the end of the segment, and elsewhere like a torn write.
        let zeros = vec![0; content.len()];
        for (offset, damage) in
            [(200, &[!content[200]][..]), (512, &zeros[512..]), (16, &zeros[16..])]
        {
            file.write_at(damage, offset).unwrap();
            let found = pass(&scrubber, || ());
            assert!(matches!(found, Err(Error::Corrupt { .. })), "{name} at {offset}: {found:?}");
            file.write_at(&content, 0).unwrap();
        }
    }
    assert!(pass(&scrubber, || ()).unwrap() > 34 * 300);
}

#[test]
fn scrub_ignores_a_write_in_progress() {
    let disk = SimDisk::new();
    let (_wal, scrubber, dir, segments) = filled(&disk.dir());
    let before = pass(&scrubber, || ()).unwrap();
    let full: usize = segments[..3].iter().map(|name| read_file(&dir, name).len()).sum();
    let last = dir.open(&segments[3], OpenMode::ReadWrite).unwrap();
    last.write_at(&[0xFF; 100], before - full as u64).unwrap();
    assert_eq!(pass(&scrubber, || ()).unwrap(), before);
}

#[test]
fn scrub_ends_without_a_finding_while_segments_are_cut_and_purged() {
    for keep in 1..8 {
        let disk = SimDisk::new();
        let (mut wal, scrubber, ..) = filled(&disk.dir());
        let verified = pass(&scrubber, || {
            append(&mut wal, 5);
            wal.release_to(wal.last_index());
            wal::purge(&disk.dir(), "wal", keep).unwrap();
        });
        assert!(verified.unwrap() >= 3000);
        assert!(pass(&scrubber, || ()).unwrap() > 0);
    }
}

#[test]
fn only_a_request_replaces_the_segments_and_with_one_cut() {
    let disk = SimDisk::new();
    let (mut wal, scrubber, ..) = filled(&disk.dir());
    assert_eq!(scrubber.replacement(), None);
    scrubber.request_replacement();
    append(&mut wal, 3);
    assert_eq!(scrubber.replacement(), Some(wal::Replacement::Cut { seq: 4, index: 36 }));
}

#[test]
fn only_damage_in_the_newest_snapshot_file_is_a_finding() {
    let disk = SimDisk::new();
    for index in [1, 2] {
        let mut snapshot = proto::raftpb::Snapshot::default();
        (snapshot.metadata.term, snapshot.metadata.index) = (1, index);
        wal::snap::save(&disk.dir(), &snapshot).unwrap();
        wal::snap::check_newest(&disk.dir()).unwrap();
        disk.flip_bit(&wal::snap::file_name(1, index), 9).unwrap();
        wal::snap::check_newest(&disk.dir()).unwrap_err();
    }
}

#[test]
fn bad_sector_is_damage_and_another_read_error_is_not() {
    for is_bad_sector in [true, false] {
        let disk = SimDisk::new();
        let options = Options { segment_bytes: 1 << 20 };
        let mut wal = Wal::create(&disk.dir(), "wal", "metadata".into(), &options).unwrap();
        let scrubber = wal.scrubber();
        // These need more than one read.
        append(&mut wal, 300);
        let mut scrub = scrubber.begin();
        scrub.step(500).unwrap();
        if is_bad_sector {
            disk.inject(Fault::once(FaultKind::Read, 0));
        } else {
            // This makes the open file's handle invalid.
            disk.crash(&mut KeepAll);
        }
        let error = scrub.step(u64::MAX).unwrap_err();
        assert_eq!(matches!(error, Error::Corrupt { .. }), is_bad_sector, "{error}");
    }
}
