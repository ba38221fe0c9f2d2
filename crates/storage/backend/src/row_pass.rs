//! Passes over all committed rows in the order of the file. One pass checks the pages and their checksums, and feeds the caller.

use crate::schema::{Bucket, RowKey};
use crate::{Error, View};

/// Takes the rows of the `key` bucket while a database is opened, so that it need not read them again. `()` ignores them.
pub trait RowSink {
    /// Takes a row. The rows come in no particular order.
    fn add(&mut self, key: RowKey, value: &[u8]);

    /// Forgets all rows: the file has problems, so some may be wrong or missing.
    fn discard(&mut self);

    /// Returns the result of an earlier pass over the same file, if the sink has all rows from it. Opening then makes no pass.
    fn take_scan(&mut self) -> Option<FileScan> {
        None
    }
}

/// The result of a pass that has found no problem in a file that no process writes.
#[derive(Debug)]
pub struct FileScan(pub(crate) bolt::Scanned);

impl RowSink for () {
    fn add(&mut self, _: RowKey, _: &[u8]) {}

    fn discard(&mut self) {}
}

/// The rows that a pass has seen.
#[derive(Debug, Default)]
pub(crate) struct SeenRows {
    /// The first key that is not a revision, with the reason.
    malformed: Option<(Vec<u8>, String)>,
}

impl SeenRows {
    /// Adds a row, and returns its key unless that is malformed.
    pub(crate) fn add(&mut self, key: &[u8]) -> Option<RowKey> {
        let decoded = RowKey::decode(key);
        if let Err(why) = &decoded {
            self.malformed.get_or_insert_with(|| (key.to_vec(), why.to_string()));
        }
        decoded.ok()
    }

    /// Adds a row, and passes it on unless its key is malformed.
    pub(crate) fn pass(&mut self, key: &[u8], value: &[u8], visit: &mut dyn FnMut(RowKey, &[u8])) {
        if let Some(key) = self.add(key) {
            visit(key, value);
        }
    }

    pub(crate) fn has_malformed_key(&self) -> bool {
        self.malformed.is_some()
    }
}

/// A pass in progress.
#[derive(Debug)]
pub struct RowPass {
    scanner: bolt::Scanner,
    rows: SeenRows,
}

/// The result of a pass.
#[derive(Debug)]
pub struct Passed {
    findings: bolt::Findings,
    /// The first problem of any kind.
    pub problem: Option<Error>,
}

impl Passed {
    /// Returns the problems that `bbolt check` would report.
    #[must_use]
    pub fn page_problems(&self) -> &[bolt::Problem] {
        &self.findings.problems
    }

    /// Keeps the result for opening the file of this view. Returns `None` if there was a problem.
    #[must_use]
    pub fn into_scan(self, view: &View) -> Option<FileScan> {
        view.tree().scanned(self.findings).filter(|_| self.problem.is_none()).map(FileScan)
    }
}

impl RowPass {
    /// Begins a pass over the committed tree of a view.
    #[must_use]
    pub fn new(view: &View) -> Self {
        let scanner = view.tree().scanner(Bucket::Key.name().as_bytes());
        Self { scanner, rows: SeenRows::default() }
    }

    /// Keeps up with a caller that reads the file from its start, and passes the rows so far to `visit`. See [`bolt::Scanner::follow`].
    pub fn follow(&mut self, offset: u64, block: &[u8], visit: &mut dyn FnMut(RowKey, &[u8])) {
        self.scanner.follow(offset, block, &mut |key, value| self.rows.pass(key, value, visit));
    }

    /// Fails if there is a damaged page so far.
    pub(crate) fn check_pages(&self, view: &View) -> Result<(), Error> {
        self.scanner
            .first_problem()
            .map_or(Ok(()), |problem| Err(view.tree().corrupt(problem.clone()).into()))
    }

    /// Reads the remaining rows of the view that the pass began with, and passes them to `visit`.
    pub fn finish(self, view: &View, visit: &mut dyn FnMut(RowKey, &[u8])) -> Passed {
        let Self { scanner, mut rows } = self;
        let findings = scanner.finish(&mut |key, value| rows.pass(key, value, visit));
        view.release_memory();
        let in_pages =
            findings.problems.first().map(|problem| view.tree().corrupt(problem.clone()).into());
        let problem = in_pages
            .or_else(|| view.tree_bucket(Bucket::Key).err())
            .or_else(|| rows.malformed.map(|(key, why)| view.corrupt(Bucket::Key, &key, why)));
        Passed { findings, problem }
    }
}
