//! Whether a member's data may be moved aside, and how the member then joins.
//!
//! A reset needs evidence that nothing depends on the data: while the member is stopped, a cluster serves a linearizable read, and
//! [is later](is_later) than the data, or [was restored without it](is_replaced_by_restore). So it is refused on the survivor of a lost quorum, before and after the recovery.

use std::collections::BTreeSet;

use ids::ClusterId;
use machine::Member;

use super::{Address, Data, Guard, REVISION_BUMP, Refusal, Source, Step, addresses};
use crate::MemberStatus;
use crate::origin::Conflict;

/// The program that runs a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Program {
    /// A [supported](crate::releases) retcd, which reads [`Guard::Join`].
    Retcd,
    /// etcd, or an earlier retcd.
    IgnoresGuard,
    /// The settings do not name it.
    Unknown,
}

/// The settings with which the member starts next.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Its name.
    pub name: String,
    /// Its advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// `--initial-cluster`.
    pub initial_cluster: Vec<Address>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub is_state_existing: bool,
    /// `--auto-join`.
    pub has_auto_join: bool,
    /// Its program.
    pub program: Program,
}

/// A cluster that has served a linearizable read without this member.
#[derive(Debug, Clone)]
pub struct Working {
    /// Its ID.
    pub id: u64,
    /// Its members.
    pub members: Vec<Member>,
    /// The statuses of those that run retcd.
    pub statuses: Vec<MemberStatus>,
    /// Its revision. etcd does not tell a user without permissions.
    pub revision: Option<i64>,
    /// Whether the member's settings have the permissions to change the membership.
    pub may_join: bool,
}

/// The operator's flags.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResetOptions {
    /// `--join-by-hand`.
    pub joins_by_hand: bool,
    /// `--skip-revision-check`.
    pub skips_revision_check: bool,
}

/// Why the member cannot join by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum Obstacle {
    #[error("you have passed --join-by-hand")]
    Asked,
    #[error("authentication is on, and its settings have no credentials of root")]
    Credentials,
    #[error("the cluster runs etcd")]
    Cluster,
    #[error("it runs the original etcd, or a retcd that is too old")]
    Program,
}

/// Whether the data has writes that the running cluster lacks. That is no reason to refuse: a restore to a point in time means it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaterWrites {
    /// It has none.
    No,
    /// The two cannot be compared. The data is at this revision.
    Possible(i64),
    /// It has some.
    Yes,
}

/// A reset that may be carried out.
#[derive(Debug, Clone)]
pub struct ResetPlan {
    /// The file to leave in place of the data.
    pub guard: Guard,
    /// The content of that file: the other members, in the form of `--initial-cluster`.
    pub others: String,
    /// Why the member has to be added by hand.
    pub obstacle: Option<Obstacle>,
    /// The warning that the plan needs.
    pub later_writes: LaterWrites,
    /// The entry that the cluster still has for this member.
    pub predecessor: Option<Member>,
    /// The steps after the reset.
    pub steps: Vec<Step>,
}

/// Plans the reset of a member with this data.
pub fn plan_reset(
    settings: &Settings,
    data: Option<&Data>,
    cluster: &Working,
    options: ResetOptions,
) -> Result<ResetPlan, Refusal> {
    let by_name = cluster.members.iter().find(|member| member.name == settings.name);
    let by_url = cluster.members.iter().find(|member| member.peer_urls == settings.peer_urls);
    let predecessor = by_name.or(by_url).cloned();
    let mut others = cluster.members.clone();
    others.retain(|member| Some(member) != predecessor.as_ref());
    let others = addresses(&others);

    // An empty cluster is at revision 1.
    let data = data.filter(|data| data.source().revision > 1 || data.has_v2_content);
    if let Some(data) = data.filter(|_| !options.skips_revision_check) {
        check_is_later(cluster, &others, data)?;
    }
    let obstacle = find_obstacle(settings, cluster, options);
    let steps = match obstacle {
        Some(obstacle) => {
            check_settings_for_adding(settings, cluster, &others, obstacle)?;
            let removal = predecessor.as_ref().map(|member| Step::RemoveMember(member.id));
            // The operator may have changed the settings for an earlier run.
            let rest = [Step::AddLearner, Step::ReloadSettings, Step::Start, Step::Promote];
            removal.into_iter().chain(rest).collect()
        }
        None if settings.program == Program::Unknown && !settings.is_state_existing => {
            return Err(Refusal::UnknownProgram { steps: vec![existing(), Step::ReloadSettings] });
        }
        None => vec![Step::Start],
    };
    Ok(ResetPlan {
        guard: if obstacle.is_some() { Guard::AddByHand } else { Guard::Join },
        others: entries(&others).join(","),
        obstacle,
        later_writes: data.map_or(LaterWrites::No, |data| find_later_writes(cluster, data)),
        predecessor,
        steps,
    })
}

