//! The file that carries the digest across restarts. etcd ignores it.
//!
//! It is overwritten after each commit, without a sync, and has nine big-endian 64-bit words:
//!
//! ```text
//! format | tx id | consistent index | term | database size | digest | provenance | damaged | CRC-32C of the rest
//! ```
//!
//! The four words after the format identify the commit. Every program that changes the database makes another commit, so its changes are
//! never taken for damage. A record that is torn or of another format is ignored. Of a stale one, only a finding counts: a crash does
//! not repair a database.

use std::sync::Arc;

use vfs::File;

use super::{Digest, Integrity, Provenance, RunningDigest};
use crate::schema::meta;
use crate::{Error, View};

const FORMAT: u64 = 1;
const WORDS: usize = 9;

#[derive(Debug)]
pub(crate) struct RecordFile {
    file: Arc<dyn File>,
    /// Whether the last write has failed, so that a lasting failure is logged once.
    is_failing: bool,
    /// Whether the record says that the database is damaged. A change of this is synced.
    has_finding: bool,
}

impl RecordFile {
    pub(super) fn new(file: Arc<dyn File>) -> Self {
        Self { has_finding: records_damage(&*file), file, is_failing: false }
    }

    /// Returns the recorded digest, if it belongs to this commit.
    pub(super) fn read(&self, view: &View) -> Option<RunningDigest> {
        let words = read_words(&*self.file)?;
        let [.., sum, provenance, damaged, _] = words.map(u64::from_be_bytes);
        let provenance = [Provenance::Unverified, Provenance::Confirmed, Provenance::Log]
            .into_iter()
            .find(|known| *known as u64 == provenance)?;
        let integrity = Integrity { is_damaged: damaged != 0, provenance, generation: 0 };
        let running = RunningDigest::new(Digest(sum), integrity);
        (encode(view, running).ok()? == words).then_some(running)
    }

    pub(super) fn has_finding(&self) -> bool {
        self.has_finding
    }

    pub(super) fn write(&mut self, view: &View, running: RunningDigest) {
        let words = encode(view, running).map_err(std::io::Error::other);
        let written = words.and_then(|words| {
            self.file.write_at(words.as_flattened(), 0)?;
            if self.has_finding != running.integrity.is_damaged {
                self.file.sync_all()?;
                self.has_finding = running.integrity.is_damaged;
            }
            Ok(())
        });
        let was_failing = std::mem::replace(&mut self.is_failing, written.is_err());
        if let (Err(error), false) = (written, was_failing) {
            tracing::warn!(%error, "failed to record the digest of the database; the next start computes it again");
        }
    }
}

/// Returns whether this [`DIGEST_FILE`](super::DIGEST_FILE) says that its member's database is damaged.
pub fn records_damage(file: &dyn File) -> bool {
    read_words(file).is_some_and(|[.., damaged, _]| damaged != [0; 8])
}

fn read_words(file: &dyn File) -> Option<[[u8; 8]; WORDS]> {
    let mut words = [[0; 8]; WORDS];
    if let Err(error) = file.read_at(words.as_flattened_mut(), 0) {
        tracing::warn!(%error, "failed to read the digest of the database");
        return None;
    }
    (words[0] == FORMAT.to_be_bytes() && with_checksum(words) == words).then_some(words)
}

fn encode(view: &View, running: RunningDigest) -> Result<[[u8; 8]; WORDS], Error> {
    let words = [
        FORMAT,
        view.tx_id(),
        meta::consistent_index(view)?,
        meta::term(view)?,
        view.size().total_bytes,
        running.sum.0,
        running.integrity.provenance as u64,
        running.integrity.is_damaged.into(),
        0,
    ];
    Ok(with_checksum(words.map(u64::to_be_bytes)))
}

fn with_checksum(mut words: [[u8; 8]; WORDS]) -> [[u8; 8]; WORDS] {
    let [content @ .., checksum] = &mut words;
    *checksum = u64::from(crc32c::crc32c(content.as_flattened())).to_be_bytes();
    words
}
