//! `etcdutl`: works on the files of members that do not run, with the flags, outputs and exit codes of etcd 3.5. Commands that 3.5
//! does not have are like those of the first version with them. [`version`] selects the outputs of a later version.
//!
//! How a command runs: `spec` has the table of commands and flags, by which [`cmdline`] parses the arguments; a module of its own
//! checks the arguments, calls the crate that does the work, and prints the result. `log` prints the progress of long commands.
//!
//! As in etcd, `etcdctl` still has some of these commands. It calls the same functions: [`status()`], [`restore()`] and [`defrag()`].
//!
//! Upstream: etcdutl (3.5.30).

mod archived;
mod backup;
mod bbolt;
mod certificates;
mod check;
mod check_settings;
mod check_v2store;
mod compressed;
mod defrag;
mod describe;
mod entries;
mod exposure;
mod files;
mod hashkv;
mod help;
mod in_place;
mod input;
pub mod layout;
mod lock;
mod log;
mod migrate;
mod migrate_v2;
mod output;
mod places;
pub mod progress;
mod recover;
mod restore;
mod rows;
mod spec;
mod status;
mod stream;
pub mod terminal;
pub mod version;
mod work_tree;

use std::ffi::OsString;
use std::io::Write as _;

use cmdline::{Action, Exit, Failure, Invocation, Refusal, completion};

pub use archived::{ArchivedLog, Database, LogSpan, LoggedRevision, STORE_FLAGS, database_at};
pub use backup::copy_member;
pub use defrag::defrag;
pub use restore::restore;
pub use spec::RESTORE;
pub use status::status;

type Outcome = Result<(), Failure>;

/// Runs `etcdutl` with these arguments. Prints the reason of a failure. The binary was built from `commit`.
pub fn run(arguments: &[OsString], commit: &str) -> Exit {
    match dispatch(arguments, commit) {
        Ok(()) => Exit::Success,
        Err(failure) => {
            if let Some(line) = failure.line() {
                print_error(&format!("{line}\n"));
            }
            failure.exit
        }
    }
}

fn dispatch(arguments: &[OsString], commit: &str) -> Outcome {
    let root = spec::root();
    let common = [&[spec::HELP], &spec::global()[..]].concat();
    if let Some(answer) = completion::answer(&root, &common, arguments, &|_, _| None) {
        return print(&answer);
    }
    let invocation = cmdline::parse_command(&root, &common, arguments).map_err(refuse)?;
    let Some(command) = invocation.path.last().copied() else { return Ok(()) };
    if invocation.flags.bool("help") {
        return print(&help::usage(&invocation.path));
    }
    let has_no_target = command.name == "restore"
        && (invocation.flags.bool("dry-run") || invocation.flags.bool("in-place"));
    let required = command.required.iter();
    let missing: Vec<String> = required
        .filter(|name| !invocation.flags.is_given(name) && !has_no_target)
        .map(|name| format!("{name:?}"))
        .collect();
    if !missing.is_empty() {
        let text = format!("required flag(s) {} not set", missing.join(", "));
        return Err(refuse(Refusal { text, path: Some(invocation.path) }));
    }
    if command.arguments.is_empty() && command.commands.is_empty() {
        cmdline::refuse_surplus(&invocation.arguments, 0)?;
    }
    lock::wait(&invocation);
    match command.action {
        Action::Group => {
            check_group(&invocation).map_err(refuse)?;
            print(&help::usage(&invocation.path))
        }
        Action::Completion(shell) => {
            let has_descriptions = !invocation.flags.bool("no-descriptions");
            print(&completion::script(shell, "etcdutl", has_descriptions))
        }
        Action::Version => print(&version::banner("etcdutl", &invocation.flags, commit)),
        Action::Run(run) => run(&invocation),
    }
}

/// Checks a command line that ends at a group of commands. A further word is a mistyped command, for which etcd's tools exit with 0.
pub fn check_group<'s>(invocation: &Invocation<'s>) -> Result<(), Refusal<'s>> {
    check_shell(invocation)?;
    let Some(word) = invocation.arguments.iter().find(|word| !word.is_empty()) else {
        return Ok(());
    };
    let names: Vec<&str> = invocation.path.iter().map(|command| command.name).collect();
    let word = gotext::strconv::quote(word);
    let text = format!("unknown command {word} for \"{}\"", names.join(" "));
    Err(Refusal { text, path: Some(invocation.path.clone()) })
}

/// From 3.6 on, `completion` is no group, but takes the shell as its argument.
fn check_shell<'s>(invocation: &Invocation<'s>) -> Result<(), Refusal<'s>> {
    let [root, group] = invocation.path[..] else { return Ok(()) };
    if group.name != "completion" || !version::of_archive().parser_counts_arguments() {
        return Ok(());
    }
    check_one_argument(invocation)?;
    let shell = gotext::strconv::quote(&invocation.arguments.concat());
    let text = format!("invalid argument {shell} for \"{} completion\"", root.name);
    Err(Refusal { text, path: Some(invocation.path.clone()) })
}

/// Refuses any other number of arguments than one, in the versions whose parser counts them.
fn check_one_argument<'s>(invocation: &Invocation<'s>) -> Result<(), Refusal<'s>> {
    let count = invocation.arguments.len();
    if count == 1 || !version::of_archive().parser_counts_arguments() {
        return Ok(());
    }
    let text = format!("accepts 1 arg(s), received {count}");
    Err(Refusal { text, path: Some(invocation.path.clone()) })
}

/// `help [command...]`
fn help_command(invocation: &Invocation<'_>) -> Outcome {
    let Some(root) = invocation.path.first().copied() else { return Ok(()) };
    let path = cmdline::help_topic(root, &invocation.arguments).unwrap_or_else(|unknown| {
        print_error(&format!("{unknown}\n"));
        vec![root]
    });
    print(&help::usage(&path))
}

/// Prints why the command line is invalid, as etcdutl's library does. The caller prints the returned failure too, since etcdutl
/// shows the error twice.
fn refuse(refusal: Refusal<'_>) -> Failure {
    let Refusal { text, path } = refusal;
    let advice = match path {
        None => "Run 'etcdutl --help' for usage.".to_owned(),
        Some(path) => help::usage(&path),
    };
    print_error(&format!("Error: {text}\n{advice}\n"));
    Failure::error(text)
}

/// Writes to standard output. If the reader is gone, the command fails without a message.
fn print(text: &str) -> Outcome {
    let mut stdout = std::io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|_| Failure::silent(Exit::Error))
}

/// Writes to standard error. Errors are ignored: there is no other place to report them.
fn print_error(text: &str) {
    let _ = progress::suspend(|| std::io::stderr().lock().write_all(text.as_bytes()));
}
