//! The rows of a comparison. Each row is a command line of this program without its server, length and warm-up, so that
//! anybody can repeat a row on a server that already runs.
//!
//! Rows keep their names and commands, so that results of different runs can be compared. A few rules hold for the table:
//!
//! - `--tls` and `--user` also say how the server is set up. In `kubernetes`, clients and peers use mutual TLS.
//! - `fill` loads keys, reads the memory use, and then restarts the server.
//! - Up to 32 clients have a connection each, as real clients do, and so have all clients that keep leases alive or use the
//!   gateway. In the other rows 64 clients share 8 connections, and 1000 clients share 32. Calls that share a connection
//!   also share its system calls, on both sides.
//! - Rows with `--rate` are open loops: they show the cost and the latency at a load that is far below the server's limit.

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;

use crate::workload::Workload;
use crate::{Arguments, Command, RunArguments};

/// This row stores 330 MB on each member for each round, so it runs only if it is selected.
const LARGE_ROW: &str = "kubernetes-5000";

/// Name and command of each row.
const ROWS: &[(&str, &str)] = &[
    ("put-1-256B", "put --clients 1 --conns 1 --key-space 100000"),
    ("put-64-256B", "put --clients 64 --conns 8 --key-space 100000"),
    ("put-1000-256B", "put --clients 1000 --conns 32 --key-space 100000"),
    ("put-1-4096B", "put --clients 1 --conns 1 --key-space 100000 --val-size 4096"),
    ("put-64-4096B", "put --clients 64 --conns 8 --key-space 100000 --val-size 4096"),
    ("put-1000-4096B", "put --clients 1000 --conns 32 --key-space 100000 --val-size 4096"),
    ("put-64-30kB", "put --clients 64 --conns 8 --key-space 100000 --val-size 30000"),
    ("put-rate-1000", "put --clients 32 --conns 32 --key-space 100000 --rate 1000"),
    (
        "put-rate-500-2048B",
        "put --clients 32 --conns 32 --key-space 100000 --val-size 2048 --rate 500",
    ),
    ("get-linearizable-1", "range --clients 1 --conns 1"),
    ("get-linearizable-64", "range --clients 64 --conns 8"),
    ("get-serializable-64", "range --clients 64 --conns 8 --serializable"),
    ("range100-linearizable-16", "range --clients 16 --conns 16 --keys 100"),
    ("range100-serializable-16", "range --clients 16 --conns 16 --keys 100 --serializable"),
    ("range100-linearizable-64", "range --clients 64 --conns 8 --keys 100"),
    ("range100-serializable-64", "range --clients 64 --conns 8 --keys 100 --serializable"),
    ("get-linearizable-1000", "range --clients 1000 --conns 32"),
    ("page-500-of-200000", "page --clients 3 --conns 3 --keys 500 --key-space 200000"),
    ("txn-put-32", "txn-put --clients 32 --conns 32 --key-space 100000"),
    ("txn-put-64", "txn-put --clients 64 --conns 8 --key-space 100000"),
    ("mixed-64", "mixed --clients 64 --conns 8"),
    ("mixed-1000", "mixed --clients 1000 --conns 32"),
    ("lease-grant-64", "lease-grant --clients 64 --conns 8"),
    ("lease-keepalive-32", "lease-keepalive --clients 32 --conns 32"),
    ("lease-keepalive-64", "lease-keepalive --clients 64 --conns 64"),
    // A client renews a lease when a third of its time is over: these are the clients of 1000 leases of 10 s.
    ("lease-keepalive-rate-300", "lease-keepalive --clients 1000 --conns 1000 --rate 300"),
    ("watch-fan-out-1000", "watch-fan-out --clients 1 --conns 8 --watchers 1000 --streams 10"),
    ("watch-many-1000", "watch-many --clients 64 --conns 8 --watchers 1000 --streams 10"),
    (
        "watch-many-10000-rate-500",
        "watch-many --clients 100 --conns 100 --watchers 10000 --streams 100 --rate 500",
    ),
    (
        "watch-beside-reads",
        "watch-beside-reads --clients 1 --conns 1 --watchers 1 --readers 10 --val-size 10000 --key-space 500",
    ),
    ("gateway-put-64", "gateway-put --clients 64 --key-space 100000"),
    ("gateway-get-64", "gateway-get --clients 64"),
    ("put-64-tls", "put --clients 64 --conns 8 --key-space 100000 --tls"),
    ("get-linearizable-64-tls", "range --clients 64 --conns 8 --tls"),
    // This user may use all keys. It is not root, because root skips the permission check.
    ("put-64-auth", "put --clients 64 --conns 8 --key-space 100000 --user bench:bench"),
    ("get-linearizable-64-auth", "range --clients 64 --conns 8 --user bench:bench"),
    // The size and the rate of `tests/benchmarks/control-plane/run`. In the larger clusters, half of the requests are heartbeats.
    ("kubernetes-100", "kubernetes --clients 64 --conns 204 --nodes 100 --rate 190 --tls"),
    ("kubernetes-500", "kubernetes --clients 64 --conns 204 --nodes 500 --rate 100 --tls"),
    (LARGE_ROW, "kubernetes --clients 64 --conns 204 --nodes 5000 --rate 1000 --tls"),
    ("restart-and-memory", "fill --clients 8 --conns 4 --batch 100"),
];

