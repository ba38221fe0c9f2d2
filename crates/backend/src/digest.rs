//! A running digest of the `key` bucket, which tells a member whether its own rows are damaged.
//!
//! The [`Digest`] is the wrapping sum of a hash of each row, so it does not depend on pages or on order. A commit adds its new rows
//! from memory, and subtracts the rows that a compaction deletes. A [`DigestCheck`] computes the sum again from the committed tree.
//! If the two differ, the file no longer has the rows that were written to it.
//!
//! | Event | Digest | [`Provenance`] |
//! | --- | --- | --- |
//! | start with an empty database | zero | `Log` |
//! | start with the database that the `record` describes | from the record | from the record |
//! | any other start: after etcd, an offline tool or some crashes | computed from the file; an earlier finding stays | `Unverified` |
//! | a snapshot is installed | computed from the file | `Unverified` |
//! | defragmentation | unchanged | unchanged |
//!
//! Only a backend on which [`Writer::keep_digest`] was called has a digest. Failing to read or write the record is never fatal.

mod record;

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;
use vfs::File;

use crate::row_pass::{Passed, RowPass};
use crate::shared::Shared;
use crate::{Error, Reader, Snapshot, View, Writer};
pub(crate) use record::RecordFile;
pub use record::records_damage;

/// Size of the values in a step of a check.
const STEP_BYTES: usize = 256 << 10;

/// Name of the digest's record in the `member` directory.
pub const DIGEST_FILE: &str = "digest";

/// The sum of the hashes of a set of rows. Members of different releases compare it, so the hash must never change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Digest(u64);

impl Digest {
    pub(crate) fn of_row(key: &[u8], value: &[u8]) -> Self {
        Self(XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(value), key))
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for Digest {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// The evidence that the rows were right when the digest began, from weakest to strongest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Provenance {
    /// The digest was computed from a file that may have been damaged already.
    #[default]
    Unverified,
    /// The other members have had the same hash since then.
    Confirmed,
    /// This member has applied the whole raft log itself.
    Log,
}

/// A member's knowledge of its own database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Integrity {
    /// Whether the last check of the digest has failed.
    pub is_damaged: bool,
    /// The evidence for the digest itself.
    pub provenance: Provenance,
    /// Number of snapshots installed since the start. A finding about one generation says nothing about the next.
    pub generation: u64,
}

/// The digest of the committed tree.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunningDigest {
    pub(crate) sum: Digest,
    integrity: Integrity,
    /// The amount by which the last check's sum was off, if it could read all rows.
    excess: Option<Digest>,
}

impl RunningDigest {
    fn new(sum: Digest, integrity: Integrity) -> Self {
        Self { sum, integrity, excess: None }
    }

    /// Returns the digest of a received database that replaces this one.
    pub(crate) fn successor(self, received: &Shared) -> Result<Self, Error> {
        let generation = self.integrity.generation + 1;
        Ok(Self::new(received.digest_of_file()?, Integrity { generation, ..Integrity::default() }))
    }
}

impl Writer {
    /// Maintains the digest from now on, and records it in `file`. Call it once, while no job runs.
    pub fn keep_digest(&mut self, file: Option<Arc<dyn File>>) -> Result<(), Error> {
        let shared = self.reader().shared;
        let (view, file) = (shared.view().committed(), file.map(RecordFile::new));
        let running = match file.as_ref().and_then(|file| file.read(&view)) {
            Some(recorded) => recorded,
            None => {
                let is_new = self.consistent().index == 0 && self.last_row().is_none();
                let provenance = if is_new { Provenance::Log } else { Provenance::Unverified };
                let is_damaged = !is_new && file.as_ref().is_some_and(RecordFile::has_finding);
                // The right sum is unknown, so an earlier finding lasts through a sum that is off by one.
                let sum = shared.digest_of_file()?.plus(Digest(is_damaged.into()));
                if is_damaged {
                    tracing::warn!(
                        "an earlier run found the database damaged, and it has changed since, so that finding stays; if you have replaced the file with a good copy, delete member/digest and restart"
                    );
                } else if !is_new {
                    tracing::info!(
                        "computed a new digest of the database, because member/digest is missing or out of date"
                    );
                }
                RunningDigest::new(sum, Integrity { is_damaged, provenance, generation: 0 })
            }
        };
        shared.lock().digest = Some(running);
        if let Some(file) = file {
            shared.digest_file.get_or_init(|| Mutex::new(file));
        }
        shared.record_digest();
        Ok(())
    }
}

