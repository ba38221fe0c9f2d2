//! `bench wide`: a short run of each kind of work, on etcd and on retcd, at a usual size and at ten times that.
//!
//! A [`Row`] is data: the steps that prepare its work, the steps that are measured, and the process whose cost counts. Each
//! row gets a new member, so that no earlier row decides its memory. A [`Session`] owns that member and runs the steps. The [`requests`]
//! are random, with a new seed in each run.
//!
//! Memory is the peak of the anonymous memory, without mapped files. The command fails if a request or a tool fails.

mod requests;
mod rows;
mod session;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use testkit::cluster::Kind;
use testkit::{embed, random};

use self::requests::Input;
use self::rows::Row;
use self::session::{Cost, Session, Side};
use crate::report;

/// The larger size is this many times the usual one.
const FACTOR: usize = 10;

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// retcd: `ours`, or the path of its server, with the tools beside it.
    server: String,
    /// Only the rows whose names contain one of these texts.
    #[arg(long, num_args = 1..)]
    rows: Vec<String>,
    /// The usual size: the number of keys, leases, watchers or calls.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(100..))]
    size: u16,
    /// Parent of all files.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

/// The costs of a row at one size.
struct Line {
    name: &'static str,
    size: usize,
    etcd: Cost,
    ours: Cost,
    /// retcd's CPU time, divided by that at the usual size.
    growth: Option<f64>,
}

impl Line {
    fn cpu_ratio(&self) -> f64 {
        self.ours.cpu_seconds / self.etcd.cpu_seconds
    }

    fn memory_ratio(&self) -> f64 {
        self.ours.peak_mib / self.etcd.peak_mib
    }

    fn text(&self) -> String {
        let (etcd, ours) = (self.etcd, self.ours);
        let cells = [
            self.size.to_string(),
            format!("{:.1} → {:.1}", etcd.cpu_seconds * 1e3, ours.cpu_seconds * 1e3),
            format!("{:.2}", self.cpu_ratio()),
            format!("{:.0} → {:.0}", etcd.peak_mib, ours.peak_mib),
            format!("{:.2}", self.memory_ratio()),
            self.growth.map_or(String::new(), |growth| format!("{growth:.1}")),
        ];
        report::table_row(self.name, cells)
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    crate::process::raise_descriptor_limit()?;
    let ours = std::path::absolute(Kind::parse(&arguments.server)?.etcd)?;
    let is_chosen = |row: &Row| {
        arguments.rows.is_empty() || arguments.rows.iter().any(|text| row.name.contains(text))
    };
    let (seed, mut lines) = (random::fresh_seed(), Vec::<Line>::new());
    let begun = Instant::now();
    for row in rows::all().into_iter().filter(is_chosen) {
        let etcd = embed::find(row.version).with_context(|| embed::absent(row.version))?;
        let mut usual = None;
        for size in [1, FACTOR].map(|factor| factor * usize::from(arguments.size)) {
            let measure = |server: &Path, side| {
                crate::in_folder(&arguments.folder, false, |folder| {
                    let session =
                        Session::start(&row, server, side, folder, Input::new(seed, size))?;
                    crate::block_on(session.measure())
                })
                .with_context(|| format!("{}, with {}", row.name, server.display()))
            };
            let (etcd, ours) = (measure(&etcd, Side::Etcd)?, measure(&ours, Side::Retcd)?);
            let growth = usual.replace(ours.cpu_seconds).map(|usual| ours.cpu_seconds / usual);
            let line = Line { name: row.name, size, etcd, ours, growth };
            eprintln!("{} after {:.0?}", line.text(), begun.elapsed());
            lines.push(line);
        }
    }
    print(lines);
    Ok(())
}

fn print(mut lines: Vec<Line>) {
    let worst = |line: &Line| line.cpu_ratio().max(line.memory_ratio());
    lines.sort_by(|one, other| worst(other).total_cmp(&worst(one)));
    let titles = ["Size", "CPU time, ms", "Ratio", "Memory, MiB", "Ratio", "Growth of CPU time"];
    report::print_line(&report::table_head("Work", titles));
    lines.iter().for_each(|line| report::print_line(&line.text()));
    let count = |holds: &dyn Fn(&Line) -> bool| lines.iter().filter(|line| holds(line)).count();
    report::print_line(&format!(
        "\nOf {} rows, {} take at most half of etcd's CPU time. {} take more CPU time than etcd, and {} more memory.",
        lines.len(),
        count(&|line| line.cpu_ratio() <= 0.5),
        count(&|line| line.cpu_ratio() > 1.0),
        count(&|line| line.memory_ratio() > 1.0),
    ));
}
