//! Finds the newest sound database of a directory, and compares the databases of different directories.
//!
//! Besides `db`, a directory may have an `INDEX.snap.db` that came from the leader and was not installed yet. Values have no
//! checksums, so only the comparison can find a changed byte in one.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::sync::Arc;

use backend::schema::{cluster, members, meta};
use backend::{RowHash, RowPass, RowSink as _};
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
    /// In order.
    rows: Vec<RowHash>,
    /// Saves the first replay from reading the file again.
    pub(super) loader: Cell<mvcc::Loader>,
}

/// The databases of a directory.
pub(super) struct Databases {
    pub(super) has_file: bool,
    pub(super) best: Option<Database>,
    /// The applied index and the revision of a damaged database, if they can be read.
    pub(super) damaged_end: Option<(u64, i64)>,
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
        let mut found = Self {
            has_file: false,
            best: None,
            damaged_end: None,
            problems: Vec::new(),
            _lock: lock,
        };
        let mut names = vec![backend::DB_FILE.to_owned()];
        match snap.list() {
            Ok(entries) => names.extend(
                entries.into_iter().map(|entry| entry.name).filter(|n| n.ends_with(".snap.db")),
            ),
            Err(error) => found.problems.push(format!("list {}: {error}", snap.path().display())),
        }
        for name in names {
            let path = snap.path().join(&name);
            // After a failure, a plain read tells a bad sector from a passing error.
            let read = Database::open(snap, &name).map(Ok).or_else(|_| -> io::Result<_> {
                io::copy(
                    &mut FileReader::new(&*snap.open(&name, OpenMode::Read)?),
                    &mut io::sink(),
                )?;
                Ok(Database::open(snap, &name))
            });
            let opened = match read {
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
                Ok(opened) => opened.map_err(|error| error.to_string()),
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
                Err(why) => {
                    let end = backend::open_view(snap, &name).and_then(|view| {
                        Ok((meta::consistent_index(&view)?, mvcc::stored_revision(&view)?))
                    });
                    found.damaged_end = found.damaged_end.max(end.ok());
                    found
                        .problems
                        .push(format!("the database {} is damaged: {why}", path.display()));
                }
            }
        }
        Ok(found)
    }
}

impl Database {
    fn open(snap: &Arc<dyn Dir>, file: &str) -> Result<Self, Box<dyn std::error::Error>> {
        let (view, source) = (backend::open_view(snap, file)?, snap.open(file, OpenMode::Read)?);
        let (mut pass, mut loader) = (RowPass::new(&view), mvcc::Loader::default());
        let (mut rows, mut malformed) = (Vec::new(), None);
        let mut visit = |key, value: &[u8]| {
            malformed = malformed.take().or_else(|| mvcc::check_row(&view, key, value).err());
            loader.add(key, value);
            rows.push(RowHash::new(key, value));
        };
        // The free pages too, because the copy reads them.
        let mut pages = FileReader::new(&*source).take(view.size().total_bytes);
        crate::saved::read_database(&mut pages, false, |piece, offset| {
            pass.follow(offset, piece, &mut visit);
            Ok(())
        })?;
        let mut passed = pass.finish(&view, &mut visit);
        passed.problem.take().map_or(Ok(()), Err)?;
        malformed.map_or(Ok(()), Err)?;
        rows.sort_unstable();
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
        let revision = mvcc::stored_revision(&view)?;
        let current = members::all(&view)?.into_iter().map(|member| member.id);
        let ids = current.chain(members::removed(&view)?).collect();
        let version = version.max(parse(meta::storage_version(&view)?));
        view.release_memory();
        Ok(Self {
            file: file.to_owned(),
            applied: Position { term, index },
            revision,
            ids,
            version,
            compacted,
            rows,
            loader: loader.with_scan(passed.into_scan(&view)).into(),
        })
    }

    /// Returns the first revision at which the keys differ. Rows that one database has compacted or not received do not count.
    fn first_difference(&self, other: &Self) -> Option<i64> {
        let in_both = self.compacted.max(other.compacted).saturating_add(1)
            ..=self.revision.min(other.revision);
        let first_unmatched = |(rows, others): (&Vec<RowHash>, &Vec<RowHash>)| {
            let differs =
                |row: &&RowHash| match others.binary_search_by_key(&row.key, |other| other.key) {
                    Ok(at) => others[at] != **row,
                    Err(_) => in_both.contains(&row.key.revision.main),
                };
            rows.iter().find(differs).map(|row| row.key.revision.main)
        };
        [(&self.rows, &other.rows), (&other.rows, &self.rows)]
            .into_iter()
            .filter_map(first_unmatched)
            .min()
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
            let difference = one.first_difference(other);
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
