//! The decisions of `--auto-join`, as pure functions of the other members' responses.
//!
//! The *joiner* is this process, which has no data. Its *predecessor* is the member that has the joiner's peer URL, usually the same
//! machine before it lost its data. [`survey`] finds the cluster, and [`next_change`] chooses the change of its membership.
//!
//! - **One cluster.** Only the first member of `--initial-cluster` bootstraps, and only if every listed member has said that it has
//!   no data and names the same first member. Silence proves nothing. The list may be out of date, so the member also listens
//!   whether a cluster still dials its peer URL.
//! - **No old id.** A member always joins under an id that this process has added.
//! - **No foreign cluster.** A cluster counts only if it has this member already, or if its names, URLs and token fit the settings.
//! - **No removal of a live member.** A majority must have dialled this process in its predecessor's place, and no peer may be
//!   connected to the predecessor. A member with the same name at another URL may only be restarting, so it is left to the operator.
//! - **No removal without a replacement.** There must be room for the learner, and at most half of the voters may be recent replacements.
//!
//! A stale DNS answer can lead to any other process. So a response counts only if it names the member or the cluster that was meant.

mod dials;
mod wait;

use std::collections::BTreeSet;

use ids::{ClusterId, MemberId};
use machine::Member;
use serde::{Deserialize, Serialize};

use crate::MemberStatus;
pub use dials::{Dial, Dials};
pub use wait::Wait;

/// The default of `--initial-cluster-token`. A member that was added later often has it, whatever its cluster was bootstrapped with.
const DEFAULT_TOKEN: &str = "etcd-cluster";

/// The response of a member without data on its peer port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinerStatus {
    /// The member's name.
    pub name: String,
    /// The first member of its `--initial-cluster`.
    pub first: String,
    /// Its `--initial-cluster-token`.
    pub token: String,
    /// A random number that identifies the process.
    pub process: u64,
    /// It has data from an earlier membership, which may be the last copy.
    pub has_old_data: bool,
}

/// The member that wants to join.
#[derive(Debug, Clone)]
pub struct Joiner {
    /// Its response to other members.
    pub status: JoinerStatus,
    /// Its advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// Neither `--auto-join-bootstrap` nor `--initial-cluster-state` forbids a new cluster.
    pub may_bootstrap: bool,
    /// Number of learners that the cluster allows.
    pub learners_max: usize,
    /// The cluster that this process has asked to remove its predecessor.
    pub predecessor_cluster: Option<u64>,
}

/// An entry of `--initial-cluster`, and the response at its URLs.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The member's name.
    pub name: String,
    /// Its peer URLs.
    pub urls: Vec<String>,
    /// The response.
    pub reply: Reply,
    /// The status of a running retcd member.
    pub status: Option<MemberStatus>,
}

/// A response to `GET /members`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// From a member without data.
    Waiting(JoinerStatus),
    /// From a member with data. Its list may be out of date.
    Running {
        /// Its cluster.
        cluster_id: u64,
        /// The members that it knows.
        members: Vec<Member>,
    },
    /// The error of the request.
    Silent(String),
}

/// The result of a survey.
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    /// This member may bootstrap.
    NoCluster,
    /// This member may join.
    Cluster(Cluster),
}

/// A cluster that at least one peer belongs to.
#[derive(Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Its ID.
    pub id: u64,
    /// Names of the peers that responded as its members.
    pub running: Vec<String>,
    /// Client URLs of its voters.
    pub endpoints: Vec<String>,
    /// Too many voters have lost their data for a quorum, according to every peer.
    pub has_lost_quorum: bool,
    /// The statuses of the running peers that have one.
    pub statuses: Vec<MemberStatus>,
}

/// A change of the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Removes the predecessor.
    Remove(u64),
    /// Adds this member as a learner.
    Add,
}

