//! The v2 store in a snapshot. It follows the database's last page, where bbolt does not look, and precedes the SHA-256.
//!
//! ```text
//!  "RETCD-V2" | index u64 | length u64 | the store's JSON | zeros up to a multiple of 4096 bytes      little-endian
//! ```
//!
//! So the snapshot's hash, encryption and retention cover the v2 store, and the file stays a snapshot that etcd restores.

use bytes::{Buf as _, BufMut as _};

const MAGIC: &[u8; 8] = b"RETCD-V2";

/// etcd recognises a snapshot's hash by the length of the file, which must otherwise be a multiple of 512.
const ALIGNMENT_BYTES: usize = 4096;

/// The header of the v2 store in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct V2Appendix {
    /// The last entry applied to the store. It equals the consistent index of the database that the store belongs to.
    pub index: u64,
    /// Length of the JSON after the header.
    pub len_bytes: u64,
}

impl V2Appendix {
    /// Length of the header.
    pub const HEADER_BYTES: usize = 24;

    /// Returns the bytes that follow the database.
    #[must_use]
    pub fn encode(index: u64, document: &[u8]) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64_le(index);
        bytes.put_u64_le(document.len() as u64);
        bytes.put_slice(document);
        bytes.resize(bytes.len().next_multiple_of(ALIGNMENT_BYTES), 0);
        bytes
    }

    /// Decodes the first bytes after a database. Returns `None` if they are no header. A page never begins like one.
    #[must_use]
    pub fn decode(header: &[u8]) -> Option<Self> {
        let mut rest = header.strip_prefix(MAGIC.as_slice())?;
        let index = rest.try_get_u64_le().ok()?;
        let len_bytes = rest.try_get_u64_le().ok()?;
        Some(Self { index, len_bytes })
    }
}
