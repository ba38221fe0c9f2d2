//! Certificates for tests. Every function panics if it fails.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};

use rcgen::{CertificateParams, KeyPair, KeyUsagePurpose, SerialNumber, date_time_ymd};

/// A CA and its key.
pub type Issuer = rcgen::CertifiedIssuer<'static, KeyPair>;

/// Returns the content of a certificate, which the caller may change. An empty `name` gives no common name.
#[must_use]
pub fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let mut params =
        CertificateParams::new(Vec::from_iter(hosts.iter().map(|&host| host.to_owned()))).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    if !name.is_empty() {
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
    }
    params
}

/// Creates a CA, and writes its certificate.
#[must_use]
pub fn ca(mut params: CertificateParams, file: &Path) -> Issuer {
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let issuer =
        Issuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
    std::fs::write(file, issuer.pem()).unwrap();
    issuer
}

/// Writes a certificate to `NAME.pem` and its new key to `NAME-key.pem`, and returns their paths.
#[must_use]
pub fn sign(
    issuer: &Issuer,
    params: &CertificateParams,
    folder: &Path,
    name: &str,
) -> [PathBuf; 2] {
    let (key, files) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        ["", "-key"].map(|end| folder.join(format!("{name}{end}.pem"))),
    );
    std::fs::write(&files[1], key.serialize_pem()).unwrap();
    std::fs::write(&files[0], params.signed_by(&key, issuer).unwrap().pem()).unwrap();
    files
}

/// Returns a revocation list.
pub fn revoke(
    issuer: &Issuer,
    serials: impl IntoIterator<Item = SerialNumber>,
) -> rcgen::CertificateRevocationList {
    let date = date_time_ymd(2024, 1, 1);
    let revoked = |serial_number| rcgen::RevokedCertParams {
        serial_number,
        revocation_time: date,
        reason_code: None,
        invalidity_date: None,
    };
    let list = rcgen::CertificateRevocationListParams {
        this_update: date,
        next_update: date_time_ymd(2044, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: serials.into_iter().map(revoked).collect(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    list.signed_by(issuer).unwrap()
}
