//! Arguments in the commands that messages suggest.
//!
//! `shlex` does not fit. It leaves control characters in its result, and a terminal would act on them.

use std::fmt::Write as _;

use crate::is_control;

/// Returns the text as one word of a POSIX shell. The result has no [control characters](is_control).
#[must_use]
pub fn shell_quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    if !text.contains(is_control) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    // Quotes become octal escapes too, so that a shell without `$'…'` still reads a single word.
    let mut word = "$'".to_owned();
    for character in text.chars() {
        if is_control(character) || matches!(character, '\'' | '\\') {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                // Writing to a string cannot fail.
                let _ = write!(word, "\\{byte:03o}");
            }
        } else {
            word.push(character);
        }
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_becomes_one_word_without_control_characters() {
        assert_eq!(shell_quote("http://a:1"), "http://a:1");
        assert_eq!(shell_quote("it's $(x)"), r"'it'\''s $(x)'");
        assert_eq!(shell_quote("a'\n\u{9b}"), r"$'a\047\012\302\233'");
    }
}
