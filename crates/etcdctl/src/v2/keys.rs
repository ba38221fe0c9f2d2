//! The commands for keys and directories, and the output of changes.
//!
//! As in etcd, the client is made before a missing argument is noticed, so an unreachable cluster is reported first.

use serde::{Deserialize, Serialize};

use super::cluster::{Call, CallError, Cluster, Reply};
use super::spec::KeyCommand;
use super::syntax::{Invocation, Values};
use super::url::encode_form;
use super::{Failure, Outcome};
use crate::output::json_writer::{Json as _, Serialized};
use crate::terminal;

const INVALID_JSON: &str =
    "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint";

/// A key or a directory.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Node {
    pub(super) key: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) dir: bool,
    pub(super) value: String,
    nodes: Option<Vec<Node>>,
    created_index: u64,
    pub(super) modified_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<String>,
    #[serde(skip_serializing_if = "is_zero")]
    ttl: i64,
}

fn is_zero(ttl: &i64) -> bool {
    *ttl == 0
}

/// The answer to a request about keys.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Response {
    #[serde(default)]
    pub(super) action: String,
    pub(super) node: Node,
    prev_node: Option<Node>,
    /// The store's index when the request was served.
    #[serde(skip)]
    index: u64,
}

/// An error of the store.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StoreError {
    error_code: i64,
    message: String,
    cause: String,
    index: u64,
}

impl Response {
    /// Reads the answer of the server.
    pub(super) fn read(reply: &Reply) -> Result<Self, CallError> {
        let invalid = |_| CallError::Other(INVALID_JSON.to_owned());
        if !matches!(reply.status, 200 | 201) {
            let StoreError { error_code, message, cause, index } = reply.json().map_err(invalid)?;
            return Err(CallError::Other(format!("{error_code}: {message} ({cause}) [{index}]")));
        }
        if reply.body.is_empty() {
            return Err(CallError::EmptyBody);
        }
        let index = reply.index.as_deref().and_then(|index| index.parse().ok()).unwrap_or_default();
        Ok(Self { index, ..reply.json().map_err(invalid)? })
    }

    /// Prints the answer in a format.
    pub(super) fn print(&self, format: &str) {
        match format {
            "simple" => terminal::out_line(&self.simple()),
            "extended" => terminal::out_line(&self.extended()),
            "json" => terminal::out(Serialized(self).json_line().as_bytes()),
            other => terminal::error_line(&format!("Unsupported output format: {other}")),
        }
    }

    fn previous_value(&self) -> &str {
        self.prev_node.as_ref().map_or("", |node| &node.value)
    }

    fn simple(&self) -> String {
        match self.action.as_str() {
            "delete" => format!("PrevNode.Value: {}", self.previous_value()),
            _ => self.node.value.clone(),
        }
    }

    fn extended(&self) -> String {
        let Node { key, created_index, modified_index, ttl, value, .. } = &self.node;
        let previous = match &self.prev_node {
            Some(node) => format!("PrevNode.Value: {}\n", node.value),
            None => String::new(),
        };
        let value = if self.action == "delete" { String::new() } else { format!("\n\n{value}") };
        format!(
            "Key: {key}\nCreated-Index: {created_index}\nModified-Index: {modified_index}\n{previous}TTL: {ttl}\nIndex: {}{value}",
            self.index
        )
    }
}

/// The output format that was asked for.
pub(super) fn format(invocation: &Invocation) -> String {
    match invocation.globals.get("output") {
        Some(_) => invocation.globals.text("output"),
        None => "simple".to_owned(),
    }
}

/// The path of a key.
pub(super) fn path(key: &[u8]) -> Vec<u8> {
    let slash: &[u8] = if key.is_empty() || key.starts_with(b"/") { b"" } else { b"/" };
    [b"/v2/keys", slash, key].concat()
}

pub(super) fn run(invocation: &Invocation, command: KeyCommand) -> Outcome {
    refuse_unused(invocation, command)?;
    super::block_on(request(invocation, command))
}

/// Refuses what the request would lack: surplus arguments, a condition on an empty value, and a negative TTL.
fn refuse_unused(invocation: &Invocation, command: KeyCommand) -> Outcome {
    let has_value = matches!(command, KeyCommand::Make | KeyCommand::Set | KeyCommand::Update);
    super::refuse_surplus(invocation, if has_value { 2 } else { 1 })?;
    for name in ["swap-with-value", "with-value"] {
        if invocation.flags.get(name).is_some_and(<[u8]>::is_empty) {
            let text =
                format!("--{name} is empty, and the v2 API cannot compare with an empty value");
            return Err(Failure::arguments(&text));
        }
    }
    if invocation.flags.int("ttl") < 0 {
        return Err(Failure::arguments("--ttl must not be negative"));
    }
    Ok(())
}

