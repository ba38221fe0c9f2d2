//! Durations in Go's notation, and elapsed times in words.

use std::time::Duration;

/// Reasons why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DurationError<'t> {
    /// A number is missing or malformed, or the duration does not fit into 64 bits.
    Invalid,
    /// A number has no unit.
    MissingUnit,
    /// This unit does not exist.
    UnknownUnit(&'t str),
}

impl DurationError<'_> {
    /// Formats the error as Go does. `text` is the text that was parsed. `quote` puts a text in quotation marks, and escapes
    /// characters in it.
    #[must_use]
    pub fn describe(self, text: &str, quote: impl Fn(&str) -> String) -> String {
        let text = quote(text);
        match self {
            Self::Invalid => format!("time: invalid duration {text}"),
            Self::MissingUnit => format!("time: missing unit in duration {text}"),
            Self::UnknownUnit(unit) => {
                format!("time: unknown unit {} in duration {text}", quote(unit))
            }
        }
    }
}

/// Parses a duration like Go's `time.ParseDuration`: `1h2m3.5s`, `-100ms`, `0`. Returns nanoseconds.
///
/// # Errors
/// The text is not a duration.
pub fn parse_duration(text: &str) -> Result<i64, DurationError<'_>> {
    let (is_negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(DurationError::Invalid);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total_nanos = 0_u64;
    while !rest.is_empty() {
        let number_len = rest.find(|c: char| !is_numeric(c)).unwrap_or(rest.len());
        let (number, tail) = rest.split_at(number_len);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
            return Err(DurationError::Invalid);
        }
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit_nanos = match unit {
            "ns" => 1,
            // The micro sign and the Greek letter.
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "" => return Err(DurationError::MissingUnit),
            _ => return Err(DurationError::UnknownUnit(unit)),
        };
        total_nanos = nanos(whole, fraction, unit_nanos)
            .and_then(|nanos| total_nanos.checked_add(nanos))
            .ok_or(DurationError::Invalid)?;
        rest = tail;
    }
    let signed = if is_negative {
        0_i64.checked_sub_unsigned(total_nanos)
    } else {
        i64::try_from(total_nanos).ok()
    };
    signed.ok_or(DurationError::Invalid)
}

/// Multiplies a number with its unit and rounds down. `whole` and `fraction` are the digits before and after the point.
/// Returns `None` if the result is too large.
fn nanos(whole: &str, fraction: &str, unit_nanos: u64) -> Option<u64> {
    let whole = if whole.is_empty() { 0 } else { whole.parse::<u64>().ok()? };
    // The fraction is `digits / scale`. Digits that do not fit are ignored.
    let (mut digits, mut scale) = (0_i64, 1.0);
    for byte in fraction.bytes() {
        let next = digits.checked_mul(10).and_then(|n| n.checked_add(i64::from(byte - b'0')));
        let Some(next) = next else { break };
        (digits, scale) = (next, scale * 10.0);
    }
    // Computed with floating-point numbers, like in Go, so that a third of an hour is 20 minutes despite its finite digits.
    let part = digits as f64 * (unit_nanos as f64 / scale);
    #[expect(clippy::cast_possible_truncation, reason = "rounds down, and is at most one unit")]
    let part = part as u64;
    whole.checked_mul(unit_nanos)?.checked_add(part)
}

