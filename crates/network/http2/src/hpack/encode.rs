//! Encodes the headers of a response.

use bytes::{BufMut as _, BytesMut};

use super::table::STATIC;

/// The first entry of the static table that is a status, and their number.
const FIRST_STATUS: usize = 8;
const STATUSES: usize = 7;

/// Appends headers to a frame.
#[derive(Debug)]
pub struct Encoder<'a>(pub(crate) &'a mut BytesMut);

impl Encoder<'_> {
    /// Appends a header. The name must be in lower case.
    pub fn field(&mut self, name: &str, value: &[u8]) -> &mut Self {
        // The names that responses have. To search the whole table would take longer than to write a name.
        let named = match name {
            ":status" => FIRST_STATUS,
            "allow" => 22,
            "content-length" => 28,
            "content-type" => 31,
            _ => 0,
        };
        if named == FIRST_STATUS {
            let mut entries = (1..).zip(STATIC).skip(FIRST_STATUS - 1).take(STATUSES);
            if let Some((index, _)) = entries.find(|(_, (_, known))| known.as_bytes() == value) {
                self.integer(0b1000_0000, 7, index);
                return self;
            }
        }
        self.integer(0, 4, named);
        if named == 0 {
            self.string(name.as_bytes());
        }
        self.string(value);
        self
    }

    /// Appends headers that were encoded before.
    pub fn encoded(&mut self, block: &[u8]) -> &mut Self {
        self.0.put_slice(block);
        self
    }

    /// Appends a dynamic table size update to 0 (RFC 7541, section 4.2). This encoder never uses the table, so 0 suits any limit.
    pub(crate) fn empty_table(&mut self) {
        self.integer(0b0010_0000, 5, 0);
    }

    fn string(&mut self, text: &[u8]) {
        self.integer(0, 7, text.len());
        self.0.put_slice(text);
    }

    fn integer(&mut self, flags: u8, prefix: u32, value: usize) {
        let all_set = (1 << prefix) - 1;
        if value < all_set {
            self.0.put_u8(flags | value.to_le_bytes()[0]);
            return;
        }
        self.0.put_u8(flags | all_set.to_le_bytes()[0]);
        let mut rest = value - all_set;
        while rest >= 0x80 {
            self.0.put_u8(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        self.0.put_u8(rest.to_le_bytes()[0]);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use super::*;

    #[test]
    fn hpack_decodes_what_was_encoded() {
        let long = "x".repeat(300);
        let headers = [
            (":status", "200"),
            (":status", "500"),
            (":status", "431"),
            ("allow", "POST"),
            ("content-length", "0"),
            ("content-type", "application/grpc"),
            ("grpc-status", "0"),
            ("grpc-message", ""),
            ("long", &long),
        ];
        let mut block = BytesMut::new();
        let mut encoder = Encoder(&mut block);
        for (name, value) in headers {
            encoder.field(name, value.as_bytes());
        }
        let fields = Decoder::new(0).decode(&block, 10_000).unwrap().unwrap();
        let fields: Vec<_> =
            fields.iter().map(|field| (&field.name[..], &field.value[..])).collect();
        assert_eq!(fields, headers.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
    }
}
