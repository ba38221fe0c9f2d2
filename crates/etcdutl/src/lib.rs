//! `etcdutl`: works on the files of members that do not run, with the flags, outputs and exit codes of etcd 3.5. Commands that 3.5
//! does not have are like those of the first version with them.
//!
//! How a command runs: `spec` has the table of commands and flags, by which [`pflag`] parses the arguments; a module of its own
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
mod check_v2store;
mod compressed;
mod defrag;
mod describe;
mod entries;
mod files;
mod hashkv;
mod help;
mod input;
mod lock;
mod log;
mod migrate;
mod migrate_v2;
mod output;
mod places;
mod recover;
mod restore;
mod rows;
mod spec;
mod status;
mod stream;
pub mod version;

use std::ffi::OsString;
use std::io::Write as _;

use gotext::strconv;
use pflag::{Exit, Failure, Kind, Refusal, Strconv, completion};

use crate::spec::{Action, COMMON};

pub use archived::{Database, STORE_FLAGS, database_at};
pub use backup::{BackupPaths, copy_member};
pub use defrag::defrag;
pub use restore::restore;
pub use spec::RESTORE;
pub use status::status;

/// A command to run: of `etcdutl`, or of another program that has the same flags.
type Invocation<'s, A = Action> = pflag::Invocation<'s, A>;
type Outcome = Result<(), Failure>;

/// Converts the values of flags, for all tools of etcd.
pub const STRCONV: Strconv = Strconv {
    quote: |text| strconv::quote(text.as_bytes()),
    parse_bool: strconv::parse_bool,
    parse_int,
    parse_duration: strconv::parse_duration,
};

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
    if let Some(answer) = completion::answer(&root, COMMON, arguments) {
        return print(&answer);
    }
    let invocation = pflag::parse_command(&root, COMMON, arguments, &STRCONV).map_err(refuse)?;
    let Some(command) = invocation.path.last().copied() else { return Ok(()) };
    if invocation.flags.bool("help") {
        return print(&help::usage(&invocation.path));
    }
    let is_restore_plan =
        command.action == Action::SnapshotRestore && invocation.flags.bool("dry-run");
    let required = command.action.required_flags().iter();
    let missing: Vec<String> = required
        .filter(|name| !invocation.flags.is_given(name) && !is_restore_plan)
        .map(|name| format!("{name:?}"))
        .collect();
    if !missing.is_empty() {
        let text = format!("required flag(s) {} not set", missing.join(", "));
        return Err(refuse(Refusal { text, path: Some(invocation.path) }));
    }
    lock::wait(&invocation);
    match command.action {
        Action::Group => print(&help::usage(&invocation.path)),
        Action::Completion(shell) => {
            let has_descriptions = !invocation.flags.bool("no-descriptions");
            print(&completion::script(shell, "etcdutl", has_descriptions))
        }
        Action::Help => {
            let path = pflag::help_topic(&root, &invocation.arguments).unwrap_or_else(|unknown| {
                print_error(&format!("{unknown}\n"));
                vec![&root]
            });
            print(&help::usage(&path))
        }
        Action::Version => print(&version::banner("etcdutl", &invocation.flags, commit)),
        Action::CheckData => check::data(&invocation),
        Action::CheckStore => archived::check_store(&invocation),
        Action::Log => entries::log(&invocation),
        Action::Db => rows::db(&invocation),
        Action::SnapshotStatus => status(&invocation),
        Action::SnapshotDelete => archived::delete(&invocation),
        Action::SnapshotExport => archived::export(&invocation),
        Action::SnapshotPrune => archived::prune(&invocation),
        Action::SnapshotList => archived::list(&invocation),
        Action::SnapshotRestore => archived::restore(&invocation),
        Action::Defrag => defrag::command(&invocation),
        Action::HashKv => hashkv::hashkv(&invocation),
        Action::Bbolt(action) => bbolt::run(&invocation, action),
        Action::Pki(action) => certificates::run(&invocation, action),
        Action::Recover => recover::recover(&invocation),
        Action::Backup => backup::backup(&invocation),
        Action::CheckV2Store => check_v2store::check_v2store(&invocation),
        Action::Migrate => migrate::migrate(&invocation),
        Action::MigrateV2 => migrate_v2::migrate_v2(&invocation),
    }
}

/// Prints why the command line is invalid, as etcdutl's library does. The caller prints the returned failure too, since etcdutl
/// shows the error twice.
fn refuse(refusal: Refusal<'_, Action>) -> Failure {
    let Refusal { text, path } = refusal;
    let advice = match path {
        None => "Run 'etcdutl --help' for usage.".to_owned(),
        Some(path) => help::usage(&path),
    };
    print_error(&format!("Error: {text}\n{advice}\n"));
    Failure::error(text)
}

/// Parses a number for a flag. Numbers that are not negative have 63 bits here, and 64 in etcd.
fn parse_int(kind: Kind, text: &str) -> Result<i64, String> {
    if kind == Kind::Int {
        return strconv::parse_int(text, 0);
    }
    let number = strconv::parse_uint(text, 0)?;
    i64::try_from(number).map_err(|_| {
        let quoted = strconv::quote(text.as_bytes());
        format!("strconv.ParseUint: parsing {quoted}: value out of range")
    })
}

/// Writes to standard output. If the reader is gone, the command fails without a message.
fn print(text: &str) -> Outcome {
    let mut stdout = std::io::stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|_| Failure::silent(Exit::Error))
}

/// Writes to standard error. Errors are ignored: there is no other place to report them.
fn print_error(text: &str) {
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}

/// Returns the only argument, or `complaint` as the error if there is not exactly one.
fn only_argument<'i, A>(
    invocation: &'i Invocation<'_, A>,
    complaint: &str,
) -> Result<&'i [u8], Failure> {
    match invocation.arguments.as_slice() {
        [only] => Ok(only),
        _ => Err(Failure::arguments(complaint)),
    }
}