/// Formats a duration like Go's `Duration.String`: `1h2m3.5s`, `114.634982ms`, `908.024µs`.
#[must_use]
pub fn format_duration(duration: Duration) -> String {
    /// Divides `nanos` by the unit, a power of ten. The result has no trailing zeros.
    fn decimal(nanos: u128, unit_nanos: u128) -> String {
        let digits = unit_nanos.ilog10() as usize;
        let text = format!("{}.{:0digits$}", nanos / unit_nanos, nanos % unit_nanos);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanos, 1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(nanos, 1_000_000)),
        _ => {
            let (minutes, rest) = (nanos / 60_000_000_000, nanos % 60_000_000_000);
            let seconds = decimal(rest, 1_000_000_000);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// Formats the time since an event in words, like go-humanize: `now`, `2 seconds ago`. The largest unit is the hour.
#[must_use]
pub fn format_ago(elapsed: Duration) -> String {
    let (count, unit) = match elapsed.as_secs() {
        0 => return "now".to_owned(),
        seconds @ 1..60 => (seconds, "second"),
        seconds @ 60..3600 => (seconds / 60, "minute"),
        seconds => (seconds / 3600, "hour"),
    };
    format!("{count} {unit}{} ago", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Most of the cases are those of Go's own test.
    #[test]
    fn parse_duration_matches_go() {
        const MS: i64 = 1_000_000;
        for (text, nanos) in [
            ("0", 0),
            ("-0", 0),
            ("0s", 0),
            ("+5s", 5_000 * MS),
            ("-1.5s", -1_500 * MS),
            ("100ms", 100 * MS),
            ("5.s", 5_000 * MS),
            (".5s", 500 * MS),
            ("1.0040s", 1_004 * MS),
            ("1.5m", 90_000 * MS),
            ("1h2m3.5s", 3_723_500 * MS),
            ("10.5s4m", 250_500 * MS),
            ("1h2m3s4ms5us6ns", 3_723_004_005_006),
            ("1.5us", 1_500),
            ("1.5\u{b5}s", 1_500),
            ("1.5\u{3bc}s", 1_500),
            ("1.9ns", 1),
            ("0.3333333333333333333h", 1_200_000 * MS),
            ("0.100000000000000000000h", 360_000 * MS),
            ("0.830103483285477580700h", 2_988_372_539_827),
            ("9007199254740993ns", 9_007_199_254_740_993),
            ("9223372036854775.807us", i64::MAX),
            ("9223372036s854ms775us807ns", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
            ("-2562047h47m16.854775808s", i64::MIN),
        ] {
            assert_eq!(parse_duration(text), Ok(nanos), "{text}");
        }
    }

    #[test]
    fn parse_duration_rejects_other_texts() {
        use DurationError::{Invalid, MissingUnit, UnknownUnit};
        for (text, error) in [
            ("", Invalid),
            ("-", Invalid),
            ("--1s", Invalid),
            ("abc", Invalid),
            ("s", Invalid),
            (".", Invalid),
            ("-.s", Invalid),
            ("1.2.3s", Invalid),
            ("5", MissingUnit),
            ("-1", MissingUnit),
            ("1h2", MissingUnit),
            ("5x", UnknownUnit("x")),
            ("0x10", UnknownUnit("x")),
            ("1s 2m", UnknownUnit("s ")),
            ("9223372036854775808ns", Invalid),
            ("-9223372036854775809ns", Invalid),
            ("9223372036854775808ns9223372036854775808ns", Invalid),
            ("3000000h", Invalid),
            ("99999999999999999999h", Invalid),
        ] {
            assert_eq!(parse_duration(text), Err(error), "{text}");
        }
    }

    #[test]
    fn duration_errors_have_the_texts_of_go() {
        for (text, want) in [
            ("abc", "time: invalid duration <abc>"),
            ("5", "time: missing unit in duration <5>"),
            ("5x", "time: unknown unit <x> in duration <5x>"),
        ] {
            let error = parse_duration(text).unwrap_err();
            assert_eq!(error.describe(text, |text| format!("<{text}>")), want);
        }
    }

    #[test]
    fn format_duration_matches_go() {
        for (nanos, want) in [
            (0, "0s"),
            (17, "17ns"),
            (999, "999ns"),
            (1_500, "1.5µs"),
            (908_024, "908.024µs"),
            (2_500_000, "2.5ms"),
            (5_957_573, "5.957573ms"),
            (100_000_000, "100ms"),
            (114_634_982, "114.634982ms"),
            (1_001_000_000, "1.001s"),
            (7_000_000_000, "7s"),
            (60_000_000_000, "1m0s"),
            (90_000_000_000, "1m30s"),
            (3_723_500_000_000, "1h2m3.5s"),
            (5_400_000_000_000, "1h30m0s"),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(nanos)), want);
        }
    }

    #[test]
    fn format_ago_has_a_count_and_a_unit() {
        for (seconds, want) in [
            (0, "now"),
            (1, "1 second ago"),
            (59, "59 seconds ago"),
            (119, "1 minute ago"),
            (120, "2 minutes ago"),
            (7_199, "1 hour ago"),
            (90_000, "25 hours ago"),
        ] {
            assert_eq!(format_ago(Duration::from_secs(seconds)), want);
        }
    }
}
