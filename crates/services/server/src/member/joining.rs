//! Requests to the other members before a member's first start.
//!
//! A member that founds a cluster makes sure that it has not done so before and then lost its data: without its log, it could
//! vote twice in a term. So does a restored member: with the old token, it has its old ID, and its log matches the start of the old
//! cluster's, which it would apply again. A member that joins a cluster learns the cluster's id and its own id from the existing members.
//!
//! Upstream: `server/etcdserver/cluster_util.go`, `bootstrap.go` (3.5.30).

mod matching;

use std::future::ready;
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt as _};
use ids::{ClusterId, MemberId};
use machine::Version;
use machine::bootstrap::Founding;
use peer::{Answer, Dialler, MemberRow, PeerClient, answers};

use crate::config::{ClusterState, Config, Url};

/// Maximum time that a joining member waits for one answer.
const JOIN_LIMIT: Duration = Duration::from_secs(10);

/// How long to retry a name in `--initial-cluster` that does not resolve. Same as in etcd.
const RESOLVE_LIMIT: Duration = Duration::from_secs(30);

/// Information about the cluster that this member joins.
#[derive(Debug)]
pub(crate) struct Joining {
    pub(crate) cluster_id: ClusterId,
    pub(crate) member_id: MemberId,
    /// All members of the cluster, including this one.
    pub(crate) members: Vec<MemberRow>,
    /// The etcd version to emulate.
    pub(crate) version: Version,
}

/// Why a member must not start.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// It has started before, and its data from then is not in this data directory.
    #[error("member {id} has already been bootstrapped")]
    AlreadyBootstrapped {
        /// The member.
        id: MemberId,
    },
    /// No other member answers.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    NoAnswer,
    /// The members of the cluster differ from `--initial-cluster`.
    #[error("error validating peerURLs {known:?}: {why}")]
    Unmatched {
        /// Peer URLs of the cluster's members.
        known: Vec<String>,
        /// Description of the difference.
        why: &'static str,
    },
    /// The cluster version does not allow a member of the version that `--emulated-version` asks for.
    #[error(
        "incompatible with current running cluster: cluster version {cluster}, this member {own}"
    )]
    Version {
        /// The cluster's version.
        cluster: Version,
        /// The version of this member.
        own: Version,
    },
    /// The cluster version is newer than all versions that retcd can emulate.
    #[error(
        "incompatible with current running cluster: cluster version {cluster}, and retcd supports {}",
        Version::list_emulated("and")
    )]
    UnknownVersion {
        /// The cluster's version.
        cluster: Version,
    },
    /// No member reports the cluster version.
    #[error("incompatible with current running cluster: no member reports the cluster version")]
    NoVersion,
    /// The cluster is being downgraded, and `--emulated-version` does not say which of the two versions to emulate.
    #[error(
        "incompatible with current running cluster: a downgrade is enabled; wait until it is complete, or set \
         --emulated-version"
    )]
    Downgrading,
}

/// Asks the other members about the cluster, if necessary. Returns `None` if this member founds its cluster.
pub(crate) async fn ask_members(
    config: &Config,
    dialler: &Dialler,
) -> Result<Option<Joining>, JoinError> {
    let client = PeerClient::new(dialler.clone());
    match config.initial_cluster_state {
        ClusterState::New if config.initial_cluster.len() > 1 => {
            refuse_second_bootstrap(config, &client).await?;
            Ok(None)
        }
        ClusterState::New => Ok(None),
        ClusterState::Existing => {
            let current = find_current_peer(config, &client).await;
            let (cluster_id, member_id, members) = join(config, &client, current).await?;
            let version = ask_version(config, &client, current).await?;
            Ok(Some(Joining { cluster_id, member_id, members, version }))
        }
    }
}

fn other_urls(config: &Config) -> impl Iterator<Item = &Url> {
    let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
    others.flat_map(|(_, urls)| urls)
}

/// Asks the member at a peer URL for the IDs of its cluster and all members; `None` without a valid response. The reason is in the log.
pub(crate) async fn members_of(
    client: &PeerClient,
    address: &Url,
    limit: Duration,
) -> Option<(ClusterId, Vec<MemberRow>)> {
    match client.get(&address.to_string(), "/members", limit).await {
        Err(error) => tracing::warn!(%address, %error, "failed to get cluster response"),
        Ok(Answer { status, .. }) if status != StatusCode::OK => {
            tracing::warn!(%address, status = status.as_u16(), "failed to get cluster response");
        }
        Ok(response) => match (response.cluster_id(), answers::members(&response.body)) {
            (Some(cluster_id), Ok(rows)) => return Some((cluster_id, rows)),
            (None, _) => {
                tracing::warn!(%address, "failed to parse the cluster id of a cluster response")
            }
            (_, Err(error)) => {
                tracing::warn!(%address, %error, "failed to read a cluster response")
            }
        },
    }
    None
}

