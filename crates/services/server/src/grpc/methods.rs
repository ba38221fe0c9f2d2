//! The table of all gRPC methods. A row names a method's handler and the checks that [`super::admission`] makes before the
//! handler runs. A method without a row does not exist for clients.

use std::future::Future;
use std::pin::Pin;

use inbound::connection::Reply;
use machine::Version;
use rpc::raw::{DELETE_RANGE_PATH, PUT_PATH, RANGE_PATH, TXN_PATH};
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, CallBody};
use super::{
    auth, cluster, election, health, kv, lease, lock, maintenance, operations, range_stream, watch,
};
use crate::observe::audit::Class;

/// A row of [`METHODS`].
#[derive(Debug)]
pub(super) struct Method {
    pub(super) path: &'static str,
    pub(super) kind: Kind,
    pub(super) learner: Learner,
    pub(super) permission: Permission,
    pub(super) catch_up: CatchUp,
    pub(super) hold: Hold,
    pub(super) memory: Memory,
    /// Whether the database must have room for the request.
    pub(super) checks_quota: bool,
    /// Whether an emulated etcd version has the method.
    pub(super) exists_in: fn(Version) -> bool,
    /// Whether the peer port serves the method, if it serves gRPC at all.
    pub(super) is_on_peer_port: bool,
    /// Whether a quarantined member serves the method, unless that needs a user: its users and roles may be wrong or outdated.
    pub(super) in_quarantine: bool,
    /// The audit class of a call, unless its request says that it only reads.
    pub(super) class: Class,
    /// Whether `--rate-limits` apply. Methods that keep leases alive, free resources or repair the cluster are exempt. A watch stream checks
    /// them for each new watcher.
    pub(super) is_limited: bool,
    /// Whether its stream lasts until the client leaves. Such a call is audited and counted when it starts.
    pub(super) is_open_ended: bool,
    pub(super) handler: Handler,
}

impl Method {
    /// Returns the row of a unary method that all versions have, and that needs neither memory nor quota.
    const fn new(
        path: &'static str,
        learner: Learner,
        permission: Permission,
        handler: Handler,
    ) -> Self {
        Self {
            path,
            kind: Kind::Unary,
            learner,
            permission,
            catch_up: CatchUp::Never,
            hold: Hold::Never,
            memory: Memory::Uncounted,
            checks_quota: false,
            exists_in: |_| true,
            is_on_peer_port: true,
            in_quarantine: false,
            class: Class::Write,
            is_limited: false,
            is_open_ended: false,
            handler,
        }
    }

    /// Returns the full name of the method's service.
    pub(super) fn service(&self) -> &'static str {
        self.path.split('/').nth(1).unwrap_or_default()
    }

    /// Returns the method's name without its service.
    pub(super) fn name(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// Receives a call's request, admits it, executes it, and encodes the response.
pub(super) type Handler =
    for<'a> fn(
        &'a mut Call,
        CallBody,
    ) -> Pin<Box<dyn Future<Output = Result<Reply<Body>, Status>> + Send + 'a>>;

/// The sides of a call that are streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Unary,
    ServerStream,
    BidiStream,
}

/// The requests that a learner serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Learner {
    Never,
    /// Serializable requests, and all with `--learner-serve-reads`.
    Serializable,
    /// All requests with `--learner-serve-reads`.
    WithFlag,
    /// Read-only requests with `--learner-serve-reads`.
    ReadOnly,
    Always,
}

/// The permission that a call needs while authentication is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    /// No credentials are needed.
    Anyone,
    /// Any authenticated user.
    User,
    /// The root role.
    Root,
    /// The root role. etcd 3.5 does not convert the errors of this check to its statuses.
    RootRawErrors,
    /// The root role, proved by a token, a certificate or a password.
    Operator,
    /// The root role, or any user if the request only lists.
    RootToChange,
    /// Permission for the request's keys. It is checked against the state that the request reads or changes, so not on admission.
    Keys,
    /// Every member checks it when it applies the entry.
    OnApply,
}

/// Whether a member applies all committed entries before it trusts its permission check. A call that changes the cluster needs that,
/// unless every member checks the caller's auth revision when it applies the entry. A request that only lists never waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CatchUp {
    /// The call reads, changes only this member, or writes keys.
    Never,
    /// Only if the member knows the user root, without whom authentication cannot be on. For leases, whose calls are frequent, and for
    /// users and roles, whose entries are refused without a user.
    ///
    /// A member that has missed the creation of root and `auth enable` proposes a call without a user. Apply refuses it, unless it grants a
    /// lease, or revokes one without keys. Apply must accept those, as etcd does, and the member has no local sign that it lags. So only
    /// `Always` would stop them, at the cost of a round trip for each call in all clusters without authentication.
    WithRoot,
    Always,
    /// Always, but the handler calls [`super::admission::catch_up`], after the checks that explain a missing quorum at once.
    InHandler,
}

