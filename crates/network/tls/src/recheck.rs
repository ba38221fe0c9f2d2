//! Verifies the other side of an open connection again when the trusted CAs or the CRL have changed.
//!
//! Each read and write of the connection first compares one number with that of its last check. So no byte passes after the files in use
//! refuse the certificate, and an idle connection costs nothing until its next ping. [`Files::keep_reloading`] notices changed files.
//!
//! Time alone ends no connection: a cluster whose certificates have expired keeps the connections that it has.

use std::io;
use std::sync::Arc;

use rustls::CommonState;
use rustls::pki_types::UnixTime;

use crate::files::Files;

/// The state of these checks for one connection.
#[derive(Debug)]
pub struct Recheck {
    files: Arc<Files>,
    /// The host that was dialled; `None` on a listener.
    host: Option<String>,
    handshake_at: UnixTime,
    /// [`Files::trust_version`] before the last check.
    version: u64,
    /// Set once a check has failed.
    refusal: Option<String>,
}

impl Recheck {
    /// Call this before the handshake takes its verifier. Returns `None` if the other side is not verified.
    pub(crate) fn start(files: &Arc<Files>, host: Option<&str>) -> Option<Box<Self>> {
        let version = files.trust_version()?;
        files.keep_reloading();
        Some(Box::new(Self {
            files: Arc::clone(files),
            host: host.map(str::to_owned),
            handshake_at: UnixTime::now(),
            version,
            refusal: None,
        }))
    }

    /// Fails if the files in use refuse the other side's certificate. All later calls then fail too.
    pub(crate) fn check(&mut self, connection: &CommonState) -> io::Result<()> {
        if self.refusal.is_none()
            && let Some(version) = self.files.trust_version()
            && version != self.version
        {
            self.version = version;
            if let Err(error) = self.verify(connection) {
                tracing::warn!(%error, "closing a connection whose certificate is no longer accepted");
                self.refusal = Some(error.to_string());
            }
        }
        match &self.refusal {
            None => Ok(()),
            Some(why) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, why.clone())),
        }
    }

    fn verify(&self, connection: &CommonState) -> Result<(), rustls::Error> {
        let Some([leaf, others @ ..]) = connection.peer_certificates() else {
            return Err(rustls::Error::NoCertificatesPresented);
        };
        let verifier = self.files.verifier(self.host.as_deref());
        // A renewed CA may not have been valid yet at the handshake.
        verifier
            .verify(leaf, others, self.handshake_at)
            .or_else(|_| verifier.verify(leaf, others, UnixTime::now()))
    }
}
