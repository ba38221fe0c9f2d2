//! The command line syntax of Go's cobra and pflag, which etcdctl, etcdutl and the proxies of etcd have.
//!
//! - `--name value`, `--name=value`, `-n value`, `-nvalue`, `-n=value`.
//! - Switches: `--name`, `--name=false`, `-n`; several letters after one dash, `-ni`.
//! - Lists have commas, and repeated flags add to them. Of other flags, the last value counts.
//! - Flags and other arguments may be mixed. After `--`, all arguments are positional.
//!
//! Each program has a table of its [`Flag`]s. [`parse()`] reads the arguments with it, and [`Error`] has the texts for mistakes.
//! [`positional`] finds subcommands, [`usages`] lists the flags for help texts.
//!
//! A program with many commands has a tree of [`Command`]s, and [`parse_command`] finds the one to run. Shells complete command lines
//! from the same tree ([`completion`]). [`Exit`] has the exit codes that etcd's tools share.
//!
//! The member's own flags follow Go's `flag` package, which has another syntax. The crate `config-reader` reads them.
//!
//! Upstream: spf13/pflag and spf13/cobra. Differs: `-n=` gives an empty value, where pflag takes `=` for the value or a letter.

mod command;
pub mod completion;
mod exit;
mod help;
mod parse;
mod setting;
mod values;

pub use command::{
    Action, Command, Invocation, Refusal, Run, group, help_topic, leaf, parse_command,
    refuse_surplus,
};
pub use exit::{Exit, Failure};
pub use help::usages;
pub use parse::{Error, parse, positional};
pub use setting::Setting;
pub use values::Flags;

/// A flag in a program's table.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Name after `--`.
    pub name: &'static str,
    /// Letter after `-`.
    pub short: Option<char>,
    /// Type of the value.
    pub kind: Kind,
    /// Value when the flag is absent, as on the command line.
    pub default: &'static str,
    /// Its description in help texts.
    pub help: &'static str,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// A text, usually one of these. The program checks it, so that the error is its own.
    Choice(&'static [&'static str]),
    /// Comma-separated, repeatable.
    List,
    /// `--x` or `--x=false`. If the default is empty, as for the proxies, `--x=` is false too.
    Bool,
    /// A 64-bit integer.
    Int,
    /// A 64-bit integer that is not negative.
    Uint,
    /// A 32-bit integer that is not negative.
    Uint32,
    /// A Go duration: `5s`.
    Duration,
}

/// Makes a flag without a letter.
pub const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, short: None, kind, default, help }
}

/// Joins two tables of flags, which have `N` together.
///
/// # Panics
///
/// If `N` is another number. In a constant, that fails the build.
pub const fn join<const N: usize>(first: &[Flag], second: &[Flag]) -> [Flag; N] {
    assert!(first.len() + second.len() == N);
    let mut all = [first[0]; N];
    let mut index = 0;
    while index < N {
        all[index] = if index < first.len() { first[index] } else { second[index - first.len()] };
        index += 1;
    }
    all
}

impl Flag {
    /// Whether an argument, `--name` or `-n`, names this flag.
    pub fn is_named_by(&self, argument: &str) -> bool {
        match argument.strip_prefix("--") {
            Some(name) => name == self.name,
            None => self.short.is_some() && argument.chars().nth(1) == self.short,
        }
    }

    /// The flag's names as help texts list them. Names without a letter are indented more: `  -h, --help`, `      --name`.
    pub fn heading(&self) -> String {
        match self.short {
            Some(short) => format!("  -{short}, --{}", self.name),
            None => format!("      --{}", self.name),
        }
    }
}

/// The environment variable that sets a flag: `ETCDCTL_DIAL_TIMEOUT` for the prefix `ETCDCTL_` and the flag `dial-timeout`.
///
/// Upstream: `FlagToEnv` in etcd's pkg/flags/flag.go.
pub fn variable(prefix: &str, flag_name: &str) -> String {
    format!("{prefix}{}", flag_name.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests;
