//! Streams the committed tree as a database file.

use crate::row_pass::RowPass;
use crate::{Error, View};

/// The database as sent by `Maintenance.Snapshot` and with a raft snapshot: two metas, then the pages of one committed state.
///
/// The caller reads it in pieces of any size. Like a view, it pins the pages of its state: the writer continues, but the
/// file grows meanwhile. The server appends the SHA-256 that ends `Maintenance.Snapshot`.
///
/// A [checked](View::checked_snapshot) snapshot verifies each page as it passes. So a damaged database gives no complete copy, and an
/// intact one is read only once. After an error, read no further.
#[derive(Debug)]
pub struct Snapshot {
    stream: bolt::CopyStream,
    /// `None` once it has ended.
    check: Option<Box<(View, RowPass)>>,
}

impl Snapshot {
    pub(crate) fn new(tree: &bolt::ReadTx) -> Self {
        Self { stream: tree.copy(), check: None }
    }

    pub(crate) fn with_check(self, view: View) -> Self {
        let pass = RowPass::new(&view);
        Self { check: Some(Box::new((view, pass))), ..self }
    }

    /// Makes the checks that precede the first piece. [`Snapshot::read`] would make them too, but they read all branch pages,
    /// which may take longer than a receiver waits.
    pub fn prepare(&mut self) -> Result<(), Error> {
        self.follow(0, &[])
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

    fn follow(&mut self, offset: u64, piece: &[u8]) -> Result<(), Error> {
        let Some((view, pass)) = self.check.as_deref_mut() else { return Ok(()) };
        view.refuse_damage()?;
        pass.follow(offset, piece, &mut |_, _| {});
        pass.check_pages(view)
    }

    fn conclude(&mut self) -> Result<(), Error> {
        let Some((view, pass)) = self.check.take().map(|running| *running) else { return Ok(()) };
        pass.finish(&view, &mut |_, _| {}).problem.map_or(Ok(()), Err)
    }
}
