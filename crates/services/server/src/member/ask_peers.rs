//! Asks the other members whether a member without data may be restored from a snapshot (`etcd ask-peers`).
//!
//! A restored member gets the id that `--initial-cluster` and the token give it, and a raft log that matches the beginning of its
//! cluster's. If that cluster has run with this member before, nothing detects that the snapshot holds other data.
//!
//! ```text
//! each round: GET /members at all peer URLs ─► one Reply for each member ─► decide ─► Verdict, or another round
//! meanwhile:  this member's peer URLs answer 503 with the header WAITING
//! ```
//!
//! A peer that is down proves nothing, so the rounds go on until a majority, this member included, knows of no earlier start. The
//! cluster could not serve with fewer. Members that start together count each other by the header. Requests use the peer TLS
//! settings and need no user. No file is written, except generated certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use futures_util::future::join_all;
use ids::{ClusterId, MemberId};
use peer::{Answer, MemberRow, PeerClient, answers};

use super::bootstrap::StartError;
use super::earlier_cluster;
use super::tls_setup::MemberTls;
use super::waiting::Waiting;
use crate::config::Config;
use crate::listen;

/// Response header of a member that is asking too. Its value is the id of the cluster to be restored.
const WAITING: &str = "x-retcd-waiting-for-cluster";

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(250);

/// The other members' knowledge of this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// It has never run, so it may be restored.
    New,
    /// The same, and a peer runs its cluster already, so the backups may be that cluster's own.
    Expected,
    /// It has never run, but its cluster has started without it. It gets its data from the leader, since its file may differ from
    /// the one that the others restored.
    Late,
    /// It has run before, and has lost its data.
    Started,
    /// It was removed from the cluster.
    Removed,
    /// It was added with `member add`, and gets its data from the leader.
    Added,
    /// Like `Added`, but the member has a password for `--auto-join`, and the cluster has not shown that it requires one.
    AddedWithoutAuth,
}

impl Verdict {
    /// The output of `etcd ask-peers`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::New | Self::Expected => "new",
            Self::Late => "late",
            Self::Started => "started",
            Self::Removed => "removed",
            Self::Added => "added",
            Self::AddedWithoutAuth => "added-without-auth",
        }
    }
}

/// A peer's verdict, or why it has none.
type Reply = Result<Verdict, String>;

/// This member as a restore would create it.
#[derive(Debug)]
struct Identity {
    cluster_id: ClusterId,
    member_id: MemberId,
    peer_urls: BTreeSet<String>,
    /// Ids of all members in `--initial-cluster`.
    initial_ids: BTreeSet<u64>,
}

