//! The order and the amount of disk reads, in a file whose leaves are out of order.

use bolt::{Db, Error, Options, ReadTx};

use crate::common::Random;

const KEYS: u64 = 3000;

/// Each leaf has overflow pages.
const VALUE_BYTES: usize = 3000;

/// Returns a database on the build's disk, because `/tmp` may be in memory.
fn aged_database() -> (tempfile::TempDir, Db) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let dir = vfs::real::RealDir::open(folder.path()).unwrap();
    let options = Options { sync: false, initial_map_bytes: 1 << 30, ..Options::default() };
    let (db, mut random) = (Db::open(&dir, "db", &options).unwrap(), Random(1));
    for round in 0..10 {
        let mut tx = db.write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"key").unwrap();
        for key in (0..KEYS).filter(|_| round == 0 || random.below(10) == 0) {
            bucket.put(&key.to_be_bytes(), &[round; VALUE_BYTES]).unwrap();
        }
        tx.commit().unwrap();
    }
    db.sync().unwrap();
    // Only a file that has pages when it is opened begins cold.
    drop(db);
    (folder, Db::open(&dir, "db", &options).unwrap())
}

fn is_cached(tx: &ReadTx, key: u64) -> bool {
    match tx.bucket(b"key").unwrap().unwrap().cached_only().get(&key.to_be_bytes()) {
        Ok(value) => value.is_some(),
        Err(Error::Uncached) => false,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn scanner_visits_the_leaves_in_the_order_of_the_file() {
    let (_folder, db) = aged_database();
    let mut visits = Vec::new();
    let findings = db.read().scanner(b"key").finish(&mut |key, _| {
        visits.push((key.as_ptr().addr(), key.to_vec()));
    });
    assert_eq!((findings.problems, visits.len() as u64), (Vec::new(), KEYS));
    assert!(visits.is_sorted() && !visits.is_sorted_by_key(|(_, key)| key));
}

/// Drops the database from the page cache. Returns false, and skips the test, if that is not possible.
fn evict_or_skip(folder: &tempfile::TempDir, tx: &ReadTx) -> bool {
    tx.release_memory();
    let file = std::fs::OpenOptions::new().read(true).open(folder.path().join("db")).unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    let is_evicted = !is_cached(tx, 0);
    if !is_evicted {
        testenv::skip("disk", "this file system does not evict or report cached pages");
    }
    is_evicted
}

#[test]
fn prefetch_reads_the_leaves_of_its_keys_and_no_others() {
    let (folder, db) = aged_database();
    let tx = db.read();
    if !evict_or_skip(&folder, &tx) {
        return;
    }
    let keys = (1000..1400).step_by(20);
    let before = bytes_read();
    tx.bucket(b"key").unwrap().unwrap().prefetch(keys.clone().map(u64::to_be_bytes));
    let per_key = (bytes_read() - before) / 20;
    assert!((VALUE_BYTES..=32 << 10).contains(&per_key), "{per_key} bytes for each key");
    testenv::wait_until("the leaves are cached", || keys.clone().all(|key| is_cached(&tx, key)));
}

#[test]
fn uncached_reads_fetch_only_their_own_leaves_and_those_that_a_cursor_needs_next() {
    let (folder, db) = aged_database();
    let tx = db.read();
    if !evict_or_skip(&folder, &tx) {
        return;
    }
    let (bucket, before) = (tx.bucket(b"key").unwrap().unwrap(), bytes_read());
    for key in (0..KEYS).step_by(100) {
        assert_eq!(bucket.get(&key.to_be_bytes()).unwrap().unwrap().len(), VALUE_BYTES);
    }
    let per_get = (bytes_read() - before) / 30;
    assert!(per_get <= 32 << 10, "a get has read {per_get} bytes");

    let (mut cursor, before) = (bucket.cursor(), bytes_read());
    (0..500).for_each(|_| assert_eq!(cursor.next().unwrap().unwrap().1.len(), VALUE_BYTES));
    let per_key = (bytes_read() - before) / 500;
    assert!(per_key <= 4 * VALUE_BYTES, "a cursor has read {per_key} bytes for each key");
}

/// Returns how much this thread has read from disks.
fn bytes_read() -> usize {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")).unwrap().parse().unwrap()
}
