//! The environment files of members and clients.

use std::net::IpAddr;

use address::Url;

use crate::state::{Holder, ROOT_CERTIFICATE, State};

/// Begins each of these files. `check` then looks for the certificates beside the file.
pub(crate) const HEADER: &str = "# Written by etcdutl pki.";
pub(crate) const PEER_URLS: &str = "ETCD_INITIAL_ADVERTISE_PEER_URLS";
const CLUSTER_STATE: &str = "ETCD_INITIAL_CLUSTER_STATE";

/// A name and a value.
type Variable = (&'static str, String);

/// Returns the settings that add TLS to a member's configuration.
pub(crate) fn tls(state: &State, name: &str) -> String {
    let dir = state.install_dir.replace("{name}", name);
    // The file to which this is appended may lack its final newline.
    format!(
        "
{HEADER}
ETCD_CERT_FILE={dir}/server.pem
ETCD_KEY_FILE={dir}/server-key.pem
ETCD_TRUSTED_CA_FILE={dir}/client-ca.pem
ETCD_CLIENT_CRL_FILE={dir}/client.crl
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE={dir}/peer.pem
ETCD_PEER_KEY_FILE={dir}/peer-key.pem
ETCD_PEER_TRUSTED_CA_FILE={dir}/peer-ca.pem
ETCD_PEER_CRL_FILE={dir}/peer.crl
ETCD_PEER_CLIENT_CERT_AUTH=true
"
    )
}

/// Returns a member's whole configuration.
pub(crate) fn member(state: &State, name: &str, holder: &Holder, cluster_state: &str) -> String {
    let mut variables =
        vec![("ETCD_NAME", name.to_owned()), ("ETCD_DATA_DIR", "/var/lib/etcd/default".to_owned())];
    variables.extend(addresses(&peer_urls(holder)));
    variables.push(("ETCD_INITIAL_CLUSTER", initial_cluster(state)));
    variables.push(("ETCD_INITIAL_CLUSTER_TOKEN", format!("etcd-{}", state.id)));
    if state.has_auto_join {
        variables.extend(auto_join(state, name));
    } else {
        variables.push((CLUSTER_STATE, cluster_state.to_owned()));
    }
    tls(state, name) + &lines(&variables)
}

/// Returns the settings that follow from a member's peer URLs.
pub(crate) fn addresses(peer_urls: &[Url]) -> [Variable; 4] {
    let client_urls = client_urls(peer_urls);
    [
        ("ETCD_LISTEN_CLIENT_URLS", listen_urls(&client_urls, true)),
        ("ETCD_ADVERTISE_CLIENT_URLS", join(&client_urls)),
        ("ETCD_LISTEN_PEER_URLS", listen_urls(peer_urls, false)),
        (PEER_URLS, join(peer_urls)),
    ]
}

pub(crate) fn initial_cluster(state: &State) -> String {
    let mut entries = Vec::new();
    for (name, holder) in state.active() {
        entries.extend(holder.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    entries.join(",")
}

/// Returns the settings with which a member joins by itself, and never bootstraps a cluster.
pub(crate) fn auto_join(state: &State, name: &str) -> [Variable; 5] {
    let dir = state.install_dir.replace("{name}", name);
    let (stem, _) = ROOT_CERTIFICATE;
    [
        // For a member that runs etcd, which ignores the others.
        (CLUSTER_STATE, "existing".to_owned()),
        ("ETCD_AUTO_JOIN", "true".to_owned()),
        ("ETCD_AUTO_JOIN_BOOTSTRAP", "false".to_owned()),
        ("ETCD_AUTO_JOIN_CERT_FILE", format!("{dir}/{stem}.pem")),
        ("ETCD_AUTO_JOIN_KEY_FILE", format!("{dir}/{stem}-key.pem")),
    ]
}

/// Returns `auto-join.env`. Like [`tls()`], it can be appended to any file.
pub(crate) fn auto_join_file(state: &State, name: &str) -> String {
    format!("\n{HEADER}\n{}", lines(&auto_join(state, name)))
}

fn lines(variables: &[Variable]) -> String {
    variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect()
}

/// Returns the variables of etcdctl. They find the certificates beside the file, wherever it is. On a member's machine, the default
/// endpoint works, and a variable would conflict with `--endpoints`.
pub(crate) fn etcdctl(state: &State, holder: &Holder) -> String {
    let (stem, _) =
        if holder.has_root_certificate { ROOT_CERTIFICATE } else { holder.certificates()[0] };
    let endpoints = gotext::shell_quote(&join(
        state.active().flat_map(|(_, holder)| client_urls(&peer_urls(holder))),
    ));
    let endpoints = if holder.is_member() {
        String::new()
    } else {
        format!("export ETCDCTL_ENDPOINTS={endpoints}\n")
    };
    format!(
        r#"{HEADER} Source this file in bash or zsh.
etcd_pki=$(dirname "$(realpath "${{BASH_SOURCE:-$0}}")")
export ETCDCTL_CACERT="$etcd_pki/client-ca.pem"
export ETCDCTL_CERT="$etcd_pki/{stem}.pem"
export ETCDCTL_KEY="$etcd_pki/{stem}-key.pem"
{endpoints}"#
    )
}

pub(crate) fn peer_urls(holder: &Holder) -> Vec<Url> {
    holder.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect()
}

/// The client port is the one below the peer port, as 2379 is below 2380.
fn client_urls(peer_urls: &[Url]) -> Vec<Url> {
    peer_urls.iter().map(|url| url.with_port(url.port().saturating_sub(1))).collect()
}

/// A member cannot listen on a host name, so it then listens on all addresses.
fn listen_urls(urls: &[Url], with_loopback: bool) -> String {
    let address = |url: &Url| url.tls_name().parse::<IpAddr>().ok();
    let has_name = urls.iter().any(|url| address(url).is_none() && url.host() != "localhost");
    let mut all = std::collections::BTreeSet::new();
    for url in urls {
        all.insert(if has_name {
            format!("https://0.0.0.0:{}", url.port())
        } else {
            url.to_string()
        });
        if with_loopback && !has_name && address(url).is_some_and(|address| !address.is_loopback())
        {
            all.insert(format!("https://127.0.0.1:{}", url.port()));
        }
    }
    join(all)
}

pub(crate) fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
