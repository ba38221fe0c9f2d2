//! Times as in RFC 3339, and the calendar for them.
//!
//! A time is a `Duration` since the start of 1970 in UTC. Earlier times are not supported.

use std::time::Duration;

const SECONDS_OF_DAY: u64 = 86_400;
/// Days from 0000-03-01 to 1970-01-01.
const DAYS_BEFORE_1970: u64 = 719_468;
/// Days in 400 years.
const DAYS_OF_ERA: u64 = 146_097;

/// Formats a time in UTC like Go's JSON, without trailing zeros in the fraction: `2026-11-22T15:32:06.5Z`.
#[must_use]
pub fn format_time(at: Duration) -> String {
    let text = format!("{}.{:09}", date_and_time(at), at.subsec_nanos());
    format!("{}Z", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Formats a time in UTC as in etcd's log, with six digits after the point: `2026-11-22T15:32:06.500000Z`.
#[must_use]
pub fn format_time_micros(at: Duration) -> String {
    format!("{}.{:06}Z", date_and_time(at), at.subsec_micros())
}

/// Formats a time up to its seconds.
fn date_and_time(at: Duration) -> String {
    let (days, seconds) = (at.as_secs() / SECONDS_OF_DAY, at.as_secs() % SECONDS_OF_DAY);
    let (year, month, day) = date(days);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")
}

/// Parses a time with any UTC offset. Digits beyond nanoseconds are ignored.
#[must_use]
pub fn parse_time(text: &str) -> Option<Duration> {
    let (date, time) = text.split_once('T')?;
    let [year, month, day] = numbers(date, '-', [4, 2, 2])?;
    let zone_at = time.find(['Z', '+', '-'])?;
    let (time, zone) = time.split_at_checked(zone_at)?;
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [hour, minute, second] = numbers(time, ':', [2, 2, 2])?;
    let is_valid = (1970..=9999).contains(&year)
        && (1..=12).contains(&month)
        && (1..=31).contains(&day)
        && date_exists(year, month, day)
        && (hour < 24 && minute < 60 && second < 60)
        && !fraction.is_empty()
        && fraction.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then_some(())?;
    let nanos = format!("{:0<9}", fraction.get(..fraction.len().min(9))?).parse().ok()?;
    let seconds = days(year, month, day)? * SECONDS_OF_DAY + hour * 3600 + minute * 60 + second;
    let seconds = match zone.split_at_checked(1)? {
        ("Z", "") => seconds,
        ("+", ahead) => seconds.checked_sub(offset(ahead)?)?,
        ("-", behind) => seconds + offset(behind)?,
        _ => return None,
    };
    Some(Duration::new(seconds, nanos))
}

fn date_exists(year: u64, month: u64, day: u64) -> bool {
    days(year, month, day).map(date) == Some((year, month, day))
}

/// Parses a UTC offset; returns its absolute value in seconds.
fn offset(text: &str) -> Option<u64> {
    let [hours, minutes] = numbers(text, ':', [2, 2])?;
    (hours < 24 && minutes < 60).then_some(hours * 3600 + minutes * 60)
}

/// Parses numbers with the given counts of digits, separated by `between`.
fn numbers<const N: usize>(text: &str, between: char, digits: [usize; N]) -> Option<[u64; N]> {
    let mut parts = text.split(between);
    let mut numbers = [0; N];
    for (number, digits) in numbers.iter_mut().zip(digits) {
        let part = parts.next()?;
        let is_number = part.len() == digits && part.bytes().all(|byte| byte.is_ascii_digit());
        *number = is_number.then(|| part.parse().ok()).flatten()?;
    }
    parts.next().is_none().then_some(numbers)
}

/// Converts days since 1970-01-01 to year, month and day. Internally, years start in March, so that the leap day comes last
/// (Hinnant, "chrono-Compatible Low-Level Date Algorithms").
fn date(days: u64) -> (u64, u64, u64) {
    let day_of_all = days + DAYS_BEFORE_1970;
    let (era, day) = (day_of_all / DAYS_OF_ERA, day_of_all % DAYS_OF_ERA);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day_of_year = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day_of_month = day_of_year - (153 * month + 2) / 5 + 1;
    let (month, next_year) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    (era * 400 + year + next_year, month, day_of_month)
}

/// The inverse of [`date`]; `None` for days before 1970.
fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    let (era, year) = (year / 400, year % 400);
    let day_of_era = 365 * year + year / 4 - year / 100 + day_of_year;
    (era * DAYS_OF_ERA + day_of_era).checked_sub(DAYS_BEFORE_1970)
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
    fn dates_are_consecutive() {
        let mut last = date(0);
        for day in 1..200_000 {
            let (year, month, day_of_month) = date(day);
            assert!((year, month, day_of_month) > last, "{day}");
            assert_eq!(days(year, month, day_of_month), Some(day));
            last = (year, month, day_of_month);
        }
    }

    #[test]
    fn time_with_any_utc_offset_is_parsed() {
        let at = Duration::new(1_795_361_526, 500_000_000);
        for text in [
            "2026-11-22T15:32:06.5Z",
            "2026-11-22T16:32:06.5+01:00",
            "2026-11-22T10:02:06.5-05:30",
            "2026-11-23T00:32:06.5000000009+09:00",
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
