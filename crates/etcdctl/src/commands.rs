//! The commands. Each module checks its arguments, makes the calls and prints the answers.
//!
//! As in etcdctl, arguments are checked before the environment is read and the client is made. This order decides which of two
//! errors is shown.

pub(crate) mod alarm;
pub(crate) mod auth;
mod bulk;
pub(crate) mod changes;
pub(crate) mod check;
mod compare_hashes;
pub(crate) mod concurrency;
pub(crate) mod config;
pub(crate) mod defrag;
pub(crate) mod del;
pub(crate) mod doctor;
pub(crate) mod downgrade;
pub(crate) mod endpoint;
mod errors;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod ls;
pub(crate) mod make_mirror;
pub(crate) mod member;
pub(crate) mod move_leader;
mod operations;
pub(crate) mod revert;
pub(crate) mod selection;
pub(crate) mod snapshot;
pub(crate) mod snapshot_create;
pub(crate) mod top;
pub(crate) mod transfer;
pub(crate) mod txn;
pub(crate) mod watch;

pub(crate) use member::check_urls;

use std::pin::Pin;

use client::Client;
use cmdline::{Action, Command, completion};

use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::output::{self, Answer, Format, Style};
use crate::password::Prompt;
use crate::terminal;
use crate::{Exit, Failure};
use crate::{help, hint};

type Outcome = Result<(), Failure>;

/// Runs the command that was asked for.
pub(crate) fn dispatch(invocation: &Invocation<'_>, commit: &str) -> Outcome {
    let action = invocation.path.last().map_or(Action::Group, |command| command.action);
    if invocation.flags.bool("help") {
        return show_help(&invocation.path);
    }
    match action {
        Action::Group => {
            etcdutl::check_group(invocation).map_err(crate::command_line::report)?;
            show_help(&invocation.path)
        }
        Action::Version => {
            cmdline::refuse_surplus(&invocation.arguments, 0)?;
            let banner = etcdutl::version::banner("etcdctl", &invocation.flags, commit);
            terminal::out(banner.as_bytes());
            Ok(())
        }
        Action::Completion(shell) => {
            cmdline::refuse_surplus(&invocation.arguments, 0)?;
            let has_descriptions = !invocation.flags.bool("no-descriptions");
            terminal::out(completion::script(shell, "etcdctl", has_descriptions).as_bytes());
            Ok(())
        }
        Action::Run(run) => run(invocation),
    }
}

fn show_help(path: &[&Command]) -> Outcome {
    terminal::out(help::help(path).as_bytes());
    Ok(())
}

/// `options`
pub(crate) fn options(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    terminal::out(help::options().as_bytes());
    Ok(())
}

/// `help [command...]`
pub(crate) fn help_command(invocation: &Invocation<'_>) -> Outcome {
    let Some(root) = invocation.path.first().copied() else { return Ok(()) };
    let path = cmdline::help_topic(root, &invocation.arguments).unwrap_or_else(|unknown| {
        terminal::error_line(&unknown);
        vec![root]
    });
    show_help(&path)
}

/// Reads the global settings, and runs a command's calls.
fn run<F, U>(invocation: &Invocation<'_>, command: F) -> Outcome
where
    F: FnOnce(Globals) -> U,
    U: Future<Output = Outcome>,
{
    run_with(invocation, Prompt::Output, command)
}

/// Like [`run`], for a command that needs a standard stream for its data.
fn run_with<F, U>(invocation: &Invocation<'_>, prompt: Prompt, command: F) -> Outcome
where
    F: FnOnce(Globals) -> U,
    U: Future<Output = Outcome>,
{
    let globals = Globals::read(invocation, prompt)?;
    let outcome = block_on(Box::pin(command(globals.clone())));
    // The hints come first, because scripts expect etcd's error in the last line.
    if let Err(failure) = &outcome {
        for hint in hint::explain(invocation, &globals, failure) {
            terminal::error_line(&format!("Hint: {hint}"));
        }
    }
    outcome
}

/// Uses two threads, since the terminal may block one of them. The future is boxed, so that the runtime's code is compiled once.
pub(crate) fn block_on(calls: Pin<Box<dyn Future<Output = Outcome> + '_>>) -> Outcome {
    // tokio would panic instead.
    if let Err(error) = std::thread::Builder::new().spawn(|| ()) {
        return Err(Failure::error(format!(
            "cannot start a thread: {error}; check the limit on processes, and that seccomp allows clone3"
        )));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| Failure::error(format!("start the runtime: {error}")))?;
    let outcome = runtime.block_on(calls);
    // Do not wait for tasks that are blocked by the terminal or a server.
    runtime.shutdown_background();
    outcome
}

/// Prints an answer in the style asked for.
fn show(answer: Answer<'_>, style: Style) -> Outcome {
    let rendered = output::render(answer, style)?;
    terminal::err(&rendered.err);
    terminal::out_shown(&rendered.out);
    Ok(())
}

/// Returns whether to print JSON, for a command that has only two formats.
fn is_json(globals: &Globals, command: &str) -> Result<bool, Failure> {
    match globals.style.format {
        Format::Simple => Ok(false),
        Format::Json => Ok(true),
        Format::Fields | Format::Table | Format::Protobuf => {
            Err(Failure::new(Exit::BadFeature, format!("{command} prints only simple or json")))
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Makes a call to each endpoint, and returns the answers in the order of the endpoints. All calls run at the same time, so
/// endpoints that are down cost the command's time only once.
async fn ask_each<T, U>(
    client: &Client,
    endpoints: Vec<String>,
    call: impl Fn(Client) -> U,
) -> Result<Vec<(String, client::Result<T>)>, Failure>
where
    T: Send + 'static,
    U: Future<Output = client::Result<T>> + Send + 'static,
{
    let mut asked = Vec::new();
    for endpoint in endpoints {
        let answer = tokio::spawn(call(member_at(client, &endpoint)?));
        asked.push((endpoint, answer));
    }
    let mut answers = Vec::new();
    for (endpoint, answer) in asked {
        answers.push((endpoint, answer.await.map_err(Failure::error)?));
    }
    Ok(answers)
}

/// A client for one endpoint, with the token and the time limit of `client`.
fn member_at(client: &Client, endpoint: &str) -> Result<Client, Failure> {
    client.at(endpoint).map_err(|error| Failure::new(Exit::BadConnection, error))
}

/// The endpoints to use: with `--cluster` those of the member list, otherwise those that were given.
async fn endpoints_of(
    invocation: &Invocation<'_>,
    globals: &Globals,
) -> Result<Vec<String>, Failure> {
    if !crate::globals::is_for_cluster(invocation) {
        return Ok(globals.endpoints.clone());
    }
    let list = globals.client().await?.member_list(true).await.map_err(|error| {
        Failure::error(format!("failed to fetch endpoints from etcd cluster member list: {error}"))
    })?;
    Ok(list.members.into_iter().flat_map(|member| member.client_urls).collect())
}
