//! `ETCDCTL_API=2`: the client of etcd's older API, which etcd 3.5 serves with `--enable-v2`.
//!
//! ```text
//! arguments ──► syntax ──► a command of spec ──► settings, cluster ──► keys, watch, admin, health ──► output
//!                   └──► help, or an error
//! ```
//!
//! It has commands, flags, outputs and exit codes of its own, and shares only the terminal and `backup` with the rest of this program.
//! Keys of the v2 API are separate from those of v3.
//!
//! Exit codes: 4 if etcd refuses a request about keys or cannot be asked, 2 if no endpoint can be reached, 128 for wrong arguments,
//! 5 for an unhealthy cluster, 3 for an unknown command, 1 for the rest.
//!
//! Upstream: `etcdctl/ctlv2` and `client/v2` (3.5.16).

mod admin;
mod cluster;
mod health;
mod help;
mod keys;
mod settings;
mod spec;
mod syntax;
mod url;
mod watch;

use std::ffi::OsString;
use std::fmt::Display;
use std::os::unix::ffi::OsStringExt as _;
use std::pin::Pin;

use crate::terminal;
use cluster::{CallError, numbered};
use syntax::{Answer, Invocation};

type Outcome = Result<(), Failure>;

/// Why a command failed.
#[derive(Debug, PartialEq, Eq)]
struct Failure {
    exit: i32,
    /// Printed as it is.
    text: String,
}

impl Failure {
    /// A line with nothing but the text, as commands other than those for keys print it.
    fn plain(text: impl Display) -> Self {
        Self { exit: 1, text: format!("{text}\n") }
    }

    /// Wrong arguments of a command for keys.
    fn arguments(text: &str) -> Self {
        Self { exit: 128, text: format!("Error:  {text}\n") }
    }

    /// A failed call of a command for keys.
    fn of_call(error: &CallError) -> Self {
        let details = match error {
            CallError::Cluster(errors) => format!("{}\n", numbered("", errors)),
            CallError::Deadline
            | CallError::NoEndpoints
            | CallError::Unreachable(_)
            | CallError::EmptyBody
            | CallError::Other(_) => String::new(),
        };
        Self { exit: 4, text: format!("Error:  {error}\n{details}") }
    }
}

/// Runs one invocation and returns the exit code of the process.
pub(crate) fn run(arguments: Vec<OsString>) -> i32 {
    let arguments: Vec<Vec<u8>> = arguments.into_iter().map(OsString::into_vec).collect();
    let version = etcdutl::version::emulated().to_string();
    let invocation = match syntax::parse(&arguments, &version) {
        Ok(invocation) => invocation,
        Err(Answer { out, error, exit }) => {
            terminal::out(out.as_bytes());
            if let Some(error) = error {
                terminal::error_line(&error);
            }
            return exit;
        }
    };
    match (invocation.command.run)(&invocation) {
        Ok(()) => 0,
        Err(Failure { exit, text }) => {
            terminal::err(text.as_bytes());
            exit
        }
    }
}

/// Runs a command's calls. The future's type is erased, so that the runtime's code is compiled once.
fn block_on(calls: impl Future<Output = Outcome>) -> Outcome {
    let calls: Pin<Box<dyn Future<Output = Outcome>>> = Box::pin(calls);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::plain(format!("start the runtime: {error}")))?;
    runtime.block_on(calls)
}

/// Refuses the arguments after the first `used` ones.
fn refuse_surplus(invocation: &Invocation, used: usize) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, used)
        .map_err(|failure| Failure::arguments(&failure.text.unwrap_or_default()))
}

/// `backup`, which etcdutl has too. Here it copies the database only with `--with-v3`.
fn backup(invocation: &Invocation) -> Outcome {
    refuse_surplus(invocation, 0)?;
    let flags = &invocation.flags;
    etcdutl::copy_member(|name| flags.text(name), flags.bool("with-v3")).map_err(|failure| {
        let line = failure.line().map(|line| format!("{line}\n"));
        Failure { exit: failure.exit.code(), text: line.unwrap_or_default() }
    })
}
