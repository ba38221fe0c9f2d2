//! Suggests the right form of a value, if it is clear what the operator meant.
//!
//! | Given | Suggested |
//! | --- | --- |
//! | `ETCD_PRE_VOTE` is `"true"` with the quotes, which Docker's `--env-file` keeps | `true` |
//! | `--quota-backend-bytes=8G` | `8589934592` |
//! | `--election-timeout=1s` | `1000` |
//! | `--grpc-keepalive-timeout=20` | `20s` |
//! | `pre-vote: "true"` in a file | `pre-vote: true` |
//!
//! etcd's own text comes first in each message. Only the suggestion is added, so that searches for etcd's text still find it.

use super::env::{redacted, variable};
use super::parse::{Given, Source, check};
use super::table::{Flag, Kind, find};
use super::yaml::Node;
use super::{Notice, go};

/// The end of an error about a value on the command line or in the environment; empty if there is no suggestion.
pub(super) fn in_place_of(flag: &Flag, value: &str) -> String {
    let Some(meant) = meant(flag, value) else { return String::new() };
    let quotes = if bare(value) == value.trim() { "" } else { " without quotes" };
    format!("; write {}{quotes}", redacted(flag.name, &meant))
}

/// The end of an error about a value of the wrong type in a configuration file; empty if there is no suggestion.
pub(super) fn in_file(flag: &Flag, key: &str, node: &Node) -> String {
    let scalar = |node: &Node| match node {
        Node::Scalar { text, .. } => Some(text.clone()),
        Node::Sequence(_) | Node::Mapping(_) => None,
    };
    let given = match node {
        Node::Sequence(items) => {
            items.iter().map(scalar).collect::<Option<Vec<_>>>().map(|items| items.join(","))
        }
        Node::Scalar { .. } | Node::Mapping(_) => scalar(node),
    };
    let Some(given) = given else { return String::new() };
    let meant = meant(flag, &given).unwrap_or_else(|| given.clone());
    let right = match flag.kind {
        Kind::Text | Kind::Urls | Kind::OneOf(_) => {
            check(flag, &meant).ok().map(|()| format!("{:?}", redacted(flag.name, &meant)))
        }
        Kind::List => Some(format!("[{meant}]")),
        Kind::Bool => go::boolean(&meant).map(|value| value.to_string()),
        Kind::Unsigned(_) | Kind::Signed => check(flag, &meant).ok().map(|()| meant),
        // A number is in nanoseconds already.
        Kind::Duration => match go::integer(&given) {
            Some(_) => Some(given.clone()),
            None => go::nanoseconds(&meant).ok().map(|nanos| nanos.to_string()),
        },
    };
    let Some(right) = right else { return String::new() };
    let key = key.rsplit('.').next().unwrap_or(key);
    format!("; write {key}: {right} in place of {:?}", redacted(flag.name, &given))
}

/// Warns about quotes and spaces that are part of a text. They may be meant, so the member uses the text as it is, like etcd.
pub(super) fn warning(name: &str, given: &Given) -> Option<Notice> {
    let flag = find(name).filter(|flag| matches!(flag.kind, Kind::Text | Kind::List))?;
    let source = match given.source {
        Source::CommandLine => format!("--{}", given.as_name),
        Source::Environment => variable(&given.as_name),
        Source::File | Source::RuntimeFile => return None,
    };
    let value = redacted(name, &given.value);
    // Spaces around these have no effect.
    let is_trimmed = flag.kind == Kind::List || name == "initial-cluster";
    let value = if is_trimmed { value.trim() } else { &value };
    let bare = bare(value);
    (bare != value).then(|| {
        Notice::Warning(format!(
            "the value of {source} is {value:?}, with the quotes or spaces around it; if they are not meant, write \
             {source}={bare}"
        ))
    })
}