impl Reader {
    /// Returns the result of the last check.
    #[must_use]
    pub fn integrity(&self) -> Integrity {
        self.shared.lock().digest.map(|running| running.integrity).unwrap_or_default()
    }

    /// Returns the last commit with its digest.
    #[must_use]
    pub fn digest_check(&self) -> DigestCheck {
        let (view, expected) = self.shared.committed();
        DigestCheck { shared: Arc::clone(&self.shared), view, expected }
    }

    /// Records that the other members have the same keys and values. `seen` is the integrity before that comparison; if it has changed
    /// since, nothing happens. Writes the record, so it may block.
    ///
    /// If the digest had failed, a compaction has removed the damaged rows, and the digest is corrected.
    pub fn confirm_rows(&self, seen: Integrity) {
        self.shared.update_digest(|running| {
            if running.integrity != seen {
                return;
            }
            let provenance = Provenance::Confirmed;
            if let Some(excess) = running.excess.take() {
                running.sum = running.sum.plus(excess);
                running.integrity = Integrity { is_damaged: false, provenance, ..seen };
            } else {
                running.integrity.provenance = seen.provenance.max(provenance);
            }
        });
    }
}

impl Shared {
    fn committed(&self) -> (View, Option<RunningDigest>) {
        let state = self.lock();
        (View::new(state.tree.clone(), None, Arc::default()), state.digest)
    }

    /// Returns the digest of the rows as they are in the file.
    fn digest_of_file(&self) -> Result<Digest, Error> {
        if let Some(sum) = self.lock().opened_digest {
            return Ok(sum);
        }
        let (view, _) = self.committed();
        RowPass::new(&view).finish(&view, &mut |_, _| {}).sum_of_readable_rows(&view)
    }

    fn update_digest(&self, change: impl FnOnce(&mut RunningDigest)) {
        let has_changed = self.lock().digest.as_mut().is_some_and(|running| {
            let before = running.integrity;
            change(running);
            running.integrity != before
        });
        if has_changed {
            self.record_digest();
        }
    }

    /// Writes the record of the committed tree.
    pub(crate) fn record_digest(&self) {
        let Some(file) = self.digest_file.get() else { return };
        let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
        if let (view, Some(running)) = self.committed() {
            file.write(&view, running);
        }
    }
}

/// A commit, and the digest that it should have. Like a view, it pins the commit's pages.
#[derive(Debug, Clone)]
pub struct DigestCheck {
    shared: Arc<Shared>,
    view: View,
    expected: Option<RunningDigest>,
}

impl DigestCheck {
    /// Returns the content of the commit.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Streams the commit as a database file, and checks it meanwhile.
    #[must_use]
    pub fn into_snapshot(self) -> Snapshot {
        self.view.snapshot().with_check(self)
    }

    pub(crate) fn expected(&self) -> Option<Digest> {
        self.expected.map(|running| running.sum)
    }

    /// Fails if the last check has failed.
    pub(crate) fn refuse_known_damage(&self) -> Result<(), Error> {
        let is_damaged = self.expected.is_some_and(|expected| expected.integrity.is_damaged);
        if is_damaged { Err(Error::DigestMismatch) } else { Ok(()) }
    }

    /// Reads all rows, and updates [`Reader::integrity`]. Passes if the backend keeps no digest.
    /// `between_steps` may pause.
    pub fn run(&self, between_steps: &mut dyn FnMut()) -> Result<(), Error> {
        if self.expected.is_none() {
            return Ok(());
        }
        let mut bytes = 0;
        self.judge(&RowPass::new(&self.view).finish(&self.view, &mut |_, value| {
            bytes += value.len();
            if bytes >= STEP_BYTES {
                bytes = 0;
                between_steps();
            }
        }))
    }

    /// Compares the result of a pass with the digest, and updates [`Reader::integrity`].
    pub(crate) fn judge(&self, passed: &Passed) -> Result<(), Error> {
        let Some(expected) = self.expected else { return Ok(()) };
        let found = passed.sum_of_readable_rows(&self.view);
        let is_damaged = found.as_ref().ok() != Some(&expected.sum);
        let excess = found.as_ref().ok().filter(|_| is_damaged).map(|sum| sum.minus(expected.sum));
        self.shared.update_digest(|running| {
            // Otherwise the database was replaced or the digest corrected meanwhile, or another check was faster.
            if (running.integrity.generation, running.integrity.is_damaged)
                == (expected.integrity.generation, expected.integrity.is_damaged)
            {
                (running.integrity.is_damaged, running.excess) = (is_damaged, excess);
            }
        });
        found?;
        if is_damaged { Err(Error::DigestMismatch) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
