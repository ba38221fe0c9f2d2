//! `bench compare A B`: the same workloads on two server programs in turn, each one member or a cluster.
//!
//! The speed of a machine changes over time, with its clock rate, its disk and other virtual machines. So the two
//! programs take turns in short rounds, on fresh data directories. A row's figure is the median of its rounds, and the
//! report has the ratio of the two medians. The order within a round alternates too.
//!
//! ```text
//! round 1: row 1: A B   row 2: A B   …     round 2: row 1: B A   row 2: B A   …
//! ```

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use testkit::cluster::Kind;
use testkit::member::{Member, Options, Scheme, start_cluster};
use testkit::programs;

use crate::access::{self, Access};
use crate::grpc::Connection;
use crate::process::Processes;
use crate::report::Outcome;
use crate::rows::{self, Row};
use crate::workload::Workload;
use crate::{RunArguments, etcd_benchmark, in_runtime, load, report};

/// Settings of a comparison.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CompareArguments {
    /// The server to compare with: a binary, `real` (Debian's etcd as fetched by testkit), `etcd-3.7` or `ours`.
    reference: String,
    /// The server under test: a binary, `real` or `ours`.
    subject: String,
    /// Members of each server. Connections are spread over them; CPU time, memory and disk writes are summed over them.
    #[arg(long, default_value_t = 1)]
    members: usize,
    /// Rounds of each row.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Measured seconds for each row of a round.
    #[arg(long, default_value = "3", value_parser = load::parse_seconds)]
    seconds: Duration,
    /// Seconds of warm-up before that, not measured.
    #[arg(long, default_value = "1", value_parser = load::parse_seconds)]
    warmup: Duration,
    /// Only the rows with these names (comma-separated). A name that no row has selects all rows whose names contain it.
    /// `kubernetes-5000` runs only if it is selected.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// List the rows and exit.
    #[arg(long)]
    list: bool,
    /// Parent of the data directories; should be on a real disk.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
    /// Keys in the restart and memory rows, each with a value of 256 bytes.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    load_keys: u64,
    /// Rounds of the restart and memory rows, which take long.
    #[arg(long, default_value_t = 3)]
    load_rounds: usize,
    /// Flags for both servers, as `--flag=--snapshot-count=10000`.
    #[arg(long = "flag", allow_hyphen_values = true)]
    flags: Vec<String>,
    /// Flags for the subject only. `{folder}` stands for the folder of a run, as in `--subject-flag=--backup-url={folder}/backups`.
    #[arg(long = "subject-flag", allow_hyphen_values = true)]
    subject_flags: Vec<String>,
    /// Use this binary of etcd's `benchmark` as the client. It runs only a few rows, each with a fixed number of requests.
    #[arg(long)]
    etcd_benchmark: Option<PathBuf>,
    /// Print JSON (every round's results too) instead of a table.
    #[arg(long)]
    json: bool,
    /// Write the JSON to this file as well.
    #[arg(long)]
    out: Option<PathBuf>,
}

/// Figures of one row on one program in one round.
pub(crate) type Figures = BTreeMap<&'static str, f64>;

/// A comparison, as printed and stored.
#[derive(Debug, Serialize)]
struct Comparison {
    reference: String,
    subject: String,
    rows: Vec<ComparedRow>,
}

#[derive(Debug, Serialize)]
struct ComparedRow {
    row: &'static str,
    /// The command that repeats the row on one server; see [`rows`].
    command: &'static str,
    figures: BTreeMap<&'static str, Compared>,
}

/// A figure of a row: the median for each server, and the values of the rounds.
#[derive(Debug, Serialize)]
struct Compared {
    reference: f64,
    subject: f64,
    /// Ratio of the medians, subject / reference; absent if the reference's median is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    ratio: Option<f64>,
    reference_rounds: Vec<f64>,
    subject_rounds: Vec<f64>,
}

