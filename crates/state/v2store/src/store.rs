//! The store and its requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::stats::Kind;
use crate::tree::{Content, Node};
use crate::watchers::{History, Hub};
use crate::{
    AUTH, Action, CLUSTER, Code, DEPTH_MAX, Error, Event, KEYS, NodeView, Stats, Taken, WatchId,
    WatchRange, path,
};

/// Expiry times before the year 2000 mean "never" for new nodes, as in etcd.
const EXPIRY_MIN: Duration = Duration::from_secs(946_684_800);

/// When a node expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The time; `None` for never.
    pub at: Option<Duration>,
    /// Only the time changes: the node keeps its value, and watchers are not notified.
    pub is_refresh: bool,
}

/// The condition of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition<'a> {
    /// The value that the node must have; any if empty.
    pub value: &'a str,
    /// The index of its last change; any if 0.
    pub index: u64,
}

impl Condition<'_> {
    /// Compares a key's value and the index of its last change. Returns the cause of the error if they are others.
    #[must_use]
    pub fn difference(&self, value: &str, index: u64) -> Option<String> {
        let values = format!("[{} != {value}]", self.value);
        let indexes = format!("[{} != {index}]", self.index);
        let has_value = self.value.is_empty() || self.value == value;
        let has_index = self.index == 0 || self.index == index;
        match (has_value, has_index) {
            (true, true) => None,
            (false, true) => Some(values),
            (true, false) => Some(indexes),
            (false, false) => Some(format!("{values} {indexes}")),
        }
    }
}

/// A node as it was when [`Store::look_up`] found it.
#[derive(Debug)]
pub struct Found {
    path: String,
    node: Node,
    store_index: u64,
}

impl Found {
    /// Returns the result of [`Store::get`].
    #[must_use]
    pub fn into_event(self, is_recursive: bool, now: Duration) -> Event {
        Event {
            action: Action::Get,
            node: Some(self.node.view_below(&self.path, is_recursive, now)),
            prev_node: None,
            refresh: false,
            store_index: self.store_index,
        }
    }
}

/// The store. See the [crate's documentation](crate).
#[derive(Debug)]
pub struct Store {
    pub(crate) root: Node,
    /// Index of the last change.
    pub(crate) index: u64,
    pub(crate) stats: Stats,
    pub(crate) hub: Hub,
    /// The nodes that expire.
    expiries: BTreeSet<(Duration, String)>,
}

impl Default for Store {
    /// Creates the store of a new member.
    fn default() -> Self {
        let mut root = Node::directory(0);
        root.content = Content::Children(Arc::new(BTreeMap::from(
            [CLUSTER, KEYS].map(|path| (path::split(path).1.to_owned(), Node::directory(0))),
        )));
        Self::of(root, History::default(), 0, Stats::default())
    }
}

impl Store {
    pub(crate) fn of(root: Node, history: History, index: u64, stats: Stats) -> Self {
        let mut expiries = BTreeSet::new();
        root.for_each("/", &mut |path, node| {
            expiries.extend(node.expires.map(|at| (at, path.to_owned())));
        });
        Self { root, index, stats, hub: Hub::of(history), expiries }
    }

