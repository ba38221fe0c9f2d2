//! Tracks the owner of a connection: its task, or a thread that has borrowed it to write a response.
//!
//! Neither side waits for the other. A borrower that finds the connection taken wakes the task instead. A task that finds it taken is
//! woken by the borrower afterwards. The caller keeps a [`Place`] under a lock, which it holds only for these calls.

use std::mem;

/// Where a connection `C` is.
#[derive(Debug)]
pub enum Place<C> {
    /// The connection is not in use.
    Idle(C),
    /// The task or a borrower has it.
    Taken {
        /// The task was polled while a borrower had it.
        is_missed: bool,
    },
    /// The task was dropped.
    Ended,
}

impl<C> Place<C> {
    /// Takes the connection, if it is idle.
    pub fn take(&mut self, is_task: bool) -> Option<C> {
        match mem::replace(self, Self::Taken { is_missed: false }) {
            Self::Idle(connection) => return Some(connection),
            Self::Taken { is_missed } => *self = Self::Taken { is_missed: is_missed || is_task },
            Self::Ended => *self = Self::Ended,
        }
        None
    }

    /// Returns true if the task has missed a poll, and must be woken.
    ///
    /// # Errors
    /// The task has ended. The caller gets the connection back, to drop it outside the lock.
    pub fn put_back(&mut self, connection: C) -> Result<bool, C> {
        let Self::Taken { is_missed } = *self else { return Err(connection) };
        *self = Self::Idle(connection);
        Ok(is_missed)
    }
}
