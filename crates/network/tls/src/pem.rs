//! Reads certificates and private keys from PEM files.
//!
//! A certificate can also be in the form of `openssl x509 -trustout`: a `TRUSTED CERTIFICATE` block, in which trust
//! settings follow the certificate. Bundles in this form also contain certificates that are not trusted, so `authorities`
//! leaves them out.

mod blocks;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::Path;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::{Any, Class, Tag, oid};
use x509_parser::oid_registry::Oid;
use x509_parser::prelude::{FromDer as _, X509Certificate};

pub use self::blocks::{Block, Blocks, encode, parse};
use crate::Error;
use crate::x509::Purpose;

/// The error text for an encrypted private key. It says what to do.
pub const ENCRYPTED_KEY: &str = "the private key is encrypted, which is not supported; store it without a passphrase: \
     openssl pkey -in FILE -out NEW_FILE";

/// Largest file. CRLs of large CAs have tens of megabytes.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The blocks of a file that count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    /// See [`Block::is_regular`].
    Regular,
}

/// The origin of a PEM text.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    /// The file, or a name for error messages.
    pub(crate) path: &'a Path,
    /// The text, unless it is to be read from that file.
    pub(crate) text: Option<&'a [u8]>,
}

impl<'a> Source<'a> {
    pub(crate) fn file(path: &'a Path) -> Self {
        Self { path, text: None }
    }

    fn read(self) -> Result<Vec<u8>, Error> {
        self.text.map_or_else(|| read(self.path), |text| Ok(to_utf8(text.to_vec())))
    }
}

/// Loads files with all their blocks. If that fails, it uses only those that etcd reads, so that whatever starts with etcd starts here.
pub(crate) fn load<T>(load: impl Fn(Selection) -> Result<T, Error>) -> Result<T, Error> {
    load(Selection::All).or_else(|error| {
        let Ok(loaded) = load(Selection::Regular) else { return Err(error) };
        tracing::warn!(%error, "skipped the PEM blocks that do not begin at the start of a line, as etcd does");
        Ok(loaded)
    })
}

/// Returns the well-formed blocks of a PEM text.
#[must_use]
pub fn blocks(pem: &[u8]) -> Vec<Block> {
    parse(pem).found
}

/// Reads a file in PEM or DER, and converts UTF-16. If that is invalid, [`parse`] reports it.
///
/// # Errors
/// The file cannot be read, is too large, or is encrypted as a whole.
pub fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let bytes = textfile::read_bytes(path, FILE_BYTES_MAX)
        .and_then(|bytes| textfile::check_not_encrypted(&bytes).map(|()| bytes))
        .map_err(|source| Error::file(path, source))?;
    Ok(to_utf8(bytes))
}

/// Converts UTF-16, unless a block in ASCII was appended to it: the conversion would hide that block, which may be a CRL.
fn to_utf8(bytes: Vec<u8>) -> Vec<u8> {
    if let Ok(Cow::Owned(converted)) = textfile::to_utf8(&bytes)
        && blocks::find(&bytes, blocks::BEGIN).is_none()
    {
        return converted;
    }
    bytes
}

/// Logs if this program or etcd skips a part of a file that is in use.
pub(crate) fn warn_if_skipped(path: &Path) {
    // Opening a named pipe again would wait for a writer.
    let Some(Ok(blocks)) = path.is_file().then(|| read(path).map(|bytes| parse(&bytes))) else {
        return;
    };
    for reason in skipped(&blocks) {
        tracing::warn!(path = %path.display(), reason, "skipped a part of a PEM file");
    }
    if blocks.found.iter().any(|block| !block.is_regular) {
        tracing::warn!(path = %path.display(), "read a PEM block that etcd skips, after a BOM, an indentation or a missing newline");
    }
}

/// Returns why parts of a certificate file or a CA bundle are skipped. A private key does not count: it may share its certificate's file.
#[must_use]
pub fn skipped(blocks: &Blocks) -> BTreeSet<String> {
    let reason = |block: &Block| {
        match block.label.as_str() {
label if is_certificate(block) || label.ends_with("PRIVATE KEY") || label == "EC PARAMETERS" => None,
"PKCS7" | "CMS" => Some("the certificates in a PKCS #7 block are not read; extract them with `openssl pkcs7 -print_certs`".to_owned()),
label => Some(format!("a block of type {label:?} is not a certificate")),
}
    };
    blocks.found.iter().filter_map(reason).chain(blocks.problem.map(str::to_owned)).collect()
}

fn is_certificate(block: &Block) -> bool {
    ["CERTIFICATE", "TRUSTED CERTIFICATE", "X509 CERTIFICATE"].contains(&block.label.as_str())
}

fn select(blocks: Vec<Block>, selection: Selection) -> impl Iterator<Item = Block> {
    blocks.into_iter().filter(move |block| selection == Selection::All || block.is_regular)
}

fn missing(path: &Path, what: &str, problem: Option<&str>) -> Error {
    let cause = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
    Error::content(path, format!("it contains no PEM {what}{cause}"))
}

/// Returns true if another block begins after the last complete one.
pub(crate) fn is_incomplete(path: &Path) -> Result<bool, Error> {
    const BEGIN: &[u8] = b"-----BEGIN ";
    let bytes = read(path)?;
    let Some(last) = blocks(&bytes).pop() else { return Ok(false) };
    let mut lines = bytes[last.place.end..].split_inclusive(|byte| *byte == b'\n');
    Ok(lines.any(|line| line.starts_with(BEGIN) || BEGIN.starts_with(line)))
}