    /// Returns the index of the last change.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats { watchers: self.hub.count(), ..self.stats.clone() }
    }

    /// Whether there are keys, directories, users or roles of clients. The empty directories for users and roles do not count. The cost
    /// does not depend on the number of keys.
    #[must_use]
    pub fn has_client_data(&self) -> bool {
        let has_children = |node: &Node| node.children().is_some_and(|nodes| !nodes.is_empty());
        let auth = self.find(AUTH).ok().and_then(Node::children);
        self.find(KEYS).is_ok_and(has_children)
            || auth.is_some_and(|directories| directories.values().any(has_children))
    }

    /// Whether the history has a change of a key, a user or a role. [`Store::skip_indexes`] empties the history.
    #[must_use]
    pub fn has_client_events(&self) -> bool {
        let mut nodes = self.hub.history.events.iter().filter_map(|event| event.node.as_ref());
        nodes.any(|node| !path::is_at_or_below(&node.key, CLUSTER))
    }

    /// Raises the index and forgets the history. After the next change, a watch from an earlier index fails.
    pub fn skip_indexes(&mut self, count: u64) {
        self.index = self.index.saturating_add(count);
        self.hub.history = History::default();
    }

    /// Whether there are nodes that expire.
    #[must_use]
    pub fn has_expiries(&self) -> bool {
        !self.expiries.is_empty()
    }

    /// Calls `visit` for the node at this path and all nodes below it, hidden ones too, directories before their content. For tools
    /// that convert a store; the views have no children and no TTL in seconds.
    pub fn for_each(&self, path: &str, mut visit: impl FnMut(NodeView)) {
        let path = path::clean(path);
        if let Ok(node) = self.find(&path) {
            node.for_each(&path, &mut |path, node| {
                visit(NodeView { ttl: 0, ..node.view(path, Duration::ZERO) });
            });
        }
    }

    /// Reads a node, and if it is a directory, its children. With `is_recursive`, also all nodes below them.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn get(&mut self, path: &str, is_recursive: bool, now: Duration) -> Result<Event, Error> {
        Ok(self.look_up(path)?.into_event(is_recursive, now))
    }

    /// Does the part of [`Store::get`] that needs the store. Its cost does not depend on the size of a directory.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn look_up(&mut self, path: &str) -> Result<Found, Error> {
        let path = path::clean(path);
        let node = self.find(&path).cloned();
        self.stats.count(Kind::Get, &node);
        Ok(Found { path, node: node?, store_index: self.index })
    }

    /// Creates a node, and the directories above it if they are missing. With `is_in_order`, the path is that of a directory, and the
    /// node is named by its index there.
    ///
    /// # Errors
    /// If the node exists, or a part of its path is a key.
    pub fn create(
        &mut self,
        path: &str,
        value: Option<&str>,
        is_in_order: bool,
        expiry: Expiry,
        now: Duration,
    ) -> Result<Arc<Event>, Error> {
        let created = if is_in_order {
            let path = format!("{path}/{:020}", self.index + 1);
            self.put(&path, value, Action::Create, expiry.at, now)
        } else {
            self.put(path, value, Action::Create, expiry.at, now)
        };
        self.stats.count(Kind::Create, &created);
        Ok(self.publish(created?, false))
    }

    /// Creates a node or replaces a key. `value` is `None` for a directory.
    ///
    /// # Errors
    /// If the node is a directory, or a part of its path is a key; with a refresh, also if it does not exist.
    pub fn set(
        &mut self,
        path: &str,
        value: Option<&str>,
        expiry: Expiry,
        now: Duration,
    ) -> Result<Arc<Event>, Error> {
        let set = self.set_uncounted(path, value, expiry, now);
        self.stats.count(Kind::Set, &set);
        Ok(self.publish(set?, expiry.is_refresh))
    }

    fn set_uncounted(
        &mut self,
        path: &str,
        value: Option<&str>,
        expiry: Expiry,
        now: Duration,
    ) -> Result<Event, Error> {
        let kept = match self.find(&path::clean(path)) {
            Ok(node) => Some(node.value().to_owned()),
            Err(error) if error.code == Code::KeyNotFound && !expiry.is_refresh => None,
            Err(error) => return Err(error),
        };
        let value = match (&kept, value) {
            (Some(kept), Some(_)) if expiry.is_refresh => Some(kept.as_str()),
            (_, value) => value,
        };
        self.put(path, value, Action::Set, expiry.at, now)
    }

    /// Changes the value and the expiry of a key.
    ///
    /// # Errors
    /// If it does not exist or is a directory. Even the expiry of a directory cannot be changed: etcd 3.5 refuses that too.
    pub fn update(
        &mut self,
        path: &str,
        value: &str,
        expiry: Expiry,
        now: Duration,
    ) -> Result<Arc<Event>, Error> {
        let path = path::clean(path);
        let checked = self.check_writable(&path).and_then(|()| {
            let node = self.find(&path)?;
            if !node.is_directory() {
                Ok(())
            } else if value.is_empty() {
                let cause = format!("nodePath {path} : {} ()", Code::NotFile.message());
                Err(Error::new(Code::RaftInternal, cause, 0))
            } else {
                Err(self.error(Code::NotFile, &path))
            }
        });
        self.stats.count(Kind::Update, &checked);
        checked?;
        self.write(&path, value, Action::Update, expiry, now)
    }

    /// Changes the value and the expiry of a key if it meets the condition.
    ///
    /// # Errors
    /// If it does not, does not exist, or is a directory.
    pub fn compare_and_swap(
        &mut self,
        path: &str,
        condition: Condition<'_>,
        value: &str,
        expiry: Expiry,
        now: Duration,
    ) -> Result<Arc<Event>, Error> {
        let path = path::clean(path);
        let checked = self.check_writable(&path).and_then(|()| self.compare(&path, condition));
        self.stats.count(Kind::CompareAndSwap, &checked);
        checked?;
        self.write(&path, value, Action::CompareAndSwap, expiry, now)
    }

    /// Deletes a node: a directory only with `is_directory`, and one with children only with `is_recursive`.
    ///
    /// # Errors
    /// If it does not exist, or must not be deleted in this way.
    pub fn delete(
        &mut self,
        path: &str,
        is_directory: bool,
        is_recursive: bool,
        now: Duration,
    ) -> Result<Arc<Event>, Error> {
        let path = path::clean(path);
        let checked = self.check_writable(&path).and_then(|()| {
            let children = self.find(&path)?.children();
            match children {
                Some(_) if !is_directory && !is_recursive => Err(self.error(Code::NotFile, &path)),
                Some(children) if !children.is_empty() && !is_recursive => {
                    Err(self.error(Code::DirectoryNotEmpty, &path))
                }
                Some(_) | None => Ok(()),
            }
        });
        self.stats.count(Kind::Delete, &checked);
        checked?;
        self.remove(&path, Action::Delete, now)
    }

    /// Deletes a key if it meets the condition.
    ///
    /// # Errors
    /// If it does not, does not exist, or is a directory.
    pub fn compare_and_delete(
        &mut self,
        path: &str,
        condition: Condition<'_>,
        now: Duration,
    ) -> Result<Arc<Event>, Error> {
        let path = path::clean(path);
        let checked = self.compare(&path, condition);
        self.stats.count(Kind::CompareAndDelete, &checked);
        checked?;
        self.remove(&path, Action::CompareAndDelete, now)
    }

    /// Deletes all nodes that expire up to this time.
    pub fn expire(&mut self, until: Duration, now: Duration) {
        while let Some((at, path)) = self.expiries.first().cloned()
            && at <= until
        {
            self.stats.expire_count += 1;
            if self.remove(&path, Action::Expire, now).is_err() {
                // A node in the set always exists. Should one not, it must not keep the others from expiring.
                self.expiries.remove(&(at, path));
            }
        }
    }

    /// Adds a watcher. Returns it with the index of the store.
    ///
    /// Call [`Store::take_events`] now and whenever [`Store::take_ready`] names the watcher, and [`Store::end_watch`] when the client is gone.
    ///
    /// # Errors
    /// [`Code::EventIndexCleared`] if the watch should begin before the events in the history.
    pub fn watch(&mut self, path: &str, range: WatchRange) -> Result<(WatchId, u64), Error> {
        let since = if range.since == 0 { self.index + 1 } else { range.since };
        let id = self.hub.watch(path::clean(path), WatchRange { since, ..range }, self.index)?;
        Ok((id, self.index))
    }

    /// Returns the watchers that got an event or were ended since the last call. Call this after each change of the store.
    pub fn take_ready(&mut self) -> BTreeSet<WatchId> {
        self.hub.take_ready()
    }

    /// Takes the events that wait for a watcher.
    pub fn take_events(&mut self, id: WatchId) -> Taken {
        self.hub.take(id)
    }

    /// Removes a watcher.
    pub fn end_watch(&mut self, id: WatchId) {
        self.hub.end(id);
    }

    /// Replaces the content by that of another store. The watchers stay, and wait for its next events. Returns the old content.
    #[must_use = "drop the old content after releasing the store's lock"]
    pub fn replace(&mut self, mut new: Self) -> Self {
        new.hub.take_watchers(&mut self.hub);
        std::mem::replace(self, new)
    }

    fn error(&self, code: Code, cause: &str) -> Error {
        Error::new(code, cause, self.index)
    }

    fn check_writable(&self, path: &str) -> Result<(), Error> {
        if matches!(path, "/" | CLUSTER | KEYS) {
            return Err(self.error(Code::ReadOnly, "/"));
        }
        Ok(())
    }

    fn find(&self, path: &str) -> Result<&Node, Error> {
        let mut node = &self.root;
        let mut above = "/".to_owned();
        for name in path::parts(path) {
            let Some(children) = node.children() else {
                return Err(self.error(Code::NotDirectory, &above));
            };
            above = path::join(&above, name);
            node = children
                .get(name)
                .ok_or_else(|| Error::new(Code::KeyNotFound, &*above, self.index))?;
        }
        Ok(node)
    }

    fn compare(&self, path: &str, condition: Condition<'_>) -> Result<(), Error> {
        let node = self.find(path)?;
        if node.is_directory() {
            return Err(self.error(Code::NotFile, path));
        }
        match condition.difference(node.value(), node.modified) {
            None => Ok(()),
            Some(difference) => Err(self.error(Code::CompareFailed, &difference)),
        }
    }

    /// Creates a node. [`Action::Set`] may replace a key.
    fn put(
        &mut self,
        path: &str,
        value: Option<&str>,
        action: Action,
        expires: Option<Duration>,
        now: Duration,
    ) -> Result<Event, Error> {
        let path = path::clean(path);
        self.check_writable(&path)?;
        if path::parts(&path).count() > DEPTH_MAX {
            let cause = format!("the path has more than {DEPTH_MAX} parts");
            return Err(self.error(Code::InvalidField, &cause));
        }
        let (index, next) = (self.index, self.index + 1);
        let (above, name) = path::split(&path);
        let mut children = self.root.children_mut();
        let mut walked = "/".to_owned();
        for part in path::parts(above) {
            walked = path::join(&walked, part);
            let node = children.map(|children| {
                children.entry(part.to_owned()).or_insert_with(|| Node::directory(next))
            });
            children = node.and_then(Node::children_mut);
            if children.is_none() {
                // etcd counts this refusal here, too.
                self.stats.sets_fail += 1;
                return Err(Error::new(Code::NotDirectory, walked, index));
            }
        }
        let Some(children) = children else {
            return Err(Error::new(Code::NotDirectory, walked, index));
        };
        let previous = match children.get(name) {
            None => None,
            Some(_) if action != Action::Set => {
                return Err(Error::new(Code::KeyExists, path, index));
            }
            Some(node) if node.is_directory() => {
                return Err(Error::new(Code::NotFile, path, index));
            }
            Some(node) => Some(node.view(&path, now)),
        };
        let mut node = Node::directory(next);
        node.expires = expires.filter(|at| *at >= EXPIRY_MIN);
        if let Some(value) = value {
            node.content = Content::Value(value.to_owned());
        }
        let view = node.view(&path, now);
        let expires = node.expires;
        children.insert(name.to_owned(), node);
        self.change_expiry(&path, previous.as_ref().and_then(|node| node.expiration), expires);
        self.index = next;
        Ok(Event {
            action,
            node: Some(view),
            prev_node: previous,
            refresh: false,
            store_index: next,
        })
    }

    /// Changes an existing key. The caller has checked that it is one.
    fn write(
        &mut self,
        path: &str,
        value: &str,
        action: Action,
        expiry: Expiry,
        now: Duration,
    ) -> Result<Arc<Event>, Error> {
        let (index, next) = (self.index, self.index + 1);
        let missing = || Error::new(Code::KeyNotFound, path, index);
        let node = find_mut(&mut self.root, path).ok_or_else(missing)?;
        let previous = node.view(path, now);
        if !expiry.is_refresh {
            node.content = Content::Value(value.to_owned());
        }
        node.modified = next;
        node.expires = expiry.at;
        let view = node.view(path, now);
        self.change_expiry(path, previous.expiration, expiry.at);
        self.index = next;
        let event = Event {
            action,
            node: Some(view),
            prev_node: Some(previous),
            refresh: false,
            store_index: next,
        };
        Ok(self.publish(event, expiry.is_refresh))
    }

    /// Removes a node with everything below it.
    fn remove(&mut self, path: &str, action: Action, now: Duration) -> Result<Arc<Event>, Error> {
        let (index, next) = (self.index, self.index + 1);
        let (above, name) = path::split(path);
        let siblings = find_mut(&mut self.root, above).and_then(Node::children_mut);
        let removed = siblings.and_then(|siblings| siblings.remove(name));
        let removed = removed.ok_or_else(|| Error::new(Code::KeyNotFound, path, index))?;
        let event = Arc::new(Event {
            action,
            node: Some(NodeView {
                key: path.to_owned(),
                dir: removed.is_directory(),
                modified_index: next,
                created_index: removed.created,
                ..NodeView::default()
            }),
            prev_node: Some(removed.view(path, now)),
            refresh: false,
            store_index: next,
        });
        removed.for_each(path, &mut |path, node| {
            if let Some(at) = node.expires {
                self.expiries.remove(&(at, path.to_owned()));
            }
            self.hub.notify_path(&event, path, true);
        });
        self.index = next;
        self.hub.notify(&event);
        Ok(event)
    }

    fn change_expiry(&mut self, path: &str, old: Option<Duration>, new: Option<Duration>) {
        if let Some(at) = old {
            self.expiries.remove(&(at, path.to_owned()));
        }
        self.expiries.extend(new.map(|at| (at, path.to_owned())));
    }

    fn publish(&mut self, event: Event, is_refresh: bool) -> Arc<Event> {
        let event = Arc::new(Event { refresh: is_refresh, ..event });
        if is_refresh {
            self.hub.record(&event);
        } else {
            self.hub.notify(&event);
        }
        event
    }
}

fn find_mut<'t>(root: &'t mut Node, path: &str) -> Option<&'t mut Node> {
    let mut node = root;
    for name in path::parts(path) {
        node = node.children_mut()?.get_mut(name)?;
    }
    Some(node)
}

#[cfg(test)]
mod tests;
