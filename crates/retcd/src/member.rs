//! The application's handle of a member.

use std::thread::JoinHandle;
use std::time::Duration;

use client::Client;
use server::Config;
use server::config::TlsSettings;
use tokio::sync::{oneshot, watch};

use crate::supervisor::{Bound, Phase, Supervisor};
use crate::{Builder, Error};

/// Time in which a member that serves has to accept a connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running member. See [`Member::builder`].
///
/// Dropping it stops the member at once: requests in progress fail, and a leader does not transfer its leadership. No acknowledged
/// write is lost. The drop blocks until the member's threads have ended, so its ports and its data directory are free afterwards.
#[derive(Debug)]
#[must_use = "dropping a member stops it"]
pub struct Member {
    client_url: String,
    peer_url: String,
    /// The TLS settings of [`Member::client`].
    tls: TlsSettings,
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

    /// Connects a client to this member, without a password. For other options, pass [`client_url`](Self::client_url) to
    /// [`Client::connect`]. Must be called within a tokio runtime.
    ///
    /// As with any etcd client, a call waits while the member does not serve; [`Client::with_timeout`] limits that.
    ///
    /// With TLS, the client does not verify the server, so use it only for this member. If the member demands a client certificate, the
    /// client presents the member's own, and this call waits until the member is ready.
    ///
    /// # Errors
    /// [`Client::connect`] fails, or the member refuses its own certificate.
    pub async fn client(&self) -> Result<Client, client::Error> {
        let tls = (client::Endpoint::parse(&self.client_url).scheme == client::Scheme::Tls)
            .then(|| self.tls.clone());
        let client = Client::connect(
            [&self.client_url],
            client::Options { tls, ..client::Options::default() },
        )
        .await?;
        if self.tls.has_pair() && self.ready().await.is_ok() {
            client.clone().with_timeout(Some(HANDSHAKE_TIMEOUT)).connected().await?;
        }
        Ok(client)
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
        let own = &config.client_tls;
        let pair =
            own.client_pair.clone().or(own.pair.clone()).filter(|_| own.asks_for_certificates());
        // This process has bound the port, and the certificate need not name that address.
        let tls = TlsSettings { pair, skip_server_check: true, ..TlsSettings::default() };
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
        Ok((Self { client_url, peer_url, tls, phase, thread }, bound))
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
