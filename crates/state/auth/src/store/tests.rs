use proptest::prelude::*;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, Compare,
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    request_op::Request as TxnOp,
};
use vfs::sim::SimDisk;

use super::*;

const RULES: Rules = Rules { shows_root_rights: true, status_is_public: false };
const ROOT: Caller<'static> = Caller { user: "root", revision: u64::MAX };

fn hash(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// A store with its backend.
struct World {
    store: Store,
    writer: Writer,
}

impl World {
    fn new() -> Self {
        let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
        let (mut writer, _) = backend::open(&SimDisk::new().dir(), &options).unwrap();
        Self { store: Store::open(&mut writer).unwrap(), writer }
    }

    fn apply_as(&mut self, caller: Caller<'_>, op: &Op) -> Applied {
        self.store.apply(7, op, caller, RULES, &mut self.writer).unwrap()
    }

    fn apply(&mut self, op: Op) -> Result<Answer, Error> {
        self.apply_as(ROOT, &op).outcome
    }

    fn ok(&mut self, op: Op) -> Answer {
        self.apply(op).unwrap()
    }

    fn revision(&self) -> u64 {
        self.store.snapshot().revision()
    }

    /// Creates a store with the user root and authentication enabled.
    fn guarded() -> Self {
        let mut world = Self::new();
        world.ok(user_add("root", "rootpw"));
        world.ok(grant_role("root", "root"));
        world.ok(Op::AuthEnable(AuthEnableRequest {}));
        world
    }

    fn caller<'a>(&self, user: &'a str) -> Caller<'a> {
        Caller { user, revision: self.revision() }
    }

    /// Adds a user with a role of the same name that has these permissions.
    fn user_with(&mut self, name: &str, permissions: &[(Type, &str, &str)]) {
        self.ok(user_add(name, "pw"));
        self.ok(role_add(name));
        for &(kind, key, end) in permissions {
            self.ok(grant(name, kind, key, end));
        }
        self.ok(grant_role(name, name));
    }
}

fn user_add(name: &str, password: &str) -> Op {
    Op::AuthUserAdd(AuthUserAddRequest {
        name: name.to_owned(),
        hashed_password: hash(password),
        ..Default::default()
    })
}

fn role_add(name: &str) -> Op {
    Op::AuthRoleAdd(AuthRoleAddRequest { name: name.to_owned() })
}

fn grant_role(user: &str, role: &str) -> Op {
    Op::AuthUserGrantRole(AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
}

fn grant(role: &str, kind: Type, key: &str, end: &str) -> Op {
    Op::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: kind.into(),
            key: Bytes::from(key.to_owned()),
            range_end: Bytes::from(end.to_owned()),
        }),
    })
}

fn revoke_permission(role: &str, key: &str, end: &str) -> Op {
    Op::AuthRoleRevokePermission(AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: Bytes::from(key.to_owned()),
        range_end: Bytes::from(end.to_owned()),
    })
}

fn user_delete(name: &str) -> Op {
    Op::AuthUserDelete(AuthUserDeleteRequest { name: name.to_owned() })
}

fn revoke_role(user: &str, role: &str) -> Op {
    Op::AuthUserRevokeRole(AuthUserRevokeRoleRequest {
        name: user.to_owned(),
        role: role.to_owned(),
    })
}

fn role_delete(name: &str) -> Op {
    Op::AuthRoleDelete(AuthRoleDeleteRequest { role: name.to_owned() })
}

fn change_password(name: &str, password: &str) -> Op {
    Op::AuthUserChangePassword(AuthUserChangePasswordRequest {
        name: name.to_owned(),
        hashed_password: hash(password),
        ..Default::default()
    })
}