/// Key and table heading of each figure, in the order of the columns.
const FIGURES: &[(&str, &str)] = &[
    ("throughput", "ops/s"),
    ("p50_us", "p50"),
    ("p99_us", "p99"),
    ("cpu_ms", "CPU ms/op"),
    ("write_bytes", "bytes/op"),
    ("rss_mib", "RSS MiB"),
    ("anonymous_mib", "anonymous MiB"),
    ("ready_ms", "ready ms"),
    ("ready_cpu_s", "ready CPU s"),
];

/// Runs the comparison and prints it.
pub(crate) fn compare(arguments: &CompareArguments) -> Result<()> {
    let mut rows = rows::select(&arguments.rows)?;
    if arguments.members > 1 {
        rows.retain(|row| !row.is_restart());
        ensure!(!rows.is_empty(), "a restart is measured with one member only");
    }
    if arguments.etcd_benchmark.is_some() {
        rows = etcd_benchmark::translate(rows)?;
    }
    if arguments.list {
        for row in &rows {
            report::print_line(row.name);
        }
        return Ok(());
    }
    let programs = [program(&arguments.reference)?, program(&arguments.subject)?];
    let mut figures: Vec<[Vec<Figures>; 2]> =
        rows.iter().map(|_| [Vec::new(), Vec::new()]).collect();
    for round in 0..arguments.rounds.max(arguments.load_rounds) {
        for (row, figures) in rows.iter().zip(&mut figures) {
            let rounds = if row.is_restart() { arguments.load_rounds } else { arguments.rounds };
            if round >= rounds {
                continue;
            }
            for turn in 0..2 {
                let side = (round + turn) % 2;
                let (label, path) = &programs[side];
                let own_flags = if side == 1 { arguments.subject_flags.as_slice() } else { &[] };
                let found = crate::in_folder(&arguments.folder, false, |folder| {
                    measure(folder, arguments, row, path, own_flags)
                })
                .with_context(|| format!("{} on {label}, round {}", row.name, round + 1))?;
                eprintln!("round {} {:28} {label:16} {}", round + 1, row.name, one_line(&found));
                figures[side].push(found);
            }
        }
    }
    let comparison = Comparison {
        reference: programs[0].0.clone(),
        subject: programs[1].0.clone(),
        rows: rows.iter().zip(&figures).map(|(row, figures)| compare_row(row, figures)).collect(),
    };
    let json = serde_json::to_string_pretty(&comparison).context("encode the result")?;
    if let Some(path) = &arguments.out {
        std::fs::write(path, &json).with_context(|| format!("write {}", path.display()))?;
    }
    report::print_line(&if arguments.json { json } else { table(&comparison) });
    Ok(())
}

/// Label and path of a server program.
fn program(name: &str) -> Result<(String, PathBuf)> {
    if name.starts_with("etcd-") && !Path::new(name).is_file() {
        let kind = Kind::parse(name)?;
        return Ok((kind.label, kind.etcd));
    }
    let programs = match name {
        "real" => programs::real()
            .context("real etcd absent: run `cargo run -p testkit -- fetch-etcd`")?,
        "ours" => programs::ours()?,
        path => {
            let path = PathBuf::from(path);
            ensure!(path.is_file(), "{} is not a binary", path.display());
            return Ok((name.to_owned(), path));
        }
    };
    Ok((programs.label, programs.etcd))
}

/// Replaces `{folder}` in each flag.
pub(crate) fn with_folder(flags: &[String], folder: &Path) -> Vec<String> {
    flags.iter().map(|flag| flag.replace("{folder}", &folder.to_string_lossy())).collect()
}

