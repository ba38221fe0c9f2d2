//! Ownership without a cluster: which requests are answered from memory, and which keys are given up.

use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{Compare, RangeRequest, RequestOp, ResponseHeader, TxnRequest};
use proto::mvccpb::KeyValue;

use super::calls::merge_intervals;
use super::keys::{Acquisition, Effect, Keys, Owned, Read};
use crate::cache::Interval;

const LEASE: i64 = 7;
const TTL: Duration = Duration::from_secs(60);

/// The keys of a session, and its clock.
struct Test {
    keys: Keys,
    now: Instant,
}

impl Test {
    fn new() -> Self {
        let now = Instant::now();
        let mut keys = Keys::new("lp/".into(), &memory::Limits::new(1 << 30));
        keys.start(LEASE, now + TTL);
        Self { keys, now }
    }

    fn read(&mut self, key: &'static str) -> Read {
        self.keys.read(&range(key), self.now)
    }

    fn acquisition(&mut self, key: &'static str) -> Acquisition {
        match self.read(key) {
            Read::Acquire { lease: LEASE, ticket } => ticket,
            other @ (Read::Answer(_) | Read::Acquire { .. } | Read::Pass) => {
                panic!("{key}: {other:?}")
            }
        }
    }

    fn acquired(&mut self, ticket: Acquisition, revision: i64, value: Option<&'static str>) {
        let content = value.map(|value| pair("k", value, revision - 1));
        self.keys.acquired(ticket, Some(Owned { revision, content }), self.now);
    }

    /// Acquires `k` with a lease key of this revision.
    fn own(&mut self, revision: i64, value: Option<&'static str>) {
        let ticket = self.acquisition("k");
        self.acquired(ticket, revision, value);
    }

    /// Reads a key from memory; `None` if the cluster has to be asked.
    fn value(&mut self, key: &'static str) -> Option<Option<Bytes>> {
        match self.read(key) {
            Read::Answer(answer) => Some(answer.kvs.first().map(|pair| pair.value.clone())),
            Read::Acquire { ticket, .. } => {
                self.keys.perhaps_acquired(&ticket);
                None
            }
            Read::Pass => None,
        }
    }

    fn has(&mut self, value: &'static str) -> bool {
        self.value("k") == Some(Some(value.into()))
    }
}

fn range(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

fn pair(key: &'static str, value: &'static str, revision: i64) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: 0,
    }
}

fn interval(key: &'static str, end: &'static str) -> Interval {
    Interval { key: key.into(), end: end.into() }
}

fn put(value: Option<&'static str>, lease: Option<i64>) -> Effect {
    Effect::Put { key: "k".into(), value: value.map(Into::into), lease }
}

#[test]
fn leasing_answers_for_owned_keys_until_the_lease_expires() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    assert!(test.has("1"));
    test.now += TTL;
    assert!(!test.has("1"), "past the end");
    assert!(test.keys.renewed(test.now + TTL));
    assert!(test.has("1"), "renewed, so it never ended");
    assert!(test.keys.end());
    assert!(matches!(test.read("k"), Read::Pass), "nothing is acquired without a session");
    test.keys.start(LEASE, test.now + TTL);
    assert_eq!(test.value("k"), None, "another session owns nothing");
}

#[test]
fn leasing_session_ends_if_its_watch_makes_no_progress() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    test.keys.see(Some(&ResponseHeader { revision: 9, ..ResponseHeader::default() }));
    assert!(test.keys.renewed(test.now + TTL));
    // Older than the revision that was known at the renewal.
    test.keys.progressed(8);
    assert!(!test.keys.renewed(test.now + 2 * TTL));
    test.now += TTL;
    assert!(!test.has("1"), "the last renewal does not count");
    test.keys.progressed(9);
    assert!(test.keys.renewed(test.now + TTL));
    assert!(test.has("1"));
    assert!(!test.keys.renewed(test.now + 2 * TTL), "each renewal needs a sign of its own");
    test.keys.start(LEASE, test.now + TTL);
    assert!(test.keys.renewed(test.now + 2 * TTL), "another session's watch owes nothing yet");
}

