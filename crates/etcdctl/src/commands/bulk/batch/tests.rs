use std::collections::BTreeMap;

use prost::Message as _;
use proto::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp};

use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;

use super::*;

/// A store that executes the transactions of a [`Batch`].
#[derive(Default)]
struct Store {
    keys: BTreeMap<Bytes, KeyValue>,
    revision: i64,
}

impl Store {
    fn txn(&mut self, request: &TxnRequest) -> TxnResponse {
        let succeeded = request.compare.iter().all(|compare| {
            let found = self.keys.get(&compare.key).map_or(0, |kv| kv.mod_revision);
            compare.target_union == Some(TargetUnion::ModRevision(found))
        });
        self.revision += i64::from(succeeded && !request.compare.is_empty());
        let mut responses = Vec::new();
        for operation in if succeeded { &request.success } else { &request.failure } {
            match operation.request.clone().unwrap() {
                Request::RequestPut(put) => self.insert(put.key, put.value, put.lease),
                Request::RequestDeleteRange(delete) => drop(self.keys.remove(&delete.key)),
                Request::RequestRange(range) => {
                    let kvs = self.keys.get(&range.key).cloned().into_iter().collect();
                    let range = RangeResponse { kvs, ..RangeResponse::default() };
                    responses.push(ResponseOp { response: Some(Response::ResponseRange(range)) });
                }
                Request::RequestTxn(_) => panic!("nested transaction"),
            }
        }
        let header = Some(ResponseHeader { revision: self.revision, ..ResponseHeader::default() });
        TxnResponse { header, succeeded, responses }
    }

    fn put(&mut self, key: &'static str, value: &'static str) {
        self.revision += 1;
        self.insert(key.into(), value.into(), 0);
    }

    fn insert(&mut self, key: Bytes, value: Bytes, lease: i64) {
        let mod_revision = self.revision;
        let kv = KeyValue { key: key.clone(), value, lease, mod_revision, ..KeyValue::default() };
        self.keys.insert(key, kv);
    }

    fn drain(&mut self, batch: &mut Batch) {
        while !batch.is_empty() {
            batch.on_response(&self.txn(&batch.request())).unwrap();
        }
    }

    fn content(&self) -> String {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        self.keys.values().map(|kv| format!("{}={} ", text(&kv.key), text(&kv.value))).collect()
    }
}

fn step(verdict: Verdict, key: &str, guard: i64) -> Step {
    Step { verdict, key: key.to_owned().into(), value: "old".into(), lease: 0, guard }
}

/// `a` was deleted, `b` changed and `c` created. The store is at revision 2.
fn mistake() -> (Store, Batch) {
    let (mut store, mut batch) = (Store::default(), Batch::new());
    store.put("b", "bad");
    store.put("c", "bad");
    batch.push(step(Verdict::Restore, "a", 0));
    batch.push(step(Verdict::Overwrite, "b", 1));
    batch.push(step(Verdict::Delete, "c", 2));
    (store, batch)
}

/// Returns the results in the order of their keys.
fn results(batch: &mut Batch) -> Vec<Verdict> {
    let mut results = batch.take_results();
    results.sort_by(|a, b| a.1.cmp(&b.1));
    results.into_iter().map(|(verdict, _)| verdict).collect()
}

fn error(error: Etcd) -> client::Error {
    error.status_with(true).into()
}

#[test]
fn keys_that_change_meanwhile_are_skipped_and_the_others_written() {
    let (mut store, mut batch) = mistake();
    store.put("b", "theirs");
    store.drain(&mut batch);
    assert_eq!(results(&mut batch), [Verdict::Restore, Verdict::Changed, Verdict::Delete]);
    assert_eq!((store.content().as_str(), batch.last_revision), ("a=old b=theirs ", Some(4)));

    let (mut store, mut batch) = mistake();
    store.put("a", "old");
    store.keys.remove(&b"b"[..]);
    store.put("c", "theirs");
    store.drain(&mut batch);
    assert_eq!(results(&mut batch), [Verdict::Unchanged, Verdict::Changed, Verdict::Changed]);
    assert_eq!((store.content().as_str(), batch.last_revision), ("a=old c=theirs ", None));
}

