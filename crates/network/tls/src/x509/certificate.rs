//! The parts of a certificate that verification needs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use rustls::CertificateError;
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{
    FromDer as _, GeneralName, ParsedExtension, X509Certificate, X509Extension, X509Version,
};

use super::name_constraints::NameConstraints;
use super::policies::Policies;
use super::signature::{PublicKey, Signature};
use super::{Purpose, bad_certificate};
use crate::subject::common_name_of;
use crate::{Error, Validity, pem};

/// The last arcs of the extensions below 2.5.29 that restrict a certificate. If one is malformed, the certificate is.
const RESTRICTING: [u8; 9] = [15, 17, 19, 30, 32, 33, 36, 37, 54];

/// A parsed certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// Its encoding.
    pub der: Vec<u8>,
    /// Its subject, for people.
    pub subject: String,
    /// Its serial number, in hexadecimal.
    pub serial: String,
    /// Its validity.
    pub validity: Validity,
    pub(crate) common_name: String,
    /// Its issuer, for people.
    pub issuer: String,
    pub(crate) raw_subject: Vec<u8>,
    pub(super) raw_issuer: Vec<u8>,
    pub(super) is_v3: bool,
    pub(super) key: PublicKey,
    pub(super) signature: Signature,
    pub(crate) extensions: Extensions,
    has_negative_serial: bool,
}

/// The default is that of a certificate without extensions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Extensions {
    pub(crate) names: AltNames,
    pub(super) is_ca: bool,
    pub(super) path_len_max: Option<u32>,
    /// Whether it has key usages, and signing certificates is not among them.
    pub(super) forbids_signing: bool,
    /// The extended key usages; `None` allows all.
    pub(super) purposes: Option<Vec<Purpose>>,
    pub(super) name_constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    pub(super) has_unhandled_critical: bool,
}

/// The subject alternative names (SANs).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AltNames {
    pub(crate) dns: Vec<String>,
    pub(crate) addresses: Vec<IpAddr>,
    pub(super) emails: Vec<String>,
    pub(super) uris: Vec<String>,
}

impl Certificate {
    /// Returns the certificates of a PEM file. There is at least one.
    ///
    /// # Errors
    /// The file cannot be read, has no certificate, or has a malformed one.
    pub fn read_all(path: &Path) -> Result<Vec<Self>, Error> {
        pem::certificates(path)?.iter().map(|der| Self::parse_in(path, der)).collect()
    }

    pub(crate) fn parse_in(path: &Path, der: &[u8]) -> Result<Self, Error> {
        Self::decode(der).ok_or_else(|| Error::content(path, "x509: malformed certificate"))
    }

    pub(crate) fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        Self::decode(der).ok_or_else(|| bad_certificate("malformed certificate"))
    }

    /// Returns its `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        &self.key.info
    }

    /// Returns its host names and IP addresses.
    #[must_use]
    pub fn hosts(&self) -> Vec<String> {
        let AltNames { dns, addresses, .. } = &self.extensions.names;
        dns.iter().cloned().chain(addresses.iter().map(IpAddr::to_string)).collect()
    }

    /// Returns true if it names that issuer, and has its signature.
    #[must_use]
    pub fn is_signed_by(&self, issuer: &Self) -> bool {
        self.raw_issuer == issuer.raw_subject && self.signature.is_by(&issuer.key)
    }

    /// Returns true if its issuer has the same name.
    #[must_use]
    pub fn is_self_issued(&self) -> bool {
        self.raw_issuer == self.raw_subject
    }

    /// Returns the reasons why etcd may treat this certificate differently.
    #[must_use]
    pub fn differences(&self) -> Vec<String> {
        let key = self
            .key
            .unsupported
            .iter()
            .map(|key| format!("retcd refuses its {key}, which etcd accepts"));
        let serial = self.has_negative_serial.then(|| {
            "recent etcd releases refuse its negative serial number, which retcd accepts".to_owned()
        });
        key.chain(serial).collect()
    }

    /// Returns true if it is an intermediate CA, or self-issued like a root.
    #[must_use]
    pub fn is_authority(&self) -> bool {
        self.extensions.is_ca || self.is_self_issued()
    }

    /// Returns true if both have the same subject and key, as a renewed or cross-signed CA has.
    pub(crate) fn is_same_holder(&self, other: &Self) -> bool {
        self.raw_subject == other.raw_subject && self.key.info == other.key.info
    }

    fn decode(der: &[u8]) -> Option<Self> {
        let ([], parsed) = X509Certificate::from_der(der).ok()? else { return None };
        let is_v3 = match parsed.version() {
            X509Version::V1 | X509Version::V2 => false,
            X509Version::V3 => true,
            _ => return None,
        };
        let (mut extensions, mut seen) = (Extensions::default(), BTreeSet::new());
        for extension in parsed.extensions().iter().filter(|_| is_v3) {
            seen.insert(extension.oid.as_bytes()).then_some(())?;
            let is_handled = extensions.add(extension)?;
            extensions.has_unhandled_critical |= extension.critical && !is_handled;
        }
        let (not_before, not_after) =
            (parsed.validity.not_before.timestamp(), parsed.validity.not_after.timestamp());
        Some(Self {
            der: der.to_vec(),
            subject: parsed.subject().to_string(),
            serial: format!("{:x}", parsed.serial),
            validity: Validity { not_before, not_after },
            common_name: common_name_of(&parsed),
            issuer: parsed.issuer().to_string(),
            raw_subject: parsed.subject().as_raw().to_vec(),
            raw_issuer: parsed.issuer().as_raw().to_vec(),
            is_v3,
            key: PublicKey::new(parsed.public_key())?,
            signature: Signature::new(der, &parsed)?,
            extensions,
            has_negative_serial: parsed.raw_serial().first().is_some_and(|byte| *byte >= 0x80),
        })
    }
}

