//! The times at which certificates are valid.

use std::path::Path;

use x509_parser::prelude::{FromDer as _, ParsedExtension, X509Certificate};

use crate::pem::certificates;
use crate::{Error, Stream};

/// The validity of a certificate, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Its start.
    pub not_before: i64,
    /// Its end.
    pub not_after: i64,
}

impl Validity {
    /// Returns that of each certificate in a PEM file, in order.
    ///
    /// # Errors
    /// The file cannot be read, or is not PEM.
    pub fn of_file(path: &Path) -> Result<Vec<Self>, Error> {
        Ok(certificates(path)?.iter().filter_map(|certificate| Self::of(certificate)).collect())
    }

    /// Returns that of the CA in a bundle that matters most: the issuer of the certificate in the file `own`, or else the one that expires last.
    /// During a rotation, a bundle has an old and a new CA.
    #[must_use]
    pub fn of_ca(bundle: &Path, own: Option<&Path>) -> Option<Self> {
        let chain = own.and_then(|path| certificates(path).ok()).unwrap_or_default();
        let rank = |ca: &[u8]| {
            Some((chain.iter().any(|own| is_issuer(ca, own) == Some(true)), Self::of(ca)?))
        };
        let all = certificates(bundle).ok()?;
        let best = all
            .iter()
            .filter_map(|ca| rank(ca))
            .max_by_key(|(is_issuer, found)| (*is_issuer, found.not_after));
        best.map(|(_, found)| found)
    }

    /// Returns that of the server's certificate on a dialled connection.
    #[must_use]
    pub fn of_server(stream: &Stream) -> Option<Self> {
        let Stream::Dialled(stream) = stream else { return None };
        Self::of(stream.get_ref().1.peer_certificates()?.first()?)
    }

    fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let validity = certificate.validity();
        Some(Self {
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        })
    }
}

/// Compares names and key identifiers. It verifies no signature.
fn is_issuer(ca: &[u8], certificate: &[u8]) -> Option<bool> {
    let (ca, certificate) =
        (X509Certificate::from_der(ca).ok()?.1, X509Certificate::from_der(certificate).ok()?.1);
    let (mut own_key, mut wanted_key) = (None, None);
    for extension in ca.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            own_key = Some(id.0);
        }
    }
    for extension in certificate.extensions() {
        if let ParsedExtension::AuthorityKeyIdentifier(id) = extension.parsed_extension() {
            wanted_key = id.key_identifier.as_ref().map(|id| id.0);
        }
    }
    Some(
        ca.subject().as_raw() == certificate.issuer().as_raw()
            && own_key.zip(wanted_key).is_none_or(|(a, b)| a == b),
    )
}
