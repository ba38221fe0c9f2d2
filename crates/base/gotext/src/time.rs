//! Times as in RFC 3339.
//!
//! A time is a `Duration` since the start of 1970 in UTC. An earlier time does not parse, and a time after the year 9999 is printed as
//! the end of that year. jiff's `Timestamp` is not used: it ends before 9999-12-31, on which a certificate without an expiry ends.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::{self, DateTime};
use jiff::fmt::temporal::Pieces;

const EPOCH: DateTime = civil::date(1970, 1, 1).at(0, 0, 0, 0);

/// Formats a time in UTC like Go's JSON, without trailing zeros in the fraction: `2026-11-22T15:32:06.5Z`.
#[must_use]
pub fn format_time(at: Duration) -> String {
    format!("{}Z", EPOCH.saturating_add(at))
}

/// Formats a time in UTC as in etcd's log, with six digits after the point: `2026-11-22T15:32:06.500000Z`.
#[must_use]
pub fn format_time_micros(at: Duration) -> String {
    format!("{:.6}Z", EPOCH.saturating_add(at))
}

/// Parses a time with any UTC offset.
#[must_use]
pub fn parse_time(text: &str) -> Option<Duration> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset = SignedDuration::from(pieces.to_numeric_offset()?);
    (local.duration_since(EPOCH) - offset).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_formatted_and_parsed_as_in_go() {
        for (seconds, nanos, text) in [
            (0, 0, "1970-01-01T00:00:00Z"),
            (951_782_400, 0, "2000-02-29T00:00:00Z"),
            (1_795_361_526, 315_252_410, "2026-11-22T15:32:06.31525241Z"),
            (4_107_542_399, 1, "2100-02-28T23:59:59.000000001Z"),
            (4_107_542_400, 0, "2100-03-01T00:00:00Z"),
            (253_402_300_799, 0, "9999-12-31T23:59:59Z"),
        ] {
            let at = Duration::new(seconds, nanos);
            assert_eq!(format_time(at), text);
            assert_eq!(parse_time(text), Some(at), "{text}");
        }
    }

    #[test]
    fn time_in_logs_has_microseconds() {
        for (seconds, nanos, want) in [
            (0, 7_000, "1970-01-01T00:00:00.000007Z"),
            (951_782_400, 0, "2000-02-29T00:00:00.000000Z"),
            (1_795_360_781, 527_495_999, "2026-11-22T15:19:41.527495Z"),
        ] {
            assert_eq!(format_time_micros(Duration::new(seconds, nanos)), want);
        }
    }

    #[test]
    fn time_after_the_year_9999_is_printed_as_its_end() {
        assert_eq!(format_time(Duration::MAX), "9999-12-31T23:59:59.999999999Z");
    }

    #[test]
    fn time_with_any_utc_offset_is_parsed() {
        let at = Duration::new(1_795_361_526, 500_000_000);
        for text in [
            "2026-11-22T15:32:06.5Z",
            "2026-11-22T16:32:06.5+01:00",
            "2026-11-22T10:02:06.5-05:30",
            "2026-11-23T00:32:06.500000000+09:00",
        ] {
            assert_eq!(parse_time(text), Some(at), "{text}");
        }
        for bad in [
            "",
            "T",
            "2026-11-22",
            "2026-11-22T15:32:06",
            "2026-11-22T15:32:06.Z",
            "2026-11-22T15:32:06Zx",
            "2026-11-22T15:32:06+1",
            "2026-02-31T15:32:06Z",
            "2026-13-22T15:32:06Z",
            "2026-11-22T24:32:06Z",
            "1969-12-31T23:59:59Z",
            "1970-01-01T00:00:00+00:01",
            "-026-11-22T15:32:06Z",
            "2026-11-22T15:32:0\u{e9}Z",
            "2026-11-22T15:32:06.+Z",
        ] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }
}
