//! `testkit conformance`: etcd's own tests against our programs.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use testkit::conformance::{self, Options, Package, Reasons, Server, Suite, Verdict};
use testkit::programs::Programs;

/// Arguments of `testkit conformance`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// VERSION=FOLDER: a checkout of etcd at a tag of that version, with the binaries in its `bin`.
    #[arg(required = true)]
    suites: Vec<String>,
    /// `common`, `e2e`, or both.
    #[arg(long, value_delimiter = ',', default_value = "common,e2e")]
    packages: Vec<String>,
    /// Only tests whose name contains one of these.
    #[arg(long, value_delimiter = ',')]
    filter: Vec<String>,
    /// Only every Nth test, for a shorter run.
    #[arg(long, value_name = "N", default_value = "1")]
    one_in: NonZeroUsize,
    /// Tests that run at the same time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Tests whose name contains one of these are left out.
    #[arg(long, value_delimiter = ',')]
    skip: Vec<String>,
    /// Timeout of a test, in seconds.
    #[arg(long, default_value_t = 300)]
    timeout: u64,
    /// A server to test instead of ours. A Go etcd shows which failures are not ours.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Reruns a failed test with both servers. It counts as failed only if ours fails clearly more often than etcd.
    #[arg(long)]
    beside_etcd: bool,
    /// Directory with an etcdctl and an etcdutl to test too, in place of the suite's own.
    #[arg(long)]
    tools: Option<PathBuf>,
    /// Files with the reasons why tests do not pass: lines `VERSIONS PACKAGE TEST REASON`.
    #[arg(long, value_delimiter = ',')]
    reasons: Vec<PathBuf>,
    /// Directory for the output of each test.
    #[arg(long, default_value = "target/conformance")]
    logs: PathBuf,
    /// File for the table, which also goes to standard output.
    #[arg(long)]
    table: Option<PathBuf>,
}

/// Runs the suites and prints the table. Fails if a test fails without a reason, or passes although it has one.
pub(crate) fn run(arguments: &Arguments, subject: &Programs) -> Result<()> {
    let suites =
        arguments.suites.iter().map(|text| Suite::parse(text)).collect::<Result<Vec<_>>>()?;
    let packages = arguments
        .packages
        .iter()
        .map(|name| {
            let found = Package::ALL.into_iter().find(|package| package.name() == name);
            found.with_context(|| format!("no package {name:?}: common and e2e"))
        })
        .collect::<Result<Vec<_>>>()?;
    let mut reasons = Reasons::default();
    arguments.reasons.iter().try_for_each(|path| reasons.read(path))?;
    let canonical =
        |path: &PathBuf| path.canonicalize().with_context(|| format!("find {}", path.display()));
    let options = Options {
        subject: Server {
            etcd: canonical(arguments.etcd.as_ref().unwrap_or(&subject.etcd))?,
            is_emulating: arguments.etcd.is_none(),
        },
        is_beside_etcd: arguments.beside_etcd,
        tools: arguments.tools.as_ref().map(canonical).transpose()?,
        packages,
        filter: arguments.filter.clone(),
        one_in: arguments.one_in,
        jobs: arguments.jobs,
        skip: arguments.skip.clone(),
        timeout: Duration::from_secs(arguments.timeout),
        logs: arguments.logs.clone(),
    };
    let report = conformance::run(&suites, &options, &|suite, package, outcome| {
        let verdict = match outcome.verdict {
            Verdict::Passed => "pass",
            Verdict::Skipped => "skip",
            Verdict::Failed => "FAIL",
            Verdict::NoWorseThanEtcd => "no worse than etcd",
        };
        println!(
            "{verdict} {} {package} {} {:.1} s {}",
            suite.version,
            outcome.test,
            outcome.elapsed.as_secs_f64(),
            outcome.detail
        );
    })?;
    let table = report.markdown(&reasons);
    println!("\n{table}");
    if let Some(path) = &arguments.table {
        std::fs::write(path, &table).with_context(|| format!("write {}", path.display()))?;
    }
    let surprises = report.surprises(&reasons);
    for surprise in &surprises {
        println!("{surprise}");
    }
    if !surprises.is_empty() {
        bail!("{} surprises; the outputs are in {}", surprises.len(), options.logs.display());
    }
    Ok(())
}
