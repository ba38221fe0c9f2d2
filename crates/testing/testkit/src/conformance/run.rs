//! Runs each test in its own folder and its own namespaces.
//!
//! The folder has the structure of the checkout, because a test looks for `../../bin` and `../fixtures` and writes
//! beside itself. Everything but the programs is a link. The network and process namespaces are new. The only network
//! interfaces are loopback and one that leads nowhere but has the default route, because some tests ask which address
//! they would use.

use std::fs;
use std::num::NonZeroUsize;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::control;
use super::outcome::{Outcome, Verdict};
use super::report::Report;
use super::suite::{Package, Suite};
use crate::embed;

/// Shell script that sets up the network and then executes the test.
const NETWORK_SCRIPT: &str = "ip link set lo up && ip link add out type veth peer name away && ip addr add 192.0.2.1/24 dev out \
                     && ip link set away up && ip link set out up && ip route add default via 192.0.2.2 && exec \"$@\"";

/// The command line tools that the tests call.
const TOOLS: [&str; 2] = ["etcdctl", "etcdutl"];

/// A server that the tests start.
#[derive(Debug)]
pub struct Server {
    /// Its binary.
    pub etcd: PathBuf,
    /// Whether to pass the version in `ETCD_EMULATED_VERSION`. Real etcd would complain about this variable.
    pub is_emulating: bool,
}

/// Settings of a run.
#[derive(Debug)]
pub struct Options {
    /// The server under test.
    pub subject: Server,
    /// Whether a test that fails is compared with etcd of the suite's version.
    pub is_beside_etcd: bool,
    /// Folder with the `etcdctl` and `etcdutl` under test; `None` for the suite's own.
    pub tools: Option<PathBuf>,
    /// Packages to run.
    pub packages: Vec<Package>,
    /// Only tests whose name contains one of these; all if there are none.
    pub filter: Vec<String>,
    /// Only every nth of these tests runs.
    pub one_in: NonZeroUsize,
    /// Number of tests that run at the same time.
    pub jobs: usize,
    /// Tests whose name contains one of these are left out.
    pub skip: Vec<String>,
    /// Time limit of a test.
    pub timeout: Duration,
    /// Folder for the output of each test.
    pub logs: PathBuf,
}

/// Runs the tests of all suites. `on_end` is called after each.
///
/// # Errors
/// A suite does not list its tests, a folder cannot be made, or a process cannot be started.
pub fn run(
    suites: &[Suite],
    options: &Options,
    on_end: &(dyn Fn(&Suite, Package, &Outcome) + Sync),
) -> Result<Report> {
    let is_named = |test: &str, parts: &[String]| parts.iter().any(|part| test.contains(part));
    let mut wanted = Vec::new();
    for suite in suites {
        for package in suite.packages().filter(|package| options.packages.contains(package)) {
            let tests = suite.tests(package)?;
            let chosen = tests
                .into_iter()
                .filter(|test| options.filter.is_empty() || is_named(test, &options.filter))
                .filter(|test| !is_named(test, &options.skip));
            wanted.extend(chosen.step_by(options.one_in.get()).map(|test| (suite, package, test)));
        }
    }
    let report = Mutex::new(Report::default());
    let next = AtomicUsize::new(0);
    let work = || -> Result<()> {
        while let Some((suite, package, test)) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = run_test(suite, *package, test, options)
                .with_context(|| format!("{} {package} {test}", suite.version))?;
            on_end(suite, *package, &outcome);
            if let Ok(mut report) = report.lock() {
                report.add(&suite.version, *package, outcome);
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| {
            worker.join().map_err(|_| anyhow::anyhow!("a worker has panicked"))?
        })
    })?;
    report.into_inner().map_err(|_| anyhow::anyhow!("a worker has panicked"))
}

fn run_test(suite: &Suite, package: Package, test: &str, options: &Options) -> Result<Outcome> {
    let run = |server: &Server, log: String| run_once(suite, package, test, options, server, &log);
    let outcome = run(&options.subject, format!("{test}.log"))?;
    if outcome.verdict != Verdict::Failed || !options.is_beside_etcd {
        return Ok(outcome);
    }
    let program = embed::find(&suite.version).with_context(|| embed::absent(&suite.version))?;
    let etcd = Server { etcd: program.canonicalize().context("find etcd")?, is_emulating: false };
    control::judge(
        outcome,
        |round| Ok(run(&etcd, format!("{test}.{round}.etcd.log"))?.verdict),
        |round| Ok(run(&options.subject, format!("{test}.{round}.log"))?.verdict),
    )
}