/// Decides whether to join, bootstrap or wait, from the responses of all entries of `--initial-cluster`, including the joiner's own.
///
/// 1. The joiner's own URL must lead to this process, unless no other member is listed.
/// 2. If exactly one running cluster fits the settings (`cluster_mismatch`), join it. If several do, or only others run, wait.
/// 3. If no cluster runs, the first listed member bootstraps, if it is allowed to and every listed member confirms that it has no data.
///
/// Example: the list is `a`, `b`, `c`. `a` and `b` have no data, and `c` does not respond. Both wait, because `c` may have the data. If
/// `c` then responds without data, `a` bootstraps, and the others join it.
pub fn survey(joiner: &Joiner, peers: &[Peer]) -> Result<Found, Wait> {
    check_own_url(joiner, peers)?;
    if let Some(id) = choose_cluster(joiner, peers)? {
        return find_own_cluster(&joiner.status.name, id, peers).map(Found::Cluster);
    }
    check_may_bootstrap(joiner, peers)?;
    Ok(Found::NoCluster)
}

/// Returns the entries of `--initial-cluster` that do not have this name.
fn other_peers<'a>(name: &str, peers: &'a [Peer]) -> Vec<&'a Peer> {
    peers.iter().filter(|peer| peer.name != name).collect()
}

/// Keeps a clone from acting for the process that owns the peer URL.
fn check_own_url(joiner: &Joiner, peers: &[Peer]) -> Result<(), Wait> {
    let name = &joiner.status.name;
    if other_peers(name, peers).is_empty() {
        return Ok(());
    }
    for peer in peers.iter().filter(|peer| peer.name == *name) {
        match &peer.reply {
            Reply::Waiting(status) if *status == joiner.status => {}
            Reply::Waiting(_) | Reply::Running { .. } => return Err(Wait::Duplicate),
            Reply::Silent(error) => return Err(Wait::OwnUrlSilent(error.clone())),
        }
    }
    Ok(())
}

/// Returns the id of the cluster to join, or `None` if no running cluster has a listed peer URL.
fn choose_cluster(joiner: &Joiner, peers: &[Peer]) -> Result<Option<u64>, Wait> {
    let mut ids = BTreeSet::new();
    let mut foreign = None;
    for peer in other_peers(&joiner.status.name, peers) {
        let Some((id, members)) = listed_cluster(peer, peers) else { continue };
        // A cluster stays the right one after the removal of the predecessor, which may have been the only evidence.
        if joiner.predecessor_cluster != Some(id)
            && let Some(why) = cluster_mismatch(joiner, peer, members, peers)
        {
            foreign = Some(Wait::Foreign { id: ClusterId(id), name: peer.name.clone(), why });
        } else {
            ids.insert(id);
        }
    }
    if ids.len() > 1 {
        let ids: Vec<String> = ids.iter().map(|id| ClusterId(*id).to_string()).collect();
        return Err(Wait::SeveralClusters(ids.join(", ")));
    }
    if ids.is_empty()
        && let Some(foreign) = foreign
    {
        return Err(foreign);
    }
    Ok(ids.first().copied())
}

fn check_may_bootstrap(joiner: &Joiner, peers: &[Peer]) -> Result<(), Wait> {
    let JoinerStatus { name, first, has_old_data, .. } = &joiner.status;
    if !joiner.may_bootstrap {
        return Err(Wait::BootstrapForbidden);
    }
    if first != name {
        return Err(Wait::NotFirst(first.clone()));
    }
    if *has_old_data {
        return Err(Wait::OldData(name.clone()));
    }
    for peer in other_peers(name, peers) {
        check_has_no_data(&joiner.status, peer)?;
    }
    Ok(())
}

