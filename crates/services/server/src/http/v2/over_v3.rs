//! Keys of the v2 API that are kept in the v3 store, below a prefix (`--experimental-enable-v2v3`).
//!
//! | v2 | v3 |
//! | --- | --- |
//! | key `/a/b` | `PREFIX/003/k//1/a/b` |
//! | directory `/a` | `PREFIX/002/k//1/a/`, without a value |
//! | the kind of the last change | `PREFIX/act` |
//!
//! The number is the depth, so the children of a directory are one range. An index is a revision less one.
//!
//! This is a client of the v3 services in the same process, and has no user: while the v3 API asks for passwords, it is refused. A write
//! reads the nodes that it depends on, and commits only if they have not changed since. Otherwise it starts over. Keys have no TTL.
//!
//! Upstream: `server/etcdserver/api/v2v3` (3.5.36). Differs: hidden keys are hidden; nodes whose names begin with that of a directory do
//! not count as its children; errors tell what is wrong with the key; a key with a generated name is reported with that name.

mod listing;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use futures_util::stream;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as OpResponse;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::watch_client::WatchClient;
use tokio_stream::StreamExt as _;
use tonic::{Status, Streaming};
use v2store::{Action, Condition, KEYS, NodeView};

use super::auth::Watcher;
use super::{Api, Code, Error, Event, Failure, V2Request, json_line, watch};
use crate::grpc::Services;
use crate::state::v2::v3_key;
use listing::Listing;

/// Depth below a directory down to which a recursive deletion reaches. A transaction has at most 128 operations (`--max-txn-ops`).
const DEPTH_MAX: usize = 63;

/// Replaces tonic's limit of 4 MiB on a response. The services limit their responses themselves.
const UNLIMITED: usize = usize::MAX;

/// The v2 API over the v3 store.
#[derive(Debug, Clone)]
pub(crate) struct OverV3 {
    services: Services,
    prefix: String,
}

/// The nodes that a write depends on, at one revision.
#[derive(Debug)]
struct Seen {
    index: u64,
    /// The node, if it is a key.
    key: Option<KeyValue>,
    /// The node, if it is a directory.
    directory: Option<KeyValue>,
    /// Whether the directory has children.
    has_children: bool,
    /// Whether a directory above is a key.
    is_below_key: bool,
    /// Directories above that do not exist, as keys of v3.
    missing: Vec<String>,
    /// The revisions that were seen.
    compares: Vec<Compare>,
}

/// The changes that a write makes.
#[derive(Debug)]
struct Change {
    action: Action,
    operations: Vec<Op>,
    /// The node afterwards, without its indexes.
    node: NodeView,
    previous: Option<NodeView>,
}

impl OverV3 {
    pub(crate) fn new(services: &Services, prefix: &str) -> Self {
        Self { services: services.for_v2(), prefix: prefix.to_owned() }
    }

    /// Executes a write.
    pub(super) async fn execute(&self, request: &V2Request) -> Result<Arc<Event>, Failure> {
        if request.path == KEYS && request.method != "POST" {
            return Err(Error::new(Code::ReadOnly, "/", 0).into());
        }
        if request.expiration != 0 || request.refresh == Some(true) {
            return Err(Failure::Raft("TTLs are unsupported".to_owned()));
        }
        let mut path = request.path.clone();
        loop {
            if request.method == "POST" {
                let index = self.see(&request.path).await?.index;
                path = format!("{}/{:020}", request.path, index + 1);
            }
            let seen = self.see(&path).await?;
            let change = self.change(request, &path, &seen)?;
            if let Some(event) = self.commit(change, seen).await? {
                return Ok(Arc::new(event));
            }
        }
    }

    /// Returns the key of v3 for a key of v2, or for one that is `below` levels deeper.
    fn key_of(&self, path: &str, below: usize) -> String {
        v3_key(&self.prefix, path, below)
    }

    fn node_of(&self, row: &KeyValue) -> NodeView {
        let path = row.key.get(self.prefix.len() + "/000/k/".len()..).unwrap_or_default();
        let dir = path.ends_with(b"/");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        NodeView {
            key: text(path.strip_suffix(b"/").unwrap_or(path)),
            value: (!dir).then(|| text(&row.value)),
            dir,
            modified_index: index_of(row.mod_revision),
            created_index: index_of(row.create_revision),
            ..NodeView::default()
        }
    }

    async fn transact(&self, request: TxnRequest) -> Result<TxnResponse, Failure> {
        let mut client = KvClient::new(self.services.clone()).max_decoding_message_size(UNLIMITED);
        Ok(client.txn(request).await.map_err(refused)?.into_inner())
    }

