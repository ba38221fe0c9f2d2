//! Connects rustls with the verification of chains (`x509`), and with etcd's rules for names and revocation (`rules`).

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error as TlsError, SignatureScheme};

use crate::provider;
use crate::rules::Rules;
use crate::x509::{self, Certificate, Purpose};

/// The trusted certificates.
#[derive(Debug)]
pub(crate) struct Trusted {
    pub(crate) certificates: Vec<Certificate>,
    /// A listener sends these to clients, so that they can choose a certificate.
    subjects: Vec<DistinguishedName>,
}

impl Trusted {
    pub(crate) fn new(certificates: Vec<Certificate>) -> Self {
        let subjects =
            certificates.iter().map(|certificate| certificate.raw_subject.clone().into()).collect();
        Self { certificates, subjects }
    }

    /// Reads the system's CAs.
    pub(crate) fn system() -> Result<Self, TlsError> {
        let found = rustls_native_certs::load_native_certs();
        for error in found.errors {
            tracing::debug!(error = %error, "ignored an unreadable certificate of the system's trust store");
        }
        if found.certs.is_empty() {
            return Err(TlsError::General(
                "the system has no CA certificates; set a CA file".to_owned(),
            ));
        }
        Ok(Self::new(found.certs.iter().filter_map(|der| Certificate::parse(der).ok()).collect()))
    }
}

/// Verifies the other side of one connection.
#[derive(Debug)]
pub(crate) struct Verifier {
    /// `None` accepts every certificate, whatever the rules say: anybody can generate one that passes them. The signature of the
    /// handshake is still checked.
    pub(crate) trusted: Option<Arc<Trusted>>,
    pub(crate) rules: Arc<Rules>,
    /// The host that is dialled; `None` on a listener. rustls cannot hold all names that Go can.
    pub(crate) host: Option<String>,
}

impl Verifier {
    pub(crate) fn verify(
        &self,
        leaf: &[u8],
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), TlsError> {
        let Some(trusted) = &self.trusted else { return Ok(()) };
        let leaf = Certificate::parse(leaf)?;
        let others =
            others.iter().map(|der| Certificate::parse(der)).collect::<Result<Vec<_>, _>>()?;
        let purpose = if self.host.is_some() { Purpose::Server } else { Purpose::Client };
        x509::verify(&leaf, &others, &trusted.certificates, purpose, now)?;
        self.host.iter().try_for_each(|host| leaf.check_host(host))?;
        self.rules.check(&leaf, &others)
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trusted.as_ref().map_or(&[], |trusted| &trusted.subjects)
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        self.verify(leaf, others, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        x509::verify_tls12(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        x509::verify_tls13(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        self.verify(leaf, others, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        x509::verify_tls12(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        x509::verify_tls13(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
