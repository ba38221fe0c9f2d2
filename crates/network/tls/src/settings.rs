//! TLS settings, for either client or peer connections.

use std::path::{Path, PathBuf};

use crate::{Ciphers, Error, Versions};

/// A certificate, with its intermediate certificates, and its key, both in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// File of the certificate.
    pub certificate: PathBuf,
    /// File of the key.
    pub key: PathBuf,
}

impl Pair {
    /// Creates a pair from two flags; `None` if both are empty.
    ///
    /// # Errors
    /// Only one of the two is given.
    pub fn of(certificate: &str, key: &str) -> Result<Option<Self>, Error> {
        match (certificate.is_empty(), key.is_empty()) {
            (true, true) => Ok(None),
            (false, false) => Ok(Some(Self { certificate: certificate.into(), key: key.into() })),
            _ => Err(Error::HalfPair { certificate: certificate.to_owned(), key: key.to_owned() }),
        }
    }
}

/// Which names the certificate of a client or peer may have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Names {
    /// Any name.
    #[default]
    Any,
    /// It has one of these common names.
    Common(Vec<String>),
    /// It is valid for one of these host names or IP addresses.
    Hosts(Vec<String>),
}

impl Names {
    /// Creates the restriction from two lists, of which at most one may be non-empty.
    ///
    /// # Errors
    /// Both lists contain names.
    pub fn of(common: Vec<String>, hosts: Vec<String>) -> Result<Self, Error> {
        match (common.is_empty(), hosts.is_empty()) {
            (true, true) => Ok(Self::Any),
            (false, true) => Ok(Self::Common(common)),
            (true, false) => Ok(Self::Hosts(hosts)),
            (false, false) => Err(Error::TwoKindsOfNames(format!(
                "cns={}, hostnames={}",
                common.join(","),
                hosts.join(",")
            ))),
        }
    }
}

/// TLS settings, for either client or peer connections. `Default` has no certificates.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The certificate for accepted connections, and for dialled ones without `client_pair`.
    pub pair: Option<Pair>,
    /// The certificate for dialled connections.
    pub client_pair: Option<Pair>,
    /// File of the trusted CA certificates; `None` for those of the system.
    pub trusted_ca: Option<PathBuf>,
    /// Whether clients must have a certificate. `trusted_ca` implies it.
    pub client_cert_auth: bool,
    /// File of the revocation list (CRL), as DER or PEM.
    pub revoked: Option<PathBuf>,
    /// Which names the certificates of clients or peers may have.
    pub names: Names,
    /// The name that server certificates must be valid for, in place of the host that is dialled.
    pub server_name: Option<String>,
    /// Whether to accept every server certificate, which generated ones need.
    pub skip_server_check: bool,
    /// Whether client certificates must match the remote address.
    pub check_origin: bool,
    /// Allowed TLS versions.
    pub versions: Versions,
    /// Allowed cipher suites of TLS 1.2.
    pub ciphers: Ciphers,
}

impl Settings {
    /// Whether there is a certificate for a listener.
    #[must_use]
    pub fn has_pair(&self) -> bool {
        self.pair.is_some()
    }

    /// Whether clients must have a certificate.
    #[must_use]
    pub fn asks_for_certificates(&self) -> bool {
        self.client_cert_auth || self.trusted_ca.is_some()
    }

    /// Returns the settings as one line for the log, in etcd's format. It contains the names of files, but nothing
    /// of their content.
    #[must_use]
    pub fn summary(&self) -> String {
        let path = |path: Option<&Path>| path.unwrap_or(Path::new("")).display().to_string();
        let pair = |pair: &Option<Pair>| {
            let certificate = path(pair.as_ref().map(|pair| pair.certificate.as_path()));
            (certificate, path(pair.as_ref().map(|pair| pair.key.as_path())))
        };
        let (certificate, key) = pair(&self.pair);
        let (client_certificate, client_key) = pair(&self.client_pair);
        format!(
            "cert = {certificate}, key = {key}, client-cert={client_certificate}, client-key={client_key}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            path(self.trusted_ca.as_deref()),
            self.client_cert_auth,
            path(self.revoked.as_deref()),
        )
    }
}

/// A client's certificates in memory, as PEM. Each part takes the place of its files in the [`Settings`].
#[derive(Clone, Default)]
#[must_use]
pub struct Pem {
    pub(crate) ca: Option<Vec<u8>>,
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Pem {
    /// Trusts these CAs.
    pub fn ca(self, certificates: impl Into<Vec<u8>>) -> Self {
        Self { ca: Some(certificates.into()), ..self }
    }

    /// Presents this certificate.
    pub fn identity(self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        Self { identity: Some((certificate.into(), key.into())), ..self }
    }
}

/// Omits the key.
impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pem").finish_non_exhaustive()
    }
}
