//! Checksums: damage gives no wrong value, and no commit or copy hides it.

use std::sync::Arc;

use bolt::{Db, Error, Mismatch, Options};
use vfs::real::RealDir;
use vfs::sim::SimDisk;
use vfs::{Dir, OpenMode};

use crate::common::read_model;

const VALUE: &[u8] = b"the value that gets damaged";

fn open(dir: &Arc<dyn Dir>) -> Result<Db, Error> {
    Db::open(dir, "db", &Options { page_size: 1024, grow_bytes: 0, ..Options::default() })
}

fn put(db: &Db, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), Error> {
    let mut tx = db.write()?;
    tx.create_bucket_if_missing(bucket)?.put(key, value)?;
    tx.commit().map(drop)
}

/// Returns a database with [`VALUE`] in one of two buckets.
fn filled(dir: &Arc<dyn Dir>, bucket_of_value: &[u8]) -> Db {
    let db = open(dir).unwrap();
    for key in 0..30_u8 {
        put(&db, [b"key", b"aux"][usize::from(key % 2)], &[key], &[key; 100]).unwrap();
    }
    put(&db, bucket_of_value, b"victim", VALUE).unwrap();
    db
}

fn content(dir: &Arc<dyn Dir>) -> Vec<u8> {
    let file = dir.open("db", OpenMode::Read).unwrap();
    let mut content = vec![0; file.len_bytes().unwrap().try_into().unwrap()];
    file.read_at(&mut content, 0).unwrap();
    content
}

fn overwrite(dir: &Arc<dyn Dir>, at: usize, bytes: &[u8]) {
    dir.open("db", OpenMode::ReadWrite).unwrap().write_at(bytes, at as u64).unwrap();
}

fn damage(dir: &Arc<dyn Dir>) {
    let at = content(dir).windows(VALUE.len()).position(|found| found == VALUE).unwrap();
    overwrite(dir, at, b"T");
}

fn victim(db: &Db) -> Result<Vec<u8>, Error> {
    Ok(db.read().bucket(b"key")?.unwrap().get(b"victim")?.unwrap().to_vec())
}

#[test]
fn flipped_bit_in_any_byte_is_found_at_open_or_changes_nothing() {
    let dir = SimDisk::new().dir();
    let model = read_model(&filled(&dir, b"key").read()).unwrap();
    let (intact, mut found) = (content(&dir), 0);
    // A damaged meta page makes the previous commit the current one.
    for (at, byte) in intact.iter().enumerate().skip(2048).step_by(7) {
        overwrite(&dir, at, &[byte ^ 1 << (at % 8)]);
        match open(&dir) {
            Ok(db) if db.opened().mismatch.is_none() => {
                assert_eq!(read_model(&db.read()).unwrap(), model)
            }
            Ok(_) | Err(_) => found += 1,
        }
        overwrite(&dir, at, &[*byte]);
    }
    assert!(found > 3000 / 7, "{found}");
}

#[test]
fn mismatch_names_its_part_and_outlasts_commits_until_it_is_accepted() {
    for (bucket, mismatch) in [(b"key", Mismatch::Keys), (b"aux", Mismatch::Others)] {
        let dir = SimDisk::new().dir();
        drop(filled(&dir, bucket));
        damage(&dir);
        for _ in 0..2 {
            let db = open(&dir).unwrap();
            assert_eq!(db.opened().mismatch, Some(mismatch));
            assert!(db.read().damage().is_some() && db.read().check().len() == 1);
            put(&db, bucket, b"victim", b"another value").unwrap();
        }
        let accepted =
            Db::open(&dir, "db", &Options { accepts_damage: true, ..Options::default() });
        put(&accepted.unwrap(), bucket, b"later", b"1").unwrap();
        assert_eq!(open(&dir).unwrap().read().damage(), None);
    }
}