/// A row that can be run.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) command: &'static str,
    pub(crate) workload: Workload,
    /// The command's flags. Servers, length and warm-up are the defaults.
    pub(crate) arguments: RunArguments,
}

impl Row {
    fn parse(name: &'static str, command: &'static str) -> Result<Self> {
        let words = std::iter::once("bench").chain(command.split_whitespace());
        let parsed = Arguments::try_parse_from(words).with_context(|| format!("row {name}"))?;
        let Command::Run(run) = parsed.command else { bail!("row {name} is not a workload") };
        let (workload, arguments) = run.split();
        Ok(Self { name, command, workload, arguments })
    }

    /// Whether the row loads keys and restarts the server.
    pub(crate) fn is_restart(&self) -> bool {
        self.workload == Workload::Fill
    }
}

/// The rows with these names, in the table's order; without names, all rows but [`LARGE_ROW`]. A name that no row has stands for all rows
/// whose names contain it. Fails if there are none.
pub(crate) fn select(names: &[String]) -> Result<Vec<Row>> {
    let is_meant = |row: &str, name: &String| {
        row == name || (row.contains(name) && ROWS.iter().all(|(other, _)| other != name))
    };
    for name in names {
        ensure!(
            ROWS.iter().any(|(row, _)| is_meant(row, name)),
            "no row is named {name:?}; --list shows them"
        );
    }
    ROWS.iter()
        .filter(|(row, _)| {
            (names.is_empty() && *row != LARGE_ROW) || names.iter().any(|name| is_meant(row, name))
        })
        .map(|(name, command)| Row::parse(name, command))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn selected(names: &[&str]) -> Vec<&'static str> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        select(&names).unwrap().iter().map(|row| row.name).collect()
    }

    #[test]
    fn every_row_has_a_valid_command_and_a_name_of_its_own() {
        let names: BTreeSet<&str> = selected(&[""]).into_iter().collect();
        assert_eq!(names.len(), ROWS.len());
    }

    #[test]
    fn row_with_exactly_the_given_name_is_selected_alone() {
        assert_eq!(selected(&["watch-many-1000"]), ["watch-many-1000"]);
        assert_eq!(selected(&["txn-put-32", "put-1-256B"]), ["put-1-256B", "txn-put-32"]);
    }

    #[test]
    fn part_of_a_name_selects_all_rows_that_contain_it() {
        assert_eq!(
            selected(&["range100-linearizable"]),
            ["range100-linearizable-16", "range100-linearizable-64"]
        );
    }

    #[test]
    fn unknown_row_name_is_refused_beside_known_names() {
        let error = select(&["put-1-256B".to_owned(), "putt".to_owned()]).unwrap_err().to_string();
        assert_eq!(error, "no row is named \"putt\"; --list shows them");
    }

    #[test]
    fn lease_keep_alive_rows_have_a_connection_for_each_client() {
        for row in select(&["lease-keepalive".to_owned()]).unwrap() {
            assert_eq!(row.arguments.shape.conns, row.arguments.shape.clients, "{}", row.name);
        }
    }
}
