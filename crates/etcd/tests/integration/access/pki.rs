//! Certificates for the client side or the peer side of a member.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use tls::{Pair, Settings};

type Issuer = CertifiedIssuer<'static, KeyPair>;

/// A CA and its certificates, as files.
pub(crate) struct Pki {
    /// `client` or `peer`.
    pub(crate) side: &'static str,
    pub(crate) ca: PathBuf,
    /// Revokes `unwanted`.
    pub(crate) crl: PathBuf,
    /// Has the common name `good-SIDE` and the host name `good-SIDE.test`.
    pub(crate) good: Pair,
    /// Has other names.
    pub(crate) unwanted: Pair,
    /// Is valid for another address than 127.0.0.1.
    pub(crate) elsewhere: Pair,
    /// Is signed by another CA.
    pub(crate) foreign: Pair,
    issuer: Issuer,
    dir: PathBuf,
}

impl Pki {
    pub(crate) fn new(dir: &Path, side: &'static str) -> Self {
        let issuer = new_issuer(side);
        let local =
            |issuer: &Issuer, kind: &str| sign_local(issuer, dir, &format!("{kind}-{side}"));
        let (ca, crl) = (dir.join(format!("{side}-ca.pem")), dir.join(format!("{side}.crl")));
        fs::write(&ca, issuer.pem()).unwrap();
        let date = rcgen::date_time_ymd(2024, 1, 1);
        let list = CertificateRevocationListParams {
            this_update: date,
            next_update: rcgen::date_time_ymd(2044, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: serial(&format!("unwanted-{side}")),
                revocation_time: date,
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        fs::write(&crl, list.signed_by(&issuer).unwrap().der()).unwrap();
        Self {
            side,
            ca,
            crl,
            good: local(&issuer, "good"),
            unwanted: local(&issuer, "unwanted"),
            elsewhere: sign(
                &issuer,
                dir,
                &format!("elsewhere-{side}"),
                vec!["127.0.0.2".to_owned()],
            ),
            foreign: local(&new_issuer("foreign"), "foreign"),
            issuer,
            dir: dir.to_owned(),
        }
    }

    /// Signs another certificate for this machine.
    pub(crate) fn sign(&self, name: &str) -> Pair {
        sign_local(&self.issuer, &self.dir, name)
    }

    /// Returns the settings of a caller or a listener that presents this certificate and trusts the CA.
    pub(crate) fn settings(&self, pair: &Pair) -> Settings {
        Settings {
            pair: Some(pair.clone()),
            trusted_ca: Some(self.ca.clone()),
            ..Settings::default()
        }
    }
}

fn new_issuer(name: &str) -> Issuer {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn serial(name: &str) -> SerialNumber {
    SerialNumber::from_slice(name.as_bytes())
}

fn sign_local(issuer: &Issuer, dir: &Path, name: &str) -> Pair {
    let hosts =
        vec![format!("{name}.test"), "127.0.0.1".to_owned(), super::member::HOST.to_owned()];
    sign(issuer, dir, name, hosts)
}

fn sign(issuer: &Issuer, dir: &Path, name: &str, hosts: Vec<String>) -> Pair {
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial(name));
    let key = KeyPair::generate().unwrap();
    let pair = Pair {
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}-key.pem")),
    };
    fs::write(&pair.certificate, params.signed_by(&key, issuer).unwrap().pem()).unwrap();
    fs::write(&pair.key, key.serialize_pem()).unwrap();
    pair
}
