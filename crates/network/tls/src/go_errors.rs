//! Converts the errors of a handshake into Go's texts, which operators search for.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "the library has more errors than Go has words for, and adds to them"
)]

use std::io;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::server::ClientHello;
use rustls::{
    AlertDescription, CertificateError, CipherSuite, Error, InvalidMessage, PeerIncompatible,
};

/// TLS versions 1.2 to 1.0, as encoded in a ClientHello. A client that names one of them also offers the ones below.
const VERSIONS: [u16; 3] = [0x303, 0x302, 0x301];
/// First byte of the TLS 1.3 cipher suites.
const SUITES_OF_13: u8 = 0x13;

/// Replaces the text of an error by Go's, if Go has one.
pub(crate) fn as_go(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match inner.zip(inner.and_then(text)) {
        Some((Error::AlertReceived(_), text)) => io::Error::new(error.kind(), RemoteAlert(text)),
        Some((_, text)) => io::Error::new(error.kind(), text),
        None => error,
    }
}

/// The content of an [`io::Error`] if the other side has ended the connection with an alert.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RemoteAlert(String);

/// The part of a ClientHello that error texts mention.
#[derive(Debug, Default)]
pub(crate) struct ClientHelloInfo {
    pub(crate) server_name: String,
    suites: Vec<CipherSuite>,
    protocols: Vec<String>,
}

impl ClientHelloInfo {
    pub(crate) fn of(hello: &ClientHello<'_>) -> Self {
        let protocols = hello.alpn().into_iter().flatten();
        Self {
            server_name: hello.server_name().unwrap_or_default().to_owned(),
            suites: hello.cipher_suites().to_vec(),
            protocols: protocols.map(|name| String::from_utf8_lossy(name).into_owned()).collect(),
        }
    }
}

/// Like [`as_go`], for errors that depend on the ClientHello, whose first version is `version`.
pub(crate) fn as_go_with_hello(
    error: io::Error,
    version: Option<u16>,
    hello_info: &ClientHelloInfo,
) -> io::Error {
    let inner = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    match inner.and_then(|inner| unmet(inner, version, hello_info)) {
        Some(text) => io::Error::new(error.kind(), text),
        None => as_go(error),
    }
}

/// Returns Go's text if the client offers only versions, cipher suites or ALPN protocols that are not supported.
fn unmet(error: &Error, version: Option<u16>, hello_info: &ClientHelloInfo) -> Option<String> {
    let hex = |numbers: Vec<u16>| {
        let texts: Vec<String> = numbers.iter().map(|number| format!("{number:x}")).collect();
        texts.join(" ")
    };
    let suites = || hello_info.suites.iter().map(|suite| u16::from(*suite)).collect::<Vec<_>>();
    Some(match error {
        Error::NoApplicationProtocol => {
            let quoted: Vec<String> =
                hello_info.protocols.iter().map(|name| format!("{name:?}")).collect();
            let quoted = quoted.join(" ");
            format!("tls: client requested unsupported application protocols ([{quoted}])")
        }
        Error::PeerIncompatible(
            why @ (PeerIncompatible::NoCipherSuitesInCommon | PeerIncompatible::NoKxGroupsInCommon),
        ) => {
            // If the client offers no TLS 1.3 suite, Go counts missing groups as missing cipher suites.
            let has_13 = suites().iter().any(|suite| suite.to_be_bytes()[0] == SUITES_OF_13);
            if *why == PeerIncompatible::NoKxGroupsInCommon && has_13 {
                return None;
            }
            format!(
                "tls: no cipher suite supported by both client and server; client offered: [{}]",
                hex(suites())
            )
        }
        Error::PeerIncompatible(
            PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOfferedOrEnabled,
        ) => {
            let version = version?;
            let offered = VERSIONS.into_iter().filter(|known| *known <= version).collect();
            format!("tls: client offered only unsupported versions: [{}]", hex(offered))
        }
        _ => return None,
    })
}

fn text(error: &Error) -> Option<String> {
    Some(match error {
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Error::AlertReceived(alert) => format!("remote error: tls: {}", self::alert(*alert)?),
        // This error means that the name in a certificate is not allowed. etcd has this text for servers too.
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            "client certificate authentication failed".to_owned()
        }
        Error::InvalidCertificate(why) => {
            format!("tls: failed to verify certificate: x509: {}", certificate(why)?)
        }
        Error::General(text) => text.clone(),
        _ => return None,
    })
}

fn certificate(error: &CertificateError) -> Option<String> {
    Some(match error {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::Expired | CertificateError::NotValidYet => {
            "certificate has expired or is not yet valid".to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => {
            outside_validity(*time, "after", *not_after)
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            outside_validity(*time, "before", *not_before)
        }
        // See `x509::bad_certificate`.
        CertificateError::NotValidForNameContext { presented, .. } => presented.concat(),
        CertificateError::UnhandledCriticalExtension => "unhandled critical extension".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        _ => return None,
    })
}

/// The error text for a certificate whose validity has ended or has not begun, with the date that decides it.
fn outside_validity(now: UnixTime, relation: &str, limit: UnixTime) -> String {
    let text = |time: UnixTime| gotext::format_time(Duration::from_secs(time.as_secs()));
    format!(
        "certificate has expired or is not yet valid: current time {} is {relation} {}",
        text(now),
        text(limit)
    )
}

/// Go's name of an alert (`crypto/tls/alert.go`).
fn alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::RecordOverflow => "record overflow",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        _ => return None,
    })
}
