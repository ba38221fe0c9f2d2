//! Creates CAs, certificates and CRLs. All keys are ECDSA P-256, which every client of etcd supports.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, RevokedCertParams,
    SerialNumber,
};
use tls::Certificate;

use crate::{BACKDATING_SECONDS, DAY_SECONDS, Error, format_time, now, refuse};

/// The names in a certificate.
pub(crate) struct Subject {
    pub(crate) name: String,
    /// The name is an organizational unit instead of the common name, so it stands for no user.
    pub(crate) is_anonymous: bool,
    /// Empty if the certificate is only for a client.
    pub(crate) hosts: Vec<String>,
}

/// A CA of [`crate::Pki`] with its key.
pub(crate) struct Ca {
    issuer: Issuer<'static, KeyPair>,
    not_before: i64,
    pub(crate) not_after: i64,
}

impl Ca {
    /// Returns a new CA, and its certificate and key in PEM.
    pub(crate) fn create(
        name: &str,
        since: i64,
        days: u32,
    ) -> Result<(Self, String, String), Error> {
        let (key, not_after) =
            (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, days_from_now(days));
        let (mut params, not_before) =
            (ca_params(name, not_after), since.min(now()) - BACKDATING_SECONDS);
        params.not_before = time(not_before).into();
        let (certificate, key_pem) = (params.self_signed(&key)?.pem(), key.serialize_pem());
        Ok((Self { issuer: Issuer::new(params, key), not_before, not_after }, certificate, key_pem))
    }

    pub(crate) fn load(
        name: &str,
        certificate_file: &Path,
        key_file: &Path,
    ) -> Result<Self, Error> {
        let (certificate, key) = load_pair(certificate_file, key_file)?;
        if certificate.subject != format!("CN={name}") {
            return refuse(format!(
                "{} is not the CA {name:?} that this folder was created with",
                certificate_file.display()
            ));
        }
        let tls::Validity { not_before, not_after } = certificate.validity;
        Ok(Self { issuer: Issuer::new(ca_params(name, not_after), key), not_before, not_after })
    }

    /// Returns a certificate in PEM. It does not outlive this CA.
    pub(crate) fn issue(
        &self,
        subject: &Subject,
        days: u32,
        (key, serial): (&impl PublicKeyData, u128),
    ) -> Result<String, Error> {
        if self.not_after <= now() {
            return refuse(format!(
                "the CA expired at {}; replace it with `etcdutl pki rotate-ca`",
                format_time(self.not_after)
            ));
        }
        if now() < self.not_before {
            return refuse(format!(
                "the CA is not valid before {}; correct this machine's clock, or replace the CA with `etcdutl pki rotate-ca`",
                format_time(self.not_before)
            ));
        }
        let mut params = params(&subject.name, serial, days_from_now(days).min(self.not_after));
        if subject.is_anonymous {
            params.distinguished_name = DistinguishedName::new();
            params.distinguished_name.push(DnType::OrganizationalUnitName, subject.name.as_str());
        }
        params.subject_alt_names = CertificateParams::new(subject.hosts.clone())?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // etcd's JSON gateway dials its own member with the server certificate.
        params.extended_key_usages =
            if subject.hosts.is_empty() { vec![ClientAuth] } else { vec![ServerAuth, ClientAuth] };
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }

    /// Returns a CRL in DER, because etcd 3.7 reads no other form. It needs no update while this CA is valid.
    pub(crate) fn crl(
        &self,
        number: u64,
        revoked: &BTreeMap<String, i64>,
    ) -> Result<Vec<u8>, Error> {
        let entry = |(serial, at): (&String, &i64)| match u128::from_str_radix(serial, 16) {
            Ok(serial) => Ok(RevokedCertParams {
                serial_number: serial_number(serial),
                revocation_time: time(*at).into(),
                reason_code: None,
                invalidity_date: None,
            }),
            Err(_) => refuse(format!("etcdutl pki has not issued the serial number {serial:?}")),
        };
        let params = CertificateRevocationListParams {
            this_update: time(now() - BACKDATING_SECONDS).into(),
            next_update: time(self.not_after.max(now())).into(),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect::<Result<_, _>>()?,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(params.signed_by(&self.issuer)?.der().to_vec())
    }
}

/// Reads a key, and the certificate for it that is valid the longest.
pub(crate) fn load_pair(
    certificate_file: &Path,
    key_file: &Path,
) -> Result<(Certificate, KeyPair), Error> {
    let certificates = Certificate::read_all(certificate_file)?;
    let Ok(key) = KeyPair::try_from(&tls::pem::private_key(key_file)?) else {
        return refuse(format!(
            "{}: the key is damaged, or of an unsupported type or size",
            key_file.display()
        ));
    };
    let matching = certificates
        .into_iter()
        .filter(|certificate| certificate.public_key() == key.subject_public_key_info());
    match matching.max_by_key(|certificate| certificate.validity.not_after) {
        Some(certificate) => Ok((certificate, key)),
        None => refuse(format!(
            "the key {} does not match the certificate {}",
            key_file.display(),
            certificate_file.display()
        )),
    }
}

/// Returns a positive number that has 16 bytes in DER.
pub(crate) fn random_serial() -> u128 {
    rand::random::<u128>() >> 2 | 1 << 126
}

pub(crate) fn days_from_now(days: u32) -> i64 {
    now() + i64::from(days) * DAY_SECONDS
}

/// The end of the year 9999, the latest time in a certificate.
pub(crate) const TIME_MAX: i64 = 253_402_300_799;

fn time(seconds: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.clamp(0, TIME_MAX).unsigned_abs())
}

fn serial_number(serial: u128) -> SerialNumber {
    SerialNumber::from_slice(&serial.to_be_bytes())
}

fn params(common_name: &str, serial: u128, not_after: i64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(serial_number(serial));
    (params.not_before, params.not_after) =
        (time(now() - BACKDATING_SECONDS).into(), time(not_after).into());
    params
}

fn ca_params(name: &str, not_after: i64) -> CertificateParams {
    let mut params = params(name, random_serial(), not_after);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}
