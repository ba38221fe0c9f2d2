//! A backup as the source of the old keys, and the checks that it fits the cluster and the revision.

use cmdline::Flags;
use etcdutl::Database;
use proto::etcdserverpb::RangeRequest;

use super::settings::Settings;
use crate::commands::bulk::cluster::{Cluster, explain};
use crate::commands::bulk::pages::ReadBackup;
use crate::commands::errors::may_pass;
use crate::{Failure, terminal};

pub(super) struct Backup {
    pub(super) read: Box<ReadBackup>,
    /// Keeps the temporary file open.
    _database: Database,
}

/// The identity of a cluster, or of the cluster that a backup was taken from.
#[derive(Debug)]
struct Origin {
    /// A snapshot file does not contain it.
    cluster_id: Option<u64>,
    member_ids: Vec<u64>,
    revision: i64,
}

impl Backup {
    /// `start` is the cluster's revision at the start of the command. With `--to-time`, this sets the target of `settings`.
    pub(super) async fn open(
        source: &str,
        flags: &Flags,
        settings: &mut Settings,
        cluster: &Cluster,
        start: i64,
    ) -> Result<Self, Failure> {
        let cluster_id = (!settings.allows_other_cluster).then_some(cluster.id);
        let load = || etcdutl::database_at(source.as_bytes(), settings.target, cluster_id, flags);
        let database = tokio::task::block_in_place(load)?;
        let reader = database.reader()?;
        if flags.is_given("to-time") {
            settings.target = reader.current_revision();
            settings.check_revisions()?;
        }
        let target = settings.target;
        check_revision(target, reader.compact_revision(), reader.current_revision())
            .map_err(Failure::error)?;
        if !settings.allows_other_cluster {
            let list = cluster.read(async |client| client.member_list(true).await).await;
            let members = list.map_err(|error| Failure::error(explain(&error)))?.members;
            let member_ids = members.iter().map(|member| member.id).collect();
            let ours = Origin { cluster_id: Some(cluster.id), member_ids, revision: start };
            let theirs = Origin {
                cluster_id: database.cluster_id(),
                member_ids: database.member_ids()?,
                revision: target,
            };
            if let Some(difference) = theirs.difference_from(&ours) {
                return Err(other_cluster(&difference));
            }
            let (ours, theirs) = (history_ids(cluster).await?, database.history_ids());
            if !ours.is_empty() && !theirs.is_empty() && !theirs.iter().any(|id| ours.contains(id))
            {
                return Err(other_cluster(
                    "it has the same cluster id, but other data directories wrote it",
                ));
            }
        }
        if flags.is_given("to-time") {
            terminal::error_line(&format!(
                "--to-time is revision {target}. To repeat this command, use --to-revision {target} instead."
            ));
        }
        let read = move |request: &RangeRequest| {
            let page = reader.range_page(request).map_err(unreadable)?;
            page.into_response().map_err(unreadable)
        };
        Ok(Self { read: Box::new(read), _database: database })
    }
}

impl Origin {
    /// Returns the reason why this backup is not from the past of `cluster`, if there is one.
    fn difference_from(&self, cluster: &Self) -> Option<String> {
        match self.cluster_id.zip(cluster.cluster_id) {
            Some((theirs, ours)) if theirs != ours => {
                let [theirs, ours] = [theirs, ours].map(ids::ClusterId);
                return Some(format!("its cluster id is {theirs}, not {ours}"));
            }
            None if !self.member_ids.iter().any(|id| cluster.member_ids.contains(id)) => {
                return Some("it has none of the cluster's current members".to_owned());
            }
            Some(_) | None => {}
        }
        (self.revision > cluster.revision).then(|| {
            format!("it has revision {}, and the cluster is at {}", self.revision, cluster.revision)
        })
    }
}

/// Returns no ids if the member runs etcd or takes no backups, or if the user is not root.
async fn history_ids(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    match cluster.read(async |client| client.facts().await).await {
        Ok(json) => {
            let facts: diagnosis::Facts = serde_json::from_str(&json).map_err(Failure::error)?;
            Ok(facts.backups.map(|backups| backups.history_ids).unwrap_or_default())
        }
        Err(error) if may_pass(&error) => Err(Failure::error(explain(&error))),
        Err(_) => Ok(Vec::new()),
    }
}

/// A nearby revision is never used instead: it may already contain the mistake, or lack later writes.
fn check_revision(target: i64, compacted: i64, newest: i64) -> Result<(), String> {
    let oldest = compacted.max(1);
    if (oldest..=newest).contains(&target) {
        return Ok(());
    }
    Err(format!(
        "the backup has revisions {oldest} to {newest}, not {target}: choose one of them with --to-revision, or another backup"
    ))
}

pub(super) fn other_cluster(difference: &str) -> Failure {
    Failure::error(format!(
        "the backup seems to be from another cluster, or from before a restore: {difference}. Nothing was changed. If it is the \
         right backup, add --allow-other-cluster"
    ))
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::error(format!("read the backup: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_must_be_from_the_past_of_the_cluster() {
        let cluster = Origin { cluster_id: Some(1), member_ids: vec![10, 11], revision: 50 };
        let check = |cluster_id, member_ids: &[u64], revision, expected: Option<&str>| {
            let backup = Origin { cluster_id, member_ids: member_ids.to_vec(), revision };
            assert_eq!(backup.difference_from(&cluster).as_deref(), expected);
        };
        check(Some(1), &[12], 50, None);
        check(None, &[9, 11], 50, None);
        check(Some(2), &[10], 50, Some("its cluster id is 2, not 1"));
        check(None, &[12], 50, Some("it has none of the cluster's current members"));
        check(Some(1), &[10], 51, Some("it has revision 51, and the cluster is at 50"));
    }

    #[test]
    fn backup_must_have_the_revision() {
        let accepted: Vec<i64> = (1..9).filter(|at| check_revision(*at, 3, 5).is_ok()).collect();
        assert_eq!(accepted, [3, 4, 5]);
        assert!(check_revision(6, -1, 5).unwrap_err().contains("revisions 1 to 5, not 6"));
    }
}
