//! Explains a failed command in plain sentences: the endpoint or the user, the cause, and what to do.
//!
//! etcd's client tries to connect until the command's deadline, so a closed port and a wrong certificate both end in
//! `context deadline exceeded`. Scripts match that line, so it stays, and the hints come before it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use client::ConnectionEvent;
use gotext::{shell_quote, strconv};
use rpc::errors::Error as Etcd;

use crate::Failure;
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::operand::{self, Operand};

/// A part of the reason for a failed connection, and its explanation, which follows the endpoint. The first row that fits counts.
const CAUSES: &[(&str, &str)] = &[
    (
        "proxyconnect",
        "cannot be reached through the proxy. Repair the proxy, or list the endpoint's host in NO_PROXY.",
    ),
    ("connection refused", "refuses connections. Start the member, or correct --endpoints."),
    ("no such host", "has a host name that DNS does not know. Correct --endpoints."),
    ("unreachable", "cannot be reached. Check --endpoints and the routes."),
    ("no route to host", "cannot be reached. Check --endpoints, the routes and firewalls."),
    ("i/o timeout", NO_RESPONSE),
    (
        "does not look like a TLS handshake",
        "does not use TLS. Write http:// in --endpoints, and leave out --cacert, --cert and --key.",
    ),
    (
        "signed by unknown authority",
        "has a certificate of an unknown CA. Give the file of that CA with --cacert.",
    ),
    (
        "x509: certificate has expired",
        "has a certificate that has expired or is not valid yet. Check the clocks, or renew that certificate.",
    ),
    (
        "x509: certificate is",
        "has a certificate for other names. Use one of those names in --endpoints.",
    ),
    ("certificate required", "asks for a client certificate. Give one with --cert and --key."),
    (
        "remote error: tls",
        "refuses this client's certificate, or needs one. With --cert and --key, give a valid one of the CA that the member trusts.",
    ),
    (
        "tls handshake eof",
        "closes the connection. If the member does not use TLS, write http:// in --endpoints.",
    ),
    ("server preface", MAY_NEED_TLS),
];

const NO_RESPONSE: &str =
    "does not respond. Check --endpoints and firewalls, and that the member's machine runs.";
const MAY_NEED_TLS: &str = "closes the connection at once. If the member uses TLS, write https:// in --endpoints, and give --cacert. If it asks for client certificates, give one that it trusts with --cert and --key.";

/// The state of the connection to each address.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<BTreeMap<String, State>>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// The first attempt has not ended.
    Connecting,
    Ready,
    Failed(String),
}

impl Connections {
    pub(crate) fn record(&self, address: &str, event: ConnectionEvent<'_>) {
        let mut states = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let state = states.entry(address.to_owned()).or_insert(State::Connecting);
        match event {
            ConnectionEvent::Ready => *state = State::Ready,
            ConnectionEvent::Failed(reason) => *state = State::Failed(reason.to_owned()),
            ConnectionEvent::Connecting | ConnectionEvent::Closed => {}
        }
    }

    fn states(&self) -> BTreeMap<String, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Returns the hints for a failure.
pub(crate) fn explain(
    invocation: &Invocation<'_>,
    globals: &Globals,
    failure: &Failure,
) -> Vec<String> {
    let text = failure.text.as_deref().unwrap_or_default();
    if text.contains(Etcd::PermissionDenied.message()) {
        return vec![of_permission(invocation, globals.user_name())];
    }
    if text.contains(Etcd::UserEmpty.message()) {
        return vec!["the cluster has authentication. Give a user with --user.".to_owned()];
    }
    // The `endpoint` commands and `defrag` print an error for each endpoint, and then at most a summary.
    let is_for_each =
        invocation.path.iter().any(|part| ["endpoint", "defrag"].contains(&part.name));
    let is_timeout = text.contains("deadline exceeded");
    if !is_timeout && !is_for_each {
        return Vec::new();
    }
    let states = globals.connections.states();
    let mut hints: Vec<String> =
        states.iter().filter_map(|(address, state)| of_connection(address, state)).collect();
    if !hints.is_empty() {
        hints.extend(globals.environment_hint());
    }
    if is_timeout
        && let Some((address, _)) = states.iter().find(|(_, state)| **state == State::Ready)
    {
        let login = if globals.has_password() { ", and --dial-timeout for the login" } else { "" };
        hints.push(format!(
            "{address} is connected, but has not responded in time. Run `etcdctl doctor` to check the cluster, or raise --command-timeout{login}."
        ));
    }
    hints
}

fn of_connection(address: &str, state: &State) -> Option<String> {
    let reason = match state {
        State::Ready => return None,
        State::Connecting => return Some(format!("{address} {NO_RESPONSE}")),
        State::Failed(reason) => gotext::escape_controls(reason),
    };
    Some(match CAUSES.iter().find(|(part, _)| reason.contains(part)) {
        // On a terminal, no log line has the reason. People search for its words, and scripts match them.
        Some((_, cause)) => format!("{address} {cause} ({reason})"),
        None => format!("the connection to {address} fails: {reason}"),
    })
}

fn of_permission(invocation: &Invocation<'_>, user: Option<String>) -> String {
    let name = invocation.path.get(1).map_or("", |command| command.name);
    let access = match name {
        "get" | "ls" | "watch" | "export" | "diff" | "changes" => "read",
        "put" | "del" if !invocation.flags.bool("prev-kv") && !invocation.flags.bool("dry-run") => {
            "write"
        }
        "put" | "del" | "lock" | "elect" | "txn" | "import" | "revert" | "make-mirror" => {
            "read and write"
        }
        "lease" => "use the keys of this lease",
        _ => "do this, which needs the role root",
    };
    let action = match access.starts_with("read") || access == "write" {
        true => format!("{access} {}", keys(invocation, name)),
        false => access.to_owned(),
    };
    match user {
        Some(user) => format!(
            "the user {} may not {action}. To see its permissions, run: etcdctl user get --detail {}",
            strconv::quote(user.as_bytes()),
            shell_quote(&gotext::escape_controls(&user))
        ),
        None => format!("this user may not {action}."),
    }
}

/// Describes the keys of a command.
fn keys(invocation: &Invocation<'_>, name: &str) -> String {
    let flags = &invocation.flags;
    if flags.is_given("kubernetes-namespace") {
        return "all keys below --kubernetes-prefix".to_owned();
    }
    let count = operand::of(invocation).iter().filter(|operand| **operand == Operand::Key).count();
    let mut keys: Vec<String> =
        invocation.arguments.iter().take(count).map(|key| strconv::quote(key)).collect();
    let has_prefix_flag = flags.is_given("dest-prefix") || !flags.texts("prefix").is_empty();
    if has_prefix_flag {
        let flag = if flags.is_given("dest-prefix") { "dest-prefix" } else { "prefix" };
        keys = flags.texts(flag).iter().map(|prefix| strconv::quote(prefix.as_bytes())).collect();
    }
    let is_prefix = has_prefix_flag
        || flags.bool("prefix")
        || ["ls", "export", "lock", "elect"].contains(&name);
    match &keys[..] {
        [] if name == "txn" => "one of the transaction's keys".to_owned(),
        [] if name == "import" => "all keys from the file's first key to its last".to_owned(),
        [] => "all keys".to_owned(),
        _ if is_prefix => format!("all keys that begin with {}", keys.join(" or ")),
        [key] if flags.bool("from-key") => format!("all keys from {key} on"),
        [key] => format!("the key {key}"),
        [key, end, ..] => format!("all keys from {key} to {end}"),
    }
}
