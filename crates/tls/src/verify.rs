//! Verifies the certificates of clients and servers.
//!
//! rustls checks the chain, the dates, the key usage, and the signature of the handshake. This module adds etcd's
//! rules (`rules`), and certificates that Go accepts and rustls does not (`direct`).

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, RootCertStore,
    SignatureScheme,
};

use crate::direct::{self, Purpose};
use crate::rules::Rules;
use crate::{Error, Settings, pem};

/// The trusted certificates.
pub(crate) struct Trusted {
    /// CA certificates, which may sign others.
    roots: Arc<RootCertStore>,
    /// All certificates of the trusted CA file. Empty if the system's certificates are used.
    certificates: Vec<CertificateDer<'static>>,
    /// Subjects that a listener sends to clients, so that they can choose a certificate.
    subjects: Vec<DistinguishedName>,
}

impl Trusted {
    /// Reads the certificates that are trusted to sign, or to be, certificates for this purpose.
    fn of(settings: &Settings, purpose: Purpose) -> Result<Self, Error> {
        let Some(path) = &settings.trusted_ca else {
            // The system's certificates, some of which rustls may not be able to read.
            let found = rustls_native_certs::load_native_certs();
            for error in found.errors {
                tracing::debug!(error = %error, "ignored an unreadable certificate of the system's trust store");
            }
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(found.certs);
            let subjects = roots.subjects();
            return Ok(Self { roots: Arc::new(roots), certificates: Vec::new(), subjects });
        };
        Self::from_certificates(pem::authorities(path, purpose)?)
            .map_err(|error| Error::content(path, error.to_string()))
    }

    pub(crate) fn from_certificates(
        certificates: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TlsError> {
        let store = |is_taken: fn(&CertificateDer<'_>) -> bool| {
            let mut roots = RootCertStore::empty();
            for certificate in certificates.iter().filter(|certificate| is_taken(certificate)) {
                roots.add(certificate.clone())?;
            }
            Ok::<_, TlsError>(roots)
        };
        let subjects = store(|_| true)?.subjects();
        // A certificate that is not a CA is trusted itself, but cannot sign others.
        let roots = Arc::new(store(direct::is_authority)?);
        Ok(Self { roots, certificates, subjects })
    }

    /// Whether there are trusted certificates, but no CA among them.
    fn is_without_authority(&self) -> bool {
        self.roots.is_empty() && !self.certificates.is_empty()
    }
}

/// The error that rustls returns if no CA has signed a certificate.
const fn unknown_issuer() -> TlsError {
    TlsError::InvalidCertificate(CertificateError::UnknownIssuer)
}

/// Verifies client certificates.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    /// `None` without a CA.
    chain: Option<Arc<dyn ClientCertVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
    trusted: Vec<CertificateDer<'static>>,
    subjects: Vec<DistinguishedName>,
    rules: Rules,
}

impl ClientVerifier {
    pub(crate) fn new(settings: &Settings, provider: Arc<CryptoProvider>) -> Result<Self, Error> {
        Ok(Self::with_trusted(Trusted::of(settings, Purpose::Client)?, settings, provider)?)
    }

    pub(crate) fn with_trusted(
        trusted: Trusted,
        settings: &Settings,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        let algorithms = provider.signature_verification_algorithms;
        let chain = match trusted.is_without_authority() {
            true => None,
            false => Some(
                WebPkiClientVerifier::builder_with_provider(trusted.roots, provider)
                    .build()
                    .map_err(|error| TlsError::General(error.to_string()))?,
            ),
        };
        Ok(Self {
            chain,
            algorithms,
            trusted: trusted.certificates,
            subjects: trusted.subjects,
            rules: Rules::new(settings),
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        let verified = match &self.chain {
            Some(chain) => chain.verify_client_cert(leaf, others, now).map(drop),
            None => Err(unknown_issuer()),
        };
        let (trusted, algorithms) = (&self.trusted, &self.algorithms);
        match verified {
            Ok(()) => direct::check_authorities(leaf, others, trusted, Purpose::Client, now)?,
            Err(refusal) => {
                direct::verify(refusal, leaf, trusted, Purpose::Client, algorithms, now)?;
            }
        }
        self.rules.check(leaf, others)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        direct::verify_signature_of_12(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        direct::verify_signature_of_13(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies server certificates.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    chain: Chain,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    rules: Rules,
}

#[derive(Debug)]
enum Chain {
    /// Accepts every certificate, whatever the rules say: anybody can generate a certificate that passes them. The signature of the handshake is still checked.
    Unchecked,
    /// There is no CA, but certificates that are trusted themselves.
    Pinned,
    Checked(Arc<WebPkiServerVerifier>),
}

impl ServerVerifier {
    pub(crate) fn new(
        settings: &Settings,
        rules: Rules,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, Error> {
        if settings.skip_server_check {
            let algorithms = provider.signature_verification_algorithms;
            return Ok(Self { chain: Chain::Unchecked, trusted: Vec::new(), algorithms, rules });
        }
        Ok(Self { rules, ..Self::with_trusted(Trusted::of(settings, Purpose::Server)?, provider)? })
    }

    pub(crate) fn with_trusted(
        trusted: Trusted,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, TlsError> {
        let algorithms = provider.signature_verification_algorithms;
        let chain = match trusted.is_without_authority() {
            true => Chain::Pinned,
            false => Chain::Checked(
                WebPkiServerVerifier::builder_with_provider(trusted.roots, provider)
                    .build()
                    .map_err(|error| TlsError::General(error.to_string()))?,
            ),
        };
        Ok(Self { chain, trusted: trusted.certificates, algorithms, rules: Rules::default() })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        let verified = match &self.chain {
            Chain::Unchecked => return Ok(ServerCertVerified::assertion()),
            Chain::Pinned => Err(unknown_issuer()),
            Chain::Checked(chain) => chain.verify_server_cert(leaf, others, name, ocsp, now),
        };
        let (trusted, algorithms) = (&self.trusted, &self.algorithms);
        match verified {
            Ok(_) => direct::check_authorities(leaf, others, trusted, Purpose::Server, now)?,
            Err(refusal) => {
                direct::verify(refusal, leaf, trusted, Purpose::Server, algorithms, now)?;
                let parsed = ParsedCertificate::try_from(leaf).map_err(|_| {
            TlsError::General(
                "tls: failed to verify certificate: x509: certificate relies on legacy Common Name field, use SANs instead"
                    .to_owned(),
            )
        })?;
                rustls::client::verify_server_name(&parsed, name)?;
            }
        }
        self.rules.check(leaf, others)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        direct::verify_signature_of_12(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        direct::verify_signature_of_13(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
