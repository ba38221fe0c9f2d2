//! The listeners that use TLS, for the start and for the check of the next start.

use tls::{Acceptor, Connector};

use super::{Config, Url};

/// Application protocols of client listeners (ALPN), best first.
pub(crate) const CLIENT_PROTOCOLS: &[&str] = &["h2", "http/1.1"];
/// Application protocols of peer listeners.
pub(crate) const PEER_PROTOCOLS: &[&str] = &["http/1.1"];

/// Returns the URLs of all listeners that use the TLS settings for clients.
pub(crate) fn client_urls(config: &Config) -> Vec<Url> {
    let Config { listen_client_urls, listen_client_http_urls, listen_metrics_urls, .. } = config;
    let all = [listen_client_urls, listen_client_http_urls, listen_metrics_urls];
    all.into_iter().flatten().cloned().collect()
}

/// Finds TLS settings that would stop a start, without logging or generating anything. It loads the files only if `loads_files`.
pub(crate) fn check_tls(config: &Config, loads_files: bool) -> Result<(), String> {
    for (settings, is_generated, urls, protocols) in [
        (&config.client_tls, config.client_auto_tls, &client_urls(config), CLIENT_PROTOCOLS),
        (&config.peer_tls, config.peer_auto_tls, &config.listen_peer_urls, PEER_PROTOCOLS),
    ] {
        let Some(url) = urls.iter().find(|url| url.is_secure()) else { continue };
        if !settings.has_pair() && !is_generated {
            return Err(format!("it would listen on {url} without a certificate"));
        }
        if loads_files && settings.has_pair() {
            Acceptor::new(settings, protocols).map_err(|error| error.to_string())?;
        }
    }
    if loads_files && (config.peer_tls.has_pair() || config.peer_tls.trusted_ca.is_some()) {
        Connector::for_peers(&config.peer_tls).map_err(|error| error.to_string())?;
    }
    Ok(())
}
