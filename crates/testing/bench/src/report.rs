//! Results as text and as JSON.

use std::fmt::Write;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::load::Measured;

/// The result of one run of one workload.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Outcome {
    /// The workload's name.
    pub(crate) workload: String,
    /// Callers.
    pub(crate) clients: usize,
    /// Measured seconds.
    pub(crate) seconds: f64,
    /// Operations that ended in that time.
    pub(crate) operations: u64,
    /// Operations that succeeded at any time. A stall of the machine can cover a short measurement.
    #[serde(skip)]
    pub(crate) succeeded: u64,
    /// Operations that failed.
    pub(crate) errors: u64,
    /// Text of the first error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_error: Option<String>,
    /// Operations a second.
    pub(crate) throughput: f64,
    /// Latencies in microseconds.
    pub(crate) latency_us: Latency,
    /// Resources that the server used, if its process id is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) server: Option<ServerUse>,
}

/// Points of a latency distribution, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Latency {
    pub(crate) mean: f64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
    pub(crate) max: f64,
}

/// Resources that the server used for the measured operations.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct ServerUse {
    /// CPU seconds per 1000 operations, which equals milliseconds per operation.
    pub(crate) cpu_seconds_per_1000: f64,
    /// Bytes written to disk per operation.
    pub(crate) write_bytes_per_operation: f64,
    /// Resident memory at the end.
    pub(crate) rss_bytes: u64,
    /// Peak resident memory since the process started.
    pub(crate) rss_peak_bytes: u64,
}

impl Outcome {
    /// Summarises a run.
    pub(crate) fn new(workload: &str, clients: usize, measured: &Measured) -> Self {
        let seconds = measured.elapsed.as_secs_f64();
        // Counts far below 2^52: exact.
        let operations = measured.operations as f64;
        let server = measured.server.map(|(before, after)| ServerUse {
            cpu_seconds_per_1000: (after.cpu_seconds - before.cpu_seconds) * 1000.0 / operations,
            write_bytes_per_operation: (after.write_bytes - before.write_bytes) as f64 / operations,
            rss_bytes: after.rss_bytes,
            rss_peak_bytes: after.rss_peak_bytes,
        });
        Self {
            workload: workload.to_owned(),
            clients,
            seconds,
            operations: measured.operations,
            succeeded: measured.succeeded,
            errors: measured.errors,
            first_error: measured.first_error.clone(),
            throughput: operations / seconds,
            latency_us: Latency::new(&measured.latencies),
            server,
        }
    }

    /// The result as lines for people.
    pub(crate) fn human(&self) -> String {
        let mut out = String::new();
        // Writing to a string does not fail.
        let _ = writeln!(
            out,
            "{}: {} operations in {:.2} s, {:.0}/s, {} clients, {} errors",
            self.workload,
            self.operations,
            self.seconds,
            self.throughput,
            self.clients,
            self.errors
        );
        if let Some(error) = &self.first_error {
            let _ = writeln!(out, "  first error: {error}");
        }
        let l = &self.latency_us;
        let _ = writeln!(
            out,
            "  latency: mean {} p50 {} p90 {} p99 {} p99.9 {} max {}",
            time(l.mean),
            time(l.p50),
            time(l.p90),
            time(l.p99),
            time(l.p999),
            time(l.max)
        );
        if let Some(server) = &self.server {
            let _ = writeln!(
                out,
                "  server: {:.4} CPU s for 1000 operations, {:.0} bytes written for one, resident {:.1} MiB, peak {:.1} MiB",
                server.cpu_seconds_per_1000,
                server.write_bytes_per_operation,
                server.rss_bytes as f64 / 1_048_576.0,
                server.rss_peak_bytes as f64 / 1_048_576.0
            );
        }
        out
    }
}

impl Latency {
    fn new(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1000.0;
        Self {
            mean: histogram.mean() / 1000.0,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: histogram.max() as f64 / 1000.0,
        }
    }
}

/// A time in microseconds, in the unit that reads best.
pub(crate) fn time(micros: f64) -> String {
    if micros < 1000.0 {
        format!("{micros:.0}µs")
    } else if micros < 1_000_000.0 {
        format!("{:.2}ms", micros / 1000.0)
    } else {
        format!("{:.2}s", micros / 1_000_000.0)
    }
}

/// Writes a result to standard output; progress and remarks go to standard error.
#[allow(clippy::print_stdout, reason = "the result of a command line program")]
pub(crate) fn print_line(text: &str) {
    println!("{text}");
}

/// Formats a duration like [`time`].
pub(crate) fn duration(duration: std::time::Duration) -> String {
    time(duration.as_secs_f64() * 1e6)
}

/// The named figures of one server.
pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) cells: Vec<(String, String)>,
}

impl Column {
    pub(crate) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), cells: Vec::new() }
    }

    /// Adds a figure, and shows it as progress.
    pub(crate) fn add(&mut self, row: &str, cell: String) {
        eprintln!("{}: {row}: {cell}", self.name);
        self.cells.push((row.to_owned(), cell));
    }
}

/// Prints a table with the rows of the longest column.
pub(crate) fn print_columns(columns: &[Column]) {
    print_line(&table_head("", columns.iter().map(|column| column.name.as_str())));
    let longest = columns.iter().map(|column| &column.cells).max_by_key(|cells| cells.len());
    for (row, _) in longest.into_iter().flatten() {
        let cells = columns.iter().map(|column| {
            column.cells.iter().find(|(name, _)| name == row).map_or("", |(_, cell)| cell)
        });
        print_line(&table_row(row, cells));
    }
}

/// Returns the first two lines of a Markdown table. The first column has the names of the rows.
pub(crate) fn table_head<'a>(corner: &str, titles: impl IntoIterator<Item = &'a str>) -> String {
    let titles: Vec<&str> = titles.into_iter().collect();
    format!("{}\n{}", table_row(corner, &titles), table_row("---", titles.iter().map(|_| "---")))
}

/// Returns a row of a Markdown table.
pub(crate) fn table_row<T: AsRef<str>>(name: &str, cells: impl IntoIterator<Item = T>) -> String {
    cells.into_iter().fold(format!("| {name} |"), |row, cell| row + " " + cell.as_ref() + " |")
}