#[test]
fn auth_revision_increases_only_with_changes() {
    let mut world = World::new();
    let mut expected = 1;
    for (op, is_change) in [
        (user_add("root", "pw"), true),
        (user_add("root", "pw"), false),
        (grant_role("root", "root"), true),
        (grant_role("root", "root"), false),
        (role_add("r"), true),
        (grant("r", Type::Read, "a", ""), true),
        (grant("r", Type::Read, "a", ""), true),
        (revoke_permission("r", "a", ""), true),
        (revoke_permission("r", "a", ""), false),
        (Op::AuthEnable(AuthEnableRequest {}), false),
        (change_password("root", "new"), true),
        (Op::AuthDisable(Default::default()), true),
        (Op::AuthDisable(Default::default()), false),
        (role_delete("r"), true),
    ] {
        let _ = world.apply(op.clone());
        expected += u64::from(is_change);
        assert_eq!(world.revision(), expected, "{op:?}");
    }
    assert_eq!(rows::revision(&world.writer.view()).unwrap(), expected);
}

#[test]
fn auth_requests_fail_with_the_errors_of_etcd() {
    let mut world = World::new();
    let enable = || Op::AuthEnable(AuthEnableRequest {});
    assert_eq!(world.apply(enable()), Err(Error::RootUserNotExist));
    world.ok(user_add("root", "pw"));
    assert_eq!(world.apply(enable()), Err(Error::RootRoleNotExist));
    world.ok(grant_role("root", "root"));
    world.ok(enable());
    for (op, error) in [
        (user_add("", "pw"), Error::UserEmpty),
        (user_add("root", "pw"), Error::UserAlreadyExist),
        (user_delete("root"), Error::InvalidAuthMgmt),
        (user_delete("none"), Error::UserNotFound),
        (change_password("none", "pw"), Error::UserNotFound),
        (grant_role("none", "r"), Error::UserNotFound),
        (grant_role("root", "none"), Error::RoleNotFound),
        (revoke_role("root", "root"), Error::InvalidAuthMgmt),
        (revoke_role("root", "r"), Error::RoleNotGranted),
        (revoke_role("none", "r"), Error::UserNotFound),
        (role_add(""), Error::RoleEmpty),
        (role_delete("root"), Error::InvalidAuthMgmt),
        (role_delete("none"), Error::RoleNotFound),
        (grant("none", Type::Read, "a", ""), Error::RoleNotFound),
        (grant("none", Type::Read, "", ""), Error::InvalidAuthMgmt),
        (grant("none", Type::Read, "b", "a"), Error::InvalidAuthMgmt),
        (
            Op::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest::default()),
            Error::PermissionNotGiven,
        ),
        (revoke_permission("none", "a", ""), Error::RoleNotFound),
    ] {
        assert_eq!(world.apply(op.clone()), Err(error), "{op:?}");
    }
}

#[test]
fn auth_administration_requires_the_root_role() {
    let mut world = World::guarded();
    world.user_with("u1", &[]);
    world.user_with("u2", &[]);
    let get_user = |name: &str| Op::AuthUserGet(AuthUserGetRequest { name: name.to_owned() });
    let get_role = |name: &str| Op::AuthRoleGet(AuthRoleGetRequest { role: name.to_owned() });
    let u1 = Caller { user: "u1", revision: 1 };
    for (op, expected) in [
        (user_add("u3", "pw"), Err(Error::PermissionDenied)),
        (change_password("u1", "pw"), Err(Error::PermissionDenied)),
        (Op::AuthStatus(Default::default()), Err(Error::PermissionDenied)),
        (get_user("u1"), Ok(Answer::Roles(vec!["u1".to_owned()]))),
        (get_user("u2"), Err(Error::PermissionDenied)),
        // u1 must not learn that this user does not exist.
        (get_user("u9"), Err(Error::PermissionDenied)),
        (get_role("u1"), Ok(Answer::Permissions(Vec::new()))),
        (get_role("u2"), Err(Error::PermissionDenied)),
        (get_role("u9"), Err(Error::PermissionDenied)),
    ] {
        assert_eq!(world.apply_as(u1, &op).outcome, expected, "{op:?}");
    }
    for (caller, error) in [
        (Caller::NOBODY, Error::UserEmpty),
        (Caller { user: "gone", revision: 99 }, Error::UserNotFound),
    ] {
        assert_eq!(world.apply_as(caller, &user_add("u3", "pw")).outcome, Err(error));
    }
}

