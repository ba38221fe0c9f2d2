//! Finds the newest sound database of a directory, and compares the databases of different directories.
//!
//! Besides `db`, a directory may have an `INDEX.snap.db` that came from the leader and was not installed yet. Values have no
//! checksums, so only the comparison can find a changed byte in one.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use backend::View;
use backend::schema::{cluster, members, meta};
use machine::Version;
use vfs::{Dir, File, Lock, OpenMode};

use super::wal_scan::INDEX_MAX;
use super::{Examined, Position, RecoverError, Source};
use crate::FileReader;

/// A database whose pages and rows are sound.
pub(super) struct Database {
    pub(super) file: String,
    pub(super) applied: Position,
    pub(super) revision: i64,
    /// Ids of current and removed members.
    pub(super) ids: BTreeSet<u64>,
    /// The higher of cluster version and storage version.
    pub(super) version: Option<Version>,
    compacted: i64,
    view: View,
}

/// The databases of a directory.
pub(super) struct Databases {
    pub(super) has_file: bool,
    pub(super) best: Option<Database>,
    pub(super) problems: Vec<String>,
    /// Keeps a member from starting, even if its database is damaged.
    _lock: Option<Arc<dyn File>>,
}

/// Locks the `db` file, shared. Returns `None` if it cannot be opened, which [`Databases::read`] reports.
pub(super) fn lock(source: &Source) -> Result<Option<Arc<dyn File>>, RecoverError> {
    let Ok(file) = source.dirs.snap.open(backend::DB_FILE, OpenMode::Read) else { return Ok(None) };
    match file.try_lock(Lock::Shared) {
        Ok(false) => Err(RecoverError::InUse { path: source.path.clone() }),
        Ok(true) => Ok(Some(file)),
        Err(error) => Err(crate::target::io_error("lock", &source.dirs.snap, "db")(error).into()),
    }
}

impl Databases {
    pub(super) fn read(source: &Source, lock: Option<Arc<dyn File>>) -> Result<Self, RecoverError> {
        let snap = &source.dirs.snap;
        let mut found = Self { has_file: false, best: None, problems: Vec::new(), _lock: lock };
        let mut names = vec![backend::DB_FILE.to_owned()];
        match snap.list() {
            Ok(entries) => names.extend(
                entries.into_iter().map(|entry| entry.name).filter(|n| n.ends_with(".snap.db")),
            ),
            Err(error) => found.problems.push(format!("list {}: {error}", snap.path().display())),
        }
        for name in names {
            let path = snap.path().join(&name);
            // A bad sector is an error here. In the memory map it would end the process.
            let readable = snap
                .open(&name, OpenMode::Read)
                .and_then(|file| io::copy(&mut FileReader::new(&*file), &mut io::sink()));
            let opened = match readable {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    return Err(RecoverError::Denied { path });
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    found.problems.push(format!("the database {} is missing", path.display()));
                    continue;
                }
                Err(source) if !vfs::is_unreadable(&source) => {
                    return Err(RecoverError::Unreadable { path, source });
                }
                Err(error) => Err(error.to_string()),
                Ok(_) => Database::open(snap, name).map_err(|error| error.to_string()),
            };
            found.has_file = true;
            match opened {
                // The member stopped before its first commit.
                Ok(database) if database.applied.index == 0 => {}
                Ok(database) => {
                    let best = found.best.as_ref();
                    if best.is_none_or(|best| best.applied.index < database.applied.index) {
                        found.best = Some(database);
                    }
                }
                Err(why) => found
                    .problems
                    .push(format!("the database {} is damaged: {why}", path.display())),
            }
        }
        Ok(found)
    }
}

