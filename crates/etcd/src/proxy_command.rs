//! The command lines of `etcd gateway` and `etcd grpc-proxy`: their subcommand `start`, help texts and exit codes.
//!
//! The syntax is that of [`cmdline`], which differs from the member's. Flags may stand before the subcommand. There are no
//! environment variables and no configuration file.
//!
//! Upstream: `server/etcdmain/{gateway,grpc_proxy}.go` (3.6.16).

use std::io::Write as _;
use std::process::ExitCode;

use cmdline::{Error, Flag, Flags, Kind, flag};

use crate::log::print_stderr;

/// Exit code for all errors, also for a command line that does not parse.
pub(crate) const FAILED: u8 = 1;

const HELP: Flag = Flag { short: Some('h'), ..flag("help", Kind::Bool, "", "help for start") };

/// A command with its one subcommand, `start`.
#[derive(Debug)]
pub(crate) struct Command {
    /// `etcd <name> start`.
    pub(crate) name: &'static str,
    /// The program in words, for help texts.
    pub(crate) subject: &'static str,
    /// Flags of `start`, in alphabetical order.
    pub(crate) flags: &'static [Flag],
}

/// Why the command does not run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Print this to stdout, exit 0.
    Help(String),
    /// Print the error, this usage and the error again, exit 1.
    Usage { error: String, usage: String },
}

impl Stop {
    /// Prints the texts and returns the exit code.
    pub(crate) fn carry_out(self) -> ExitCode {
        match self {
            Self::Help(text) => {
                print_stdout(&text);
                ExitCode::SUCCESS
            }
            Self::Usage { error, usage } => {
                print_stderr(&format!("Error: {error}\n{usage}\n{error}"));
                ExitCode::from(FAILED)
            }
        }
    }
}

impl Command {
    /// Parses the arguments after the command's name.
    pub(crate) fn read(&self, args: &[String]) -> Result<Flags, Stop> {
        // Cobra takes the word after `--x` for a value even if it does not know the flag.
        let takes_value = |flag: &str| flag.starts_with("--") && flag != "--help";
        if cmdline::positional(args, takes_value).next().is_none_or(|(_, word)| word != "start") {
            return Err(Stop::Help(self.overview()));
        }
        match cmdline::parse(self.flags, args) {
            Ok((flags, _)) => Ok(flags),
            Err(Error::Help) => {
                Err(Stop::Help(format!("start the {}\n\n{}", self.subject, self.usage())))
            }
            Err(error) => Err(Stop::Usage { error: error.to_string(), usage: self.usage() }),
        }
    }

    fn overview(&self) -> String {
        let Self { name, subject, .. } = self;
        format!(
            "{name} related command\n\nUsage:\n  etcd {name} [command]\n\nAvailable Commands:\n  start       start the {subject}\n\n\
             Flags:\n  -h, --help   help for {name}\n\nUse \"etcd {name} [command] --help\" for more information about a command.\n"
        )
    }

    fn usage(&self) -> String {
        let mut flags = [self.flags, &[HELP]].concat();
        flags.sort_by_key(|flag| flag.name);
        format!("Usage:\n  etcd {} start [flags]\n\nFlags:\n{}", self.name, cmdline::usages(&flags))
    }
}

pub(crate) fn print_stdout(text: &str) {
    // If the pipe is closed, the reader wants no more.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const COMMAND: Command = Command {
        name: "thing",
        subject: "thing",
        flags: &[
            flag("debug", Kind::Bool, "", "say more"),
            flag("endpoints", Kind::List, "a:1", "where"),
            flag("max", Kind::Uint32, "7", "how many"),
            flag("wait", Kind::Duration, "1m0s", "how long"),
        ],
    };

    fn read(line: &str) -> Result<Flags, Stop> {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        COMMAND.read(&args)
    }

    fn error_of(line: &str) -> String {
        match read(line) {
            Err(Stop::Usage { error, .. }) => error,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn flags_are_parsed_like_pflag() {
        for line in [
            "start --endpoints b:1,c:1 --debug --max=9 --wait 2s",
            "--endpoints=b:1 start --endpoints c:1 --debug=true --max 3 --max 0x9 --wait=2s word",
        ] {
            let values = read(line).unwrap();
            assert_eq!(values.list("endpoints"), ["b:1", "c:1"], "{line}");
            assert!(values.bool("debug"), "{line}");
            assert_eq!(values.int("max"), 9, "{line}");
            assert_eq!(values.duration("wait"), Duration::from_secs(2), "{line}");
        }
        let defaults = read("start").unwrap();
        assert_eq!(defaults.list("endpoints"), ["a:1"]);
        assert_eq!((defaults.int("max"), defaults.bool("debug")), (7, false));
        assert_eq!(defaults.duration("wait"), Duration::from_secs(60));
    }

    #[test]
    fn flag_errors_are_those_of_cobra() {
        for (line, error) in [
            ("start --bad", "unknown flag: --bad"),
            ("start -x", "unknown shorthand flag: 'x' in -x"),
            ("start --max", "flag needs an argument: --max"),
            (
                "start --wait=x",
                "invalid argument \"x\" for \"--wait\" flag: time: invalid duration \"x\"",
            ),
            (
                "start --max=-1",
                "invalid argument \"-1\" for \"--max\" flag: strconv.ParseUint: parsing \"-1\": invalid syntax",
            ),
            (
                "start --debug=x",
                "invalid argument \"x\" for \"--debug\" flag: strconv.ParseBool: parsing \"x\": invalid syntax",
            ),
        ] {
            assert_eq!(error_of(line), error, "{line}");
        }
    }

    #[test]
    fn help_is_shown_on_request_and_without_a_subcommand() {
        for line in ["", "bad", "--help", "--debug start"] {
            let Err(Stop::Help(text)) = read(line) else { panic!("{line}") };
            assert!(text.starts_with("thing related command\n\nUsage:\n"), "{line}: {text}");
        }
        for line in ["start -h", "start --help", "start --bad=1 -h"] {
            match read(line) {
                Err(Stop::Help(text)) => {
                    let expected = "start the thing\n\nUsage:\n  etcd thing start [flags]\n\nFlags:\n\
                        \x20     --debug               say more\n\
                        \x20     --endpoints strings   where (default [a:1])\n\
                        \x20 -h, --help                help for start\n\
                        \x20     --max uint32          how many (default 7)\n\
                        \x20     --wait duration       how long (default 1m0s)\n";
                    assert_eq!(text, expected);
                }
                Err(Stop::Usage { error, .. }) => assert_eq!(error, "unknown flag: --bad"),
                Ok(values) => panic!("{line}: {values:?}"),
            }
        }
    }
}
