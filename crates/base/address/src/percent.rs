//! Percent-encoding of the parts of a URL, and of forms.
//!
//! The functions work on bytes, since an escape may stand for any byte. The caller decides how to treat invalid UTF-8.
//!
//! Upstream: `PathUnescape`, `QueryUnescape`, `URL.EscapedPath` and `QueryEscape` in Go's `net/url`.

use std::borrow::Cow;

use gotext::strconv;
use percent_encoding::{percent_decode, percent_encode_byte};

/// A `%` that is not followed by two hexadecimal digits. The text is Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid URL escape {}", strconv::quote(.0))]
pub struct InvalidEscape(Vec<u8>);

/// Decodes escapes such as `%40`. A malformed escape stays as it is, which suits passwords that were typed into a URL.
#[must_use]
pub fn decode_lenient(text: &[u8]) -> Cow<'_, [u8]> {
    percent_decode(text).into()
}

/// Decodes a path, or other text in which `+` stands for itself.
///
/// # Errors
/// An escape is malformed.
pub fn decode(text: &[u8]) -> Result<Cow<'_, [u8]>, InvalidEscape> {
    check_escapes(text)?;
    Ok(decode_lenient(text))
}

/// Decodes a name or a value of a query or a form, in which `+` stands for a space.
///
/// # Errors
/// An escape is malformed.
pub fn decode_query(text: &[u8]) -> Result<Cow<'_, [u8]>, InvalidEscape> {
    if !text.contains(&b'+') {
        return decode(text);
    }
    check_escapes(text)?;
    let mut bytes = Vec::with_capacity(text.len() + 1);
    for word in text.split(|byte| *byte == b'+') {
        bytes.extend(percent_decode(word));
        bytes.push(b' ');
    }
    bytes.pop();
    Ok(bytes.into())
}

fn check_escapes(text: &[u8]) -> Result<(), InvalidEscape> {
    for (at, _) in text.iter().enumerate().filter(|(_, byte)| **byte == b'%') {
        match &text[at..text.len().min(at + 3)] {
            [_, high, low] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {}
            malformed => return Err(InvalidEscape(malformed.to_vec())),
        }
    }
    Ok(())
}

/// Encodes all bytes except letters, digits, `-_.~` and the ASCII characters in `plain`.
#[must_use]
pub fn encode(bytes: &[u8], plain: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) || plain.contains(&byte) {
            text.push(char::from(byte));
        } else {
            text.push_str(percent_encode_byte(byte));
        }
    }
    text
}

/// Encodes a path. Slashes stay.
#[must_use]
pub fn encode_path(path: &[u8]) -> String {
    encode(path, b"$&+,/:;=@")
}

/// Encodes a name or a value of a query or a form.
#[must_use]
pub fn encode_query(bytes: &[u8]) -> String {
    encode(bytes, b" ").replace(' ', "+")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plus_is_a_space_only_in_a_query() {
        let text = b"+a++%2B%c3%A9%ff%2541+";
        assert_eq!(*decode_lenient(text), *b"+a+++\xc3\xa9\xff%41+");
        assert_eq!(*decode(text).unwrap(), *b"+a+++\xc3\xa9\xff%41+");
        assert_eq!(*decode_query(text).unwrap(), *b" a  +\xc3\xa9\xff%41 ");
    }

    #[test]
    fn malformed_escape_is_refused_with_the_text_of_go_or_kept() {
        for (text, shown) in [
            ("a%", "%"),
            ("%1", "%1"),
            ("%zz1", "%zz"),
            ("%+1", "%+1"),
            ("%%4", "%%4"),
            ("%é", "%é"),
        ] {
            let (text, expected) = (text.as_bytes(), format!("invalid URL escape \"{shown}\""));
            assert_eq!(decode(text).unwrap_err().to_string(), expected);
            assert_eq!(decode_query(text).unwrap_err().to_string(), expected);
            assert_eq!(decode_lenient(text), text);
        }
        assert_eq!(*decode_lenient(b"%%41%4"), *b"%A%4");
    }

    #[test]
    fn paths_and_queries_keep_different_characters() {
        let text = "/a~ü? +,;%".as_bytes();
        assert_eq!(encode_path(text), "/a~%C3%BC%3F%20+,;%25");
        assert_eq!(encode_query(text), "%2Fa~%C3%BC%3F+%2B%2C%3B%25");
    }

    #[test]
    fn decoding_reverses_encoding_for_every_byte() {
        let bytes: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(decode(encode_path(&bytes).as_bytes()).unwrap(), bytes);
        assert_eq!(decode_query(encode_query(&bytes).as_bytes()).unwrap(), bytes);
    }
}
