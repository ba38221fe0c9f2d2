//! Streams the committed tree as a database file.

use crate::{Digest, DigestCheck, Error};

/// The database as sent by `Maintenance.Snapshot` and with a raft snapshot: two metas, then the pages of one committed state.
///
/// The caller reads it in pieces of any size. Like a view, it pins the pages of its state: the writer continues, but the
/// file grows meanwhile. The server appends the SHA-256 that ends `Maintenance.Snapshot`.
#[derive(Debug)]
pub struct Snapshot {
    stream: bolt::CopyStream,
    check: Option<DigestCheck>,
}

impl Snapshot {
    pub(crate) fn new(tree: &bolt::ReadTx) -> Self {
        Self { stream: tree.copy(), check: None }
    }

    pub(crate) fn with_check(self, check: DigestCheck) -> Self {
        Self { check: Some(check), ..self }
    }

    /// Checks the rows against their digest, if the snapshot is from a [`DigestCheck`]. Returns that digest, for the receiver of the copy.
    /// Reads the whole database.
    pub fn verify(&self) -> Result<Option<Digest>, Error> {
        let Some(check) = &self.check else { return Ok(None) };
        check.run_unless_damaged().map(|()| check.expected())
    }

    /// Like [`Snapshot::verify`], and also checks each page, because the digest misses a damaged branch page. Use it unless the caller checks
    /// the finished copy itself.
    pub fn verify_with_pages(&self) -> Result<Option<Digest>, Error> {
        let Some(check) = &self.check else { return Ok(None) };
        check.run_with_pages().map(|()| check.expected())
    }

    /// Length of the whole stream.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.stream.len_bytes()
    }

    /// Number of bytes not read yet.
    #[must_use]
    pub fn remaining_bytes(&self) -> u64 {
        self.stream.remaining_bytes()
    }

    /// Fills `buf`, or as much of it as there are bytes left, and returns their number: 0 at the end. Blocks on the
    /// file, so do not call it on an async executor's thread.
    pub fn read(&mut self, buf: &mut [u8]) -> Result<usize, Error> {
        Ok(self.stream.read(buf)?)
    }
}
