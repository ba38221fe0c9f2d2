//! The rules of a recovery: what `etcdutl recover`, `snapshot restore --in-place` and `reset` do, and how a member starts afterwards.
//!
//! ```text
//! the member's [`Data`], its peers' responses, the backups ─► a plan and its [`Step`]s, or a [`Refusal`] and its steps
//! ```
//!
//! | Module | Decides | Carried out by |
//! | --- | --- | --- |
//! | `data` | whose data this is, and which of two histories has more | the others |
//! | `files` | how a member may start, by the files in its directory | `server::member`, `doctor`, `check data` |
//! | `new_cluster` | whether a member may become a new cluster, and from what | `etcdutl::in_place` |
//! | `reset` | whether its data may be moved aside, and how it then joins | `etcdutl::in_place` |
//! | `start` | whether a member may bootstrap, and whether it may serve | `server::member` |
//!
//! The operator may run any command on any machine, in any order, and may skip a printed step. So each command leaves a file in the data
//! directory, which the next start checks: [`Recovered`] or a [`Guard`].
//!
//! Invariants, which the model in `testkit`'s `in_place` tests checks for all short sequences
//! - the right cluster is never stopped: a recovered cluster gives way neither to one that it has replaced, nor, until it is whole, to any
//!   other once it has writes of its own;
//! - no other member begins to serve beside a reachable recovered cluster;
//! - a member that was reset does not bootstrap, and no printed step makes etcd do so;
//! - an acknowledged write in the member's data or its backups is lost only if the plan says so;
//! - while an intact copy exists, the printed steps lead to one healthy cluster.
//!
//! A member that serves is never stopped, so two clusters can serve after a partition, or if the old one starts first. Each may have
//! writes that the other lacks, so only the operator can choose. `etcdctl doctor` reports them.

mod data;
mod files;
mod new_cluster;
mod refusal;
mod reset;
mod start;

use machine::Member;

use crate::join::{Peer, Reply};
pub use data::{BackupEnd, Data, REVISION_BUMP, Recovered, Source};
pub use files::{Hindrance, Progress, StartFiles};
pub use new_cluster::{
    Backups, Choice, check_alone, check_restore_of_latest, choose, former_peers, is_retired,
    steps_on_other_machines,
};
pub use refusal::{Refusal, Step};
pub use reset::{
    LaterWrites, Obstacle, Program, ResetOptions, ResetPlan, Settings, Working, plan_reset,
};
pub use start::{FirstStart, Guard, Rival, Starter, first_start};

/// A member's name and its peer URLs.
pub type Address = (String, Vec<String>);

/// Lists the members that have started.
#[must_use]
pub fn addresses(members: &[Member]) -> Vec<Address> {
    let started = members.iter().filter(|member| !member.name.is_empty());
    started.map(|member| (member.name.clone(), member.peer_urls.clone())).collect()
}

/// Returns the ID and the members of the cluster in which a peer runs. If that has no member of the peer's name, the address has gone to
/// a stranger, which does not count.
#[must_use]
pub fn cluster_of(peer: &Peer) -> Option<(u64, &[Member])> {
    let Reply::Running { cluster_id, members } = &peer.reply else { return None };
    members.iter().any(|member| member.name == peer.name).then_some((*cluster_id, members))
}

/// Returns whether the voters that are present are a majority.
pub fn is_quorum(members: &[Member], is_present: impl Fn(&Member) -> bool) -> bool {
    let voters = || members.iter().filter(|member| !member.is_learner);
    voters().filter(|voter| is_present(voter)).count() > voters().count() / 2
}

fn share_url(one: &[String], other: &[String]) -> bool {
    one.iter().any(|url| other.contains(url))
}

#[cfg(test)]
mod tests;
