//! etcd's rules for certificates that a trusted CA has signed: they must not be revoked, and must have an allowed name.

use locks::Mutex;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error as TlsError};

use crate::crl::Crl;
use crate::file_backed::FileBacked;
use crate::files::read_trusted;
use crate::x509::{self, Purpose};
use crate::{Certificate, Error, FileKind, FileStatus, Names, Settings, pem};

/// The rules for the certificate at the other end of a connection. `Default` accepts every certificate.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    revoked: Option<FileBacked<Vec<Crl>>>,
    /// Whether the CRL applies only to certificates of its own issuer. etcd's listeners compare only serial numbers.
    compares_issuer: bool,
    /// `None` if names are not checked. The number counts the changes.
    names: Option<Mutex<(Names, u64)>>,
}

impl Rules {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            revoked: settings
                .revoked
                .clone()
                .map(|path| FileBacked::new(vec![path.clone()], move |_| Crl::read_all(&path))),
            compares_issuer: false,
            names: Some(Mutex::new((settings.names.clone(), 0))),
        }
    }

    /// Returns the rules for dialled peers. Their server certificates may have another CA than the CRL, with the same serial numbers.
    pub(crate) fn for_servers(settings: &Settings) -> Self {
        Self { compares_issuer: true, ..Self::new(settings) }
    }

    /// Returns the same rules, but for any name.
    pub(crate) fn without_names(self) -> Self {
        Self { names: None, ..self }
    }

    /// Replaces the allowed names, unless these rules are for any name.
    pub(crate) fn set_names(&self, names: &Names) {
        if let Some(mut present) = self.names.as_ref().map(Mutex::lock)
            && present.0 != *names
        {
            *present = (names.clone(), present.1 + 1);
        }
    }

    /// Checks a certificate and its intermediate certificates. A name that is not allowed gives
    /// [`CertificateError::NotValidForName`].
    pub(crate) fn check(&self, leaf: &Certificate, others: &[Certificate]) -> Result<(), TlsError> {
        if let Some(file) = &self.revoked {
            let lists = file.current().map_err(TlsError::General)?;
            // etcd reads only the first list.
            let is_revoked = |found: &&Certificate| {
                lists
                    .iter()
                    .zip(0..)
                    .any(|(list, at)| list.revokes(found, self.compares_issuer || at > 0))
            };
            if let Some(Certificate { serial, .. }) =
                [leaf].into_iter().chain(others).find(is_revoked)
            {
                return Err(TlsError::General(format!(
                    "transport: certificate serial {serial} revoked"
                )));
            }
        }
        // The client gets the alert "bad certificate".
        let is_allowed = self.names.as_ref().is_none_or(|names| names.lock().0.allow(leaf));
        is_allowed.then_some(()).ok_or(CertificateError::NotValidForName.into())
    }

    /// Reloads the CRL if its file has changed. Blocks.
    pub(crate) fn reload(&self) {
        if let Some(file) = &self.revoked {
            // If the file has never been usable, `check` refuses each certificate with this error.
            let _ = file.reload();
        }
    }

    /// Returns a number that grows with each new CRL, and each change of the names.
    pub(crate) fn version(&self) -> u64 {
        let of_names = self.names.as_ref().map_or(0, |names| names.lock().1);
        self.revoked.as_ref().map_or(0, FileBacked::version) + of_names
    }

    pub(crate) fn crl_status(&self) -> Option<FileStatus> {
        let file = self.revoked.as_ref()?;
        let in_use = file
            .reload()
            .map(|lists| lists.iter().filter_map(Crl::in_use).collect())
            .unwrap_or_default();
        let trust = file.current().ok().and_then(|lists| {
            crate::files::summary("revoked", lists.iter().flat_map(|list| &list.serials).collect())
        });
        Some(FileStatus { kind: FileKind::Crl, in_use, trust, error: file.error() })
    }
}

/// Returns true if the allowed names describe only client certificates: the settings have a separate client certificate, and
/// their own server certificate has none of the names.
pub(crate) fn names_only_clients(settings: &Settings) -> Result<bool, Error> {
    let (Some(server), Some(_)) = (&settings.pair, &settings.client_pair) else { return Ok(false) };
    let chain = pem::certificates(&server.certificate)?;
    Ok(!settings.names.allow(&Certificate::parse_in(&server.certificate, &chain[0])?))
}

/// Returns the subject of a CA whose client certificates also open the peer port, where no users and roles apply.
///
/// # Errors
/// A CA file is unusable.
pub fn shared_ca(clients: &Settings, peers: &Settings) -> Result<Option<String>, Error> {
    let (Some(of_clients), Some(of_peers), Names::Any) =
        (&clients.trusted_ca, &peers.trusted_ca, &peers.names)
    else {
        return Ok(None);
    };
    let read = |path| read_trusted(Some(path), Purpose::Client).map(|trusted| trusted.certificates);
    let (of_clients, of_peers) = (read(of_clients)?, read(of_peers)?);
    let opens = |ca: &&Certificate| {
        of_peers.iter().any(|other| other.is_same_holder(ca))
            || x509::verify(ca, &of_clients, &of_peers, Purpose::Client, UnixTime::now()).is_ok()
    };
    Ok(of_clients.iter().find(opens).map(|ca| ca.subject.clone()))
}

impl Names {
    pub(crate) fn allow(&self, leaf: &Certificate) -> bool {
        match self {
            Self::Any => true,
            Self::Common(allowed) => allowed.contains(&leaf.common_name),
            Self::Hosts(hosts) => hosts.iter().any(|host| leaf.check_host(host).is_ok()),
        }
    }
}
