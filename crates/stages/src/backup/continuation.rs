//! Continues the archived log from the member's WAL, after a restart, a takeover or an interruption.
//!
//! The chain must be in the member's own timeline, and the WAL must have the chain's last entry with the same term.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use archive::{Base, Chain};
use machine::PasswordHasher;
use wal::EntryReader;

use super::{Peer, Survey, secrets};

/// Returns the point from which the log should continue. The member's WAL is known to lack the entry `lacks`.
pub(super) fn base(survey: &Survey, own: &[&Chain], lacks: Option<u64>) -> Option<Base> {
    let catalog = &survey.catalog;
    // That member would report a continuation as damage.
    if survey.peers.iter().any(Peer::runs_earlier_release) {
        return None;
    }
    let is_log = |chain: &&&Chain| {
        chain.manifest.writer.map_or(catalog.has_log(chain.id()), |writer| writer.archives_log)
            && catalog.is_listed_with_ancestry(chain.id())
    };
    let mut logs = Vec::from_iter(own.iter().filter(is_log));
    logs.sort_by_key(|chain| (chain.end().index, chain.manifest.backup()));
    let last = logs.pop()?;
    // A crash just after a full backup can lose the last segments before it.
    let before_gap = logs.pop().filter(|chain| {
        last.is_full_backup()
            && chain.end().revision < last.start().revision
            && catalog.has_log(chain.id())
    });
    let mut candidates = before_gap.into_iter().chain([last]);
    candidates
        .find(|chain| chain.manifest.writer.is_some() && Some(chain.end().index) > lacks)
        .map(|chain| chain.as_base())
}

/// The applied entries after a base.
#[derive(Debug)]
pub(super) struct Backlog {
    pub(super) base: Base,
    wal: EntryReader,
    /// The unread entries, with their terms.
    ranges: VecDeque<(RangeInclusive<u64>, u64)>,
}

impl Backlog {
    /// `last` is the index and term of an applied entry.
    pub(super) fn find(wal: EntryReader, base: Base, last: (u64, u64)) -> Result<Self, String> {
        let first = base.point.index;
        let mut ranges = match first == last.0 {
            true => vec![(first..=first, last.1)],
            false => wal.terms(first, last).map_err(|error| error.to_string())?,
        };
        let Some((range, _)) = ranges.first_mut().filter(|(_, term)| *term == base.term) else {
            return Err(format!("entry {first} has another term than the archived one"));
        };
        range.next();
        ranges.retain(|(range, _)| !range.is_empty());
        Ok(Self { base, wal, ranges: ranges.into() })
    }

    /// Returns the records of the next entries, without their secrets.
    pub(super) fn read(
        &mut self,
        bytes_max: u64,
        hasher: Option<PasswordHasher>,
    ) -> Result<Option<Vec<u8>>, Box<dyn std::error::Error>> {
        let Some((mut range, term)) = self.ranges.pop_front() else { return Ok(None) };
        let mut records = Vec::new();
        for entry in self.wal.read((*range.start(), *range.end()), term, bytes_max)? {
            let mut entry = raft::codec::entry_from_proto(entry)?;
            secrets::remove(&mut entry, hasher);
            archive::encode_entry(&entry, &mut records)?;
            range.next();
        }
        if !range.is_empty() {
            self.ranges.push_front((range, term));
        }
        Ok(Some(records))
    }
}