/// The value that the operator meant, in the form of the command line; `None` if that is the value itself, or unclear.
fn meant(flag: &Flag, value: &str) -> Option<String> {
    let bare = bare(value);
    [Some(bare.to_owned()), converted(flag, bare)]
        .into_iter()
        .flatten()
        .find(|meant| meant != value && check(flag, meant).is_ok())
}

/// The value without the quotes and spaces around it.
pub(super) fn bare(value: &str) -> &str {
    let text = value.trim();
    let unquoted =
        ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    unquoted.map_or(text, str::trim)
}

/// The value in the unit, or with the word, that the flag takes.
fn converted(flag: &Flag, text: &str) -> Option<String> {
    let time = |unit_nanos: i64| {
        let nanos = go::nanoseconds(text).ok()?;
        (nanos % unit_nanos == 0).then(|| (nanos / unit_nanos).to_string())
    };
    match (flag.kind, flag.name) {
        (Kind::Bool, _) => match text.to_ascii_lowercase().as_str() {
            "y" | "yes" | "on" => Some("true".to_owned()),
            "n" | "no" | "off" => Some("false".to_owned()),
            _ => None,
        },
        (Kind::OneOf(words), _) => {
            words.iter().find(|word| word.eq_ignore_ascii_case(text)).map(|word| (*word).to_owned())
        }
        (Kind::Duration, _) => {
            let unit = if flag.default.ends_with("ms") { "ms" } else { "s" };
            go::decimal(text).map(|number| format!("{number}{unit}"))
        }
        (_, "heartbeat-interval" | "election-timeout") => time(1_000_000),
        (_, "auth-token-ttl") => time(1_000_000_000),
        (_, "bootstrap-defrag-threshold-megabytes") => {
            size(text).map(|bytes| (bytes / (1024 * 1024)).to_string())
        }
        (Kind::Unsigned(_) | Kind::Signed, name) if name.ends_with("-bytes") => {
            size(text).map(|bytes| bytes.to_string())
        }
        _ => None,
    }
}

/// The bytes in a size such as `8G`, `8GB` or `8 GiB`, all with units of 1024.
pub(super) fn size(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let unit = unit.trim().to_ascii_lowercase();
    let exponent = match unit.as_str() {
        "b" => 0,
        "k" | "kb" | "kib" | "ki" => 1,
        "m" | "mb" | "mib" | "mi" => 2,
        "g" | "gb" | "gib" | "gi" => 3,
        "t" | "tb" | "tib" | "ti" => 4,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(1024_u64.pow(exponent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_value_in_another_unit_or_with_quotes_gets_a_suggestion() {
        for (name, value, suggestion) in [
            ("quota-backend-bytes", "8G", "; write 8589934592"),
            ("quota-backend-bytes", "8 GiB", "; write 8589934592"),
            ("quota-backend-bytes", "\"8589934592\"", "; write 8589934592 without quotes"),
            ("max-request-bytes", "'10mb'", "; write 10485760 without quotes"),
            ("bootstrap-defrag-threshold-megabytes", "1G", "; write 1024"),
            ("election-timeout", "1s", "; write 1000"),
            ("heartbeat-interval", "100 ", "; write 100"),
            ("auth-token-ttl", "5m", "; write 300"),
            ("grpc-keepalive-timeout", "20", "; write 20s"),
            ("replication-batch-interval", "3", "; write 3ms"),
            ("pre-vote", "\"true\"", "; write true without quotes"),
            ("pre-vote", "Yes\r", "; write true"),
            ("initial-cluster-state", "New", "; write new"),
            (
                "listen-client-urls",
                "\"http://127.0.0.1:1\"",
                "; write http://127.0.0.1:1 without quotes",
            ),
            ("election-timeout", "abc", ""),
            ("election-timeout", "1us", ""),
            ("quota-backend-bytes", "99999999999T", ""),
            ("max-wals", "8G", ""),
            ("pre-vote", "\"", ""),
        ] {
            assert_eq!(in_place_of(find(name).unwrap(), value), suggestion, "{name}={value}");
        }
    }
}
