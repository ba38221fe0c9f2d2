//! Events: answers to requests, and entries of the history.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The request that caused an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// A read.
    Get,
    /// The creation of a node that did not exist.
    Create,
    /// A put that creates or replaces.
    Set,
    /// A change of an existing node.
    Update,
    /// A deletion.
    Delete,
    /// A change on condition.
    CompareAndSwap,
    /// A deletion on condition.
    CompareAndDelete,
    /// The end of a node's TTL.
    Expire,
}

/// An event. Serializes to the body of etcd's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    /// The request.
    pub action: Action,
    /// The node after the event. `None` only in responses to clients that asked for no values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeView>,
    /// The node before the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev_node: Option<NodeView>,
    /// Whether only the TTL changed, at the client's wish. Watchers do not see such an event.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refresh: bool,
    /// Index of the store after the event.
    #[serde(skip)]
    pub store_index: u64,
}

impl Event {
    /// Returns the index of the node's last change. In the history, it is that of the event.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.node.as_ref().map_or(0, |node| node.modified_index)
    }

    /// Whether the event created a node that did not exist.
    #[must_use]
    pub fn is_created(&self) -> bool {
        self.action == Action::Create || self.action == Action::Set && self.prev_node.is_none()
    }

    /// Returns the event as clients see it: with keys that begin after this directory.
    #[must_use]
    pub fn below(self, directory: &str) -> Self {
        let mut event = Self { refresh: false, ..self };
        for node in [&mut event.node, &mut event.prev_node].into_iter().flatten() {
            node.trim(directory);
        }
        event
    }
}

/// A node as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeView {
    /// The path.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// The value of a key; `None` for a directory and after a deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Whether it is a directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dir: bool,
    /// When it expires.
    #[serde(with = "time", skip_serializing_if = "Option::is_none")]
    pub expiration: Option<Duration>,
    /// The full seconds until it expires, rounded up. Negative if it should have expired before.
    #[serde(skip_serializing_if = "is_zero")]
    pub ttl: i64,
    /// The children that are shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeView>,
    /// Index of the last change.
    #[serde(skip_serializing_if = "is_zero_index")]
    pub modified_index: u64,
    /// Index of the creation.
    #[serde(skip_serializing_if = "is_zero_index")]
    pub created_index: u64,
}

impl NodeView {
    fn trim(&mut self, directory: &str) {
        if self.key.starts_with(directory) {
            self.key.drain(..directory.len());
        }
        for node in &mut self.nodes {
            node.trim(directory);
        }
    }
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

fn is_zero_index(number: &u64) -> bool {
    *number == 0
}

/// Times in Go's JSON.
mod time {
    use serde::de::Error;

    use super::{Deserialize, Deserializer, Duration, Serializer};

    pub(super) fn serialize<S: Serializer>(
        at: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&at.map(gotext::format_time).unwrap_or_default())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
        let at = gotext::parse_time(&text);
        at.map(Some).ok_or_else(|| D::Error::custom(format!("{text:?} is not a time")))
    }
}
