//! Damage of the database: the record of a finding, and the placeholder for a file that cannot be used.
//!
//! `bolt` finds damage with its checksums, and a caller may add other evidence. A finding belongs to the open file, so it ends when a
//! received database is installed. A damaged database gives no snapshot, and is not defragmented: either would hide the damage.

use std::io;
use std::path::Path;
use std::sync::Arc;

use vfs::Dir;

use crate::open::{TMP_PREFIX, open_db};
use crate::{Consistent, Error, Options, OwnFile, Reader, View, Writer};

/// The kind of evidence that a database is damaged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Cause {
    /// A page is malformed, cannot be read, or does not match its checksum.
    #[default]
    Checksum,
    /// The file is intact, but a majority of the voters has other data.
    Majority,
}

/// A finding that a database is damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The kind of evidence.
    pub cause: Cause,
    /// A description for the operator.
    pub evidence: String,
}

/// The marker of a finding by checksum begins with this. Release 0.1.0 wrote a marker only if a majority had other data.
const CHECKSUM_PREFIX: &str = "The database is damaged: ";

impl Damage {
    /// Reads the finding of an earlier run from the `member` directory.
    pub fn load(dir: &dyn Dir) -> io::Result<Option<Self>> {
        let found = |cause, file: OwnFile| Self {
            cause,
            evidence: format!(
                "an earlier run has recorded it in {}",
                dir.path().join(file.name()).display()
            ),
        };
        if OldDigest::read(dir)?.is_some_and(|digest| digest.is_damaged) {
            return Ok(Some(found(Cause::Checksum, OwnFile::OldDigest)));
        }
        Ok(OwnFile::Quarantined.read(dir)?.map(|text| {
            match text.starts_with(CHECKSUM_PREFIX.as_bytes()) {
                true => found(Cause::Checksum, OwnFile::Quarantined),
                false => found(Cause::Majority, OwnFile::Quarantined),
            }
        }))
    }

    /// Writes the marker, unless there is one. It keeps the member out of service after a restart.
    pub fn store(&self, dir: &dyn Dir) -> io::Result<()> {
        if OwnFile::Quarantined.read(dir)?.is_some() {
            return Ok(());
        }
        let prefix = if self.cause == Cause::Checksum { CHECKSUM_PREFIX } else { "" };
        // A full volume may still have room for the name.
        let written =
            OwnFile::Quarantined.replace(dir, format!("{prefix}{}\n", self.evidence).as_bytes());
        written.or_else(|_| OwnFile::Quarantined.overwrite(dir, &[]))
    }

    /// Deletes all recorded findings, because the database was replaced or accepted.
    pub fn clear(dir: &dyn Dir) -> io::Result<()> {
        [OwnFile::OldDigest, OwnFile::OldSuspect, OwnFile::Quarantined]
            .into_iter()
            .try_for_each(|file| file.remove(dir))
    }
}

impl Reader {
    /// Returns the first finding about the current database.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        let state = self.shared.state.read();
        Some(Damage { cause: state.cause, evidence: state.tree.damage()?.to_owned() })
    }

    /// Returns the number of databases that were installed since the start.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.shared.state.read().generation
    }

    /// Records a finding about the database of this generation, unless that is replaced or damaged already.
    pub fn mark_damaged(&self, generation: u64, damage: &Damage) {
        let mut state = self.shared.lock();
        if state.generation == generation && state.tree.damage().is_none() {
            state.cause = damage.cause;
            state.tree.mark_damaged(&damage.evidence);
        }
    }

    /// Returns whether the database came from another member or from etcd, and the members have not all had its hash since. It may be a copy
    /// of a wrong one and agree with that, so its hash is no evidence against a third member.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.shared.lock().is_unconfirmed
    }

    /// Sets [`Self::is_unconfirmed`], and records it in the `member` directory.
    pub fn set_unconfirmed(&self, dir: &dyn Dir, is_unconfirmed: bool) -> io::Result<()> {
        self.shared.lock().is_unconfirmed = is_unconfirmed;
        if is_unconfirmed {
            OwnFile::Unconfirmed.overwrite(dir, &[])
        } else {
            OwnFile::Unconfirmed.remove(dir)
        }
    }

    /// Restores [`Self::is_unconfirmed`] at a start, which may itself have completed the installation of a copy.
    pub fn load_unconfirmed(&self, dir: &dyn Dir) -> io::Result<()> {
        let is_adopted = self.shared.lock().db.opened().lacked_digest;
        let is_unconfirmed = self.is_unconfirmed()
            || OwnFile::Unconfirmed.read(dir)?.is_some()
            || OwnFile::OldSuspect.read(dir)?.is_some()
            || OldDigest::read(dir)?.map_or(is_adopted, |digest| digest.is_unverified);
        self.set_unconfirmed(dir, is_unconfirmed)
    }

    /// Says whether this member is the only voter, which no leader can repair. See [`bolt::ReadTx::set_last_copy`].
    pub fn set_last_copy(&self, is_last_copy: bool) {
        self.shared.state.read().tree.set_last_copy(is_last_copy);
    }

    /// Returns the value of [`Self::set_last_copy`].
    #[must_use]
    pub fn is_last_copy(&self) -> bool {
        self.shared.state.read().tree.is_last_copy()
    }

    /// Makes the next read of each page verify its checksum. Call it at least once a second.
    pub fn forget_verified(&self) {
        self.view().tree().forget_verified();
    }

    /// Checks about `bytes` more bytes of the database against the disk. See [`bolt::Scrub::step`].
    pub fn scrub(&self, scrub: &mut bolt::Scrub, bytes: u64) -> Result<Option<u64>, Error> {
        let db = self.shared.lock().db.clone();
        Ok(scrub.step(&db, bytes)?)
    }
}

