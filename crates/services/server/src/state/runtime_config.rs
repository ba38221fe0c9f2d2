//! The configuration in force. Read the fields that a reload can change ([`Config::with_reloaded`]) from here, and all others from
//! `Server::config`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use locks::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::config::Config;

/// The configuration in force.
#[derive(Debug)]
pub(crate) struct RuntimeConfig {
    config: watch::Sender<Arc<Config>>,
    /// A copy for every write, which takes no lock. It guards no other memory.
    quota_flag: AtomicI64,
    /// Why the last reload failed.
    error: Mutex<Option<String>>,
    /// Held during a reload.
    pub(crate) reloading: Arc<tokio::sync::Mutex<()>>,
}

impl RuntimeConfig {
    pub(crate) fn new(config: &Arc<Config>) -> Self {
        Self {
            config: watch::Sender::new(Arc::clone(config)),
            quota_flag: AtomicI64::new(config.quota_backend_bytes),
            error: Mutex::default(),
            reloading: Arc::default(),
        }
    }

    pub(crate) fn get(&self) -> Arc<Config> {
        Arc::clone(&self.config.borrow())
    }

    pub(crate) fn quota(&self) -> machine::Quota {
        machine::Quota::from_flag(self.quota_flag.load(Ordering::Relaxed))
    }

    pub(crate) fn set(&self, config: Config) {
        self.quota_flag.store(config.quota_backend_bytes, Ordering::Relaxed);
        self.config.send_replace(Arc::new(config));
    }

    /// Waits until the configuration in force passes this test.
    pub(crate) async fn wait_for(&self, test: impl Fn(&Config) -> bool) {
        // The sender is in `self`, so this cannot fail.
        drop(self.config.subscribe().wait_for(|config| test(config)).await);
    }

    pub(crate) fn error(&self) -> MutexGuard<'_, Option<String>> {
        self.error.lock()
    }
}
