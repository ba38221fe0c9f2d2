//! Errors of the operating system.

use std::io;

/// Returns the text of an error as Go writes it: that of a system error is `connection refused`, without a capital letter and the
/// number.
#[must_use]
pub fn system_error(error: &io::Error) -> String {
    let text = error.to_string();
    if error.raw_os_error().is_none() {
        return text;
    }
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_error_has_the_text_of_go() {
        let error = io::Error::from_raw_os_error(2);
        assert_eq!(system_error(&error), "no such file or directory");
        assert_eq!(system_error(&io::Error::other("EOF")), "EOF");
    }
}
