//! Scrubbing in steps: it reaches every page in use, and commits between the steps cause no finding.

use bolt::{Db, Error, Options, Scrub};
use vfs::OpenMode;
use vfs::sim::{Fault, FaultKind, SimDisk};

const BUCKETS: [&[u8]; 3] = [b"a", b"key", b"z"];

fn put(db: &Db, buckets: &[&[u8]], keys: std::ops::Range<u32>) {
    let mut tx = db.write().unwrap();
    for name in buckets {
        let mut bucket = tx.create_bucket_if_missing(name).unwrap();
        for key in keys.clone() {
            // Long keys make a deep tree, and some values need overflow pages.
            let value = vec![0xAB; if key % 40 == 0 { 3000 } else { 50 }];
            bucket.put(&key.to_be_bytes().repeat(25), &value).unwrap();
        }
    }
    tx.commit().unwrap();
}

fn filled(disk: &SimDisk) -> Db {
    let options = Options { page_size: 1024, grow_bytes: 64 << 10, ..Options::default() };
    let db = Db::open(&disk.dir(), "db", &options).unwrap();
    put(&db, &BUCKETS, 0..100);
    db
}

/// Runs a pass, and returns the number of its steps.
fn pass(db: &Db, step_bytes: u64, mut between: impl FnMut()) -> Result<u32, Error> {
    let (mut scrub, mut steps) = (Scrub::default(), 0);
    while scrub.step(db, step_bytes)?.is_some() {
        steps += 1;
        assert!(steps < 200, "the pass does not end");
        between();
    }
    Ok(steps)
}

#[test]
fn scrub_finds_a_byte_that_changed_on_disk_in_any_page_with_values() {
    let disk = SimDisk::new();
    let db = filled(&disk);
    let file = disk.dir().open("db", OpenMode::ReadWrite).unwrap();
    let mut content = vec![0; usize::try_from(db.read().size_bytes()).unwrap()];
    file.read_at(&mut content, 0).unwrap();
    let mut damaged = 0;
    for (id, bytes) in (0..).zip(content.chunks(1024)) {
        let Some(at) = bytes.windows(8).position(|bytes| bytes == [0xAB; 8]) else { continue };
        // The map of a simulated file is a copy, like a page cache that hides the damage.
        file.write_at(&[0xAA], id * 1024 + at as u64).unwrap();
        for step_bytes in [1, 20_000, u64::MAX] {
            let found = pass(&db, step_bytes, || ());
            // An overflow page is reported with the first page of its node.
            let is_found =
                matches!(found, Err(Error::Corrupt { page, .. }) if page <= id && id - page < 8);
            assert!(is_found, "page {id}: {found:?}");
        }
        file.write_at(&[0xAB], id * 1024 + at as u64).unwrap();
        damaged += 1;
    }
    assert!(damaged > 50, "{damaged}");
    assert_eq!(pass(&db, u64::MAX, || ()).unwrap(), 1);
}

#[test]
fn scrub_ends_without_a_finding_while_rows_are_appended_and_pages_are_reused() {
    let disk = SimDisk::new();
    let db = filled(&disk);
    let mut next = 100;
    let steps = pass(&db, 5000, || {
        // The file grows by more than a step reads.
        put(&db, &[b"z"], next..next + 50);
        put(&db, &BUCKETS, 20..30);
        next += 50;
    });
    assert!(steps.unwrap() > 3);
}

#[test]
fn scrub_reads_a_file_of_large_values_about_once() {
    let db = Db::open(&SimDisk::new().dir(), "db", &Options::default()).unwrap();
    let mut tx = db.write().unwrap();
    let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
    for key in 0..300_u32 {
        bucket.put(&key.to_be_bytes(), &[1; 5000]).unwrap();
    }
    tx.commit().unwrap();
    let read = Scrub::default().step(&db, u64::MAX).unwrap().unwrap();
    assert!((300 * 5000..db.read().size_bytes() * 5 / 4).contains(&read), "{read}");
}

#[test]
fn read_error_is_damage_only_if_another_copy_can_repair_it() {
    for is_last_copy in [false, true] {
        let disk = SimDisk::new();
        let db = filled(&disk);
        db.read().set_last_copy(is_last_copy);
        disk.inject(Fault { times: 2, ..Fault::once(FaultKind::Read, 0) });
        pass(&db, u64::MAX, || ()).unwrap_err();
        assert_eq!(db.read().damage().is_none(), is_last_copy);
    }
}
