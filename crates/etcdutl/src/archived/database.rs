//! A backup as a temporary database, for commands that read keys from it.

use std::io::Read;
use std::sync::Arc;

use archive::Target;
use backend::schema::members;
use pflag::{Failure, Flags};
use vfs::{Dir, OpenMode};

use super::{Archive, is_archive, temporary};
use crate::files::failure;
use crate::input::Input;

/// Size of the pieces in which a snapshot file is copied.
const PIECE_BYTES: usize = 1 << 20;

/// A database in a temporary file, which has no name and disappears when this and its readers are dropped.
#[derive(Debug)]
pub struct Database {
    backend: backend::Reader,
    cluster_id: Option<u64>,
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
        self.cluster_id
    }
}

/// Makes a temporary database from a URL or folder of backups, or from a snapshot file. `flags` has those of
/// [`STORE_FLAGS`](crate::STORE_FLAGS).
///
/// The database of a URL is exactly at `revision`. That of a file is as it was saved. Blocks, and must not be called from async code.
///
/// # Errors
/// The backup cannot be read, is damaged, or does not cover the revision.
pub fn database_at(source: &[u8], revision: i64, flags: &Flags) -> Result<Database, Failure> {
    let dir = temporary::database_dir()?;
    let cluster_id = if is_archive(source) {
        let archive = Archive::open(source, flags)?;
        let plan = archive.plan(Target::Revision(revision))?;
        archive.materialize_or_explain(&plan, &dir)?;
        Some(plan.manifest.cluster_id)
    } else {
        let input = Input::open(source, "open")?;
        input.lock_or_warn();
        input.read(|source| copy_checked(source, &dir))??;
        None
    };
    let backend = bootstrap::open_saved(&dir).map_err(Failure::error)?.reader();
    Ok(Database { backend, cluster_id })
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
