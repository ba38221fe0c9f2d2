//! Requests of the log as text: the name of the request, and the fields that are set. Passwords are left out, and their hashes
//! unless they are asked for.

use gotext::strconv::quote;
use machine::op_name;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{
    AlarmType, Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, Request,
    RequestOp, TxnRequest, alarm_request::AlarmAction,
};

/// Longest value that is shown whole.
const VALUE_BYTES_MAX: usize = 128;

/// The parts of requests and rows that are only shown if asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Show {
    /// `--password-hashes`
    pub(crate) password_hashes: bool,
    /// `--whole-values`
    pub(crate) whole_values: bool,
}

impl Show {
    /// A value of a key: whole, or its start and its length.
    pub(crate) fn value(self, value: &[u8]) -> String {
        match value.get(..VALUE_BYTES_MAX) {
            Some(start) if !self.whole_values && value.len() > VALUE_BYTES_MAX => {
                format!("{}...({} bytes)", quote(start), value.len())
            }
            Some(_) | None => quote(value),
        }
    }
}

/// Text as it is, such as JSON, unless it has characters that a terminal might obey.
pub(crate) fn plain(text: &[u8]) -> String {
    match std::str::from_utf8(text) {
        Ok(text) if !text.contains(gotext::is_control) => text.to_owned(),
        Ok(_) | Err(_) => quote(text),
    }
}

/// A description under construction: words with spaces between them.
pub(crate) struct Words(String);

impl Words {
    pub(crate) fn new(first: &str) -> Self {
        Self(first.to_owned())
    }

    /// Adds `name=value`.
    pub(crate) fn add(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        let space = if self.0.is_empty() { "" } else { " " };
        self.0.push_str(&format!("{space}{name}={value}"));
        self
    }

    /// Adds a number unless it is zero, which stands for an absent one.
    pub(crate) fn number(self, name: &str, number: i64) -> Self {
        if number == 0 { self } else { self.add(name, number) }
    }

    /// Adds the id of a lease or member unless it is zero.
    pub(crate) fn id(self, name: &str, id: u64) -> Self {
        if id == 0 { self } else { self.add(name, format_args!("{id:x}")) }
    }

    /// Adds quoted text unless it is empty.
    pub(crate) fn text(self, name: &str, text: &[u8]) -> Self {
        if text.is_empty() { self } else { self.add(name, quote(text)) }
    }

    /// Adds the name of a switch that is on.
    fn switch(self, name: &str, is_on: bool) -> Self {
        if is_on { self.add(name, true) } else { self }
    }

    /// Adds a key, or a range of keys.
    fn range(self, key: &[u8], end: &[u8]) -> Self {
        self.add("key", quote(key)).text("range_end", end)
    }

    fn hash(self, hash: &str, show: Show) -> Self {
        if show.password_hashes { self.text("hashed_password", hash.as_bytes()) } else { self }
    }

    pub(crate) fn finish(self) -> String {
        self.0
    }
}

/// Describes a request, with the user who sent it.
pub(crate) fn request(request: &InternalRaftRequest, show: Show) -> String {
    let words = match &request.request {
        Some(op) => operation(op, show),
        None => Words::new("Empty"),
    };
    let Some(header) = &request.header else { return words.finish() };
    words.text("user", header.username.as_bytes()).id("id", header.id).finish()
}

fn operation(op: &Op, show: Show) -> Words {
    let words = Words::new(op_name(op));
    match op {
        Op::V2(request) => Words::new(&v2_request(request, show)),
        Op::Range(request) => range(request),
        Op::Put(request) => put(request, show),
        Op::DeleteRange(request) => delete_range(request),
        Op::Txn(request) => txn(request, show),
        Op::Compaction(request) => {
            words.add("revision", request.revision).switch("physical", request.physical)
        }
        Op::LeaseGrant(request) => {
            words.id("lease", request.id.cast_unsigned()).add("ttl", request.ttl)
        }
        Op::LeaseRevoke(request) => words.id("lease", request.id.cast_unsigned()),
        Op::LeaseCheckpoint(request) => {
            request.checkpoints.iter().fold(words, |words, checkpoint| {
                words
                    .id("lease", checkpoint.id.cast_unsigned())
                    .add("remaining_ttl", checkpoint.remaining_ttl)
            })
        }
        Op::Alarm(request) => {
            let action = AlarmAction::try_from(request.action);
            let alarm = AlarmType::try_from(request.alarm);
            words
                .add("action", action.map_or("UNKNOWN", |action| action.as_str_name()))
                .add("alarm", alarm.map_or("UNKNOWN", |alarm| alarm.as_str_name()))
                .id("member", request.member_id)
        }
        Op::AuthEnable(_)
        | Op::AuthDisable(_)
        | Op::AuthStatus(_)
        | Op::AuthUserList(_)
        | Op::AuthRoleList(_) => words,
        Op::Authenticate(request) => words.text("name", request.name.as_bytes()),
        Op::AuthUserAdd(request) => {
            let has_no_password =
                request.options.as_ref().is_some_and(|options| options.no_password);
            words
                .text("name", request.name.as_bytes())
                .switch("no_password", has_no_password)
                .hash(&request.hashed_password, show)
        }
        Op::AuthUserDelete(request) => words.text("name", request.name.as_bytes()),
        Op::AuthUserGet(request) => words.text("name", request.name.as_bytes()),
        Op::AuthUserChangePassword(request) => {
            words.text("name", request.name.as_bytes()).hash(&request.hashed_password, show)
        }
        Op::AuthUserGrantRole(request) => {
            words.text("name", request.user.as_bytes()).text("role", request.role.as_bytes())
        }
        Op::AuthUserRevokeRole(request) => {
            words.text("name", request.name.as_bytes()).text("role", request.role.as_bytes())
        }
        Op::AuthRoleAdd(request) => words.text("role", request.name.as_bytes()),
        Op::AuthRoleDelete(request) => words.text("role", request.role.as_bytes()),
        Op::AuthRoleGet(request) => words.text("role", request.role.as_bytes()),
        Op::AuthRoleGrantPermission(request) => {
            let words = words.text("role", request.name.as_bytes());
            request
                .perm
                .iter()
                .fold(words, |words, right| words.add("permission", permission(right)))
        }
        Op::AuthRoleRevokePermission(request) => {
            words.text("role", request.role.as_bytes()).range(&request.key, &request.range_end)
        }
        Op::ClusterVersionSet(request) => words.text("version", request.ver.as_bytes()),
        Op::ClusterMemberAttrSet(request) => {
            let words = words.id("member", request.member_id);
            request.member_attributes.iter().fold(words, |words, attributes| {
                words
                    .text("name", attributes.name.as_bytes())
                    .text("client_urls", attributes.client_urls.join(",").as_bytes())
            })
        }
        Op::DowngradeInfoSet(request) => {
            words.add("enabled", request.enabled).text("version", request.ver.as_bytes())
        }
        Op::DowngradeVersionTest(request) => words.text("version", request.ver.as_bytes()),
    }
}

