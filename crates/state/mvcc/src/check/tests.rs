use proptest::prelude::*;
use proto::etcdserverpb::Compare;

use super::*;

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put(key: &'static str) -> RequestOp {
    op(Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() }))
}

fn delete(key: &'static str, range_end: &'static str) -> RequestOp {
    let (key, range_end) = (key.into(), range_end.into());
    op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
}

fn get(key: &'static str) -> RequestOp {
    op(Request::RequestRange(RangeRequest { key: key.into(), ..RangeRequest::default() }))
}

fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    op(Request::RequestTxn(TxnRequest { compare: vec![], success, failure }))
}

fn check_success(success: Vec<RequestOp>) -> Result<(), CheckError> {
    txn(&TxnRequest { success, ..TxnRequest::default() }, 128, Rules::default())
}

const DUPLICATE: Result<(), CheckError> = Err(CheckError::DuplicateKey);

#[test]
fn range_put_and_delete_checks_return_etcds_errors() {
    assert_eq!(range(&RangeRequest::default(), Rules::default()), Err(CheckError::EmptyKey));
    let request = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    assert_eq!(range(&request, Rules::default()), Ok(()));
    assert_eq!(range(&RangeRequest { sort_order: 9, ..request.clone() }, Rules::default()), Ok(()));
    let unknown = RangeRequest { sort_order: 9, ..request.clone() };
    assert_eq!(range(&unknown, Rules::of_minor(6)), Err(CheckError::InvalidSortOption));
    assert_eq!(
        range(&RangeRequest { sort_target: 5, ..request }, Rules::default()),
        Err(CheckError::InvalidSortOption)
    );

    let request =
        PutRequest { key: "k".into(), value: "v".into(), lease: 1, ..PutRequest::default() };
    assert_eq!(put_of(PutRequest::default()), Err(CheckError::EmptyKey));
    assert_eq!(put_of(request.clone()), Ok(()));
    assert_eq!(
        put_of(PutRequest { ignore_value: true, ..request.clone() }),
        Err(CheckError::ValueProvided)
    );
    assert_eq!(
        put_of(PutRequest { ignore_lease: true, ..request }),
        Err(CheckError::LeaseProvided)
    );
    assert_eq!(delete_range(&DeleteRangeRequest::default()), Err(CheckError::EmptyKey));
}

fn put_of(request: PutRequest) -> Result<(), CheckError> {
    super::put(&request)
}

#[test]
fn txn_ops_are_counted_by_level() {
    let gets = |count| vec![get("k"); count];
    assert_eq!(check_success(gets(128)), Ok(()));
    assert_eq!(check_success(gets(129)), Err(CheckError::TooManyOps));
    // One operation of the outer txn leaves 127. Siblings each have the same budget.
    assert_eq!(check_success(vec![nested(gets(127), vec![])]), Ok(()));
    assert_eq!(check_success(vec![nested(gets(128), vec![])]), Err(CheckError::TooManyOps));
    assert_eq!(
        check_success(vec![nested(gets(126), gets(126)), nested(gets(126), vec![])]),
        Ok(())
    );
    // The longest of the three lists counts: compares, success, failure.
    let compare = vec![Compare { key: "k".into(), ..Compare::default() }; 128];
    let request =
        TxnRequest { compare, success: vec![nested(vec![get("k")], vec![])], failure: vec![] };
    assert_eq!(txn(&request, 128, Rules::default()), Err(CheckError::TooManyOps));
}

#[test]
fn txn_ops_are_checked_depth_first() {
    let request =
        TxnRequest { compare: vec![Compare::default()], success: vec![put("")], failure: vec![] };
    assert_eq!(txn(&request, 128, Rules::default()), Err(CheckError::EmptyKey));
    assert_eq!(check_success(vec![RequestOp { request: None }]), Err(CheckError::NoOperation));
    assert_eq!(
        check_success(vec![nested(vec![put("")], vec![]), RequestOp { request: None }]),
        Err(CheckError::EmptyKey)
    );
    assert_eq!(
        check_success(vec![nested(vec![], vec![RequestOp { request: None }])]),
        Err(CheckError::NoOperation)
    );
    // A malformed operation takes precedence over a duplicate key.
    assert_eq!(check_success(vec![put("a"), put("a"), put("")]), Err(CheckError::EmptyKey));
}

#[test]
fn txn_duplicate_key_is_refused() {
    assert_eq!(check_success(vec![put("a"), put("a")]), DUPLICATE);
    assert_eq!(check_success(vec![put("a"), delete("a", "")]), DUPLICATE);
    assert_eq!(check_success(vec![delete("a", ""), put("a")]), DUPLICATE);
    assert_eq!(check_success(vec![put("b"), delete("a", "c")]), DUPLICATE);
    assert_eq!(check_success(vec![put("c"), delete("a", "c")]), Ok(()));
    assert_eq!(check_success(vec![put("a"), get("a")]), Ok(()));
    assert_eq!(check_success(vec![delete("a", "z"), delete("b", "c")]), Ok(()));
    let request = TxnRequest { compare: vec![], success: vec![put("a")], failure: vec![put("a")] };
    assert_eq!(txn(&request, 128, Rules::default()), Ok(()));
    let request =
        TxnRequest { compare: vec![], success: vec![], failure: vec![put("a"), put("a")] };
    assert_eq!(txn(&request, 128, Rules::default()), DUPLICATE);
}