fn measure(
    folder: &Path,
    arguments: &CompareArguments,
    row: &Row,
    program: &Path,
    own_flags: &[String],
) -> Result<Figures> {
    let mut options = Options::new(program, &folder.join("data"));
    options.flags.clone_from(&arguments.flags);
    options.flags.extend(with_folder(own_flags, folder));
    // Write out dirty pages of earlier runs now, so that they do not slow this one down.
    rustix::fs::sync();
    if row.is_restart() {
        return restart(arguments, row, options);
    }
    let mut run = RunArguments {
        seconds: arguments.seconds,
        warmup: arguments.warmup,
        ..row.arguments.clone()
    };
    if run.access.tls {
        let (folder, is_mutual) =
            (folder.join("certificate"), row.workload == Workload::Kubernetes);
        require_tls(&mut options, &folder, is_mutual)?;
        run.access.certificate_folder = is_mutual.then_some(folder);
    }
    let members = start_cluster(&options, arguments.members)?;
    if let Some(user) = &row.arguments.access.user {
        enable_auth(members.first().context("a cluster has members")?, user)?;
    }
    let figures = match &arguments.etcd_benchmark {
        Some(binary) => etcd_benchmark::run(binary, row, &members)?,
        None => figures_of(&run_on(&members, row.workload, run)?),
    };
    for member in members {
        member.kill()?;
    }
    Ok(figures)
}

/// Runs a workload on these members. Fails if an operation failed.
fn run_on(members: &[Member], workload: Workload, mut run: RunArguments) -> Result<Outcome> {
    run.endpoint = members.iter().map(Member::endpoint).collect();
    run.pid = members.iter().map(Member::pid).collect();
    let outcome = in_runtime(workload, &run, false)?;
    ensure!(
        outcome.errors == 0 && outcome.succeeded > 0,
        "{} errors, {} operations: {:?}",
        outcome.errors,
        outcome.operations,
        outcome.first_error
    );
    Ok(outcome)
}

/// Makes the server require TLS from clients, with a certificate made for this run. `is_mutual`: clients and peers must present that
/// certificate too.
fn require_tls(options: &mut Options, folder: &Path, is_mutual: bool) -> Result<()> {
    let made = tls::generate(folder, &["127.0.0.1".to_owned()], 1).context("make a certificate")?;
    let (certificate, key) = (made.pair.certificate.display(), made.pair.key.display());
    options.client_scheme = Scheme::Https;
    options.flags.extend([format!("--cert-file={certificate}"), format!("--key-file={key}")]);
    if is_mutual {
        options.peer_scheme = Scheme::Https;
        options.flags.extend([
            format!("--trusted-ca-file={certificate}"),
            format!("--peer-cert-file={certificate}"),
            format!("--peer-key-file={key}"),
            format!("--peer-trusted-ca-file={certificate}"),
        ]);
    }
    Ok(())
}

/// Enables authentication with `user`.
fn enable_auth(member: &Member, user: &str) -> Result<()> {
    let local = tokio::task::LocalSet::new();
    local.block_on(&crate::runtime()?, async {
        access::enable(&Connection::open(&member.endpoint(), &Access::default()).await?, user).await
    })
}

fn figures_of(outcome: &Outcome) -> Figures {
    let mut figures = Figures::from([
        ("throughput", outcome.throughput),
        ("p50_us", outcome.latency_us.p50),
        ("p99_us", outcome.latency_us.p99),
    ]);
    if let Some(server) = &outcome.server {
        figures.insert("cpu_ms", server.cpu_seconds_per_1000);
        figures.insert("write_bytes", server.write_bytes_per_operation);
        figures.insert("rss_mib", server.rss_peak_bytes as f64 / 1_048_576.0);
    }
    figures
}

