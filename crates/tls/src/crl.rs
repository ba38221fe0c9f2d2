//! Certificate revocation lists (CRLs). As in etcd, the file is trusted: its signature and dates are not checked.

use std::collections::BTreeSet;
use std::path::Path;

use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use crate::{Certificate, Error, InUse, Validity, pem};

/// A serial number with this many hexadecimal digits is random, so no other CA has used it.
const UNIQUE_SERIAL_DIGITS: usize = 24;

#[derive(Debug)]
pub(crate) struct Crl {
    /// Names are compared as text, because the same name has several encodings.
    issuer: String,
    serials: BTreeSet<String>,
    validity: Option<Validity>,
}

impl Crl {
    /// Reads one list in DER, or several in PEM.
    pub(crate) fn read_all(path: &Path) -> Result<Vec<Self>, Error> {
        let bytes = pem::read(path)?;
        let blocks = pem::blocks(&bytes).into_iter().filter(|block| block.label.ends_with("CRL"));
        let mut ders: Vec<_> = blocks.map(|block| block.der).collect();
        if ders.is_empty() {
            ders.push(bytes);
        }
        let lists: Option<_> = ders.iter().map(|der| Self::decode(der)).collect();
        lists.ok_or_else(|| Error::content(path, "it is not a certificate revocation list (CRL)"))
    }

    pub(crate) fn revokes(&self, certificate: &Certificate, compares_issuer: bool) -> bool {
        self.serials.contains(&certificate.serial)
            && (!compares_issuer
                || certificate.issuer == self.issuer
                || certificate.serial.len() >= UNIQUE_SERIAL_DIGITS)
    }

    pub(crate) fn in_use(&self) -> Option<InUse> {
        Some(InUse {
            subject: self.issuer.clone(),
            serial: String::new(),
            validity: self.validity?,
        })
    }

    fn decode(der: &[u8]) -> Option<Self> {
        let (_, list) = CertificateRevocationList::from_der(der).ok()?;
        let not_before = list.last_update().timestamp();
        Some(Self {
            issuer: list.issuer().to_string(),
            serials: list
                .iter_revoked_certificates()
                .map(|revoked| format!("{:x}", revoked.user_certificate))
                .collect(),
            validity: list
                .next_update()
                .map(|next| Validity { not_before, not_after: next.timestamp() }),
        })
    }
}
