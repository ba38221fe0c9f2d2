//! `snapshot restore --in-place`: a new cluster from the member's backup store, another store, or a snapshot file.
//!
//! An operator who names a point or a file means to go back. One who asks for the latest state does not, so the command refuses if the
//! member's own data has more.

use automation::recovery;
use backup_format::{OwnHistory, Plan, Target};
use bootstrap::RestoreOptions;
use cmdline::{Failure, Flags};
use launch::Installed;

use super::data::OwnData;
use super::growth::{OldCluster, Watch};
use super::member::{self, NewCluster, Stopped, peer_urls};
use super::{confirm, peers, report};
use crate::archived::{self, Access, Archive, STORE_FLAGS};
use crate::input::Input;
use crate::recover::backups::History;
use crate::{Invocation, Outcome, print};

/// The number that a new cluster adds to its revision.
#[derive(Clone, Copy)]
pub(super) struct Bump {
    asked: Option<i64>,
    own_revision: i64,
}

impl Bump {
    pub(super) fn new(flags: &Flags, own: &OwnData) -> Result<Self, Failure> {
        Ok(Self { asked: archived::bump(flags)?, own_revision: own.revision() })
    }

    /// By default, `revision` grows well beyond all that the member's data and the backups have had. Clients notice the new cluster by
    /// that, and so does `reset`.
    pub(super) fn amount(self, revision: i64, in_backups: i64) -> i64 {
        self.asked
            .unwrap_or_else(|| archived::default_bump(revision, in_backups.max(self.own_revision)))
    }
}

enum Source {
    Store(Box<Stored>),
    File(Input),
}

/// A backup in a store.
struct Stored {
    archive: Archive,
    plan: Plan,
}

pub(super) fn restore(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let installed = member::find(flags)?;
    // This lets the operator try a point while the cluster still serves.
    if flags.bool("dry-run") {
        if let Source::Store(mut stored) = open_source(&installed, invocation)? {
            stored.archive.ask_for_key(&stored.plan)?;
        }
        return print(
            "This was a dry run: it has checked neither the backup's content nor the members.\n",
        );
    }
    let member = Stopped::claim(installed, flags)?;
    let own = OwnData::read(&member, flags, false)?;
    let others = peers::check_alone(&member, own.facts(), flags)?;

    let bump = Bump::new(flags, &own)?;
    let mut lines = vec![format!(
        "{} becomes a new cluster of one, from that backup. Later writes are lost.",
        member.config().name
    )];
    let source = open_source(&member.installed, invocation)?;
    let mut cluster = old_cluster(&member, &own);
    if let Source::Store(stored) = &source {
        cluster.source = Some(stored.plan.last().chain);
        if stored.plan.target == Target::Latest {
            check_own_data_has_no_more(&member, &own, &cluster.history, stored)?;
            lines.push(
                "If another member still has its data, run `etcdutl recover --in-place` there instead."
                    .to_owned(),
            );
        }
        lines.extend(describe_other_cluster(&member, own.facts(), &stored.plan));
    }
    let old = into_facts(own);

    // Whatever the source is, the member's own store counts. A rehearsal reads one that is not its own, while a cluster writes to it.
    let own_store = Access::of_member(&member.installed);
    let watch =
        own_store.as_ref().map(|access| Watch::begin(&member, access, cluster, others, flags));
    let watch = match watch.transpose() {
        Ok(watch) => watch,
        // The restore must not depend on a store that it does not read.
        Err(why) => {
            let why = why.text.unwrap_or_default();
            report(
                "Warning",
                &format!("cannot check that no cluster writes to the backup store: {why}"),
            )?;
            None
        }
    };
    watch.as_ref().map_or(Ok(()), |watch| watch.wait(&member, flags))?;
    confirm(flags, &lines)?;
    let check = || watch.map_or(Ok(()), |watch| watch.check(&member, flags));
    match source {
        Source::Store(stored) => {
            from_archive(&member, old.as_ref(), (stored.archive, &stored.plan), bump, check)
        }
        Source::File(file) => {
            check().and_then(|()| from_file(&member, old.as_ref(), file, bump, flags))
        }
    }
}

fn old_cluster(member: &Stopped, own: &OwnData) -> OldCluster {
    let mut cluster = OldCluster::default();
    cluster.names.extend(member.config().initial_cluster.iter().map(|(name, _)| name.clone()));
    let Some(data) = own.usable() else { return cluster };
    cluster.names.extend(data.facts.members.iter().map(|row| row.name.clone()));
    // A damaged record counts as missing: this command is the way out of damage.
    if let Ok(Some(history)) = History::read(&member.config().data_dir, &data.survey) {
        cluster.history = history.own;
    }
    cluster
}

/// Frees the key index of the data's database.
fn into_facts(own: OwnData) -> Option<recovery::Data> {
    own.facts().cloned()
}

/// Warns if the backup is not from the cluster of the data or, without data, from a member in the settings.
fn describe_other_cluster(
    member: &Stopped,
    old: Option<&recovery::Data>,
    plan: &Plan,
) -> Option<String> {
    let (writer, id) = (&plan.last().member_name, plan.last().cluster_id);
    let difference = match old.and_then(|old| old.end.cluster_id) {
        Some(own) if own == id.0 => return None,
        Some(own) => format!(
            "this member's data is of cluster {}. That is expected if you go back to before a recovery or a restore",
            ids::ClusterId(own)
        ),
        None if member.config().initial_cluster.iter().any(|(name, _)| name == writer) => {
            return None;
        }
        None => "this member's --initial-cluster has no such member".to_owned(),
    };
    Some(format!(
        "THIS BACKUP IS FROM ANOTHER CLUSTER: {writer} wrote it in cluster {id}, and {difference}."
    ))
}