/// Describes a request of the v2 API, such as those with which etcd 3.5 publishes its members.
pub(crate) fn v2_request(request: &Request, show: Show) -> String {
    Words::new("")
        .add("method", plain(request.method.as_bytes()))
        .text("path", request.path.as_bytes())
        .add("val", show.value(request.val.as_bytes()))
        .finish()
}

fn range(request: &RangeRequest) -> Words {
    Words::new("Range")
        .range(&request.key, &request.range_end)
        .number("limit", request.limit)
        .number("revision", request.revision)
        .switch("keys_only", request.keys_only)
        .switch("count_only", request.count_only)
}

fn put(request: &PutRequest, show: Show) -> Words {
    let words = Words::new("Put").add("key", quote(&request.key));
    let words = match request.ignore_value {
        true => words.add("ignore_value", true),
        false => words.add("value", show.value(&request.value)),
    };
    words
        .id("lease", request.lease.cast_unsigned())
        .switch("ignore_lease", request.ignore_lease)
        .switch("prev_kv", request.prev_kv)
}

fn delete_range(request: &DeleteRangeRequest) -> Words {
    Words::new("DeleteRange")
        .range(&request.key, &request.range_end)
        .switch("prev_kv", request.prev_kv)
}

fn txn(request: &TxnRequest, show: Show) -> Words {
    let compares: Vec<String> = request.compare.iter().map(|one| compare(one, show)).collect();
    let branch = |ops: &[RequestOp]| {
        let ops = ops.iter().map(|op| match &op.request {
            Some(TxnOp::RequestRange(request)) => range(request).finish(),
            Some(TxnOp::RequestPut(request)) => put(request, show).finish(),
            Some(TxnOp::RequestDeleteRange(request)) => delete_range(request).finish(),
            Some(TxnOp::RequestTxn(request)) => txn(request, show).finish(),
            None => "Empty".to_owned(),
        });
        ops.collect::<Vec<_>>().join("; ")
    };
    Words::new("Txn")
        .add("compare", format_args!("[{}]", compares.join("; ")))
        .add("success", format_args!("[{}]", branch(&request.success)))
        .add("failure", format_args!("[{}]", branch(&request.failure)))
}

/// A comparison, such as `mod("key") > 5`.
fn compare(compare: &Compare, show: Show) -> String {
    let target = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => "version",
        Ok(CompareTarget::Create) => "create",
        Ok(CompareTarget::Mod) => "mod",
        Ok(CompareTarget::Value) => "value",
        Ok(CompareTarget::Lease) => "lease",
        Err(_) => "unknown",
    };
    let result = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => "=",
        Ok(CompareResult::Greater) => ">",
        Ok(CompareResult::Less) => "<",
        Ok(CompareResult::NotEqual) => "!=",
        Err(_) => "?",
    };
    let end = match compare.range_end.is_empty() {
        true => String::new(),
        false => format!(", {}", quote(&compare.range_end)),
    };
    let wanted = match &compare.target_union {
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number),
        ) => number.to_string(),
        Some(TargetUnion::Lease(id)) => format!("{id:x}"),
        Some(TargetUnion::Value(value)) => show.value(value),
        None => "0".to_owned(),
    };
    format!("{target}({}{end}) {result} {wanted}", quote(&compare.key))
}

/// A right of a role: `READ "from" "to"`.
pub(crate) fn permission(permission: &Permission) -> String {
    let kind = Type::try_from(permission.perm_type).map_or("UNKNOWN", |kind| kind.as_str_name());
    match permission.range_end.is_empty() {
        true => format!("{kind} {}", quote(&permission.key)),
        false => format!("{kind} {} {}", quote(&permission.key), quote(&permission.range_end)),
    }
}