#[test]
fn txn_duplicate_check_of_nested_txns_follows_etcds_order() {
    let puts = |key| nested(vec![put(key)], vec![]);
    let deletes = |key| nested(vec![delete(key, "")], vec![]);
    assert_eq!(check_success(vec![puts("a"), deletes("a")]), Ok(()));
    assert_eq!(check_success(vec![deletes("a"), puts("a")]), DUPLICATE);
    assert_eq!(check_success(vec![puts("a"), puts("a")]), DUPLICATE);
    assert_eq!(check_success(vec![puts("a"), put("a")]), DUPLICATE);
    assert_eq!(check_success(vec![put("a"), deletes("a")]), DUPLICATE);
    assert_eq!(check_success(vec![puts("a"), delete("a", "")]), DUPLICATE);
    // Only one of the branches runs.
    assert_eq!(check_success(vec![nested(vec![put("a")], vec![put("a")])]), Ok(()));
    assert_eq!(check_success(vec![nested(vec![put("a")], vec![put("a")]), put("a")]), DUPLICATE);
    assert_eq!(check_success(vec![nested(vec![delete("a", "")], vec![put("a")])]), Ok(()));
}

#[test]
fn txn_duplicate_check_ignores_delete_from_key() {
    assert_eq!(check_success(vec![delete("a", "\0"), put("b")]), Ok(()));
    assert_eq!(check_success(vec![delete("a", "\0"), put("a")]), Ok(()));
    assert_eq!(check_success(vec![nested(vec![delete("a", "\0")], vec![]), put("b")]), Ok(()));
}

#[test]
fn txn_nesting_is_limited() {
    let mut request = TxnRequest::default();
    for _ in 0..TXN_LEVELS_MAX - 1 {
        request =
            TxnRequest { success: vec![op(Request::RequestTxn(request))], ..TxnRequest::default() };
    }
    assert_eq!(txn(&request, 10_000, Rules::default()), Ok(()));
    request =
        TxnRequest { success: vec![op(Request::RequestTxn(request))], ..TxnRequest::default() };
    assert_eq!(txn(&request, 10_000, Rules::default()), Err(CheckError::TooManyOps));
}

/// etcd's rules, with a comparison of every put with every earlier change. Returns the puts and the deletes.
fn plain_duplicates(ops: &[RequestOp]) -> Option<(Vec<&[u8]>, Vec<KeyRange<'_>>)> {
    let requests = || ops.iter().filter_map(|op| op.request.as_ref());
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
    let is_changed = |puts: &[&[u8]], deletes: &[KeyRange<'_>], key: &[u8]| {
        puts.contains(&key) || deletes.iter().any(|range| range.contains(key))
    };
    for request in requests() {
        if let Request::RequestDeleteRange(delete) = request
            && *delete.range_end != [0]
        {
            deletes.push(KeyRange::new(&delete.key, &delete.range_end));
        }
    }
    for request in requests() {
        if let Request::RequestTxn(txn) = request {
            let (success, failure) =
                (plain_duplicates(&txn.success)?, plain_duplicates(&txn.failure)?);
            if success.0.iter().chain(&failure.0).any(|key| is_changed(&puts, &deletes, key)) {
                return None;
            }
            puts.extend([success.0, failure.0].concat());
            deletes.extend([success.1, failure.1].concat());
        }
    }
    for request in requests() {
        if let Request::RequestPut(put) = request {
            if is_changed(&puts, &deletes, &put.key) {
                return None;
            }
            puts.push(&put.key);
        }
    }
    Some((puts, deletes))
}

fn any_ops() -> impl Strategy<Value = Vec<RequestOp>> {
    const KEYS: [&str; 12] = ["a", "a\0", "b", "b\0", "bb", "c", "d", "e", "f", "g", "h", "i"];
    let key = || prop::sample::select(&KEYS[..]);
    let end = prop_oneof![2 => Just(""), 1 => Just("\0"), 4 => key()];
    let change = prop_oneof![1 => key().prop_map(put), 2 => (key(), end).prop_map(|(key, end)| delete(key, end))];
    let op = change.prop_recursive(3, 16, 3, |op| {
        let ops = || prop::collection::vec(op.clone(), 0..4);
        (ops(), ops()).prop_map(|(success, failure)| nested(success, failure))
    });
    prop::collection::vec(op, 0..5)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn txn_duplicate_check_agrees_with_comparing_all_pairs(ops in any_ops()) {
        prop_assert_eq!(duplicates(&ops).is_ok(), plain_duplicates(&ops).is_some());
    }
}

/// Comparing all pairs would take 4 * 10^10 comparisons.
#[test]
fn txn_duplicate_check_of_400_000_operations_finishes() {
    let tree = |change: &dyn Fn(u32) -> Request| {
        let leaves = |a: u32, b: u32| (0..80).map(|c| op(change(a * 4000 + b * 80 + c))).collect();
        let level = |a| (0..50).map(|b| nested(leaves(a, b), vec![])).collect();
        nested((0..50).map(|a| nested(level(a), vec![])).collect(), vec![])
    };
    let key = |number: u32| number.to_be_bytes().to_vec().into();
    let deletes = tree(&|number| {
        Request::RequestDeleteRange(DeleteRangeRequest {
            key: key(2 * number),
            ..Default::default()
        })
    });
    let puts = tree(&|number| {
        Request::RequestPut(PutRequest { key: key(2 * number + 1), ..Default::default() })
    });
    assert!(duplicates(&[deletes, puts]).is_ok());
}