/// Asks the other members until there is a verdict, however long that takes. A member that `starts_empty`, without a restore, asks only if
/// its backup store may have an earlier cluster.
///
/// # Errors
/// `--initial-cluster` does not name this member, a certificate cannot be used, or a peer listener cannot be opened. Or the member
/// would create a cluster, but its backup store has an earlier cluster.
pub async fn ask_peers(config: &Config, starts_empty: bool) -> Result<Verdict, StartError> {
    if starts_empty && earlier_cluster::check_none(config, None).await.is_ok() {
        return Ok(Verdict::New);
    }
    let own = Identity::new(config).ok_or_else(|| StartError::System {
        what: "find this member in --initial-cluster",
        source: std::io::Error::other(format!("no member is named {}", config.name)),
    })?;
    // This reads files, but nothing is served yet.
    let member_tls = MemberTls::load(config)?;
    let header = [(WAITING, own.cluster_id.to_string())];
    let routes = Router::new()
        .fallback(move || std::future::ready((StatusCode::SERVICE_UNAVAILABLE, header.clone())));
    let listeners = listen::bind(&config.listen_peer_urls, config.socket_reuse_port).await?;
    let _waiting = Waiting::serve(listeners, &member_tls, routes);

    let client = PeerClient::new(member_tls.dialler.clone());
    let mut logged = BTreeMap::new();
    loop {
        let replies = ask_all(config, &own, &client).await;
        if let Some(verdict) = decide(&replies) {
            if verdict == Verdict::New {
                earlier_cluster::check_none(config, None).await.map_err(|why| {
                    StartError::System {
                        what: "create a cluster",
                        source: std::io::Error::other(why),
                    }
                })?;
            }
            return Ok(verdict);
        }
        for (name, reply) in &replies {
            if let Err(error) = reply
                && logged.get(name) != Some(reply)
            {
                tracing::warn!(member = name, error, "waiting for a majority of the members");
            }
        }
        logged = replies;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the reply of each other member, by name.
async fn ask_all(config: &Config, own: &Identity, client: &PeerClient) -> BTreeMap<String, Reply> {
    let limit = config.peer_dial_limit();
    let mut requests = Vec::new();
    for (name, urls) in config.initial_cluster.iter().filter(|(name, _)| *name != config.name) {
        requests.push(async move {
            let mut reply = Err("no peer URL".to_owned());
            for url in urls {
                let response = client.get(&url.to_string(), "/members", limit).await;
                reply = response.map_err(|error| error.to_string()).and_then(|r| own.read(&r));
                if reply.is_ok() {
                    break;
                }
            }
            (name.clone(), reply)
        });
    }
    join_all(requests).await.into_iter().collect()
}

/// Combines the replies of all other members. A peer may lag behind, so the latest stage in a member's life wins.
fn decide(replies: &BTreeMap<String, Reply>) -> Option<Verdict> {
    let verdicts = || replies.values().flatten().copied();
    let verdict = verdicts().max().unwrap_or(Verdict::New);
    let is_majority = 2 * (verdicts().count() + 1) > replies.len() + 1;
    (verdict > Verdict::Late || is_majority).then_some(verdict)
}

impl Identity {
    fn new(config: &Config) -> Option<Self> {
        let founding = super::joining::founding(config);
        let member = founding.member(&config.name)?;
        let peer_urls = member.peer_urls.iter().cloned().collect();
        let initial_ids = founding.members.iter().map(|member| member.id).collect();
        let member_id = MemberId(member.id);
        Some(Self { cluster_id: founding.cluster_id, member_id, peer_urls, initial_ids })
    }

    /// Reads a response to `GET /members`.
    fn read(&self, response: &Answer) -> Reply {
        match (peer::id_header(&response.headers, WAITING).map(ClusterId), response.cluster_id()) {
            (Some(cluster_id), _) => self.check_cluster(cluster_id).map(|()| Verdict::New),
            (None, Some(cluster_id)) if response.status == StatusCode::OK => {
                let rows = answers::members(&response.body).map_err(|error| error.to_string())?;
                self.find(cluster_id, &rows)
            }
            (None, _) => Err(format!("unexpected response: {}", response.status)),
        }
    }

    /// Looks for this member among the members of a running cluster.
    fn find(&self, cluster_id: ClusterId, rows: &[MemberRow]) -> Reply {
        // A restored cluster lists its members without names too, until they start.
        let is_added = |row: &MemberRow| {
            row.id != self.member_id.0
                && row.name.is_empty()
                && row.peer_urls.iter().any(|url| self.peer_urls.contains(url))
        };
        if rows.iter().any(is_added) {
            return Ok(Verdict::Added);
        }
        self.check_cluster(cluster_id)?;
        // A member can only join if `--initial-cluster` lists the current members.
        let can_join = rows.iter().any(|row| !row.client_urls.is_empty())
            && rows.iter().map(|row| row.id).collect::<BTreeSet<_>>() == self.initial_ids;
        Ok(match rows.iter().find(|row| row.id == self.member_id.0) {
            Some(row) if row.client_urls.is_empty() && can_join => Verdict::Late,
            Some(row) if row.client_urls.is_empty() => Verdict::Expected,
            Some(_) => Verdict::Started,
            None => Verdict::Removed,
        })
    }

    fn check_cluster(&self, cluster_id: ClusterId) -> Result<(), String> {
        if cluster_id == self.cluster_id {
            return Ok(());
        }
        Err(format!(
            "it belongs to cluster {cluster_id}, but --initial-cluster and --initial-cluster-token describe cluster {}",
            self.cluster_id
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Added, Expected, Late, New, Removed, Started};
    use super::*;

    #[test]
    fn restore_needs_a_majority_and_no_peer_that_has_seen_the_member() {
        for (peers, expected) in [
            (&[][..], Some(New)),
            (&[None], None),
            (&[None, None], None),
            (&[Some(New), None], Some(New)),
            (&[Some(New), None, None], None),
            (&[Some(New), None, None, None], None),
            (&[Some(New), Some(New), None, None], Some(New)),
            (&[Some(New), Some(Late)], Some(Late)),
            (&[Some(Late), None, None, None], None),
            (&[Some(Late), Some(Started)], Some(Started)),
            (&[Some(Started), None, None, None], Some(Started)),
            (&[Some(Started), Some(Removed), Some(Added)], Some(Added)),
        ] {
            let replies = peers.iter().enumerate().map(|(number, verdict)| {
                (number.to_string(), verdict.ok_or_else(|| "down".to_owned()))
            });
            assert_eq!(decide(&replies.collect()), expected, "{peers:?}");
        }
    }

    #[test]
    fn member_list_of_a_peer_shows_whether_the_member_has_run() {
        let url = "http://a:2380".to_owned();
        let own = Identity {
            cluster_id: ClusterId(1),
            member_id: MemberId(7),
            peer_urls: [url.clone()].into(),
            initial_ids: [7, 9].into(),
        };
        let row = |id, name: &str, has_run: bool| MemberRow {
            id,
            peer_urls: vec![url.clone()],
            is_learner: false,
            name: name.to_owned(),
            client_urls: has_run.then(|| "http://a:2379".to_owned()).into_iter().collect(),
        };
        assert_eq!(own.find(ClusterId(1), &[row(7, "", false)]), Ok(Expected));
        assert_eq!(own.find(ClusterId(1), &[row(7, "", false), row(9, "b", false)]), Ok(Expected));
        assert_eq!(own.find(ClusterId(1), &[row(7, "", false), row(9, "b", true)]), Ok(Late));
        assert_eq!(own.find(ClusterId(1), &[row(7, "", false), row(5, "c", true)]), Ok(Expected));
        assert_eq!(own.find(ClusterId(1), &[row(7, "a", true)]), Ok(Started));
        assert_eq!(own.find(ClusterId(1), &[row(8, "a", true)]), Ok(Removed));
        assert_eq!(own.find(ClusterId(2), &[row(8, "", false)]), Ok(Added));
        assert!(
            own.find(ClusterId(2), &[row(7, "a", false)])
                .unwrap_err()
                .contains("belongs to cluster 2")
        );
    }
}
