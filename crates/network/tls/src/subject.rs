//! Reads the subject of a certificate.

use std::path::Path;

use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::Error;
use crate::pem::certificates;

/// Returns the common name of the first certificate in a PEM file; `None` if it is missing or empty.
///
/// # Errors
/// The file cannot be read, or contains no certificate.
pub fn common_name(file: &Path) -> Result<Option<String>, Error> {
    let chain = certificates(file)?;
    let Some(certificate) = chain.first() else { return Ok(None) };
    let (_, certificate) = X509Certificate::from_der(certificate)
        .map_err(|error| Error::content(file, error.to_string()))?;
    Ok(Some(common_name_of(&certificate)).filter(|name| !name.is_empty()))
}

/// Returns the common name of a certificate; empty if it has none. Of several names, the last one counts, as in Go.
pub(crate) fn common_name_of(certificate: &X509Certificate<'_>) -> String {
    let last = certificate.subject().iter_common_name().last();
    last.and_then(|name| text(name.attr_value())).unwrap_or_default()
}

/// Decodes a string in one of the types that Go supports; `None` for any other value.
fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::NumericString => {
            std::str::from_utf8(bytes).ok().map(str::to_owned)
        }
        // Like Go and BoringSSL, this treats T.61 as Latin-1.
        Tag::T61String => Some(bytes.iter().map(|&byte| char::from(byte)).collect()),
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks::<2>() else { return None };
            let units: Vec<u16> = units.iter().map(|unit| u16::from_be_bytes(*unit)).collect();
            // Some writers add a terminator.
            String::from_utf16(units.strip_suffix(&[0]).unwrap_or(&units)).ok()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::string::{BmpString, TeletexString};
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    use super::*;

    /// Go 1.26 gives the same names for these certificates.
    #[test]
    fn tls_common_name_is_the_last_one_as_in_go() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cert.pem");
        let utf8 = |name: &str| DnValue::Utf8String(name.to_owned());
        for (names, expected) in [
            (vec![utf8("root")], Some("root")),
            (vec![utf8("")], None),
            (vec![utf8("first"), utf8("root")], Some("root")),
            (vec![utf8(""), utf8("root")], Some("root")),
            (vec![utf8("root"), utf8("")], None),
            (
                vec![utf8("first"), DnValue::BmpString(BmpString::try_from("K\u{f6}ln").unwrap())],
                Some("K\u{f6}ln"),
            ),
            (
                vec![
                    utf8("first"),
                    DnValue::TeletexString(TeletexString::try_from("t61").unwrap()),
                ],
                Some("t61"),
            ),
            (vec![], None),
        ] {
            let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
            params.distinguished_name = rcgen::DistinguishedName::new();
            // The library replaces a value of the same type. This is another way to write the type of a common name.
            let kinds = [DnType::CommonName, DnType::CustomDnType(vec![2, 5, 4, 3])];
            for (kind, name) in kinds.into_iter().zip(&names) {
                params.distinguished_name.push(kind, name.clone());
            }
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            std::fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
            assert_eq!(common_name(&file).unwrap().as_deref(), expected, "{names:?}");
        }
        std::fs::write(&file, "no certificate").unwrap();
        assert!(common_name(&file).is_err());
    }
}
