//! Whether this member is out of service, because its database is damaged. The apply stage decides that.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// The error that a quarantined member returns.
pub(crate) const MESSAGE: &str =
    "etcdserver: member is quarantined because its data is corrupt; use another member";

/// The flag that requests check, and that streams wait for.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    is_active: AtomicBool,
    changes: watch::Sender<bool>,
}

impl Quarantine {
    pub(crate) fn is_active(&self) -> bool {
        // Relaxed: the flag guards no memory.
        self.is_active.load(Ordering::Relaxed)
    }

    pub(crate) fn begin(&self) {
        self.is_active.store(true, Ordering::Relaxed);
        self.changes.send_replace(true);
    }

    pub(crate) fn end(&self) {
        // In this order, so that a stream that is admitted is not ended at once.
        self.changes.send_replace(false);
        self.is_active.store(false, Ordering::Relaxed);
    }

    /// Returns a receiver for the changes of [`Quarantine::is_active`].
    pub(crate) fn changes(&self) -> watch::Receiver<bool> {
        self.changes.subscribe()
    }

    /// Returns a future that completes when the member is quarantined.
    pub(crate) fn begun(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        let mut changes = self.changes.subscribe();
        async move {
            if changes.wait_for(|is_active| *is_active).await.is_err() {
                // The member has stopped, and ends its streams itself.
                std::future::pending::<()>().await;
            }
        }
    }
}