#[test]
fn leasing_answers_for_owned_keys_that_do_not_exist() {
    let mut test = Test::new();
    test.own(5, None);
    assert_eq!(test.value("k"), Some(None));
}

#[test]
fn leasing_responses_are_the_same_as_those_of_a_member() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    test.keys.see(Some(&ResponseHeader { revision: 9, ..ResponseHeader::default() }));
    test.keys.see(Some(&ResponseHeader { revision: 8, ..ResponseHeader::default() }));
    for (request, values) in [
        (range("k"), Some("1")),
        (RangeRequest { keys_only: true, ..range("k") }, Some("")),
        (RangeRequest { count_only: true, ..range("k") }, None),
        (RangeRequest { min_mod_revision: 4, ..range("k") }, Some("1")),
        (RangeRequest { min_mod_revision: 5, ..range("k") }, None),
        (RangeRequest { max_create_revision: 3, ..range("k") }, None),
        (RangeRequest { serializable: true, limit: 1, ..range("k") }, Some("1")),
    ] {
        let Read::Answer(answer) = test.keys.read(&request, test.now) else {
            panic!("{request:?}")
        };
        let found = answer.kvs.first().map(|pair| pair.value.clone());
        assert_eq!(found, values.map(Into::into), "{request:?}");
        assert_eq!((answer.count, answer.header.unwrap().revision), (1, 9), "{request:?}");
    }
    for request in [
        RangeRequest { range_end: "l".into(), ..range("k") },
        RangeRequest { revision: 3, ..range("k") },
        RangeRequest { sort_target: 77, ..range("k") },
        range("lp/k"),
    ] {
        assert!(matches!(test.keys.read(&request, test.now), Read::Pass), "{request:?}");
    }
}

#[test]
fn leasing_write_updates_the_content_in_memory() {
    for (effects, value) in [
        (vec![put(Some("2"), None)], Some(Some("2"))),
        (vec![put(Some("2"), Some(0))], Some(Some("2"))),
        (vec![put(None, None)], Some(Some("1"))),
        (vec![Effect::Delete(interval("a", "l"))], Some(None)),
        (vec![Effect::Delete(interval("m", "\0"))], Some(Some("1"))),
        (Vec::new(), Some(Some("1"))),
        // A key with a lease is given up.
        (vec![put(Some("2"), Some(3))], None),
    ] {
        let mut test = Test::new();
        test.own(5, Some("1"));
        let writing = test.keys.write(vec![interval("k", ""), interval("a", "l")]);
        assert_eq!(test.keys.guard(&"k".into()), 5);
        assert_eq!(test.value("k"), None, "while it is written");
        test.keys.written(writing, 8, &effects);
        assert_eq!(test.value("k"), value.map(|v| v.map(Bytes::from)), "{effects:?}");
    }
    let mut test = Test::new();
    test.own(5, Some("1"));
    let writing = test.keys.write(vec![interval("k", "")]);
    test.keys.written(writing, 8, &[put(Some("2"), None)]);
    let Read::Answer(answer) = test.read("k") else { panic!() };
    let expected =
        KeyValue { version: 2, create_revision: 4, mod_revision: 8, ..pair("k", "2", 0) };
    assert_eq!(answer.kvs, [expected]);
}

#[test]
fn leasing_concurrent_writes_discard_the_content_in_memory() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    let (one, two) =
        (test.keys.write(vec![interval("k", "")]), test.keys.write(vec![interval("k", "")]));
    test.keys.written(one, 9, &[put(Some("2"), None)]);
    assert!(matches!(test.read("k"), Read::Pass), "the other is under way");
    test.keys.written(two, 8, &[put(Some("3"), None)]);
    // The key is still owned, and only one read at a time fetches it.
    let ticket = test.acquisition("k");
    assert!(matches!(test.read("k"), Read::Pass));
    test.acquired(ticket, 5, Some("2"));
    assert!(test.has("2"));
}

