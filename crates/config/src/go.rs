//! Values as Go's `strconv` and `time` read them, which is what the flags of etcd accept.

use std::time::Duration;

/// The words Go takes for a boolean.
pub fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// An integer with Go's base prefixes: `0x`, `0o`, `0b`, a leading `0` for octal, underscores between digits.
pub fn integer(text: &str) -> Option<i128> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let lower = digits.to_ascii_lowercase();
    let (radix, body) = if let Some(hex) = lower.strip_prefix("0x") {
        (16, hex)
    } else if let Some(octal) = lower.strip_prefix("0o") {
        (8, octal)
    } else if let Some(binary) = lower.strip_prefix("0b") {
        (2, binary)
    } else if lower.len() > 1 && lower.starts_with('0') {
        (8, &lower[1..])
    } else {
        (10, lower.as_str())
    };
    let plain: String = body.chars().filter(|c| *c != '_').collect();
    if plain.is_empty() || plain.starts_with(['-', '+']) {
        return None;
    }
    let magnitude = i128::from_str_radix(&plain, radix).ok()?;
    Some(if negative { -magnitude } else { magnitude })
}

/// A decimal number, as Go's `strconv.Atoi` takes it: no base, no underscores.
pub fn decimal(text: &str) -> Option<i64> {
    text.parse().ok()
}

/// A duration that is not negative, such as `1h2m3.5s` or `100ms`; a bare number is a duration only when it is zero.
pub fn duration(text: &str) -> Option<Duration> {
    let nanos = nanoseconds(text).ok()?;
    u64::try_from(nanos).ok().map(Duration::from_nanos)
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
    fn duration_is_not_negative_and_nanoseconds_have_a_sign() {
        assert_eq!(duration("1.5m"), Some(Duration::from_secs(90)));
        for text in ["", "10", "-1s"] {
            assert_eq!(duration(text), None, "{text}");
        }
        assert_eq!(nanoseconds("-1.5s"), Ok(-1_500_000_000));
        let error = "time: unknown unit \"d\" in duration \"1d\"";
        assert_eq!(nanoseconds("1d").unwrap_err(), error);
    }
}