/// Returns the evidence that a peer belongs to another cluster than the settings mean.
///
/// A cluster that has this member already is the right one. Any other must not have another token, and more of its members must match
/// `--initial-cluster` than contradict it. An equal token also explains a member that has moved, unless a process still responds at the
/// listed URL.
///
/// Example: the list has `a`, `b` and this member. After a recovery on `a`, a new machine has joined as `b` at another address. `a`
/// matches. With the default token, `b` contradicts, and this member waits. With the same token of their own, it joins.
fn cluster_mismatch(
    joiner: &Joiner,
    peer: &Peer,
    members: &[Member],
    peers: &[Peer],
) -> Option<&'static str> {
    let is_predecessor = |member: &Member| {
        has_url(member, &joiner.peer_urls)
            && (member.name.is_empty() || member.name == joiner.status.name)
    };
    if members.iter().any(is_predecessor) {
        return None;
    }
    let has_same_token = has_same_token(joiner, peer);
    let others = other_peers(&joiner.status.name, peers);
    let mut matching = 0;
    let mut contradicting = 0;
    for member in members.iter().filter(|member| !member.name.is_empty()) {
        let by_name = others.iter().find(|listed| listed.name == member.name);
        let by_url = others.iter().find(|listed| has_url(member, &listed.urls));
        match (by_name, by_url) {
            (Some(listed), _) if has_url(member, &listed.urls) => matching += 1,
            // It was added after the list was written.
            (None, None) => {}
            // It has moved.
            (Some(Peer { reply: Reply::Silent(_), .. }), None) if has_same_token == Some(true) => {}
            _ => contradicting += 1,
        }
    }
    crate::fitness::first([
        (matching <= contradicting, "its members have other names or URLs than --initial-cluster"),
        (has_same_token == Some(false), "it has another --initial-cluster-token"),
    ])
}

/// Compares the tokens. Returns `None` if one is unknown or the default, which says nothing about the cluster.
fn has_same_token(joiner: &Joiner, peer: &Peer) -> Option<bool> {
    let theirs = configured_token(&peer.status.as_ref()?.token);
    let ours = configured_token(&joiner.status.token);
    let is_telling = |token| !["", DEFAULT_TOKEN].contains(&token);
    (is_telling(theirs) && is_telling(ours)).then_some(theirs == ours)
}

/// Returns the token of a new cluster. With the configured one, it would get the IDs of any earlier cluster with these settings.
#[must_use]
pub fn bootstrap_token(configured: &str, unix_nanos: u128) -> String {
    format!("{configured}-{unix_nanos:019}")
}

/// Undoes [`bootstrap_token`].
fn configured_token(token: &str) -> &str {
    let is_time = |suffix: &str| suffix.len() == 19 && suffix.parse::<u128>().is_ok();
    token.rsplit_once('-').filter(|(_, suffix)| is_time(suffix)).map_or(token, |(rest, _)| rest)
}

/// Returns the voters whose peer URLs are not in `listed`. If the first member loses its data while they are silent, it cannot know of
/// them, and may bootstrap a second cluster.
pub fn unlisted_voters<'a>(
    listed: &[String],
    members: impl Iterator<Item = &'a Member>,
) -> Vec<String> {
    let unlisted = members
        .filter(|member| !member.is_learner && !member.name.is_empty() && !has_url(member, listed));
    unlisted
        .flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)))
        .collect()
}

/// Describes the cluster with this id from the responses of its members other than `name`.
pub fn find_own_cluster(name: &str, id: u64, peers: &[Peer]) -> Result<Cluster, Wait> {
    let mut running = Vec::new();
    let mut member_lists = Vec::new();
    for peer in other_peers(name, peers) {
        if let Some((cluster_id, members)) = listed_cluster(peer, peers)
            && cluster_id == id
        {
            running.push(peer);
            member_lists.push(members);
        }
    }
    if running.is_empty() {
        let id = ClusterId(id);
        return Err(Wait::NoQuorum(format!("no peer responds as a member of cluster {id}")));
    }
    Ok(Cluster {
        id,
        running: running.iter().map(|peer| peer.name.clone()).collect(),
        endpoints: voter_endpoints(&member_lists, &running, peers),
        // A single list may be out of date.
        has_lost_quorum: member_lists.iter().all(|members| lacks_quorum(members, peers)),
        statuses: running.iter().filter_map(|peer| peer.status.clone()).collect(),
    })
}

