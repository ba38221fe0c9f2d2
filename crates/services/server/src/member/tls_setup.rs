//! TLS settings for the member's listeners, and for its connections to other members. Read once, at the start.
//!
//! The URL of a listener decides whether it uses TLS, not the presence of certificates: with certificates, an `http://` URL
//! is still served in plain text, with a warning, and an `https://` URL without certificates is refused.
//!
//! Upstream: `server/embed/etcd.go` (3.5.30).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use peer::Dialler;
use tls::{Acceptor, Connector, Names, Settings};

use super::bootstrap::StartError;
use crate::config::listeners::{self, CLIENT_PROTOCOLS, PEER_PROTOCOLS, client_urls};
use crate::config::{Config, Url};

/// TLS settings for all connections of a member.
#[derive(Debug, Clone)]
pub(crate) struct MemberTls {
    /// For connections from clients; `None` if no URL asks for TLS.
    pub(crate) clients: Option<Acceptor>,
    /// For connections from other members; `None` if no URL asks for TLS.
    pub(crate) peers: Option<Acceptor>,
    /// For connections to other members.
    pub(crate) dialler: Dialler,
    /// The connector of `dialler`.
    pub(crate) connector: Option<Connector>,
}

/// The two groups of listeners, each with its own TLS settings.
#[derive(Debug, Clone, Copy)]
enum Side {
    Clients,
    Peers,
}

impl Side {
    fn name(self) -> &'static str {
        match self {
            Self::Clients => "client",
            Self::Peers => "peer",
        }
    }
}

impl MemberTls {
    /// Reads the certificates, and generates self-signed ones if the configuration asks for them.
    pub(crate) fn load(config: &Config) -> Result<Self, StartError> {
        let clients = complete_settings(config, Side::Clients)?;
        let peers = complete_settings(config, Side::Peers)?;
        let connector = match listeners::dials_securely(config) {
            true => Some(Connector::for_peers(&peers)?),
            false => None,
        };
        if connector.as_ref().is_some_and(Connector::skips_names) {
            tracing::warn!(
                "--peer-cert-file has no allowed name, so a peer without one is accepted only after it has connected with an allowed \
                 client certificate; add the names of the peers' server certificates to --peer-cert-allowed-cn or \
                 --peer-cert-allowed-hostname, as etcd requires"
            );
        }
        listeners::check_certificates(config).map_err(StartError::NoCertificate)?;
        Ok(Self {
            clients: acceptor(Side::Clients, &client_urls(config), &clients, CLIENT_PROTOCOLS)?,
            peers: acceptor(Side::Peers, &config.listen_peer_urls, &peers, PEER_PROTOCOLS)?,
            connector: connector.clone(),
            dialler: Dialler::new(config.peer_dial_limit(), connector)
                .with_timeouts(config.peer_timeouts)
                .coming_from(config.local_address()),
        })
    }
}

fn acceptor(
    side: Side,
    urls: &[Url],
    settings: &Settings,
    protocols: &[&str],
) -> Result<Option<Acceptor>, StartError> {
    let name = side.name();
    for url in urls.iter().filter(|url| !url.is_secure()) {
        if settings.has_pair() {
            tracing::warn!(
                url = %url,
                "scheme is http or unix while {name} key and cert files are present; ignoring key and cert files"
            );
        }
        if settings.client_cert_auth {
            tracing::warn!(
                url = %url,
                "scheme is http or unix while --{}client-cert-auth is enabled; ignoring client cert auth for this URL",
                if matches!(side, Side::Peers) { "peer-" } else { "" }
            );
        }
    }
    let has_rules = settings.names != Names::Any || settings.revoked.is_some();
    let is_enforced = settings.asks_for_certificates() && urls.iter().any(Url::is_secure);
    if has_rules && !is_enforced {
        tracing::warn!(
            "the allowed names and the CRL for {name} certificates keep no caller out: they need an https URL and a trusted CA file"
        );
    }
    if !urls.iter().any(Url::is_secure) {
        return Ok(None);
    }
    tracing::info!(tls_info = settings.summary(), "starting with {name} TLS");
    for cipher in &settings.ciphers.left_out {
        tracing::warn!(
            cipher,
            "ignored a cipher suite: it is too weak, or belongs to TLS 1.3, whose suites cannot be chosen"
        );
    }
    Ok(Some(Acceptor::new(settings, protocols)?))
}

/// Returns the TLS settings of one side, including the generated certificate if auto TLS is on.
fn complete_settings(config: &Config, side: Side) -> Result<Settings, StartError> {
    let (settings, is_generated, urls) = match side {
        Side::Clients => (&config.client_tls, config.client_auto_tls, &config.listen_client_urls),
        Side::Peers => (&config.peer_tls, config.peer_auto_tls, &config.listen_peer_urls),
    };
    let mut settings = settings.clone();
    let name = side.name();
    if !is_generated {
        return Ok(settings);
    }
    if settings.has_pair() {
        tracing::warn!("ignoring {name} auto TLS since certs given");
        return Ok(settings);
    }
    let hosts: BTreeSet<String> = urls.iter().map(|url| url.tls_name().to_owned()).collect();
    let hosts: Vec<String> = hosts.into_iter().collect();
    let folder = generated_dir(&config.data_dir, side);
    let generated = tls::generate(&folder, &hosts, config.self_signed_years)?;
    if generated.is_new {
        tracing::warn!(years = config.self_signed_years, "automatically generate certificates");
        tracing::info!(path = %generated.pair.certificate.display(), "created cert file");
        if generated.has_new_key {
            tracing::info!(path = %generated.pair.key.display(), "created key file");
        }
    }
    settings.pair = Some(generated.pair);
    // Generated certificates are not signed by a CA, so they cannot be checked.
    settings.skip_server_check = true;
    Ok(settings)
}

/// Returns the directory for generated certificates, which is the same as in etcd.
fn generated_dir(data_dir: &Path, side: Side) -> PathBuf {
    data_dir.join("fixtures").join(side.name())
}
