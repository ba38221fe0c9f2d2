//! Generates requests of several users, and changes of their permissions.
//!
//! There are few users and few roles. The permissions overlap, and one role has many. About as many requests are
//! allowed as refused. Users have a token of the server that gets the request; some requests have no token, or an
//! invalid one. Users, roles, passwords and authentication itself change meanwhile. For logins, the generator keeps the
//! passwords that the users should have according to the responses so far.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;

use super::generate::{Generator, Known};
use crate::api::{Api, AuthRequest, AuthResponse, Request, Response};
use crate::random::Random;

/// The user who may do everything.
pub(crate) const ROOT: &str = "root";

const USERS: &[&str] = &[ROOT, "ann", "bob", "eve", ""];
const ROLES: &[&str] = &[ROOT, "reader", "writer", LARGE_ROLE, ""];
const PASSWORDS: &[&str] = &["one", "two", ""];

/// Ranges of permissions: adjacent, overlapping, open-ended, of a single key, and invalid.
const RANGES: &[(&[u8], &[u8])] = &[
    (b"a", b"b"),
    (b"b", b"c"),
    (b"aa", b"b/2"),
    (b"b/", b"b0"),
    (b"c", b""),
    (b"d", b"\0"),
    (b"\0", b"\0"),
    (b"", b"b"),
    (b"c", b"a"),
];

/// The role of `eve`. Go sorts more than 12 permissions in another way.
const LARGE_ROLE: &str = "some";

/// The ranges that it gets at the start, and again later. Many begin at the same key, and there are gaps between them.
const MANY_RANGES: &[(&[u8], &[u8])] = &[
    (b"b/2", b"b/3"),
    (b"a", b""),
    (b"e", b"f"),
    (b"b/1", b""),
    (b"a", b"aa"),
    (b"cc", b""),
    (b"b/2", b""),
    (b"\xff", b"\0"),
    (b"ab", b"b"),
    (b"c", b"cc"),
    (b"b/1", b"b/2"),
    (b"e", b""),
    (b"a", b"ab"),
    (b"c", b"d"),
    (b"\xff", b""),
    (b"b/2", b"b0"),
    (b"ab", b""),
    (b"c", b"c\0"),
];

/// Users that are created before any other request.
const USERS_AT_START: [&str; 4] = [ROOT, "ann", "bob", "eve"];

/// The permission rules of both servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// The rules of etcd since 3.5.28 and 3.6.9: permissions are checked for every request.
    Present,
    /// The rules of a server that is older. Requests for which it does not check permissions, or checks them in another
    /// order, are left out: transactions, leases, compactions, alarms.
    Old,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A client without a token.
    NoToken,
    /// A client with a token that no server has issued.
    BadToken,
    /// A user, with the last token that the server has issued for it.
    User(&'static str),
}

/// A request and its sender.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Step {
    /// The sender.
    pub(crate) caller: Caller,
    /// The request.
    pub(crate) request: Request,
}

/// Chooses senders and requests. Like the generator, it learns only from a server's responses.
#[derive(Debug)]
pub(crate) struct Users {
    random: Random,
    rules: Rules,
    setup_requests: VecDeque<AuthRequest>,
    /// The password that each user should have.
    passwords: BTreeMap<String, String>,
    /// The role, the key and the range end of each permission.
    granted: BTreeSet<(String, Bytes, Bytes)>,
    /// Whether to leave out the grants that etcd applies wrongly. Turn it off if retcd receives all grants.
    pub(crate) spares_etcd_grants: bool,
}

impl Users {
    /// Starts the sequence of a seed.
    pub(crate) fn new(seed: u64, rules: Rules) -> Self {
        Self {
            random: Random::new(seed ^ 0x5eed_0fa0),
            rules,
            setup_requests: setup_requests(MANY_RANGES, &mut Random::new(1)),
            spares_etcd_grants: true,
            passwords: BTreeMap::new(),
            granted: BTreeSet::new(),
        }
    }

    /// Replaces all users and roles, with other permissions. Authentication must be off. Otherwise a long run drifts to users who may do
    /// everything, or nothing.
    pub(crate) fn start_over(&mut self) {
        let mut ranges = MANY_RANGES.to_vec();
        ranges.sort_by_cached_key(|_| self.random.below(1000));
        ranges.truncate(MANY_RANGES.len() - self.random.index(12));
        let users = USERS.iter().map(|name| {
            AuthRequest::UserDelete(pb::AuthUserDeleteRequest { name: (*name).to_owned() })
        });
        let roles = ROLES.iter().map(|role| {
            AuthRequest::RoleDelete(pb::AuthRoleDeleteRequest { role: (*role).to_owned() })
        });
        self.setup_requests =
            users.chain(roles).chain(setup_requests(&ranges, &mut self.random)).collect();
    }