/// The requests that a member holds while it is not in touch, and may [hand back](super::hand_back).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    /// The call concerns this member, changes the membership, or is a stream.
    Never,
    /// Only the requests that write. The handler holds a linearizable read itself, whenever it has begun.
    Writes,
    /// All that are not serializable.
    Always,
}

/// The memory of a request that counts against `--memory-limit` while the request is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Memory {
    Uncounted,
    /// The encoded message.
    Message,
    /// The encoded transaction and its decoded operations.
    Operations,
}

/// Makes the [`Handler`] of a function that takes the call and its decoded request.
macro_rules! handler {
    (Unary, $function:path) => {
        |call, body| {
            Box::pin(async move {
                let request = call.accept(body).await?;
                let response = $function(call, request).await?;
                call.respond(response).await
            })
        }
    };
    (ServerStream, $function:path) => {
        |call, body| {
            Box::pin(async move {
                let request = call.accept(body).await?;
                $function(call, request).await.map(super::response::of_body)
            })
        }
    };
    (BidiStream, $function:path) => {
        |call, body| {
            Box::pin(async move {
                let requests = call.accept_stream(body).await?;
                Ok(super::response::of_body($function(call, requests)))
            })
        }
    };
}

/// Expands the table. A row ends with the fields that differ from those of [`Method::new`].
macro_rules! methods {
    ($($service:literal { $(
        $name:ident $kind:ident $learner:ident $permission:ident $function:path $(, $field:ident: $value:expr)*;
    )* })*) => {
        &[$($(Method {
            kind: Kind::$kind,
            $($field: $value,)*
            ..Method::new(
                concat!("/", $service, "/", stringify!($name)),
                Learner::$learner,
                Permission::$permission,
                handler!($kind, $function),
            )
        },)*)*]
    };
}

