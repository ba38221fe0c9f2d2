//! `db`: prints the buckets and rows of a database. Takes little memory, however large the database is.
//!
//! Upstream: `tools/etcd-dump-db` (3.5.30). Differs: rows in ascending order; flags in place of commands; opens the file for reading
//! only; neither shows nor misreads hashes of passwords unless asked for.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use backend::schema::{Bucket, Revision, RowKey};
use backend::{HashRule, View};
use cmdline::{Failure, Flag, Kind, flag};
use gotext::strconv::quote;
use prost::Message as _;
use proto::authpb::{Role, User};
use proto::etcdserverpb::{AlarmMember, AlarmType};
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;

use crate::describe::{self, Show, Words};
use crate::stream::Lines;
use crate::{Invocation, Outcome, status};

/// Flags of `db`. Those without a value stand for the commands of etcd-dump-db.
pub(crate) const FLAGS: &[Flag] = &[
    flag("bucket", Kind::List, "", "buckets to print (default: all)"),
    flag(
        "hash",
        Kind::Bool,
        "false",
        "print the hash of all rows, as members of etcd 3.5 compute it",
    ),
    flag("limit", Kind::Uint, "0", "maximum number of rows to print per bucket (0: all)"),
    flag("list-bucket", Kind::Bool, "false", "print the names of the buckets"),
    flag("password-hashes", Kind::Bool, "false", "print the hashes of passwords"),
    flag("start-revision", Kind::Uint, "0", "revision of the first row of keys to print"),
    flag("whole-values", Kind::Bool, "false", "do not truncate long values"),
];

pub(crate) fn db(invocation: &Invocation<'_>) -> Outcome {
    let path = invocation.only_argument("db requires exactly one argument")?;
    let flags = &invocation.flags;
    let mut lines = Lines::of(invocation)?;
    let place = Path::new(OsStr::from_bytes(path));
    let file = if place.is_dir() { place.join("member/snap/db") } else { place.to_owned() };
    let view = status::open(file.as_os_str().as_bytes())?;
    if flags.bool("hash") {
        let hash = view.hash(HashRule::V3_5).map_err(Failure::error)?;
        lines.line(format_args!("db path: {}\nHash: {hash}", file.display()))?;
        return lines.flush();
    }
    let has = |bucket: &Bucket| {
        !matches!(view.scan(*bucket, &[], None), Err(backend::Error::BucketMissing { .. }))
    };
    let mut buckets: Vec<Bucket> = Bucket::ALL.into_iter().filter(has).collect();
    let asked = flags.list("bucket");
    if !asked.is_empty() {
        let names: Vec<&str> = buckets.iter().map(|bucket| bucket.name()).collect();
        if let Some(unknown) = asked.iter().find(|name| !names.contains(&name.as_str())) {
            let known = names.join(", ");
            return Err(Failure::error(format!("there is no bucket {unknown:?}, only {known}")));
        }
        buckets.retain(|bucket| asked.iter().any(|name| name == bucket.name()));
    }
    let limit = match usize::try_from(flags.int("limit")) {
        Ok(limit) if limit > 0 => limit,
        Ok(_) | Err(_) => usize::MAX,
    };
    let show = Show {
        password_hashes: flags.bool("password-hashes"),
        whole_values: flags.bool("whole-values"),
    };
    let is_single = asked.len() == 1;
    for bucket in buckets {
        if flags.bool("list-bucket") {
            lines.line(bucket)?;
            continue;
        }
        if !is_single {
            lines.line(format_args!("{bucket}:"))?;
        }
        let printed =
            print_rows(&mut lines, &view, bucket, flags.int("start-revision"), limit, show);
        // The rows before the damage may be the reason for this command.
        printed.inspect_err(|_| drop(lines.flush()))?;
    }
    lines.flush()
}

