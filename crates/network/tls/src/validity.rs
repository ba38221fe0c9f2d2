//! The times at which certificates are valid.

use std::path::Path;

use crate::pem::certificates;
use crate::{Certificate, Error, Stream};

/// The validity of a certificate, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Its start.
    pub not_before: i64,
    /// Its end.
    pub not_after: i64,
}

impl Validity {
    /// Returns true if the certificate is valid at this Unix time.
    #[must_use]
    pub fn contains(self, time: i64) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }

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
        let chain = own.and_then(|path| Certificate::read_all(path).ok()).unwrap_or_default();
        let rank = |ca: &Certificate| {
            (chain.iter().any(|own| own.is_signed_by(ca)), ca.validity.not_after)
        };
        Certificate::read_all(bundle).ok()?.into_iter().max_by_key(rank).map(|ca| ca.validity)
    }

    /// Returns that of the server's certificate on a dialled connection.
    #[must_use]
    #[doc(hidden)]
    pub fn of_server(stream: &Stream) -> Option<Self> {
        let Stream::Dialled(stream, _) = stream else { return None };
        Self::of(stream.get_ref().1.peer_certificates()?.first()?)
    }

    fn of(der: &[u8]) -> Option<Self> {
        Some(Certificate::parse(der).ok()?.validity)
    }
}

pub(crate) fn unix_now() -> i64 {
    rustls::pki_types::UnixTime::now().as_secs().cast_signed()
}
