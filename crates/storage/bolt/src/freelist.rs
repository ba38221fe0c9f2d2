//! The free list as stored in the file.
//!
//! etcd tells bbolt not to store the list (`meta.freelist` is all ones). Then all pages that are in no tree are free. The
//! trees are scanned at open in any case, since a list that wrongly contains a page in use would make us overwrite it.

use crate::free::Run;
use crate::page::{Damage, FLAG_FREELIST, Header, PAGE_HEADER_BYTES, PageId, index, u64_at};
use crate::snapshot::Snapshot;

/// With this many entries or more, the count in the header is `0xFFFF`, and the first entry is the real count.
const COUNT_IN_FIRST_ENTRY: usize = 0xFFFF;

/// A free list as found in a file.
#[derive(Debug)]
pub(crate) struct StoredList {
    /// The pages that the list itself takes.
    pub(crate) run: Run,
    pub(crate) pages: Vec<u64>,
}

/// Reads the list that starts at page `at`. Its entries are not checked.
pub(crate) fn read(snapshot: &Snapshot, at: PageId) -> Result<StoredList, Damage> {
    if at.0 < 2 || at.0 >= snapshot.meta.high_water.0 {
        return Err(Damage::new(at, "free list is outside the file"));
    }
    let bytes = snapshot.bytes().get(index(at.0) * snapshot.page_size()..).unwrap_or_default();
    let header = Header::parse(bytes).ok_or_else(|| Damage::new(at, "page header is cut off"))?;
    if header.id != at || header.flags != FLAG_FREELIST {
        let what = format!(
            "page says id {}, flags {:#x} where a free list is needed",
            header.id.0, header.flags
        );
        return Err(Damage::new(at, what));
    }
    let run = Run { start: at, pages: u64::from(header.overflow) + 1 };
    let outside = || Damage::new(at, "free list reaches outside its pages");
    let bytes =
        bytes.get(..index(run.pages).saturating_mul(snapshot.page_size())).ok_or_else(outside)?;
    let pages = entries(bytes).ok_or_else(outside)?;
    Ok(StoredList { run, pages })
}

/// Returns the entries of a list. `None` if they reach outside `page`, which has the header and all overflow pages.
pub(crate) fn entries(page: &[u8]) -> Option<Vec<u64>> {
    let header = Header::parse(page)?;
    let (count, start) = if usize::from(header.count) == COUNT_IN_FIRST_ENTRY {
        (u64_at(page, PAGE_HEADER_BYTES)?, PAGE_HEADER_BYTES + 8)
    } else {
        (u64::from(header.count), PAGE_HEADER_BYTES)
    };
    let end = index(count).saturating_mul(8).saturating_add(start);
    let (entries, _) = page.get(start..end)?.as_chunks();
    Some(entries.iter().copied().map(u64::from_le_bytes).collect())
}

/// Number of pages that a list of `count` entries takes, as bbolt computes it.
pub(crate) fn pages_needed(count: usize, page_size: usize) -> u64 {
    let entries = if count >= COUNT_IN_FIRST_ENTRY { count + 1 } else { count };
    ((PAGE_HEADER_BYTES + 8 * entries) / page_size + 1) as u64
}

/// Encodes the list for the pages `run`.
pub(crate) fn encode(pages: &[u64], run: Run, page_size: usize) -> Vec<u8> {
    let many = pages.len() >= COUNT_IN_FIRST_ENTRY;
    let count = if many { u16::MAX } else { u16::try_from(pages.len()).unwrap_or(u16::MAX) };
    let overflow = u32::try_from(run.pages - 1).unwrap_or(u32::MAX);
    let mut bytes = Vec::with_capacity(index(run.pages) * page_size);
    bytes.extend_from_slice(
        &Header { id: run.start, flags: FLAG_FREELIST, count, overflow }.encode(),
    );
    if many {
        bytes.extend_from_slice(&(pages.len() as u64).to_le_bytes());
    }
    for page in pages {
        bytes.extend_from_slice(&page.to_le_bytes());
    }
    assert!(bytes.len() <= index(run.pages) * page_size, "the free list exceeds {run:?}");
    bytes.resize(index(run.pages) * page_size, 0);
    bytes
}
