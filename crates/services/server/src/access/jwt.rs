//! JSON Web Tokens (RFC 7519): signed tokens that contain the user name.
//!
//! Members store nothing about them, so a token is valid until it expires, even if its user is deleted. But it contains the
//! auth revision at which it was created: after any change of users or roles, it no longer gives access to keys.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jsonwebtoken::jwk::{Jwk, ThumbprintHash};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};

use super::Identity;
use super::tokens::{TokenError, TokenOptionsError};

const METHOD: &str = "sign-method";
pub(super) const PUBLIC_KEY: &str = "pub-key";
pub(super) const PRIVATE_KEY: &str = "priv-key";
const TTL: &str = "ttl";

/// End of the line before a public key in PEM, in both forms of RSA keys.
const KEY_MARK: &[u8] = b"PUBLIC KEY-----";

/// Default lifetime, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_secs(5 * 60);

/// Signs and verifies tokens; without a private key, only verifies them.
pub(crate) struct Jwt {
    algorithm: Algorithm,
    /// `None` if only the public key is configured.
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
    validation: Validation,
    pub(super) ttl: Duration,
}

impl fmt::Debug for Jwt {
    /// Leaves the keys out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt")
            .field("algorithm", &self.algorithm)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

/// Claims of a token that this member signs.
#[derive(Debug, Serialize)]
struct Claims<'a> {
    exp: i64,
    revision: u64,
    username: &'a str,
}

/// Claims of a received token. As in JSON, numbers may have a fraction.
#[derive(Debug, Deserialize)]
struct Claimed {
    revision: f64,
    username: String,
}

/// Options of the tokens, with the contents of the key files.
pub(super) struct JwtOptions {
    pub(super) method: String,
    pub(super) public: Option<Vec<u8>>,
    pub(super) private: Option<Vec<u8>>,
    pub(super) ttl: Duration,
}

impl JwtOptions {
    /// Reads options and key files.
    pub(super) fn of(options: &BTreeMap<&str, &str>) -> Result<Self, TokenOptionsError> {
        let given = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let method = given(METHOD).ok_or(TokenOptionsError::Invalid)?;
        let ttl = match given(TTL) {
            Some(text) => parse_ttl(text).ok_or_else(|| {
                gotext::suggest_duration(text, "s")
                    .map_or(TokenOptionsError::Invalid, TokenOptionsError::Ttl)
            })?,
            None => TTL_DEFAULT,
        };
        let read = |name: &str| match given(name) {
            Some(path) => textfile::read_bytes(path.as_ref(), textfile::BYTES_MAX)
                // The key of HMAC is the bytes of its file.
                .map(|key| if method.starts_with("HS") { key } else { clean_pem(key) })
                .map(|key| Some(key).filter(|key| !key.is_empty()))
                .map_err(|source| TokenOptionsError::KeyFile { path: path.into(), source }),
            None => Ok(None),
        };
        let (public, private) = (read(PUBLIC_KEY)?.map(public_key), read(PRIVATE_KEY)?);
        let unknown: Vec<&str> = options
            .keys()
            .copied()
            .filter(|name| ![METHOD, PUBLIC_KEY, PRIVATE_KEY, TTL].contains(name))
            .collect();
        if !unknown.is_empty() {
            tracing::warn!(keys = ?unknown, "unknown JWT options");
        }
        Ok(Self { method: method.to_owned(), public, private, ttl })
    }
}

/// Returns true if these options ask for a member that only verifies tokens: they have neither `priv-key` nor an unknown option,
/// which may be a misspelling of it.
pub(super) fn asks_to_only_verify(options: &str) -> bool {
    let mut named = options.split(',').filter_map(|option| option.split_once('='));
    named.all(|(name, _)| [METHOD, PUBLIC_KEY, TTL].contains(&name))
}

impl Jwt {
    pub(super) fn of(given: JwtOptions) -> Result<Self, TokenOptionsError> {
        let JwtOptions { method, public, private, ttl } = given;
        let algorithm: Algorithm = method.parse().map_err(|_| TokenOptionsError::Invalid)?;
        let (signing, verifying) = keys(algorithm, public, private)?;
        let mut validation = Validation::new(algorithm);
        // As in the Go library that etcd uses, no claim is required, and times are checked to the second.
        validation.required_spec_claims.clear();
        validation.leeway = 0;
        validation.validate_nbf = true;
        validation.validate_aud = false;
        let jwt = Self { algorithm, signing, verifying, validation, ttl };
        jwt.check_pair()?;
        Ok(jwt)
    }

