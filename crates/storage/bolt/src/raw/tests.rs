use vfs::sim::SimDisk;
use vfs::{Dir, OpenMode};

use super::*;
use crate::{Db, Options};

/// Makes a database with a tree of two levels, a nested bucket, and a stored free list.
fn database() -> (Arc<dyn Dir>, Vec<u8>) {
    let dir: Arc<dyn Dir> = SimDisk::new().dir();
    let options =
        Options { page_size: 512, sync_freelist: true, grow_bytes: 0, ..Options::default() };
    let db = Db::open(&dir, "db", &options).unwrap();
    for round in 0..3_u8 {
        let mut tx = db.write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
        for key in 0..40_u8 {
            bucket.put(&[key + 1, round], &[round; 20]).unwrap();
        }
        bucket.create_bucket(&[200, round]).unwrap().put(b"k", &[7; 600]).unwrap();
        tx.commit().unwrap();
    }
    drop(db);
    let file = dir.open("db", OpenMode::Read).unwrap();
    let mut bytes = vec![0; index(file.len_bytes().unwrap())];
    file.read_at(&mut bytes, 0).unwrap();
    (dir, bytes)
}

fn put_file(dir: &Arc<dyn Dir>, bytes: &[u8]) -> Arc<dyn File> {
    let file = dir.open("copy", OpenMode::Truncate).unwrap();
    file.write_at(bytes, 0).unwrap();
    file
}

/// Reads all that tools can read. Returns the number of leaf elements.
fn read_all(file: &PageFile) -> usize {
    let mut elements = 0;
    for id in 0..file.high_water() {
        let Ok(mut page) = file.read(id) else { continue };
        for index in 0..page.count() {
            elements += usize::from(page.leaf(index).is_ok() && page.leaf_bytes(index).is_ok());
            let _ = page.branch(index);
        }
        let _ = (page.free_pages(), page.meta());
        let _ = page.clear_elements(1, None, file.page_size());
    }
    elements
}

#[test]
fn damaged_pages_are_read_without_a_panic() {
    let (dir, bytes) = database();
    let intact = PageFile::new(put_file(&dir, &bytes)).unwrap();
    assert!(read_all(&intact) >= 120);
    let mut random = 1_u64;
    let mut next = |below: usize| {
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        index(random >> 33) % below
    };
    let options = Options { read_only: true, ..Options::default() };
    for _ in 0..500 {
        let mut damaged = bytes.clone();
        for _ in 0..=next(4) {
            // Most bytes that decide something are at the start of a page.
            let at = next(bytes.len() / 512) * 512 + next(64);
            damaged[at] = u8::try_from(next(256)).unwrap();
        }
        if let Ok(file) = PageFile::new(put_file(&dir, &damaged)) {
            read_all(&file);
        }
        if let Ok(db) = Db::open(&dir, "copy", &options) {
            let tx = db.read();
            let _ = (tx.pages(), tx.check_from(4));
            if let Ok(Some(bucket)) = tx.bucket(b"b") {
                let _ = bucket.usage();
            }
        }
    }
}

#[test]
fn cleared_elements_leave_a_valid_page() {
    let (dir, bytes) = database();
    let file = PageFile::new(put_file(&dir, &bytes)).unwrap();
    let options = Options { read_only: true, ..Options::default() };
    let pages = Db::open(&dir, "db", &options).unwrap().read().pages().unwrap();
    let leaf = pages.iter().find(|page| page.page_type == Some(PageType::Leaf) && page.count > 4);
    let mut page = file.read(leaf.unwrap().id).unwrap();
    let keys = |page: &RawPage| -> Vec<Vec<u8>> {
        (0..page.count()).map(|index| page.leaf(index).unwrap().0.to_vec()).collect()
    };
    let mut expected = keys(&page);
    expected.drain(1..3);
    assert_eq!(page.clear_elements(1, Some(3), 512), Ok(false));
    assert_eq!(keys(&page), expected);
    file.write(&page).unwrap();
    let problems = Db::open(&dir, "copy", &options).unwrap().read().check();
    assert!(matches!(&problems[..], [only] if only.what.contains("checksum")), "{problems:?}");
    assert!(page.clear_elements(9999, None, 512).is_err());
}
