use proptest::prelude::*;

use super::*;

/// 2026-12-24 00:32:07 UTC.
const NOW: Duration = Duration::from_secs(1_798_072_327);
const NEVER: Expiry = Expiry { at: None, is_refresh: false };

fn in_seconds(seconds: u64) -> Expiry {
    Expiry { at: Some(NOW + Duration::from_secs(seconds)), is_refresh: false }
}

/// Returns the response that a client gets.
fn text(result: Result<impl std::ops::Deref<Target = Event>, Error>) -> String {
    match result {
        Ok(event) => serde_json::to_string(&Event::clone(&event).below(KEYS)).unwrap(),
        Err(error) => serde_json::to_string(&error.below(KEYS)).unwrap(),
    }
}

/// A store whose next index is 4, as in a member that has just started.
fn store() -> Store {
    let mut store = Store::default();
    store.create("/0/members/1/raftAttributes", Some("{}"), false, NEVER, NOW).unwrap();
    store.set("/0/members/1/attributes", Some("{}"), NEVER, NOW).unwrap();
    store.set("/0/version", Some("3.5.0"), NEVER, NOW).unwrap();
    store
}

/// The expected texts are responses of etcd 3.5.16.
#[test]
fn v2_requests_get_etcds_answers() {
    let mut store = store();
    let set = text(store.set("/1/foo", Some("bar"), NEVER, NOW));
    assert_eq!(
        set,
        r#"{"action":"set","node":{"key":"/foo","value":"bar","modifiedIndex":4,"createdIndex":4}}"#
    );
    let set = text(store.set("/1/d", None, NEVER, NOW));
    assert_eq!(
        set,
        r#"{"action":"set","node":{"key":"/d","dir":true,"modifiedIndex":5,"createdIndex":5}}"#
    );
    assert_eq!(
        text(store.update("/1/d", "", in_seconds(30), NOW)),
        r#"{"errorCode":300,"message":"Raft Internal Error","cause":"nodePath /1/d : Not a file ()","index":0}"#
    );
    assert_eq!(
        text(store.update("/1/nope", "a", NEVER, NOW)),
        r#"{"errorCode":100,"message":"Key not found","cause":"/nope","index":5}"#
    );
    assert_eq!(
        text(store.delete("/1", false, false, NOW)),
        r#"{"errorCode":107,"message":"Root is read only","cause":"/","index":5}"#
    );
    let read = store.get("/1", true, NOW).map(Arc::new);
    assert_eq!(
        text(read),
        r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/d","dir":true,"modifiedIndex":5,"createdIndex":5},{"key":"/foo","value":"bar","modifiedIndex":4,"createdIndex":4}]}}"#
    );
    assert_eq!(
        text(store.set("/1/foo", Some("x"), in_seconds(5), NOW)),
        r#"{"action":"set","node":{"key":"/foo","value":"x","expiration":"2026-12-24T00:32:12Z","ttl":5,"modifiedIndex":6,"createdIndex":6},"prevNode":{"key":"/foo","value":"bar","modifiedIndex":4,"createdIndex":4}}"#
    );
    let refresh = Expiry { is_refresh: true, ..in_seconds(9) };
    assert_eq!(
        text(store.update("/1/foo", "", refresh, NOW)),
        r#"{"action":"update","node":{"key":"/foo","value":"x","expiration":"2026-12-24T00:32:16Z","ttl":9,"modifiedIndex":7,"createdIndex":6},"prevNode":{"key":"/foo","value":"x","expiration":"2026-12-24T00:32:12Z","ttl":5,"modifiedIndex":6,"createdIndex":6}}"#
    );
    assert_eq!(
        text(store.set("/1/foo/x", Some("1"), NEVER, NOW)),
        r#"{"errorCode":104,"message":"Not a directory","cause":"/foo","index":7}"#
    );
    assert_eq!(
        text(store.create("/1/q", Some("1"), true, NEVER, NOW)),
        r#"{"action":"create","node":{"key":"/q/00000000000000000008","value":"1","modifiedIndex":8,"createdIndex":8}}"#
    );
    let condition = Condition { value: "y", index: 3 };
    assert_eq!(
        text(store.compare_and_swap("/1/foo", condition, "z", NEVER, NOW)),
        r#"{"errorCode":101,"message":"Compare failed","cause":"[y != x] [3 != 7]","index":8}"#
    );
    assert_eq!(
        text(store.delete("/1/q", true, false, NOW)),
        r#"{"errorCode":108,"message":"Directory not empty","cause":"/q","index":8}"#
    );
    let condition = Condition { value: "x", index: 7 };
    assert_eq!(
        text(store.compare_and_delete("/1/foo", condition, NOW + Duration::from_millis(1))),
        r#"{"action":"compareAndDelete","node":{"key":"/foo","modifiedIndex":9,"createdIndex":6},"prevNode":{"key":"/foo","value":"x","expiration":"2026-12-24T00:32:16Z","ttl":9,"modifiedIndex":7,"createdIndex":6}}"#
    );
    assert!(!store.has_expiries());
}

