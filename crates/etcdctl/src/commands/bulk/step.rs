//! The decision of a command on one key, and its result.

use bytes::Bytes;

/// The decision on a key, or its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// The key does not exist, and is written.
    Restore,
    /// The key gets another value and lease.
    Overwrite,
    /// The key is new, and `--delete-new` deletes it.
    Delete,
    /// The key is new, and stays.
    Keep,
    /// The key has the wanted value and lease already.
    Unchanged,
    /// Skipped: another client changed the key.
    Changed,
    /// Skipped: the key's old lease has expired or was revoked.
    LeaseGone,
    /// Skipped: the server refuses a transaction with only this key for its size.
    TooLarge,
    /// The command stopped without learning whether the key was written.
    Unknown,
    /// The command stopped before it wrote the key.
    Left,
}

impl Verdict {
    pub(crate) const WRITES: [Self; 3] = [Self::Restore, Self::Overwrite, Self::Delete];
    pub(crate) const SKIPS: [Self; 3] = [Self::Changed, Self::LeaseGone, Self::TooLarge];

    pub(crate) fn is_write(self) -> bool {
        Self::WRITES.contains(&self)
    }
}

/// The decision on a key, with the data for writing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) verdict: Verdict,
    pub(crate) key: Bytes,
    /// The value to put; empty unless the step puts.
    pub(crate) value: Bytes,
    /// The lease to attach; 0 for none.
    pub(crate) lease: i64,
    /// The `mod_revision` that the key must still have; 0 if it must not exist.
    pub(crate) guard: i64,
}
