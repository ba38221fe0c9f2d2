//! The application's handle of a member.

use std::thread::JoinHandle;

use client::Client;
use server::Config;
use tokio::sync::{oneshot, watch};

use crate::supervisor::{Bound, Phase, Supervisor};
use crate::{Builder, Error};

/// A running member. See [`Member::builder`].
///
/// Dropping it stops the member at once: requests in progress fail, and a leader does not transfer its leadership. No acknowledged
/// write is lost. The drop blocks until the member's threads have ended, so its ports and its data directory are free afterwards.
#[derive(Debug)]
#[must_use = "dropping a member stops it"]
pub struct Member {
    client_url: String,
    peer_url: String,
    phase: watch::Receiver<Phase>,
    thread: SupervisorThread,
}

impl Member {
    /// Returns a builder with the default settings.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Returns the URL on which the member listens for clients, with the bound port: `http://127.0.0.1:41023`.
    #[must_use]
    pub fn client_url(&self) -> &str {
        &self.client_url
    }

    /// Returns the URL on which the member listens for other members, with the bound port.
    #[must_use]
    pub fn peer_url(&self) -> &str {
        &self.peer_url
    }

    /// Waits until the member has joined a cluster with a leader, and serves clients. Without a quorum, this waits for ever.
    ///
    /// # Errors
    /// The member has stopped, as with [`stopped`](Self::stopped).
    pub async fn ready(&self) -> Result<(), Error> {
        wait_for(&self.phase, |phase| matches!(phase, Phase::Ready)).await
    }

    /// Connects a client to this member, without TLS settings or credentials. For those, pass [`client_url`](Self::client_url) to
    /// [`Client::connect`]. Must be called within a tokio runtime.
    ///
    /// As with any etcd client, a call waits while the member does not serve; [`Client::with_timeout`] limits that.
    ///
    /// # Errors
    /// Fails if [`Client::connect`] fails.
    pub async fn client(&self) -> Result<Client, client::Error> {
        Client::connect([&self.client_url], client::Options::default()).await
    }

    /// Waits until the member stops by itself, and returns the reason: [`Error::Failed`] or [`Error::Removed`]. Its ports and its data
    /// directory are free by then.
    pub async fn stopped(&self) -> Error {
        let ended = wait_for(&self.phase, |_| false).await;
        ended.expect_err(
            "only `shutdown` stops a member without an error, and it consumes the handle",
        )
    }

    /// Stops the member gracefully: it completes the requests in progress, transfers leadership if it leads, and commits the database.
    ///
    /// # Errors
    /// [`Error::Failed`], if the member failed before or during the shutdown. It has stopped all the same.
    pub async fn shutdown(mut self) -> Result<(), Error> {
        if let Some(shutdown) = self.thread.shutdown.take() {
            // Fails only if the member has stopped already.
            let _ = shutdown.send(());
        }
        match wait_for(&self.phase, |_| false).await {
            Err(Error::Removed) => Ok(()),
            result => result,
        }
    }

    /// Starts a supervisor, and waits until it has bound the member's ports.
    pub(crate) async fn bind(config: Config) -> Result<(Self, Bound), Error> {
        let (phase_sender, phase) = watch::channel(Phase::Starting);
        let (bound_sender, bound) = oneshot::channel();
        let (shutdown, shutdown_receiver) = oneshot::channel();
        let supervisor = Supervisor { phase: phase_sender, shutdown: shutdown_receiver };
        let handle = std::thread::Builder::new()
            .name("supervisor".to_owned())
            .spawn(move || supervisor.run(config, bound_sender))
            .map_err(|error| Error::system("start a thread", error))?;
        let thread = SupervisorThread { shutdown: Some(shutdown), handle: Some(handle) };
        let Ok(bound) = bound.await else {
            let ended = wait_for(&phase, |_| false).await;
            return Err(ended.expect_err("nobody has asked for a shutdown"));
        };
        let (client_url, peer_url) = (bound.client_url.to_string(), bound.peer_url.to_string());
        Ok((Self { client_url, peer_url, phase, thread }, bound))
    }

    /// Waits until the member has opened its data directory and runs.
    pub(crate) async fn started(&self) -> Result<(), Error> {
        wait_for(&self.phase, |phase| matches!(phase, Phase::Started | Phase::Ready)).await
    }
}

/// Waits for a phase. If the member stops first, returns its result.
async fn wait_for(
    phase: &watch::Receiver<Phase>,
    is_awaited: fn(&Phase) -> bool,
) -> Result<(), Error> {
    let mut phase = phase.clone();
    let reached = phase.wait_for(|phase| is_awaited(phase) || matches!(phase, Phase::Stopped(_)));
    match reached.await.as_deref() {
        Ok(Phase::Stopped(result)) => result.clone(),
        Ok(Phase::Starting | Phase::Started | Phase::Ready) => Ok(()),
        Err(_) => Err(Error::supervisor_panicked()),
    }
}

/// Stops the supervisor when it is dropped, and waits for its thread.
#[derive(Debug)]
struct SupervisorThread {
    shutdown: Option<oneshot::Sender<()>>,
    handle: Option<JoinHandle<()>>,
}

impl Drop for SupervisorThread {
    fn drop(&mut self) {
        drop(self.shutdown.take());
        if let Some(handle) = self.handle.take() {
            // The panic hook has reported a panic, and a drop has no way to return it.
            let _ = handle.join();
        }
    }
}
