//! Parses `--to-time` as `date`, logs and people write times. A time that could mean two moments is refused.

use std::collections::BTreeSet;

use backup_format::Time;
use cmdline::{Failure, Flags};
use jiff::civil::{self, DateTime};
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, Timestamp};

const FORMS: &str = "use a time with its zone, such as 2026-01-31T14:05:00Z or '2026-01-31 15:05 +0100', the output of `date`, \
                     @SECONDS or '10 minutes ago'";

/// The layouts of a time whose zone was [taken out](split_zone).
const LAYOUTS: [&str; 9] = [
    // People, and Go.
    "%F %R",
    "%F %T%.f",
    // systemd.
    "%a %F %T%.f",
    // Git, and `date` in the C locale.
    "%a %b %d %T %Y",
    // `date` in English locales, and `date -R`.
    "%a %b %d %I:%M:%S %p %Y",
    "%a %d %b %Y %I:%M:%S %p",
    "%a %d %b %Y %T",
    "%a %d %b %T %Y",
    "%a, %d %b %Y %T",
];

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
    let text = without_remark(text);
    // A zone in brackets must agree with the offset, which only `ZonedDateTime` checks.
    if text.ends_with(']') {
        let zoned = text.parse::<jiff::ZonedDateTime>().map_err(|error| error.to_string())?;
        return Ok(zoned.timestamp());
    }
    // ISO 8601 also allows an hour alone before an offset, but the writer of `14-05` means the minutes.
    let time_of_day = text.split_once([' ', 'T', 't']).map_or("", |(_, time)| time);
    if time_of_day.get(2..3) != Some("-")
        && let Ok(iso_8601) = text.parse()
    {
        return Ok(iso_8601);
    }
    if text.parse::<f64>().is_ok_and(f64::is_finite) {
        return Err(format!("a number could be a revision; for seconds since 1970, write @{text}"));
    }
    if text.starts_with('@') {
        return Timestamp::strptime("@%s%.f", text).map_err(|_| FORMS.to_owned());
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
        let then = now.to_zoned_datetime(TimeZone::UTC).checked_add(span);
        return then.map(|then| then.timestamp()).map_err(|error| error.to_string());
    }
    // ISO 8601 has a `T` in place of the space.
    let spaced =
        if text.get(10..11) == Some("T") { text.replacen('T', " ", 1) } else { text.to_owned() };
    let (civil_text, zone) = split_zone(&spaced);
    let fields = LAYOUTS.iter().find_map(|layout| strtime::parse(layout, &civil_text).ok());
    let fields = fields
        .ok_or_else(|| format!("it is not a valid date with a year and a time of day; {FORMS}"))?;
    let at = fields.to_datetime().map_err(|error| format!("the date does not exist: {error}"))?;
    let zone = zone.ok_or(
        "it is ambiguous without a time zone; add UTC, an offset such as +0100, or the word local",
    )?;
    let moments = find_zone(zone, at, local)?.to_ambiguous_timestamp(at);
    moments.unambiguous().map_err(|_| format!("{at} occurs twice or never in that zone, because its clocks change; use an offset such as +0100"))
}

/// Removes the remarks that tools print after a complete time: the age in `systemctl status` (`; 5min ago`), and Go's monotonic
/// clock (` m=+0.5`).
fn without_remark(text: &str) -> &str {
    if let Some((time, age)) = text.split_once("; ")
        && time.contains(':')
        && age.ends_with(" ago")
    {
        return time;
    }
    match text.split_once(" m=") {
        Some((time, seconds)) if seconds.parse::<f64>().is_ok() => time,
        Some(_) | None => text,
    }
}

/// Takes the zone out of a time. The zone is the first word after the time of day that is neither a year, nor `AM` or `PM`.
///
/// `Sat Jan 31 03:05:00 PM CET 2026` gives `Sat Jan 31 03:05:00 PM 2026` and `CET`.
fn split_zone(text: &str) -> (String, Option<&str>) {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let is_zone = |word: &str| {
        !word.starts_with(|c: char| c.is_ascii_digit()) && !["AM", "PM", "am", "pm"].contains(&word)
    };
    let time = words.iter().position(|word| word.contains(':')).unwrap_or(words.len());
    let Some(place) = (time..words.len()).find(|place| is_zone(words[*place])) else {
        return (text.to_owned(), None);
    };
    let zone = words.remove(place);
    // Go prints the zone's name after the offset.
    if zone.starts_with(['+', '-'])
        && words.get(place).is_some_and(|word| word.len() > 2 && is_zone(word))
    {
        words.remove(place);
    }
    (words.join(" "), Some(zone))
}

fn find_zone(name: &str, at: DateTime, local: &TimeZone) -> Result<TimeZone, String> {
    match name.to_ascii_uppercase().as_str() {
        "Z" | "UTC" | "GMT" => Ok(TimeZone::UTC),
        "LOCAL" => Ok(local.clone()),
        _ if name.starts_with(['+', '-']) => {
            let offset = ["%z", "%:::z"]
                .iter()
                .find_map(|format| strtime::parse(format, name).ok()?.offset());
            offset
                .map(TimeZone::fixed)
                .ok_or_else(|| format!("the offset {name} is invalid; write it as +0100"))
        }
        _ if name.contains('/') => TimeZone::get(name)
            .map_err(|_| format!("this machine does not know the time zone {name}")),
        _ => {
            let zones =
                jiff::tz::db().available().filter_map(|name| TimeZone::get(name.as_str()).ok());
            let offset = offset_in(name, at, local).or_else(|| common_offset(name, at, zones));
            offset.map(TimeZone::fixed).ok_or_else(|| {
                format!("the zone {name} is ambiguous or unknown on that date; use an offset such as +0100")
            })
        }
    }
}