/// Returns the cluster that `--initial-cluster` and the token describe.
pub(super) fn founding(config: &Config) -> Founding {
    let texts = |urls: &[Url]| urls.iter().map(ToString::to_string).collect::<Vec<_>>();
    let members = config.initial_cluster.iter().map(|(name, urls)| (name.clone(), texts(urls)));
    Founding::new(members, &config.initial_cluster_token)
}

async fn refuse_second_bootstrap(config: &Config, client: &PeerClient) -> Result<(), JoinError> {
    let Some(id) = founding(config).member(&config.name).map(|member| member.id) else {
        return Ok(());
    };
    // One response is enough.
    match has_run(id, other_urls(config).cloned().collect(), config, client).next().await {
        Some(true) => Err(JoinError::AlreadyBootstrapped { id: MemberId(id) }),
        Some(false) | None => Ok(()),
    }
}

/// Returns whether any peer has seen this restored member run. That peer was not restored with it.
pub(super) async fn is_known_to_peers(
    config: &Config,
    member: &bootstrap::Member,
    dialler: &Dialler,
) -> bool {
    let (id, client) = (member.member_id.0, PeerClient::new(dialler.clone()));
    let peers = member.machine.membership().members().filter(|peer| peer.id != id);
    let urls = peers.flat_map(|peer| &peer.peer_urls).flat_map(|url| Url::parse(url)).collect();
    has_run(id, urls, config, &client).any(ready).await
}

/// Yields, for each peer that responds, whether it has seen this member run. It asks all at once, because a new member of etcd accepts the
/// connection but does not respond yet.
fn has_run(
    id: u64,
    urls: Vec<Url>,
    config: &Config,
    client: &PeerClient,
) -> impl Stream<Item = bool> + Unpin {
    let ask = |url| async move {
        let (_, rows) = members_of(client, &url, config.peer_dial_limit()).await?;
        Some(rows.iter().any(|row| row.id == id && !row.client_urls.is_empty()))
    };
    urls.into_iter().map(ask).collect::<FuturesUnordered<_>>().filter_map(ready)
}

/// A member that has just made a linearizable read, so it knows all earlier membership changes.
#[derive(Debug, Clone, Copy)]
pub(super) struct CurrentPeer<'a> {
    url: &'a Url,
    is_downgrading: bool,
}

/// Asks whether a downgrade is enabled, which is the only linearizable question of the peer port. Returns `None` without a quorum, as when
/// this member is the second voter.
pub(super) async fn find_current_peer<'a>(
    config: &'a Config,
    client: &PeerClient,
) -> Option<CurrentPeer<'a>> {
    for url in other_urls(config) {
        if let Ok(answer) = client.get(&url.to_string(), "/downgrade/enabled", JOIN_LIMIT).await
            && answer.status == StatusCode::OK
        {
            return Some(CurrentPeer { url, is_downgrading: answer.body.trim_ascii() == b"true" });
        }
    }
    None
}

