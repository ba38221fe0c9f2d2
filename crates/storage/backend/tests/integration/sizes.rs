//! The estimates by which a member paces its compactions and keeps its quota.

use backend::schema::{Revision, RowKey};
use bytes::Bytes;
use vfs::sim::SimDisk;

use crate::common::options;

fn row(revision: i64) -> RowKey {
    RowKey::put(Revision::first_of(revision))
}

#[test]
fn used_size_includes_the_rows_that_are_not_committed() {
    let (mut writer, reader) = backend::open(&SimDisk::new().dir(), &options()).unwrap();
    let before = reader.used_when_committed();
    writer.put_row(row(2), Bytes::from(vec![7; 100_000]));
    writer.publish();
    let added = reader.used_when_committed() - before;
    assert!((100_000..101_000).contains(&added), "{added}");
}

#[test]
fn deletion_costs_the_rows_that_stay_in_its_leaf() {
    let (mut writer, reader) = backend::open(&SimDisk::new().dir(), &options()).unwrap();
    (1..=20).for_each(|revision| writer.put_row(row(revision), Bytes::from(vec![7; 100])));
    writer.publish();
    writer.take_commit().unwrap().run().unwrap();
    let view = reader.view();
    let mut cost = view.deletion_cost().unwrap();
    // The first leaf fits any limit, or a compaction would never end.
    assert!((1..=3).all(|revision| cost.add(row(revision), 0).unwrap()));
    // A row has an element of 16 bytes and a key of 17.
    assert_eq!(cost.kept_bytes(), 17 * (16 + 17 + 100));
}
