//! Certificates for the client side or the peer side of a member.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::SerialNumber;
use testenv::pki::{self, Issuer};
use tls::{Pair, Settings};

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
        let local =
            |issuer: &Issuer, kind: &str| sign_local(issuer, dir, &format!("{kind}-{side}"));
        let (ca, crl) = (dir.join(format!("{side}-ca.pem")), dir.join(format!("{side}.crl")));
        let issuer = pki::ca(pki::params(side, &[]), &ca);
        let foreign = pki::ca(pki::params("foreign", &[]), &dir.join("foreign-ca.pem"));
        fs::write(&crl, pki::revoke(&issuer, [serial(&format!("unwanted-{side}"))]).der()).unwrap();
        Self {
            side,
            ca,
            crl,
            good: local(&issuer, "good"),
            unwanted: local(&issuer, "unwanted"),
            elsewhere: sign(&issuer, dir, &format!("elsewhere-{side}"), &["127.0.0.2"]),
            foreign: local(&foreign, "foreign"),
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

fn serial(name: &str) -> SerialNumber {
    SerialNumber::from_slice(name.as_bytes())
}

fn sign_local(issuer: &Issuer, dir: &Path, name: &str) -> Pair {
    sign(issuer, dir, name, &[&format!("{name}.test"), "127.0.0.1", super::member::HOST])
}

fn sign(issuer: &Issuer, dir: &Path, name: &str, hosts: &[&str]) -> Pair {
    let mut params = pki::params(name, hosts);
    params.serial_number = Some(serial(name));
    let [certificate, key] = pki::sign(issuer, &params, dir, name);
    Pair { certificate, key }
}
