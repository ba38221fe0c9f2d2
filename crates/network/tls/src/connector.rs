//! The client side of the handshake.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::files::Files;
use crate::recheck::Recheck;
use crate::rules::{self, Rules};
use crate::x509::Purpose;
use crate::{
    Certificate, Error, FileStatus, HANDSHAKE_LIMIT, Pem, Settings, Socket, Stream, go_errors,
    provider_with,
};

/// Adds TLS to dialled connections. Cheap to clone.
#[derive(Clone)]
pub struct Connector {
    files: Arc<Files>,
    protocols: Arc<[Vec<u8>]>,
    skips_names: bool,
    /// Whether open connections are verified again when the files change.
    rechecks: bool,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    /// Reads the files. `protocols` are the ALPN protocols to request; if there are none, the server chooses. The allowed
    /// names and the CRL of the settings do not apply to servers.
    ///
    /// # Errors
    /// A file is missing or has the wrong content.
    pub fn new(settings: &Settings, protocols: &[&str]) -> Result<Self, Error> {
        Self::with_pem(settings, Pem::default(), protocols)
    }

    /// Like [`Connector::new`], with certificates from memory.
    ///
    /// # Errors
    /// A file is missing, or a file or text has the wrong content.
    pub fn with_pem(settings: &Settings, pem: Pem, protocols: &[&str]) -> Result<Self, Error> {
        Self::with_rules(settings, pem, protocols, Rules::default())
    }

    /// Creates a connector for other members. Raft messages flow both ways on a connection, so the allowed names and the CRL
    /// apply to their server certificates too, except as [`Self::skips_names`] says.
    ///
    /// # Errors
    /// A file is missing or has the wrong content.
    pub fn for_peers(settings: &Settings) -> Result<Self, Error> {
        let skips_names = rules::names_only_clients(settings)?;
        let rules = Rules::for_servers(settings);
        let rules = if skips_names { rules.without_names() } else { rules };
        Ok(Self {
            skips_names,
            rechecks: true,
            ..Self::with_rules(settings, Pem::default(), &[], rules)?
        })
    }

    /// Returns true if names are restricted, but cannot be checked in server certificates: members have separate client
    /// certificates, and this member's own server certificate has no allowed name. The caller must then trust a dialled member
    /// only if [`Self::has_allowed_name`], or after that member has connected with its client certificate.
    #[must_use]
    pub fn skips_names(&self) -> bool {
        self.skips_names
    }

    /// Returns true if the server of a connection from [`Self::connect`] has a verified certificate with an allowed name.
    #[must_use]
    #[doc(hidden)]
    pub fn has_allowed_name(&self, stream: &Stream) -> bool {
        let Stream::Dialled(stream, _) = stream else { return false };
        let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        !self.files.settings.skip_server_check
            && leaf.is_some_and(|leaf| {
                Certificate::parse(leaf).is_ok_and(|leaf| self.files.settings.names.allow(&leaf))
            })
    }

    fn with_rules(
        settings: &Settings,
        pem: Pem,
        protocols: &[&str],
        rules: Rules,
    ) -> Result<Self, Error> {
        settings.ciphers.check(std::iter::empty())?;
        let protocols: Arc<[Vec<u8>]> =
            protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let files = Arc::new(Files::with_pem(settings, pem, Purpose::Server, rules)?);
        config(&files, &protocols, "")?;
        Ok(Self { files, protocols, skips_names: false, rechecks: false })
    }

    /// Reloads the files that have changed, and describes all. Blocks.
    #[must_use]
    #[doc(hidden)]
    pub fn files(&self) -> Vec<FileStatus> {
        self.files.status()
    }

    /// Replaces the allowed names, also for open connections.
    #[doc(hidden)]
    pub fn set_names(&self, names: &crate::Names) {
        self.files.rules.set_names(names);
    }

    /// Performs the handshake with a server of this name, which is a host name or an IP address.
    ///
    /// # Errors
    /// The server sends nothing for too long, does not use TLS, or has a certificate that is not trusted, not allowed, or
    /// for another host.
    #[doc(hidden)]
    pub async fn connect(&self, socket: impl Into<Socket>, name: &str) -> io::Result<Stream> {
        let name = self.files.settings.server_name.as_deref().unwrap_or(name);
        // The zone of an IPv6 address is not part of a certificate.
        let name = name.split_once('%').map_or(name, |(address, _)| address);
        self.files.refresh().await;
        let recheck = if self.rechecks { Recheck::start(&self.files, Some(name)) } else { None };
        let config = config(&self.files, &self.protocols, name).map_err(io::Error::other)?;
        // rustls needs the name only for SNI, and sends none for an address.
        let name = ServerName::try_from(name.to_owned())
            .unwrap_or(IpAddr::from(Ipv4Addr::UNSPECIFIED).into());
        let connecting = TlsConnector::from(config).connect(name, socket.into());
        match timeout(HANDSHAKE_LIMIT, connecting).await {
            Ok(stream) => Ok(Stream::Dialled(Box::new(stream.map_err(go_errors::as_go)?), recheck)),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timeout")),
        }
    }
}

/// Builds the rustls configuration for one handshake.
fn config(files: &Files, protocols: &[Vec<u8>], host: &str) -> Result<Arc<ClientConfig>, Error> {
    let config = ClientConfig::builder_with_provider(provider_with(&files.settings.ciphers))
        .with_protocol_versions(&files.settings.versions.list())?
        .dangerous()
        .with_custom_certificate_verifier(files.verifier(Some(host)));
    let mut config = match files.resolver() {
        Some(pair) => config.with_client_cert_resolver(pair),
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = protocols.to_vec();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}
