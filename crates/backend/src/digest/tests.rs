use bytes::Bytes;
use proptest::prelude::*;
use vfs::real::RealDir;
use vfs::sim::SimDisk;
use vfs::{Dir, OpenMode};

use super::*;
use crate::schema::{Revision, RowKey};
use crate::{DB_FILE, Options};

const VALUE: &[u8] = b"the value that gets damaged";

fn open(dir: &Arc<dyn Dir>, keeps_digest: bool) -> Writer {
    let options = Options { initial_map_bytes: 1 << 20, ..Options::default() };
    let (mut writer, _) = crate::open(dir, &options).unwrap();
    if keeps_digest {
        writer.keep_digest(Some(dir.open(DIGEST_FILE, OpenMode::Create).unwrap())).unwrap();
    }
    writer
}

fn row(revision: i64) -> RowKey {
    RowKey::put(Revision::first_of(revision))
}

fn commit(writer: &mut Writer) {
    writer.take_commit().unwrap().run().unwrap();
}

/// Reads a snapshot to its end, and returns its digest.
fn stream(writer: &Writer) -> Result<Option<Digest>, Error> {
    let mut snapshot = writer.reader().digest_check().into_snapshot();
    let digest = snapshot.prepare().map_err(|error| snapshot.diagnose(error))?;
    drain(snapshot).map(|()| digest)
}

fn drain(mut snapshot: Snapshot) -> Result<(), Error> {
    while snapshot.remaining_bytes() > 0 {
        snapshot.read(&mut [0; 3000]).map_err(|error| snapshot.diagnose(error))?;
    }
    Ok(())
}

#[test]
fn page_with_two_references_fails_a_snapshot_until_a_defragmentation() {
    use std::os::unix::fs::FileExt as _;
    let folder = tempfile::tempdir().unwrap();
    let (dir, path) = (RealDir::open(folder.path()).unwrap(), folder.path().join(DB_FILE));
    let mut writer = open(&dir, true);
    (2..500).for_each(|revision| writer.put_row(row(revision), Bytes::from_static(VALUE)));
    commit(&mut writer);
    // A leaf claims the next one as its overflow page. That count is at offset 12.
    let content = std::fs::read(&path).unwrap();
    let has_rows = |page: &[u8]| page.windows(VALUE.len()).any(|found| found == VALUE);
    let pages: Vec<bool> = content.chunks(4096).map(has_rows).collect();
    let leaf = pages.windows(2).position(|pair| pair == [true, true]).unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&[1], leaf as u64 * 4096 + 12).unwrap();
    assert!(stream(&writer).unwrap_err().to_string().contains("two references"));
    assert!(!writer.reader().integrity().is_damaged);
    writer.take_defrag().unwrap().run().unwrap();
    stream(&writer).unwrap();
}

#[test]
fn hash_of_a_row_never_changes() {
    assert_eq!(Digest::of_row(b"key", b"value").to_string(), "6f25c498cca2ebde");
}

#[test]
fn damaged_branch_page_fails_a_snapshot_and_a_stepwise_defragmentation() {
    use std::os::unix::fs::FileExt as _;
    let folder = tempfile::tempdir().unwrap();
    let (dir, path) = (RealDir::open(folder.path()).unwrap(), folder.path().join(DB_FILE));
    let mut writer = open(&dir, true);
    (2..500).for_each(|revision| writer.put_row(row(revision), Bytes::from_static(VALUE)));
    commit(&mut writer);
    stream(&writer).unwrap();
    let mut begun = writer.reader().digest_check().into_snapshot();
    begun.prepare().unwrap();

    // A page has its flags at offset 8, and elements of 16 bytes from offset 16. Each begins with the distance to its key.
    let (content, page_bytes) = (std::fs::read(&path).unwrap(), 4096);
    let branch = content.chunks(page_bytes).position(|page| page[8..10] == [1, 0]).unwrap();
    let element = branch * page_bytes + 32;
    let key = element + u32::from_le_bytes(content[element..][..4].try_into().unwrap()) as usize;
    let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
    // The scan has read the page's child pointers already, but the copy has not.
    file.write_all_at(&[1], element as u64 + 15).unwrap();
    assert!(drain(begun).unwrap_err().to_string().contains("different bytes"));
    file.write_all_at(&[0], element as u64 + 15).unwrap();
    file.write_all_at(&[1], key as u64).unwrap();
    writer.reader().digest_check().run(&mut || ()).unwrap();
    assert!(stream(&writer).is_err() && !writer.reader().integrity().is_damaged);

    let mut rewrite = crate::Rewrite::default();
    let end = (0..1000)
        .find_map(|_| writer.take_defrag().unwrap().step(&mut rewrite, 1).transpose())
        .unwrap();
    assert!(end.unwrap_err().to_string().contains("last copied key"));
}

#[test]
fn flipped_byte_is_found_through_restarts_defragmentations_and_copies() {
    let folder = tempfile::tempdir().unwrap();
    let (dir, path) = (RealDir::open(folder.path()).unwrap(), folder.path().join(DB_FILE));
    let mut writer = open(&dir, true);
    writer.put_row(row(2), Bytes::from_static(VALUE));
    commit(&mut writer);
    let digest = stream(&writer).unwrap().unwrap();
    drop(writer);
    let mut content = std::fs::read(&path).unwrap();
    let at = content.windows(VALUE.len()).position(|found| found == VALUE).unwrap();
    content[at] ^= 1;
    std::fs::write(&path, content).unwrap();

    open(&dir, true).take_defrag().unwrap().run().unwrap();
    let verified = stream(&open(&dir, true));
    assert!(matches!(verified, Err(Error::DigestMismatch)));
    let mut other = open(&dir, false);
    other.put_row(row(3), Bytes::new());
    commit(&mut other);
    drop(other);
    let mut writer = open(&dir, true);
    let reader = writer.reader();
    assert!(reader.integrity().is_damaged);
    std::fs::copy(&path, path.with_file_name("copy")).unwrap();
    let copy = crate::check_received(&dir, "copy", (0, Some(digest)), |_, _, _| Ok(()));
    assert!(matches!(copy, Err(Error::CopyDamaged { .. })));

    writer.delete_row(row(2));
    commit(&mut writer);
    reader.digest_check().run(&mut || ()).unwrap_err();
    reader.confirm_rows(reader.integrity());
    reader.digest_check().run(&mut || ()).unwrap();
}

proptest! {
    #[test]
    fn intact_database_always_matches_its_digest(steps in prop::collection::vec((0..10, 2..40_i64), 1..60)) {
        let dir = SimDisk::new().dir();
        let mut writer = open(&dir, true);
        for (revision, (step, number)) in (2..).zip(steps) {
            writer.set_consistent_index(i64::unsigned_abs(revision), 1);
            match step {
                0..4 => writer.put_row(row(revision), VALUE.repeat(number.try_into().unwrap()).into()),
                4 | 5 => writer.delete_row(row(number.min(revision))),
                6 => commit(&mut writer),
                7 => _ = writer.take_defrag().unwrap().run().unwrap(),
                _ => {
                    let before = writer.reader().integrity();
                    drop(writer);
                    // Another program changes rows, and not even the consistent index.
                    if step == 9 {
                        let mut other = open(&dir, false);
                        other.put_row(row(revision), Bytes::new());
                        commit(&mut other);
                    }
                    writer = open(&dir, true);
                    let expected = if step == 9 { Integrity::default() } else { before };
                    prop_assert_eq!(writer.reader().integrity(), expected);
                }
            }
            writer.reader().digest_check().run(&mut || ()).unwrap();
            stream(&writer).unwrap();
        }
    }
}
