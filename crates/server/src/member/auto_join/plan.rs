//! The decisions of `--auto-join`, as pure functions of the other members' responses.
//!
//! - **One cluster.** Only the first member of `--initial-cluster` bootstraps, and only if every listed member has said that it has
//!   no data and names the same first member. Silence proves nothing. The list may be out of date, so the member also listens
//!   whether a cluster still dials its peer URL.
//! - **No old id.** A member always joins under an id that this process has added.
//! - **No removal of a live member.** The former self is the member with this member's peer URL, and that URL must lead to this
//!   process. A member with the same name at another URL may only be restarting, so it is left to the operator.
//!
//! A stale DNS answer can lead to any other process. So a response counts only if it names the member or the cluster that was meant.

use std::collections::BTreeSet;
use std::time::Duration;

use peer::MemberRow;
use serde::{Deserialize, Serialize};

use crate::config::{AutoJoin, Config};

/// A cluster that has not dialled for this time counts as gone. Members retry several times a second.
const DIALLED_WITHIN: Duration = Duration::from_secs(5);

/// The response of a member without data on its peer port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Greeting {
    pub(super) name: String,
    /// The first member of its `--initial-cluster`.
    pub(super) first: String,
    /// Its `--initial-cluster-token`.
    pub(super) token: String,
    /// A random number that identifies the process.
    pub(super) process: u64,
    /// It has data from an earlier membership, which may be the last copy.
    pub(super) has_old_data: bool,
}

/// The member that wants to join.
#[derive(Debug, Clone)]
pub(super) struct Own {
    pub(super) greeting: Greeting,
    pub(super) peer_urls: Vec<String>,
    may_bootstrap: bool,
    learners_max: usize,
}

impl Own {
    pub(super) fn new(
        config: &Config,
        settings: &AutoJoin,
        has_old_data: bool,
        process: u64,
    ) -> Self {
        let first = config.initial_cluster.first().map(|(name, _)| name.clone());
        Self {
            greeting: Greeting {
                name: config.name.clone(),
                first: first.unwrap_or_default(),
                token: config.initial_cluster_token.clone(),
                process,
                has_old_data,
            },
            peer_urls: config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
            may_bootstrap: settings.may_bootstrap,
            learners_max: config.max_learners,
        }
    }
}

/// An entry of `--initial-cluster`, and the response at its URLs.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) urls: Vec<String>,
    pub(super) reply: Reply,
}

/// A response to `GET /members`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    /// From a member without data.
    Waiting(Greeting),
    /// From a member with data. Its list may be out of date.
    Running { cluster_id: u64, members: Vec<MemberRow> },
    /// The error of the request.
    Silent(String),
}

/// The result of a survey.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// This member may bootstrap.
    NoCluster,
    Cluster(Cluster),
}

/// A cluster that at least one peer belongs to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    pub(super) id: u64,
    /// Names of the peers that responded as its members.
    pub(super) running: Vec<String>,
    /// Client URLs of its voters.
    pub(super) endpoints: Vec<String>,
    /// Too many voters have lost their data for a quorum, according to every peer.
    pub(super) has_lost_quorum: bool,
}

/// A change of the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Removes the former self.
    Remove(u64),
    /// Adds this member as a learner.
    Add,
}

