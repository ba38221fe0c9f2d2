//! Defragmentation in steps, with commits between them.

use std::sync::Arc;

use backend::schema::{Bucket, Revision, RowKey};
use backend::{DefragStats, HashRule, Reader, RetiredFile, Rewrite, Writer};
use bytes::Bytes;
use vfs::Dir;
use vfs::real::RealDir;
use vfs::sim::SimDisk;

use crate::common::{content, options};

const STEP_BYTES: u64 = 10_000;

fn row(index: u64) -> RowKey {
    RowKey::put(Revision::first_of(i64::try_from(index).unwrap()))
}

/// Commits this many new rows, and a change to another bucket.
fn commit_rows(writer: &mut Writer, count: u64) {
    for _ in 0..count {
        let index = writer.consistent().index + 1;
        writer.put_row(row(index), vec![index.to_le_bytes()[0]; 500].into());
        writer.put(Bucket::Lease, Bytes::from_static(b"lease"), index.to_string().into());
        writer.set_consistent_index(index, 1);
    }
    writer.take_commit().unwrap().run().unwrap();
}

/// Opens a database of 400 rows, and deletes the first half.
fn half_free(dir: &Arc<dyn Dir>) -> (Writer, Reader) {
    let (mut writer, reader) = backend::open(dir, &options()).unwrap();
    commit_rows(&mut writer, 400);
    (1..=200).for_each(|index| writer.delete_row(row(index)));
    commit_rows(&mut writer, 0);
    (writer, reader)
}

fn step(writer: &mut Writer, rewrite: &mut Rewrite) -> Result<Option<DefragStats>, backend::Error> {
    writer.take_defrag().unwrap().step(rewrite, STEP_BYTES)
}

fn defragment(writer: &mut Writer) -> RetiredFile {
    let mut rewrite = Rewrite::default();
    while step(writer, &mut rewrite).unwrap().is_none() {}
    rewrite.end().unwrap()
}

fn names(dir: &Arc<dyn Dir>) -> Vec<String> {
    dir.list().unwrap().into_iter().map(|entry| entry.name).collect()
}

#[test]
fn rewrite_between_commits_has_the_hash_of_a_database_without_one() {
    let (dir, other_dir) = (SimDisk::new().dir(), SimDisk::new().dir());
    let ((mut writer, reader), (mut other, other_reader)) =
        (half_free(&dir), half_free(&other_dir));
    let (mut rewrite, mut steps) = (Rewrite::default(), 0);
    while step(&mut writer, &mut rewrite).unwrap().is_none() {
        commit_rows(&mut writer, 5);
        commit_rows(&mut other, 5);
        steps += 1;
    }
    assert!(steps > 10, "{steps} steps");
    assert!(reader.size().total_bytes < other_reader.size().in_use_bytes * 12 / 10);
    drop((writer, reader, rewrite));
    let (view, expected) = (backend::open_view(&dir, "db").unwrap(), other_reader.view());
    assert_eq!(view.hash(HashRule::EveryRow).unwrap(), expected.hash(HashRule::EveryRow).unwrap());
    assert_eq!(view.check(), []);
    assert_eq!(names(&dir), ["db"]);
}

#[test]
fn rewrite_fails_if_a_copied_row_is_deleted() {
    let dir = SimDisk::new().dir();
    let (mut writer, reader) = half_free(&dir);
    let mut rewrite = Rewrite::default();
    assert_eq!(step(&mut writer, &mut rewrite).unwrap(), None);
    writer.delete_row(row(201));
    commit_rows(&mut writer, 0);
    let error = step(&mut writer, &mut rewrite).unwrap_err().to_string();
    assert!(error.contains("rows were deleted"), "{error}");
    drop(rewrite.end());
    reader.check_health().unwrap();
    assert_eq!(names(&dir), ["db"]);
}

#[test]
fn rewrite_that_finds_the_disk_full_changes_nothing() {
    for steps_before in [0, 3] {
        let disk = SimDisk::new();
        let (mut writer, reader) = half_free(&disk.dir());
        let mut rewrite = Rewrite::default();
        for _ in 0..steps_before {
            assert_eq!(step(&mut writer, &mut rewrite).unwrap(), None);
        }
        disk.set_capacity(Some(disk.used_bytes()));
        assert!((0..100).any(|_| step(&mut writer, &mut rewrite).is_err()));
        drop(rewrite.end());
        assert_eq!(names(&disk.dir()), ["db"]);
        commit_rows(&mut writer, 1);
        disk.set_capacity(Some(disk.used_bytes() + 3 * reader.size().in_use_bytes));
        drop(defragment(&mut writer));
    }
}

#[test]
fn old_file_is_truncated_in_steps_after_its_last_view() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = RealDir::open(tmp.path()).unwrap();
    let (mut writer, reader) = half_free(&dir);
    let (view, len_bytes) = (reader.view(), tmp.path().join("db").metadata().unwrap().len());
    let mut old = defragment(&mut writer);
    assert!(old.is_in_use() && !old.shrink(u64::MAX).unwrap());
    assert!(content(&view) == content(&reader.view()));
    drop(view);
    assert!(!old.shrink(4096).unwrap());
    assert!(!old.shrink(len_bytes - 2 * 4096).unwrap());
    assert!(old.shrink(4096).unwrap());
}

#[test]
#[expect(clippy::disallowed_types, reason = "the test plays another process that reads the file")]
fn program_that_has_the_old_file_open_reads_all_of_it() {
    let tmp = tempfile::tempdir().unwrap();
    let (mut writer, _reader) = half_free(&RealDir::open(tmp.path()).unwrap());
    let path = tmp.path().join("db");
    let (expected, mut file) = (std::fs::read(&path).unwrap(), std::fs::File::open(&path).unwrap());
    assert!(defragment(&mut writer).shrink(u64::MAX).unwrap());
    let mut copy = Vec::new();
    std::io::copy(&mut file, &mut copy).unwrap();
    assert!(copy == expected, "{} of {} bytes", copy.len(), expected.len());
}

#[test]
fn hard_link_to_the_old_file_keeps_its_content() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = RealDir::open(tmp.path()).unwrap();
    let (mut writer, reader) = half_free(&dir);
    std::fs::hard_link(tmp.path().join("db"), tmp.path().join("kept")).unwrap();
    assert!(defragment(&mut writer).shrink(u64::MAX).unwrap());
    assert!(content(&backend::open_view(&dir, "kept").unwrap()) == content(&reader.view()));
}
