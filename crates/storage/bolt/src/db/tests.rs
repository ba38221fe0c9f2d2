use vfs::real::RealDir;

use super::*;

fn put(db: &Db, key: &[u8]) -> Result<CommitStats, Error> {
    let mut tx = db.write()?;
    tx.create_bucket_if_missing(b"key")?.put(key, b"value")?;
    tx.commit()
}

/// Some network and overlay file systems keep showing old pages through a memory map. Readers would then miss rows.
#[test]
fn commit_fails_if_memory_map_does_not_show_written_pages() {
    let folder = tempfile::tempdir().unwrap();
    let dir = RealDir::open(folder.path()).unwrap();
    let db = Db::open(&dir, "db", &Options::default()).unwrap();
    put(&db, b"a").unwrap();

    // Replace the memory map by one of a copy of the file, which does not show later writes.
    std::fs::copy(folder.path().join("db"), folder.path().join("old")).unwrap();
    let before = db.read().snapshot;
    let mapped = before.view.map.bytes().len() as u64;
    let old = dir.open("old", OpenMode::Read).unwrap().map(mapped).unwrap();
    let stale = Snapshot {
        file: Arc::clone(&before.file),
        view: Arc::new(View::new(old, before.page_size())),
        ..Snapshot::clone(&before)
    };
    *db.current() = Arc::new(stale);

    let Err(Error::Corrupt { file, page, what, .. }) = put(&db, b"b") else {
        panic!("the commit succeeds")
    };
    assert_eq!(file, folder.path().join("db").display().to_string());
    assert!(page >= 2, "{page}");
    assert!(what.starts_with("the memory map does not reflect writes"), "{what}");
    assert!(matches!(db.write(), Err(Error::Poisoned { .. })));
}

#[test]
fn read_error_of_the_memory_map_fails_a_scan_and_records_no_damage() {
    let folder = tempfile::tempdir().unwrap();
    let dir = RealDir::open(folder.path()).unwrap();
    let db = Db::open(&dir, "db", &Options::default()).unwrap();
    put(&db, b"a").unwrap();

    // The map of a truncated file fails like that of a failing disk.
    let (intact, other) = (db.read(), dir.open("other", OpenMode::Create).unwrap());
    other.set_len(intact.size_bytes()).unwrap();
    let view = View::new(other.map(intact.size_bytes()).unwrap(), intact.snapshot.page_size());
    other.set_len(0).unwrap();
    let snapshot = Snapshot { view: Arc::new(view), ..Snapshot::clone(&intact.snapshot) };
    let failing = ReadTx { snapshot: Arc::new(snapshot) };

    let error = failing.corrupt(failing.check().remove(0));
    assert!(matches!(&error, Error::Io { source, .. } if !vfs::is_unreadable(source)), "{error}");
    assert_eq!((intact.damage(), intact.check()), (None, vec![]));
}
