//! The server side of the handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use crate::files::Files;
use crate::go_errors::ClientHelloInfo;
use crate::pair::LoadedPair;
use crate::recheck::Recheck;
use crate::rules::Rules;
use crate::server_name::{HelloFilter, RestoringVerifier, restoring_provider};
use crate::x509::Purpose;
use crate::{
    Error, FileStatus, HANDSHAKE_LIMIT, Refused, Settings, Socket, Stream, go_errors, origin,
    provider_with,
};

/// Time for a client to read why its handshake failed.
const ALERT_LIMIT: Duration = Duration::from_millis(500);

/// Accepts TLS connections. Cheap to clone.
#[derive(Clone)]
pub struct Acceptor {
    files: Arc<Files>,
    protocols: Arc<[Vec<u8>]>,
}

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Acceptor").finish_non_exhaustive()
    }
}

impl Acceptor {
    /// Reads the files. `protocols` are the ALPN protocols, in order of preference: `h2`, `http/1.1`.
    ///
    /// # Errors
    /// A file is missing or has the wrong content, or there is no certificate.
    pub fn new(settings: &Settings, protocols: &[&str]) -> Result<Self, Error> {
        // Also check the client certificate now, instead of at the first dial.
        if let Some(pair) = &settings.client_pair {
            LoadedPair::load(pair, None)?;
        }
        settings.ciphers.check(protocols.iter().map(|name| name.as_bytes()))?;
        settings.pair.as_ref().ok_or(Error::NoPair)?;
        let protocols: Arc<[Vec<u8>]> =
            protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let files = Arc::new(Files::load(settings, Purpose::Client, Rules::new(settings))?);
        config(&files, &protocols, false)?;
        Ok(Self { files, protocols })
    }

    /// Returns an acceptor that chooses HTTP/2 only for clients that offer nothing else.
    #[must_use]
    pub fn preferring_http1(&self) -> Self {
        let mut protocols = self.protocols.to_vec();
        protocols.sort_by_key(|name| name == b"h2");
        Self { files: Arc::clone(&self.files), protocols: protocols.into() }
    }

    /// Reloads the files that have changed, and describes all. Blocks.
    #[must_use]
    pub fn files(&self) -> Vec<FileStatus> {
        self.files.status()
    }

    /// Replaces the allowed names, also for open connections.
    #[doc(hidden)]
    pub fn set_names(&self, names: &crate::Names) {
        self.files.rules.set_names(names);
    }

    /// Performs the handshake.
    ///
    /// # Errors
    /// The client sends nothing for too long, does not use TLS, or has a certificate that is not accepted. Once the
    /// client has sent something, the error contains a [`Refused`].
    pub async fn accept(&self, socket: impl Into<Socket>) -> io::Result<Stream> {
        timeout(HANDSHAKE_LIMIT, self.handshake(socket.into())).await.unwrap_or_else(|_| {
            Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timeout"))
        })
    }

    async fn handshake(&self, socket: Socket) -> io::Result<Stream> {
        // The state of a handshake takes some KiB. Allocate it only when the first bytes have arrived.
        socket.readable().await?;
        let origin = socket.origin()?;
        let oldest = socket.first_version().await;
        let begun =
            LazyConfigAcceptor::new(rustls::server::Acceptor::default(), HelloFilter::new(socket));
        let begun = begun.await.map_err(|error| {
            Refused::default().because(&go_errors::as_go_with_hello(
                error,
                oldest,
                &ClientHelloInfo::default(),
            ))
        })?;
        let mut hello_info = ClientHelloInfo::of(&begun.client_hello());
        let hidden_name = begun.io.hidden_name();
        if let Some(name) = hidden_name {
            name.clone_into(&mut hello_info.server_name);
        }
        let about =
            || Refused { server_name: hello_info.server_name.clone(), ..Refused::default() };
        self.files.refresh().await;
        let recheck = Recheck::start(&self.files, None);
        let config = config(&self.files, &self.protocols, hidden_name.is_some())
            .map_err(io::Error::other)?;
        let stream = match begun.into_stream(config).into_fallible().await {
            Ok(stream) => stream,
            Err((error, filter)) => {
                deliver_alert(filter.socket).await;
                let error = go_errors::as_go_with_hello(error, oldest, &hello_info);
                return Err(about().because(&error));
            }
        };
        if self.files.settings.check_origin
            && let Some(address) = origin
            && let Some([leaf, ..]) = stream.get_ref().1.peer_certificates()
            && let Err(error) = origin::check(leaf, address).await
        {
            let (addresses, names) = origin::hosts(leaf);
            return Err(Refused { addresses, names, ..about() }.because(&error));
        }
        Ok(Stream::Accepted(Box::new(stream), recheck))
    }
}

/// Lets the client read why its handshake failed. A connection that is closed with unread bytes is reset, and the client's system
/// then drops the alert.
async fn deliver_alert(mut socket: Socket) {
    let closed = async {
        // The client may be gone already.
        let _ = socket.shutdown().await;
        while matches!(socket.read(&mut [0; 1024]).await, Ok(1..)) {}
    };
    let _ = timeout(ALERT_LIMIT, closed).await;
}

/// Builds the rustls configuration for one handshake.
fn config(
    files: &Files,
    protocols: &[Vec<u8>],
    hides_name: bool,
) -> Result<Arc<ServerConfig>, Error> {
    let settings = &files.settings;
    let provider = match hides_name {
        true => restoring_provider(&settings.ciphers),
        false => provider_with(&settings.ciphers),
    };
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&settings.versions.list())?;
    let config = match settings.asks_for_certificates() {
        true if hides_name => {
            config.with_client_cert_verifier(Arc::new(RestoringVerifier(files.verifier(None))))
        }
        true => config.with_client_cert_verifier(files.verifier(None)),
        false => config.with_no_client_auth(),
    };
    let mut config = config.with_cert_resolver(files.resolver().ok_or(Error::NoPair)?);
    config.alpn_protocols = protocols.to_vec();
    // A resumed session would skip the check of certificates that have been revoked or replaced. Connections are
    // long-lived, so resumption would save little.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}
