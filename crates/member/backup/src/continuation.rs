//! Continues the archived log from the member's WAL, after a restart, a takeover or an interruption.
//!
//! The chain must be in the member's own timeline, and the WAL must have the chain's last entry with the same term, and its last
//! request with the same id.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use backup_format::{Base, Catalog, Chain, ChainId, Gap, RequestMark};
use machine::{DecodedRequest, PasswordHasher};
use wal::EntryReader;

use super::{Survey, secrets};

/// Most entries that are searched for the last request. Only elections and changes of the membership have none.
const SEARCHED_ENTRIES_MAX: u64 = 16;

/// Why a member cannot continue a chain.
#[derive(Debug, thiserror::Error)]
pub enum ContinueError {
    /// Its WAL lacks the entries, or cannot be read.
    #[error(transparent)]
    Wal(#[from] wal::Error),
    /// Its WAL has another entry at this index.
    #[error("entry {0} is not the archived one: this cluster was copied or rolled back")]
    OtherHistory(u64),
}

/// Returns the index and the id of a chain's full backup. The log follows the highest, whatever the clocks say.
pub(super) fn full_backup(catalog: &Catalog, chain: ChainId) -> Option<(u64, ChainId)> {
    catalog.ancestry(chain).last().map(|manifest| (manifest.point.index, manifest.chain))
}

/// Returns the ends of the chains that can be continued. The last one is the end of the log.
///
/// A chain qualifies if it has a log, and the store lists it with all chains that it continues. They are ordered by their full backup,
/// and then by their last entry. A chain of release 0.1.0 cannot be continued, and rules out those before it.
///
/// Example: the log after the backup at entry 100 ends at 520, and the log after the backup at 500 ends at 510. The end of the log is 510.
pub(super) fn bases(survey: &Survey, own: &[&Chain]) -> Vec<Base> {
    let catalog = &survey.catalog;
    let mut logs = Vec::new();
    for &chain in own {
        let has_log = match chain.manifest.writer {
            Some(writer) => writer.archives_log,
            None => catalog.has_log(chain.id()),
        };
        if has_log && catalog.is_listed_with_ancestry(chain.id()) {
            logs.push(chain);
        }
    }
    logs.sort_by_key(|chain| (full_backup(catalog, chain.id()), chain.end().index));

    let mut bases = Vec::new();
    for chain in logs {
        match chain.manifest.writer {
            Some(_) => bases.push(chain.as_base()),
            // Release 0.1.0 records no terms, so a WAL cannot be compared with its chain.
            None => bases.clear(),
        }
    }
    bases
}

/// Returns the gaps that the cluster's log should have covered, in order, each with the end of the chain before it.
pub(super) fn gaps(survey: &Survey, own: &[&Chain]) -> Vec<(Gap, Base)> {
    let bases = bases(survey, own);
    let mut gaps = Vec::new();
    for gap in survey.catalog.gaps() {
        let is_own = own.iter().any(|chain| chain.timeline == gap.timeline);
        if is_own
            && survey.catalog.is_unintended(&gap)
            && let Some(base) = bases.iter().rfind(|base| base.point.index == gap.after.index)
        {
            gaps.push((gap, *base));
        }
    }
    gaps
}

pub(super) fn request_mark(entry: &raft::Entry) -> Option<RequestMark> {
    if entry.kind != raft::EntryKind::Normal || entry.data.is_empty() {
        return None;
    }
    let id = match machine::decode_request(entry.index.0, entry.data.clone()).ok()? {
        DecodedRequest::Request(request) => {
            request.header.as_ref().map_or(request.id, |header| header.id)
        }
        DecodedRequest::V2(request) => request.id,
    };
    Some(RequestMark { index: entry.index.0, id })
}

/// Returns the last request up to the applied entry `last`, if the WAL still has it.
pub(super) fn last_request(wal: &mut EntryReader, last: (u64, u64)) -> Option<RequestMark> {
    let indexes = last.0.saturating_sub(SEARCHED_ENTRIES_MAX)..=last.0;
    indexes.rev().map_while(|index| request_at(wal, index, last).ok()).flatten().next()
}

fn request_at(
    wal: &mut EntryReader,
    index: u64,
    last: (u64, u64),
) -> Result<Option<RequestMark>, wal::Error> {
    let term = if index == last.0 {
        last.1
    } else {
        wal.terms(index, last)?.first().map_or(0, |(_, term)| *term)
    };
    let entry = wal.read((index, index), term, 0)?.pop();
    Ok(entry.and_then(|entry| request_mark(&raft::codec::entry_from_proto(entry).ok()?)))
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
    /// Finds the entries after `base`, up to `last`, which is the index and term of an applied entry.
    ///
    /// The WAL must agree with the base in the term of its last entry, and in the id of its last request. The term alone is not enough:
    /// a cluster and its copy can both write entry 900 in term 5, with different requests.
    pub(super) fn find(
        mut wal: EntryReader,
        base: Base,
        last: (u64, u64),
    ) -> Result<Self, ContinueError> {
        if let Some(mark) = base.request
            && request_at(&mut wal, mark.index, last)? != Some(mark)
        {
            return Err(ContinueError::OtherHistory(mark.index));
        }
        let first = base.point.index;
        let mut ranges = match first == last.0 {
            true => vec![(first..=first, last.1)],
            false => wal.terms(first, last)?,
        };
        let Some((range, _)) = ranges.first_mut().filter(|(_, term)| *term == base.term) else {
            return Err(ContinueError::OtherHistory(first));
        };
        // The store has the entry of the base already.
        range.next();
        ranges.retain(|(range, _)| !range.is_empty());
        Ok(Self { base, wal, ranges: ranges.into() })
    }

    /// Returns the first index and the number of each term that begins in the unread entries.
    pub(super) fn new_terms(&self) -> Vec<(u64, u64)> {
        let later = self.ranges.iter().filter(|(_, term)| *term != self.base.term);
        later.map(|(range, term)| (*range.start(), *term)).collect()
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
            backup_format::encode_entry(&entry, &mut records)?;
            range.next();
        }
        if !range.is_empty() {
            self.ranges.push_front((range, term));
        }
        Ok(Some(records))
    }
}
