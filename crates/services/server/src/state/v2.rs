//! The v2 store as the services and the expiry task see it.
//!
//! The apply stage changes the store. After each v2 request it calls [`V2State::notify`], which wakes the watchers that have events.

pub(crate) mod record;
pub(crate) mod users;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use locks::{Mutex, MutexGuard};
use machine::SharedV2;
use machine::v2::V2;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, watch};
use v2store::{Event, WatchId};

/// The v2 store of a member that emulates etcd 3.5.
#[derive(Debug)]
pub(crate) struct V2State {
    store: SharedV2,
    changes: watch::Sender<()>,
    /// Wakes the task of each watcher. Never locked together with the store.
    watchers: Mutex<BTreeMap<WatchId, Arc<Notify>>>,
    /// Start of the time that the state machine counts.
    epoch: Instant,
    /// Whether the directories for users and roles are known to exist.
    pub(crate) has_auth_directories: AtomicBool,
}

impl V2State {
    pub(crate) fn new(store: SharedV2, epoch: Instant) -> Self {
        let (changes, watchers) = (watch::channel(()).0, Mutex::default());
        let state =
            Self { store, changes, watchers, epoch, has_auth_directories: AtomicBool::new(false) };
        state.set_clock();
        state
    }

    /// Locks the store. Do not hold the lock while waiting: the apply stage needs it.
    ///
    /// The apply stage may hold it for long, as when it deletes a large directory. So a client thread that has to wait first hands its
    /// other connections to another thread.
    pub(crate) fn lock(&self) -> MutexGuard<'_, V2> {
        if let Some(store) = self.store.try_lock() {
            return store;
        }
        run_long(|| self.store.lock())
    }

    /// Like [`v2store::Store::get`], but lists a directory without the lock.
    pub(crate) fn get(&self, path: &str, is_recursive: bool) -> Result<Event, v2store::Error> {
        let found = self.lock().store.look_up(path)?;
        let list = || found.into_event(is_recursive, now());
        Ok(if is_recursive { run_long(list) } else { list() })
    }

    /// Returns the value of a key. The store's statistics do not count this read.
    pub(crate) fn peek(&self, path: &str) -> Option<String> {
        let mut value = None;
        self.lock().store.for_each(path, |node| {
            if node.key == path && !node.dir {
                value = node.value;
            }
        });
        value
    }

    /// Reports a change, and wakes the watchers for which the store has events. The caller must not have the store locked.
    pub(crate) fn notify(&self) {
        self.changes.send_replace(());
        let ready = self.store.lock().store.take_ready();
        let watchers = self.watchers();
        for notify in ready.iter().filter_map(|id| watchers.get(id)) {
            notify.notify_one();
        }
    }

    /// Returns a receiver that is notified of all changes from now on.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns the signal for a watcher's further events. Take its events once after this call: earlier ones are not signalled.
    pub(crate) fn subscribe(&self, id: WatchId) -> Arc<Notify> {
        Arc::clone(self.watchers().entry(id).or_default())
    }

    /// Removes a watcher and its signal.
    pub(crate) fn end_watch(&self, id: WatchId) {
        self.lock().store.end_watch(id);
        self.watchers().remove(&id);
    }

    fn watchers(&self) -> MutexGuard<'_, BTreeMap<WatchId, Arc<Notify>>> {
        self.watchers.lock()
    }

    /// Returns the time since 1970 at which this member started.
    pub(crate) fn started(&self) -> Duration {
        now().saturating_sub(self.epoch.elapsed())
    }

    /// Sets the clock from which the state machine computes the `ttl` in answers. Repeat this from time to time, since the system's
    /// clock may be adjusted.
    pub(crate) fn set_clock(&self) {
        self.lock().epoch = self.started();
    }
}

/// Returns the v3 key for a v2 path with `--experimental-enable-v2v3=PREFIX`, or the beginning of the keys that are `below` levels deeper.
pub(crate) fn v3_key(prefix: &str, path: &str, below: usize) -> String {
    let depth = path.matches('/').count() + below;
    format!("{prefix}/{depth:03}/k/{path}")
}

/// Returns the time since 1970.
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Runs work that may take long. A client thread first hands its other connections to another thread.
pub(crate) fn run_long<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        Ok(_) | Err(_) => work(),
    }
}