#[test]
fn auth_responses_depend_on_the_emulated_version() {
    let mut world = World::guarded();
    world.ok(role_add("root"));
    let old = Rules { shows_root_rights: false, status_is_public: false };
    let new = Rules { shows_root_rights: true, status_is_public: true };
    let get = Op::AuthRoleGet(AuthRoleGetRequest { role: "root".to_owned() });
    let mut shown = |rules| {
        let applied = world.store.apply(7, &get, ROOT, rules, &mut world.writer).unwrap();
        let Ok(Answer::Permissions(permissions)) = applied.outcome else { panic!("{applied:?}") };
        permissions.len()
    };
    assert_eq!((shown(old), shown(new)), (0, 1));
    let status = Op::AuthStatus(Default::default());
    let mut ask =
        |rules| world.store.apply(7, &status, Caller::NOBODY, rules, &mut world.writer).unwrap();
    assert_eq!(ask(old).outcome, Err(Error::UserEmpty));
    assert!(ask(new).outcome.is_ok());
}

#[test]
fn authenticate_requires_a_user_with_a_password() {
    let mut world = World::guarded();
    world.ok(user_add("u1", "pw"));
    let no_password = Some(UserAddOptions { no_password: true });
    let request =
        AuthUserAddRequest { name: "cn".to_owned(), options: no_password, ..Default::default() };
    world.ok(Op::AuthUserAdd(request));
    let state = world.store.snapshot();
    assert_eq!(state.login("u1").unwrap().hash, "pw");
    assert_eq!(state.login("none"), Err(Error::AuthFailed));
    assert_eq!(state.login("cn"), Err(Error::PasswordGivenForNoPasswordUser));
    let authenticate = |name: &str| {
        Op::Authenticate(InternalAuthenticateRequest {
            name: name.to_owned(),
            simple_token: "abc".to_owned(),
            ..Default::default()
        })
    };
    let applied = world.apply_as(Caller::NOBODY, &authenticate("u1"));
    let revision = world.revision();
    assert_eq!(applied.outcome, Ok(Answer::Authenticated { revision, index: 7 }));
    assert_eq!(
        applied.effect,
        Some(Effect::LetIn { user: "u1".to_owned(), prefix: "abc".to_owned() })
    );
    assert_eq!(world.apply_as(Caller::NOBODY, &authenticate("cn")).outcome, Err(Error::AuthFailed));
    // A new password invalidates the tokens, and a user without a password still has none.
    let changed = |user: &str| Some(Effect::UserChanged { user: user.to_owned() });
    assert_eq!(world.apply_as(ROOT, &change_password("u1", "new")).effect, changed("u1"));
    assert_eq!(world.apply_as(ROOT, &change_password("cn", "new")).effect, changed("cn"));
    assert_eq!(world.store.snapshot().login("u1").unwrap().hash, "new");
    assert_eq!(world.store.snapshot().login("cn"), Err(Error::PasswordGivenForNoPasswordUser));
    assert_eq!(world.apply_as(ROOT, &user_delete("u1")).effect, changed("u1"));
}

#[test]
fn permission_changes_apply_at_once() {
    let mut world = World::guarded();
    world.user_with("u1", &[(Type::Read, "a", "c")]);
    let read = |world: &World, key: &str| {
        let state = world.store.snapshot();
        state.check_read(world.caller("u1"), key.as_bytes(), &[])
    };
    assert_eq!(read(&world, "b"), Ok(()));
    assert_eq!(
        world.store.snapshot().check_write(world.caller("u1"), b"b", &[]),
        Err(Error::PermissionDenied)
    );
    world.ok(grant("u1", Type::Write, "a", "c"));
    assert_eq!(read(&world, "b"), Err(Error::PermissionDenied), "the same range is replaced");
    world.ok(grant("u1", Type::Read, "b", ""));
    assert_eq!(read(&world, "b"), Ok(()));
    world.ok(role_delete("u1"));
    assert_eq!(read(&world, "b"), Err(Error::PermissionDenied));
    world.ok(grant_role("u1", "root"));
    assert_eq!(read(&world, "zzz"), Ok(()));
    let before = Caller { user: "u1", revision: world.revision() - 1 };
    let state = world.store.snapshot();
    assert_eq!(state.check_read(before, b"b", &[]), Err(Error::AuthOldRevision));
    assert_eq!(state.check_read(Caller::NOBODY, b"b", &[]), Err(Error::UserEmpty));
    assert_eq!(state.check_admin(before), Ok(()));
}

