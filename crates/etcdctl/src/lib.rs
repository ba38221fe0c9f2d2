//! `etcdctl`: etcd's command line client, with etcd 3.5's flags, outputs and exit codes. Commands and flags that only later versions
//! have print as those do. [`etcdutl::version`] selects the outputs of a later version.
//!
//! How a command runs: [`spec`] has the table of commands and flags; [`command_line`] finds the command and parses its flags;
//! [`globals`] adds the environment and makes the client; a module of `commands` makes the calls; [`output`] renders the answer
//! in the requested format. With `ETCDCTL_API=2`, the module `v2` does all of this for etcd's older API.
//!
//! The reference is etcd 3.5.30 as Debian builds it, but for its box-drawing tables: scripts split rows at `|`, as upstream draws
//! them. Where the original would crash on its input, or drop a part of it, this program fails before it changes anything.
//!
//! Upstream: etcdctl/ctlv3 (3.5).

pub mod command_line;
mod commands;
mod complete;
pub mod globals;
pub mod help;
mod hint;
mod lines;
mod log;
mod operand;
pub mod output;
mod password;
pub mod spec;
mod terminal;
mod v2;

pub use cmdline::{Exit, Failure};

use std::ffi::OsString;

/// Runs one invocation and returns the exit code of the process. The binary was built from `commit`.
pub fn run(arguments: Vec<OsString>, commit: &str) -> i32 {
    let asked_for = std::env::var_os("ETCDCTL_API").unwrap_or_default();
    if asked_for == "2" {
        return v2::run(arguments);
    }
    let outcome = check_api_version(&asked_for.to_string_lossy()).and_then(|()| {
        let root = spec::root();
        if let Some(answer) = command_line::complete(&root, &arguments) {
            terminal::out(answer.as_bytes());
            return Ok(());
        }
        let invocation = match command_line::parse(&root, &arguments) {
            Ok(invocation) => invocation,
            Err(refusal) => return Err(command_line::report(refusal)),
        };
        commands::dispatch(&invocation, commit)
    });
    match outcome {
        Ok(()) => Exit::Success.code(),
        Err(failure) => {
            if let Some(line) = failure.line() {
                terminal::error_line(&line);
            }
            failure.exit.code()
        }
    }
}

/// Checks `ETCDCTL_API`, which chooses between two clients in one program. This is the one for version 3.
fn check_api_version(asked_for: &str) -> Result<(), Failure> {
    match asked_for {
        "" | "3" => Ok(()),
        other => {
            terminal::error_line(&format!("unsupported API version: {other}"));
            Err(Failure::silent(Exit::Error))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcdctl_refuses_unknown_api_versions() {
        for served in ["", "3"] {
            assert_eq!(check_api_version(served), Ok(()));
        }
        assert_eq!(check_api_version("4"), Err(Failure::silent(Exit::Error)));
    }
}
