//! Certificate revocation lists (CRLs). As in etcd, the file is trusted: its signature and dates are not checked.

use std::collections::BTreeSet;
use std::path::Path;

use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _};

use crate::{Certificate, Error, InUse, Validity, pem};

/// A serial number with this many hexadecimal digits is random, so no other CA has used it.
const UNIQUE_SERIAL_DIGITS: usize = 24;

#[derive(Debug)]
pub(crate) struct Crl {
    /// Names are compared as text, because the same name has several encodings.
    issuer: String,
    pub(crate) serials: BTreeSet<String>,
    validity: Option<Validity>,
}

impl Crl {
    /// Reads all lists of a file in DER or PEM. A list that cannot be read is an error, because its certificates would be accepted.
    pub(crate) fn read_all(path: &Path) -> Result<Vec<Self>, Error> {
        Self::parse(&pem::read(path)?).map_err(|cause| {
            Error::content(path, format!("it is not a certificate revocation list (CRL): {cause}"))
        })
    }

    fn parse(bytes: &[u8]) -> Result<Vec<Self>, &'static str> {
        let mut lists = Vec::new();
        let rest = Self::decode_all(bytes, &mut lists);
        let pem::Blocks { found, problem } = pem::parse(rest);
        problem.map_or(Ok(()), Err)?;
        for block in found.iter().filter(|block| ["PKCS7", "CMS"].contains(&&*block.label)) {
            pkcs7_lists(&block.der)
                .filter(|der| Self::decode_all(der, &mut lists).is_empty())
                .ok_or("a PKCS #7 block cannot be read")?;
        }
        for pem::Block { der, .. } in found.iter().filter(|block| block.label.ends_with("CRL")) {
            let before = lists.len();
            Self::decode_all(der, &mut lists);
            if lists.len() == before {
                return Err("a PEM block has other content");
            }
        }
        if lists.is_empty() { Err("it contains none") } else { Ok(lists) }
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

    /// Appends the lists at the start of `der`, and returns the rest.
    fn decode_all<'a>(mut der: &'a [u8], lists: &mut Vec<Self>) -> &'a [u8] {
        while let Some((list, rest)) = Self::decode(der) {
            lists.push(list);
            der = rest;
        }
        der
    }

    /// Also returns the bytes after the list.
    fn decode(der: &[u8]) -> Option<(Self, &[u8])> {
        let (rest, list) = CertificateRevocationList::from_der(der).ok()?;
        let not_before = list.last_update().timestamp();
        let decoded = Self {
            issuer: list.issuer().to_string(),
            serials: list
                .iter_revoked_certificates()
                .map(|revoked| format!("{:x}", revoked.user_certificate))
                .collect(),
            validity: list
                .next_update()
                .map(|next| Validity { not_before, not_after: next.timestamp() }),
        };
        Some((decoded, rest))
    }
}

/// Returns the content of the field `crls` in PKCS #7 signed data (RFC 2315, section 9.1).
fn pkcs7_lists(der: &[u8]) -> Option<&[u8]> {
    let content = |der| Any::from_der(der).ok().map(|(_, element)| element.data);
    let (after_type, _) = Any::from_der(content(der)?).ok()?;
    let mut fields = content(content(after_type)?)?;
    while !fields.is_empty() {
        let (rest, field) = Any::from_der(fields).ok()?;
        if (field.class(), field.tag()) == (Class::ContextSpecific, Tag(1)) {
            return Some(field.data);
        }
        fields = rest;
    }
    Some(&[])
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair,
        date_time_ymd,
    };

    use super::*;

    #[test]
    fn joined_lists_are_all_read_or_the_file_is_refused() {
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params
            .signed_by(&Issuer::new(
                CertificateParams::default(),
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            ))
            .unwrap();
        let (der, text) = (list.der().to_vec(), list.pem().unwrap());
        let count = |first: &[u8], second: &[u8]| {
            Crl::parse(&[first, second].concat()).map(|lists| lists.len())
        };
        let forms = [
            text.clone(),
            format!("\u{feff}{text}"),
            text.trim_end().to_owned(),
            text.replace('\n', "\n  "),
            text.replace('\n', "\r\n"),
            text.replace('\n', "\r"),
        ];
        for (first, second) in
            forms.iter().flat_map(|first| forms.iter().map(move |second| (first, second)))
        {
            assert_eq!(count(first.as_bytes(), second.as_bytes()), Ok(2), "{first:?} {second:?}");
        }
        assert_eq!([count(&der, &der), count(&der, text.as_bytes())], [Ok(2); 2]);
        assert_eq!(
            [count(text.as_bytes(), b"\0"), count(text.as_bytes(), b"# ---END of list---")],
            [Ok(1); 2]
        );
        let both =
            base64::Engine::encode(&base64::engine::general_purpose::STANDARD, der.repeat(2));
        assert_eq!(
            count(
                format!("-----BEGIN X509 CRL-----\n{both}\n").as_bytes(),
                b"-----END X509 CRL-----"
            ),
            Ok(2)
        );
        // From `openssl crl2pkcs7`, with a CRL and a certificate.
        let pkcs7 = include_bytes!("../tests/fixtures/crl.p7b");
        assert_eq!(count(text.as_bytes(), pkcs7), Ok(2));
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for broken in [&text.as_bytes()[..100], &text.as_bytes()[100..], &utf16, &der[..100]] {
            assert!(
                count(text.as_bytes(), broken).is_err() && count(&der, broken).is_err(),
                "{broken:?}"
            );
        }
    }
}
