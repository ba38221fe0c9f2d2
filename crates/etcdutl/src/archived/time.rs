//! Parses `--to-time` as `date`, logs and people write times. A time that could mean two moments is refused.

use backup_format::Time;
use cmdline::{Failure, Flags};
use jiff::civil::{self, DateTime};
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, Timestamp};

const FORMS: &str = "use a time with its zone, such as 2026-01-31T14:05:00Z or '2026-01-31 15:05 +0100', the output of `date`, \
                     @SECONDS or '10 minutes ago'";

/// The dates that remain when the time of day and the zone are taken out.
const DATE_FORMATS: [&str; 6] =
    ["%Y-%m-%d", "%Y/%m/%d", "%a %b %d %Y", "%a %d %b %Y", "%b %d %Y", "%d %b %Y"];

pub(super) fn to_time(flags: &Flags) -> Result<Time, Failure> {
    let given = flags.text("to-time");
    let parsed = parse(given.trim(), Timestamp::now(), &TimeZone::system()).and_then(|time| {
        u64::try_from(time.as_millisecond()).map_err(|_| "it is before 1970".to_owned())
    });
    parsed.map(Time).map_err(|reason| {
        Failure::arguments(format!("invalid value {given:?} for --to-time: {reason}"))
    })
}

fn parse(text: &str, now: Timestamp, local: &TimeZone) -> Result<Timestamp, String> {
    if let Some(seconds) = text.strip_prefix('@') {
        let is_number = seconds.chars().all(|c| c.is_ascii_digit() || c == '.');
        let since_epoch = format!("PT{seconds}S").parse().ok().filter(|_| is_number);
        return since_epoch
            .and_then(|since| Timestamp::from_duration(since).ok())
            .ok_or_else(|| FORMS.to_owned());
    }
    if text == "now" {
        return Err(
            "no backup covers the present; leave out the flag to get the latest state".to_owned()
        );
    }
    if text.ends_with(" ago") {
        let span: Span = text.parse().map_err(|_| FORMS)?;
        if span.get_months() != 0 || span.get_years() != 0 {
            return Err(
                "months and years are ambiguous, because their lengths differ; use days".to_owned()
            );
        }
        let then = now.to_zoned(TimeZone::UTC).checked_add(span);
        return then.map(|then| then.timestamp()).map_err(|error| error.to_string());
    }
    let (date, time, zone) = split(text).ok_or(FORMS)?;
    let at = parse_date(&date)?.to_datetime(parse_time_of_day(&time)?);
    let zone = zone.ok_or(
        "it is ambiguous without a time zone; add UTC, an offset such as +0100, or the word local",
    )?;
    let moments = find_zone(zone, at, local)?.to_ambiguous_timestamp(at);
    moments.unambiguous().map_err(|_| format!("{at} occurs twice or never in that zone, because its clocks change; use an offset such as +0100"))
}

/// Returns the date, the time of day and the zone.
fn split(text: &str) -> Option<(String, String, Option<&str>)> {
    let is_of_time = |c: char| c.is_ascii_digit() || ":.,".contains(c);
    let before = text.split_once(':')?.0.trim_end_matches(|c: char| c.is_ascii_digit());
    let rest = &text[before.len()..];
    let (time, rest) = rest.split_at(rest.find(|c| !is_of_time(c)).unwrap_or(rest.len()));
    let mut words = rest.split_whitespace().peekable();
    let half = words.next_if(|word| ["AM", "PM"].contains(&word.to_ascii_uppercase().as_str()));
    let zone = words.next_if(|word| !word.starts_with(|c: char| c.is_ascii_digit()));
    // Go prints the zone's name after the offset.
    words.next_if(|word| {
        zone.is_some_and(|zone| zone.starts_with(['+', '-']))
            && word.len() > 2
            && !word.starts_with(|c: char| c.is_ascii_digit())
    });
    let date: Vec<_> = before
        .trim_end_matches(['T', 't'])
        .split([' ', ','])
        .filter(|word| !word.is_empty())
        .chain(words)
        .collect();
    Some((date.join(" "), format!("{}{}", time.replace(',', "."), half.unwrap_or_default()), zone))
}

fn parse_date(text: &str) -> Result<civil::Date, String> {
    let parsed = DATE_FORMATS
        .iter()
        .filter_map(|format| strtime::parse(format, text).ok())
        .find(|parsed| parsed.year() >= Some(1000));
    let parsed = parsed.ok_or_else(|| {
        format!(
            "the date {text:?} is incomplete, ambiguous or impossible; write it as YEAR-MONTH-DAY"
        )
    })?;
    parsed.to_date().map_err(|_| format!("the date {text} does not exist"))
}

