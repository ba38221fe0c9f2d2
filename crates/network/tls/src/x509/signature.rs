//! Checks the signatures of certificates and handshakes, with the algorithms of rustls.

use std::sync::LazyLock;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{SignatureVerificationAlgorithm, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};
use x509_parser::prelude::{SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::PublicKey as ParsedKey;

use super::Certificate;
use super::certificate::{content, elements};

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crate::provider().signature_verification_algorithms);

/// The OID of the curve P-224, which ends the algorithm of such a key.
const P224: &[u8] = &[0x06, 5, 0x2b, 0x81, 0x04, 0x00, 0x21];
const NULL: &[u8] = &[0x05, 0];

#[derive(Debug, Clone)]
pub(super) struct PublicKey {
    pub(super) info: Vec<u8>,
    algorithm: Vec<u8>,
    bits: Vec<u8>,
    /// Describes a key that Go supports and rustls does not.
    pub(super) unsupported: Option<String>,
}

impl PublicKey {
    pub(super) fn new(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let algorithm = content(content(info.raw)?)?.to_vec();
        let unsupported = if let Ok(ParsedKey::RSA(key)) = info.parsed() {
            let bits = x509_parser::num_bigint::BigUint::from_bytes_be(key.modulus).bits();
            (!(2048..=8192).contains(&bits)).then(|| format!("RSA key of {bits} bits"))
        } else {
            algorithm.ends_with(P224).then(|| "P-224 key".to_owned())
        };
        let bits = &info.subject_public_key;
        (bits.unused_bits == 0).then(|| Self {
            info: info.raw.to_vec(),
            algorithm,
            bits: bits.data.to_vec(),
            unsupported,
        })
    }

    fn verifies(
        &self,
        algorithm: &dyn SignatureVerificationAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        algorithm.public_key_alg_id().as_ref() == self.algorithm
            && algorithm.verify_signature(&self.bits, message, signature).is_ok()
    }
}

#[derive(Debug, Clone)]
pub(super) struct Signature {
    message: Vec<u8>,
    algorithm: Vec<u8>,
    value: Vec<u8>,
}

impl Signature {
    pub(super) fn new(der: &[u8], parsed: &X509Certificate<'_>) -> Option<Self> {
        let [message, algorithm, _] = elements(der)?[..] else { return None };
        let value = &parsed.signature_value;
        (parsed.signature_algorithm == parsed.tbs_certificate.signature && value.unused_bits == 0)
            .then_some(())?;
        Some(Self {
            message: message.to_vec(),
            algorithm: canonical(content(algorithm)?),
            value: value.data.to_vec(),
        })
    }

    /// Returns false for SHA-1, MD5 and unknown algorithms.
    pub(super) fn is_supported(&self) -> bool {
        self.algorithms().next().is_some()
    }

    pub(super) fn is_by(&self, key: &PublicKey) -> bool {
        self.algorithms().any(|algorithm| key.verifies(algorithm, &self.message, &self.value))
    }

    fn algorithms(&self) -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
        ALGORITHMS
            .all
            .iter()
            .copied()
            .filter(|known| known.signature_alg_id().as_ref() == self.algorithm)
    }
}

/// Returns an algorithm identifier as rustls writes it. CAs differ in their NULL parameters: Java once added one to ECDSA, and OpenSSL
/// omitted those of the hashes in RSA-PSS.
fn canonical(algorithm: &[u8]) -> Vec<u8> {
    let pss = [alg_id::RSA_PSS_SHA256, alg_id::RSA_PSS_SHA384, alg_id::RSA_PSS_SHA512];
    let mut known =
        pss.into_iter().chain([alg_id::ECDSA_SHA256, alg_id::ECDSA_SHA384, alg_id::ECDSA_SHA512]);
    let given = primitive_values(algorithm);
    known
        .find(|known| primitive_values(known) == given)
        .map_or_else(|| algorithm.to_vec(), |known| known.to_vec())
}

/// Returns the primitive values of short DER values in order, without NULLs.
fn primitive_values(mut der: &[u8]) -> Option<Vec<&[u8]>> {
    const CONSTRUCTED: u8 = 0x20;
    let mut values = Vec::new();
    while let [tag, len @ ..0x80, ..] = *der {
        let is_primitive = tag & CONSTRUCTED == 0;
        let value = der.split_off(..2 + if is_primitive { usize::from(len) } else { 0 })?;
        values.extend((is_primitive && value != NULL).then_some(value));
    }
    der.is_empty().then_some(values)
}

/// Verifies that the leaf's key has signed a TLS 1.2 handshake.
pub(crate) fn verify_tls12(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = Certificate::parse(leaf)?.key;
    let scheme = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, candidates) = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    match candidates.iter().any(|algorithm| key.verifies(*algorithm, message, signed.signature())) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Verifies that the leaf's key has signed a TLS 1.3 handshake.
pub(crate) fn verify_tls13(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(
        message,
        &Certificate::parse(leaf)?.key.info.into(),
        signed,
        &ALGORITHMS,
    )
}