fn run_once(
    suite: &Suite,
    package: Package,
    test: &str,
    options: &Options,
    server: &Server,
    log_name: &str,
) -> Result<Outcome> {
    let world =
        tempfile::Builder::new().prefix("retcd-suite-").tempdir().context("make a folder")?;
    let folder = make_test_folder(suite, package, options, server, world.path())?;
    let logs = options.logs.join(&suite.version).join(package.name());
    fs::create_dir_all(&logs).context("make the folder of logs")?;
    let log = logs.join(log_name);
    let output = fs::File::create(&log).with_context(|| format!("create {}", log.display()))?;
    let temporary = world.path().join("tmp");
    fs::create_dir(&temporary).context("make a folder")?;

    let mut command = Command::new("unshare");
    command
        .args(["--net", "--pid", "--mount", "--mount-proc", "--fork", "--kill-child", "--"])
        .args(["sh", "-c", NETWORK_SCRIPT, "sh"])
        .arg(suite.test_program(package))
        .args(["-test.v", "-test.count=1"])
        .arg(format!("-test.run=^{test}$"))
        .arg(format!("-test.timeout={}s", options.timeout.as_secs()))
        .arg(format!("-bin-dir={}", world.path().join("bin").display()))
        .current_dir(&folder)
        .env("TMPDIR", &temporary)
        .env("ETCD_VERIFY", "all")
        .stdin(Stdio::null())
        .stdout(output.try_clone().context("share the log")?)
        .stderr(output);
    if server.is_emulating {
        command.env("ETCD_EMULATED_VERSION", &suite.version);
    }
    let began = Instant::now();
    let mut child = command.spawn().context("run unshare (package util-linux)")?;
    let ending = wait(&mut child, options.timeout + Duration::from_secs(30))?;
    let bytes = fs::read(&log).with_context(|| format!("read {}", log.display()))?;
    Ok(Outcome::read(test, &String::from_utf8_lossy(&bytes), &ending, began.elapsed()))
}

/// Waits until the test has ended, and kills it after `limit`. Returns how it ended.
fn wait(child: &mut std::process::Child, limit: Duration) -> Result<String> {
    let began = Instant::now();
    loop {
        if let Some(status) = child.try_wait().context("wait for a test")? {
            return Ok(format!("ended without a verdict ({status})"));
        }
        if began.elapsed() > limit {
            // Killing the first process of a process namespace ends all processes in it.
            child.kill().context("end a test")?;
            child.wait().context("wait for a test")?;
            return Ok(format!("had not ended after {} s", limit.as_secs()));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Makes a folder with the structure of the suite's checkout. Returns the folder in which the package's tests run.
fn make_test_folder(
    suite: &Suite,
    package: Package,
    options: &Options,
    server: &Server,
    world: &Path,
) -> Result<PathBuf> {
    let bin = world.join("bin");
    fs::create_dir(&bin).context("make a folder")?;
    symlink(&server.etcd, bin.join("etcd")).context("link the server")?;
    for name in TOOLS {
        let tool = match &options.tools {
            Some(folder) => folder.join(name),
            None => suite.tool(name)?,
        };
        symlink(tool, bin.join(name)).context("link a tool")?;
    }
    // The older programs that some tests mix with the one under test.
    link_all(&suite.folder.join("bin"), &bin, &["etcd", TOOLS[0], TOOLS[1]])?;
    link_all(&suite.folder, world, &["bin", "tests"])?;
    let tests = world.join("tests");
    fs::create_dir(&tests).context("make a folder")?;
    link_all(&suite.folder.join("tests"), &tests, &[package.name()])?;
    let own = tests.join(package.name());
    fs::create_dir(&own).context("make a folder")?;
    link_all(&suite.folder.join("tests").join(package.name()), &own, &[])?;
    Ok(own)
}

/// Links all entries of a folder into another one, except the names in `left_out`.
fn link_all(from: &Path, to: &Path, left_out: &[&str]) -> Result<()> {
    let entries = fs::read_dir(from).with_context(|| format!("read {}", from.display()))?;
    for entry in entries {
        let entry = entry.with_context(|| format!("read {}", from.display()))?;
        let name = entry.file_name();
        if left_out.iter().all(|other| name != *other) {
            symlink(entry.path(), to.join(&name)).context("link a file of the suite")?;
        }
    }
    Ok(())
}
