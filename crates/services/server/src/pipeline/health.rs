//! The health of this member. Probes, metrics, `/retcd/status`, the tasks and the admission of requests all read it here.
//!
//! Each field names its writer. Only a finding about the database is elsewhere: the backend keeps it on disk with the file.
//! Other members get the health as [`automation::MemberStatus`], and judge it with [`automation::fitness`].

use locks::atomic::Published;
use stages::SpaceStatus;
use stages::stall::Stage;
use tokio::sync::watch;

use super::leaving::Leaving;
use super::standing::SharedStanding;

/// The error that a quarantined member returns.
pub(crate) const QUARANTINED: &str =
    "etcdserver: member is quarantined because its data is corrupt; use another member";

const OUT_OF_SPACE: &str = "member is out of disk space, or is catching up after that";

#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The member is out of service, because its database is damaged. From the apply stage.
    pub(crate) quarantined: Flag,
    /// The database has failed a check. From `tasks::scrub` and `tasks::repair`.
    pub(crate) damaged_database: Flag,
    /// The WAL has failed its last check. From `tasks::scrub`.
    pub(crate) damaged_wal: Flag,
    /// The last comparison found a voter with another hash. From `tasks::scrub`; a repair clears it.
    pub(crate) mismatch: Flag,
    /// The stage that is stalled. From `tasks::stall`.
    pub(crate) stall: watch::Sender<Option<Stage>>,
    /// Whether the member is in touch with its cluster, or stuck. From the node loop.
    pub(crate) standing: SharedStanding,
    /// The member has caught up, so its quota applies. From the apply stage.
    pub(crate) enforces_quota: Flag,
    /// The state of disk space. From the apply stage.
    pub(crate) space: watch::Sender<SpaceStatus>,
    /// The member has closed its raft connections, because its volume is full. From `tasks::space`.
    pub(crate) withdrawn: Flag,
    /// The client ports are closed: while it is withdrawn, and then until it has caught up. From `tasks::space`.
    pub(crate) refuses_clients: Flag,
    /// Number of unfinished requests for a defragmentation. From `ops::maintenance`.
    pub(crate) defragmentations: watch::Sender<usize>,
    /// Number of those during which the health service reports `NOT_SERVING`.
    pub(crate) not_serving: watch::Sender<usize>,
    /// The member's pod was deleted. From the `preStop` hook.
    pub(crate) leaving: Leaving,
    /// A graceful stop has begun. From `Member::shutdown`.
    pub(crate) stopping: Flag,
}

/// The health that a route needs. The routers ask for it, not the handlers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Needs {
    Nothing,
    /// The member keeps up with the cluster. Client routes need not ask, because their ports are closed otherwise.
    CurrentData,
    /// The member's data can be trusted, including its users and roles.
    IntactData,
}

impl Health {
    /// Returns the error for a request that the member must not serve now.
    pub(crate) fn refusal(&self, needs: Needs) -> Option<&'static str> {
        match needs {
            Needs::Nothing => None,
            Needs::CurrentData => self.refuses_clients.is_set().then_some(OUT_OF_SPACE),
            Needs::IntactData => self.quarantined.is_set().then_some(QUARANTINED),
        }
    }

    pub(crate) fn stalled(&self) -> Option<Stage> {
        *self.stall.borrow()
    }

    /// Returns the label of each check of scrubbing, and whether it has found damage.
    pub(crate) fn damage(&self) -> [(&'static str, bool); 4] {
        let database = self.damaged_database.is_set();
        let (hash, wal) = (self.mismatch.is_set(), self.damaged_wal.is_set());
        [("database", database), ("digest", database), ("hash", hash), ("wal", wal)]
    }
}

/// A condition that requests read without a lock, and that tasks and streams can wait for.
#[derive(Debug, Default)]
pub(crate) struct Flag {
    is_set: Published,
    changes: watch::Sender<bool>,
}

impl Flag {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.get() != 0
    }

    /// Returns whether the value has changed.
    pub(crate) fn set(&self, value: bool) -> bool {
        // Both under the channel's lock, so that a stream that is admitted is not ended at once.
        self.changes.send_if_modified(|current| {
            self.is_set.set(value.into());
            std::mem::replace(current, value) != value
        })
    }

    pub(crate) fn changes(&self) -> watch::Receiver<bool> {
        self.changes.subscribe()
    }

    /// Returns a future that completes when the flag has this value.
    pub(crate) fn wait_for(&self, value: bool) -> impl Future<Output = ()> + Send + Sync + use<> {
        let mut changes = self.changes();
        async move {
            if changes.wait_for(|current| *current == value).await.is_err() {
                // The member has stopped, and ends its streams itself.
                std::future::pending::<()>().await;
            }
        }
    }
}