    /// Reads several ranges at one revision.
    async fn read(&self, ranges: Vec<RangeRequest>) -> Result<(u64, Vec<RangeResponse>), Failure> {
        let success = ranges.into_iter().map(|range| operation(Op::RequestRange(range))).collect();
        let answer = self.transact(TxnRequest { success, ..TxnRequest::default() }).await?;
        let ranges = answer.responses.into_iter().map(|answer| match answer.response {
            Some(OpResponse::ResponseRange(range)) => range,
            _ => RangeResponse::default(),
        });
        Ok((index_of(answer.header.unwrap_or_default().revision), ranges.collect()))
    }

    /// Responds to a read.
    pub(super) async fn get(&self, api: Api<'_>, request: &V2Request) -> Result<Response, Failure> {
        let path = request.path.as_str();
        let key = self.key_of(path, 0);
        let (index, mut found) = self.read(vec![single(&key), single(&format!("{key}/"))]).await?;
        let directory = found.pop().and_then(|mut range| range.kvs.pop());
        let row = found.pop().and_then(|mut range| range.kvs.pop());
        let response = match (directory, row) {
            (None, Some(row)) => {
                let (action, node) = (Action::Get, Some(self.node_of(&row)));
                let event =
                    Event { action, node, prev_node: None, refresh: false, store_index: index };
                json_line(StatusCode::OK, &event.below(KEYS))
            }
            (None, None) if path != KEYS => {
                return Err(Error::new(Code::KeyNotFound, path, index).into());
            }
            (directory, _) => {
                let node = NodeView {
                    key: path.to_owned(),
                    dir: true,
                    ..directory.map_or_else(NodeView::default, |row| self.node_of(&row))
                };
                Listing::new(self, api.server, node, request.recursive, index).respond()?
            }
        };
        Ok(api.with_indexes(response, index))
    }

    /// Reads the nodes that a write of this path depends on.
    async fn see(&self, path: &str) -> Result<Seen, Failure> {
        let mut keys = vec![self.key_of(path, 0)];
        let mut above = path;
        while let Some((parent, _)) = above.rsplit_once('/')
            && parent.len() > KEYS.len()
        {
            keys.push(self.key_of(parent, 0));
            above = parent;
        }
        let keys: Vec<String> = keys.into_iter().flat_map(|key| [format!("{key}/"), key]).collect();
        let mut ranges: Vec<RangeRequest> = keys.iter().map(|key| single(key)).collect();
        ranges.push(RangeRequest { limit: 1, keys_only: true, ..below(&self.key_of(path, 1)) });
        let (index, mut found) = self.read(ranges).await?;
        let has_children = found.pop().is_some_and(|children| !children.kvs.is_empty());
        let mut rows = found.into_iter().map(|mut range| range.kvs.pop());
        let (directory, key) = (rows.next().flatten(), rows.next().flatten());
        let mut seen = Seen {
            index,
            has_children,
            is_below_key: false,
            missing: Vec::new(),
            compares: vec![unchanged(&keys[0], &directory), unchanged(&keys[1], &key)],
            key,
            directory,
        };
        for (number, (row, key)) in rows.zip(&keys[2..]).enumerate() {
            seen.compares.push(unchanged(key, &row));
            // Directories and keys alternate.
            if number % 2 == 1 {
                seen.is_below_key |= row.is_some();
            } else if row.is_none() {
                seen.missing.push(key.clone());
            }
        }
        Ok(seen)
    }

