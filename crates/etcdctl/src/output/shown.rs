//! Keys and values as a person sees them. Any client may have written them, so no control character must reach the terminal.

use std::borrow::Cow;
use std::fmt::Write as _;

use gotext::strconv;

/// Returns a key as it is, or in quotes if it has anything but visible characters. `a b` and `a\nb` get quotes, and `/zürich` does not.
pub(crate) fn key(bytes: &[u8]) -> Cow<'_, str> {
    let is_plain = |character: char| {
        character != '"' && (character.is_ascii_graphic() || character.is_alphanumeric())
    };
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.into(),
        Ok(_) | Err(_) => strconv::quote(bytes).into(),
    }
}

/// Escapes control characters and invalid bytes, except for tabs and line ends.
pub(crate) fn without_controls(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        while let Some(character) = characters.next() {
            let is_layout = matches!(character, '\n' | '\t')
                || (character == '\r' && characters.peek() == Some(&'\n'));
            if is_layout || !gotext::is_control(character) {
                shown.push(character);
            } else {
                // Writing to a string cannot fail.
                let _ = write!(shown, "\\u{:04x}", u32::from(character));
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown
}

/// Returns `1 key` or `2 keys`.
pub(crate) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_control_character_is_shown() {
        assert_eq!(key("/zürich/1".as_bytes()), "/zürich/1");
        assert_eq!(key(b"a b\x1b[2J\xff"), r#""a b\x1b[2J\xff""#);
        assert_eq!(key("a\u{202e}".as_bytes()), r#""a\u202e""#);
        assert_eq!(without_controls(b"a\tb\r\nc\rd\x1b\xff\n"), "a\tb\r\nc\\u000dd\\u001b\\xff\n");
    }
}
