//! Lines of standard input, in the encodings in which editors and shells save text.
//!
//! A byte-order mark is not part of the text. UTF-16 is recognised by its mark, or by the NUL byte beside its first character,
//! and is converted to UTF-8. All other bytes are passed on as they are, since keys and values need not be text. The last line
//! may lack its line end.

use std::io::{self, BufRead, Read as _};

/// Reads lines. What it needs to know between two lines is the encoding.
#[derive(Debug)]
pub(crate) struct Lines<R> {
    input: R,
    /// `None` before the first line, and after lone line feeds, which UTF-8 and UTF-16 may begin with.
    encoding: Option<Encoding>,
    has_begun: bool,
    number: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// UTF-8, or any other bytes.
    Bytes,
    Utf16Le,
    Utf16Be,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, encoding: None, has_begun: false, number: 0 }
    }

    /// Returns the number of the last line that was read, counted from 1.
    pub(crate) fn number(&self) -> usize {
        self.number
    }

    /// Returns the next line without its line feed; `None` at the end of the input.
    pub(crate) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        loop {
            let count = self.input.read_until(b'\n', &mut line)?;
            if self.encoding.is_none() {
                self.encoding = detect(&mut line, self.has_begun);
                self.has_begun = true;
            }
            let encoding = self.encoding.unwrap_or(Encoding::Bytes);
            // The line feed was the first byte of a character. The second one follows.
            if encoding == Encoding::Utf16Le && line.len() % 2 == 1 {
                self.input.by_ref().take(1).read_to_end(&mut line)?;
            }
            if count == 0 && line.is_empty() {
                return Ok(None);
            }
            let text = match encoding {
                Encoding::Bytes => line.strip_suffix(b"\n"),
                Encoding::Utf16Le if line.len() % 2 == 0 => line.strip_suffix(b"\n\0"),
                Encoding::Utf16Be if line.len() % 2 == 0 => line.strip_suffix(b"\0\n"),
                Encoding::Utf16Le | Encoding::Utf16Be => None,
            };
            // In UTF-16, the byte of a line feed may also be half of another character.
            if text.is_some() || count == 0 {
                self.number += 1;
                return decode(text.unwrap_or(&line), encoding).map(Some);
            }
        }
    }
}

/// Returns true if the input has more than white space, which in UTF-16 includes zeros.
pub(crate) fn has_text(input: &[u8]) -> bool {
    input.iter().any(|byte| *byte != 0 && !byte.is_ascii_whitespace())
}

/// Recognises the encoding by the beginning of the input, and removes the byte-order mark.
fn detect(line: &mut Vec<u8>, has_begun: bool) -> Option<Encoding> {
    let (encoding, mark_bytes) = match line.as_slice() {
        [] | [b'\n'] => return None,
        [0xef, 0xbb, 0xbf, ..] => (Encoding::Bytes, 3),
        [0xff, 0xfe, ..] => (Encoding::Utf16Le, 2),
        [0xfe, 0xff, ..] => (Encoding::Utf16Be, 2),
        // The second byte of the line feed before.
        [0, ..] if has_begun => (Encoding::Utf16Le, 1),
        [0, ..] => (Encoding::Utf16Be, 0),
        [_, 0, ..] => (Encoding::Utf16Le, 0),
        _ => (Encoding::Bytes, 0),
    };
    line.drain(..mark_bytes);
    Some(encoding)
}

fn decode(text: &[u8], encoding: Encoding) -> io::Result<Vec<u8>> {
    let decoded = match encoding {
        Encoding::Bytes => return Ok(text.to_vec()),
        Encoding::Utf16Le => String::from_utf16le(text),
        Encoding::Utf16Be => String::from_utf16be(text),
    };
    decoded
        .map(String::into_bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "invalid UTF-16"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8]) -> io::Result<Vec<String>> {
        let mut lines = Lines::new(input);
        let mut read = Vec::new();
        while let Some(line) = lines.next()? {
            read.push(String::from_utf8_lossy(&line).into_owned());
        }
        Ok(read)
    }

    #[test]
    fn txn_and_watch_input_is_read_in_utf_8_and_utf_16() {
        let encoded = |text: &str, mark: &str, of: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("{mark}{text}").encode_utf16().flat_map(of).collect()
        };
        // The code units of the letters in the middle hold the byte of a line feed, in either half.
        for text in
            ["put a b\n\nget \u{0a05}\u{010a}\u{0a0a} \u{1f600}\n", "\n\nput a b", "\n", "x", ""]
        {
            let expected: Vec<&str> = text.lines().collect();
            assert_eq!(read(text.as_bytes()).unwrap(), expected);
            assert_eq!(read(format!("\u{feff}{text}").as_bytes()).unwrap(), expected);
            for mark in ["\u{feff}", ""] {
                assert_eq!(read(&encoded(text, mark, u16::to_be_bytes)).unwrap(), expected);
                assert_eq!(read(&encoded(text, mark, u16::to_le_bytes)).unwrap(), expected);
            }
        }
    }

    #[test]
    fn txn_and_watch_input_that_is_no_utf_16_is_refused() {
        for input in [&b"\xff\xfea\0b"[..], b"\xff\xfe\0\xd8\n\0", b"\xfe\xff\xdc\0"] {
            assert_eq!(read(input).unwrap_err().to_string(), "invalid UTF-16");
        }
        // Without UTF-16, any bytes are a line.
        assert_eq!(Lines::new(&b"\xff\x01\r\n"[..]).next().unwrap().unwrap(), b"\xff\x01\r");
    }
}