impl Database {
    fn open(snap: &Arc<dyn Dir>, file: String) -> Result<Self, Box<dyn std::error::Error>> {
        let (view, _) = backend::check_received(snap, &file, 0, |view, key, value| {
            Ok::<(), machine::OpenError>(mvcc::check_row(view, key, value)?)
        })?;
        machine::check_small_buckets(&view)?;
        let index = meta::consistent_index(&view)?;
        if index > INDEX_MAX {
            return Err(format!("no cluster can have applied entry {index}").into());
        }
        let parse = |text: Option<String>| text.as_deref().and_then(Version::parse);
        let version = parse(cluster::version(&view)?);
        // etcd before 3.5 does not update the term.
        let is_old = version.is_some_and(|version| version.is_decided() && !version.stores_term());
        let term = if is_old { 0 } else { meta::term(&view)? };
        let compacted = meta::finished_compaction(&view)?.max(meta::scheduled_compaction(&view)?);
        let compacted = compacted.unwrap_or(0);
        let last_row = view.last_tree_row()?.map_or(0, |row| row.revision.main);
        let revision = mvcc::FIRST_REVISION.max(compacted).max(last_row);
        let current = members::all(&view)?.into_iter().map(|member| member.id);
        let ids = current.chain(members::removed(&view)?).collect();
        let version = version.max(parse(meta::storage_version(&view)?));
        view.release_memory();
        Ok(Self {
            file,
            applied: Position { term, index },
            revision,
            ids,
            version,
            compacted,
            view,
        })
    }

    /// Returns the first revision at which the keys differ. Rows that one database has compacted or not received do not count.
    fn first_difference(&self, other: &Self) -> Result<Option<i64>, backend::Error> {
        let in_both = self.compacted.max(other.compacted).saturating_add(1)
            ..=self.revision.min(other.revision);
        let (mut own_rows, mut other_rows) = (self.view.rows(..)?, other.view.rows(..)?);
        let (mut own, mut theirs) = (own_rows.next().transpose()?, other_rows.next().transpose()?);
        loop {
            let keys = [&own, &theirs].map(|row| row.as_ref().map(|(key, _)| *key));
            let Some(key) = keys.into_iter().flatten().min() else { return Ok(None) };
            let is_equal = match (&own, &theirs) {
                (Some((a, one)), Some((b, another))) if a == b => **one == **another,
                _ => !in_both.contains(&key.revision.main),
            };
            if !is_equal {
                return Ok(Some(key.revision.main));
            }
            if keys[0] == Some(key) {
                own = own_rows.next().transpose()?;
            }
            if keys[1] == Some(key) {
                theirs = other_rows.next().transpose()?;
            }
        }
    }
}

/// Discards the databases that were found corrupt while the cluster ran.
pub(super) fn discard_quarantined(sources: &mut [Examined]) {
    for Examined { source, databases, .. } in sources {
        if source.is_quarantined && databases.best.take().is_some() {
            databases.problems.push(format!(
                "the database of {} is left out, because its member is quarantined as corrupt; to use it anyway, run \
                 `etcdutl defrag --accept-damage` on a copy of the directory",
                source.path.display()
            ));
        }
    }
}

/// Compares the keys of all databases. Discards a database if two others agree against it, and refuses any other difference.
pub(super) fn compare(sources: &mut [Examined]) -> Result<(), RecoverError> {
    let count = sources.len();
    let mut differences = vec![vec![None; count]; count];
    let pairs = || (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
    for (a, b) in pairs() {
        if let (Some(one), Some(other)) = (&sources[a].databases.best, &sources[b].databases.best) {
            let difference = one.first_difference(other)?;
            (differences[a][b], differences[b][a]) = (difference, difference);
        }
    }
    for (odd, against) in differences.iter().enumerate() {
        let outvoted = pairs().find_map(|(a, b)| {
            let agree = against[a] == against[b] && differences[a][b].is_none();
            Some((a, b, against[a].filter(|_| agree)?))
        });
        let Some((a, b, revision)) = outvoted else { continue };
        let [own, a, b] = [odd, a, b].map(|place| sources[place].source.path.display().to_string());
        let databases = &mut sources[odd].databases;
        databases.best = None;
        databases.problems.push(format!(
            "the database of {own} is damaged: at revision {revision} it differs from those of {a} and {b}"
        ));
    }
    for (a, b) in pairs() {
        if let Some(revision) = differences[a][b]
            && [a, b].iter().all(|&place| sources[place].databases.best.is_some())
        {
            let paths = [a, b].map(|place| sources[place].source.path.clone());
            return Err(RecoverError::DatabasesDiffer { paths, revision });
        }
    }
    Ok(())
}