#[test]
fn leasing_read_that_overlapped_with_a_write_is_not_stored() {
    let mut test = Test::new();
    let ticket = test.acquisition("k");
    let writing = test.keys.write(vec![interval("k", "")]);
    test.acquired(ticket, 5, Some("1"));
    test.keys.written(writing, 8, &[put(Some("2"), None)]);
    assert_eq!(test.value("k"), None);
    assert_eq!(test.keys.guard(&"k".into()), 5, "but it is owned");
}

#[test]
fn leasing_write_with_unknown_outcome_gives_up_the_key() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    let writing = test.keys.write(vec![interval("a", "\0")]);
    test.keys.perhaps_written(writing);
    assert_eq!(test.keys.guard(&"k".into()), 0);
    assert!(matches!(test.read("k"), Read::Pass), "not before the lease key is gone");
    assert_eq!(test.keys.next_release(), Some(("k".into(), 5)));
    test.keys.released(&"k".into(), 5);
    test.own(9, Some("2"));
    assert!(test.has("2"));
    // A write that was never sent does not end the ownership.
    let writing = test.keys.write(vec![interval("k", "")]);
    test.keys.not_written(writing);
    assert!(test.has("2"));
}

#[test]
fn leasing_revoked_key_is_given_up_and_cools_down() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    test.keys.revoked("k".into(), 5, 8, test.now);
    assert!(matches!(test.read("k"), Read::Pass));
    assert_eq!(test.keys.next_release(), Some(("k".into(), 5)));
    assert!(!test.keys.has_releases());
    test.keys.deleted(&"k".into(), 9);
    assert!(matches!(test.read("k"), Read::Pass), "cooling");
    test.now += Duration::from_secs(2);
    test.own(12, Some("2"));
    // Late events of the old lease key.
    test.keys.deleted(&"k".into(), 9);
    test.keys.revoked("k".into(), 5, 8, test.now);
    assert!(test.has("2"));
    assert!(!test.keys.has_releases());
    // A client deletes the lease key directly.
    test.keys.deleted(&"k".into(), 13);
    assert_eq!(test.value("k"), None);
}

#[test]
fn leasing_late_revocation_of_an_earlier_lease_key_is_ignored() {
    let mut test = Test::new();
    test.own(12, Some("1"));
    test.keys.revoked("k".into(), 12, 14, test.now);
    test.keys.revoked("k".into(), 5, 8, test.now);
    assert_eq!(test.keys.next_release(), Some(("k".into(), 12)));
    test.keys.revoked("k".into(), 5, 8, test.now);
    assert!(!test.keys.has_releases());
}

#[test]
fn leasing_late_response_does_not_belong_to_a_later_acquisition() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    let (one, two) =
        (test.keys.write(vec![interval("k", "")]), test.keys.write(vec![interval("k", "")]));
    test.keys.not_written(one);
    test.keys.not_written(two);
    let late = test.acquisition("k");
    let left = test.acquisition("other");
    for key in ["k", "other"] {
        test.keys.revoked(key.into(), 5, 8, test.now);
        test.keys.deleted(&key.into(), 9);
    }
    test.keys.perhaps_acquired(&left);
    test.now += Duration::from_secs(2);

    let current = test.acquisition("k");
    for _ in 0..2 {
        let writing = test.keys.write(vec![interval("k", "")]);
        test.keys.not_written(writing);
    }
    test.acquired(late, 5, Some("1"));
    assert_eq!(test.keys.guard(&"k".into()), 0);
    assert!(matches!(test.read("k"), Read::Pass), "it is still being asked for");
    test.acquired(current, 12, Some("2"));
    assert_eq!((test.value("k"), test.keys.guard(&"k".into())), (None, 12));

    let _current = test.acquisition("other");
    test.keys.perhaps_acquired(&left);
    assert!(matches!(test.read("other"), Read::Pass), "asked for by another");
}

