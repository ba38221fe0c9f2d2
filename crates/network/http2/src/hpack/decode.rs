//! Decodes the headers of a request.

use bytes::Bytes;

use super::huffman;
use super::table::{DynamicTable, Field};

/// Bits of the first byte of a literal that is not added to the table.
const PREFIX_PLAIN: u32 = 4;
/// Highest number of bytes after the first one of an integer. Greater numbers are not sent by any program.
const INTEGER_BYTES_MAX: u32 = 4;

/// Room for the headers of most requests.
const FIELDS: usize = 12;

/// The block does not follow the format. The table of the peer and ours may differ now, so the connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Decodes header blocks, in the order in which they arrive.
#[derive(Debug)]
pub(crate) struct Decoder {
    table: DynamicTable,
    /// Number of changes to the table. Equal blocks have equal headers as long as it stays the same.
    changes: u64,
}

impl Decoder {
    /// `table_max` is the limit on the table's size that the peer was told.
    pub(crate) fn new(table_max: usize) -> Self {
        Self { table: DynamicTable::new(table_max), changes: 0 }
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Panics if the table is larger than the peer was told.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn check(&self) {
        self.table.check();
    }

    /// Decodes a whole block. Returns `None` if the headers are larger than `size_max`; the table is up to date all the same.
    pub(crate) fn decode(
        &mut self,
        block: &[u8],
        size_max: usize,
    ) -> Result<Option<Vec<Field>>, Malformed> {
        let mut block = Block { rest: block, text: Vec::new() };
        let mut fields = Vec::with_capacity(FIELDS);
        let mut size = 0;
        let mut is_begun = false;
        while let Some(&first) = block.rest.first() {
            let field = match first {
                // An entry of the table.
                0b1000_0000.. => {
                    let index = block.integer(7)?;
                    self.table.get(index).ok_or(Malformed)?
                }
                // A new entry.
                0b0100_0000.. => {
                    let field = self.literal(&mut block, 6)?;
                    self.table.insert(field.clone());
                    self.changes += 1;
                    field
                }
                // A new size of the table.
                0b0010_0000.. => {
                    let max = block.integer(5)?;
                    if is_begun || !self.table.resize(max) {
                        return Err(Malformed);
                    }
                    self.changes += 1;
                    continue;
                }
                _ => self.literal(&mut block, PREFIX_PLAIN)?,
            };
            is_begun = true;
            size += field.size();
            if size <= size_max {
                fields.push(field);
            }
        }
        Ok((size <= size_max).then_some(fields))
    }

    /// A header whose name may be that of an entry.
    fn literal(&self, block: &mut Block<'_>, prefix: u32) -> Result<Field, Malformed> {
        let name = match block.integer(prefix)? {
            0 => block.string()?,
            index => self.table.get(index).ok_or(Malformed)?.name,
        };
        Ok(Field { name, value: block.string()? })
    }
}

/// A block that is being decoded.
struct Block<'a> {
    rest: &'a [u8],
    /// Buffer for strings that are Huffman coded.
    text: Vec<u8>,
}

impl Block<'_> {
    fn byte(&mut self) -> Result<u8, Malformed> {
        let (first, rest) = self.rest.split_first().ok_or(Malformed)?;
        self.rest = rest;
        Ok(*first)
    }

    /// An integer that begins in the last `prefix` bits of the first byte.
    fn integer(&mut self, prefix: u32) -> Result<usize, Malformed> {
        let all_set = (1 << prefix) - 1;
        let mut value = usize::from(self.byte()?) & all_set;
        if value < all_set {
            return Ok(value);
        }
        for number in 0..INTEGER_BYTES_MAX {
            let byte = usize::from(self.byte()?);
            value += (byte & 0x7f) << (7 * number);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed)
    }

    /// A string, copied: otherwise it would keep the buffer of the connection.
    fn string(&mut self) -> Result<Bytes, Malformed> {
        let is_coded = self.rest.first().is_some_and(|first| first & 0x80 != 0);
        let length = self.integer(7)?;
        let (text, rest) = self.rest.split_at_checked(length).ok_or(Malformed)?;
        self.rest = rest;
        if !is_coded {
            return Ok(Bytes::copy_from_slice(text));
        }
        self.text.clear();
        let is_valid = huffman::decode(text, &mut self.text);
        if is_valid { Ok(Bytes::copy_from_slice(&self.text)) } else { Err(Malformed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        (0..text.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
            .collect()
    }

    fn texts(fields: Option<Vec<Field>>) -> Vec<String> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        fields.unwrap().iter().map(|f| format!("{}: {}", text(&f.name), text(&f.value))).collect()
    }

    /// RFC 7541, sections C.3 and C.4: three requests, whose blocks refer to each other.
    #[test]
    fn hpack_request_examples_of_the_rfc() {
        let plain = [
            "828684410f7777772e6578616d706c652e636f6d",
            "828684be58086e6f2d6361636865",
            "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
        ];
        let coded = [
            "828684418cf1e3c2e5f23a6ba0ab90f4ff",
            "828684be5886a8eb10649cbf",
            "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
        ];
        for blocks in [plain, coded] {
            let mut decoder = Decoder::new(4096);
            let mut decode = |block: &str| texts(decoder.decode(&hex(block), 1000).unwrap());
            let first =
                [":method: GET", ":scheme: http", ":path: /", ":authority: www.example.com"];
            assert_eq!(decode(blocks[0]), first);
            assert_eq!(decode(blocks[1]), [&first[..], &["cache-control: no-cache"]].concat());
            let third = [
                ":method: GET",
                ":scheme: https",
                ":path: /index.html",
                ":authority: www.example.com",
                "custom-key: custom-value",
            ];
            assert_eq!(decode(blocks[2]), third);
        }
    }

    /// RFC 7541, section C.5: a table of 256 bytes, from which old entries go.
    #[test]
    fn hpack_old_entries_leave_a_full_table() {
        let mut decoder = Decoder::new(256);
        let blocks = [
            "4803333032580770726976617465611d4d6f6e2c203231204f637420323031332032303a31333a323120474d546e1768747470733a2f2f7777772e6578616d706c652e636f6d",
            "4803333037c1c0bf",
        ];
        decoder.decode(&hex(blocks[0]), 1000).unwrap();
        let second = texts(decoder.decode(&hex(blocks[1]), 1000).unwrap());
        assert_eq!(second[0], ":status: 307");
        assert_eq!(second[3], "location: https://www.example.com");
        // The entry ":status: 302" is gone.
        assert_eq!(decoder.decode(&hex("c2"), 1000), Err(Malformed));
    }

    #[test]
    fn hpack_refuses_malformed_blocks() {
        // No entry 0 and 62; a string and an integer that are cut off; an integer without end; a table size above the limit, and
        // one after a header.
        for block in ["80", "be", "400a63", "ff", "ffffffffffff7f", "3fe21f", "8220"] {
            assert_eq!(Decoder::new(4096).decode(&hex(block), 1000), Err(Malformed), "{block}");
        }
    }

    #[test]
    fn hpack_large_headers_are_counted_and_not_kept() {
        let mut decoder = Decoder::new(4096);
        // One entry of the table, used a thousand times.
        let mut block = hex("400a637573746f6d2d6b65790c637573746f6d2d76616c7565");
        block.extend([0xbe; 1000]);
        assert_eq!(decoder.decode(&block, 1000), Ok(None));
        assert_eq!(texts(decoder.decode(&hex("be"), 1000).unwrap()), ["custom-key: custom-value"]);
    }
}