#[test]
fn v2_ttl_deletes_directories_with_their_content() {
    let mut store = store();
    store.set("/1/d", None, in_seconds(3), NOW).unwrap();
    store.set("/1/d/a", Some(""), in_seconds(9), NOW).unwrap();
    store.set("/1/b", Some(""), in_seconds(1), NOW).unwrap();
    store.expire(NOW + Duration::from_secs(2), NOW);
    assert_eq!((store.index(), store.stats().expire_count), (7, 1));
    store.expire(NOW + Duration::from_secs(3), NOW);
    assert_eq!((store.index(), store.has_expiries()), (8, false));
    assert_eq!(store.get("/1/d", false, NOW).unwrap_err().code, Code::KeyNotFound);
}

fn taken(store: &mut Store, id: WatchId) -> Vec<u64> {
    store.take_events(id).events.iter().map(|event| event.index()).collect()
}

#[test]
fn v2_watch_gets_events_of_its_path() {
    let mut store = store();
    let watch = |store: &mut Store, path, is_recursive, is_stream, since| {
        store.watch(path, WatchRange { is_recursive, is_stream, since }).unwrap().0
    };
    let once = watch(&mut store, "/1/a", false, false, 0);
    let below = watch(&mut store, "/1/a", true, false, 0);
    let stream = watch(&mut store, "/1", true, true, 0);
    let leaf = watch(&mut store, "/1/a/b", false, true, 0);
    assert_eq!(store.stats().watchers, 4);
    store.set("/1/a/b", Some("1"), NEVER, NOW).unwrap();
    store.set("/1/a/_hidden", Some("1"), NEVER, NOW).unwrap();
    let refresh = Expiry { is_refresh: true, ..in_seconds(9) };
    store.set("/1/a/b", Some(""), refresh, NOW).unwrap();
    store.delete("/1/a", false, true, NOW).unwrap();
    assert_eq!(taken(&mut store, once), [7]);
    assert_eq!(taken(&mut store, below), [4]);
    assert_eq!(taken(&mut store, stream), [4, 7]);
    assert_eq!(taken(&mut store, leaf), [4, 7]);
    // A watch that begins in the past gets the first event from there on.
    let past = watch(&mut store, "/1/a/_hidden", false, false, 1);
    assert_eq!(taken(&mut store, past), [5]);
    for id in [once, below, stream, leaf, past] {
        store.end_watch(id);
    }
    assert_eq!(store.stats().watchers, 0);
    assert!(store.take_events(leaf).is_over);
}

#[test]
fn v2_watch_ends_when_its_client_is_too_slow() {
    let mut store = store();
    let range = WatchRange { is_stream: true, ..WatchRange::default() };
    let (id, index) = store.watch("/1/a", range).unwrap();
    assert_eq!(index, 3);
    for _ in 0..1000 {
        store.set("/1/a", Some(""), NEVER, NOW).unwrap();
    }
    let taken = store.take_events(id);
    assert_eq!((taken.events.len(), taken.is_over), (100, true));
    let early = WatchRange { since: 3, ..WatchRange::default() };
    assert_eq!(
        serde_json::to_string(&store.watch("/1/a", early).unwrap_err()).unwrap(),
        r#"{"errorCode":401,"message":"The event in requested index is outdated and cleared","cause":"the requested history has been cleared [4/3]","index":1003}"#
    );
}

