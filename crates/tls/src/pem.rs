//! Reads certificates and private keys from PEM files.
//!
//! A certificate can also be in the form of `openssl x509 -trustout`: a `TRUSTED CERTIFICATE` block, in which trust
//! settings follow the certificate. Bundles in this form also contain certificates that are not trusted, so `authorities`
//! leaves them out.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::{Any, Class, Tag, oid};
use x509_parser::oid_registry::Oid;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::Error;
use crate::x509::Purpose;

/// The error text for an encrypted private key. It says what to do.
pub const ENCRYPTED_KEY: &str = "the private key is encrypted, which is not supported; store it without a passphrase: \
     openssl pkey -in FILE -out NEW_FILE";

/// Largest file. CRLs of large CAs have tens of megabytes.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A block of a PEM file.
#[derive(Debug)]
pub struct Block {
    /// The text after `BEGIN`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
    /// Its lines in the file.
    pub place: Range<usize>,
}

/// Returns the well-formed blocks of a PEM text. Like Go, it skips all other text.
#[must_use]
pub fn blocks(pem: &[u8]) -> Vec<Block> {
    let (mut found, mut open, mut body, mut end) = (Vec::new(), None, Vec::new(), 0);
    for line in pem.split_inclusive(|byte| *byte == b'\n') {
        let start = end;
        end += line.len();
        let label =
            |prefix: &[u8]| line.trim_ascii_end().strip_prefix(prefix)?.strip_suffix(b"-----");
        if let Some(label) = label(b"-----BEGIN ") {
            (open, body) = (Some((label, start)), Vec::new());
        } else if let Some(rest) = line.strip_prefix(b"-----END ") {
            if let (Some((label, start)), Ok(der)) =
                (open.take(), STANDARD_NO_PAD.decode(std::mem::take(&mut body)))
                && rest.strip_prefix(label).is_some_and(|rest| rest.starts_with(b"-----"))
            {
                found.push(Block {
                    label: String::from_utf8_lossy(label).into_owned(),
                    der,
                    place: start..end,
                });
            }
        } else if !line.contains(&b':') {
            body.extend(line.iter().filter(|byte| !byte.is_ascii_whitespace() && **byte != b'='));
        }
    }
    found
}

/// Returns the label and content of every block, for a file in which a skipped block would give access. A block may begin anywhere: after a
/// BOM, an indentation, or the end of the block before it.
pub(crate) fn all_blocks(pem: &[u8]) -> Result<Vec<(String, Vec<u8>)>, &'static str> {
    // Some C programs write the end of their string.
    let pem = pem.strip_suffix(&[0]).unwrap_or(pem);
    if pem.iter().any(|byte| *byte < b'\t') {
        return Err(
            "it is neither DER nor PEM: it may be UTF-16, cut off, or a mix of both formats",
        );
    }
    let text = String::from_utf8_lossy(pem).replace('\r', "\n");
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ").replace("-----END ", "\n-----END ");
    let found = blocks(text.as_bytes());
    if ["-BEGIN", "-END"]
        .iter()
        .any(|marker| text.matches(&format!("---{marker}")).count() != found.len())
    {
        return Err("a PEM block is cut off or malformed");
    }
    Ok(found.into_iter().map(|block| (block.label, block.der)).collect())
}

/// The last content of each pipe, by its inode. A pipe such as `<(command)` gives its content only once, and each client reads its files.
static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Reads a file of limited size. A pipe that is empty gives its last content again.
///
/// # Errors
/// The file cannot be read, or is too large.
pub fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let file = File::open(path).map_err(|source| Error::file(path, source))?;
    let Some(pipe) = file.metadata().ok().filter(|metadata| metadata.file_type().is_fifo()) else {
        return read_limited(file, path);
    };
    // Under the lock, so that two readers do not each get a part.
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    let (bytes, last) =
        (read_limited(file, path)?, pipes.entry((pipe.dev(), pipe.ino())).or_default());
    if !bytes.is_empty() {
        *last = bytes;
    }
    Ok(last.clone())
}

fn read_limited(file: File, path: &Path) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let read = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
    if read.map_err(|source| Error::file(path, source))? as u64 == FILE_BYTES_MAX {
        return Err(Error::content(path, "the file is too large"));
    }
    Ok(bytes)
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
    Ok(certificates_with_settings(path)?.into_iter().map(|(certificate, _)| certificate).collect())
}

/// Returns the certificates of a PEM file that are trusted to sign, or to be, certificates for this purpose. There is at
/// least one.
pub(crate) fn authorities(
    path: &Path,
    purpose: Purpose,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut trusted = Vec::new();
    for (certificate, settings) in certificates_with_settings(path)? {
        let damaged = || Error::content(path, "a certificate is followed by unknown data");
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
            path,
            format!("the trust settings of its certificates do not allow {usage}"),
        )),
        false => Ok(trusted),
    }
}

fn certificates_with_settings(path: &Path) -> Result<Vec<WithSettings>, Error> {
    let all = parse_certificates(&read(path)?);
    match all.is_empty() {
        true => Err(Error::content(path, "it contains no PEM certificate")),
        false => Ok(all),
    }
}

fn parse_certificates(pem: &[u8]) -> Vec<WithSettings> {
    let split = |Block { der: whole, .. }| {
        // Damaged data stay together: whoever parses the certificate reports them.
        let len = Any::from_der(&whole).map_or(whole.len(), |(rest, _)| whole.len() - rest.len());
        let (certificate, settings) = whole.split_at(len);
        (CertificateDer::from(certificate.to_vec()), settings.to_vec())
    };
    let is_certificate = |block: &Block| {
        ["CERTIFICATE", "TRUSTED CERTIFICATE", "X509 CERTIFICATE"].contains(&block.label.as_str())
    };
    blocks(pem).into_iter().filter(is_certificate).map(split).collect()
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
    let bytes = read(path)?;
    let mut keys = blocks(&bytes).into_iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
    keys.find_map(|block| PrivateKeyDer::try_from(block.der).ok()).ok_or_else(|| {
        match is_encrypted_key(&bytes) {
            true => Error::content(path, ENCRYPTED_KEY),
            false => Error::content(path, "it contains no PEM block of the expected type"),
        }
    })
}

/// Whether a PEM text contains an encrypted private key, in either of the two forms that OpenSSL writes. To be called if
/// no key can be read from the text.
#[must_use]
pub fn is_encrypted_key(pem: &[u8]) -> bool {
    pem.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).any(|line| {
        line == b"-----BEGIN ENCRYPTED PRIVATE KEY-----"
            || (line.starts_with(b"Proc-Type:") && line.ends_with(b"ENCRYPTED"))
    })
}

/// Returns the public key of the first certificate in a PEM text, as `SubjectPublicKeyInfo` in DER; `None` if there is no
/// certificate.
#[must_use]
pub fn public_key(pem: &[u8]) -> Option<Vec<u8>> {
    let (certificate, _) = parse_certificates(pem).into_iter().next()?;
    let (_, parsed) = X509Certificate::from_der(&certificate).ok()?;
    Some(parsed.public_key().raw.to_vec())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn pipe_can_be_read_twice() {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"content").unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        for _ in 0..2 {
            assert_eq!(read(Path::new(&path)).unwrap(), b"content");
        }
    }
}