/// Returns whether a cluster at `revision` makes data at `own_revision` unnecessary.
///
/// The data's own cluster has every committed write. Another cluster must have been recovered or restored after this data, which shows
/// in a jump of the revision. For data at revision 500:
///
/// | Cluster | Revision | |
/// | --- | --- | --- |
/// | same | 520 | later |
/// | same | 300 | not later: its disks have gone back to an earlier state |
/// | other | 1,000,000,480 | later |
/// | other | 9,000 | not later: an unrelated cluster, or empty members that have bootstrapped again |
pub(super) fn is_later(is_same_cluster: bool, revision: i64, own_revision: i64) -> bool {
    let lead_min = if is_same_cluster { 0 } else { REVISION_BUMP / 2 };
    revision.saturating_sub(own_revision) >= lead_min
}

/// Returns whether the cluster was restored with its old IDs, and refuses this data for that. Its revision then says nothing: a plain restore
/// goes back to that of the file.
///
/// The opposite case is no evidence. If only this member was restored, the others may be empty members that have bootstrapped again.
fn is_replaced_by_restore(cluster: &Working, data: &Data) -> bool {
    let Some(own_id) = data.member_id else { return false };
    let is_restored_without_it =
        |status: &MemberStatus| match data.origin.conflict_with(own_id, status) {
            Some(Conflict::OwnDataIsOld | Conflict::DifferentRestores) => true,
            Some(Conflict::PeerDataIsOld) | None => false,
        };
    data.end.cluster_id == Some(cluster.id) && cluster.statuses.iter().any(is_restored_without_it)
}

fn check_is_later(cluster: &Working, others: &[Address], data: &Data) -> Result<(), Refusal> {
    if is_replaced_by_restore(cluster, data) {
        return Ok(());
    }
    let is_same_cluster = data.belongs_to(cluster.id, &cluster.members);
    // Only its own cluster has decided about the entries above the commit index, and may have dropped them.
    let own = if is_same_cluster { data.end.committed_revision } else { data.source().revision };
    let why = match cluster.revision {
        Some(revision) if is_later(is_same_cluster, revision, own) => return Ok(()),
        Some(revision) => {
            format!("it is at revision {revision}, and nothing shows that it continues this data")
        }
        None => "this member's credentials do not allow reading its revision".to_owned(),
    };
    let names = BTreeSet::from_iter(others.iter().map(|(name, _)| name.as_str()));
    let members = Vec::from_iter(names).join(", ");
    Err(Refusal::NotLater { cluster: ClusterId(cluster.id), members, name: data.name.clone(), why })
}

/// Looks for writes in the data that the running cluster lacks.
fn find_later_writes(cluster: &Working, data: &Data) -> LaterWrites {
    if is_replaced_by_restore(cluster, data) {
        return LaterWrites::Possible(data.source().revision);
    }
    if data.belongs_to(cluster.id, &cluster.members) {
        return LaterWrites::No;
    }
    let own = data.source();
    match compare_with_source(cluster, own) {
        // Revisions say nothing about the writes of the v2 API.
        LaterWrites::No if data.has_v2_content => LaterWrites::Possible(own.revision),
        found @ (LaterWrites::No | LaterWrites::Possible(_) | LaterWrites::Yes) => found,
    }
}

