//! Meta pages: the two roots of the file, written in turn.
//!
//! Writing its meta page completes a commit. The other meta page still describes the previous state, so after a
//! torn write that one is used.
//!
//! ```text
//! 0        16               80          88            96         104
//! | header | bbolt's meta   | keys' sum | others' sum | checksum |
//! ```
//!
//! The last three words are the [`Digest`], and an FNV-1a of bytes 16 to 96. bbolt ignores them, and writes zeros there. All lie
//! within one sector, which disks write completely or not at all.

use crate::checksum::Digest;
use crate::page::{FLAG_META, Header, PAGE_HEADER_BYTES, PageId, TxId, u32_at, u64_at};

pub(crate) const MAGIC: u32 = 0xED0C_DAED;
pub(crate) const VERSION: u32 = 2;
/// Bytes of a meta after the page header.
pub(crate) const META_BYTES: usize = 64;
/// Bytes of the digest and its checksum, which follow the meta.
pub(crate) const DIGEST_BYTES: usize = 24;
/// Value of the free list field if the free list is not stored.
pub(crate) const NO_FREELIST: u64 = u64::MAX;

/// Limits of the page size. bbolt tries page sizes up to `1024 << 14`; a page must also hold at least a sector.
pub(crate) const PAGE_SIZE_MIN: u32 = 512;
pub(crate) const PAGE_SIZE_MAX: u32 = 1024 << 14;

/// The description of a committed state, as a meta page stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_size: u32,
    pub(crate) root: PageId,
    pub(crate) sequence: u64,
    /// `None`: not stored; free pages are those that are in no tree.
    pub(crate) freelist: Option<PageId>,
    /// All pages of this state are below it.
    pub(crate) high_water: PageId,
    pub(crate) tx: TxId,
    /// `None` if bbolt has written the page.
    pub(crate) digest: Option<Digest>,
}

impl Meta {
    /// Reads the meta after the page header in `page`. Returns `None` if magic, version, checksum or page size is wrong.
    pub(crate) fn parse(page: &[u8]) -> Option<Self> {
        let bytes = page.get(PAGE_HEADER_BYTES..)?;
        if u32_at(bytes, 0)? != MAGIC || u32_at(bytes, 4)? != VERSION {
            return None;
        }
        if u64_at(bytes, 56)? != fnv1a(bytes.get(..56)?) {
            return None;
        }
        let page_size = u32_at(bytes, 8)?;
        if !is_page_size(page_size) {
            return None;
        }
        let freelist = u64_at(bytes, 32)?;
        Some(Self {
            page_size,
            root: PageId(u64_at(bytes, 16)?),
            sequence: u64_at(bytes, 24)?,
            freelist: (freelist != NO_FREELIST).then_some(PageId(freelist)),
            high_water: PageId(u64_at(bytes, 40)?),
            tx: TxId(u64_at(bytes, 48)?),
            digest: parse_digest(bytes),
        })
    }

    /// Returns the complete meta page number `place` (0 or 1).
    pub(crate) fn encode_page(&self, place: u64) -> Vec<u8> {
        let header = Header { id: PageId(place), flags: FLAG_META, count: 0, overflow: 0 };
        let mut page = Vec::with_capacity(crate::page::index(u64::from(self.page_size)));
        page.extend_from_slice(&header.encode());
        page.extend_from_slice(&MAGIC.to_le_bytes());
        page.extend_from_slice(&VERSION.to_le_bytes());
        page.extend_from_slice(&self.page_size.to_le_bytes());
        page.extend_from_slice(&0_u32.to_le_bytes());
        page.extend_from_slice(&self.root.0.to_le_bytes());
        page.extend_from_slice(&self.sequence.to_le_bytes());
        page.extend_from_slice(&self.freelist.map_or(NO_FREELIST, |id| id.0).to_le_bytes());
        page.extend_from_slice(&self.high_water.0.to_le_bytes());
        page.extend_from_slice(&self.tx.0.to_le_bytes());
        let checksum = fnv1a(&page[PAGE_HEADER_BYTES..]);
        page.extend_from_slice(&checksum.to_le_bytes());
        if let Some(Digest { keys, others }) = self.digest {
            page.extend_from_slice(&keys.to_le_bytes());
            page.extend_from_slice(&others.to_le_bytes());
            let checksum = fnv1a(&page[PAGE_HEADER_BYTES..]);
            page.extend_from_slice(&checksum.to_le_bytes());
        }
        page.resize(crate::page::index(u64::from(self.page_size)), 0);
        page
    }

    /// Returns the next transaction number whose meta does not overwrite this one, which is on page `place`.
    ///
    /// A meta goes to page `tx % 2`. In a restored snapshot both metas describe the same state, and the newer one
    /// may be on either page. Then one number may have to be skipped.
    pub(crate) fn next_tx(&self, place: u64) -> TxId {
        let next = self.tx.0 + 1;
        TxId(if next % 2 == place { next + 1 } else { next })
    }
}

/// Reads the digest after a meta. It corrects one flipped bit, because a file without a digest is trusted as it is.
fn parse_digest(meta: &[u8]) -> Option<Digest> {
    let stored: [u8; META_BYTES + DIGEST_BYTES] = *meta.first_chunk()?;
    let corrections = (8 * META_BYTES..8 * stored.len()).map(|bit| {
        let mut bytes = stored;
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    let bytes = [stored]
        .into_iter()
        .chain(corrections)
        .find(|bytes| u64_at(bytes, 80) == Some(fnv1a(&bytes[..80])))?;
    Some(Digest { keys: u64_at(&bytes, 64)?, others: u64_at(&bytes, 72)? })
}

pub(crate) fn is_page_size(page_size: u32) -> bool {
    page_size.is_power_of_two() && (PAGE_SIZE_MIN..=PAGE_SIZE_MAX).contains(&page_size)
}

/// FNV-1a, 64 bits.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta() -> Meta {
        Meta {
            page_size: 4096,
            root: PageId(7),
            sequence: 1,
            freelist: None,
            high_water: PageId(12),
            tx: TxId(41),
            digest: Some(Digest { keys: 5, others: 6 }),
        }
    }

    #[test]
    fn meta_checksum_detects_every_flipped_bit() {
        let page = meta().encode_page(1);
        assert_eq!(page.len(), 4096);
        assert_eq!(Meta::parse(&page), Some(meta()));
        for bit in 0..META_BYTES * 8 {
            let mut damaged = page.clone();
            damaged[PAGE_HEADER_BYTES + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Meta::parse(&damaged), None, "bit {bit}");
        }
    }

    #[test]
    fn digest_survives_a_flipped_bit_and_counts_as_missing_after_more() {
        for bit in 0..DIGEST_BYTES * 8 {
            let mut page = meta().encode_page(1);
            page[PAGE_HEADER_BYTES + META_BYTES + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Meta::parse(&page), Some(meta()), "bit {bit}");
            page[PAGE_HEADER_BYTES + META_BYTES + bit / 8] ^= 0xff;
            assert_eq!(Meta::parse(&page), Some(Meta { digest: None, ..meta() }), "bit {bit}");
        }
    }

    #[test]
    fn meta_next_txid_does_not_overwrite_the_current_meta() {
        assert_eq!(meta().next_tx(1), TxId(42));
        assert_eq!(meta().next_tx(0), TxId(43));
        assert_eq!(Meta { tx: TxId(36), ..meta() }.next_tx(0), TxId(37));
    }

    #[test]
    fn meta_checksum_is_fnv1a() {
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
    }
}
