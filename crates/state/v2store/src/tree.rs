//! The tree of nodes. A node does not know its path.
//!
//! The clone of a directory shares its children, until one of the two changes them. So a long read takes a clone, and needs no lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::event::NodeView;
use crate::path;

/// A directory or a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) created: u64,
    pub(crate) modified: u64,
    pub(crate) expires: Option<Duration>,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Value(String),
    Children(Arc<BTreeMap<String, Node>>),
}

impl Node {
    pub(crate) fn directory(index: u64) -> Self {
        let content = Content::Children(Arc::default());
        Self { created: index, modified: index, expires: None, content }
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.children().is_some()
    }

    pub(crate) fn children(&self) -> Option<&BTreeMap<String, Node>> {
        match &self.content {
            Content::Value(_) => None,
            Content::Children(children) => Some(children),
        }
    }

    pub(crate) fn children_mut(&mut self) -> Option<&mut BTreeMap<String, Node>> {
        match &mut self.content {
            Content::Value(_) => None,
            Content::Children(children) => Some(Arc::make_mut(children)),
        }
    }

    pub(crate) fn value(&self) -> &str {
        match &self.content {
            Content::Value(value) => value,
            Content::Children(_) => "",
        }
    }

    /// Calls `visit` for this node and all nodes below it, directories before their content.
    pub(crate) fn for_each(&self, path: &str, visit: &mut impl FnMut(&str, &Self)) {
        visit(path, self);
        for (name, child) in self.children().into_iter().flatten() {
            child.for_each(&path::join(path, name), visit);
        }
    }

    /// Returns the node without the content of a directory.
    pub(crate) fn view(&self, path: &str, now: Duration) -> NodeView {
        NodeView {
            key: path.to_owned(),
            value: (!self.is_directory()).then(|| self.value().to_owned()),
            dir: self.is_directory(),
            expiration: self.expires,
            ttl: ttl(self.expires, now),
            nodes: Vec::new(),
            modified_index: self.modified,
            created_index: self.created,
        }
    }

    /// Returns the node with its children, and with theirs if `is_recursive`.
    pub(crate) fn view_below(&self, path: &str, is_recursive: bool, now: Duration) -> NodeView {
        let shown = self.children().into_iter().flatten().filter(|(name, _)| !is_hidden(name));
        let view = |(name, child): (&String, &Self)| {
            locks::rule::count_steps(1);
            let path = path::join(path, name);
            if is_recursive { child.view_below(&path, true, now) } else { child.view(&path, now) }
        };
        NodeView { nodes: shown.map(view).collect(), ..self.view(path, now) }
    }
}

fn is_hidden(name: &str) -> bool {
    name.starts_with('_')
}

/// Returns the seconds until a time, rounded up; 0 without one.
fn ttl(expires: Option<Duration>, now: Duration) -> i64 {
    let seconds = |span: Duration| i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
    match expires {
        None => 0,
        Some(at) if at > now => {
            let left = at - now;
            seconds(left).saturating_add(i64::from(left.subsec_nanos() > 0))
        }
        Some(at) => -seconds(now - at),
    }
}