    /// Returns the next requests: one that changes something, or several reads that may be sent at once.
    pub(crate) fn next(&mut self, generator: &mut Generator, known: &Known) -> Vec<Step> {
        if let Some(request) = self.setup_requests.pop_front() {
            return vec![Step { caller: Caller::NoToken, request: Request::Auth(request) }];
        }
        let spares_etcd = generator.spares_etcd;
        if self.random.one_in(15) {
            let range = self.random.pick(MANY_RANGES);
            let request = grant(LARGE_ROLE, permission_for(range, &mut self.random));
            let request = Request::Auth(self.without_ambiguity(request));
            return vec![Step { caller: Caller::User(ROOT), request }];
        }
        if self.random.one_in(if spares_etcd { 10 } else { 3 }) {
            let steps = self.sent_by(vec![generator.put_after_comparison()], spares_etcd);
            return steps
                .into_iter()
                .map(|step| Step { caller: Caller::User("eve"), ..step })
                .collect();
        }
        if self.random.one_in(5) {
            let request = self.auth();
            let request = self.without_ambiguity(request);
            let caller = if matches!(request, AuthRequest::Authenticate(_)) {
                Caller::NoToken
            } else if self.random.one_in(4) {
                self.caller()
            } else {
                Caller::User(ROOT)
            };
            return vec![Step { caller, request: Request::Auth(request) }];
        }
        if self.random.one_in(20) {
            let request = Request::Watch(self.watch());
            return self.sent_by(vec![request], spares_etcd);
        }
        if self.random.one_in(50) {
            let request = Request::Alarm(self.alarm());
            return self.sent_by(vec![request], spares_etcd);
        }
        self.sent_by(generator.next(known), spares_etcd)
    }

    /// Where etcd is spared, a revocation replaces a second grant for a range that shares its key with another. etcd's result would
    /// depend on their order.
    fn without_ambiguity(&self, request: AuthRequest) -> AuthRequest {
        if let AuthRequest::RoleGrantPermission(grant) = &request
            && let Some(Permission { key, range_end, .. }) = grant.perm.clone()
            && self.spares_etcd_grants
            && self.granted.contains(&(grant.name.clone(), key.clone(), range_end.clone()))
            && self.granted.iter().filter(|it| it.0 == grant.name && it.1 == key).count() > 1
        {
            let role = grant.name.clone();
            let revoke = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            return AuthRequest::RoleRevokePermission(revoke);
        }
        request
    }

    /// Chooses a sender for the requests, and leaves out those that cannot be compared. The result may be empty.
    fn sent_by(&mut self, requests: Vec<Request>, spares_etcd: bool) -> Vec<Step> {
        let caller = self.caller();
        let seen = requests
            .into_iter()
            .filter(|r| self.rules == Rules::Present || is_checked_by_old_servers(r));
        seen.filter(|request| !(spares_etcd && is_inverted(request)))
            .map(|request| Step { caller, request })
            .collect()
    }