    /// Identifies the method and the public key. HMAC has only a secret, and its hash would allow guessing it offline.
    pub(super) fn public_identity(&self) -> Vec<u8> {
        let key = Jwk::from_decoding_key(&self.verifying, None).ok().filter(|_| !self.is_hmac());
        let thumbprint = key.and_then(|key| key.thumbprint(ThumbprintHash::SHA256).ok());
        format!("{:?} {}", self.algorithm, thumbprint.unwrap_or_default()).into_bytes()
    }

    pub(super) fn is_hmac(&self) -> bool {
        self.algorithm.family() == AlgorithmFamily::Hmac
    }

    pub(super) fn has_blank_secret(&self) -> bool {
        self.signing.as_ref().is_some_and(|key| key.as_bytes().trim_ascii().is_empty())
    }

    pub(super) fn is_eddsa(&self) -> bool {
        self.algorithm == Algorithm::EdDSA
    }

    /// Checks that the public key verifies a signature of the private key.
    fn check_pair(&self) -> Result<(), TokenOptionsError> {
        let Some(signing) = &self.signing else { return Ok(()) };
        const MESSAGE: &[u8] = b"a pair of keys";
        let failed = |_| TokenOptionsError::Key {
            option: PRIVATE_KEY,
            method: format!("{:?}", self.algorithm),
        };
        let signature =
            jsonwebtoken::crypto::sign(MESSAGE, signing, self.algorithm).map_err(failed)?;
        let fits =
            jsonwebtoken::crypto::verify(&signature, MESSAGE, &self.verifying, self.algorithm);
        if fits.unwrap_or(false) { Ok(()) } else { Err(TokenOptionsError::KeyMismatch) }
    }

    pub(super) fn sign(&self, user: &str, revision: u64) -> Result<String, TokenError> {
        let signing = self.signing.as_ref().ok_or(TokenError::VerifyOnly)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let exp = i64::try_from((now + self.ttl).as_secs()).unwrap_or(i64::MAX);
        let claims = Claims { exp, revision, username: user };
        jsonwebtoken::encode(&Header::new(self.algorithm), &claims, signing)
            .map_err(|_| TokenError::Failed)
    }

    pub(super) fn identify(&self, token: &str) -> Option<Identity> {
        let claimed = jsonwebtoken::decode::<Claimed>(token, &self.verifying, &self.validation)
            .map_err(|error| tracing::warn!(error = %error, "failed to parse a JWT token"))
            .ok()?
            .claims;
        Some(Identity { user: claimed.username.into(), revision: whole_revision(claimed.revision) })
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "a float becomes the nearest number of the type, and below zero nobody"
)]
pub(super) fn whole_revision(revision: f64) -> u64 {
    revision as u64
}

/// Returns the text of a public key file for the functions that parse keys: if the file contains a certificate instead of a
/// key, the key of the certificate.
fn public_key(pem: Vec<u8>) -> Vec<u8> {
    let has_key = pem.windows(KEY_MARK.len()).any(|bytes| bytes == KEY_MARK);
    match tls::public_key(&pem).filter(|_| !has_key) {
        Some(key) => tls::pem::encode("PUBLIC KEY", &key).into_bytes(),
        None => pem,
    }
}

/// Returns the decoded content of the first PEM block with this name.
pub(super) fn pem_block(pem: &[u8], name: &str) -> Option<Vec<u8>> {
    tls::pem::blocks(pem).into_iter().find(|block| block.label == name).map(|block| block.der)
}

/// Encodes the blocks of a key file again, because the JWT library has a PEM parser of its own. An encrypted key keeps its headers.
fn clean_pem(file: Vec<u8>) -> Vec<u8> {
    let blocks = textfile::to_utf8(&file).map(|text| tls::pem::blocks(&text)).unwrap_or_default();
    if blocks.is_empty() || tls::pem::is_encrypted_key(&file) {
        return file;
    }
    blocks
        .iter()
        .flat_map(|block| tls::pem::encode(&block.label, &block.der).into_bytes())
        .collect()
}

type Keys = (Option<EncodingKey>, DecodingKey);