impl View {
    /// Fails if the database is known to be damaged.
    pub fn refuse_damage(&self) -> Result<(), Error> {
        let Some(evidence) = self.tree().damage() else { return Ok(()) };
        let path = self.tree().path();
        let advice = accept_advice(Path::new(&path).parent().unwrap_or(Path::new("")));
        Err(Error::Damaged { evidence: evidence.to_owned(), advice })
    }
}

/// Returns the sentence that tells how to use a damaged database in this directory anyway.
#[must_use]
pub fn accept_advice(snap_dir: &Path) -> String {
    const COMMAND: &str = "etcdutl defrag --accept-damage --data-dir";
    match snap_dir.ancestors().nth(2).filter(|_| snap_dir.ends_with("member/snap")) {
        Some(data) => format!(
            "If no intact member or backup has all writes, you can accept the data as it is: stop the member, and run `{COMMAND} {}`",
            gotext::shell_quote(&data.display().to_string())
        ),
        None => format!(
            "If no intact copy exists, you can accept the data as it is: copy the file to DIR/member/snap/db, run `{COMMAND} DIR`, and use that copy"
        ),
    }
}

/// Opens an empty database in memory, in the place of one that cannot be used. It counts as damaged, and a received database can replace it.
pub fn open_placeholder(
    snap_dir: &Arc<dyn Dir>,
    options: &Options,
    evidence: &str,
) -> Result<Writer, Error> {
    let memory = vfs::overlay::over(Arc::clone(snap_dir));
    let small = Options { initial_map_bytes: 0, sync: false, ..Options::default() };
    let db = open_db(&memory, &format!("{TMP_PREFIX}placeholder"), &small.bolt(), &mut ())?;
    db.read().mark_damaged(evidence);
    Writer::new(snap_dir, options, db)
}

impl Writer {
    /// Returns a separate [placeholder](open_placeholder) that has applied this entry.
    pub fn placeholder(&self, applied: Consistent) -> Result<Self, Error> {
        let shared = self.reader().shared;
        let mut writer =
            open_placeholder(&shared.dir, &shared.options, "the member waits for a new database")?;
        writer.restart_log(applied);
        Ok(writer)
    }
}

/// The file `member/digest` of release 0.1.0. It has nine big-endian words: the format, five that no longer matter, the provenance, the
/// finding, and a CRC-32C of the rest.
struct OldDigest {
    is_unverified: bool,
    is_damaged: bool,
}

impl OldDigest {
    /// Returns `None` if the file is missing or invalid.
    fn read(dir: &dyn Dir) -> io::Result<Option<Self>> {
        let record = OwnFile::OldDigest.read(dir)?.unwrap_or_default();
        let Some((content, checksum)) = record.split_at_checked(64) else { return Ok(None) };
        let is_valid = content[..8] == 1_u64.to_be_bytes()
            && checksum == u64::from(crc32c::crc32c(content)).to_be_bytes();
        Ok(is_valid.then(|| Self {
            is_unverified: content[48..56] == [0; 8],
            is_damaged: content[56..] != [0; 8],
        }))
    }
}

#[cfg(test)]
mod tests;
