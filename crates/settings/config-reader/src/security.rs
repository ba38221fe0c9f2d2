//! The flags for TLS, for clients and for peers.

use std::path::PathBuf;

use config::{Config, Url};
use tls::{Ciphers, Names, Pair, Settings, Versions};

use super::Notice;
use super::go_fields::PEER_SERVER_NAME;
use super::lookup::Lookup;

/// Reads the flags into a configuration that has its URLs. The files that they name are read when the member starts.
pub(crate) fn read(
    get: &Lookup<'_>,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    let are_clients_secure = config::listeners::client_urls(config).iter().any(Url::is_secure);
    let are_peers_secure = config
        .listen_peer_urls
        .iter()
        .chain(&config.initial_advertise_peer_urls)
        .any(Url::is_secure);
    let text = |error: tls::Error| error.to_string();
    let versions = Versions::parse(&get.text("tls-min-version"), &get.text("tls-max-version"))
        .map_err(text)?;
    let ciphers = match get.is_given("cipher-suites") {
        true => Ciphers::parse(&get.text("cipher-suites"), versions).map_err(text)?,
        false => Ciphers::default(),
    };
    let mut side = |prefix: &str| -> Result<Settings, String> {
        let name = |name: &str| format!("{prefix}{name}");
        let path =
            |flag: &str| Some(get.text(flag)).filter(|path| !path.is_empty()).map(Into::into);
        let is_peer = !prefix.is_empty();
        // These flags have different names on the two sides.
        let (revoked, common, hosts) = match is_peer {
            false => ("client-crl-file", "client-cert-allowed-cn", "client-cert-allowed-hostname"),
            true => ("peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname"),
        };
        let [common, hosts] = [common, hosts].map(|flag| get.exact_list(flag));
        for item in common.iter().chain(&hosts).filter(|item| item.is_empty() || item.contains(','))
        {
            notices.push(Notice::Warning(format!(
                "the allowed name {item:?} is a single name; write several as [a, b], and allow any with []"
            )));
        }
        let [certificate, key] = ["cert-file", "key-file"].map(|flag| get.text(&name(flag)));
        let pair = match Pair::of(&certificate, &key) {
            // Only for clients. Peers need the pair in any case, since members also dial each other with it.
            Err(_) if !is_peer && !are_clients_secure => {
                notices.push(Notice::Warning(
                    "scheme is http or unix while client key and cert files are present; ignoring key and cert files"
                        .to_owned(),
                ));
                None
            }
            pair => pair.map_err(text)?,
        };
        let is_needed =
            pair.is_some() || if is_peer { are_peers_secure } else { are_clients_secure };
        let client_pair = client_pair(get, prefix, is_needed, notices)?;
        let trusted_ca: Option<PathBuf> = path(&name("trusted-ca-file"));
        let client_cert_auth = get.boolean(&name("client-cert-auth"))?;
        let names = match Names::of(common, hosts) {
            Err(error) if !is_needed && trusted_ca.is_none() && !client_cert_auth => {
                notices.push(Notice::Warning(format!(
                    "{error}; ignoring them, as these connections do not use TLS"
                )));
                Names::Any
            }
            names => names.map_err(text)?,
        };
        Ok(Settings {
            pair,
            client_pair,
            trusted_ca,
            client_cert_auth,
            revoked: path(revoked),
            names,
            server_name: get.optional(PEER_SERVER_NAME).filter(|_| is_peer),
            skip_server_check: false,
            check_origin: is_peer && !get.boolean("peer-skip-client-san-verification")?,
            versions,
            ciphers: ciphers.clone(),
        })
    };
    (config.client_tls, config.peer_tls) = (side("")?, side("peer-")?);
    if (config.client_auto_tls || config.peer_auto_tls) && config.self_signed_years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    for (settings, side) in [(&config.client_tls, "client"), (&config.peer_tls, "peer")] {
        if settings.client_cert_auth && settings.trusted_ca.is_none() {
            notices.push(Notice::Warning(format!(
                "{side} certificates are required, but no CA file is set: the system's CAs are trusted"
            )));
        }
    }
    Ok(())
}

/// Reads the certificate and key with which one side dials. Half a pair is an error only if TLS `is_needed`.
fn client_pair(
    get: &Lookup<'_>,
    prefix: &str,
    is_needed: bool,
    notices: &mut Vec<Notice>,
) -> Result<Option<Pair>, String> {
    let [certificate, key] =
        ["client-cert-file", "client-key-file"].map(|flag| get.text(&format!("{prefix}{flag}")));
    match Pair::of(&certificate, &key) {
        Ok(pair) => Ok(pair),
        Err(_) if !is_needed => {
            notices.push(Notice::Warning(format!(
                "--{prefix}client-cert-file and --{prefix}client-key-file have no effect without each other; ignoring them, as these connections do not use TLS"
            )));
            Ok(None)
        }
        // The unmatched bracket is etcd's.
        Err(_) => Err(format!(
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {certificate}]"
        )),
    }
}