/// A certificate, and OpenSSL's trust settings for it in DER; empty if there are none.
type WithSettings = (CertificateDer<'static>, Vec<u8>);

/// Returns all certificates of a PEM file. There is at least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    selected_certificates(Source::file(path), Selection::All)
}

pub(crate) fn selected_certificates(
    source: Source<'_>,
    selection: Selection,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    Ok(certificates_with_settings(source, selection)?
        .into_iter()
        .map(|(certificate, _)| certificate)
        .collect())
}

/// Returns the certificates of a PEM file that are trusted to sign, or to be, certificates for this purpose. There is at
/// least one.
pub(crate) fn authorities(
    source: Source<'_>,
    purpose: Purpose,
    selection: Selection,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut trusted = Vec::new();
    for (certificate, settings) in certificates_with_settings(source, selection)? {
        let damaged = || Error::content(source.path, "a certificate is followed by unknown data");
        if settings.is_empty() || is_trusted(&settings, purpose).ok_or_else(damaged)? {
            trusted.push(certificate);
        }
    }
    let usage = match purpose {
        Purpose::Server => "serverAuth",
        Purpose::Client => "clientAuth",
    };
    match trusted.is_empty() {
        true => Err(Error::content(
            source.path,
            format!("the trust settings of its certificates do not allow {usage}"),
        )),
        false => Ok(trusted),
    }
}

fn certificates_with_settings(
    source: Source<'_>,
    selection: Selection,
) -> Result<Vec<WithSettings>, Error> {
    let blocks = parse(&source.read()?);
    let problem = skipped(&blocks).pop_first();
    let all = parse_certificates(select(blocks.found, selection));
    if all.is_empty() {
        Err(missing(source.path, "certificate", problem.as_deref()))
    } else {
        Ok(all)
    }
}

fn parse_certificates(blocks: impl IntoIterator<Item = Block>) -> Vec<WithSettings> {
    let split = |Block { der: whole, .. }| {
        // Damaged data stay together: whoever parses the certificate reports them.
        let len = Any::from_der(&whole).map_or(whole.len(), |(rest, _)| whole.len() - rest.len());
        let (certificate, settings) = whole.split_at(len);
        (CertificateDer::from(certificate.to_vec()), settings.to_vec())
    };
    blocks.into_iter().filter(is_certificate).map(split).collect()
}

/// Whether OpenSSL's trust settings allow a purpose; `None` if they are damaged.
///
/// ```text
/// SEQUENCE { trust SEQUENCE OF OID OPTIONAL, reject [0] SEQUENCE OF OID OPTIONAL, alias, key id, .. }
/// ```
pub(crate) fn is_trusted(settings: &[u8], purpose: Purpose) -> Option<bool> {
    let (_, settings) = Any::from_der(settings).ok()?;
    let (mut rest, mut is_trusted) = (settings.data, true);
    while !rest.is_empty() {
        let (behind, field) = Any::from_der(rest).ok()?;
        match (field.class(), field.tag()) {
            (Class::Universal, Tag::Sequence) => is_trusted &= contains(field.data, purpose)?,
            (Class::ContextSpecific, Tag(0)) => is_trusted &= !contains(field.data, purpose)?,
            _ => {}
        }
        rest = behind;
    }
    Some(is_trusted)
}

/// Whether a list of extended key usages contains a purpose, or all purposes; `None` if it is damaged.
fn contains(mut usages: &[u8], purpose: Purpose) -> Option<bool> {
    let any: Oid<'_> = oid!(2.5.29.37.0);
    let wanted: Oid<'_> = match purpose {
        Purpose::Server => oid!(1.3.6.1.5.5.7.3.1),
        Purpose::Client => oid!(1.3.6.1.5.5.7.3.2),
    };
    let mut is_contained = false;
    while !usages.is_empty() {
        let (behind, usage) = Oid::from_der(usages).ok()?;
        is_contained |= usage == wanted || usage == any;
        usages = behind;
    }
    Some(is_contained)
}

/// Returns the first private key of a PEM file. As in Go, the content decides its format, not the label.
///
/// # Errors
/// The file cannot be read, or has no unencrypted key.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    selected_private_key(Source::file(path), Selection::All)
}

pub(crate) fn selected_private_key(
    source: Source<'_>,
    selection: Selection,
) -> Result<PrivateKeyDer<'static>, Error> {
    let bytes = source.read()?;
    let Blocks { found, problem } = parse(&bytes);
    let mut keys = select(found, selection).filter(|block| block.label.ends_with("PRIVATE KEY"));
    keys.find_map(|block| PrivateKeyDer::try_from(block.der).ok()).ok_or_else(|| {
        match is_encrypted_key(&bytes) {
            true => Error::content(source.path, ENCRYPTED_KEY),
            false => missing(source.path, "block of the expected type", problem),
        }
    })
}

/// Whether a PEM text contains an encrypted private key, in either of the two forms that OpenSSL writes. To be called if
/// no key can be read from the text.
#[must_use]
pub fn is_encrypted_key(pem: &[u8]) -> bool {
    pem.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).any(|line| {
        line.ends_with(b"-----BEGIN ENCRYPTED PRIVATE KEY-----")
            || (line.starts_with(b"Proc-Type:") && line.ends_with(b"ENCRYPTED"))
    })
}

/// Returns the public key of the first certificate in a PEM text, as `SubjectPublicKeyInfo` in DER; `None` if there is no
/// certificate.
#[must_use]
pub fn public_key(pem: &[u8]) -> Option<Vec<u8>> {
    let (certificate, _) = parse_certificates(blocks(pem)).into_iter().next()?;
    let (_, parsed) = X509Certificate::from_der(&certificate).ok()?;
    Some(parsed.public_key().raw.to_vec())
}
