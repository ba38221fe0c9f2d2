//! The environment files of members and clients.

use std::net::IpAddr;

use address::Url;

use crate::state::{Holder, State};

/// Begins each of these files. `check` then looks for the certificates beside the file.
pub(crate) const HEADER: &str = "# Written by etcdutl pki.";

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
    let cluster = state
        .active()
        .flat_map(|(name, holder)| holder.peer_urls.iter().map(move |url| format!("{name}={url}")));
    format!(
        "{}ETCD_NAME={name}
ETCD_DATA_DIR=/var/lib/etcd/default
ETCD_LISTEN_CLIENT_URLS={}
ETCD_ADVERTISE_CLIENT_URLS={}
ETCD_LISTEN_PEER_URLS={}
ETCD_INITIAL_ADVERTISE_PEER_URLS={}
ETCD_INITIAL_CLUSTER={}
ETCD_INITIAL_CLUSTER_TOKEN=etcd-{}
ETCD_INITIAL_CLUSTER_STATE={cluster_state}
",
        tls(state, name),
        listen_urls(&client_urls(holder), true),
        join(client_urls(holder)),
        listen_urls(&peer_urls(holder), false),
        join(&holder.peer_urls),
        join(cluster),
        state.id,
    )
}

/// Returns the variables of etcdctl. They find the certificates beside the file, wherever it is. On a member's machine, the default
/// endpoint works, and a variable would conflict with `--endpoints`.
pub(crate) fn etcdctl(state: &State, holder: &Holder) -> String {
    let (stem, _) = holder.certificates()[0];
    let endpoints =
        gotext::shell_quote(&join(state.active().flat_map(|(_, holder)| client_urls(holder))));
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

fn peer_urls(holder: &Holder) -> Vec<Url> {
    holder.peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect()
}

/// The client port is the one below the peer port, as 2379 is below 2380.
fn client_urls(holder: &Holder) -> Vec<Url> {
    peer_urls(holder).iter().map(|url| url.with_port(url.port().saturating_sub(1))).collect()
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

fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