/// Returns the id of the cluster, the id of this member, and all members.
///
/// Another list than that of the `current` peer may lack this member, or still have its predecessor. etcd trusts the first that it gets.
async fn join(
    config: &Config,
    client: &PeerClient,
    current: Option<CurrentPeer<'_>>,
) -> Result<(ClusterId, MemberId, Vec<MemberRow>), JoinError> {
    let mut failure = JoinError::NoAnswer;
    let current = current.map(|peer| peer.url);
    for url in current.into_iter().chain(other_urls(config)) {
        let Some((cluster_id, members)) = members_of(client, url, JOIN_LIMIT).await else {
            continue;
        };
        let lookup = |host: String, port| async move {
            dial::resolve(&host, port).await.map_err(|error| error.to_string())
        };
        let (name, entries) = (&config.name, &config.initial_cluster);
        match matching::own_id(name, entries, &members, RESOLVE_LIMIT, lookup).await {
            Ok(id) => return Ok((cluster_id, MemberId(id), members)),
            Err(error) if Some(url) == current => return Err(error),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Chooses the etcd version to emulate in the cluster that this member joins.
pub(super) async fn ask_version(
    config: &Config,
    client: &PeerClient,
    current: Option<CurrentPeer<'_>>,
) -> Result<Version, JoinError> {
    let mut clusters = Vec::new();
    for url in other_urls(config) {
        if let Ok(answer) = client.get(&url.to_string(), "/version", JOIN_LIMIT).await {
            clusters.extend(expected_version(&answer.body, config.emulated_version));
        }
    }
    let is_downgrading = current.is_some_and(|peer| peer.is_downgrading);
    choose_version(&clusters, is_downgrading, config.emulated_version)
}

/// Returns the cluster version in a response to `/version`. An undecided cluster is going to get the lowest version of its members, so
/// a member that was not asked for another takes that of its peer.
fn expected_version(body: &[u8], asked: Option<Version>) -> Option<Version> {
    match answers::cluster_version(body)? {
        cluster if cluster.is_decided() || asked.is_some() => Some(cluster),
        _ => answers::server_version(body).map(Version::of_cluster),
    }
}

/// Chooses the version to emulate, from the cluster versions that the members report and from `--emulated-version`.
///
/// Upstream: `isCompatibleWithVers`, `allowedVersionRange` in `cluster_util.go`.
fn choose_version(
    clusters: &[Version],
    is_downgrading: bool,
    asked: Option<Version>,
) -> Result<Version, JoinError> {
    let Some(&cluster) = clusters.iter().max() else { return Err(JoinError::NoVersion) };
    let Some(own) = asked else {
        if is_downgrading {
            return Err(JoinError::Downgrading);
        }
        return Version::emulated_for(cluster).ok_or(JoinError::UnknownVersion { cluster });
    };
    let is_compatible = |cluster: &Version| {
        if is_downgrading {
            // During a downgrade, etcd only accepts members of the target version.
            cluster.one_below() == own.of_cluster()
        } else {
            *cluster <= own.of_cluster()
        }
    };
    match clusters.iter().find(|cluster| !is_compatible(cluster)) {
        Some(&cluster) => Err(JoinError::Version { cluster, own }),
        None => Ok(own),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const V3_5: Version = Version::EMULATED[0];
    const V3_6: Version = Version::EMULATED[1];

    #[track_caller]
    fn check(
        clusters: &[Version],
        is_downgrading: bool,
        asked: Option<Version>,
        expected: Result<Version, &str>,
    ) {
        let chosen =
            choose_version(clusters, is_downgrading, asked).map_err(|error| error.to_string());
        match expected {
            Ok(version) => assert_eq!(chosen, Ok(version)),
            Err(text) => assert!(chosen.as_ref().is_err_and(|e| e.contains(text)), "{chosen:?}"),
        }
    }

    /// Starts a peer that lists the members 1 and 2, and this member under the ID `own`, if at all.
    fn peer(listener: tokio::net::TcpListener, urls: &[Url], own: Option<u64>, has_quorum: bool) {
        let ids = [1, 2].into_iter().chain(own);
        let rows = ids
            .zip(urls)
            .map(|(id, url)| serde_json::json!({ "id": id, "peerURLs": [url.to_string()] }));
        let members = serde_json::Value::from_iter(rows).to_string();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let len = socket.read(&mut request).await.unwrap();
                let (status, body) = match request[..len].starts_with(b"GET /members") {
                    true => (200, members.as_str()),
                    false => (if has_quorum { 200 } else { 500 }, "false"),
                };
                let head =
                    format!("HTTP/1.1 {status} X\r\nX-Etcd-Cluster-ID: c1\r\nConnection: close");
                socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
            }
        });
    }

    #[tokio::test]
    async fn member_join_does_not_trust_an_old_list() {
        // The first peer lacks this member, or still has its predecessor 3.
        for (old, has_quorum) in [(None, false), (None, true), (Some(3), true)] {
            let bind = || tokio::net::TcpListener::bind("127.0.0.1:0");
            let listeners = [bind().await.unwrap(), bind().await.unwrap(), bind().await.unwrap()];
            let urls = listeners
                .each_ref()
                .map(|it| Url::parse(&format!("http://{}", it.local_addr().unwrap())).unwrap());
            let [first, second, _own] = listeners;
            peer(first, &urls, old, false);
            peer(second, &urls, Some(4), has_quorum);
            let entries =
                ["a", "b", "default"].map(str::to_owned).into_iter().zip(urls.map(|url| vec![url]));
            let config = Config { initial_cluster: entries.collect(), ..Config::new("unused") };
            let client = PeerClient::new(Dialler::new(JOIN_LIMIT, None));
            let current = find_current_peer(&config, &client).await;
            assert_eq!(join(&config, &client, current).await.unwrap().1, MemberId(4));
        }
    }

    #[test]
    fn member_join_emulates_the_cluster_version() {
        let (v5, v6) = (V3_5.of_cluster(), V3_6.of_cluster());
        check(&[v5, v5], false, None, Ok(V3_5));
        check(&[v6, v6], false, None, Ok(V3_6));
        check(&[v5], false, Some(V3_6), Ok(V3_6));
        check(&[v5, v6], false, Some(V3_5), Err("cluster version 3.6.0, this member 3.5.37"));
        check(&[Version::v3(8, 0)], false, None, Err("cluster version 3.8.0, and retcd supports"));
        check(&[], false, None, Err("no member reports"));
    }

    #[test]
    fn member_join_neither_lowers_an_undecided_cluster_nor_raises_a_decided_one() {
        for (cluster, asked, own) in
            [("3.0.0", None, V3_6), ("3.0.0", Some(V3_5), V3_5), ("3.5.0", None, V3_5)]
        {
            let body = format!(r#"{{"etcdserver":"3.6.1","etcdcluster":"{cluster}"}}"#);
            check(&[expected_version(body.as_bytes(), asked).unwrap()], false, asked, Ok(own));
        }
    }

    #[test]
    fn member_join_during_downgrade_requires_the_target_version() {
        let v6 = V3_6.of_cluster();
        check(&[v6], true, None, Err("a downgrade is enabled"));
        check(&[v6], true, Some(V3_6), Err("cluster version 3.6.0, this member 3.6.18"));
        check(&[v6], true, Some(V3_5), Ok(V3_5));
    }
}