fn parse_time_of_day(text: &str) -> Result<civil::Time, String> {
    let parsed = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f%p", "%I:%M%p"]
        .iter()
        .find_map(|format| civil::Time::strptime(format, text).ok());
    parsed.ok_or_else(|| format!("the time of day {text} does not exist"))
}

fn find_zone(name: &str, at: DateTime, local: &TimeZone) -> Result<TimeZone, String> {
    match name.to_ascii_uppercase().as_str() {
        "Z" | "UTC" | "GMT" => Ok(TimeZone::UTC),
        "LOCAL" => Ok(local.clone()),
        _ if name.starts_with(['+', '-']) => {
            let offset = ["%z", "%:::z"].iter().find_map(|format| strtime::parse(format, name).ok()?.offset());
            offset.map(TimeZone::fixed).ok_or_else(|| format!("the offset {name} is invalid; write it as +0100"))
        }
        _ if name.contains('/') => TimeZone::get(name).map_err(|_| format!("this machine does not know the time zone {name}")),
        _ => local_offset(name, at, local).map(TimeZone::fixed).ok_or_else(|| {
            format!("the zone {name} is ambiguous, because it is not this machine's at that time; use an offset such as +0100")
        }),
    }
}

/// Abbreviations such as IST mean several zones, so only that of the local zone counts.
fn local_offset(abbreviation: &str, at: DateTime, local: &TimeZone) -> Option<Offset> {
    let moments = local.to_ambiguous_timestamp(at);
    let mut offsets = [moments.earlier(), moments.later()]
        .into_iter()
        .flatten()
        .map(|moment| local.to_offset_info(moment));
    offsets
        .find(|info| info.abbreviation().eq_ignore_ascii_case(abbreviation))
        .map(|info| info.offset())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        parse(text, "2026-01-31T14:15:00Z".parse().unwrap(), &berlin).map(|time| time.to_string())
    }

    #[test]
    fn times_are_read_as_tools_and_people_write_them() {
        for text in [
            "2026-01-31T14:05:00Z",
            "2026-01-31t14:05z",
            "2026-01-31 14:05 UTC",
            "2026-01-31T15:05:00.000+0100",
            "2026-01-31T15:05:00,000000000+01:00",
            "2026-01-31 09:05:00-05",
            "2026-01-31 15:05:00 +0100 CET",
            "2026/01/31 15:05:00 local",
            "Sat Jan 31 14:05:00 UTC 2026",
            "Sat Jan 31 03:05:00 PM CET 2026",
            "Sat 31 Jan 2026 02:05:00 PM UTC",
            "Sat, 31 Jan 2026 19:35:00 +0530",
            "@1769868300",
            "10 minutes ago",
            "9m60s ago",
        ] {
            assert_eq!(read(text).as_deref(), Ok("2026-01-31T14:05:00Z"), "{text}");
        }
        assert_eq!(read("2026-10-25 02:30 CEST").unwrap(), "2026-10-25T00:30:00Z");
        assert_eq!(read("@1769868300.25").unwrap(), "2026-01-31T14:05:00.25Z");
    }

    #[test]
    fn impossible_or_ambiguous_time_is_refused_by_name() {
        for (text, reason) in [
            ("2025-02-31T12:00:00Z", "2025-02-31 does not exist"),
            ("Mon Jan 31 14:05:00 UTC 2026", "does not exist"),
            ("2026-01-31 25:00Z", "25:00 does not exist"),
            ("2026-01-31 14:05", "without a time zone"),
            ("2026-01-31 14:05 IST", "IST is ambiguous"),
            ("2026-01-31 14:05 UTC +0100", "ambiguous"),
            ("2026-10-25 02:30 local", "twice or never"),
            ("2026-03-29 02:30 local", "twice or never"),
            ("01/02/26 14:05Z", "YEAR-MONTH-DAY"),
            ("Jan 31 14:05:00 UTC", "incomplete"),
            ("1 month ago", "use days"),
            ("10 minutes", "such as"),
            ("é:é", "date"),
        ] {
            assert!(
                read(text).is_err_and(|error| error.contains(reason)),
                "{text}: {:?}",
                read(text)
            );
        }
    }
}
