//! Summary of a database, as `etcdutl snapshot status` shows it.

use crate::{Error, HashRule, RowHash, View, hash};

/// Content of a database in figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// Hash over all rows of all buckets ([`HashRule::EveryRow`]).
    pub hash: u32,
    /// The revision of the last row of the `key` bucket; 0 if there is none.
    pub revision: i64,
    /// Number of rows in all buckets.
    pub rows: u64,
    /// Size of the database, free pages included.
    pub size_bytes: u64,
}

pub(crate) fn summary(view: &View, known: Option<&[RowHash]>) -> Result<Summary, Error> {
    let (hash, rows) = hash::hash_and_count(view, HashRule::EveryRow, known)?;
    Ok(Summary {
        hash,
        revision: view.last_tree_row()?.map_or(0, |row| row.revision.main),
        rows,
        size_bytes: view.size().total_bytes,
    })
}
