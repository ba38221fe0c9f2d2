//! The life cycle of a member. The binary `etcd` and the library `retcd` take the same steps:
//!
//! ```text
//!  BoundMember::bind ──► BoundMember::start ──► Member::ready ──► Member::stopped ──► Member::shutdown
//!  TLS, sockets          data directory,        publishes itself,  waits for a         or Member::abort
//!                        threads, peer ports    serves clients     failure or removal
//! ```
//!
//! [`start`], [`serve`] and [`stop`] have these steps. Each future but the last can be dropped, which is how a caller reacts to a
//! signal. Nothing on this path changes the process, so several members can share one; [`process`] has the signals and systemd.

pub(crate) mod ask_peers;
pub(crate) mod auto_join;
pub(crate) mod bootstrap;
pub(crate) mod earlier_cluster;
#[cfg(test)]
pub(crate) mod faulty;
pub(crate) mod first_election;
mod initial_version;
pub(crate) mod joining;
mod old_peers;
mod origin;
mod probes;
mod process;
pub(crate) mod publish;
mod rivals;
mod serve;
mod stages;
mod start;
mod start_files;
mod stop;
#[cfg(test)]
mod tests;
pub(crate) mod tls_setup;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod unconnected;
mod waiting;
mod wal_damage;

use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::driver::Failure;
use crate::driver::watching::Watching;
use crate::observe::audit::{Record, Verdict};
use crate::state::Server;
use crate::tasks::backup::BackupTask;
use crate::version::Version;
pub use process::{RunError, signal, systemd};
use serve::ClientListeners;
pub use start::BoundMember;
use stop::Stopping;

/// A running member. Dropping it tells its threads to end, and does not wait for them.
#[derive(Debug)]
pub struct Member {
    server: Arc<Server>,
    watching: Arc<Watching>,
    /// Threads of the stages.
    stages: Vec<JoinHandle<()>>,
    /// Closed when all stages have ended.
    failures: mpsc::UnboundedReceiver<Failure>,
    /// A failure that [`Member::ready`] has seen, and that is not reported yet.
    failure: Option<Failure>,
    tasks: JoinSet<()>,
    backups: Option<BackupTask>,
    stopping: Stopping,
    listeners: JoinSet<()>,
    /// Client listeners that wait for the member to be ready.
    client_listeners: Option<ClientListeners>,
    /// Sends the spans of calls to the trace collector.
    exporter: Option<otlp::Exporter>,
    record_lock: auto_join::RecordLock,
    /// Set only by [`Member::start`].
    signals: Option<signal::StopSignals>,
}

impl Member {
    /// The etcd version that the member emulates.
    #[must_use]
    pub fn version(&self) -> Version {
        self.server.local.version
    }
}

/// Reloads the configuration of a running member. It does not keep the member alive.
#[derive(Debug, Clone)]
pub struct ReloadHandle(std::sync::Weak<Server>);

impl Member {
    /// Returns a handle that works while the caller waits for [`Member::stopped`].
    #[must_use]
    pub fn reload_handle(&self) -> ReloadHandle {
        ReloadHandle(Arc::downgrade(&self.server))
    }
}

impl ReloadHandle {
    /// Reads `--runtime-config-file` again. The result goes to the log and the audit log.
    pub async fn reload(&self) {
        let Some(server) = self.0.upgrade() else { return };
        if server.config.reloader.is_none() {
            return tracing::warn!(
                "nothing was reloaded, because there is no --runtime-config-file. TLS files reload by themselves; other settings need a restart"
            );
        }
        let requester = crate::ops::reload::Requester { via: "SIGHUP", ..Default::default() };
        let error = crate::ops::reload::reload(&server, requester).await.err();
        if server.audit.is_on() {
            let verdict = if error.is_none() { Verdict::Ok } else { Verdict::Failed };
            server
                .audit
                .write(&Record { error: error.as_deref(), ..Record::new("SIGHUP", verdict) });
        }
    }
}