#[test]
fn auth_snapshot_of_a_reader_is_not_changed_by_later_requests() {
    let mut world = World::guarded();
    let before = Arc::clone(world.store.snapshot());
    world.ok(user_add("u1", "pw"));
    assert_eq!(before.login("u1"), Err(Error::AuthFailed));
    assert!(world.store.snapshot().login("u1").is_ok());
}

#[test]
fn password_hashes_are_not_in_debug_output() {
    let mut world = World::guarded();
    world.ok(user_add("u1", "canary"));
    let printed = format!(
        "{:?} {:?} {:?}",
        world.store,
        world.store.snapshot().login("u1"),
        user_add("u2", "canary")
    );
    assert!(!printed.contains("canary") && !printed.contains(&hash("canary")), "{printed}");
}

/// Any request about users and roles. There are few names, so that requests concern the same ones.
fn any_op() -> impl Strategy<Value = Op> {
    let name = || prop::sample::select(vec!["root", "u1", "u2", ""]);
    let role = || prop::sample::select(vec!["root", "r1", "r2", ""]);
    let kind = prop::sample::select(vec![Type::Read, Type::Write, Type::Readwrite]);
    let key = || prop::sample::select(vec!["a", "b", "c", "\0", ""]);
    prop_oneof![
        (name(), ".{0,3}").prop_map(|(name, password)| user_add(name, &password)),
        name().prop_map(user_delete),
        (name(), ".{0,3}").prop_map(|(name, password)| change_password(name, &password)),
        (name(), role()).prop_map(|(name, role)| grant_role(name, role)),
        (name(), role()).prop_map(|(name, role)| revoke_role(name, role)),
        role().prop_map(role_add),
        role().prop_map(role_delete),
        (role(), kind, key(), key()).prop_map(|(role, kind, key, end)| grant(role, kind, key, end)),
        (role(), key(), key()).prop_map(|(role, key, end)| revoke_permission(role, key, end)),
        Just(Op::AuthEnable(AuthEnableRequest {})),
        Just(Op::AuthDisable(Default::default())),
    ]
}

/// Any transaction, with nested ones.
fn any_txn() -> impl Strategy<Value = TxnRequest> {
    let key = || prop::sample::select(vec!["a", "b", "c", "d"]).prop_map(Bytes::from);
    let end = || prop::sample::select(vec!["", "c", "e", "\0"]).prop_map(Bytes::from);
    let range = (key(), end()).prop_map(|(key, range_end)| {
        TxnOp::RequestRange(RangeRequest { key, range_end, ..Default::default() })
    });
    let put = (key(), 0_i64..3, any::<bool>()).prop_map(|(key, lease, prev_kv)| {
        TxnOp::RequestPut(PutRequest { key, lease, prev_kv, ..Default::default() })
    });
    let delete = (key(), end(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| {
        TxnOp::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv })
    });
    let compares = move || prop::collection::vec((key(), end()), 0..2);
    let txn = move |ops: Vec<TxnOp>, compares: Vec<(Bytes, Bytes)>, split: usize| {
        let mut ops: Vec<RequestOp> =
            ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        let failure = ops.split_off(split.min(ops.len()));
        let compare = compares
            .into_iter()
            .map(|(key, range_end)| Compare { key, range_end, ..Default::default() })
            .collect();
        TxnRequest { compare, success: ops, failure }
    };
    let leaf = prop_oneof![range, put, delete];
    let op = leaf.prop_recursive(3, 12, 3, move |inner| {
        (prop::collection::vec(inner, 0..3), compares(), 0..3_usize)
            .prop_map(move |(ops, compares, split)| TxnOp::RequestTxn(txn(ops, compares, split)))
    });
    (prop::collection::vec(op, 0..4), compares(), 0..4_usize)
        .prop_map(move |(ops, compares, split)| txn(ops, compares, split))
}

