//! Sync markers, which distinguish a hole in synced records from a torn write.
//!
//! The first write after each sync begins with a marker. So all records before a marker were durable before it was written, and a crash
//! cannot leave a marker after an incomplete record. Other valid records prove nothing: the sectors of a write reach the disk in any order.
//!
//! ```text
//! walpb.Record { type: CRC, crc: the chain so far, data: | nonce (8) | nonce ^ !offset (8) | }
//! ```
//!
//! All markers of a segment have the same random nonce, so a client's value cannot imitate one. etcd ignores the data of CRC records, and
//! the chain does not cover it. It may therefore append after a torn marker, so invalid data is never damage.

use std::ops::ControlFlow;

use prost::Message as _;
use proto::walpb;

use crate::Error;
use crate::frame::{WORD_BYTES, kind, parse_length_word};
use crate::segment::{Segment, visit_data};

/// Largest frame of a marker.
pub(crate) const FRAME_BYTES_MAX: usize = 40;

/// Returns the data of a marker at this offset.
pub(crate) fn encode(nonce: u64, offset: u64) -> [[u8; 8]; 2] {
    [nonce, nonce ^ !offset].map(u64::to_le_bytes)
}

/// Returns the nonce, if this record is a marker that was written at this offset.
pub(crate) fn decode(record_kind: i64, data: &[u8], offset: u64) -> Option<u64> {
    let nonce = u64::from_le_bytes(*data.first_chunk()?);
    (record_kind == kind::CRC && data == encode(nonce, offset).as_flattened()).then_some(nonce)
}

/// Returns the offset of the first marker after the frame at `offset`.
pub(crate) fn find_after(segment: &Segment, nonce: u64, offset: u64) -> Result<Option<u64>, Error> {
    let found = visit_data(segment, offset + WORD_BYTES as u64, |start, chunk| {
        for (at, word) in (start..).step_by(WORD_BYTES).zip(chunk.as_chunks().0) {
            match read_nonce(segment, u64::from_le_bytes(*word), at) {
                Ok(found) if found != Some(nonce) => {}
                result => return ControlFlow::Break(result.map(|_| at)),
            }
        }
        ControlFlow::Continue(())
    });
    found?.transpose()
}

/// Returns the nonce, if `word` is the length word of a marker at this offset.
fn read_nonce(segment: &Segment, word: u64, offset: u64) -> Result<Option<u64>, Error> {
    let mut buffer = [0; FRAME_BYTES_MAX - WORD_BYTES];
    let length = parse_length_word(word).and_then(|(length, _)| usize::try_from(length).ok());
    let Some(body @ [_, ..]) = length.and_then(|length| buffer.get_mut(..length)) else {
        return Ok(None);
    };
    let read = segment.file.read_at(body, offset + WORD_BYTES as u64);
    read.map_err(Error::read(&segment.path, "read segment"))?;
    let record = walpb::Record::decode(&*body).ok();
    Ok(record.and_then(|record| decode(record.r#type, &record.data?, offset)))
}
