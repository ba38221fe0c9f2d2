//! Hash over the whole backend, as reported by `Maintenance.Hash` and `etcdutl snapshot status`.
//!
//! CRC-32C over all buckets in order of their names: the name, then key and value of each row. (`HashKV` is a different
//! hash, computed in `mvcc`.)
//!
//! Upstream: `server/mvcc/backend/backend.go` `Hash`, `server/etcdserver/api/v3rpc/maintenance.go` (3.5.30).

use crate::schema::{Bucket, meta};
use crate::{Error, RowHash, View};

/// Selects the rows of `meta` to leave out, because they differ between members with the same data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashRule {
    /// Without `consistent_index` and `term`.
    V3_5,
    /// Without `consistent_index`, `term` and `storageVersion`.
    V3_6,
    /// With every row, as `etcdutl snapshot status` does.
    EveryRow,
}

impl HashRule {
    fn excludes(self, bucket: Bucket, key: &[u8]) -> bool {
        if bucket != Bucket::Meta {
            return false;
        }
        match self {
            Self::V3_5 => key == meta::CONSISTENT_INDEX || key == meta::TERM,
            Self::V3_6 => {
                key == meta::CONSISTENT_INDEX || key == meta::TERM || key == meta::STORAGE_VERSION
            }
            Self::EveryRow => false,
        }
    }
}

/// Returns the hash, and the number of rows in it. `known` are all rows of the `key` bucket in order, if they were read already.
pub(crate) fn hash_and_count(
    view: &View,
    rule: HashRule,
    known: Option<&[RowHash]>,
) -> Result<(u32, u64), Error> {
    let (mut crc, mut rows) = (0, 0);
    for bucket in Bucket::ALL {
        crc = crc32c::crc32c_append(crc, bucket.name().as_bytes());
        if let Some(known) = known.filter(|_| bucket == Bucket::Key) {
            crc = known.iter().fold(crc, |crc, row| row.append_to(crc));
            rows += known.len() as u64;
            continue;
        }
        for row in view.scan(bucket, &[], None)? {
            let (key, value) = row?;
            if !rule.excludes(bucket, &key) {
                crc = crc32c::crc32c_append(crc, &key);
                crc = crc32c::crc32c_append(crc, &value);
                rows += 1;
            }
        }
    }
    Ok((crc, rows))
}