    /// Updates the expected passwords and permissions from a response.
    pub(crate) fn learn(&mut self, request: &Request, response: &Response) {
        let (Request::Auth(request), Response::Auth(_)) = (request, response) else { return };
        if let AuthRequest::UserAdd(pb::AuthUserAddRequest { name, password, .. })
        | AuthRequest::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name,
            password,
            ..
        }) = request
        {
            self.passwords.insert(name.clone(), password.clone());
        } else if let AuthRequest::RoleGrantPermission(grant) = request.clone() {
            self.granted.extend(grant.perm.map(|perm| (grant.name, perm.key, perm.range_end)));
        } else if let AuthRequest::RoleRevokePermission(revoke) = request.clone() {
            self.granted.remove(&(revoke.role, revoke.key, revoke.range_end));
        } else if let AuthRequest::RoleDelete(delete) = request {
            self.granted.retain(|(role, ..)| *role != delete.role);
        }
    }

    /// The password that a user should have.
    pub(crate) fn password(&self, name: &str) -> &str {
        self.passwords.get(name).map_or("", String::as_str)
    }

    /// Returns a client that is logged in as root, if authentication is enabled. It needs a new token, because a change of the
    /// password may have invalidated root's last one.
    pub(crate) async fn as_root(&self, api: &Api) -> anyhow::Result<Api> {
        match api.authenticate(ROOT, self.password(ROOT)).await {
            Ok(token) => Ok(api.with_token(Some(&token))),
            Err(refusal) if refusal.message.contains("authentication is not enabled") => {
                Ok(api.clone())
            }
            Err(refusal) => anyhow::bail!("authenticate as root: {refusal:?}"),
        }
    }

    fn caller(&mut self) -> Caller {
        match self.random.below(20) {
            0 => Caller::NoToken,
            1 => Caller::BadToken,
            2..=5 => Caller::User(ROOT),
            6..=11 => Caller::User("ann"),
            12..=16 => Caller::User("bob"),
            _ => Caller::User("eve"),
        }
    }

    fn user(&mut self) -> String {
        // The empty name is invalid, and therefore rare.
        let all = if self.random.one_in(30) { USERS } else { &USERS[..USERS.len() - 1] };
        self.random.pick(all).to_owned()
    }

    fn role(&mut self) -> String {
        let all = if self.random.one_in(30) { ROLES } else { &ROLES[..ROLES.len() - 1] };
        self.random.pick(all).to_owned()
    }

    fn auth(&mut self) -> AuthRequest {
        match self.random.below(100) {
            0..=39 => {
                let name = self.user();
                let right = self.password(&name).to_owned();
                let is_right = !self.random.one_in(8);
                let password =
                    if is_right { right } else { self.random.pick(PASSWORDS).to_owned() };
                AuthRequest::Authenticate(pb::AuthenticateRequest { name, password })
            }
            40..=51 => AuthRequest::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name: self.role(),
                perm: (!self.random.one_in(30)).then(|| permission(&mut self.random)),
            }),
            52..=57 => {
                let (key, range_end) = self.random.pick(RANGES);
                AuthRequest::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role: self.role(),
                    key: Bytes::from_static(key),
                    range_end: Bytes::from_static(range_end),
                })
            }
            58..=65 => AuthRequest::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: self.user(),
                role: self.role(),
            }),
            66..=69 => AuthRequest::UserRevokeRole(pb::AuthUserRevokeRoleRequest {
                name: self.user(),
                role: self.role(),
            }),
            70..=74 => AuthRequest::UserAdd(self.new_user()),
            75 => AuthRequest::UserDelete(pb::AuthUserDeleteRequest { name: self.user() }),
            76..=78 => {
                AuthRequest::UserChangePassword(pb::AuthUserChangePasswordRequest {
                    name: self.user(),
                    // An empty password is stored differently by etcd 3.5 and later versions.
                    password: self.random.pick(&PASSWORDS[..2]).to_owned(),
                    ..Default::default()
                })
            }
            79..=82 => AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name: self.role() }),
            83 => AuthRequest::RoleDelete(pb::AuthRoleDeleteRequest { role: self.role() }),
            84..=87 => AuthRequest::UserGet(pb::AuthUserGetRequest { name: self.user() }),
            88..=91 => AuthRequest::RoleGet(pb::AuthRoleGetRequest { role: self.role() }),
            92 => AuthRequest::UserList(pb::AuthUserListRequest {}),
            93 => AuthRequest::RoleList(pb::AuthRoleListRequest {}),
            94 if self.random.one_in(3) => AuthRequest::AuthDisable(pb::AuthDisableRequest {}),
            95 | 96 => AuthRequest::AuthStatus(pb::AuthStatusRequest {}),
            _ => AuthRequest::AuthEnable(pb::AuthEnableRequest {}),
        }
    }

    fn new_user(&mut self) -> pb::AuthUserAddRequest {
        let name = self.user();
        // Root always has a password, because the test itself logs in as root.
        let no_password = name != ROOT && self.random.one_in(10);
        pb::AuthUserAddRequest {
            name,
            password: self.random.pick(PASSWORDS).to_owned(),
            options: no_password.then_some(UserAddOptions { no_password }),
            ..Default::default()
        }
    }

    /// A request about the alarm NOSPACE, which refuses writes. It is disarmed more often than raised.
    fn alarm(&mut self) -> pb::AlarmRequest {
        let action = match self.random.below(6) {
            0 => AlarmAction::Activate,
            1..=3 => AlarmAction::Deactivate,
            _ => AlarmAction::Get,
        };
        pb::AlarmRequest {
            action: action.into(),
            member_id: self.random.pick(&[0, 0, 7]),
            alarm: pb::AlarmType::Nospace.into(),
        }
    }

    fn watch(&mut self) -> pb::WatchCreateRequest {
        let (key, range_end) = self.random.pick(RANGES);
        pb::WatchCreateRequest {
            key: Bytes::from_static(key),
            range_end: Bytes::from_static(range_end),
            ..Default::default()
        }
    }
}

