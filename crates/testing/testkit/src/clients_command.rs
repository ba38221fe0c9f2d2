//! `testkit cluster clients`: prints the table of clients, one column after the other.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use testkit::cluster::clients::{self, Endpoints, Event, Library, Login};
use testkit::cluster::{Kind, Setup};

/// The control. Its `etcdctl` is the library of that name.
const CONTROL: &str = "etcd-3.7";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The folder with an executable for each library. `tests/clients/run table` prepares it.
    #[arg(long)]
    applications: PathBuf,
    /// The binary of the members: as for `roll`.
    #[arg(long, default_value = "ours")]
    kind: String,
    /// The columns, such as `follower-cut-4s` (comma-separated); all by default. A wrong name lists them.
    #[arg(long, value_delimiter = ',', value_parser = Event::parse)]
    events: Vec<Event>,
    /// The libraries (comma-separated); all by default.
    #[arg(long, value_delimiter = ',')]
    libraries: Vec<Library>,
    /// The kinds of endpoints (comma-separated); all by default.
    #[arg(long, value_delimiter = ',')]
    endpoints: Vec<Endpoints>,
    /// The logins (comma-separated); all by default.
    #[arg(long, value_delimiter = ',')]
    logins: Vec<Login>,
    /// A cell fails if it fails in this many attempts.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    attempts: u8,
    /// Also judge failed calls and delays. This needs an otherwise idle machine.
    #[arg(long)]
    check_latency: bool,
}

pub(crate) async fn run(arguments: &Arguments, setup: &Setup) -> Result<()> {
    let control = Kind::parse(CONTROL)?;
    let config = clients::Config {
        subject: Kind::parse(&arguments.kind)?,
        etcdctl: control.etcd.with_file_name("etcdctl"),
        control,
        applications: arguments.applications.clone(),
        libraries: selected(&arguments.libraries),
        endpoints: selected(&arguments.endpoints),
        logins: selected(&arguments.logins),
        attempts: arguments.attempts.into(),
        checks_latency: arguments.check_latency,
    };
    testenv::keep_default_threads();
    // The proxies and relays of several clusters may need more than the usual 1,024 descriptors.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("raise the limit of open files")?;

    let events = if arguments.events.is_empty() { Event::all() } else { arguments.events.clone() };
    let mut failures = Vec::new();
    let mut cells = 0;
    for event in events {
        let started = Instant::now();
        match clients::run_column(setup, &config, event).await {
            Ok(column) if column.cells() == 0 => {}
            Ok(column) => {
                println!("\n{column}\nThis column took {:.0?}.", started.elapsed());
                cells += column.cells();
                failures.extend(column.failures());
            }
            Err(error) => {
                println!("\n### {event}\n\nThis column did not finish: {error:#}");
                failures.push(format!("{event} did not finish: {error:#}"));
            }
        }
    }
    ensure!(failures.is_empty(), "the table of clients has failed:\n{}", failures.join("\n"));
    ensure!(cells > 0, "the selection has no cell");
    println!("\nNone of {cells} cells is worse than on etcd.");
    Ok(())
}

/// Returns the given values without repetitions, or all values if none was given.
fn selected<T: ValueEnum + PartialEq>(given: &[T]) -> Vec<T> {
    let all = T::value_variants().iter();
    all.filter(|value| given.is_empty() || given.contains(value)).cloned().collect()
}
