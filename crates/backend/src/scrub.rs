//! Checks the database on the disk, where the page cache may hide damage until the next start.
//!
//! One pass reads the file past the page cache, and compares its rows with the digest. Only if they differ, or if the backend keeps no
//! digest, all pages are compared with the cached ones, which names the page. If the cached rows are wrong too, that is no finding here:
//! [`DigestCheck::run`] reports it.

use crate::row_pass::SeenRows;
use crate::schema::Bucket;
use crate::{Digest, DigestCheck, Error, Reader};

/// A pass in progress. Like a view, it pins the pages of a commit.
#[derive(Debug)]
pub struct Scrub {
    backend: Reader,
    commit: DigestCheck,
    pages: bolt::Scrub,
    /// The digest that `rows` must reach; `None` while all pages are compared.
    expected: Option<Digest>,
    rows: SeenRows,
}

impl Scrub {
    /// Begins with the last commit.
    #[must_use]
    pub fn new(backend: &Reader) -> Self {
        let commit = backend.digest_check();
        let expected = commit.expected();
        let bucket = if expected.is_some() { Bucket::Key.name() } else { "" };
        let pages = bolt::Scrub::new(commit.view().tree(), bucket.as_bytes());
        Self { backend: backend.clone(), commit, pages, expected, rows: SeenRows::default() }
    }

    /// See [`bolt::Scrub::step`]. The pass starts again if a defragmentation or a snapshot has replaced the file.
    pub fn step(&mut self, bytes: u64) -> Result<Option<u64>, Error> {
        if !self.backend.view().tree().has_same_file(self.commit.view().tree()) {
            *self = Self::new(&self.backend);
        }
        let read = self.pages.step(bytes, &mut |key, value| _ = self.rows.add(key, value))?;
        if read.is_none() && self.expected.take().is_some_and(|sum| sum != self.rows.sum) {
            self.pages = bolt::Scrub::new(self.commit.view().tree(), &[]);
            return Ok(Some(0));
        }
        if read.is_none() {
            self.commit.view().release_memory();
        }
        Ok(read)
    }
}
