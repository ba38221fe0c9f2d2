//! A machine whose database is damaged.
//!
//! Raft still needs the membership. So a suspended machine applies the entries that change the cluster, with the usual validation, and
//! skips all others without an outcome. Its rows go to a placeholder in memory. The database and its readers keep their state.
//!
//! A received database ends the suspension. The caller then applies the skipped entries.

use backend::{Consistent, Writer};

use crate::Machine;

/// The writer of the damaged database, and the last entry that was applied to it.
#[derive(Debug)]
pub(crate) struct Suspended {
    pub(crate) writer: Writer,
    applied: u64,
}

impl Machine {
    /// Stops applying entries to the database, unless that has happened already.
    ///
    /// # Errors
    /// The placeholder cannot be created.
    pub fn suspend(&mut self) -> Result<(), backend::Error> {
        if self.suspended.is_none() {
            let placeholder = self
                .writer
                .placeholder(Consistent { index: self.applied, term: self.applied_term })?;
            self.suspended = Some(Box::new(Suspended {
                writer: std::mem::replace(&mut self.writer, placeholder),
                applied: self.applied,
            }));
        }
        Ok(())
    }

    /// Returns whether the machine is [suspended](Machine::suspend).
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.suspended.is_some()
    }

    /// Returns the last entry that readers see: [`Machine::applied`], or the entry at which the machine was suspended.
    #[must_use]
    pub fn visible(&self) -> u64 {
        self.suspended.as_ref().map_or(self.applied, |suspended| suspended.applied)
    }

    /// Returns the writer of the database, also while the machine is suspended.
    pub fn database(&mut self) -> &mut Writer {
        self.suspended.as_mut().map_or(&mut self.writer, |suspended| &mut suspended.writer)
    }

    /// Returns the writer that has a job. A suspended machine has two, and the job may be from before the suspension.
    pub fn busy_writer(&mut self) -> Option<&mut Writer> {
        let database = self.suspended.iter_mut().map(|suspended| &mut suspended.writer);
        database.chain([&mut self.writer]).find(|writer| writer.is_busy())
    }
}
