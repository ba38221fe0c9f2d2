//! The JSON of a store, as etcd keeps it in `.snap` files.
//!
//! ```text
//! {"Root": NODE, "WatcherHub": {"EventHistory": {"Queue": {...}, "StartIndex", "LastIndex"}}, "CurrentIndex", "Stats", "CurrentVersion"}
//! NODE = {"Path", "CreatedIndex", "ModifiedIndex", "ExpireTime", "Value", "Children"}
//! ```
//!
//! A key has `null` in place of children, a directory always has a map. The history must have 1000 slots: etcd 3.5 accesses them
//! without checking their number.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};

use crate::store::Store;
use crate::tree::{Content, Node};
use crate::watchers::{HISTORY_MAX, History};
use crate::{DEPTH_MAX, Event, Stats, path};

/// Go's zero time, the expiry time of nodes that do not expire.
const GO_ZERO_TIME: &str = "0001-01-01T00:00:00Z";
/// Version of the store, which never changed since the first etcd 2.
const VERSION: u32 = 2;
/// Levels of JSON around the tree, and in an event of the history.
const OTHER_LEVELS: usize = 10;

/// A document that is not in etcd's format.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// It is not JSON, or has other fields.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A path has too many parts.
    #[error("a path has more than {DEPTH_MAX} parts")]
    TooDeep,
    /// A time cannot be read.
    #[error("{0:?} is not a time")]
    Time(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    root: RawNode,
    #[serde(default)]
    watcher_hub: Option<RawHub>,
    #[serde(default)]
    current_index: u64,
    #[serde(default)]
    stats: Stats,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawNode {
    #[serde(default)]
    created_index: u64,
    #[serde(default)]
    modified_index: u64,
    #[serde(default)]
    expire_time: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    children: Option<BTreeMap<String, RawNode>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawHub {
    event_history: RawHistory,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawHistory {
    queue: RawQueue,
}

/// A ring: the oldest event is at `front`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawQueue {
    events: Vec<Option<Event>>,
    #[serde(default)]
    front: usize,
}

/// The content of a store at one index. It serializes to the same JSON as the store.
#[derive(Debug)]
pub struct Snapshot {
    root: Node,
    history: History,
    index: u64,
    stats: Stats,
}

impl Store {
    /// Returns the current content. The cost does not depend on the number of nodes.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            root: self.root.clone(),
            history: self.hub.history.clone(),
            index: self.index,
            stats: self.stats.clone(),
        }
    }

    /// Reads a store from etcd's JSON.
    ///
    /// # Errors
    /// [`LoadError`] if etcd could not have written it.
    pub fn load(json: &[u8]) -> Result<Self, LoadError> {
        if depth(json) > 2 * DEPTH_MAX + OTHER_LEVELS {
            return Err(LoadError::TooDeep);
        }
        let mut parser = serde_json::Deserializer::from_slice(json);
        parser.disable_recursion_limit();
        let Document { root, watcher_hub, current_index, stats } =
            Document::deserialize(&mut parser)?;
        parser.end()?;
        let history = watcher_hub.map(|hub| hub.event_history.queue.into()).unwrap_or_default();
        Ok(Self::of(root.try_into()?, history, current_index, stats))
    }
}

/// Returns how deep the arrays and objects of a JSON text are nested.
fn depth(json: &[u8]) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    let (mut is_text, mut is_escaped) = (false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_text,
            b'"' => is_text = !is_text,
            b'{' | b'[' if !is_text => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b'}' | b']' if !is_text => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

impl TryFrom<RawNode> for Node {
    type Error = LoadError;

    fn try_from(raw: RawNode) -> Result<Self, LoadError> {
        let content = match raw.children {
            None => Content::Value(raw.value),
            Some(children) => {
                let read = |(name, child): (String, RawNode)| Ok((name, child.try_into()?));
                let children = children.into_iter().map(read).collect::<Result<_, LoadError>>()?;
                Content::Children(Arc::new(children))
            }
        };
        let expires = match raw.expire_time.as_str() {
            "" | GO_ZERO_TIME => None,
            text => {
                let at = gotext::parse_time(text);
                Some(at.ok_or_else(|| LoadError::Time(text.to_owned()))?)
            }
        };
        Ok(Self { created: raw.created_index, modified: raw.modified_index, expires, content })
    }
}

impl From<RawQueue> for History {
    fn from(RawQueue { mut events, front }: RawQueue) -> Self {
        if front < events.len() {
            events.rotate_left(front);
        }
        let mut events: VecDeque<_> = events.into_iter().flatten().map(Arc::new).collect();
        let surplus = events.len().saturating_sub(HISTORY_MAX);
        events.drain(..surplus);
        Self { events }
    }
}

impl Serialize for Store {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.snapshot().serialize(serializer)
    }
}

impl Serialize for Snapshot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Store", 5)?;
        fields.serialize_field("Root", &NodeAt { path: "/".to_owned(), node: &self.root })?;
        fields.serialize_field("WatcherHub", &WatcherHub { event_history: &self.history })?;
        fields.serialize_field("CurrentIndex", &self.index)?;
        fields.serialize_field("Stats", &self.stats)?;
        fields.serialize_field("CurrentVersion", &VERSION)?;
        fields.end()
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WatcherHub<'a> {
    event_history: &'a History,
}

struct NodeAt<'a> {
    path: String,
    node: &'a Node,
}

impl Serialize for NodeAt<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        locks::rule::count_steps(1);
        let Self { path, node } = self;
        let mut fields = serializer.serialize_struct("Node", 6)?;
        fields.serialize_field("Path", path)?;
        fields.serialize_field("CreatedIndex", &node.created)?;
        fields.serialize_field("ModifiedIndex", &node.modified)?;
        let expires = node.expires.map(gotext::format_time);
        fields.serialize_field("ExpireTime", expires.as_deref().unwrap_or(GO_ZERO_TIME))?;
        fields.serialize_field("Value", node.value())?;
        let children = node.children().map(|children| ChildrenOf { path, children });
        fields.serialize_field("Children", &children)?;
        fields.end()
    }
}

struct ChildrenOf<'a> {
    path: &'a str,
    children: &'a BTreeMap<String, Node>,
}

impl Serialize for ChildrenOf<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.children.iter().map(|(name, node)| {
            let path = path::join(self.path, name);
            (name, NodeAt { path, node })
        }))
    }
}

impl Serialize for History {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Queue<'a> {
            events: Vec<Option<&'a Event>>,
            size: usize,
            front: usize,
            back: usize,
            capacity: usize,
        }
        let size = self.events.len();
        let events = self.events.iter().map(|event| Some(&**event));
        let events = events.chain(std::iter::repeat(None)).take(HISTORY_MAX).collect();
        let queue =
            Queue { events, size, front: 0, back: size % HISTORY_MAX, capacity: HISTORY_MAX };
        let mut fields = serializer.serialize_struct("EventHistory", 3)?;
        fields.serialize_field("Queue", &queue)?;
        fields.serialize_field("StartIndex", &self.start())?;
        fields.serialize_field("LastIndex", &self.last())?;
        fields.end()
    }
}
