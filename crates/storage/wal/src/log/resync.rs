//! Makes sure that the disk has the records that a start has read.
//!
//! A sync is not enough for that. When a sync fails, Linux keeps the unwritten pages in its cache, and marks them as clean. The next
//! process reads them, and its own sync succeeds without writing them. It would append after records that the next reboot loses.
//!
//! So a start reads the records after the last sync marker once more, past the page cache, and writes those again that the disk lacks.
//! A log of etcd has no markers, so all of its last segment is read.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::Error;
use crate::segment::{Segment, SegmentReader};

/// Size of the pieces in which records are written again.
const PIECE_BYTES: usize = 1 << 20;

/// Syncs the segment, and returns when the disk has the records in this range.
pub(super) fn make_durable(segment: &Segment, records: Range<u64>) -> Result<(), Error> {
    let Segment { file, path, .. } = segment;
    file.sync_data().map_err(Error::io(path, "sync"))?;
    let missing = end_on_disk(segment, records.clone())?..records.end;
    if missing.is_empty() {
        return Ok(());
    }
    write_again(segment, missing).map_err(Error::io(path, "write the last records again"))?;
    if end_on_disk(segment, records.clone())? < records.end {
        // The kernel has dropped the pages meanwhile, so the next start sees the same records as the disk.
        let lost =
            io::Error::other("the disk lacks the records of a sync that has failed; start again");
        return Err(Error::io(path, "write the last records again")(lost));
    }
    Ok(())
}

/// Returns the offset up to which the disk has these records intact.
fn end_on_disk(segment: &Segment, records: Range<u64>) -> Result<u64, Error> {
    let mut reader = SegmentReader::from_disk(Arc::clone(&segment.file), records)
        .map_err(Error::read(&segment.path, "read length"))?;
    // A marker, like the first record of a segment, has the checksum of the records before it.
    let mut chain = 0;
    // Whatever ends the reading, the records from there on are not known to be on the disk.
    while let Ok(Some(_)) = reader.next(&mut chain) {}
    Ok(reader.offset())
}

/// Copies these bytes onto themselves, so that their pages are dirty, and syncs them.
fn write_again(Segment { file, .. }: &Segment, bytes: Range<u64>) -> io::Result<()> {
    let mut buffer = vec![0; PIECE_BYTES];
    for offset in bytes.clone().step_by(PIECE_BYTES) {
        let wanted = usize::try_from(bytes.end - offset).unwrap_or(PIECE_BYTES).min(PIECE_BYTES);
        let count = file.read_at(&mut buffer[..wanted], offset)?;
        file.write_at(&buffer[..count], offset)?;
    }
    file.sync_data()
}