fn print_rows(
    lines: &mut Lines,
    view: &View,
    bucket: Bucket,
    start_revision: i64,
    limit: usize,
    show: Show,
) -> Outcome {
    if bucket == Bucket::Key {
        let rows = view.rows(Revision::first_of(start_revision)..).map_err(Failure::error)?;
        for row in rows.take(limit) {
            let (key, value) = row.map_err(Failure::error)?;
            lines.line(key_row(key, &value, show))?;
        }
        return Ok(());
    }
    for row in view.scan(bucket, &[], None).map_err(Failure::error)?.take(limit) {
        let (key, value) = row.map_err(Failure::error)?;
        // A row that its bucket should not have is shown as it is.
        let line = describe_row(bucket, &key, &value, show)
            .unwrap_or_else(|| format!("key={} value={} ???", quote(&key), show.value(&value)));
        lines.line(line)?;
    }
    Ok(())
}

/// A row of the bucket `key`: one change of a key.
fn key_row(key: RowKey, value: &[u8], show: Show) -> String {
    let words = Words::new("").add("rev", key.revision);
    let Ok(pair) = KeyValue::decode(value) else {
        return words.add("value", show.value(value)).finish() + " ???";
    };
    let words = words.add("key", quote(&pair.key));
    if key.is_tombstone {
        return words.finish() + " deleted";
    }
    words
        .add("value", show.value(&pair.value))
        .add("created", pair.create_revision)
        .add("mod", pair.mod_revision)
        .add("ver", pair.version)
        .id("lease", pair.lease.cast_unsigned())
        .finish()
}

/// Describes a row of any other bucket; `None` if it cannot be decoded.
fn describe_row(bucket: Bucket, key: &[u8], value: &[u8], show: Show) -> Option<String> {
    let words = Words::new("");
    let number = || value.try_into().map(u64::from_be_bytes).ok();
    Some(match bucket {
        Bucket::Key => return None,
        Bucket::Lease => {
            let lease = Lease::decode(value).ok()?;
            words
                .add("lease", format_args!("{:016x}", lease.id))
                .add("ttl", format_args!("{}s", lease.ttl))
                .add("remaining_ttl", format_args!("{}s", lease.remaining_ttl))
                .finish()
        }
        Bucket::Alarm => {
            let alarm = AlarmMember::decode(key).ok()?;
            let kind = AlarmType::try_from(alarm.alarm).ok()?;
            words.add("alarm", kind.as_str_name()).id("member", alarm.member_id).finish()
        }
        Bucket::AuthRoles => {
            let role = Role::decode(value).ok()?;
            let words = words.add("role", quote(&role.name));
            let rights = role.key_permission.iter();
            rights
                .fold(words, |words, right| words.add("permission", describe::permission(right)))
                .finish()
        }
        Bucket::AuthUsers => {
            let user = User::decode(value).ok()?;
            let roles: Vec<String> = user.roles.iter().map(|role| quote(role.as_bytes())).collect();
            let words = words
                .add("user", quote(&user.name))
                .add("roles", format_args!("[{}]", roles.join(" ")));
            let words = match user.options {
                Some(options) if options.no_password => words.add("no_password", true),
                Some(_) | None => words,
            };
            match show.password_hashes {
                true => words.text("password", &user.password).finish(),
                false => words.finish(),
            }
        }
        Bucket::Auth if key == b"authEnabled" => words.add("authEnabled", value == [1]).finish(),
        Bucket::Auth => words.add(&describe::plain(key), number()?).finish(),
        Bucket::Meta => {
            let name = describe::plain(key);
            let name = name.as_str();
            match (number(), RowKey::decode(value)) {
                (Some(number), _) => words.add(name, number).finish(),
                (None, Ok(row)) => words.add(name, row.revision).finish(),
                (None, Err(_)) => words.add(name, describe::plain(value)).finish(),
            }
        }
        // Text and JSON.
        Bucket::Cluster | Bucket::Members | Bucket::MembersRemoved => {
            words.add(&describe::plain(key), describe::plain(value)).finish()
        }
    })
}
