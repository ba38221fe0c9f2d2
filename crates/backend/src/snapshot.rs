//! Streams the committed tree as a database file.

use crate::row_pass::RowPass;
use crate::{Digest, DigestCheck, Error};

/// The database as sent by `Maintenance.Snapshot` and with a raft snapshot: two metas, then the pages of one committed state.
///
/// The caller reads it in pieces of any size. Like a view, it pins the pages of its state: the writer continues, but the
/// file grows meanwhile. The server appends the SHA-256 that ends `Maintenance.Snapshot`.
///
/// A snapshot from a [`DigestCheck`] checks each page as it passes, and the digest before its last piece. So a damaged database never gives
/// a complete copy, and an intact one is read only once.
#[derive(Debug)]
pub struct Snapshot {
    stream: bolt::CopyStream,
    check: Check,
}

#[derive(Debug)]
enum Check {
    /// There is none, or it has passed.
    Done,
    Running(Box<(DigestCheck, RowPass)>),
    Failed(String),
}

impl Snapshot {
    pub(crate) fn new(tree: &bolt::ReadTx) -> Self {
        Self { stream: tree.copy(), check: Check::Done }
    }

    pub(crate) fn with_check(self, check: DigestCheck) -> Self {
        let pass = RowPass::new(check.view());
        Self { check: Check::Running(Box::new((check, pass))), ..self }
    }

    /// Makes the checks that precede the first piece, and returns the digest for the receiver of the copy. [`Snapshot::read`] would make
    /// them too, but they read all branch pages, which may take longer than a receiver waits.
    pub fn prepare(&mut self) -> Result<Option<Digest>, Error> {
        self.check_piece(0, &[], false)?;
        Ok(match &self.check {
            Check::Running(running) => running.0.expected(),
            Check::Done | Check::Failed(_) => None,
        })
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
        self.check_piece(offset, &buf[..count], self.remaining_bytes() == 0)?;
        Ok(count)
    }

    fn check_piece(&mut self, offset: u64, piece: &[u8], is_last: bool) -> Result<(), Error> {
        match &mut self.check {
            Check::Done => return Ok(()),
            Check::Failed(cause) => return Err(Error::CheckFailed { cause: cause.clone() }),
            Check::Running(running) => {
                running.0.refuse_known_damage()?;
                if running.1.follow(offset, piece) && !is_last {
                    return Ok(());
                }
            }
        }
        let Check::Running(running) = std::mem::replace(&mut self.check, Check::Done) else {
            return Ok(());
        };
        conclude(*running).inspect_err(|error| self.check = Check::Failed(error.to_string()))
    }
}

/// Ends a check. After a damaged page it still reads all rows, because only the digest tells whether they are affected.
fn conclude((check, pass): (DigestCheck, RowPass)) -> Result<(), Error> {
    let mut passed = pass.finish(check.view(), &mut |_, _| {});
    check.judge(&mut passed).inspect_err(|error| {
        tracing::error!(%error, "found damaged keys or values; this member sends no snapshots and takes no backups");
    })?;
    passed.problem.map_or(Ok(()), Err)
}