/// Returns the offset of an abbreviation if all zones that use it in that year agree at that time.
///
/// CET in January is +0100. IST has no such offset, because India and Israel differ. Nor has CET in July: it is Algeria's time then,
/// but the writer may mean Berlin's summer time.
fn common_offset(
    abbreviation: &str,
    at: DateTime,
    zones: impl Iterator<Item = TimeZone>,
) -> Option<Offset> {
    let seasons = [1, 7].map(|month| civil::date(at.year(), month, 15).at(12, 0, 0, 0));
    let mut offsets = BTreeSet::new();
    for zone in zones {
        if let Some(offset) = offset_in(abbreviation, at, &zone) {
            offsets.insert(offset);
        } else if seasons.iter().any(|season| offset_in(abbreviation, *season, &zone).is_some()) {
            return None;
        }
    }
    if offsets.len() == 1 { offsets.pop_first() } else { None }
}

/// Returns the zone's offset at that time, if it has this abbreviation then.
fn offset_in(abbreviation: &str, at: DateTime, zone: &TimeZone) -> Option<Offset> {
    let moments = zone.to_ambiguous_timestamp(at);
    let mut offsets = [moments.earlier(), moments.later()]
        .into_iter()
        .flatten()
        .map(|moment| zone.to_offset_info(moment));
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
            "2026-01-31 15:05 local",
            "2026-01-31T15:05:00 local",
            "2026-01-31 15:05 +0100",
            "Sat Jan 31 14:05:00 UTC 2026",
            "Sat Jan 31 03:05:00 PM CET 2026",
            "Sat 31 Jan 2026 02:05:00 PM UTC",
            "Sat, 31 Jan 2026 19:35:00 +0530",
            "Sat 2026-01-31 14:05:00 UTC",
            "Sat 2026-01-31 15:05:00.000000 CET",
            "Sat 2026-01-31 17:05:00 +03; 1h 2min ago",
            "2026-01-31 14:05:00 +0000 UTC m=+0.000012345",
            "2026-01-31 17:05:00 +0300 +03",
            "Sat Jan 31 15:05:00 2026 +0100",
            "Sat 31 Jan 14:05:00 GMT 2026",
            "Sat 31 Jan 2026 15:05:00 CET",
            "20260131T140500Z",
            "@1769868300",
            "10 minutes ago",
            "9m60s ago",
        ] {
            assert_eq!(read(text).as_deref(), Ok("2026-01-31T14:05:00Z"), "{text}");
        }
        assert_eq!(read("2026-10-25 02:30 CEST").unwrap(), "2026-10-25T00:30:00Z");
        assert_eq!(read("Thu Jan  1 00:05:00 UTC 2026").unwrap(), "2026-01-01T00:05:00Z");
        assert_eq!(read("@1769868300.25").unwrap(), "2026-01-31T14:05:00.25Z");
    }

    #[test]
    fn abbreviation_of_another_machine_counts_if_it_has_one_meaning() {
        let offset = |name, month| {
            let rules = ["CET-1CEST,M3.5.0,M10.5.0/3", "CET-1", "IST-5:30", "IST-2"];
            let zones = rules.into_iter().map(|rule| TimeZone::posix(rule).unwrap());
            common_offset(name, civil::date(2026, month, 1).at(0, 0, 0, 0), zones)
        };
        assert_eq!(offset("CET", 2), Some(Offset::constant(1)));
        assert_eq!(offset("CEST", 8), Some(Offset::constant(2)));
        for (name, month) in [("CET", 8), ("CEST", 2), ("IST", 2), ("XYZ", 2)] {
            assert_eq!(offset(name, month), None, "{name} in month {month}");
        }
    }

    #[test]
    fn impossible_or_ambiguous_time_is_refused_by_name() {
        for (text, reason) in [
            ("2025-02-31T12:00:00Z", "not a valid date"),
            ("2025-02-31 12:00 UTC", "does not exist"),
            ("Mon Jan 31 14:05:00 UTC 2026", "Saturday"),
            ("2026-01-31 25:00Z", "not a valid date"),
            ("2026-01-31 14:05", "without a time zone"),
            ("2026-01-31T14:05:00", "without a time zone"),
            ("2026-01-31 14:05 IST", "IST is ambiguous"),
            ("2026-01-31 14:05 UTC +0100", "such as"),
            ("2026-10-25 02:30 local", "twice or never"),
            ("2026-03-29 02:30 local", "twice or never"),
            ("01/02/26 14:05Z", "such as"),
            ("Jan 31 14:05:00 UTC", "with a year"),
            ("1769868300.25", "write @1769868300.25"),
            ("2026-01-31 14:05 UTC; or later", "such as"),
            ("2026-01-31T15:05+01:00[UTC]", "offset"),
            ("1 month ago", "use days"),
            ("10 minutes", "such as"),
            ("2026-01-31T14-05", "such as"),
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