async fn request(invocation: &Invocation, command: KeyCommand) -> Outcome {
    let mut cluster = Cluster::open(&invocation.globals).await?;
    let flags = &invocation.flags;
    let call = match command {
        KeyCommand::List => {
            let key = invocation.arguments.first().map_or(&b"/"[..], Vec::as_slice);
            read(key, flags, flags.bool("recursive"))
        }
        KeyCommand::Get => read(key(invocation)?, flags, false),
        KeyCommand::Remove => {
            let index = flags.int("with-index").cast_unsigned();
            let value = flags.get("with-value").unwrap_or_default();
            remove(key(invocation)?, flags.bool("dir"), flags.bool("recursive"), value, index)
        }
        KeyCommand::RemoveDir => remove(key(invocation)?, true, false, b"", 0),
        KeyCommand::MakeDir => write(key(invocation)?, None, flags, Some(false)),
        KeyCommand::SetDir => write(key(invocation)?, None, flags, None),
        KeyCommand::UpdateDir => write(key(invocation)?, None, flags, Some(true)),
        KeyCommand::Make if flags.bool("in-order") => {
            let (key, value) = (key(invocation)?, value(invocation)?);
            let put = write(key, Some(value), flags, None);
            Call { method: "POST", query: String::new(), ..put }
        }
        KeyCommand::Make => write(key(invocation)?, Some(value(invocation)?), flags, Some(false)),
        KeyCommand::Update => write(key(invocation)?, Some(value(invocation)?), flags, Some(true)),
        KeyCommand::Set => write(key(invocation)?, Some(value(invocation)?), flags, None),
    };
    let deadline = cluster.deadline();
    let reply = cluster.ask(&call, deadline).await.and_then(|reply| Response::read(&reply));
    let response = reply.map_err(|error| Failure::of_call(&error))?;
    show(invocation, command, &response)
}

fn show(invocation: &Invocation, command: KeyCommand, response: &Response) -> Outcome {
    let format = format(invocation);
    let is_simple = format == "simple";
    let is_silent = match command {
        KeyCommand::Get if response.node.dir => {
            return Err(Failure::plain(format!("{}: is a directory", response.node.key)));
        }
        KeyCommand::List if is_simple => {
            terminal::out(listing(&response.node, invocation.flags.bool("p")).as_bytes());
            true
        }
        KeyCommand::MakeDir | KeyCommand::SetDir | KeyCommand::UpdateDir => is_simple,
        KeyCommand::Remove | KeyCommand::RemoveDir => is_simple && response.node.dir,
        KeyCommand::Get
        | KeyCommand::List
        | KeyCommand::Make
        | KeyCommand::Set
        | KeyCommand::Update => false,
    };
    if !is_silent {
        response.print(&format);
    }
    Ok(())
}

/// The names in a directory, or that of a key.
fn listing(node: &Node, marks_directories: bool) -> String {
    let mut lines = if node.dir { String::new() } else { format!("{}\n", node.key) };
    let mut waiting: Vec<&Node> = node.nodes.iter().flatten().rev().collect();
    while let Some(node) = waiting.pop() {
        let mark = if node.dir && marks_directories { "/" } else { "" };
        lines.push_str(&format!("{}{mark}\n", node.key));
        waiting.extend(node.nodes.iter().flatten().rev());
    }
    lines
}

pub(super) fn key(invocation: &Invocation) -> Result<&[u8], Failure> {
    let key = invocation.arguments.first();
    key.map(Vec::as_slice).ok_or_else(|| Failure::arguments("key required"))
}

/// The second argument, or else the standard input.
fn value(invocation: &Invocation) -> Result<Vec<u8>, Failure> {
    let value = invocation.arguments.get(1).cloned().or_else(terminal::read_rest);
    value.ok_or_else(|| Failure::arguments("value required"))
}

fn truth(value: bool) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn read(key: &[u8], flags: &Values, recursive: bool) -> Call {
    let query = encode_form(vec![
        ("recursive", truth(recursive)),
        ("sorted", truth(flags.bool("sort"))),
        ("quorum", truth(flags.bool("quorum"))),
    ]);
    Call { method: "GET", path: path(key), query, ..Call::default() }
}

fn remove(key: &[u8], dir: bool, recursive: bool, value: &[u8], index: u64) -> Call {
    let mut fields = Vec::new();
    fields.extend((!value.is_empty()).then(|| ("prevValue", value.to_vec())));
    fields.extend((index != 0).then(|| ("prevIndex", index.to_string().into_bytes())));
    fields.extend(dir.then(|| ("dir", truth(true))));
    fields.extend(recursive.then(|| ("recursive", truth(true))));
    Call {
        method: "DELETE",
        path: path(key),
        query: encode_form(fields),
        once: true,
        ..Call::default()
    }
}

const FORM: &str = "application/x-www-form-urlencoded";

/// Writes a key, or a directory if there is no value. `exists` tells whether it must exist before, or must not.
fn write(key: &[u8], value: Option<Vec<u8>>, flags: &Values, exists: Option<bool>) -> Call {
    let mut query = Vec::new();
    let mut form = Vec::new();
    match value {
        None => query.push(("dir", truth(true))),
        Some(value) => {
            let previous = flags.get("swap-with-value").filter(|value| !value.is_empty());
            query.extend(previous.map(|value| ("prevValue", value.to_vec())));
            form.push(("value", value));
        }
    }
    let index = flags.int("swap-with-index").cast_unsigned();
    query.extend((index != 0).then(|| ("prevIndex", index.to_string().into_bytes())));
    query.extend(exists.map(|exists| ("prevExist", truth(exists))));
    let ttl = flags.int("ttl");
    form.extend((ttl > 0).then(|| ("ttl", ttl.to_string().into_bytes())));
    Call {
        method: "PUT",
        path: path(key),
        query: encode_form(query),
        body: Some((FORM, encode_form(form).into_bytes())),
        once: exists == Some(false),
        ..Call::default()
    }
}
