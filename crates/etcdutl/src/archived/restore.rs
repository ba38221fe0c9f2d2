//! `snapshot restore URL`: makes a member's data directory from the backups at a URL, as of a chosen point.
//!
//! Each member of a new cluster is restored separately, and raft never compares their databases. So the point is part of the
//! cluster token: members that were restored to different points get different cluster IDs, and refuse each other.
//!
//! The database is downloaded and replayed in `member.restore`, so a failed or killed restore is like that of a file.

use std::sync::Arc;

use automation::recovery::REVISION_BUMP;
use backup_format::{MemberState, Plan, Point};
use bootstrap::{FoundingOptions, RestoreOptions, RestoreTarget, Restored};
use cmdline::join;
use cmdline::{Failure, Flag, Flags};
use serde_json::json;
use vfs::Dir;

use super::interrupt::RemoveOnSignal;
use super::target::{POINT_FLAGS, describe, open_and_plan};
use super::{Archive, is_archive, list::point_json};
use crate::output::Format;
use crate::restore::{founding, free_places, log_changes};
use crate::{Invocation, Outcome, RESTORE, print};

pub(crate) const RESTORE_HELP: &str = "\
Restores a snapshot file, or the backups that members have written to --backup-url: s3://BUCKET/PREFIX, file:///FOLDER or a folder.

From a URL or folder, it restores the latest state unless a --to flag chooses another. It adds 1000000000 to the revision and marks
it compacted, so that clients notice the restore; --bump-revision=0 turns that off. It prints the flags that restore the same point
on the other members. Members that were restored to different points refuse each other.

With --in-place, it makes this machine's member a new cluster of one, and keeps its old data. The default source is then that member's
--backup-url. Stop all members first. The others join afterwards: see 'etcdutl reset --help'.";

pub(crate) const RESTORE_FLAGS: &[Flag] =
    &join::<{ RESTORE.len() + POINT_FLAGS.len() }>(RESTORE, &POINT_FLAGS);

/// `snapshot restore`, of a file or of a URL.
pub(crate) fn restore(invocation: &Invocation<'_>) -> Outcome {
    match invocation.arguments.as_slice() {
        [url] if is_archive(url) => restore_archive(invocation, url),
        _ => {
            refuse_store_flags(&invocation.flags, &[])?;
            crate::restore(invocation)
        }
    }
}

/// Refuses the flags that make no sense for a snapshot file, except those that are `allowed`.
pub(crate) fn refuse_store_flags(flags: &Flags, allowed: &[&str]) -> Outcome {
    match POINT_FLAGS.iter().find(|flag| flags.is_given(flag.name) && !allowed.contains(&flag.name))
    {
        Some(flag) => Err(Failure::arguments(format!(
            "--{} needs the URL or the existing folder of --backup-url, not a snapshot file",
            flag.name
        ))),
        None => Ok(()),
    }
}

fn restore_archive(invocation: &Invocation<'_>, url: &[u8]) -> Outcome {
    let flags = &invocation.flags;
    let (format, asked_bump) = (Format::of(invocation)?, bump(flags)?);
    if flags.bool("skip-hash-check") {
        return Err(Failure::arguments(
            "--skip-hash-check needs a file; that of a member is DATA_DIR/member/snap/db",
        ));
    }
    let founding = founding(flags)?;
    let member_count = founding.members.len();
    if flags.bool("dry-run") {
        let (archive, plan) = open_and_plan(url, flags)?;
        return print(&describe(&archive, &plan, format));
    }
    let places = free_places(flags)?;
    let (archive, plan) = open_and_plan(url, flags)?;

    let bump =
        |revision| asked_bump.unwrap_or_else(|| default_bump(revision, archive.highest_revision()));
    let (restored, point) =
        places.create(|target| archive.restore(&plan, target, founding, bump))?;
    log_changes(&restored);

    let report = Report {
        plan: &plan,
        point,
        revision_bump: bump(point.revision),
        new_revision: restored.revisions.map_or(point.revision, |(_, after)| after),
        cluster_id: restored.founding.cluster_id,
    };
    match format {
        Format::Json => print(&report.json()),
        Format::Simple | Format::Fields | Format::Table => print(&report.text(member_count)),
    }
}

