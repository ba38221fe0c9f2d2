//! Starts the applications, and records what they report.
//!
//! The applications are in `tests/clients`. Each gets these environment variables:
//!
//! - `ETCD_ENDPOINTS`: URLs, separated by commas;
//! - `ETCD_PREFIX`: the beginning of its own keys, such as `app/7/`;
//! - `ETCD_USER` and `ETCD_PASSWORD`, if it logs in. Authentication may still be off;
//! - `ETCD_CA`: a PEM file, for `https`.
//!
//! It watches `app/busy` and its key `quiet`, and keeps a lease of 15 s alive with its key `lease`. Then it prints `ready`, and begins
//! a put and a get every 500 ms, with a timeout of 5 s. Its other lines are:
//!
//! ```text
//! call put|get MILLISECONDS ok
//! call put|get MILLISECONDS failed TEXT
//! event busy|quiet VALUE
//! unexpected busy|quiet TEXT               a response without events that it did not ask for
//! lost busy|quiet|lease TEXT
//! ```
//!
//! The row of `etcdctl` has a process for each watch, whose output is translated into the same reports.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use testenv::{CommandExt as _, Spawner};

use super::Config;
use super::operator::{BUSY_KEY, PASSWORD, USER};
use super::rows::{self, Library, Login, Row};

/// Some libraries open their keep-alive stream in the background, and need several attempts to find the open endpoint.
const KEEP_ALIVE_START: Duration = Duration::from_secs(1);

/// Either of the two watches of an application. It is also the index in arrays with a value for each watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Watch {
    Busy,
    Quiet,
}

impl Watch {
    pub(super) const BOTH: [Self; 2] = [Self::Busy, Self::Quiet];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Busy => "busy",
            Self::Quiet => "quiet",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        Self::BOTH.into_iter().find(|watch| watch.name() == name)
    }
}

/// A line of an application, or its exit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Report {
    Ready,
    Call { duration: Duration, error: Option<String> },
    Event(Watch, u64),
    Unexpected(Watch, String),
    LostWatch(Watch, String),
    LostLease(String),
    Exited,
}

/// Reports with their times of arrival, oldest first.
pub(super) type Reports = Vec<(Instant, Report)>;

/// How a client reaches the cluster.
#[derive(Clone, Debug)]
pub(super) struct Access {
    pub(super) urls: String,
    pub(super) login: Login,
    pub(super) ca: Option<PathBuf>,
}

/// A running application. Dropping it kills its processes.
#[derive(Debug)]
pub(super) struct Application {
    prefix: String,
    log_path: PathBuf,
    children: Vec<Child>,
    /// Locked to add a report, or to read them. A thread for each process adds them.
    reports: Arc<Mutex<Reports>>,
}

impl Application {
    /// Starts the application of a row. `number` makes its keys unique.
    pub(super) fn start(
        config: &Config,
        row: Row,
        number: usize,
        access: &Access,
        folder: &Path,
    ) -> Result<Self> {
        let log_path = folder.join(format!("{row}.log").replace('/', "-"));
        let mut application = Self::new(format!("app/{number}/"), log_path);
        if row.library == Library::Etcdctl {
            let keys = [BUSY_KEY.to_owned(), application.key("quiet")];
            for (watch, key) in Watch::BOTH.into_iter().zip(keys) {
                application.spawn(etcdctl_watch(config, access, &key), Format::Etcdctl(watch))?;
            }
            // `etcdctl` prints nothing before its first event.
            application.reports().push((Instant::now(), Report::Ready));
            return Ok(application);
        }
        // While the JVMs and interpreters start, the members must get enough CPU time to keep their leader.
        let mut command = Command::new("nice");
        command.arg(config.applications.join(rows::name(&row.library)));
        command.env("ETCD_ENDPOINTS", &access.urls).env("ETCD_PREFIX", &application.prefix);
        command.env_remove("ETCD_USER").env_remove("ETCD_PASSWORD").env_remove("ETCD_CA");
        if access.login != Login::None {
            command.env("ETCD_USER", USER).env("ETCD_PASSWORD", PASSWORD);
        }
        if let Some(ca) = &access.ca {
            command.env("ETCD_CA", ca);
        }
        application.spawn(command, Format::Application)?;
        Ok(application)
    }

    /// Starts an `etcdctl` that watches a key from a revision on. It reports as the quiet watch.
    pub(super) fn start_watcher(
        config: &Config,
        access: &Access,
        key: &str,
        revision: i64,
        log_path: PathBuf,
    ) -> Result<Self> {
        let mut application = Self::new(String::new(), log_path);
        let mut command = etcdctl_watch(config, access, key);
        command.arg(format!("--rev={revision}"));
        application.spawn(command, Format::Etcdctl(Watch::Quiet))?;
        Ok(application)
    }

    fn new(prefix: String, log_path: PathBuf) -> Self {
        Self { prefix, log_path, children: Vec::new(), reports: Arc::default() }
    }

    /// Returns the full name of one of its own keys.
    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub(super) fn log_path(&self) -> &Path {
        &self.log_path
    }

    pub(super) fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_reported(&self, is_wanted: impl Fn(&Report) -> bool) -> bool {
        self.reports().iter().any(|(_, report)| is_wanted(report))
    }

    /// Returns true if both watches have delivered an event, and the application has had time to open its keep-alive stream.
    pub(super) fn has_its_streams(&self) -> bool {
        let is_ready = |(at, report): &(Instant, Report)| {
            *report == Report::Ready && at.elapsed() > KEEP_ALIVE_START
        };
        let is_ready = self.reports().iter().any(is_ready);
        is_ready && Watch::BOTH.iter().all(|watch| self.has_seen(*watch, 0))
    }

