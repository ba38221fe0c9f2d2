//! The thread that owns a member: its runtime, its temporary directory and the [`server::Member`].
//!
//! ```text
//!  supervisor   bind ──► wait for the cluster ──► start ──► ready ──► run ──► shutdown or abort ──► drop the runtime
//!                 │              ▲                  │         │        ▲                                 │
//!  handle       Bound      all peer URLs         Started    Ready   shutdown, or drop                 Stopped
//! ```
//!
//! The handle can end any of these steps. [`Phase::Stopped`] is published last, when the member's other threads have ended.

use std::num::NonZero;

use server::config::Url;
use server::{BoundMember, Config};
use tempfile::TempDir;
use tokio::sync::{oneshot, watch};

use crate::Error;

/// Most threads that serve clients. A test suite may run a member for each core at the same time.
const WORKER_THREADS_MAX: usize = 4;

/// The progress of a member, as its handle sees it.
#[derive(Debug)]
pub(crate) enum Phase {
    Starting,
    /// The data directory is open, and the member talks to its peers.
    Started,
    /// The member serves clients.
    Ready,
    Stopped(Result<(), Error>),
}

/// The addresses of a member that has bound its ports, and waits to learn those of its peers.
#[derive(Debug)]
pub(crate) struct Bound {
    pub(crate) client_url: Url,
    pub(crate) peer_url: Url,
    pub(crate) advertised_peer_urls: Vec<Url>,
    /// Takes the names and peer URLs of all members that start together.
    pub(crate) cluster: oneshot::Sender<Vec<(String, Vec<Url>)>>,
}

/// The supervisor's ends of the channels to the handle.
#[derive(Debug)]
pub(crate) struct Supervisor {
    pub(crate) phase: watch::Sender<Phase>,
    /// A message asks for a graceful shutdown. If the sender is dropped instead, the member stops at once.
    pub(crate) shutdown: oneshot::Receiver<()>,
}

impl Supervisor {
    /// Runs a member until it has stopped.
    pub(crate) fn run(mut self, mut config: Config, bound: oneshot::Sender<Bound>) {
        let result = temporary_dir(&mut config).and_then(|_deleted_last| {
            // Dropping the runtime ends all remaining tasks, and waits for its threads.
            runtime()?.block_on(self.supervise(config, bound))
        });
        self.phase.send_replace(Phase::Stopped(result));
    }

    async fn supervise(
        &mut self,
        config: Config,
        bound: oneshot::Sender<Bound>,
    ) -> Result<(), Error> {
        let mut member = tokio::select! {
            member = start(config, bound) => member?,
            _ = &mut self.shutdown => return Ok(()),
        };
        self.phase.send_replace(Phase::Started);
        let serving = async {
            if member.ready().await {
                self.phase.send_replace(Phase::Ready);
            }
            member.stopped().await
        };
        let (is_graceful, result) = tokio::select! {
            biased;
            stopped = serving => match stopped {
                Ok(()) => (true, Err(Error::Removed)),
                Err(failure) => (false, Err(Error::failed(failure))),
            },
            request = &mut self.shutdown => (request.is_ok(), Ok(())),
        };
        if is_graceful {
            member.shutdown().await.map_err(Error::failed)?;
        } else {
            member.abort().await;
        }
        result
    }
}

/// Creates a temporary data directory, unless the configuration has a directory.
fn temporary_dir(config: &mut Config) -> Result<Option<TempDir>, Error> {
    if !config.data_dir.as_os_str().is_empty() {
        return Ok(None);
    }
    let dir = TempDir::with_prefix("retcd-")
        .map_err(|error| Error::system("create a temporary data directory", error))?;
    config.data_dir = dir.path().join("data");
    // No later member will read this data.
    config.unsafe_no_fsync = true;
    Ok(Some(dir))
}

fn runtime() -> Result<tokio::runtime::Runtime, Error> {
    // As in the binary, one core is left to the node loop.
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads((cores - 1).clamp(1, WORKER_THREADS_MAX))
        .thread_name("rpc")
        .enable_all()
        .build()
        .map_err(|error| Error::system("start a runtime", error))
}

/// Binds the ports, completes the configuration with them and with the peers' URLs, and starts the member.
async fn start(config: Config, bound: oneshot::Sender<Bound>) -> Result<server::Member, Error> {
    let mut member = BoundMember::bind(config).await.map_err(Error::start)?;
    let (client_urls, peer_urls) = (member.client_urls(), member.peer_urls());
    let config = member.config_mut();
    if config.advertise_client_urls.is_empty() {
        config.advertise_client_urls.clone_from(&client_urls);
    }
    if config.initial_advertise_peer_urls.is_empty() {
        let listed = config.initial_cluster.iter().find(|(name, _)| *name == config.name);
        config.initial_advertise_peer_urls = listed.map_or(&peer_urls, |(_, urls)| urls).clone();
    }

    let (cluster, started_together) = oneshot::channel();
    // A send or a receive fails only if the start was cancelled. The handle is dropped then, which ends this future.
    let _ = bound.send(Bound {
        // The builder has checked that there are such URLs.
        client_url: client_urls[0].clone(),
        peer_url: peer_urls[0].clone(),
        advertised_peer_urls: config.initial_advertise_peer_urls.clone(),
        cluster,
    });
    let Ok(started_together) = started_together.await else { return std::future::pending().await };
    if config.initial_cluster.is_empty() {
        config.initial_cluster = started_together;
    }
    if !config.has_log() {
        // This may wait for DNS. No task runs on the supervisor's thread.
        config.check_initial_cluster().map_err(Error::Config)?;
    }
    member.start().await.map_err(Error::start)
}