/// Returns true if a range of the request ends at or before its start, so that it contains no key. Whether real etcd
/// permits such a range depends on the shape of the tree that holds a user's permissions.
fn is_inverted(request: &Request) -> bool {
    let between = |key: &[u8], end: &[u8]| !end.is_empty() && end != b"\0" && end <= key;
    match request {
        Request::Range(range) | Request::RangeStream(range) => {
            between(&range.key, &range.range_end)
        }
        Request::DeleteRange(delete) => between(&delete.key, &delete.range_end),
        Request::Watch(watch) => between(&watch.key, &watch.range_end),
        Request::Txn(txn) => {
            let in_compare = |compare: &pb::Compare| between(&compare.key, &compare.range_end);
            let in_op = |op: &pb::RequestOp| match &op.request {
                Some(Op::RequestRange(range)) => between(&range.key, &range.range_end),
                Some(Op::RequestDeleteRange(delete)) => between(&delete.key, &delete.range_end),
                Some(Op::RequestTxn(txn)) => is_inverted(&Request::Txn(txn.clone())),
                Some(Op::RequestPut(_)) | None => false,
            };
            txn.compare.iter().any(in_compare) || txn.success.iter().chain(&txn.failure).any(in_op)
        }
        Request::Put(_)
        | Request::Compact(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseKeepAlive(_)
        | Request::LeaseTimeToLive(_)
        | Request::LeaseLeases(_)
        | Request::HashKv(_)
        | Request::Alarm(_)
        | Request::Watches(_)
        | Request::Auth(_) => false,
    }
}

/// Returns true if old servers check the permissions for this request too.
fn is_checked_by_old_servers(request: &Request) -> bool {
    match request {
        Request::Txn(_)
        | Request::Compact(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseKeepAlive(_)
        | Request::LeaseLeases(_)
        | Request::LeaseTimeToLive(_)
        | Request::Alarm(_) => false,
        Request::Range(_)
        | Request::RangeStream(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::HashKv(_)
        | Request::Watch(_)
        | Request::Watches(_)
        | Request::Auth(_) => true,
    }
}

fn permission(random: &mut Random) -> Permission {
    permission_for(random.pick(RANGES), random)
}

fn grant(role: &str, permission: Permission) -> AuthRequest {
    let (name, perm) = (role.to_owned(), Some(permission));
    AuthRequest::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
}

fn permission_for(
    (key, range_end): (&'static [u8], &'static [u8]),
    random: &mut Random,
) -> Permission {
    Permission {
        perm_type: i32::try_from(random.below(3)).unwrap_or(0),
        key: Bytes::from_static(key),
        range_end: Bytes::from_static(range_end),
    }
}

/// Creates users with a role each and roles with permissions, enables authentication, and logs in every user.
fn setup_requests(
    large_role: &[(&'static [u8], &'static [u8])],
    random: &mut Random,
) -> VecDeque<AuthRequest> {
    let mut requests = VecDeque::new();
    for name in USERS_AT_START {
        requests.push_back(AuthRequest::UserAdd(pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: "one".to_owned(),
            ..Default::default()
        }));
    }
    for (user, role) in [(ROOT, ROOT), ("ann", "reader"), ("bob", "writer"), ("eve", LARGE_ROLE)] {
        requests.push_back(AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name: role.to_owned() }));
        if role == LARGE_ROLE {
            requests
                .extend(large_role.iter().map(|range| grant(role, permission_for(*range, random))));
        } else {
            requests.extend([(); 2].map(|()| grant(role, permission(random))));
        }
        requests.push_back(AuthRequest::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        }));
    }
    requests.push_back(AuthRequest::AuthEnable(pb::AuthEnableRequest {}));
    for name in USERS_AT_START {
        requests.push_back(AuthRequest::Authenticate(pb::AuthenticateRequest {
            name: name.to_owned(),
            password: "one".to_owned(),
        }));
    }
    requests
}

impl Caller {
    /// Returns a client with this sender's token. `tokens` has the last one of each user.
    pub(crate) fn api(self, api: &Api, tokens: &BTreeMap<String, String>) -> Api {
        match self {
            Self::NoToken => api.clone(),
            Self::BadToken => api.with_token(Some("WhereDoesThisCome.1")),
            Self::User(name) => api.with_token(tokens.get(name).map(String::as_str)),
        }
    }
}

/// The token in a response, and the name of its user.
pub(crate) fn token(request: &Request, response: &Response) -> Option<(String, String)> {
    match (request, response) {
        (
            Request::Auth(AuthRequest::Authenticate(request)),
            Response::Auth(AuthResponse::Authenticate(response)),
        ) => Some((request.name.clone(), response.token.clone())),
        _ => None,
    }
}
