//! Text from other people in terminals and logs.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Whether a character can change how a terminal or a viewer shows other text: C0 and C1 controls, DEL, the line and paragraph
/// separators, and the bidirectional controls.
#[must_use]
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Replaces each [control character](is_control) with `\uXXXX`. Compact JSON keeps its meaning.
#[must_use]
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if is_control(character) {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_other_text_stays() {
        assert_eq!(
            escape_controls("é\n\x1b\x7f\u{9b}\u{202e}\u{2066}\\"),
            r"é\u000a\u001b\u007f\u009b\u202e\u2066\"
        );
    }
}