/// Returns true if a process without data responds at the member's URL. A silent member may still have its data.
fn has_lost_data(member: &Member, peers: &[Peer]) -> bool {
    peers.iter().any(|peer| matches!(peer.reply, Reply::Waiting(_)) && has_url(member, &peer.urls))
}

/// Returns true if the voters that may still have their data are no majority.
fn lacks_quorum(members: &[Member], peers: &[Peer]) -> bool {
    let with_data = voters(members).filter(|voter| !has_lost_data(voter, peers)).count();
    with_data <= voters(members).count() / 2
}

/// Returns the client URLs of the voters that responded. The others would cost a timeout, so they are only the last resort.
fn voter_endpoints(member_lists: &[&[Member]], running: &[&Peer], peers: &[Peer]) -> Vec<String> {
    let mut responsive = BTreeSet::new();
    let mut rest = BTreeSet::new();
    for voter in member_lists.iter().copied().flat_map(voters) {
        if has_lost_data(voter, peers) {
            continue;
        }
        if running.iter().any(|peer| has_url(voter, &peer.urls)) {
            responsive.extend(voter.client_urls.iter().cloned());
        } else {
            rest.extend(voter.client_urls.iter().cloned());
        }
    }
    Vec::from_iter(if responsive.is_empty() { rest } else { responsive })
}

/// Chooses the next change from a linearizable member list, and the [recent](Dials::recent) dials.
///
/// The joiner waits while a member at another URL has its name, or while other learners leave no room for it. Otherwise it adds itself
/// as a learner. If it has a predecessor, it removes that first, but only if all of these hold:
///
/// - no peer reports a connection to the predecessor;
/// - a majority of the voters has dialled the predecessor, and has reached this process;
/// - the recent replacements, with this one, are at most half of the cluster. The first one, and that of a learner, are always allowed.
///
/// Example: of three voters, `c` restarts with an empty disk. Once `a` and `b` have dialled it, it removes the old `c`, and the next call
/// adds the new one. If `b` loses its disk soon after, it waits: two of three would have been replaced.
pub fn next_change(
    joiner: &Joiner,
    cluster: &Cluster,
    members: &[Member],
    dials: &[Dial],
) -> Result<Change, Wait> {
    let mut predecessor = None;
    let mut other_learners = Vec::new();
    for member in members {
        if has_url(member, &joiner.peer_urls) {
            predecessor.get_or_insert(member);
        } else if member.name == joiner.status.name {
            return Err(Wait::NameTaken {
                id: MemberId(member.id),
                urls: member.peer_urls.join(","),
            });
        } else if member.is_learner {
            other_learners.push(member);
        }
    }

    // The cluster would refuse too, but only after the request has gone through raft, where it can displace that learner's promotion.
    if other_learners.len() >= joiner.learners_max
        && let Some(learner) = other_learners.first()
    {
        let id = MemberId(learner.id);
        let urls = learner.peer_urls.join(",");
        return Err(Wait::OtherLearner(format!("{id} ({urls})")));
    }

    let Some(predecessor) = predecessor else { return Ok(Change::Add) };
    check_is_gone(predecessor.id, cluster, members, dials)?;
    if !predecessor.is_learner {
        check_replacement_limit(predecessor.id, cluster, members)?;
    }
    debug_assert!(has_url(predecessor, &joiner.peer_urls), "a joiner removes no other member");
    Ok(Change::Remove(predecessor.id))
}

