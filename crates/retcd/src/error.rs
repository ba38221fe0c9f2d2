//! The errors of an embedded member.

use std::sync::Arc;

use server::Failure;

/// Why a member did not start, or why it stopped.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is invalid, or the settings contradict each other.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The member did not start, for example because its port is in use or its data directory is damaged.
    #[error(transparent)]
    Start(Arc<dyn std::error::Error + Send + Sync>),
    /// The member stopped after a disk error or a panic. A new member can start from its data directory, as after a crash.
    #[error(transparent)]
    Failed(Arc<dyn std::error::Error + Send + Sync>),
    /// The member was removed from its cluster. Its data directory cannot be used again.
    #[error("the member was removed from the cluster")]
    Removed,
}

impl Error {
    /// Returns the stage and the cause of [`Error::Failed`].
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        if let Self::Failed(failure) = self { failure.downcast_ref() } else { None }
    }

    /// Returns the error of the operating system behind this one, such as `AddrInUse` or `StorageFull`, if the cause has kept it.
    #[must_use]
    pub fn io_error(&self) -> Option<&std::io::Error> {
        let first: &(dyn std::error::Error + 'static) = match self {
            Self::Start(error) => &**error,
            Self::Failed(_) => &*self.failure()?.cause,
            Self::Config(_) | Self::Removed => return None,
        };
        std::iter::successors(Some(first), |error| error.source())
            .find_map(|error| error.downcast_ref())
    }

    pub(crate) fn start(error: server::StartError) -> Self {
        Self::Start(Arc::new(error))
    }

    /// The operating system refused the operation `what` during the start.
    pub(crate) fn system(what: &'static str, source: std::io::Error) -> Self {
        Self::start(server::StartError::System { what, source })
    }

    pub(crate) fn failed(failure: Failure) -> Self {
        Self::Failed(Arc::new(failure))
    }

    /// The supervisor ended without a result, which only a panic can cause.
    pub(crate) fn supervisor_panicked() -> Self {
        Self::failed(Failure { stage: "supervisor", cause: "panicked".into() })
    }
}
