//! Streams the committed tree as a database file.

use crate::row_pass::RowPass;
use crate::{Digest, DigestCheck, Error};

/// The database as sent by `Maintenance.Snapshot` and with a raft snapshot: two metas, then the pages of one committed state.
///
/// The caller reads it in pieces of any size. Like a view, it pins the pages of its state: the writer continues, but the
/// file grows meanwhile. The server appends the SHA-256 that ends `Maintenance.Snapshot`.
///
/// A snapshot from a [`DigestCheck`] checks each page as it passes, and the digest before its last piece. So a damaged database gives no
/// complete copy, and an intact one is read only once. After an error, read no further, and call [`Snapshot::diagnose`].
#[derive(Debug)]
pub struct Snapshot {
    stream: bolt::CopyStream,
    /// `None` once it has ended.
    check: Option<Box<(DigestCheck, RowPass)>>,
}

impl Snapshot {
    pub(crate) fn new(tree: &bolt::ReadTx) -> Self {
        Self { stream: tree.copy(), check: None }
    }

    pub(crate) fn with_check(self, check: DigestCheck) -> Self {
        let pass = RowPass::new(check.view());
        Self { check: Some(Box::new((check, pass))), ..self }
    }

    /// Makes the checks that precede the first piece, and returns the digest for the receiver of the copy. [`Snapshot::read`] would make
    /// them too, but they read all branch pages, which may take longer than a receiver waits.
    pub fn prepare(&mut self) -> Result<Option<Digest>, Error> {
        self.follow(0, &[])?;
        Ok(self.check.as_ref().and_then(|running| running.0.expected()))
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
        let offset = self.len_bytes() - self.remaining_bytes();
        let count = self.stream.read(buf)?;
        self.follow(offset, &buf[..count])?;
        if self.remaining_bytes() == 0 {
            self.conclude()?;
        }
        Ok(count)
    }

    /// After a damaged page, finds out whether rows are affected, and records that. Returns the error that says most. Reads the rest of
    /// the database.
    #[must_use]
    pub fn diagnose(&mut self, error: Error) -> Error {
        // After a failed read of the file, an access to the memory map could end the process.
        if !matches!(error, Error::Bolt(bolt::Error::Corrupt { .. })) {
            return error;
        }
        self.conclude().err().unwrap_or(error)
    }

    fn follow(&mut self, offset: u64, piece: &[u8]) -> Result<(), Error> {
        let Some((check, pass)) = self.check.as_deref_mut() else { return Ok(()) };
        check.refuse_known_damage()?;
        pass.follow(offset, piece, &mut |_, _| {});
        pass.check_pages(check.view())
    }

    fn conclude(&mut self) -> Result<(), Error> {
        let Some((check, pass)) = self.check.take().map(|running| *running) else { return Ok(()) };
        let passed = pass.finish(check.view(), &mut |_, _| {});
        check.judge(&passed).inspect_err(|error| {
            tracing::error!(%error, "found damaged keys or values; this member sends no snapshots and takes no backups");
        })?;
        passed.problem.map_or(Ok(()), Err)
    }
}
