//! etcd's rules for certificates that a trusted CA has signed: they must not be revoked, and must have an allowed name.

use std::path::{Path, PathBuf};

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error as TlsError};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

use crate::subject::common_name_of;
use crate::{Error, Names, Settings, pem};

/// The rules for the certificate at the other end of a connection. `Default` accepts every certificate.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rules {
    revoked: Option<PathBuf>,
    /// Whether the CRL applies only to certificates of its own issuer. etcd's listeners compare only serial numbers.
    compares_issuer: bool,
    names: Names,
}

impl Rules {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            revoked: settings.revoked.clone(),
            compares_issuer: false,
            names: settings.names.clone(),
        }
    }

    /// Returns the rules for dialled peers. Their server certificates may have another CA than the CRL, with the same serial numbers.
    pub(crate) fn for_servers(settings: &Settings) -> Self {
        Self { compares_issuer: true, ..Self::new(settings) }
    }

    /// Returns the same rules, but for any name.
    pub(crate) fn without_names(self) -> Self {
        Self { names: Names::Any, ..self }
    }

    /// Checks a certificate and its intermediate certificates. A name that is not allowed gives
    /// [`CertificateError::NotValidForName`].
    pub(crate) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
    ) -> Result<(), TlsError> {
        if let Some(path) = &self.revoked {
            check_revoked(path, self.compares_issuer, std::iter::once(leaf).chain(others))?;
        }
        check_names(&self.names, leaf)
    }
}

/// Returns true if the allowed names describe only client certificates: the settings have a separate client certificate, and
/// their own server certificate has none of the names.
pub(crate) fn names_only_clients(settings: &Settings) -> Result<bool, Error> {
    let (Some(server), Some(_)) = (&settings.pair, &settings.client_pair) else { return Ok(false) };
    let chain = pem::certificates(&server.certificate)?;
    Ok(chain.first().is_some_and(|leaf| check_names(&settings.names, leaf).is_err()))
}

/// Reads the revocation list at each call, since it can be replaced while the member runs.
fn check_revoked<'a>(
    path: &Path,
    compares_issuer: bool,
    presented: impl Iterator<Item = &'a CertificateDer<'a>>,
) -> Result<(), TlsError> {
    let refuse = |text: String| TlsError::General(text);
    let bytes =
        std::fs::read(path).map_err(|error| refuse(format!("open {}: {error}", path.display())))?;
    let der = match x509_parser::pem::parse_x509_pem(&bytes) {
        Ok((_, pem)) => pem.contents,
        Err(_) => bytes,
    };
    let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| {
        refuse(format!("{}: it is not a certificate revocation list (CRL)", path.display()))
    })?;
    for certificate in presented {
        let (_, parsed) = X509Certificate::from_der(certificate)
            .map_err(|_| TlsError::InvalidCertificate(CertificateError::BadEncoding))?;
        // Names are compared as text, because the same name has several encodings.
        if compares_issuer && parsed.issuer().to_string() != list.issuer().to_string() {
            continue;
        }
        let serial = &parsed.tbs_certificate.serial;
        if list.iter_revoked_certificates().any(|revoked| &revoked.user_certificate == serial) {
            return Err(refuse(format!("transport: certificate serial {serial:x} revoked")));
        }
    }
    Ok(())
}

pub(crate) fn check_names(names: &Names, leaf: &CertificateDer<'_>) -> Result<(), TlsError> {
    let is_accepted = match names {
        Names::Any => true,
        Names::Common(allowed) => {
            let (_, parsed) = X509Certificate::from_der(leaf)
                .map_err(|_| TlsError::InvalidCertificate(CertificateError::BadEncoding))?;
            allowed.contains(&common_name_of(&parsed))
        }
        Names::Hosts(hosts) => {
            // A certificate that rustls cannot read (X.509 v1) has no host names.
            let parsed = ParsedCertificate::try_from(leaf);
            parsed.is_ok_and(|parsed| {
                hosts.iter().any(|host| {
                    ServerName::try_from(host.as_str()).is_ok_and(|name| {
                        rustls::client::verify_server_name(&parsed, &name).is_ok()
                    })
                })
            })
        }
    };
    match is_accepted {
        true => Ok(()),
        // The client gets the alert "bad certificate". For host names, rustls itself uses a variant that contains the names.
        false => Err(TlsError::InvalidCertificate(CertificateError::NotValidForName)),
    }
}