/// Parses the signing key and the verifying key. Without a public key, it is derived from the private key.
fn keys(
    algorithm: Algorithm,
    public: Option<Vec<u8>>,
    private: Option<Vec<u8>>,
) -> Result<Keys, TokenOptionsError> {
    let family = algorithm.family();
    let wrong =
        |option| move |_| TokenOptionsError::Key { option, method: format!("{algorithm:?}") };
    if family == AlgorithmFamily::Hmac {
        // HMAC signs and verifies with one key: the bytes of the file, unchanged.
        let secret = private.ok_or(TokenOptionsError::MissingKey)?;
        let signing = EncodingKey::from_secret(&secret).map_err(wrong(PRIVATE_KEY))?;
        let verifying = DecodingKey::from_secret(&secret).map_err(wrong(PRIVATE_KEY))?;
        return Ok((Some(signing), verifying));
    }
    let signing = private
        .map(|pem| match family {
            AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(&pem),
            AlgorithmFamily::Ec => match of_sec1(&pem, algorithm) {
                Some(pkcs8) => Ok(EncodingKey::from_ec_der(&pkcs8)),
                None => EncodingKey::from_ec_pem(&pem),
            },
            AlgorithmFamily::Ed | AlgorithmFamily::Hmac => EncodingKey::from_ed_pem(&pem),
        })
        .transpose()
        .map_err(wrong(PRIVATE_KEY))?;
    let verifying = public
        .map(|pem| match family {
            AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(&pem),
            AlgorithmFamily::Ec => DecodingKey::from_ec_pem(&pem),
            AlgorithmFamily::Ed | AlgorithmFamily::Hmac => DecodingKey::from_ed_pem(&pem),
        })
        .transpose()
        .map_err(wrong(PUBLIC_KEY))?;
    let verifying = match (verifying, &signing) {
        (Some(verifying), _) => verifying,
        (None, Some(signing)) => public_half(signing, algorithm).map_err(wrong(PRIVATE_KEY))?,
        (None, None) => return Err(TokenOptionsError::MissingKey),
    };
    Ok((signing, verifying))
}

/// Converts the private key in an `EC PRIVATE KEY` block (RFC 5915), as `openssl ecparam -genkey` writes it, to PKCS #8 (RFC
/// 5958), the only form that the library reads. Returns `None` if there is no such block.
fn of_sec1(pem: &[u8], algorithm: Algorithm) -> Option<Vec<u8>> {
    /// `id-ecPublicKey`.
    const EC: [u8; 9] = [0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
    const P256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    const P384: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22];
    const SEQUENCE: u8 = 0x30;
    const OCTETS: u8 = 0x04;
    const VERSION: [u8; 3] = [0x02, 0x01, 0x00];
    let key = pem_block(pem, "EC PRIVATE KEY")?;
    let curve = if algorithm == Algorithm::ES256 { P256 } else { P384 };
    let kind = der(SEQUENCE, &[&EC[..], curve].concat());
    Some(der(SEQUENCE, &[&VERSION[..], &kind, &der(OCTETS, &key)].concat()))
}

/// Encodes a value in DER.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let used = length.iter().position(|byte| *byte != 0).unwrap_or(length.len() - 1);
    let length = length.get(used..).unwrap_or_default();
    let mut value = vec![tag];
    if content.len() > 127 {
        // The long form: the number of length bytes, and then these bytes.
        value.push(0x80 | u8::try_from(length.len()).unwrap_or(0));
    }
    value.extend_from_slice(length);
    value.extend_from_slice(content);
    value
}

fn public_half(
    signing: &EncodingKey,
    algorithm: Algorithm,
) -> jsonwebtoken::errors::Result<DecodingKey> {
    /// The bytes before the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
    const ED_PREFIX: [u8; 16] = [
        0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04,
        0x20,
    ];
    // Version 2 of PKCS #8 has further fields behind the key, which the library does not accept here. So rebuild the key as
    // version 1.
    let plain = match signing.as_bytes().get(ED_PREFIX.len()..ED_PREFIX.len() + 32) {
        Some(key) if algorithm.family() == AlgorithmFamily::Ed => {
            &EncodingKey::from_ed_der(&[&ED_PREFIX, key].concat())
        }
        _ => signing,
    };
    DecodingKey::from_jwk(&Jwk::from_encoding_key(plain, algorithm)?)
}

/// Parses a lifetime in Go's notation, such as `10m`. A negative one is invalid.
fn parse_ttl(text: &str) -> Option<Duration> {
    let nanos = gotext::parse_duration(text).ok()?;
    u64::try_from(nanos).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests;