/// Loads keys, reads the memory use, then restarts the server and measures time and CPU time until it answers.
fn restart(arguments: &CompareArguments, row: &Row, mut options: Options) -> Result<Figures> {
    let mut run = row.arguments.clone();
    run.shape.key_space = arguments.load_keys;
    // Counts far below 2^52.
    let puts = run.shape.batch as f64;
    options.flags.insert(0, format!("--quota-backend-bytes={}", quota_bytes(arguments.load_keys)));
    let members = [Member::start(&options)?];
    let outcome = run_on(&members, row.workload, run)?;
    let [member] = members;
    let loaded = Processes::new(&[member.pid()]).sample()?;
    member.stop()?;
    rustix::fs::sync();
    let started = Instant::now();
    let member = Member::spawn(&options)?;
    crate::wait_for_answer(&member.endpoint(), Duration::from_secs(300))?;
    let ready = started.elapsed();
    let restarted = Processes::new(&[member.pid()]).sample()?;
    member.kill()?;
    let server = outcome.server.context("the member's process is known")?;
    Ok(Figures::from([
        ("throughput", outcome.throughput * puts),
        ("cpu_ms", server.cpu_seconds_per_1000 / puts),
        ("write_bytes", server.write_bytes_per_operation / puts),
        ("rss_mib", loaded.rss_bytes as f64 / 1_048_576.0),
        ("anonymous_mib", loaded.anonymous_bytes as f64 / 1_048_576.0),
        ("ready_ms", ready.as_secs_f64() * 1000.0),
        ("ready_cpu_s", restarted.cpu_seconds),
    ]))
}

/// A quota that is large enough for `keys` keys with values of 256 bytes: the default of 2 GiB, or more.
fn quota_bytes(keys: u64) -> u64 {
    (keys * 1024).max(2 << 30)
}

fn compare_row(row: &Row, figures: &[Vec<Figures>; 2]) -> ComparedRow {
    let mut out = BTreeMap::new();
    for (key, _) in FIGURES {
        let rounds = |side: usize| {
            figures[side].iter().filter_map(|figures| figures.get(key).copied()).collect()
        };
        let (reference_rounds, subject_rounds): (Vec<f64>, Vec<f64>) = (rounds(0), rounds(1));
        if let (Some(reference), Some(subject)) =
            (median(&reference_rounds), median(&subject_rounds))
        {
            let ratio = (reference > 0.0).then(|| subject / reference);
            out.insert(
                *key,
                Compared { reference, subject, ratio, reference_rounds, subject_rounds },
            );
        }
    }
    ComparedRow { row: row.name, command: row.command, figures: out }
}

/// The median; `None` without values.
pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 {
        return values.get(middle).copied();
    }
    Some((values.get(middle.checked_sub(1)?)? + values.get(middle)?) / 2.0)
}

fn one_line(figures: &Figures) -> String {
    let mut out = String::new();
    for (key, heading) in FIGURES {
        if let Some(value) = figures.get(key) {
            let _ = write!(out, "{heading} {}  ", short(*value));
        }
    }
    out
}

/// Three significant digits, as far as a table needs them.
fn short(value: f64) -> String {
    if value >= 100.0 {
        format!("{value:.0}")
    } else if value >= 1.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.4}")
    }
}

/// A Markdown table: each figure as `reference → subject (ratio)`.
fn table(comparison: &Comparison) -> String {
    let has_figure = |key| comparison.rows.iter().any(|row| row.figures.contains_key(key));
    let columns: Vec<_> = FIGURES.iter().filter(|(key, _)| has_figure(key)).collect();
    let cell = |figure: &Compared| {
        let ratio = figure.ratio.map_or(String::new(), |ratio| format!(" (**{ratio:.2}**)"));
        format!("{} → {}{ratio}", short(figure.reference), short(figure.subject))
    };
    let mut lines = vec![
        format!("{} → {} (ratio of medians)\n", comparison.reference, comparison.subject),
        report::table_head("row", columns.iter().map(|(_, heading)| *heading)),
    ];
    for row in &comparison.rows {
        let cells =
            columns.iter().map(|(key, _)| row.figures.get(key).map(cell).unwrap_or_default());
        lines.push(report::table_row(row.row, cells));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_the_middle_value_or_the_mean_of_two() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }

    #[test]
    fn quota_grows_with_the_number_of_loaded_keys() {
        assert_eq!(quota_bytes(1_000_000), 2 << 30);
        assert_eq!(quota_bytes(5_000_000), 5_120_000_000);
    }
}