#[test]
fn leasing_deletion_of_lease_keys_ends_the_ownership() {
    for (deleted, is_owned) in [
        (interval("lp/k", ""), false),
        (interval("lp/", "lp0"), false),
        (interval("lp/a", "lp/k\0"), false),
        (interval("l", "lp/l"), false),
        (interval("l", "z"), false),
        (interval("lp/j", "\0"), false),
        (interval("lp/j", ""), true),
        (interval("lp/a", "lp/k"), true),
        (interval("lp/", "lp/\0"), true),
        (interval("lp/l", "\0"), true),
        (interval("l", "lp/"), true),
        (interval("lp0", "\0"), true),
    ] {
        let mut test = Test::new();
        test.own(5, Some("1"));
        let writing = test.keys.write(vec![deleted.clone()]);
        assert_eq!(writing.intervals(), std::slice::from_ref(&deleted));
        if !is_owned {
            assert_eq!(test.value("k"), None, "{deleted:?} is under way");
        }
        test.keys.written(writing, 8, &[Effect::Delete(deleted.clone())]);
        assert_eq!(test.keys.guard(&"k".into()) == 5, is_owned, "{deleted:?}");
        assert_eq!(test.has("1"), is_owned, "{deleted:?}");

        // The same with an unknown outcome.
        test.keys.end();
        test.keys.start(LEASE, test.now + TTL);
        test.own(9, Some("1"));
        let writing = test.keys.write(vec![deleted.clone()]);
        test.keys.perhaps_written(writing);
        if !is_owned {
            assert_eq!(test.keys.guard(&"k".into()), 0, "{deleted:?}");
        }
    }
}

#[test]
fn leasing_key_that_is_revoked_during_its_acquisition_is_not_owned() {
    let mut test = Test::new();
    let ticket = test.acquisition("k");
    test.keys.revoked("k".into(), 5, 6, test.now);
    test.acquired(ticket, 5, Some("1"));
    assert_eq!(test.value("k"), None);
    assert_eq!(test.keys.next_release(), Some(("k".into(), 5)));
    // A reader that has disconnected leaves only a lease key.
    test.keys.revoked("other".into(), 7, 8, test.now);
    assert_eq!(test.keys.next_release(), Some(("other".into(), 7)));
}

#[test]
fn leasing_key_of_another_owner_is_not_requested_again_at_once() {
    let mut test = Test::new();
    let ticket = test.acquisition("k");
    assert!(matches!(test.read("k"), Read::Pass), "one asks at a time");
    test.keys.acquired(ticket, None, test.now);
    assert!(matches!(test.read("k"), Read::Pass));
    test.now += Duration::from_secs(2);
    test.acquisition("k");
}

#[test]
fn leasing_acquisition_of_an_earlier_session_is_ignored() {
    let mut test = Test::new();
    let ticket = test.acquisition("k");
    let writing = test.keys.write(vec![interval("k", "")]);
    test.keys.end();
    test.keys.start(LEASE, test.now + TTL);
    test.keys.not_written(writing);
    let current = test.acquisition("k");
    test.acquired(ticket, 5, Some("1"));
    assert!(matches!(test.read("k"), Read::Pass));
    test.acquired(current, 6, Some("2"));
    assert!(test.has("2"));
}

#[test]
fn leasing_gives_up_the_least_recently_used_key_when_full() {
    let mut test = Test::new();
    // 65 values of 1 MiB are more than the limit of 64 MiB.
    let value = Bytes::from(vec![0; 1 << 20]);
    for n in 0..65_u8 {
        let key = Bytes::from(vec![b'a', n]);
        let request = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let Read::Acquire { ticket, .. } = test.keys.read(&request, test.now) else { panic!() };
        let content = Some(KeyValue { key, value: value.clone(), ..KeyValue::default() });
        test.keys.acquired(ticket, Some(Owned { revision: 5, content }), test.now);
        // Keep the first key in use.
        let first = RangeRequest { key: vec![b'a', 0].into(), ..RangeRequest::default() };
        assert!(matches!(test.keys.read(&first, test.now), Read::Answer(_)));
    }
    let mut given_up = Vec::new();
    while let Some((key, _)) = test.keys.next_release() {
        given_up.push(key);
    }
    assert_eq!(given_up, [vec![b'a', 1], vec![b'a', 2]]);
}

