//! A row is missing in the database: the error names the file, and the page where the row should be.

use std::{collections::BTreeSet, time::Duration};

use backend::schema::{Revision, RowKey};
use mvcc::watch::{Hub, Limits, WatchSpec};
use proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};

use crate::common::Fixture;

#[test]
fn corrupt_database_error_names_file_and_page_of_missing_row() {
    let mut fixture = Fixture::new();
    let put = PutRequest { key: "k".into(), ..Default::default() };
    fixture.put(&put, &BTreeSet::new()).expect("nothing to refuse");
    fixture.commit();
    fixture.writer.delete_row(RowKey::put(Revision::first_of(2)));
    fixture.writer.publish();

    let check = |error: String| {
        let (place, what) = error.split_once(": key bucket, ").expect("it says where");
        assert!(place.starts_with("/sim/db: page "), "{place}");
        assert_eq!(what, "row 2_0: the index knows the row, and it is not there");
    };
    let request = RangeRequest { key: "k".into(), ..Default::default() };
    check(fixture.reader.range(&request).expect_err("the row is gone").to_string());

    // A watcher needs the previous pair for the next change.
    let mut hub = Hub::new(2, Limits::default());
    let stream = hub.open_stream(Duration::ZERO, Duration::from_secs(600));
    let create = WatchCreateRequest { key: "k".into(), prev_kv: true, ..Default::default() };
    hub.create(stream, &WatchSpec::new(&create).expect("sound"), 2);
    let (_, changes) = fixture.put(&put, &BTreeSet::new()).expect("nothing to refuse");
    let batch = changes.batch.expect("a change");
    check(hub.publish(&batch, &fixture.reader).expect_err("the row is gone").to_string());
}
