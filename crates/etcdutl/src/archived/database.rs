//! A backup as a temporary database, for commands that read keys from it.

use std::io::Read;
use std::sync::Arc;

use backend::schema::members;
use backup_format::{Manifest, Plan, PlanError, Target};
use cmdline::{Failure, Flags};
use vfs::{Dir, OpenMode};

use super::{Archive, RESTORE_RETRY_TIMEOUT, is_archive, temporary, time};
use crate::files::failure;
use crate::input::Input;

/// Size of the pieces in which a snapshot file is copied.
const PIECE_BYTES: usize = 1 << 20;

/// A database in a temporary file, which has no name and disappears when this and its readers are dropped.
#[derive(Debug)]
pub struct Database {
    backend: backend::Reader,
    manifest: Option<Manifest>,
}

impl Database {
    /// Returns the rows.
    #[must_use]
    pub fn view(&self) -> backend::View {
        self.backend.view()
    }

    /// Builds the key index, and returns a reader of keys.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn reader(&self) -> Result<mvcc::Reader, Failure> {
        let opened = mvcc::Store::open(self.backend.clone(), mvcc::Rules::default());
        Ok(opened.map_err(Failure::error)?.store.reader())
    }

    /// Returns the ids of the members and of the removed members, as of the full backup.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn member_ids(&self) -> Result<Vec<u64>, Failure> {
        let view = self.view();
        let current = members::all(&view).map_err(Failure::error)?.into_iter();
        let removed = members::removed(&view).map_err(Failure::error)?;
        Ok(current.map(|member| member.id).chain(removed).collect())
    }

    /// Returns the id of the cluster that wrote the backup. A snapshot file does not have it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.manifest.as_ref().map(|manifest| manifest.cluster_id.0)
    }

    /// Returns the backup's [`backup_format::HistoryIds`]. A snapshot file has none.
    #[must_use]
    pub fn history_ids(&self) -> Vec<String> {
        self.manifest
            .as_ref()
            .map(|manifest| manifest.history_ids.clone().into())
            .unwrap_or_default()
    }
}

/// Makes a temporary database from a URL or folder of backups, or from a snapshot file. `flags` has those of
/// [`STORE_FLAGS`](crate::STORE_FLAGS).
///
/// The database of a URL is at `--to-time` if `flags` has that, or else at `revision`, or else it is the next full backup, whose history
/// may have the revision. Backups of `cluster_id` are preferred. The database of a file is as it was saved.
///
/// Blocks, and must not be called from async code.
///
/// # Errors
/// The backup cannot be read, is damaged, or does not cover the revision.
pub fn database_at(
    source: &[u8],
    revision: i64,
    cluster_id: Option<u64>,
    flags: &Flags,
) -> Result<Database, Failure> {
    let dir = temporary::database_dir()?;
    let manifest = if is_archive(source) {
        let target = if flags.is_given("to-time") {
            Target::Time(time::to_time(flags)?)
        } else {
            Target::Revision(revision)
        };
        let mut archive = Archive::open(source, flags, RESTORE_RETRY_TIMEOUT)?;
        if let (Some(cluster_id), None) = (cluster_id, archive.chain) {
            prefer_cluster(&mut archive, ids::ClusterId(cluster_id), target)?;
        }
        let plan = plan(&mut archive, target)?;
        let replay =
            archive.replay(&plan, &dir).map_err(|error| archive.explain_read(&plan, error))?;
        replay.finish().map_err(Failure::error)?;
        Some(plan.manifest)
    } else if flags.is_given("to-time") {
        return Err(Failure::arguments(
            "--to-time needs the URL or the existing folder of --backup-url: a snapshot file has no times",
        ));
    } else {
        let input = Input::open(source, "open")?;
        input.lock_or_warn();
        input.read(|source| copy_checked(source, &dir))??;
        None
    };
    let backend = bootstrap::open_saved(&dir).map_err(Failure::error)?.reader();
    Ok(Database { backend, manifest })
}

/// Forgets the backups of other clusters, unless only those have the target. They may be from before a recovery, which changes the ID.
fn prefer_cluster(
    archive: &mut Archive,
    id: ids::ClusterId,
    target: Target,
) -> Result<(), Failure> {
    let lacks_target = |archive: &mut Archive| {
        Ok::<_, Failure>(matches!(archive.plan(target)?, Err(PlanError::NotCovered { .. })))
    };
    let all = archive.catalog.clone();
    archive.catalog.prefer_cluster(id);
    if archive.catalog != all && lacks_target(archive)? {
        let own = std::mem::replace(&mut archive.catalog, all);
        if lacks_target(archive)? {
            archive.catalog = own;
        }
    }
    Ok(())
}

fn plan(archive: &mut Archive, target: Target) -> Result<Plan, Failure> {
    let planned = archive.plan(target)?;
    if let Err(error @ PlanError::Clock { choices, .. }) = &planned {
        let lines = archive.offer(choices, |point| format!("--to-revision {}", point.revision));
        return Err(Failure::error(format!("{error}\n{lines}")));
    }
    let Err(PlanError::NotCovered { earlier, later, .. }) = &planned else {
        return planned.map_err(|error| archive.explain(&error));
    };
    if let (Target::Revision(_), [next]) = (target, &later[..])
        && (archive.chain.is_some() || archive.catalog.timeline_count() == 1)
    {
        archive.chain = Some(next.chain);
        return archive
            .plan(Target::Index(next.point.index))?
            .map_err(|error| archive.explain(&error));
    }
    let choices = earlier.iter().chain(later).map(|nearest| {
        format!(
            "\n  {} in timeline {}: --chain {} --to-revision {}",
            nearest.point, nearest.timeline, nearest.chain, nearest.point.revision
        )
    });
    Err(Failure::error(format!(
        "the archive does not contain {target}; the nearest points are:{}",
        choices.collect::<String>()
    )))
}

/// Copies a snapshot into `dir`, and checks its hash if it has one.
fn copy_checked(source: &mut dyn Read, dir: &Arc<dyn Dir>) -> Result<(), Failure> {
    let failed = |error| failure("write the database in", dir.path().display(), &error);
    let file = dir.open(backend::DB_FILE, OpenMode::Truncate).map_err(failed)?;
    let (mut piece, mut offset) = (vec![0; PIECE_BYTES], 0);
    loop {
        let count = source.read(&mut piece).map_err(Failure::error)?;
        if count == 0 {
            return bootstrap::check_hash(&*file).map_err(Failure::error);
        }
        file.write_at(&piece[..count], offset).map_err(failed)?;
        offset += count as u64;
    }
}