    /// Decides on the changes, or refuses the request.
    fn change(&self, request: &V2Request, path: &str, seen: &Seen) -> Result<Change, Error> {
        let error = |code| Error::new(code, path, seen.index);
        let key = self.key_of(path, 0);
        let directory_key = format!("{key}/");
        let condition = Condition { value: &request.prev_value, index: request.prev_index };
        let has_condition = !condition.value.is_empty() || condition.index > 0;
        let compare = || match &seen.key {
            None if seen.directory.is_some() => Err(error(Code::NotFile)),
            None => Err(error(Code::KeyNotFound)),
            Some(row) => {
                let node = self.node_of(row);
                let value = node.value.unwrap_or_default();
                let differs = condition.difference(&value, node.modified_index);
                differs.map_or(Ok(()), |why| Err(Error::new(Code::CompareFailed, why, seen.index)))
            }
        };
        let node = NodeView { key: path.to_owned(), ..NodeView::default() };
        let exists = seen.key.is_some() || seen.directory.is_some();
        if request.method == "DELETE" {
            let mut action = Action::Delete;
            if has_condition {
                compare()?;
                action = Action::CompareAndDelete;
            }
            let Some(directory) = seen.directory.as_ref().filter(|_| seen.key.is_none()) else {
                let row = seen.key.as_ref().ok_or_else(|| error(Code::KeyNotFound))?;
                let (operations, previous) = (vec![delete(single(&key))], Some(self.node_of(row)));
                return Ok(Change { action, operations, node, previous });
            };
            if !request.dir && !request.recursive {
                return Err(error(Code::NotFile));
            }
            if seen.has_children && !request.recursive {
                return Err(error(Code::DirectoryNotEmpty));
            }
            let mut operations = vec![delete(single(&directory_key))];
            let levels = (1..DEPTH_MAX).map(|depth| below(&self.key_of(path, depth)));
            operations.extend(levels.map(delete));
            let (node, previous) = (NodeView { dir: true, ..node }, Some(self.node_of(directory)));
            return Ok(Change { action, operations, node, previous });
        }

        let action = match request.prev_exist {
            _ if request.method == "POST" => Action::Create,
            Some(false) => Action::Create,
            _ if has_condition => Action::CompareAndSwap,
            Some(true) => Action::Update,
            None => Action::Set,
        };
        let is_directory = request.dir && matches!(action, Action::Create | Action::Set);
        let problem = if action == Action::CompareAndSwap {
            compare()?;
            None
        } else if action == Action::Create && exists {
            Some(Code::KeyExists)
        } else if action == Action::Update && !exists {
            Some(Code::KeyNotFound)
        } else if seen.is_below_key || is_directory && seen.key.is_some() {
            Some(Code::NotDirectory)
        } else if !is_directory && seen.directory.is_some() {
            Some(Code::NotFile)
        } else {
            None
        };
        if let Some(code) = problem {
            return Err(error(code));
        }
        let mut operations: Vec<Op> = seen.missing.iter().map(|key| put(key, "")).collect();
        let value = if is_directory { "" } else { request.val.as_str() };
        operations.push(put(if is_directory { &directory_key } else { &key }, value));
        let previous = if is_directory { &seen.directory } else { &seen.key };
        let previous = previous.as_ref().map(|row| self.node_of(row));
        let value = (!is_directory).then(|| request.val.clone());
        let node = NodeView { value, dir: is_directory, ..node };
        Ok(Change { action, operations, node, previous })
    }

    /// Makes the changes; `None` if another write has changed a node that they depend on.
    async fn commit(&self, change: Change, seen: Seen) -> Result<Option<Event>, Failure> {
        let Change { action, mut operations, mut node, previous } = change;
        operations.push(put(&format!("{}/act", self.prefix), &name_of(action)));
        let mut compares = seen.compares;
        if node.dir && action == Action::Delete && !seen.has_children {
            let children = below(&self.key_of(&node.key, 1));
            compares.push(Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Version.into(),
                key: children.key,
                range_end: children.range_end,
                target_union: Some(TargetUnion::Version(0)),
            });
        }
        let success = operations.into_iter().map(operation).collect();
        let request = TxnRequest { compare: compares, success, failure: Vec::new() };
        let answer = self.transact(request).await?;
        if !answer.succeeded {
            return Ok(None);
        }
        let index = index_of(answer.header.unwrap_or_default().revision);
        node.modified_index = index;
        node.created_index = previous.as_ref().map_or(index, |previous| previous.created_index);
        let (node, prev_node) = (Some(node), previous);
        Ok(Some(Event { action, node, prev_node, refresh: false, store_index: index }))
    }

    /// Begins to watch. Fails if the history no longer has the first event.
    pub(super) async fn watch(
        &self,
        api: Api<'_>,
        request: &V2Request,
        watcher: Watcher,
    ) -> Result<Response, Failure> {
        let all = below(&self.prefix);
        let create = WatchCreateRequest {
            key: all.key,
            range_end: all.range_end,
            start_revision: if request.since == 0 { 0 } else { revision_of(request.since) },
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The stream of requests stays open, as does the watch.
        let requests = tokio_stream::once(create).chain(tokio_stream::pending());
        let mut client =
            WatchClient::new(self.services.clone()).max_decoding_message_size(UNLIMITED);
        let mut answers = client.watch(requests).await.map_err(refused)?.into_inner();
        let first = answers.message().await.map_err(refused)?.unwrap_or_default();
        let index = index_of(first.header.unwrap_or_default().revision);
        let watching = Watching {
            over: self.clone(),
            answers,
            events: VecDeque::new(),
            path: request.path.clone(),
            is_recursive: request.recursive,
            is_single: !request.stream,
            is_over: false,
        };
        let events = stream::unfold(watching, async |mut watching| {
            let event = watching.next().await?;
            Some((event, watching))
        });
        Ok(watch::respond(api, index, events, watcher))
    }

    /// Returns the changes that a message reports, one for each revision.
    fn events(&self, answer: WatchResponse) -> impl Iterator<Item = Event> {
        let act = format!("{}/act", self.prefix);
        let mut revisions: BTreeMap<i64, Vec<proto::mvccpb::Event>> = BTreeMap::new();
        for event in answer.events {
            let revision = event.kv.as_ref().map_or(0, |row| row.mod_revision);
            revisions.entry(revision).or_default().push(event);
        }
        revisions.into_iter().filter_map(move |(revision, events)| {
            let is_act = |event: &&proto::mvccpb::Event| {
                event.kv.as_ref().is_some_and(|row| row.key == act.as_bytes())
            };
            let action = events.iter().find(is_act)?.kv.as_ref()?;
            let action = action_of(&action.value)?;
            // A write also creates the directories above its key; a deletion also deletes the nodes below.
            let len = |event: &&proto::mvccpb::Event| event.kv.as_ref().map(|row| row.key.len());
            let others = events.iter().filter(|event| !is_act(event));
            let is_deletion = matches!(action, Action::Delete | Action::CompareAndDelete);
            let event = if is_deletion { others.min_by_key(len) } else { others.max_by_key(len) }?;
            let previous = event.prev_kv.as_ref().map(|row| self.node_of(row));
            let mut node = self.node_of(event.kv.as_ref()?);
            if event.r#type() == EventType::Delete {
                node.value = None;
                node.created_index = previous.as_ref().map_or(0, |node| node.created_index);
            }
            Some(Event {
                action,
                node: Some(node),
                prev_node: previous,
                refresh: false,
                store_index: index_of(revision),
            })
        })
    }
}

