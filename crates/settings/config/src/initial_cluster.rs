//! Checks `--initial-cluster` before a member founds or joins a cluster. The rules are in [`address`]; this module looks up names.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use super::{ClusterState, Config, Url};

/// How long to retry a host name that cannot be resolved. The name of a service is often unknown while its members start.
const RESOLVE_LIMIT: Duration = Duration::from_secs(30);
/// Pause between two attempts to resolve a name.
const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

impl Config {
    /// Checks that this member can found or join a cluster with `initial_cluster`. Call it only for a member without a log.
    /// It may query DNS, and block for half a minute.
    ///
    /// # Errors
    /// The reason, in etcd's words.
    pub fn check_initial_cluster(&self) -> Result<(), String> {
        // The URLs of a joining member were given to the cluster before, when the member was added.
        let is_founder = self.initial_cluster_state == ClusterState::New;
        let advertised = is_founder.then_some(self.initial_advertise_peer_urls.as_slice());
        let deadline = Instant::now() + RESOLVE_LIMIT;
        let listed = self.initial_cluster.iter().filter(|(name, _)| *name == self.name);
        let own: Vec<&Url> =
            listed.flat_map(|(_, urls)| urls).chain(&self.initial_advertise_peer_urls).collect();
        address::check_initial_cluster(&self.name, &self.initial_cluster, advertised, |url| {
            resolve(url, &own, deadline)
        })
    }
}

/// Chooses among the addresses of a name: the address that one of the member's own URLs spells out, or else the first.
fn choose_address(found: &[SocketAddr], own: &[&Url]) -> Option<SocketAddr> {
    let is_own = |address: &&SocketAddr| {
        own.iter().any(|url| url.host().parse() == Ok(address.ip()) && url.port() == address.port())
    };
    found.iter().find(is_own).or(found.first()).copied()
}

/// Resolves the host name of a URL, with retries until `deadline`.
fn resolve(url: &Url, own: &[&Url], deadline: Instant) -> Result<Url, String> {
    loop {
        let lookup =
            |host: &str, port| Ok(choose_address(&dial::resolve_blocking(host, port)?, own));
        let error: dial::LookupError = match url.resolve(lookup) {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        tracing::warn!(
            url = %url,
            host = url.host(),
            retry_interval = ?RESOLVE_PAUSE,
            error = %error,
            "failed to resolve URL Host"
        );
        if Instant::now() + RESOLVE_PAUSE > deadline {
            return Err(format!("failed to resolve {:?} ({error})", url.to_string()));
        }
        thread::sleep(RESOLVE_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_name_matches_any_of_its_addresses() {
        let found: [SocketAddr; 2] =
            ["10.0.0.1:1", "[fd00::1]:1"].map(|text| text.parse().unwrap());
        let choose = |own| choose_address(&found, &[&Url::parse(own).unwrap()]);
        assert_eq!(choose("http://[fd00::1]:1"), Some(found[1]));
        assert_eq!(choose("http://other:1"), Some(found[0]));
    }

    /// The URLs of a joining member were given to the cluster before, so they are not compared with the advertised ones.
    #[test]
    fn initial_cluster_is_compared_with_the_advertised_urls_of_a_founder() {
        let check = |state| {
            Config {
                name: "a".to_owned(),
                initial_cluster: address::parse_initial_cluster("a=http://127.0.0.1:1").unwrap(),
                initial_advertise_peer_urls: Url::parse_list("http://127.0.0.1:2").unwrap(),
                initial_cluster_state: state,
                ..Config::new("unused")
            }
            .check_initial_cluster()
        };
        assert!(check(ClusterState::New).unwrap_err().starts_with("--initial-cluster has a="));
        assert_eq!(check(ClusterState::Existing), Ok(()));
    }
}