impl Extensions {
    /// Returns whether the whole extension is understood, or `None` if it is malformed.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other extensions are unhandled")]
    fn add(&mut self, extension: &X509Extension<'_>) -> Option<bool> {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(found) => {
                (self.is_ca, self.path_len_max) = (found.ca, found.path_len_constraint)
            }
            ParsedExtension::KeyUsage(usage) => {
                self.forbids_signing = usage.flags != 0 && !usage.key_cert_sign()
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let allowed = [
                    usage.client_auth.then_some(Purpose::Client),
                    usage.server_auth.then_some(Purpose::Server),
                ];
                let is_unlimited = usage.any || elements(extension.value)?.is_empty();
                self.purposes = (!is_unlimited).then(|| allowed.into_iter().flatten().collect());
            }
            ParsedExtension::SubjectAlternativeName(found) => {
                (found.general_names.len() == elements(extension.value)?.len()).then_some(())?;
                found.general_names.iter().try_for_each(|name| self.names.add(name))?;
                return Some(self.names != AltNames::default());
            }
            ParsedExtension::CRLDistributionPoints(_) => {}
            other => match extension.oid.as_bytes() {
                [0x55, 0x1d, 30] => {
                    return Some(
                        self.name_constraints
                            .insert(NameConstraints::decode(extension.value)?)
                            .is_handled,
                    );
                }
                [0x55, 0x1d, 32] => self.policies.decode_list(extension.value)?,
                _ if self.policies.add(other) => {}
                [0x55, 0x1d, arc] if RESTRICTING.contains(arc) => return None,
                _ => return Some(false),
            },
        }
        Some(true)
    }
}

impl AltNames {
    #[expect(clippy::wildcard_enum_match_arm, reason = "Go ignores all other kinds of names")]
    fn add(&mut self, name: &GeneralName<'_>) -> Option<()> {
        match *name {
            GeneralName::DNSName(text) => self.dns.push(ascii(text.as_bytes())?),
            GeneralName::RFC822Name(text) => self.emails.push(ascii(text.as_bytes())?),
            GeneralName::URI(text) => self.uris.push(ascii(text.as_bytes())?),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                self.addresses
                    .push(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?);
            }
            GeneralName::Invalid(tag, _) if [1, 2, 6, 7].contains(&tag.0) => return None,
            _ => {}
        }
        Some(())
    }
}

pub(super) fn ascii(bytes: &[u8]) -> Option<String> {
    bytes.is_ascii().then(|| String::from_utf8_lossy(bytes).into_owned())
}

/// Returns the content of a DER value, without its tag and length.
pub(super) fn content(der: &[u8]) -> Option<&[u8]> {
    Some(Any::from_der(der).ok()?.1.data)
}

/// Splits a constructed DER value into the encodings of its elements.
#[must_use]
pub fn elements(der: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut found) = (content(der)?, Vec::new());
    while !rest.is_empty() {
        let len = rest.len() - Any::from_der(rest).ok()?.0.len();
        found.push(rest.split_off(..len)?);
    }
    Some(found)
}