#[test]
fn file_without_a_digest_is_adopted() {
    let dir = SimDisk::new().dir();
    drop(filled(&dir, b"key"));
    damage(&dir);
    [80, 1024 + 80].into_iter().for_each(|at| overwrite(&dir, at, &[0; 24]));
    put(&open(&dir).unwrap(), b"key", b"later", b"1").unwrap();
    assert_eq!(open(&dir).unwrap().read().check(), []);
}

#[test]
fn damage_in_an_open_file_fails_reads_commits_and_copies_of_that_page() {
    let folder = tempfile::tempdir().unwrap();
    let dir = RealDir::open(folder.path()).unwrap();
    let db = filled(&dir, b"key");
    assert_eq!(victim(&db).unwrap(), VALUE);
    damage(&dir);
    assert!(matches!(put(&db, b"key", b"victim2", b"1"), Err(Error::Corrupt { .. })));
    assert!(db.read().damage().unwrap().contains("checksum") && victim(&db).is_err());
    assert!(db.read().copy_compact(&open(&SimDisk::new().dir()).unwrap()).is_err());
    put(&db, b"aux", b"elsewhere", b"1").unwrap();

    db.read().set_last_copy(true);
    assert!(victim(&db).is_err());
    assert!(matches!(put(&db, b"key", b"victim2", b"1"), Err(Error::Corrupt { .. })));
    drop(db);
    assert_eq!(open(&dir).unwrap().opened().mismatch, Some(Mismatch::Keys));
}

#[test]
fn page_that_was_verified_is_hashed_again_when_that_is_forgotten() {
    let folder = tempfile::tempdir().unwrap();
    let dir = RealDir::open(folder.path()).unwrap();
    let db = filled(&dir, b"key");
    victim(&db).unwrap();
    damage(&dir);
    db.read().forget_verified();
    assert!(victim(&db).is_err());
}

#[test]
fn scan_reports_a_page_whose_access_would_end_the_process() {
    let folder = tempfile::tempdir().unwrap();
    let dir = RealDir::open(folder.path()).unwrap();
    let db = filled(&dir, b"key");
    // Like a bad sector, the end of a truncated file gives SIGBUS in a memory map.
    dir.open("db", OpenMode::ReadWrite).unwrap().set_len(0).unwrap();
    let problem = db.read().check().remove(0);
    assert!(problem.what.contains("cannot be read") && !problem.is_read_error);
}

#[test]
fn stored_digest_never_changes() {
    let dir = SimDisk::new().dir();
    let db = filled(&dir, b"key");
    let meta = usize::try_from(db.read().tx_id() % 2).unwrap() * 1024;
    assert_eq!(
        content(&dir)[meta + 80..][..16],
        [73, 7, 81, 241, 199, 54, 134, 19, 36, 149, 139, 247, 153, 220, 80, 192]
    );
}

#[test]
fn damaged_length_of_a_page_fails_commits_without_a_panic() {
    let mut refusals = 0;
    for commits in 0..40_u8 {
        let folder = tempfile::tempdir().unwrap();
        let dir = RealDir::open(folder.path()).unwrap();
        let options = Options { page_size: 1024, sync: false, ..Options::default() };
        let db = Db::open(&dir, "db", &options).unwrap();
        (0..commits).for_each(|key| put(&db, b"key", &[key], &[key; 300]).unwrap());
        let file = content(&dir);
        let number = |at: usize| u64::from_le_bytes(file[at..at + 8].try_into().unwrap());
        let (_, root) = (number(64), number(32)).max((number(1024 + 64), number(1024 + 32)));
        // The overflow count of the root page.
        overwrite(&dir, usize::try_from(root).unwrap() * 1024 + 12, &[1]);
        let failure = (100..120).find_map(|key| put(&db, b"key", &[key], &[key; 300]).err());
        refusals += usize::from(matches!(failure, Some(Error::Corrupt { .. })));
    }
    assert!(refusals > 0);
}
