//! The text of `top`.

use diagnosis::{Activity, PrefixSpace, Space, Traffic, Usage};
use gotext::format_bytes;

use crate::commands::operations::{columns, printable};

/// The width of all columns but that of the names.
const NUMBERS_WIDTH: usize = 50;
const NAME_WIDTH_MIN: usize = 20;

/// The tables that share a screen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum View {
    /// Space and requests by prefix, the clients, and the slowest requests.
    Prefixes,
    /// The largest and the most written keys.
    Keys,
}

impl View {
    /// Returns the rows of each table that fit into a terminal of this height.
    pub(super) fn rows(self, height: usize) -> usize {
        let (other_lines, tables) = match self {
            Self::Prefixes => (16, 4),
            Self::Keys => (7, 2),
        };
        (height.saturating_sub(other_lines) / tables).max(2)
    }
}

/// Renders the tables of these views. Names are shortened so that lines have about this width.
pub(super) fn usage(usage: &Usage, width: usize, views: &[View]) -> String {
    let name_width = width.saturating_sub(NUMBERS_WIDTH).max(NAME_WIDTH_MIN);
    let name = |name: Option<&str>| match name {
        None => "(other)".to_owned(),
        Some("") => "(no prefix)".to_owned(),
        Some(name) if name.chars().count() > name_width => {
            name.chars().take(name_width - 1).chain(['…']).collect()
        }
        Some(name) => name.to_owned(),
    };
    let space = match (&usage.space, &usage.scan_error) {
        (Some(found), _) => space(found, &name) + "\n",
        (None, Some(error)) => format!("Space: the scan failed: {error}\n\n"),
        (None, None) if usage.is_scanning => "Space: scanning the database…\n\n".to_owned(),
        (None, None) => String::new(),
    };
    let render = |view: &View| match view {
        View::Prefixes => {
            space.clone() + &traffic(&gotext::escape_controls(&usage.member), &usage.traffic, &name)
        }
        View::Keys => keys(usage, &name),
    };
    printable(&views.iter().map(render).collect::<Vec<_>>().join("\n"))
}

fn keys(usage: &Usage, name: &dyn Fn(Option<&str>) -> String) -> String {
    let largest = usage.space.as_ref().map_or(String::new(), |space| {
        let rows =
            space.largest_keys.iter().map(|row| [name(Some(&row.key)), format_bytes(row.bytes)]);
        format!("Largest keys\n{}\n", table(["KEY", "SIZE"], rows, 1..2))
    });
    let seconds = usage.traffic.seconds;
    let rows = usage.traffic.written_keys.iter().map(|row| {
        [
            name(Some(&row.key)),
            rate(row.activity.writes, seconds),
            byte_rate(row.activity.bytes, seconds),
        ]
    });
    format!("{largest}Most written keys\n{}", table(["KEY", "WRITES/S", "BYTES/S"], rows, 1..3))
}

fn rate(count: u64, seconds: f64) -> String {
    format!("{:.1}", count as f64 / seconds.max(0.001))
}

#[expect(clippy::cast_possible_truncation, reason = "the fraction of a byte is not shown")]
fn byte_rate(bytes: u64, seconds: f64) -> String {
    format_bytes((bytes as f64 / seconds.max(0.001)) as u64)
}

/// Renders a table whose columns from `numbers.start` to `numbers.end` hold numbers.
fn table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    numbers: std::ops::Range<usize>,
) -> String {
    let rows: Vec<Vec<String>> =
        std::iter::once(head.map(str::to_owned)).chain(rows).map(Vec::from).collect();
    columns(&rows, |column| numbers.contains(&column))
}

fn space(space: &Space, name: &dyn Fn(Option<&str>) -> String) -> String {
    let named = space.prefixes.iter().map(|row| (Some(row.prefix.as_str()), row));
    let rows = named
        .chain((space.other != PrefixSpace::default()).then_some((None, &space.other)))
        .map(|(prefix, row)| {
            [
                name(prefix),
                row.keys.to_string(),
                format_bytes(row.live_bytes),
                row.history_revisions.to_string(),
                format_bytes(row.history_bytes),
            ]
        });
    let table = table(["PREFIX", "KEYS", "LIVE", "OLD REVISIONS", "HISTORY"], rows, 1..5);
    format!("Space at revision {}, {:.0} s ago\n{table}", space.revision, space.age_seconds)
}

fn traffic(members: &str, traffic: &Traffic, name: &dyn Fn(Option<&str>) -> String) -> String {
    let seconds = traffic.seconds;
    let rate = |count| rate(count, seconds);
    let row = |label: &Option<String>, row: &Activity| {
        [
            name(label.as_deref()),
            rate(row.reads),
            rate(row.writes),
            rate(row.errors),
            byte_rate(row.bytes, seconds),
            row.watchers.to_string(),
        ]
    };
    let head = |first| [first, "READS/S", "WRITES/S", "ERRORS/S", "BYTES/S", "WATCHERS"];
    let prefixes = table(
        head("PREFIX"),
        traffic.prefixes.iter().map(|found| row(&found.prefix, &found.activity)),
        1..6,
    );
    let clients = table(
        head("CLIENT"),
        traffic.clients.iter().map(|found| row(&found.client, &found.activity)),
        1..6,
    );
    let slowest = traffic.slowest.iter().map(|slow| {
        let (took, age) =
            (format!("{:.1} ms", slow.seconds * 1e3), format!("{:.0} s", slow.age_seconds));
        let key = if slow.key.is_empty() { String::new() } else { name(Some(&slow.key)) };
        [took, age, format_bytes(slow.bytes), slow.method.clone(), name(Some(&slow.client)), key]
    });
    let slowest = table(["TOOK", "AGO", "BYTES", "METHOD", "CLIENT", "KEY"], slowest, 0..3);
    let sampled = if traffic.is_sampled { ", estimated from a sample" } else { "" };
    format!(
        "Requests to {members} in the last {seconds:.0} s{sampled}\n{prefixes}\n{clients}\nSlowest requests of the last minutes\n{slowest}"
    )
}
