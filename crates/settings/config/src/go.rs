//! Values as Go's `strconv` and `time` read them, which is what the flags of etcd accept.

/// The words Go takes for a boolean.
pub fn boolean(text: &str) -> Option<bool> {
    gotext::strconv::parse_bool(text).ok()
}

/// An integer with Go's base prefixes: `0x`, `0o`, `0b`, a leading `0` for octal, underscores between digits.
pub fn integer(text: &str) -> Option<i128> {
    gotext::strconv::parse_saturating(text, 0).filter(|number| number.abs() < i128::MAX)
}

/// A decimal number, as Go's `strconv.Atoi` takes it: no base, no underscores.
pub fn decimal(text: &str) -> Option<i64> {
    text.parse().ok()
}

/// A duration with its sign, in nanoseconds.
///
/// # Errors
/// Go's texts.
pub fn nanoseconds(text: &str) -> Result<i64, String> {
    let quote = |text: &str| format!("{text:?}");
    gotext::parse_duration(text).map_err(|error| error.describe(text, quote))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_accepts_the_base_prefixes_of_go() {
        for (text, want) in [
            ("10", 10),
            ("0x10", 16),
            ("0o17", 15),
            ("017", 15),
            ("0b101", 5),
            ("1_000", 1000),
            ("-1", -1),
        ] {
            assert_eq!(integer(text), Some(want), "{text}");
        }
        for text in ["", "abc", "1.5", "0x", "--1"] {
            assert_eq!(integer(text), None, "{text}");
        }
    }

    #[test]
    fn nanoseconds_have_a_sign() {
        assert_eq!(nanoseconds("-1.5s"), Ok(-1_500_000_000));
        let error = "time: unknown unit \"d\" in duration \"1d\"";
        assert_eq!(nanoseconds("1d").unwrap_err(), error);
    }
}
