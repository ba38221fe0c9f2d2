//! etcd's own load generator, `benchmark`, as the client of some rows of a comparison.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::member::Member;

use crate::compare::Figures;
use crate::process::Processes;
use crate::rows::Row;

/// The name of a row, and the arguments of `benchmark` that come closest to it. The last one is the number of requests.
const COMMANDS: &[(&str, &str)] = &[
    ("put-1-256B", "put --val-size 256 --key-space-size 100000 --total 2000"),
    (
        "put-64-256B",
        "put --clients 64 --conns 8 --val-size 256 --key-space-size 100000 --total 20000",
    ),
    (
        "put-rate-1000",
        "put --clients 32 --conns 32 --val-size 256 --key-space-size 100000 --rate 1000 --total 3000",
    ),
    ("get-linearizable-64", "range key --clients 64 --conns 8 --total 40000"),
];

/// Keeps the rows that `benchmark` can run, and replaces their commands.
pub(crate) fn translate(rows: Vec<Row>) -> Result<Vec<Row>> {
    let translated = |row: Row| {
        let (_, command) = COMMANDS.iter().find(|(name, _)| *name == row.name)?;
        Some(Row { command, ..row })
    };
    let rows: Vec<Row> = rows.into_iter().filter_map(translated).collect();
    ensure!(!rows.is_empty(), "etcd's benchmark runs none of these rows; --list shows its rows");
    Ok(rows)
}

/// Runs a row from [`translate`]. Fails if a request does.
pub(crate) fn run(binary: &Path, row: &Row, members: &[Member]) -> Result<Figures> {
    let endpoints = members.iter().map(Member::endpoint).collect::<Vec<_>>().join(",");
    let requests: f64 = row.command.rsplit(' ').next().unwrap_or_default().parse()?;
    let processes = Processes::new(&members.iter().map(Member::pid).collect::<Vec<_>>());
    let before = processes.sample()?;
    let output = Command::new(binary)
        .args(["--endpoints", &endpoints])
        .args(row.command.split(' '))
        .output()
        .with_context(|| format!("run {}", binary.display()))?;
    ensure!(output.status.success(), "benchmark: {}", String::from_utf8_lossy(&output.stderr));
    let mut figures = parse(&String::from_utf8_lossy(&output.stdout))?;
    let cpu_seconds = processes.sample()?.cpu_seconds - before.cpu_seconds;
    figures.insert("cpu_ms", cpu_seconds * 1000.0 / requests);
    Ok(figures)
}

fn parse(report: &str) -> Result<Figures> {
    ensure!(!report.contains("Error distribution"), "requests have failed: {report}");
    let number_after = |label: &str| {
        let rest = report.lines().find_map(|line| line.trim_start().strip_prefix(label));
        let number = rest.and_then(|rest| rest.split_whitespace().next()?.parse::<f64>().ok());
        number.with_context(|| format!("no number after {label:?} in: {report}"))
    };
    Ok(Figures::from([
        ("throughput", number_after("Requests/sec:")?),
        ("p50_us", number_after("50% in")? * 1e6),
        ("p99_us", number_after("99% in")? * 1e6),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_gives_figures_unless_requests_failed() {
        let report = "  Requests/sec:\t120.5\n  50% in 0.5 secs.\n  99% in 2.0 secs.\n";
        let expected = [("throughput", 120.5), ("p50_us", 5e5), ("p99_us", 2e6)];
        assert_eq!(parse(report).unwrap(), Figures::from(expected));
        parse(&format!("{report}Error distribution:\n  [3]\ttimeout\n")).unwrap_err();
    }
}
