//! Verifies certificates by the rules of Go's `crypto/x509`, which are those of private CAs too. webpki has only those of the public web.
//!
//! ```text
//!  DER ──► `certificate` ──► `chain`: search from the leaf to a trusted certificate ──► `name_constraints`, `policies`
//!                      └──► `hostname`          └──► `signature`
//! ```
//!
//! `x509-parser` decodes, and rustls's algorithms check signatures. All input is untrusted: a handshake message limits its size, and
//! `chain` limits the search. Nothing here does I/O or reads the clock.
//!
//! Differs from Go 1.27: it accepts IPv4-mapped IPv6 addresses, and [`Certificate::differences`] has the rest.
//! The test `go_chains` compares the two on generated chains.

mod certificate;
mod chain;
mod hostname;
mod name_constraints;
mod policies;
mod signature;

use std::net::{IpAddr, Ipv4Addr};

use rustls::CertificateError;

pub use certificate::{Certificate, elements as der_elements};
pub(crate) use chain::verify;
pub(crate) use signature::{verify_tls12, verify_tls13};

/// The side of a connection that uses a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client,
    Server,
}

/// Returns an error with this text, for `go_errors`. Only this variant of rustls both holds a text and sends Go's alert, "bad certificate".
fn bad_certificate(text: impl Into<String>) -> CertificateError {
    let expected = IpAddr::from(Ipv4Addr::UNSPECIFIED).into();
    CertificateError::NotValidForNameContext { expected, presented: vec![text.into()] }
}
