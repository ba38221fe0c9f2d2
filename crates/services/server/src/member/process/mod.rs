//! Support for a process whose only job is to be a member: [`signal`] and [`systemd`]. The binary `etcd` calls them; the life cycle of
//! a member does not.
//!
//! [`Member::start`] and [`Member::run_until_stopped`] combine both with that life cycle, for other binaries of this kind.

pub mod signal;
pub mod systemd;

use super::bootstrap::StartError;
use super::{BoundMember, Member};
use crate::config::Config;
use crate::driver::Failure;
use signal::{Stop, StopSignals};

/// Why a running member ended without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A stage failed.
    #[error(transparent)]
    Stage(#[from] Failure),
}

impl Member {
    /// Starts a member that handles SIGINT and SIGTERM and notifies systemd. Returns when it serves clients, or when there is a
    /// reason to end before that.
    ///
    /// # Errors
    /// The configuration, the data directory and the cluster do not fit together, or a listener cannot be opened; or
    /// [`StartError::Signal`], if a signal asked for a stop before the data directory was open.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let mut signals = StopSignals::listen()?;
        let bound = BoundMember::bind(config).await?;
        let mut member =
            signals.unless_received(bound.start()).await.map_err(StartError::Signal)??;
        if signals.unless_received(member.ready()).await == Ok(true) {
            systemd::member_ready(&mut member);
        }
        member.signals = Some(signals);
        Ok(member)
    }

    /// Runs until a signal asks for a stop, then stops cleanly. Returns `None` if the member stopped because it was removed.
    ///
    /// # Errors
    /// A stage failed: the member can no longer be trusted, and nothing more is committed.
    pub async fn run_until_stopped(mut self) -> Result<Option<Stop>, RunError> {
        let stopped = match self.signals.take() {
            Some(mut signals) => signals.unless_received(self.stopped()).await,
            None => Ok(self.stopped().await),
        };
        let signal = match stopped {
            Ok(stopped) => stopped.map(|()| None)?,
            Err(signal) => {
                signal.log_shutdown();
                Some(signal)
            }
        };
        self.shutdown().await?;
        Ok(signal)
    }
}