/// Why the member cannot go on yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    #[error(
        "this member cannot reach its own peer URL ({0}). If this lasts, check DNS, --initial-advertise-peer-urls and the peer \
         certificates"
    )]
    OwnUrlSilent(String),
    #[error(
        "another process responds at this member's peer URL. If this lasts, stop one of them, or give this member its own name and URL"
    )]
    Duplicate,
    #[error(
        "member {id:x} has this member's name, but the peer URLs {urls}. Choose another name or, if that member is gone for good, run \
         `etcdctl member remove {id:x}`"
    )]
    NameTaken { id: u64, urls: String },
    #[error(
        "no running cluster was found, and {name} may have its data: {error}. A new cluster is bootstrapped only when all members of \
         --initial-cluster run with --auto-join and have no data"
    )]
    Unknown { name: String, error: String },
    #[error(
        "no running cluster was found; only {0}, the first member of --initial-cluster, bootstraps a new one"
    )]
    NotFirst(String),
    #[error("no running cluster was found, and --auto-join-bootstrap is false")]
    BootstrapForbidden,
    #[error(
        "no running cluster was found; listening for members that --initial-cluster does not list"
    )]
    Listening,
    #[error(
        "members of cluster {0:x} still dial this member's peer URL. Add them to --initial-cluster to join them, or stop them to allow \
         a new cluster"
    )]
    Dialled(u64),
    #[error(
        "no running cluster was found, and {0} has data from an earlier membership. Restore from that data, or empty its data \
         directory to allow a new cluster"
    )]
    OldData(String),
    #[error(
        "the members of --initial-cluster belong to different clusters ({0}). Stop the members of the wrong cluster, and empty their \
         data directories"
    )]
    SeveralClusters(String),
    #[error("no voter of the cluster has published a client URL yet")]
    NoEndpoint,
    #[error(
        "the voters advertise only client URLs without TLS ({0}). The password is not sent there, because this member's own client \
         URLs use TLS, or --auto-join-trusted-ca-file is set"
    )]
    NoTls(String),
    #[error(
        "the cluster has no quorum, or its client URL cannot be reached ({0}). Start its other members; if a majority is lost for \
         good, run `etcdutl recover` on a remaining member"
    )]
    NoQuorum(String),
    #[error(
        "the cluster has no quorum, because too many of its voters have no data. Stop a remaining member, run `etcdutl recover` on \
         its data, and start it again; this member then joins it. (A voter that was just added with `member add` must start without \
         --auto-join.)"
    )]
    LostQuorum,
    #[error(
        "{0}. Joining needs the permissions of `member add`: check --auto-join-user, --auto-join-password-file and \
         --auto-join-cert-file"
    )]
    Credentials(String),
    #[error("the cluster allows no further learner until {0} is promoted or removed")]
    OtherLearner(String),
    #[error(
        "the cluster accepts a change only when its members have been connected for 5 seconds ({0})"
    )]
    Unhealthy(String),
    #[error("this learner is catching up with the leader")]
    CatchingUp,
    #[error("{0}")]
    Refused(String),
}

/// Decides from the responses of all entries of `--initial-cluster`, including this member's own.
pub(super) fn survey(own: &Own, peers: &[Peer]) -> Result<Found, Wait> {
    let Greeting { name, first, .. } = &own.greeting;
    let others = || peers.iter().filter(|peer| peer.name != *name);
    if others().next().is_some() {
        for peer in peers.iter().filter(|peer| peer.name == *name) {
            match &peer.reply {
                Reply::Waiting(greeting) if *greeting == own.greeting => {}
                Reply::Waiting(_) | Reply::Running { .. } => return Err(Wait::Duplicate),
                Reply::Silent(error) => return Err(Wait::OwnUrlSilent(error.clone())),
            }
        }
    }
    let ids: BTreeSet<u64> =
        others().filter_map(|peer| Some(listed_cluster(peer, peers)?.0)).collect();
    if ids.len() > 1 {
        let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
        return Err(Wait::SeveralClusters(ids.join(", ")));
    }
    if let Some(&id) = ids.first() {
        return find_own_cluster(name, id, peers).map(Found::Cluster);
    }
    if first != name {
        return Err(Wait::NotFirst(first.clone()));
    }
    if !own.may_bootstrap {
        return Err(Wait::BootstrapForbidden);
    }
    if own.greeting.has_old_data {
        return Err(Wait::OldData(name.clone()));
    }
    others().try_for_each(|peer| check_has_no_data(&own.greeting, peer))?;
    Ok(Found::NoCluster)
}

/// Makes the last check before a bootstrap. `dialled` is the cluster of the latest raft request, and the time since then.
pub(super) fn check_not_dialled(
    listened: Duration,
    election: Duration,
    dialled: Option<(u64, Duration)>,
) -> Result<(), Wait> {
    match dialled {
        Some((id, since)) if since < DIALLED_WITHIN + 2 * election => Err(Wait::Dialled(id)),
        Some(_) | None if listened < 2 * election => Err(Wait::Listening),
        Some(_) | None => Ok(()),
    }
}

