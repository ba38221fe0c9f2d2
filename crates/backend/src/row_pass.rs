//! Passes over all committed rows in the order of the file. One pass checks the pages, computes the digest, and feeds the caller.

use crate::schema::{Bucket, RowKey};
use crate::{Digest, Error, View};

/// Takes the rows of the `key` bucket while a database is opened, so that it need not read them again. `()` ignores them.
pub trait RowSink {
    /// Takes a row. The rows come in no particular order.
    fn add(&mut self, key: RowKey, value: &[u8]);

    /// Forgets all rows: the file has problems, so some may be wrong or missing.
    fn discard(&mut self);
}

impl RowSink for () {
    fn add(&mut self, _: RowKey, _: &[u8]) {}

    fn discard(&mut self) {}
}

/// The rows that a pass has seen.
#[derive(Debug, Default)]
pub(crate) struct SeenRows {
    pub(crate) sum: Digest,
    /// The first key that is not a revision, with the reason.
    malformed: Option<(Vec<u8>, String)>,
}

impl SeenRows {
    /// Adds a row, and returns its key unless that is malformed.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) -> Option<RowKey> {
        self.sum = self.sum.plus(Digest::of_row(key, value));
        let decoded = RowKey::decode(key);
        if let Err(why) = &decoded {
            self.malformed.get_or_insert_with(|| (key.to_vec(), why.to_string()));
        }
        decoded.ok()
    }

    pub(crate) fn has_malformed_key(&self) -> bool {
        self.malformed.is_some()
    }
}

/// A pass in progress.
#[derive(Debug)]
pub(crate) struct RowPass {
    scanner: bolt::Scanner,
    rows: SeenRows,
}

/// The result of a pass.
#[derive(Debug)]
pub(crate) struct Passed {
    pub(crate) sum: Digest,
    /// Whether a part of the file could not be reached.
    is_incomplete: bool,
    /// The first problem of any kind.
    pub(crate) problem: Option<Error>,
}

impl Passed {
    /// Returns the digest of all rows that a client can read. The scan skips a page with two references, for example, but a cursor may still
    /// reach every row, and a defragmentation then repairs the file.
    pub(crate) fn sum_of_readable_rows(&self, view: &View) -> Result<Digest, Error> {
        if !self.is_incomplete {
            return Ok(self.sum);
        }
        let (mut cursor, mut rows) = (view.tree_bucket(Bucket::Key)?.cursor(), SeenRows::default());
        while let Some((key, value)) = cursor.next()? {
            rows.add(key, value);
        }
        view.release_memory();
        Ok(rows.sum)
    }
}

impl RowPass {
    pub(crate) fn new(view: &View) -> Self {
        Self { scanner: view.row_scanner(), rows: SeenRows::default() }
    }

    /// See [`bolt::Scanner::follow`]. Fails if there is a damaged page so far.
    pub(crate) fn follow(&mut self, view: &View, offset: u64, block: &[u8]) -> Result<(), Error> {
        self.scanner.follow(offset, block, &mut |key, value| _ = self.rows.add(key, value));
        self.scanner.first_problem().map_or(Ok(()), |problem| Err(view.damaged(problem.clone())))
    }

    /// Reads the remaining rows of the view that the pass began with, and passes them to `visit`.
    pub(crate) fn finish(self, view: &View, visit: &mut dyn FnMut(RowKey, &[u8])) -> Passed {
        let Self { scanner, mut rows } = self;
        let findings = scanner.finish(&mut |key, value| {
            if let Some(key) = rows.add(key, value) {
                visit(key, value);
            }
        });
        view.release_memory();
        let in_pages = findings.problems.into_iter().next().map(|problem| view.damaged(problem));
        let problem = in_pages
            .or_else(|| view.tree_bucket(Bucket::Key).err())
            .or_else(|| rows.malformed.map(|(key, why)| view.corrupt(Bucket::Key, &key, why)));
        Passed { sum: rows.sum, is_incomplete: findings.broken_tree.is_some(), problem }
    }
}