/// Collects each permission that a transaction needs (whether to write, key, range end), in the most straightforward way.
fn needs(txn: &TxnRequest, into: &mut Vec<(bool, Bytes, Bytes)>) {
    into.extend(txn.compare.iter().map(|c| (false, c.key.clone(), c.range_end.clone())));
    for op in txn.success.iter().chain(&txn.failure) {
        match op.request.as_ref().unwrap() {
            TxnOp::RequestRange(r) => into.push((false, r.key.clone(), r.range_end.clone())),
            TxnOp::RequestPut(put) => {
                into.push((true, put.key.clone(), Bytes::new()));
                if put.prev_kv {
                    into.push((false, put.key.clone(), Bytes::new()));
                }
                into.extend(
                    leased(put.lease)
                        .iter()
                        .map(|key| (true, Bytes::copy_from_slice(key), Bytes::new())),
                );
            }
            TxnOp::RequestDeleteRange(r) => {
                into.push((true, r.key.clone(), r.range_end.clone()));
                if r.prev_kv {
                    into.push((false, r.key.clone(), r.range_end.clone()));
                }
            }
            TxnOp::RequestTxn(nested) => needs(nested, into),
        }
    }
}

fn leased(id: i64) -> Vec<Arc<[u8]>> {
    match id {
        1 => vec![Arc::from(&b"a"[..])],
        2 => vec![Arc::from(&b"a"[..]), Arc::from(&b"z"[..])],
        _ => Vec::new(),
    }
}

fn first_leased(id: i64, from: &[u8]) -> Option<Arc<[u8]>> {
    leased(id).into_iter().find(|key| **key >= *from)
}

#[test]
fn lease_check_looks_at_one_key_for_each_granted_range_once_in_a_txn() {
    let mut world = World::guarded();
    world.user_with("u1", &[(Type::Write, "a", "b"), (Type::Write, "c", "d")]);
    let (state, caller) = (world.store.snapshot(), world.caller("u1"));
    let put = PutRequest { key: "a".into(), lease: 1, ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(TxnOp::RequestPut(put)) }; 100];
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let denied = Err(Error::PermissionDenied);
    for (extra, expected, lookups) in [("a", Ok(()), 3), ("b", denied, 2), ("d", denied, 3)] {
        let keys = (0..1000).flat_map(|number| [format!("a{number}"), format!("c{number}")]);
        let keys: std::collections::BTreeSet<_> =
            keys.chain([extra.to_owned()]).map(String::into_bytes).collect();
        let count = std::cell::Cell::new(0);
        let first_from = |_, from: &[u8]| {
            count.set(count.get() + 1);
            keys.range(from.to_vec()..).next().map(|key| Arc::from(&key[..]))
        };
        assert_eq!((state.check_txn(caller, &txn, &first_from), count.get()), (expected, lookups));
    }
}