#[test]
fn leasing_limits_the_number_of_owned_keys() {
    let mut test = Test::new();
    let request = |n: u32| {
        let key = Bytes::from(n.to_be_bytes().to_vec());
        RangeRequest { key, ..RangeRequest::default() }
    };
    for n in 0..8192 {
        let Read::Acquire { ticket, .. } = test.keys.read(&request(n), test.now) else { panic!() };
        let owned = Owned { revision: 5, content: None };
        test.keys.acquired(ticket, Some(owned), test.now);
    }
    assert!(matches!(test.keys.read(&request(9000), test.now), Read::Pass));
    let (key, revision) = test.keys.next_release().unwrap();
    assert_eq!(key, request(0).key);
    test.keys.released(&key, revision);
    assert!(matches!(test.keys.read(&request(9000), test.now), Read::Acquire { .. }));
}

#[test]
fn leasing_guards_too_many_intervals_as_one() {
    let keys =
        |names: &[&'static str]| names.iter().map(|name| interval(name, "")).collect::<Vec<_>>();
    assert_eq!(merge_intervals(keys(&["b", "a", "b"]), 2), [interval("a", ""), interval("b", "")]);
    assert_eq!(merge_intervals(keys(&["b", "a", "b"]), 1), [interval("a", "b\0")]);
    assert_eq!(
        merge_intervals(vec![interval("c", "e"), interval("b", "\0")], 1),
        [interval("b", "\0")]
    );
    assert_eq!(
        merge_intervals(vec![interval("a", "e"), interval("b", "c")], 1),
        [interval("a", "e")]
    );
}

#[test]
fn leasing_answers_txn_if_all_its_keys_are_owned() {
    let mut test = Test::new();
    test.own(5, Some("1"));
    let ticket = test.acquisition("absent");
    test.keys.acquired(ticket, Some(Owned { revision: 6, content: None }), test.now);
    let get = |key| RequestOp { request: Some(Op::RequestRange(range(key))) };
    let compare =
        |key: &'static str, target: CompareTarget, result: CompareResult, union| Compare {
            key: key.into(),
            target: target.into(),
            result: result.into(),
            target_union: Some(union),
            ..Compare::default()
        };
    let value = |value: &'static str| TargetUnion::Value(value.into());
    use {CompareResult as R, CompareTarget as T};
    for (compare, succeeds) in [
        (compare("k", T::Value, R::Equal, value("1")), Some(true)),
        (compare("k", T::Value, R::Greater, value("1")), Some(false)),
        (compare("k", T::Version, R::Less, TargetUnion::Version(2)), Some(true)),
        (compare("k", T::Mod, R::NotEqual, TargetUnion::ModRevision(4)), Some(false)),
        (compare("k", T::Lease, R::Equal, TargetUnion::Lease(0)), Some(true)),
        (compare("absent", T::Create, R::Equal, TargetUnion::CreateRevision(0)), Some(true)),
        (compare("absent", T::Value, R::NotEqual, value("1")), Some(false)),
        (compare("k", T::Value, R::Equal, TargetUnion::Version(1)), Some(false)),
        (compare("unknown", T::Value, R::Equal, value("1")), None),
    ] {
        let txn = TxnRequest {
            compare: vec![compare],
            success: vec![get("k"), get("absent")],
            failure: vec![get("k")],
        };
        let response = test.keys.evaluate(&txn, test.now);
        let seen = response.as_ref().map(|txn| (txn.succeeded, txn.responses.len()));
        let expected = succeeds.map(|succeeds| (succeeds, if succeeds { 2 } else { 1 }));
        assert_eq!(seen, expected, "{:?}", txn.compare);
    }
    let txn = |success| TxnRequest { success, ..TxnRequest::default() };
    for ops in [vec![], vec![get("unknown")], vec![RequestOp::default()]] {
        assert_eq!(test.keys.evaluate(&txn(ops), test.now), None);
    }
    test.now += TTL;
    assert_eq!(test.keys.evaluate(&txn(vec![get("k")]), test.now), None);
}
