//! The text of `top`.

use diagnosis::{Activity, PrefixSpace, Space, Traffic, Usage};
use gotext::format_bytes;

use crate::commands::operations::{columns, printable};

/// The width of all columns but that of the names.
const NUMBERS_WIDTH: usize = 50;
const NAME_WIDTH_MIN: usize = 20;

/// Renders all tables. Names are shortened so that lines have about this width.
pub(super) fn usage(usage: &Usage, width: usize) -> String {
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
    printable(&(space + &traffic(&usage.member, &usage.traffic, &name)))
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
    let seconds = traffic.seconds.max(0.001);
    let rate = |count: u64| format!("{:.1}", count as f64 / seconds);
    let row = |label: &Option<String>, row: &Activity| {
        #[expect(clippy::cast_possible_truncation, reason = "the fraction of a byte is not shown")]
        let bytes = format_bytes((row.bytes as f64 / seconds) as u64);
        [
            name(label.as_deref()),
            rate(row.reads),
            rate(row.writes),
            rate(row.errors),
            bytes,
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