#[test]
fn role_grant_touches_no_user_and_users_share_its_ranges() {
    let mut world = World::guarded();
    world.ok(role_add("shared"));
    world.user_with("u3", &[(Type::Read, "b", "c")]);
    for user in ["u1", "u2"] {
        world.ok(user_add(user, "p"));
    }
    for user in ["u1", "u2", "u3"] {
        world.ok(grant_role(user, "shared"));
    }
    let (before, old_caller) = (Arc::clone(world.store.snapshot()), world.caller("u3"));
    assert_eq!(before.check_read(old_caller, b"a", b"c"), Err(Error::PermissionDenied));
    world.ok(grant("shared", Type::Read, "a", "b"));
    let after = Arc::clone(world.store.snapshot());
    assert!(Arc::ptr_eq(&before.users, &after.users));
    let ranges_of = |user| {
        let mut address = std::ptr::null();
        let checked = after.check_keys(world.caller(user), |granted| {
            address = std::ptr::from_ref(granted);
            true
        });
        checked.map(|()| address).unwrap()
    };
    assert_eq!(ranges_of("u1"), ranges_of("u2"));

    // Ranges of two roles are merged. Each snapshot keeps its own permissions, although they share the user.
    assert_eq!(after.check_read(world.caller("u3"), b"a", b"c"), Ok(()));
    assert_eq!(before.check_read(old_caller, b"a", b"c"), Err(Error::PermissionDenied));
    assert_eq!(after.check_read(world.caller("u3"), b"a", b"c"), Ok(()));
    // Without readers, the store changes its snapshot in place.
    drop((before, after));
    world.ok(revoke_permission("shared", "a", "b"));
    let checked = world.store.snapshot().check_read(world.caller("u3"), b"a", b"");
    assert_eq!(checked, Err(Error::PermissionDenied));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// A restart loads the same state from the rows.
    #[test]
    fn auth_snapshot_equals_the_state_loaded_from_the_backend(ops in prop::collection::vec(any_op(), 0..30)) {
        let mut world = World::new();
        for op in ops {
            let (before, enabled) = (world.revision(), world.store.snapshot().is_enabled());
            let applied = world.apply_as(ROOT, &op);
            if applied.outcome.is_err() {
                prop_assert!(applied.effect.is_none() && world.revision() == before);
            }
            let state = world.store.snapshot();
            prop_assert!(!state.is_enabled() || state.check_admin(ROOT).is_ok());
            prop_assert!(
                world.revision() - before <= 1
                    && (enabled || matches!(op, Op::AuthEnable(_)) || !state.is_enabled())
            );
            let found = load(&world.writer.view()).unwrap();
            prop_assert_eq!(&found, &**state);
        }
    }

    /// CVE-2026-33343 (GHSA-rfx7-8w68-q57q) and CVE-2026-44283 (GHSA-x35m-3gp4-4fh5): a transaction is allowed if and
    /// only if each of its operations is, nested ones included, with the reads (`prev_kv`) and leases of its puts.
    #[test]
    fn cve_2026_33343_and_44283_txn_needs_the_permissions_of_all_its_operations(
        permissions in prop::collection::vec(
            (prop::sample::select(vec![Type::Read, Type::Write, Type::Readwrite]),
             prop::sample::select(vec!["a", "b", "c", "d"]),
             prop::sample::select(vec!["", "e", "\0"])),
            0..4,
        ),
        txn in any_txn(),
    ) {
        let mut world = World::guarded();
        world.user_with("u1", &permissions);
        let state = world.store.snapshot();
        let caller = world.caller("u1");
        let mut all = Vec::new();
        needs(&txn, &mut all);
        let model = all.iter().all(|(writes, key, end)| {
            if *writes {
                state.check_write(caller, key, end).is_ok()
            } else {
                state.check_read(caller, key, end).is_ok()
            }
        });
        prop_assert_eq!(state.check_txn(caller, &txn, &first_leased).is_ok(), model);
    }
}

/// CVE-2026-73499 (GHSA-xg4h-6gfc-h4m8): an open end stands for all keys from the first on, not for a single key.
#[test]
fn cve_2026_73499_permission_for_a_key_does_not_cover_an_open_range() {
    let mut world = World::guarded();
    world.user_with("u1", &[(Type::Readwrite, "k", "")]);
    let state = world.store.snapshot();
    let caller = world.caller("u1");
    assert_eq!(state.check_read(caller, b"k", b""), Ok(()));
    assert_eq!(state.check_read(caller, b"k", b"\0"), Err(Error::PermissionDenied));
    assert_eq!(state.check_write(caller, b"k", b"\0"), Err(Error::PermissionDenied));
}

#[test]
fn only_root_lists_users_and_roles_and_gets_them_sorted() {
    let mut world = World::guarded();
    world.user_with("zoe", &[]);
    world.user_with("ann", &[]);
    let users = Answer::Users(["ann", "root", "zoe"].map(String::from).into());
    let roles = Answer::Roles(["ann", "zoe"].map(String::from).into());
    for (op, expected) in [
        (Op::AuthUserList(Default::default()), users),
        (Op::AuthRoleList(Default::default()), roles),
    ] {
        assert_eq!(world.apply_as(world.caller("ann"), &op).outcome, Err(Error::PermissionDenied));
        assert_eq!(world.ok(op), expected);
    }
}