/// Finds the backup, and says which it is.
fn open_source(installed: &Installed, invocation: &Invocation<'_>) -> Result<Source, Failure> {
    let flags = &invocation.flags;
    let access = match invocation.arguments.as_slice() {
        [] => {
            if let Some(flag) = STORE_FLAGS
                .iter()
                .find(|flag| flag.name.starts_with("s3-") && flags.is_given(flag.name))
            {
                return Err(Failure::arguments(format!(
                    "--{} needs the store's URL as an argument",
                    flag.name
                )));
            }
            let missing = "this member has no --backup-url. If this is the right machine, name a snapshot file or a backup store";
            Access::of_member(installed).ok_or_else(|| Failure::arguments(missing))?
        }
        [url] if archived::is_archive(url) => Access::from_flags(url, flags)?,
        [path] => {
            archived::refuse_store_flags(flags, &["dry-run"])?;
            let file = Input::open(path, "open")?;
            report("Backup", &format!("the file {}", String::from_utf8_lossy(path)))?;
            return Ok(Source::File(file));
        }
        _ => {
            return Err(Failure::arguments(
                "snapshot restore --in-place takes at most one argument",
            ));
        }
    };
    if flags.bool("skip-hash-check") {
        return Err(Failure::arguments("--skip-hash-check needs a file"));
    }
    let (archive, plan) = archived::plan_for_flags(&access, flags)?;
    let state = match plan.target {
        Target::Latest => plan.end().to_string(),
        Target::Time(_) | Target::Revision(_) | Target::Index(_) => plan.target.to_string(),
    };
    report("Backup", &format!("{state} in {}", access.url))?;
    Ok(Source::Store(Box::new(Stored { archive, plan })))
}

fn check_own_data_has_no_more(
    member: &Stopped,
    own: &OwnData,
    history: &OwnHistory,
    Stored { archive, plan }: &Stored,
) -> Outcome {
    let Some(data) = own.usable() else { return Ok(()) };
    let is_same_cluster = data.facts.end.cluster_id == Some(plan.last().cluster_id.0);
    let chain = archive.catalog.chain(plan.last().chain).filter(|_| is_same_cluster);
    let end = (plan.end().revision, chain.map(|chain| data.backup_end(chain)));
    let flags = format!("--chain {} --to-index {}", plan.last().chain, plan.end().index);
    if chain.is_some_and(|chain| history.is_of_copy(&archive.catalog, chain)) {
        return Err(Failure::error(format!(
            "nothing was changed, because that backup is from a copy of this cluster, and lacks entries of this member's data.\nTo \
             restore the backup anyway, add {flags}. To keep the member's data, run:\n  etcdutl recover --in-place"
        )));
    }
    recovery::check_restore_of_latest(&data.facts, &peer_urls(member.config()), end, flags)
        .map_err(|refusal| member.refused(&refusal))
}

/// `check` is called after the download, and can still refuse.
pub(super) fn from_archive(
    member: &Stopped,
    old: Option<&recovery::Data>,
    (mut archive, plan): (Archive, &Plan),
    bump: Bump,
    check: impl FnOnce() -> Outcome,
) -> Outcome {
    archive.ask_for_key(plan)?;
    member.create_cluster(old, |target| {
        let amount = |revision| bump.amount(revision, archive.highest_revision());
        let (restored, point) = archive.restore(plan, target, member.founding(), amount)?;
        check()?;
        // The catalogue has only the term of a chain's last entry.
        let chain = archive.catalog.chain(plan.last().chain);
        let term = chain
            .filter(|chain| chain.end().index == point.index)
            .map(|chain| chain.as_base().term);
        Ok(NewCluster {
            id: restored.founding.cluster_id,
            state: point.to_string(),
            source: recovery::Source {
                cluster_id: Some(plan.last().cluster_id.0),
                term: term.filter(|term| *term != 0),
                revision: point.revision,
                committed_revision: point.revision,
            },
            first_revision: restored.revisions.map_or(point.revision, |(_, after)| after),
            old_members: restored.old_members,
        })
    })
}

fn from_file(
    member: &Stopped,
    old: Option<&recovery::Data>,
    file: Input,
    bump: Bump,
    flags: &Flags,
) -> Outcome {
    let options = RestoreOptions {
        checks_hash: !flags.bool("skip-hash-check"),
        // The file's revision is not known yet, so the bump alone must be enough.
        revision_bump: bump.amount(0, 0),
        version: crate::version::emulated(),
        ..RestoreOptions::new(member.founding())
    };
    file.lock_or_warn();
    member.create_cluster(old, |target| {
        let restored = file
            .read(|source| bootstrap::restore_stream(source, target, &options))?
            .map_err(Failure::error)?;
        let first_revision = restored.first_revision;
        let revision = restored.revisions.map_or(first_revision, |(before, _)| before);
        Ok(NewCluster {
            id: restored.founding.cluster_id,
            state: format!("revision {revision}"),
            source: recovery::Source {
                revision,
                committed_revision: revision,
                ..Default::default()
            },
            first_revision,
            old_members: restored.old_members,
        })
    })
}