/// All methods. A call searches the rows in order, so the most frequent methods come first.
pub(super) static METHODS: &[Method] = methods! {
    // Method                kind          on a learner  permission     handler, other columns
    "etcdserverpb.KV" {
        Range                Unary         Serializable  Keys           kv::range, class: Class::Read, is_limited: true, hold: Hold::Writes;
        Put                  Unary         Never         Keys           kv::put, memory: Memory::Message, checks_quota: true, is_limited: true, hold: Hold::Always;
        Txn                  Unary         ReadOnly      Keys           kv::txn, memory: Memory::Operations, checks_quota: true, is_limited: true, hold: Hold::Writes;
        DeleteRange          Unary         Never         Keys           kv::delete_range, memory: Memory::Message, is_limited: true, hold: Hold::Always;
        Compact              Unary         Never         Root           kv::compact, catch_up: CatchUp::Always, hold: Hold::Always;
        RangeStream          ServerStream  WithFlag      Keys           range_stream::start, exists_in: Version::has_range_stream, class: Class::Read, is_limited: true;
    }
    "etcdserverpb.Lease" {
        LeaseGrant           Unary         Never         User           lease::lease_grant, checks_quota: true, is_limited: true, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        LeaseRevoke          Unary         Never         User           lease::lease_revoke, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        LeaseKeepAlive       BidiStream    Never         Keys           lease::lease_keep_alive, class: Class::Routine;
        LeaseTimeToLive      Unary         Never         User           lease::lease_time_to_live, class: Class::Read, hold: Hold::Always;
        LeaseLeases          Unary         Never         Keys           lease::lease_leases, class: Class::Read, is_limited: true;
    }
    "etcdserverpb.Watch" {
        Watch                BidiStream    WithFlag      Keys           watch::start, class: Class::Routine;
    }
    "etcdserverpb.Cluster" {
        MemberList           Unary         Never         User           cluster::member_list, in_quarantine: true, class: Class::Read, hold: Hold::Always;
        MemberAdd            Unary         Never         Root           cluster::member_add, catch_up: CatchUp::InHandler;
        MemberRemove         Unary         Never         Root           cluster::member_remove, catch_up: CatchUp::InHandler;
        MemberUpdate         Unary         Never         Root           cluster::member_update, catch_up: CatchUp::Always;
        MemberPromote        Unary         Never         Root           cluster::member_promote, catch_up: CatchUp::Always;
    }
    "etcdserverpb.Maintenance" {
        Status               Unary         Always        User           maintenance::status, in_quarantine: true, class: Class::Routine;
        Alarm                Unary         ReadOnly      RootToChange   maintenance::alarm, catch_up: CatchUp::Always, hold: Hold::Always;
        Defragment           Unary         Never         RootRawErrors  maintenance::defragment;
        Hash                 Unary         Never         RootRawErrors  maintenance::hash, class: Class::Read;
        HashKV               Unary         Always        RootRawErrors  maintenance::hash_kv, class: Class::Read;
        Snapshot             ServerStream  Always        RootRawErrors  maintenance::snapshot;
        MoveLeader           Unary         Never         Root           maintenance::move_leader, catch_up: CatchUp::Always;
        Downgrade            Unary         Never         Root           maintenance::downgrade, catch_up: CatchUp::Always;
    }
    "etcdserverpb.Auth" {
        Authenticate         Unary         WithFlag      Anyone         auth::authenticate, hold: Hold::Always;
        AuthEnable           Unary         Never         OnApply        auth::auth_enable, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        AuthDisable          Unary         Never         OnApply        auth::auth_disable, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        AuthStatus           Unary         Never         OnApply        auth::auth_status, class: Class::Read, hold: Hold::Always;
        UserAdd              Unary         Never         OnApply        auth::user_add, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        UserGet              Unary         Never         OnApply        auth::user_get, class: Class::Read, hold: Hold::Always;
        UserList             Unary         Never         OnApply        auth::user_list, class: Class::Read, hold: Hold::Always;
        UserDelete           Unary         Never         OnApply        auth::user_delete, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        UserChangePassword   Unary         Never         OnApply        auth::user_change_password, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        UserGrantRole        Unary         Never         OnApply        auth::user_grant_role, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        UserRevokeRole       Unary         Never         OnApply        auth::user_revoke_role, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        RoleAdd              Unary         Never         OnApply        auth::role_add, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        RoleGet              Unary         Never         OnApply        auth::role_get, class: Class::Read, hold: Hold::Always;
        RoleList             Unary         Never         OnApply        auth::role_list, class: Class::Read, hold: Hold::Always;
        RoleDelete           Unary         Never         OnApply        auth::role_delete, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        RoleGrantPermission  Unary         Never         OnApply        auth::role_grant_permission, catch_up: CatchUp::WithRoot, hold: Hold::Always;
        RoleRevokePermission Unary         Never         OnApply        auth::role_revoke_permission, catch_up: CatchUp::WithRoot, hold: Hold::Always;
    }
    // The writes of locks and elections are audited as the calls that these services make.
    "v3lockpb.Lock" {
        Lock                 Unary         Never         Keys           lock::lock, is_on_peer_port: false, class: Class::Read, is_limited: true, hold: Hold::Always;
        Unlock               Unary         Never         Keys           lock::unlock, is_on_peer_port: false, class: Class::Read, hold: Hold::Always;
    }
    "v3electionpb.Election" {
        Campaign             Unary         Never         Keys           election::campaign, is_on_peer_port: false, class: Class::Read, is_limited: true, hold: Hold::Always;
        Proclaim             Unary         Never         Keys           election::proclaim, is_on_peer_port: false, class: Class::Read, is_limited: true, hold: Hold::Always;
        Leader               Unary         Never         Keys           election::leader, is_on_peer_port: false, class: Class::Read, is_limited: true, hold: Hold::Always;
        Observe              ServerStream  Never         Keys           election::observe, is_on_peer_port: false, class: Class::Read, is_limited: true, is_open_ended: true;
        Resign               Unary         Never         Keys           election::resign, is_on_peer_port: false, class: Class::Read, hold: Hold::Always;
    }
    "retcd.v1.Operations" {
        Facts                Unary         Always        Operator       operations::facts, is_on_peer_port: false, class: Class::Routine;
        PeerFacts            Unary         Always        Operator       operations::peer_facts, is_on_peer_port: false, class: Class::Routine;
        Usage                Unary         Always        Operator       operations::usage, is_on_peer_port: false, class: Class::Routine;
        Settings             Unary         Always        Operator       operations::settings, is_on_peer_port: false, class: Class::Read;
        Reload               Unary         Always        Operator       operations::reload, is_on_peer_port: false;
        Backup               Unary         Always        Operator       operations::backup, is_on_peer_port: false;
    }
    "grpc.health.v1.Health" {
        Check                Unary         WithFlag      Anyone         health::check, in_quarantine: true, class: Class::Routine;
        List                 Unary         WithFlag      Anyone         health::list, in_quarantine: true, class: Class::Routine;
        Watch                ServerStream  WithFlag      Anyone         health::watch, in_quarantine: true, class: Class::Routine;
    }
};

/// Returns true for the paths of ranges, puts, deletions and transactions. They are nearly all calls, so a connection receives
/// their whole request before it starts them.
pub(crate) fn is_unary_kv(path: &[u8]) -> bool {
    [RANGE_PATH, PUT_PATH, TXN_PATH, DELETE_RANGE_PATH].iter().any(|known| known.as_bytes() == path)
}

/// Returns true if the call with this path only encodes its response or events once an entry is applied. Others may take long: a login
/// signs a token, and a lock reads keys.
pub(crate) fn only_responds_after_apply(path: &[u8]) -> bool {
    [PUT_PATH, TXN_PATH, DELETE_RANGE_PATH, "/etcdserverpb.Watch/Watch"]
        .iter()
        .any(|known| known.as_bytes() == path)
}

#[cfg(test)]
mod tests;
