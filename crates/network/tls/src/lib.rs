//! TLS connections with etcd's rules for certificates.
//!
//! ```text
//!  Settings (files and rules) ──► Acceptor  ──► Stream        for accepted connections
//!                            └──► Connector ──► Stream        for dialled connections
//! ```
//!
//! rustls does the cryptography. This crate adds etcd's rules:
//!
//! - The certificate, its key, the trusted CA file and the revocation list (CRL) are reloaded when their files change, so rotating
//!   them needs no restart. While a file is unusable, its last good content stays in use (`files`). etcd reads the CA file once.
//! - An accepted connection, or one to another member, fails once those files refuse its certificate (`recheck`). etcd keeps it open.
//! - A trusted CA file can also contain certificates in OpenSSL's own form, with trust settings (`pem`).
//! - Chains and host names are verified by Go's rules (`x509`).
//! - A listener accepts every server name (`server_name`).
//! - A listener with a trusted CA file or `client_cert_auth` requires a client certificate; there is no optional mode.
//! - The names in client certificates can be restricted, and a member's certificate can be checked against its
//!   address (`origin`).
//! - Between members, the allowed names and the CRL also apply to the certificate of the member that is dialled
//!   ([`Connector::for_peers`]). etcd applies only the names there.
//! - Certificates can be generated, for encryption without a CA (`generated`).
//! - A handshake has a timeout ([`HANDSHAKE_LIMIT`]). Until its first byte arrives, a connection uses no memory but
//!   its socket.
//!
//! Errors: creating an [`Acceptor`] or a [`Connector`] fails if a file is missing or is not PEM ([`Error`], which
//! names the file). A failed handshake ([`std::io::Error`]) concerns only its own connection.
//!
//! Upstream: `client/pkg/transport` (3.5.30).

mod acceptor;
mod ciphers;
mod connector;
mod crl;
mod file_backed;
mod files;
mod fingerprint;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
#[cfg(unix)]
mod generated;
mod go_errors;
mod origin;
mod pair;
pub mod pem;
#[cfg(unix)]
mod reader;
mod recheck;
mod refused;
mod rules;
mod server_name;
mod settings;
mod socket;
mod stream;
mod subject;
mod validity;
mod verify;
mod x509;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::CryptoProvider;

pub use acceptor::Acceptor;
pub use ciphers::{Ciphers, Version, Versions};
pub use connector::Connector;
pub use files::{FileKind, FileStatus, InUse};
pub use fingerprint::fingerprint;
#[cfg(unix)]
pub use generated::{Generated, generate};
pub use go_errors::RemoteAlert;
pub use pem::{ENCRYPTED_KEY, is_encrypted_key, public_key};
#[cfg(unix)]
pub use reader::Reader;
pub use refused::Refused;
pub use rules::shared_ca;
pub use settings::{Names, Pair, Pem, Settings};
pub use socket::{Socket, unmapped};
pub use stream::Stream;
pub use subject::common_name;
pub use validity::Validity;
pub use x509::{Certificate, der_elements};

/// Timeout for a handshake. On a listener it includes the wait for the first byte.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Why TLS settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("open {}: {}", path.display(), gotext::system_error(source))]
    File {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// A file does not contain what is expected.
    #[error("{}: {what}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The expected content, or what is wrong with it.
        what: String,
    },
    /// The key does not belong to the certificate, or is of an unknown type.
    #[error("certificate {} and key {}: {source}", pair.certificate.display(), pair.key.display())]
    Pair {
        /// The two files.
        pair: Pair,
        /// The reason.
        source: rustls::Error,
    },
    /// Only one of certificate and key is given. The text is etcd's.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]")]
    HalfPair {
        /// File of the certificate, or empty.
        certificate: String,
        /// File of the key, or empty.
        key: String,
    },
    /// A listener has no certificate.
    #[error("KeyFile and CertFile are not presented")]
    NoPair,
    /// Names are restricted in both ways. The text is etcd's.
    #[error("AllowedCNs and AllowedHostnames are mutually exclusive ({0})")]
    TwoKindsOfNames(String),
    /// The name of a protocol version is unknown.
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    Version(String),
    /// The minimum version is above the maximum version.
    #[error("min version ({0}) is greater than max version ({1})")]
    NoVersion(Version, Version),
    /// The name of a cipher suite is unknown.
    #[error("unexpected TLS cipher suite {0:?}")]
    Cipher(String),
    /// The cipher suites would have no effect.
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    CiphersWithoutEffect,
    /// This program offers none of the cipher suites.
    #[error(
        "none of the TLS cipher suites {0} is secure enough to be served; leave the list out, or name one of ECDHE with AES-GCM or ChaCha20"
    )]
    NoCipher(String),
    /// The cipher suites that HTTP/2 requires are missing. The text is Go's.
    #[error(
        "http2: TLSConfig.CipherSuites is missing an HTTP/2-required AES_128_GCM_SHA256 cipher (need at least one of \
         TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 or TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256)"
    )]
    NoCipherOfHttp2,
    /// An error from rustls.
    #[error(transparent)]
    Library(#[from] rustls::Error),
    /// A certificate could not be generated.
    #[error("generate a certificate: {0}")]
    Generate(String),
}

impl Error {
    fn content(path: &std::path::Path, what: impl Into<String>) -> Self {
        Self::Content { path: path.to_owned(), what: what.into() }
    }

    fn file(path: &std::path::Path, source: std::io::Error) -> Self {
        Self::File { path: path.to_owned(), source }
    }
}

/// Returns the cryptographic algorithms. There is no process-wide default: every configuration names its own.
fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// Returns the algorithms, with only some cipher suites of TLS 1.2.
fn provider_with(ciphers: &Ciphers) -> Arc<CryptoProvider> {
    let mut provider = provider();
    provider.cipher_suites.retain(|suite| ciphers.allow(suite));
    Arc::new(provider)
}
