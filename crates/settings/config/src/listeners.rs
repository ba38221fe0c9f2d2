//! The listeners that use TLS, for the start, `etcdctl doctor` and `etcdutl pki check`.

use tls::{Acceptor, Connector};

use super::{Config, Url};

/// Application protocols of client listeners (ALPN), best first.
pub const CLIENT_PROTOCOLS: &[&str] = &["h2", "http/1.1"];
/// Application protocols of peer listeners.
pub const PEER_PROTOCOLS: &[&str] = &["http/1.1"];

/// Returns the URLs of all listeners that use the TLS settings for clients.
pub fn client_urls(config: &Config) -> Vec<Url> {
    let Config { listen_client_urls, listen_client_http_urls, listen_metrics_urls, .. } = config;
    let all = [listen_client_urls, listen_client_http_urls, listen_metrics_urls];
    all.into_iter().flatten().cloned().collect()
}

/// Returns whether other machines can reach this listener without TLS.
pub(crate) fn is_exposed(url: &Url) -> bool {
    let is_local = url.socket_path().is_some()
        || url.host() == "localhost"
        || url.tls_name().parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
    !url.is_secure() && !is_local
}

/// Returns the flags with a listener that lets other machines in without the certificate that its port asks for.
#[must_use]
pub fn plaintext_flags(config: &Config) -> Vec<String> {
    [
        ("listen-client-urls", &config.listen_client_urls, &config.client_tls),
        ("listen-client-http-urls", &config.listen_client_http_urls, &config.client_tls),
        ("listen-peer-urls", &config.listen_peer_urls, &config.peer_tls),
    ]
    .into_iter()
    .filter(|(_, urls, tls)| tls.asks_for_certificates() && urls.iter().any(is_exposed))
    .map(|(flag, ..)| flag.to_owned())
    .collect()
}

/// Returns whether the member needs a TLS connector for its peers.
#[must_use]
pub fn dials_securely(config: &Config) -> bool {
    config.peer_auto_tls
        || config.peer_tls.has_pair()
        || config.peer_tls.trusted_ca.is_some()
        || config.initial_cluster.iter().flat_map(|(_, urls)| urls).any(Url::is_secure)
}

/// Checks that each listener with TLS has a certificate. Reads no file.
///
/// # Errors
/// etcd's texts.
pub fn check_certificates(config: &Config) -> Result<(), String> {
    let lacks_client = !config.client_auto_tls && !config.client_tls.has_pair();
    let lacks_peer = !config.peer_auto_tls && !config.peer_tls.has_pair();
    if lacks_client
        && secure(&config.listen_client_urls).is_none()
        && let Some(url) = secure(&config.listen_metrics_urls)
    {
        Err(format!(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url {url}"
        ))
    } else if lacks_client && let Some(url) = secure(&client_urls(config)) {
        Err(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
        ))
    } else if lacks_peer && let Some(url) = secure(&config.listen_peer_urls) {
        Err(format!(
            "cannot listen on TLS for {url}: KeyFile and CertFile are not presented (--peer-cert-file, --peer-key-file)"
        ))
    } else {
        Ok(())
    }
}

/// Loads the TLS files that a start would, but generates no certificate.
///
/// # Errors
/// A file would stop the start.
pub fn check_files(config: &Config) -> Result<(), tls::Error> {
    for (settings, urls, protocols) in [
        (&config.client_tls, &client_urls(config), CLIENT_PROTOCOLS),
        (&config.peer_tls, &config.listen_peer_urls, PEER_PROTOCOLS),
    ] {
        if secure(urls).is_some() && settings.has_pair() {
            Acceptor::new(settings, protocols)?;
        }
    }
    if dials_securely(config) {
        let skip_server_check = config.peer_auto_tls && !config.peer_tls.has_pair();
        Connector::for_peers(&tls::Settings { skip_server_check, ..config.peer_tls.clone() })?;
    }
    Ok(())
}

fn secure(urls: &[Url]) -> Option<&Url> {
    urls.iter().find(|url| url.is_secure())
}
