//! The certificates, CAs and CRLs in use, for the metrics and `etcdctl doctor`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use locks::{Mutex, MutexGuard};
use tls::{Acceptor, Connector, FileKind, FileStatus};

use crate::config::Config;

#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// The acceptors of clients and of peers, and the connector for peers.
    pub(crate) users: OnceLock<(Option<Acceptor>, Option<Acceptor>, Option<Connector>)>,
    /// Held only to copy or replace it.
    last: Mutex<TlsStatus>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct TlsStatus {
    /// By the flag that names the file.
    pub(crate) files: BTreeMap<String, FileStatus>,
    /// See [`tls::shared_ca`].
    pub(crate) shared_ca: Option<String>,
}

impl Certificates {
    pub(crate) fn last(&self) -> MutexGuard<'_, TlsStatus> {
        self.last.lock()
    }

    /// Replaces the names that the certificates of peers may have.
    pub(crate) fn set_peer_names(&self, names: &tls::Names) {
        if let Some((_, acceptor, connector)) = self.users.get() {
            acceptor.iter().for_each(|acceptor| acceptor.set_names(names));
            connector.iter().for_each(|connector| connector.set_names(names));
        }
    }

    /// Reloads the files that have changed, and renews generated certificates. Blocks.
    pub(crate) fn refresh(&self, config: &Config) -> TlsStatus {
        let Some((clients, peers, connector)) = self.users.get() else {
            return TlsStatus::default();
        };
        let of_peers = connector
            .iter()
            .flat_map(Connector::files)
            .chain(peers.iter().flat_map(Acceptor::files));
        let of_clients =
            clients.iter().flat_map(Acceptor::files).map(|file| (flag(file.kind, ""), file));
        let files =
            of_clients.chain(of_peers.map(|file| (flag(file.kind, "peer-"), file))).collect();
        let shared_ca = match clients.is_some() && peers.is_some() {
            true => tls::shared_ca(&config.client_tls, &config.peer_tls),
            false => Ok(None),
        };
        let mut last = self.last();
        // `files` has the error of a CA file, whose previous content stays in use.
        let shared_ca = shared_ca.unwrap_or_else(|_| last.shared_ca.clone());
        *last = TlsStatus { files, shared_ca };
        last.clone()
    }
}

fn flag(kind: FileKind, prefix: &str) -> String {
    let name = match kind {
        FileKind::Pair => "cert-file",
        FileKind::Generated => "auto-tls",
        FileKind::ClientPair => "client-cert-file",
        FileKind::TrustedCa => "trusted-ca-file",
        FileKind::Crl if prefix.is_empty() => "client-crl-file",
        FileKind::Crl => "crl-file",
    };
    format!("{prefix}{name}")
}