/// Compares the state `own` with the state that another cluster was made from, by their terms and revisions.
fn compare_with_source(cluster: &Working, own: Source) -> LaterWrites {
    let record = cluster.statuses.iter().find_map(|status| status.recovered.as_deref());
    if let Some(has_more) = record.and_then(|record| own.has_writes_beyond(record.source)) {
        return if has_more { LaterWrites::Yes } else { LaterWrites::No };
    }

    // Members with backups also record where their cluster began. Otherwise its present revision is an upper limit.
    let mut lineages = cluster.statuses.iter().filter_map(|status| status.lineage.as_ref());
    let in_lineage = lineages.find_map(|lineage| Some(lineage.parent.as_ref()?.new_revision));
    let first = record.map(|record| record.first_revision).or(in_lineage);
    let Some(revision) = first.or(cluster.revision) else {
        return LaterWrites::Possible(own.revision);
    };
    let made_from = without_bump(revision, own.revision);
    // Revisions of different clusters can be equal by chance.
    let source_id = record.and_then(|record| record.source.cluster_id);
    let is_other_history = source_id.is_some_and(|id| Some(id) != own.cluster_id);
    if made_from < own.committed_revision {
        LaterWrites::Yes
    } else if made_from < own.revision || first.is_none() || is_other_history {
        LaterWrites::Possible(own.revision)
    } else {
        LaterWrites::No
    }
}

/// Returns what a new cluster's revision corresponds to in an old one that had reached `old`. The bump is a multiple of
/// [`REVISION_BUMP`], so 2,000,000,480 corresponds to 480 if `old` is 500, and to 1,000,000,480 if that is 1,000,000,500.
fn without_bump(revision: i64, old: i64) -> i64 {
    let bumps = revision.saturating_sub(old).saturating_add(REVISION_BUMP / 2) / REVISION_BUMP;
    revision.saturating_sub(bumps.saturating_mul(REVISION_BUMP))
}

fn find_obstacle(
    settings: &Settings,
    cluster: &Working,
    options: ResetOptions,
) -> Option<Obstacle> {
    if options.joins_by_hand {
        Some(Obstacle::Asked)
    } else if !cluster.may_join {
        Some(Obstacle::Credentials)
    } else if cluster.statuses.is_empty() {
        Some(Obstacle::Cluster)
    } else if settings.program == Program::IgnoresGuard {
        Some(Obstacle::Program)
    } else {
        None
    }
}

/// A member that is added by hand starts with its own settings. So those must be right before it is empty: with
/// `--initial-cluster-state=new`, etcd would bootstrap a second cluster, without keys and without authentication.
fn check_settings_for_adding(
    settings: &Settings,
    cluster: &Working,
    others: &[Address],
    obstacle: Obstacle,
) -> Result<(), Refusal> {
    let list = entries(&[others, &[(settings.name.clone(), settings.peer_urls.clone())]].concat());
    let mut steps = Vec::new();
    if BTreeSet::from_iter(&entries(&settings.initial_cluster)) != BTreeSet::from_iter(&list) {
        steps.push(Step::Set("initial-cluster", list.join(",")));
    }
    if !settings.is_state_existing {
        steps.push(existing());
    }
    if settings.has_auto_join && !cluster.may_join {
        steps.push(Step::Set("auto-join", "false".to_owned()));
    }
    if steps.is_empty() {
        return Ok(());
    }
    steps.push(Step::ReloadSettings);
    Err(Refusal::WrongSettings { obstacle, steps })
}

fn existing() -> Step {
    Step::Set("initial-cluster-state", "existing".to_owned())
}

/// Returns the entries of `--initial-cluster` for these members.
fn entries(members: &[Address]) -> Vec<String> {
    let of_member =
        |(name, urls): &Address| Vec::from_iter(urls.iter().map(|url| format!("{name}={url}")));
    members.iter().flat_map(of_member).collect()
}
