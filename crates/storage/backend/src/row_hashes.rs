//! etcd hashes rows in the order of their keys, but a pass reads them in the order of the file. CRC-32C can be combined, so the hash of each
//! row is enough, and no second pass is needed. That takes 32 bytes for each row.

use crate::schema::RowKey;

static ZEROS: [u8; 16 << 10] = [0; _];

/// The CRC-32C of a row of the `key` bucket. Rows sort by their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowHash {
    /// The row.
    pub key: RowKey,
    crc: u32,
    len_bytes: u32,
}

impl RowHash {
    /// Hashes the key and then the value.
    #[must_use]
    pub fn new(key: RowKey, value: &[u8]) -> Self {
        let encoded = key.encode();
        let len_bytes = u32::try_from(encoded.as_ref().len() + value.len()).unwrap_or(u32::MAX);
        Self { key, crc: crc32c::crc32c_append(crc32c::crc32c(encoded.as_ref()), value), len_bytes }
    }

    /// Returns the CRC of some bytes and then this row, from the CRC of those bytes.
    #[must_use]
    pub fn append_to(&self, crc: u32) -> u32 {
        // Zeros shift the earlier CRC into place. For a short row that is much faster than `crc32c_combine`.
        let len = self.len_bytes as usize;
        let zeros = (0..len).step_by(ZEROS.len()).map(|at| &ZEROS[..ZEROS.len().min(len - at)]);
        !zeros.fold(!crc, crc32c::crc32c_append) ^ self.crc
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Revision;

    #[test]
    fn combined_hash_is_that_of_the_joined_bytes() {
        let key = RowKey { revision: Revision::new(7, 1), is_tombstone: false };
        for len in [0, 1, ZEROS.len() - 17, 40_000] {
            let value = vec![3; len];
            let joined = [b"key", key.encode().as_ref(), &value].concat();
            assert_eq!(
                RowHash::new(key, &value).append_to(crc32c::crc32c(b"key")),
                crc32c::crc32c(&joined)
            );
        }
    }
}
