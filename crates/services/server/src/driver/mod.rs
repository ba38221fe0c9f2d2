//! The threads of a member. Each stage has a mailbox.
//!
//! ```text
//!  rpc tasks ──► node loop ──► log writer ──► apply ──► callers
//!                  ▲     (one write and one fdatasync a batch)  │
//!                  │                                            ├──► watch
//!                  └──────────────── committer ◄────────────────┘
//!                       (bolt commits, raft snapshots, compaction, defragmentation)
//! ```
//!
//! The crate `stages` contains the logic of each stage. The modules [`node_loop`], [`log_writer`], [`apply`], [`committer`]
//! and [`watching`] run it: they wait for work, pass it to their stage, and deliver the results. [`environment`] gives the
//! stages the time, and writes log lines and metrics about them. [`activity`] shows whether their threads make progress.
//! [`wal_space`] allocates and frees WAL segments, so that the log writer does not wait for that. [`wal_reader`] reads old
//! entries for followers.
//!
//! Node loop, log writer and apply stage share one thread until the member learns of another member
//! ([`stages::node`] explains why). From then on, three [`workers`] share them. Messages to and from other members go through
//! [`crate::pipeline::peers`].
//!
//! A stage that fails or panics reports that through [`Failures`] and ends. Then the member stops, because it can no longer trust
//! its state. The node loop is told too, and ends the other stages. This is also needed while the member is already
//! stopping: otherwise a stage could wait for the failed one forever.
//!
//! A clean stop follows the flow of the data: the node loop completes its work, then the apply stage makes the last commit.
//! The committer and the watch stage end whenever the apply stage ends, for any reason.

pub(crate) mod activity;
pub(crate) mod apply;
pub(crate) mod committer;
pub(crate) mod environment;
pub(crate) mod log_writer;
pub(crate) mod node_loop;
pub(crate) mod response_memory;
pub(crate) mod wal_reader;
pub(crate) mod wal_space;
pub(crate) mod watching;
mod workers;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::JoinHandle;

use tokio::sync::mpsc;

use crate::pipeline::Work;
use crate::pipeline::mailbox::Sender;

/// The failure or panic of a stage, which stops its member.
#[derive(Debug, thiserror::Error)]
#[error("{stage}: {cause}")]
pub struct Failure {
    /// Name of the stage.
    pub stage: &'static str,
    /// The error.
    pub cause: Box<dyn std::error::Error + Send + Sync>,
}

impl Failure {
    pub(crate) fn from_panic(stage: &'static str, panic: &(dyn Any + Send)) -> Self {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Self { stage, cause: format!("panicked: {message}").into() }
    }
}

/// Reports failures of stages to the member and to the node loop. Each stage's thread holds a clone, so the member's receiver is closed
/// when all have ended.
#[derive(Debug, Clone)]
pub(crate) struct Failures {
    member: mpsc::UnboundedSender<Failure>,
    /// The node loop, which ends the other stages.
    node: Sender<Work>,
}

impl Failures {
    pub(crate) fn channel(node: Sender<Work>) -> (Self, mpsc::UnboundedReceiver<Failure>) {
        let (member, receiver) = mpsc::unbounded_channel();
        (Self { member, node }, receiver)
    }

    /// Runs a stage in a thread of its own.
    pub(crate) fn spawn<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        &self,
        stage: &'static str,
        run: impl FnOnce() -> Result<(), E> + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let failures = self.clone();
        std::thread::Builder::new().name(stage.to_owned()).spawn(move || {
            failures.catch(stage, run);
        })
    }

    /// Runs work of a stage. If it fails or panics, reports that and returns `None`.
    fn catch<T, E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        &self,
        stage: &'static str,
        run: impl FnOnce() -> Result<T, E>,
    ) -> Option<T> {
        // A panic may leave shared state inconsistent. That is safe here, because the member stops without committing it.
        let failure = match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Ok(value)) => return Some(value),
            Ok(Err(cause)) => Failure { stage, cause: cause.into() },
            Err(panic) => Failure::from_panic(stage, &*panic),
        };
        // Without a receiver, the member has already ended for another reason.
        let _ = self.member.send(failure);
        self.node.send_all([Work::Abort]);
        None
    }
}