impl Archive {
    /// Writes a member with the state at the plan's target, and returns that point too. `bump` gets its revision, and returns the
    /// number to add.
    pub(crate) fn restore(
        &self,
        plan: &Plan,
        target: &RestoreTarget,
        founding: FoundingOptions,
        bump: impl FnOnce(i64) -> i64,
    ) -> Result<(Restored, Point), Failure> {
        let mut point = plan.manifest.point;
        let write = |dir: &Arc<dyn Dir>| {
            let _cleanup = RemoveOnSignal::new(dir.path())?;
            point = self.write_database(plan, dir)?;
            let revision_bump = bump(point.revision);
            let new_revision = point.revision.saturating_add(revision_bump);
            let cluster_token = format!(
                "{}/{}/{}/{revision_bump}",
                founding.cluster_token,
                plan.last().chain,
                point.index
            );
            Ok(RestoreOptions {
                revision_bump,
                backup_state: Some(MemberState::restored_from(
                    plan.last(),
                    new_revision,
                    &self.catalog,
                )),
                version: crate::version::emulated(),
                ..RestoreOptions::new(FoundingOptions { cluster_token, ..founding })
            })
        };
        let restored = bootstrap::restore_in_place(target, write, Failure::error)?;
        Ok((restored, point))
    }

    /// Returns the highest revision of any timeline.
    pub(crate) fn highest_revision(&self) -> i64 {
        self.catalog.chains.iter().map(|chain| chain.end().revision).max().unwrap_or(0)
    }
}

/// Reads the number to add to the revision. Returns `None` for the default.
pub(crate) fn bump(flags: &Flags) -> Result<Option<i64>, Failure> {
    let amount = flags.is_given("bump-revision").then(|| flags.int("bump-revision"));
    let marks = flags.is_given("mark-compacted").then(|| flags.bool("mark-compacted"));
    match (amount, marks) {
        (Some(amount), Some(marks)) if marks != (amount > 0) => {
            Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"))
        }
        (None, Some(false)) => Ok(Some(0)),
        (amount, _) => Ok(amount),
    }
}

/// Returns a multiple of [`REVISION_BUMP`] that takes `revision` well above `highest`, which clients may have seen. After an
/// earlier restore, `highest` includes that restore's bump.
pub(crate) fn default_bump(revision: i64, highest: i64) -> i64 {
    let distance = highest.saturating_sub(revision).max(0);
    (distance.saturating_add(REVISION_BUMP / 2) / REVISION_BUMP + 1).saturating_mul(REVISION_BUMP)
}

/// The result of a restore.
struct Report<'p> {
    plan: &'p Plan,
    point: Point,
    revision_bump: i64,
    new_revision: i64,
    cluster_id: ids::ClusterId,
}

impl Report<'_> {
    /// Returns the flags that restore exactly this point again, even if the archive has grown.
    fn flags(&self) -> String {
        let (chain, index) = (self.plan.last().chain, self.point.index);
        format!("--chain {chain} --to-index {index} --bump-revision {}", self.revision_bump)
    }

    fn text(&self, member_count: usize) -> String {
        let Self { plan, point, new_revision, cluster_id, .. } = self;
        let mut text = format!(
            "Restored {point} from backup {}.\nThe new cluster {cluster_id} starts at revision {new_revision}.\n",
            plan.manifest.chain
        );
        if member_count > 1 {
            text.push_str(&format!("Restore the other members with: {}\n", self.flags()));
        }
        text
    }

    fn json(&self) -> String {
        let document = json!({
            "chain": self.plan.manifest.chain.to_string(),
            "point": point_json(self.point),
            "newRevision": self.new_revision,
            "clusterId": self.cluster_id.to_string(),
            "flags": self.flags(),
        });
        format!("{document}\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_bump_passes_the_revisions_of_earlier_restores() {
        assert_eq!(default_bump(500, 500), 1_000_000_000);
        assert_eq!(default_bump(500, 90_000), 1_000_000_000);
        // The cluster was restored to revision 400 before, and is now restored to revision 500 of its first history.
        assert_eq!(default_bump(500, 1_000_000_450), 2_000_000_000);
        assert_eq!(default_bump(1, i64::MAX), i64::MAX);
    }
}