#[test]
fn v2_paths_have_limited_depth() {
    let mut store = Store::default();
    let path = format!("/1{}", "/a".repeat(DEPTH_MAX - 1));
    store.set(&path, Some("\"{\\"), NEVER, NOW).unwrap();
    assert_eq!(
        store.set(&format!("{path}/a"), None, NEVER, NOW).unwrap_err().code,
        Code::NotDirectory
    );
    let deeper = store.set(&format!("/1{path}"), None, NEVER, NOW).unwrap_err();
    assert_eq!(deeper.cause, "the path has more than 100 parts");
    let json = serde_json::to_vec(&store).unwrap();
    assert_eq!(serde_json::to_vec(&Store::load(&json).unwrap()).unwrap(), json);
    assert!(Store::load("{\"Root\":".repeat(100_000).as_bytes()).is_err());
}

#[derive(Clone, Debug)]
enum Op {
    Set(String, bool, u64),
    Update(String),
    Swap(String, u64),
    Create(String, bool),
    Delete(String, bool),
    Expire(u64),
}

fn any_op() -> impl Strategy<Value = Op> {
    let path = || "/1(/[ab_]){1,3}";
    prop_oneof![
        (path(), any::<bool>(), 0..20_u64).prop_map(|(path, dir, ttl)| Op::Set(path, dir, ttl)),
        path().prop_map(Op::Update),
        (path(), 0..30_u64).prop_map(|(path, index)| Op::Swap(path, index)),
        (path(), any::<bool>()).prop_map(|(path, in_order)| Op::Create(path, in_order)),
        (path(), any::<bool>()).prop_map(|(path, recursive)| Op::Delete(path, recursive)),
        (0..20_u64).prop_map(Op::Expire),
    ]
}

fn apply(store: &mut Store, op: &Op) -> Option<Result<Arc<Event>, Error>> {
    let expiry = |ttl| if ttl > 9 { in_seconds(ttl) } else { NEVER };
    Some(match op {
        Op::Set(path, dir, ttl) => store.set(path, (!dir).then_some("v"), expiry(*ttl), NOW),
        Op::Update(path) => store.update(path, "u", in_seconds(5), NOW),
        Op::Swap(path, index) => {
            store.compare_and_swap(path, Condition { value: "", index: *index }, "s", NEVER, NOW)
        }
        Op::Create(path, in_order) => store.create(path, Some("c"), *in_order, NEVER, NOW),
        Op::Delete(path, recursive) => store.delete(path, false, *recursive, NOW),
        Op::Expire(seconds) => {
            store.expire(NOW + Duration::from_secs(*seconds), NOW);
            return None;
        }
    })
}

proptest! {
    /// A store that was saved and loaded goes on like the original, and each change takes one index.
    #[test]
    fn v2_store_is_the_same_after_a_restart(ops in prop::collection::vec(any_op(), 1..60), cut in 0..60_usize) {
        let mut store = Store::default();
        let mut restarted = None;
        for (at, op) in ops.iter().enumerate() {
            if at == cut {
                restarted = Some(Store::load(&serde_json::to_vec(&store).unwrap()).unwrap());
            }
            let before = store.index();
            let result = apply(&mut store, op);
            match &result {
                Some(Ok(event)) => prop_assert_eq!((event.index(), store.index()), (before + 1, before + 1)),
                Some(Err(_)) => prop_assert_eq!(store.index(), before),
                None => {}
            }
            if let Some(restarted) = &mut restarted {
                prop_assert_eq!(apply(restarted, op), result);
            }
        }
        let mut expiring = BTreeSet::new();
        store.for_each("/", |node| expiring.extend(node.expiration.map(|at| (at, node.key))));
        prop_assert_eq!(&expiring, &store.expiries);
        if let Some(restarted) = restarted {
            prop_assert_eq!(serde_json::to_string(&restarted).unwrap(), serde_json::to_string(&store).unwrap());
        }
    }
}