/// A client that waits for events.
struct Watching {
    over: OverV3,
    answers: Streaming<WatchResponse>,
    events: VecDeque<Event>,
    path: String,
    is_recursive: bool,
    /// Whether the response ends after the first event.
    is_single: bool,
    is_over: bool,
}

impl Watching {
    /// Waits for the next event; `None` after the last one, or if the watch is ended.
    async fn next(&mut self) -> Option<Event> {
        while !self.is_over {
            while let Some(event) = self.events.pop_front() {
                if self.wants(&event) {
                    self.is_over = self.is_single;
                    return Some(event);
                }
            }
            let answer = self.answers.message().await.ok().flatten()?;
            self.is_over = answer.canceled;
            self.events.extend(self.over.events(answer));
        }
        None
    }

    fn wants(&self, event: &Event) -> bool {
        let key = event.node.as_ref().map_or("", |node| node.key.as_str());
        match key.strip_prefix(&self.path) {
            Some("") => true,
            Some(rest) => self.is_recursive && rest.starts_with('/') && !rest.contains("/_"),
            None => false,
        }
    }
}

fn refused(status: Status) -> Failure {
    Failure::Raft(status.message().to_owned())
}

fn index_of(revision: i64) -> u64 {
    u64::try_from(revision - 1).unwrap_or(0)
}

fn revision_of(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX).saturating_add(1)
}

fn single(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

/// The range of the keys that begin with `key` and a slash.
fn below(key: &str) -> RangeRequest {
    // `0` is the next character after `/`.
    let (key, range_end) = (format!("{key}/").into(), format!("{key}0").into());
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

fn put(key: &str, value: &str) -> Op {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Op::RequestPut(PutRequest { key, value, ..PutRequest::default() })
}

fn delete(range: RangeRequest) -> Op {
    let RangeRequest { key, range_end, .. } = range;
    Op::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

fn operation(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Holds if the key still has the revision that was read, or still does not exist.
fn unchanged(key: &str, row: &Option<KeyValue>) -> Compare {
    let revision = row.as_ref().map_or(0, |row| row.mod_revision);
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_owned().into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

/// Returns the name of an action in the API.
fn name_of(action: Action) -> String {
    serde_json::to_value(action)
        .ok()
        .and_then(|name| Some(name.as_str()?.to_owned()))
        .unwrap_or_default()
}

fn action_of(name: &[u8]) -> Option<Action> {
    let name = String::from_utf8_lossy(name).into_owned();
    serde_json::from_value(serde_json::Value::String(name)).ok()
}