/// Describes the cluster with this id from the responses of its members other than `name`.
pub(super) fn find_own_cluster(name: &str, id: u64, peers: &[Peer]) -> Result<Cluster, Wait> {
    let running: Vec<(&Peer, &[MemberRow])> = peers
        .iter()
        .filter(|peer| peer.name != name)
        .filter_map(|peer| {
            Some((peer, listed_cluster(peer, peers).filter(|found| found.0 == id)?.1))
        })
        .collect();
    if running.is_empty() {
        return Err(Wait::NoQuorum(format!("no peer responds as a member of cluster {id:x}")));
    }
    let is_empty = |row: &MemberRow| {
        peers.iter().any(|peer| matches!(peer.reply, Reply::Waiting(_)) && has_url(row, &peer.urls))
    };
    let has_lost_quorum = running.iter().all(|(_, members)| {
        let voters = || members.iter().filter(|row| !row.is_learner);
        2 * voters().filter(|row| !is_empty(row)).count() <= voters().count()
    });
    // A voter that did not respond would cost a timeout, so it is only the last resort.
    let (responsive, rest): (Vec<&MemberRow>, Vec<&MemberRow>) = running
        .iter()
        .flat_map(|(_, members)| *members)
        .filter(|row| !row.is_learner && !row.client_urls.is_empty() && !is_empty(row))
        .partition(|row| running.iter().any(|(peer, _)| has_url(row, &peer.urls)));
    let voters = if responsive.is_empty() { rest } else { responsive };
    let endpoints: BTreeSet<&String> = voters.iter().flat_map(|row| &row.client_urls).collect();
    Ok(Cluster {
        id,
        running: running.iter().map(|(peer, _)| peer.name.clone()).collect(),
        endpoints: endpoints.into_iter().cloned().collect(),
        has_lost_quorum,
    })
}

/// Chooses the next change from a linearizable member list.
pub(super) fn next_change(own: &Own, members: &[MemberRow]) -> Result<Change, Wait> {
    let is_former = |row: &MemberRow| has_url(row, &own.peer_urls);
    if let Some(row) = members.iter().find(|row| row.name == own.greeting.name && !is_former(row)) {
        return Err(Wait::NameTaken { id: row.id, urls: row.peer_urls.join(",") });
    }
    if let Some(former) = members.iter().find(|row| is_former(row)) {
        return Ok(Change::Remove(former.id));
    }
    // The cluster would refuse too, but only after the request has gone through raft, where it can displace that learner's promotion.
    let learners: Vec<&MemberRow> = members.iter().filter(|row| row.is_learner).collect();
    match learners.first() {
        Some(row) if learners.len() >= own.learners_max => {
            Err(Wait::OtherLearner(format!("{:x} ({})", row.id, row.peer_urls.join(","))))
        }
        Some(_) | None => Ok(Change::Add),
    }
}

/// Returns the id and the members of a peer's cluster, if that cluster has a peer URL of `--initial-cluster`.
fn listed_cluster<'a>(peer: &'a Peer, peers: &[Peer]) -> Option<(u64, &'a [MemberRow])> {
    let Reply::Running { cluster_id, members } = &peer.reply else { return None };
    let is_listed = |row: &MemberRow| peers.iter().any(|peer| has_url(row, &peer.urls));
    members.iter().any(is_listed).then_some((*cluster_id, members))
}

fn check_has_no_data(own: &Greeting, peer: &Peer) -> Result<(), Wait> {
    let error = match &peer.reply {
        Reply::Silent(error) => error.clone(),
        Reply::Running { cluster_id, .. } => format!(
            "it responds for cluster {cluster_id:x}, which has none of the peer URLs as --initial-cluster spells them"
        ),
        Reply::Waiting(other) if other.name != peer.name => {
            format!("{} responds at its URL", other.name)
        }
        Reply::Waiting(other) if other.token != own.token => {
            "it has another --initial-cluster-token".to_owned()
        }
        Reply::Waiting(other) if other.first != own.first => {
            format!("its --initial-cluster begins with {}", other.first)
        }
        Reply::Waiting(other) if other.has_old_data => {
            return Err(Wait::OldData(peer.name.clone()));
        }
        Reply::Waiting(_) => return Ok(()),
    };
    Err(Wait::Unknown { name: peer.name.clone(), error })
}

fn has_url(row: &MemberRow, urls: &[String]) -> bool {
    row.peer_urls.iter().any(|url| urls.contains(url))
}

#[cfg(test)]
mod tests;
