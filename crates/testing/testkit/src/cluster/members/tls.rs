//! Clusters with TLS and client certificates on both ports. `etcdutl pki` issues the certificates, and the cluster's own
//! clients have that of the user `root`.
//!
//! A simpler kind of cluster has only a server certificate for the client port, from `openssl`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{Cluster, Config, Environment};
use crate::api::{Api, Channel};
use crate::cluster::certificate::Authority;
use crate::process;

/// The variables of a member that name a file in its directory of the pki.
const FILES: [(&str, &str); 6] = [
    ("ETCD_CERT_FILE", "server.pem"),
    ("ETCD_KEY_FILE", "server-key.pem"),
    ("ETCD_TRUSTED_CA_FILE", "client-ca.pem"),
    ("ETCD_PEER_CERT_FILE", "peer.pem"),
    ("ETCD_PEER_KEY_FILE", "peer-key.pem"),
    ("ETCD_PEER_TRUSTED_CA_FILE", "peer-ca.pem"),
];

impl Cluster {
    /// Like [`Self::start`], with TLS. Members cannot be added later, because they would have no certificates.
    pub async fn start_with_tls(config: Config, etcdutl: &Path) -> Result<Self> {
        let mut cluster = Self::new(config, Environment::default()).await?;
        for node in &mut cluster.nodes {
            for url in [&mut node.client_url, &mut node.listen_peer_url, &mut node.peer_url] {
                *url = url.replacen("http:", "https:", 1);
            }
        }
        let peers: Vec<String> =
            cluster.nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url)).collect();
        let mut init = Command::new(etcdutl);
        init.args(["pki", "init"]).arg(cluster.pki()).args(["--initial-cluster", &peers.join(",")]);
        process::output(&mut init).await?;

        for index in 0..cluster.nodes.len() {
            let files = cluster.pki().join("members").join(&cluster.nodes[index].name);
            for (name, file) in FILES {
                cluster.set_variable(index, name, &files.join(file).to_string_lossy());
            }
            cluster.set_variable(index, "ETCD_CLIENT_CERT_AUTH", "true");
            cluster.set_variable(index, "ETCD_PEER_CLIENT_CERT_AUTH", "true");
            cluster.nodes[index].api = Api::on(cluster.tls_channel(index)?);
        }
        cluster.bootstrap().await
    }

    /// Like [`Self::start`], with TLS on the client port. The members share a certificate, and ask their clients for none.
    pub(crate) async fn start_with_server_certificate(config: Config) -> Result<Self> {
        let mut cluster = Self::new(config, Environment::default()).await?;
        let folder = cluster.pki();
        let authority = Authority::new(&folder, &[])?;
        for name in ["server", "renewed"] {
            let extensions = "subjectAltName=IP:127.0.0.1,DNS:localhost\nextendedKeyUsage=serverAuth,clientAuth\n";
            authority.sign(name, extensions)?;
        }
        let settings =
            tls::Settings { trusted_ca: Some(cluster.server_ca()), ..tls::Settings::default() };
        for index in 0..cluster.nodes.len() {
            for (name, file) in &FILES[..2] {
                cluster.set_variable(index, name, &folder.join(file).to_string_lossy());
            }
            let node = &mut cluster.nodes[index];
            node.client_url = node.client_url.replacen("http:", "https:", 1);
            let connector = tls::Connector::new(&settings, &["h2"])?;
            node.api = Api::on(Channel::new(&node.client_url)?.with_tls(connector));
        }
        cluster.bootstrap().await
    }

    /// The CA that the clients of [`Self::start_with_server_certificate`] must trust.
    pub(crate) fn server_ca(&self) -> PathBuf {
        self.pki().join("ca.pem")
    }

    /// Replaces the certificate and the key of [`Self::start_with_server_certificate`], while the members run. Works once.
    pub(crate) fn renew_server_certificate(&self) -> Result<()> {
        let folder = self.pki();
        std::fs::rename(folder.join("renewed-key.pem"), folder.join("server-key.pem"))?;
        std::fs::rename(folder.join("renewed.pem"), folder.join("server.pem"))?;
        Ok(())
    }

    /// Returns a new channel to a node of [`Self::start_with_tls`].
    pub(crate) fn tls_channel(&self, index: usize) -> Result<Channel> {
        let root = self.pki().join("clients/root");
        let pair =
            tls::Pair { certificate: root.join("client.pem"), key: root.join("client-key.pem") };
        let settings = tls::Settings {
            pair: Some(pair),
            trusted_ca: Some(root.join("client-ca.pem")),
            ..tls::Settings::default()
        };
        let connector = tls::Connector::new(&settings, &["h2"])?;
        Ok(Channel::new(&self.nodes[index].client_url)?.with_tls(connector))
    }

    /// The folder that `etcdutl pki init` has filled.
    pub fn pki(&self) -> PathBuf {
        self.config.folder.join("pki")
    }
}