#[test]
fn listing_a_lease_needs_read_and_revoking_it_write_permission_for_all_its_keys() {
    let leased =
        |_, from: &[u8]| [&b"a"[..], b"c"].into_iter().find(|key| *key >= from).map(Arc::from);
    let expected = |is_allowed| if is_allowed { Ok(()) } else { Err(Error::PermissionDenied) };
    for (kind, end, may_list, may_revoke) in [
        (Type::Readwrite, "d", true, true),
        (Type::Read, "d", true, false),
        (Type::Write, "d", false, true),
        (Type::Readwrite, "c", false, false),
    ] {
        let mut world = World::guarded();
        world.user_with("ann", &[(kind, "a", end)]);
        let snapshot = world.store.snapshot();
        let caller = world.caller("ann");
        assert_eq!(snapshot.check_lease_reads(caller, 1, &leased), expected(may_list));
        assert_eq!(snapshot.check_lease_writes(caller, 1, &leased), expected(may_revoke));
    }
}

#[test]
fn debug_output_has_no_password_hash() {
    let world = World::guarded();
    let snapshot = world.store.snapshot();
    let account = format!("{:?}", snapshot.account("root").unwrap());
    assert_eq!(account, r#"Account { name: b"root", roles: ["root"], .. }"#);
    assert_eq!(format!("{:?}", snapshot.login("root").unwrap()), "Login { revision: 3, .. }");
}

/// Returns the entries of a role as `TYPE KEY..END`.
fn entries(world: &World, role: &str) -> Vec<String> {
    let text = |entry: &Permission| {
        let [key, end] = [&entry.key, &entry.range_end].map(|key| String::from_utf8_lossy(key));
        format!("{:?} {key}..{end}", entry.perm_type())
    };
    world.store.snapshot().permissions_of(role).iter().map(text).collect()
}

#[test]
fn grant_and_revocation_change_only_the_entry_with_their_key_and_end() {
    let mut world = World::guarded();
    let ranges = [("b", ""), ("a", "z"), ("d", "z"), ("b", "z"), ("c", "z")];
    world.user_with("u", &ranges.map(|(key, end)| (Type::Read, key, end)));
    world.ok(grant("u", Type::Write, "c", "z"));
    assert_eq!(
        entries(&world, "u"),
        ["Read a..z", "Read b..", "Read b..z", "Write c..z", "Read d..z"]
    );
    world.ok(revoke_permission("u", "b", "z"));
    assert_eq!(entries(&world, "u"), ["Read a..z", "Read b..", "Write c..z", "Read d..z"]);
    assert_eq!(world.apply(grant("u", Type::Read, "e", "e")), Err(Error::InvalidAuthMgmt));

    world.ok(role_add("empty"));
    assert_eq!(world.store.snapshot().roles_where(|entries| entries.len() == 4), ["u"]);
}

#[test]
fn deleted_role_is_taken_from_its_users_so_that_a_new_one_grants_them_nothing() {
    let mut world = World::guarded();
    world.user_with("u", &[]);
    world.ok(role_add("other"));
    world.ok(grant_role("u", "other"));
    world.ok(Op::AuthRoleDelete(AuthRoleDeleteRequest { role: "u".to_owned() }));
    world.ok(role_add("u"));
    assert_eq!(world.store.snapshot().roles_of("u"), ["other"]);
}

#[test]
fn member_without_its_users_keeps_authentication_on() {
    assert!(Snapshot::closed().is_enabled() && Snapshot::closed().revision() > 0);
    assert!(!World::new().store.snapshot().is_enabled());
}

#[test]
fn states_differ_if_a_password_or_a_permission_does() {
    let state = |password, key| {
        let mut world = World::new();
        world.ok(user_add("v", password));
        world.user_with("u", &[(Type::Read, key, "")]);
        Snapshot::clone(world.store.snapshot())
    };
    assert_eq!(state("pw", "k"), state("pw", "k"));
    assert_ne!(state("pw", "k"), state("other", "k"));
    assert_ne!(state("pw", "k"), state("pw", "other"));
}