    /// Returns true if a watch has delivered this value or a later one.
    pub(super) fn has_seen(&self, watch: Watch, value: u64) -> bool {
        self.has_reported(
            |report| matches!(report, Report::Event(of, seen) if *of == watch && *seen >= value),
        )
    }

    /// Returns true if the application knows that a watch has ended.
    pub(super) fn has_lost(&self, watch: Watch) -> bool {
        self.has_reported(|report| {
            *report == Report::Exited || matches!(report, Report::LostWatch(of, _) if *of == watch)
        })
    }

    fn spawn(&mut self, mut command: Command, format: Format) -> Result<()> {
        let mut log = File::options().create(true).append(true).open(&self.log_path)?;
        let (reader, writer) = std::io::pipe()?;
        match format {
            Format::Application => command.stderr(log.try_clone()?),
            Format::Etcdctl(_) => command.stderr(writer.try_clone()?),
        };
        command.stdout(writer).stdin(Stdio::null()).default_signals();
        command.env("no_proxy", "127.0.0.1").env("NO_PROXY", "127.0.0.1");
        let program = Path::new(command.get_program()).display().to_string();
        let child = Spawner::global().spawn(command).with_context(|| format!("start {program}"))?;
        self.children.push(child);

        let reports = Arc::clone(&self.reports);
        let add = move |report| {
            reports.lock().unwrap_or_else(PoisonError::into_inner).push((Instant::now(), report));
        };
        let started = Instant::now();
        std::thread::spawn(move || {
            let mut last = String::new();
            for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
                last = String::from_utf8_lossy(&line).into_owned();
                // Write errors are ignored: the log is only for the reader of a failed run.
                let _ = log.write_all(format!("{:.2?} {last}\n", started.elapsed()).as_bytes());
                format.parse(&last).into_iter().for_each(&add);
            }
            add(match format {
                Format::Application => Report::Exited,
                Format::Etcdctl(watch) => Report::LostWatch(watch, last),
            });
        });
        Ok(())
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Errors are ignored: nothing else can end the process.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

fn etcdctl_watch(config: &Config, access: &Access, key: &str) -> Command {
    let mut command = Command::new(&config.etcdctl);
    // The dial timeout also limits the first login, which waits for all others on a busy machine.
    command.arg(format!("--endpoints={}", access.urls)).arg("--dial-timeout=60s");
    if access.login != Login::None {
        command.arg(format!("--user={USER}:{PASSWORD}"));
    }
    if let Some(ca) = &access.ca {
        command.arg("--cacert").arg(ca);
    }
    command.args(["watch", key]);
    command
}

/// The output of a process.
#[derive(Clone, Copy, Debug)]
enum Format {
    Application,
    Etcdctl(Watch),
}

impl Format {
    /// Returns `None` for a line that reports nothing.
    fn parse(self, line: &str) -> Option<Report> {
        match self {
            Self::Application => parse_application_line(line),
            Self::Etcdctl(watch) if line.starts_with("progress notify") => {
                Some(Report::Unexpected(watch, line.to_owned()))
            }
            Self::Etcdctl(watch) if line.starts_with("watch was canceled") => {
                Some(Report::LostWatch(watch, line.to_owned()))
            }
            // An event has three lines: its type, the key and the value.
            Self::Etcdctl(watch) => Some(Report::Event(watch, line.parse().ok()?)),
        }
    }
}

fn parse_application_line(line: &str) -> Option<Report> {
    let (kind, rest) = first_word(line);
    let (name, rest) = first_word(rest);
    match kind {
        "ready" => Some(Report::Ready),
        "call" => {
            let (milliseconds, rest) = first_word(rest);
            let (outcome, text) = first_word(rest);
            let duration = Duration::try_from_secs_f64(milliseconds.parse::<f64>().ok()? / 1000.0);
            let error = (outcome != "ok").then(|| format!("{name} failed: {text}"));
            Some(Report::Call { duration: duration.ok()?, error })
        }
        "event" => Some(Report::Event(Watch::parse(name)?, rest.parse().ok()?)),
        "unexpected" => Some(Report::Unexpected(Watch::parse(name)?, rest.to_owned())),
        "lost" if name == "lease" => Some(Report::LostLease(rest.to_owned())),
        "lost" => Some(Report::LostWatch(Watch::parse(name)?, rest.to_owned())),
        _ => None,
    }
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_applications_are_parsed() {
        let parse = |line| Format::Application.parse(line);
        let duration = Duration::from_millis(1500);
        assert_eq!(parse("call put 1500 ok"), Some(Report::Call { duration, error: None }));
        let error = Some("get failed: no leader".to_owned());
        assert_eq!(parse("call get 1500 failed no leader"), Some(Report::Call { duration, error }));
        assert_eq!(parse("event quiet 7"), Some(Report::Event(Watch::Quiet, 7)));
        assert_eq!(parse("unexpected busy"), Some(Report::Unexpected(Watch::Busy, String::new())));
        assert_eq!(parse("lost lease it ended"), Some(Report::LostLease("it ended".into())));
        assert_eq!(parse("a library's warning"), None);
    }

    #[test]
    fn lines_of_etcdctl_are_parsed() {
        let parse = |line| Format::Etcdctl(Watch::Busy).parse(line);
        let event = ["PUT", "app/busy", "12"].map(parse);
        assert_eq!(event, [None, None, Some(Report::Event(Watch::Busy, 12))]);
        assert!(matches!(parse("progress notify: 9"), Some(Report::Unexpected(..))));
        assert!(matches!(parse("watch was canceled (no leader)"), Some(Report::LostWatch(..))));
    }
}
