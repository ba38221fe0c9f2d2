//! Parses the arguments into a command with its flags, and reports errors. The syntax is that of etcd's tools ([`cmdline`]).
//!
//! Upstream: spf13/cobra and spf13/pflag as etcdctl 3.5 sets them up.

use std::ffi::OsString;

use cmdline::{Flag, Flags};

use crate::help;
use crate::spec::{Command, GLOBAL, HELP};
use crate::terminal;
use crate::{Exit, Failure};

pub use cmdline::{Invocation, Refusal};

/// Finds the command and parses its flags.
pub fn parse<'s>(root: &'s Command, arguments: &[OsString]) -> Result<Invocation<'s>, Refusal<'s>> {
    cmdline::parse_command(root, &common(), arguments)
}

/// Answers the call of a completion script; `None` if the arguments are a command line.
pub(crate) fn complete(root: &Command, arguments: &[OsString]) -> Option<String> {
    cmdline::completion::answer(root, &common(), arguments, &|before, typed| {
        crate::complete::operands(&parse(root, before).ok()?, typed)
    })
}

/// The flags that all commands have.
fn common() -> Vec<Flag> {
    [GLOBAL, &[HELP]].concat()
}

/// Prints the error, as etcdctl's library does. The caller prints the returned failure too, since etcdctl 3.5 shows the error twice.
pub(crate) fn report(refusal: Refusal<'_>) -> Failure {
    let Refusal { text, path } = refusal;
    let version = etcdutl::version::of_archive();
    match path {
        None => terminal::error_line(&format!("Error: {text}\nRun 'etcdctl --help' for usage.")),
        Some(path) if version.prints_usage_to_stderr() => {
            terminal::error_line(&format!("Error: {text}\n{}", help::help(&path)));
        }
        Some(path) => {
            terminal::error_line(&format!("Error: {text}\n"));
            terminal::out(help::help(&path).as_bytes());
        }
    }
    if version.prints_usage_error_once() {
        Failure::silent(Exit::Error)
    } else {
        Failure::error(text)
    }
}

/// Parses a line of a transaction or an interactive watch, with the flags of the command that it stands for.
pub fn parse_line(flags: &[Flag], words: &[Vec<u8>]) -> Result<(Flags, Vec<Vec<u8>>), String> {
    let flags = [flags, &[HELP]].concat();
    cmdline::parse(&flags, words).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
