//! The Huffman code of header strings (RFC 7541, section 5.2 and appendix B).
//!
//! The code is canonical: codes are numbered in the order of their length, then of their symbol. So the lengths define it.

use std::sync::LazyLock;

/// Length of each byte's code, in bits.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// The end-of-string symbol has the last code of this length. It must not occur.
const LONGEST: usize = 30;
/// No code is shorter.
const SHORTEST: u32 = 5;

/// The codes of one length.
#[derive(Clone, Copy, Debug, Default)]
struct Codes {
    /// The first code.
    first: u64,
    /// The first code of a greater length, cut to this length.
    end: u64,
    /// Position of the first code's symbol in [`Table::symbols`].
    at: usize,
}

struct Table {
    lengths: [Codes; LONGEST + 1],
    /// All bytes in the order of their codes.
    symbols: Vec<u8>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut table = Table { lengths: [Codes::default(); LONGEST + 1], symbols: Vec::new() };
    let mut next = 0;
    for (length, codes) in table.lengths.iter_mut().enumerate() {
        next *= 2;
        *codes = Codes { first: next, end: next, at: table.symbols.len() };
        let symbols =
            (0..=u8::MAX).filter(|byte| usize::from(LENGTHS[usize::from(*byte)]) == length);
        for symbol in symbols {
            table.symbols.push(symbol);
            codes.end += 1;
        }
        next = codes.end;
    }
    table
});

/// Appends the decoded bytes. Returns false if `coded` has no valid code, the end-of-string symbol, or wrong padding.
pub(super) fn decode(coded: &[u8], text: &mut Vec<u8>) -> bool {
    let table = &*TABLE;
    let mut rest = coded.iter();
    let (mut bits, mut count) = (0_u64, 0_u32);
    loop {
        while count <= u64::BITS - 8 {
            let Some(byte) = rest.next() else { break };
            bits = bits << 8 | u64::from(*byte);
            count += 8;
        }
        let mut length = SHORTEST;
        let symbol = loop {
            if length > count {
                // Padding has fewer than eight bits, and all of them are set.
                return count < 8 && bits & ((1 << count) - 1) == (1 << count) - 1;
            }
            let Some(codes) = table.lengths.get(length as usize) else { return false };
            let code = (bits >> (count - length)) & ((1 << length) - 1);
            if code < codes.end {
                let position = usize::try_from(code - codes.first).unwrap_or(usize::MAX);
                break table.symbols[codes.at + position];
            }
            length += 1;
        };
        text.push(symbol);
        count -= length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 7541, sections C.4.1, C.4.2 and C.6.1.
    #[test]
    fn hpack_huffman_examples_of_the_rfc() {
        for (coded, expected) in [
            (
                &[0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff][..],
                "www.example.com",
            ),
            (&[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf], "no-cache"),
            (&[0x64, 0x02], "302"),
            (&[], ""),
        ] {
            let mut text = Vec::new();
            assert!(decode(coded, &mut text));
            assert_eq!(text, expected.as_bytes());
        }
    }

    #[test]
    fn hpack_huffman_refuses_wrong_padding_and_end_of_string() {
        let mut text = Vec::new();
        // '0' is 00000; the padding has zeros, eight bits, or the end-of-string symbol.
        for coded in [&[0b0000_0000][..], &[0b0000_0111, 0xff], &[0xff, 0xff, 0xff, 0xff]] {
            assert!(!decode(coded, &mut text), "{coded:x?}");
        }
    }
}
