//! Writes zeros ahead of small appends.
//!
//! ext4 and XFS mark preallocated blocks as unwritten. The first sync of such a block also has to update the file's extents, which takes
//! another disk write or a journal commit. If the block was written before, the sync needs only the data. So one small append writes
//! zeros into the next blocks, and their extents are updated together. The content of the segment stays the same.
//!
//! Larger appends write no zeros: they fill several blocks for each update anyway, and zeros would double their bytes.

use std::ops::Range;

use vfs::File;

const ZEROS: &[u8] = &[0; 4096];
const BLOCK_BYTES: u64 = ZEROS.len() as u64;
/// Bytes that are filled at once. More saves no further CPU time, and delays that one append for longer.
const AHEAD_BYTES: u64 = 64 << 10;

/// Tracks the part of a segment that was filled with zeros.
#[derive(Debug, Default)]
pub(crate) struct ZeroFill {
    end: u64,
}

impl ZeroFill {
    /// Call it between the write of `append` and its sync. It writes nothing beyond `segment_bytes`.
    pub(crate) fn run(
        &mut self,
        file: &dyn File,
        append: Range<u64>,
        segment_bytes: u64,
    ) -> std::io::Result<()> {
        // One write for each block. For a larger write Linux takes a large folio, and counts all of it as written at each later sync.
        let records_end = append.end;
        for offset in self.next_blocks(append, segment_bytes) {
            assert!(offset >= records_end, "zeros at {offset} would cover records");
            file.write_at(ZEROS, offset)?;
        }
        Ok(())
    }

    /// Returns the offsets of the blocks to fill.
    fn next_blocks(&mut self, append: Range<u64>, segment_bytes: u64) -> impl Iterator<Item = u64> {
        let start = append.end.next_multiple_of(BLOCK_BYTES);
        let has_new_block = start > append.start.next_multiple_of(BLOCK_BYTES).max(self.end);
        let is_small = append.end - append.start <= BLOCK_BYTES;
        if has_new_block && is_small {
            self.end = (start + AHEAD_BYTES).min(segment_bytes);
        }
        (start / BLOCK_BYTES..self.end / BLOCK_BYTES)
            .take_while(move |_| has_new_block)
            .map(|block| block * BLOCK_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the blocks that appends of these sizes fill, and checks that none of them has records.
    fn filled(sizes: impl IntoIterator<Item = u64>, segment_bytes: u64) -> Vec<Vec<u64>> {
        let (mut fill, mut end, mut all) = (ZeroFill::default(), 0, Vec::new());
        for size in sizes {
            let blocks: Vec<u64> = fill.next_blocks(end..end + size, segment_bytes).collect();
            end += size;
            assert!(blocks.iter().all(|at| *at >= end && at + BLOCK_BYTES <= segment_bytes));
            all.extend((!blocks.is_empty()).then_some(blocks));
        }
        all
    }

    #[test]
    fn small_appends_fill_each_block_once_and_many_together() {
        let runs = filled([300; 1000], 1 << 20);
        assert_eq!(runs.iter().map(Vec::len).collect::<Vec<_>>(), [16; 5]);
        assert!(runs.concat().is_sorted_by(|first, second| first < second));
    }

    #[test]
    fn large_appends_fill_nothing() {
        assert_eq!(filled([BLOCK_BYTES + 1; 100], 1 << 20), [[0; 0]; 0]);
    }

    #[test]
    fn zeros_never_cover_records_or_grow_the_segment() {
        for segment_bytes in [1, 4096, 5000, 100_000, 1 << 20] {
            filled((0..500).map(|index| index * 977 % 9000), segment_bytes);
        }
    }
}
