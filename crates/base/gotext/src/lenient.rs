//! Sizes and durations as people write them. Flags in Go's notation refuse these forms, and suggest the result.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Parses a size with a unit, such as `8G`, `1.5GB` or `8 GiB`. All units are powers of 1024.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let exponent = match unit.trim().to_ascii_lowercase().as_str() {
        "b" => 0,
        "k" | "kb" | "kib" | "ki" => 1,
        "m" | "mb" | "mib" | "mi" => 2,
        "g" | "gb" | "gib" | "gi" => 3,
        "t" | "tb" | "tib" | "ti" => 4,
        _ => return None,
    };
    multiply(number, 1024_u64.pow(exponent))
}

/// Parses a duration with units, such as `1d`, `1w2d`, `5 min` or `1H 30s`.
#[must_use]
pub fn parse_lenient_duration(text: &str) -> Option<Duration> {
    // `M` means months to some people, and minutes to others.
    if text.contains('M') {
        return None;
    }
    let span: Span = text.trim().to_lowercase().parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Returns a duration that a person has written in Go's notation: `24h` for `1d`. A bare number gets `usual_unit`.
#[must_use]
pub fn suggest_duration(text: &str, usual_unit: &str) -> Option<String> {
    let text = text.trim();
    if multiply(text, 1).is_some() {
        return Some(format!("{text}{usual_unit}"));
    }
    let long = crate::format_duration(parse_lenient_duration(text)?);
    let minutes = long.strip_suffix("m0s").map_or(long.clone(), |rest| format!("{rest}m"));
    Some(minutes.strip_suffix("h0m").map_or(minutes.clone(), |rest| format!("{rest}h")))
}

/// Multiplies a decimal number such as `1.5`, and rounds down.
fn multiply(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = u128::from(format!("{whole}{fraction}").parse::<u64>().ok()?);
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (digits * u128::from(unit) / scale).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_binary_units_and_may_have_a_fraction() {
        let sizes = ["8GB", "1.5 gib", "8", "GB", "1.2.3G", "99999999999T"].map(parse_size);
        assert_eq!(sizes, [Some(8 << 30), Some(3 << 29), None, None, None, None]);
    }

    #[test]
    fn suggested_duration_is_in_the_notation_of_go() {
        for (text, expected) in [
            ("1d", Some("24h")),
            ("1w 1D 1.5h", Some("193h30m")),
            ("-1d", None),
            ("1 month", None),
            ("90 min", Some("1h30m")),
            ("10 minutes", Some("10m")),
            ("70sec", Some("1m10s")),
            ("3", Some("3ms")),
            ("1M", None),
            ("d", None),
            ("", None),
            ("999999999w", None),
        ] {
            assert_eq!(suggest_duration(text, "ms").as_deref(), expected, "{text}");
        }
    }
}
