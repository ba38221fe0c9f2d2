use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use vfs::real::RealDir;

use super::*;
use crate::schema::{Revision, RowKey};
use crate::{DB_FILE, Snapshot};

const VALUE: &[u8] = b"the value that gets damaged";

fn row(revision: i64) -> RowKey {
    RowKey::put(Revision::first_of(revision))
}

fn filled(folder: &Path) -> (Arc<dyn Dir>, Writer) {
    let dir = RealDir::create(folder.join("member/snap")).unwrap();
    let (mut writer, _) = crate::open(&dir, &Options::default()).unwrap();
    writer.put_row(row(2), Bytes::from_static(VALUE));
    (3..500).for_each(|revision| writer.put_row(row(revision), Bytes::from_static(&[7; 30])));
    writer.set_consistent_index(500, 1);
    writer.take_commit().unwrap().run().unwrap();
    (dir, writer)
}

/// Changes the byte at this distance from each occurrence of `found`.
fn damage(dir: &Arc<dyn Dir>, found: &[u8], distance: u64) {
    let path = dir.path().join(DB_FILE);
    let (content, file) = (
        std::fs::read(&path).unwrap(),
        std::fs::OpenOptions::new().write(true).open(path).unwrap(),
    );
    for (at, _) in (0..).zip(content.windows(found.len())).filter(|(_, bytes)| *bytes == found) {
        file.write_all_at(b"!", at + distance).unwrap();
    }
}

fn drain(mut snapshot: Snapshot) -> Result<(), Error> {
    while snapshot.read(&mut [0; 3000])? > 0 {}
    Ok(())
}

#[test]
fn damaged_value_gives_no_snapshot_or_defragmentation_until_it_is_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, mut writer) = filled(folder.path());
    drain(writer.view().checked_snapshot()).unwrap();
    damage(&dir, VALUE, 0);
    assert!(drain(writer.view().checked_snapshot()).unwrap_err().is_damage());
    for _ in 0..2 {
        assert_eq!(writer.reader().damage().unwrap().cause, Cause::Checksum);
        writer.reader().set_last_copy(true);
        assert!(drain(writer.view().checked_snapshot()).is_err());
        let refusal = writer.take_defrag().unwrap().run().unwrap_err().to_string();
        assert!(
            refusal.contains(&format!("--accept-damage --data-dir {}`", folder.path().display())),
            "{refusal}"
        );
        drop(writer);
        assert!(crate::open(&dir, &Options::default()).unwrap_err().is_damage());
        writer = crate::open_keeping_leftovers(&dir, &Options::default(), &mut ()).unwrap().0;
    }
    drop(writer);
    crate::open_accepting_damage(&dir, &Options::default())
        .unwrap()
        .0
        .take_defrag()
        .unwrap()
        .run()
        .unwrap();
    drain(crate::open(&dir, &Options::default()).unwrap().0.view().checked_snapshot()).unwrap();
}

#[test]
fn no_entry_is_applied_to_a_damaged_page_of_the_last_copy() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, writer) = filled(folder.path());
    writer.reader().set_last_copy(true);
    damage(&dir, VALUE, 0);
    assert!(writer.view().row(row(2)).is_err_and(|error| error.is_damage()));
}

#[test]
fn scrub_finds_a_damaged_value() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, writer) = filled(folder.path());
    let pass = || -> Result<(), Error> {
        let mut scrub = crate::Scrub::default();
        while writer.reader().scrub(&mut scrub, 4096)?.is_some() {}
        Ok(())
    };
    pass().unwrap();
    damage(&dir, VALUE, 0);
    assert!(pass().unwrap_err().is_damage());
}

#[test]
fn defragmentation_of_the_last_copy_does_not_hide_damage_that_it_finds() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, mut writer) = filled(folder.path());
    writer.reader().set_last_copy(true);
    damage(&dir, VALUE, 0);
    let refusal = writer.take_defrag().unwrap().step(&mut crate::Rewrite::default(), u64::MAX);
    assert!(refusal.unwrap_err().is_damage() && writer.reader().damage().is_some());
}

#[test]
fn branch_page_that_is_damaged_after_its_check_fails_the_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, writer) = filled(folder.path());
    let mut begun = writer.view().checked_snapshot();
    begun.prepare().unwrap();
    // A page has its flags at offset 8, and elements of 16 bytes from offset 16.
    let path = dir.path().join(DB_FILE);
    let branch =
        std::fs::read(&path).unwrap().chunks(4096).position(|page| page[8..10] == [1, 0]).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&[1], branch as u64 * 4096 + 47).unwrap();
    assert!(drain(begun).unwrap_err().to_string().contains("different bytes"));
}

#[test]
fn commit_that_meets_a_damaged_page_comes_back() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, mut writer) = filled(folder.path());
    damage(&dir, VALUE, 0);
    writer.delete_row(row(3));
    let attempt = writer.take_commit().unwrap().try_run(u64::MAX, &Default::default);
    assert!(attempt.unwrap().unwrap_err().take_damage().is_some());
}

#[test]
fn damage_outside_the_key_bucket_refuses_the_open_with_or_without_a_digest() {
    let folder = tempfile::tempdir().unwrap();
    let dir = filled(folder.path()).0;
    let refusal = || crate::open_keeping_leftovers(&dir, &Options::default(), &mut ()).unwrap_err();
    damage(&dir, b"key", 2);
    assert!(matches!(refusal(), Error::Damaged { .. }));
    let file = dir.open(DB_FILE, vfs::OpenMode::ReadWrite).unwrap();
    [80, 4096 + 80].into_iter().for_each(|at| file.write_at(&[0; 24], at).unwrap());
    assert!(matches!(refusal(), Error::BucketMissing { .. }));
}

/// `etcdctl backup` of 3.5 writes this database unless it has `--with-v3`.
#[test]
fn v2_backup_without_a_key_bucket_is_not_taken_for_damage() {
    let folder = tempfile::tempdir().unwrap();
    let dir = RealDir::create(folder.path().join("member/snap")).unwrap();
    let db = bolt::Db::open(&dir, DB_FILE, &bolt::Options::default()).unwrap();
    let mut tx = db.write().unwrap();
    for name in ["cluster", "members", "members_removed"] {
        tx.create_bucket_if_missing(name.as_bytes()).unwrap();
    }
    let mut meta = tx.create_bucket_if_missing(b"meta").unwrap();
    meta.put(b"consistent_index", &7_u64.to_be_bytes()).unwrap();
    tx.commit().unwrap();
    drop(db);

    let view = crate::open(&dir, &Options::default()).unwrap().0.view();
    assert_eq!(crate::schema::meta::consistent_index(&view).unwrap(), 7);
    assert_eq!(view.last_tree_row().unwrap(), None);
}

#[test]
fn database_that_etcd_has_written_is_unconfirmed() {
    let folder = tempfile::tempdir().unwrap();
    let dir = filled(folder.path()).0;
    let is_unconfirmed = || {
        let reader = crate::open(&dir, &Options::default()).unwrap().1;
        reader.load_unconfirmed(&*dir).unwrap();
        reader.is_unconfirmed()
    };
    assert!(!is_unconfirmed());
    let file = dir.open(DB_FILE, vfs::OpenMode::ReadWrite).unwrap();
    [80, 4096 + 80].into_iter().for_each(|at| file.write_at(&[0; 24], at).unwrap());
    assert!(is_unconfirmed());
}