#[test]
fn transaction_with_an_unknown_outcome_is_applied_and_counted_once() {
    for is_applied in [false, true] {
        let (mut store, mut batch) = mistake();
        let first = batch.request();
        if is_applied {
            store.txn(&first);
        }
        assert_eq!(batch.on_error(&error(Etcd::Timeout)), Next::SendAfterPause);
        store.drain(&mut batch);
        assert!(!store.txn(&first).succeeded, "a late copy changes nothing");
        assert_eq!(results(&mut batch), Verdict::WRITES);
        assert_eq!(store.content(), "a=old b=old ");
        assert_eq!((store.revision, batch.last_revision), (3, Some(3)));
    }
}

#[test]
fn stop_tells_written_unwritten_and_unknown_keys_apart() {
    for (failure, is_applied, is_reachable, expected) in [
        (Etcd::PermissionDenied, false, false, [Verdict::Left; 3]),
        (Etcd::NoSpace, true, true, Verdict::WRITES),
        (Etcd::NoSpace, false, true, [Verdict::Left; 3]),
        (Etcd::NoSpace, true, false, [Verdict::Unknown; 3]),
        (Etcd::Timeout, true, true, Verdict::WRITES),
        (Etcd::Timeout, false, true, [Verdict::Unknown; 3]),
    ] {
        let (mut store, mut batch) = mistake();
        if is_applied {
            store.txn(&batch.request());
        }
        assert_eq!(batch.on_error(&error(failure)) == Next::Stop, failure != Etcd::Timeout);
        let inspected = batch.inspection().filter(|_| is_reachable).map(|read| store.txn(&read));
        batch.stop(inspected.as_ref());
        assert_eq!(results(&mut batch), expected, "{failure:?} {is_applied} {is_reachable}");
    }
}

#[test]
fn transactions_shrink_to_the_limits_of_the_server() {
    let (mut store, mut batch) = (Store::default(), Batch::new());
    for number in 0..100 {
        let value = vec![0; if number == 50 { 2000 } else { 5 * number }].into();
        batch.push(Step { value, ..step(Verdict::Restore, &format!("{number:02}"), 0) });
    }
    while !batch.is_empty() {
        let request = batch.request();
        if request.success.len() > 5 {
            assert_eq!(batch.on_error(&error(Etcd::TooManyOps)), Next::Send);
        } else if request.encoded_len() > 1000 {
            assert_eq!(batch.on_error(&error(Etcd::RequestTooLarge)), Next::Send);
        } else {
            batch.on_response(&store.txn(&request)).unwrap();
        }
    }
    let mut expected = [Verdict::Restore; 100];
    expected[50] = Verdict::TooLarge;
    assert_eq!(results(&mut batch), expected);
    assert_eq!(store.keys.len(), 99);
}

#[test]
fn lease_that_ends_before_the_transaction_skips_only_its_keys() {
    let (mut store, mut batch) = (Store::default(), Batch::new());
    for (key, lease) in [("a", 7), ("b", 0), ("c", 8)] {
        batch.push(Step { lease, ..step(Verdict::Restore, key, 0) });
    }
    assert_eq!(batch.on_error(&error(Etcd::LeaseNotFound)), Next::CheckLeases);
    assert_eq!(batch.leases(), [7, 8].into());
    batch.on_lease_gone(7);
    store.drain(&mut batch);
    assert_eq!(results(&mut batch), [Verdict::LeaseGone, Verdict::Restore, Verdict::Restore]);
    assert_eq!(store.keys[&b"c"[..]].lease, 8);
}

#[test]
fn response_that_explains_no_failed_guard_is_an_error() {
    let (mut store, mut batch) = mistake();
    assert_eq!(batch.on_response(&TxnResponse::default()), Err(Mismatch));
    let reads = TxnRequest { success: batch.request().failure, ..TxnRequest::default() };
    let response = TxnResponse { succeeded: false, ..store.txn(&reads) };
    assert_eq!(batch.on_response(&response), Err(Mismatch));
}