/// Names the cause of a refused change, if that is a voter to which no running member is connected.
#[must_use]
pub fn explain_refusal(wait: Wait, joiner: &Joiner, cluster: &Cluster, members: &[Member]) -> Wait {
    let is_down = |member: &&Member| {
        !has_url(member, &joiner.peer_urls)
            && !cluster.running.contains(&member.name)
            && cluster.statuses.iter().all(|status| !status.connected_members.contains(&member.id))
    };
    match (wait, voters(members).find(is_down)) {
        (Wait::Unhealthy(_), Some(member)) if !cluster.statuses.is_empty() => Wait::MemberDown {
            id: MemberId(member.id),
            name: if member.name.is_empty() { "the unstarted member" } else { &member.name }.into(),
            urls: member.peer_urls.join(","),
        },
        (wait, _) => wait,
    }
}

/// Checks that the cluster reaches this process in place of the member `id`. A clone of a running member fails here.
fn check_is_gone(
    id: u64,
    cluster: &Cluster,
    members: &[Member],
    dials: &[Dial],
) -> Result<(), Wait> {
    if cluster.statuses.iter().any(|status| status.connected_members.contains(&id)) {
        return Err(Wait::PredecessorIsAlive(MemberId(id)));
    }
    let mut dialled_by = 0;
    for voter in voters(members) {
        if dials.contains(&Dial { cluster_id: cluster.id, stream: Some((voter.id, id)) }) {
            dialled_by += 1;
        }
    }
    if dialled_by <= voters(members).count() / 2 {
        return Err(Wait::NotDialled(MemberId(id)));
    }
    Ok(())
}

/// Checks that the voter `id` may be replaced now. A series of replacements suggests that the data volumes are not mounted.
fn check_replacement_limit(id: u64, cluster: &Cluster, members: &[Member]) -> Result<(), Wait> {
    let mut recent = Vec::new();
    let mut cluster_size = 0;
    for member in members {
        let mut statuses = cluster.statuses.iter();
        let is_recent = statuses
            .any(|status| status.member_id == Some(member.id) && status.is_recent_replacement);
        if is_recent {
            recent.push(member.name.as_str());
        }
        // A replacement counts even before its promotion.
        if is_recent || !member.is_learner {
            cluster_size += 1;
        }
    }
    if !recent.is_empty() && 2 * (recent.len() + 1) > cluster_size {
        return Err(Wait::TooManyReplacements { id: MemberId(id), others: recent.join(", ") });
    }
    Ok(())
}

fn voters(members: &[Member]) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| !member.is_learner)
}

/// Returns the id and the members of a peer's cluster, if that cluster has a peer URL of `--initial-cluster`.
fn listed_cluster<'a>(peer: &'a Peer, peers: &[Peer]) -> Option<(u64, &'a [Member])> {
    let Reply::Running { cluster_id, members } = &peer.reply else { return None };
    let is_listed = |member: &Member| peers.iter().any(|peer| has_url(member, &peer.urls));
    members.iter().any(is_listed).then_some((*cluster_id, members))
}

/// Checks that the listed member itself has said that it has no data, and that it expects the same new cluster.
fn check_has_no_data(joiner: &JoinerStatus, peer: &Peer) -> Result<(), Wait> {
    let error = match &peer.reply {
        Reply::Silent(error) => error.clone(),
        Reply::Running { cluster_id, .. } => format!(
            "it responds for cluster {}, which has none of the peer URLs as --initial-cluster spells them",
            ClusterId(*cluster_id)
        ),
        Reply::Waiting(other) if other.name != peer.name => {
            format!("{} responds at its URL", other.name)
        }
        Reply::Waiting(other) if other.token != joiner.token => {
            "it has another --initial-cluster-token".to_owned()
        }
        Reply::Waiting(other) if other.first != joiner.first => {
            format!("its --initial-cluster begins with {}", other.first)
        }
        Reply::Waiting(other) if other.has_old_data => {
            return Err(Wait::OldData(peer.name.clone()));
        }
        Reply::Waiting(_) => return Ok(()),
    };
    Err(Wait::Unknown { name: peer.name.clone(), error })
}

fn has_url(member: &Member, urls: &[String]) -> bool {
    member.peer_urls.iter().any(|url| urls.contains(url))
}

#[cfg(test)]
mod tests;
