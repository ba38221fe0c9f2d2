//! The history of events, and the watchers who wait for new ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::path;
use crate::{Action, Code, Error, Event};

/// Events that the history keeps, as in etcd. The number of slots in its JSON.
pub(crate) const HISTORY_MAX: usize = 1000;
/// Events that wait for a watcher, as in etcd.
const QUEUE_MAX: usize = 100;

/// The events that a watcher asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchRange {
    /// Also those below the path.
    pub is_recursive: bool,
    /// All of them, not only the first.
    pub is_stream: bool,
    /// The first index; 0 for the next one.
    pub since: u64,
}

/// A watcher of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchId(u64);

/// The events taken from a watcher's queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// The events, in order.
    pub events: Vec<Arc<Event>>,
    /// No more will follow: the watcher was too slow, or the store does not know it.
    pub is_over: bool,
}

/// The last events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// At most [`HISTORY_MAX`], with indexes without gaps.
    pub(crate) events: VecDeque<Arc<Event>>,
}

impl History {
    fn add(&mut self, event: &Arc<Event>) {
        if self.events.len() == HISTORY_MAX {
            self.events.pop_front();
        }
        self.events.push_back(Arc::clone(event));
    }

    pub(crate) fn start(&self) -> u64 {
        self.events.front().map_or(0, |event| event.index())
    }

    pub(crate) fn last(&self) -> u64 {
        self.events.back().map_or(0, |event| event.index())
    }

    /// Returns the first event for a watcher from this index on.
    fn find(&self, path: &str, range: WatchRange) -> Result<Option<&Arc<Event>>, String> {
        let (start, since) = (self.start(), range.since);
        if since < start {
            return Err(format!("the requested history has been cleared [{start}/{since}]"));
        }
        let recent = self.events.iter().filter(|event| event.index() >= since && !event.refresh);
        Ok(recent.into_iter().find(|event| {
            let key = event.node.as_ref().map_or("", |node| &node.key);
            let removed = event
                .prev_node
                .as_ref()
                .filter(|node| node.dir && matches!(event.action, Action::Delete | Action::Expire));
            key == path
                || range.is_recursive && path::is_at_or_below(key, path)
                // Like etcd, this also finds `/ab` after a deletion of `/a`.
                || removed.is_some_and(|removed| path.starts_with(&removed.key))
        }))
    }
}

#[derive(Debug)]
struct Watcher {
    path: String,
    range: WatchRange,
    events: VecDeque<Arc<Event>>,
    is_over: bool,
}

/// History and watchers.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    pub(crate) history: History,
    watchers: BTreeMap<WatchId, Watcher>,
    /// The watchers that wait for events, by their path, and by whether they are recursive.
    waiting: BTreeMap<String, BTreeSet<(bool, WatchId)>>,
    /// The watchers that were notified since their events were last taken.
    ready: BTreeSet<WatchId>,
    last_id: u64,
}

impl Hub {
    pub(crate) fn of(history: History) -> Self {
        Self { history, ..Self::default() }
    }

    /// Adds a watcher. If the history has an event for it, it gets that one and no more, even if it is a stream, as in etcd.
    pub(crate) fn watch(
        &mut self,
        path: String,
        range: WatchRange,
        store_index: u64,
    ) -> Result<WatchId, Error> {
        let found = self.history.find(&path, range);
        let found =
            found.map_err(|cause| Error::new(Code::EventIndexCleared, cause, store_index))?;
        let events: VecDeque<_> = found.cloned().into_iter().collect();
        self.last_id += 1;
        let id = WatchId(self.last_id);
        if events.is_empty() {
            self.waiting.entry(path.clone()).or_default().insert((range.is_recursive, id));
        }
        self.watchers.insert(id, Watcher { path, range, events, is_over: false });
        Ok(id)
    }

    pub(crate) fn take_ready(&mut self) -> BTreeSet<WatchId> {
        std::mem::take(&mut self.ready)
    }

    pub(crate) fn take(&mut self, id: WatchId) -> Taken {
        self.ready.remove(&id);
        match self.watchers.get_mut(&id) {
            Some(watcher) => {
                Taken { events: watcher.events.drain(..).collect(), is_over: watcher.is_over }
            }
            None => Taken { events: Vec::new(), is_over: true },
        }
    }

    pub(crate) fn end(&mut self, id: WatchId) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.ready.remove(&id);
            self.stop_waiting(&watcher.path, (watcher.range.is_recursive, id));
        }
    }

    /// Returns the number of watchers that wait for events.
    pub(crate) fn count(&self) -> u64 {
        self.waiting.values().map(|ids| ids.len() as u64).sum()
    }

    /// Takes over the watchers of a store that is replaced.
    pub(crate) fn take_watchers(&mut self, other: &mut Self) {
        self.watchers = std::mem::take(&mut other.watchers);
        self.waiting = std::mem::take(&mut other.waiting);
        self.ready = std::mem::take(&mut other.ready);
        self.last_id = other.last_id;
    }

    fn stop_waiting(&mut self, path: &str, entry: (bool, WatchId)) {
        if let Some(ids) = self.waiting.get_mut(path) {
            ids.remove(&entry);
            if ids.is_empty() {
                self.waiting.remove(path);
            }
        }
    }

    /// Adds an event to the history, for no watcher.
    pub(crate) fn record(&mut self, event: &Arc<Event>) {
        self.history.add(event);
    }

    /// Adds an event to the history, and notifies the watchers of its path and of all directories above.
    pub(crate) fn notify(&mut self, event: &Arc<Event>) {
        self.history.add(event);
        if self.waiting.is_empty() {
            return;
        }
        let key = event.node.as_ref().map_or("", |node| &node.key).to_owned();
        self.notify_path(event, "/", false);
        let ends = key.match_indices('/').map(|(at, _)| at).skip(1).chain([key.len()]);
        for end in ends.filter(|end| *end > 1) {
            self.notify_path(event, key.get(..end).unwrap_or(&key), false);
        }
    }

    /// Notifies the watchers of one path. Also called for each node that a deletion removes, so streams that watch such a path get
    /// the event of its own deletion twice, as in etcd.
    pub(crate) fn notify_path(&mut self, event: &Arc<Event>, path: &str, is_removed: bool) {
        let Some(ids) = self.waiting.get(path) else { return };
        let key = event.node.as_ref().map_or("", |node| &node.key);
        let is_own = key == path;
        if !is_own && is_hidden(path, key) {
            return;
        }
        // A change below the path only concerns the recursive watchers, which sort last.
        let is_below = !(is_own || is_removed);
        let concerned: Vec<_> = ids.range((is_below, WatchId(0))..).map(|(_, id)| *id).collect();
        for id in concerned {
            let Some(watcher) = self.watchers.get_mut(&id) else { continue };
            let WatchRange { is_recursive, is_stream, since } = watcher.range;
            if event.index() < since {
                continue;
            }
            self.ready.insert(id);
            if watcher.events.len() < QUEUE_MAX {
                watcher.events.push_back(Arc::clone(event));
            } else {
                watcher.is_over = true;
            }
            if !is_stream || watcher.is_over {
                self.stop_waiting(path, (is_recursive, id));
            }
        }
    }
}

/// Whether a node is hidden from watchers of a directory above it.
fn is_hidden(watched: &str, key: &str) -> bool {
    // A watched path that is longer than the key was removed with a directory above it.
    let Some(rest) = key.get(watched.len()..) else { return false };
    rest.starts_with('_') || rest.contains("/_")
}
