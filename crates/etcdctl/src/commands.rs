//! The commands. Each module checks its arguments, makes the calls and prints the answers.
//!
//! As in etcdctl, arguments are checked before the environment is read and the client is made. This order decides which of two
//! errors is shown.

mod alarm;
mod auth;
mod check;
mod concurrency;
mod config;
mod defrag;
mod doctor;
mod downgrade;
mod endpoint;
mod errors;
mod kv;
mod lease;
mod make_mirror;
mod member;
mod move_leader;
mod operations;
mod revert;
mod snapshot;
mod snapshot_create;
mod top;
pub(crate) mod txn;
mod watch;

pub(crate) use member::check_urls;

use std::future::Future;

use client::Client;
use pflag::completion;

use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::help;
use crate::output::{self, Answer, Style};
use crate::spec::{Action, Command};
use crate::terminal;
use crate::{Exit, Failure};

type Outcome = Result<(), Failure>;

/// Runs the command that was asked for.
pub(crate) fn dispatch(invocation: &Invocation<'_>, commit: &str) -> Outcome {
    let action = invocation.path.last().map_or(Action::Group, |command| command.action);
    if invocation.flags.bool("help") {
        return show_help(&invocation.path);
    }
    match action {
        Action::Group => show_help(&invocation.path),
        Action::Help => help_command(invocation),
        Action::Options => {
            terminal::out(help::options().as_bytes());
            Ok(())
        }
        Action::Version => {
            let banner = etcdutl::version::banner("etcdctl", &invocation.flags, commit);
            terminal::out(banner.as_bytes());
            Ok(())
        }
        Action::Completion(shell) => {
            let has_descriptions = !invocation.flags.bool("no-descriptions");
            terminal::out(completion::script(shell, "etcdctl", has_descriptions).as_bytes());
            Ok(())
        }
        Action::Get => kv::get(invocation),
        Action::Put => kv::put(invocation),
        Action::Del => kv::del(invocation),
        Action::Txn => txn::txn(invocation),
        Action::Watch => watch::watch(invocation),
        Action::Compaction => kv::compaction(invocation),
        Action::LeaseGrant => lease::grant(invocation),
        Action::LeaseRevoke => lease::revoke(invocation),
        Action::LeaseTimeToLive => lease::time_to_live(invocation),
        Action::LeaseList => lease::list(invocation),
        Action::LeaseKeepAlive => lease::keep_alive(invocation),
        Action::MemberAdd => member::add(invocation),
        Action::MemberRemove => member::remove(invocation),
        Action::MemberUpdate => member::update(invocation),
        Action::MemberList => member::list(invocation),
        Action::MemberPromote => member::promote(invocation),
        Action::MemberReplace => member::replace(invocation),
        Action::MemberShrink => member::shrink(invocation),
        Action::EndpointHealth => endpoint::health(invocation),
        Action::EndpointStatus => endpoint::status(invocation),
        Action::EndpointHashKv => endpoint::hash_kv(invocation),
        Action::AlarmList => alarm::list(invocation),
        Action::AlarmDisarm => alarm::disarm(invocation),
        Action::Defrag => defrag::defrag(invocation),
        Action::Downgrade(action) => downgrade::downgrade(invocation, action),
        Action::SnapshotCreate => snapshot_create::create(invocation),
        Action::SnapshotSave => snapshot::save(invocation),
        Action::SnapshotStatus => snapshot::status(invocation),
        Action::SnapshotRestore => snapshot::restore(invocation),
        Action::MakeMirror => make_mirror::make_mirror(invocation),
        Action::Revert => revert::revert(invocation),
        Action::Doctor => doctor::doctor(invocation),
        Action::Top => top::top(invocation),
        Action::ConfigShow => config::show(invocation),
        Action::ConfigReload => config::reload(invocation),
        Action::CheckPerf => check::perf(invocation),
        Action::CheckDatascale => check::datascale(invocation),
        Action::AuthEnable => auth::enable(invocation),
        Action::AuthDisable => auth::disable(invocation),
        Action::AuthStatus => auth::status(invocation),
        Action::UserAdd => auth::user_add(invocation),
        Action::UserDelete => auth::user_delete(invocation),
        Action::UserGet => auth::user_get(invocation),
        Action::UserList => auth::user_list(invocation),
        Action::UserPasswd => auth::user_passwd(invocation),
        Action::UserGrantRole => auth::user_grant_role(invocation),
        Action::UserRevokeRole => auth::user_revoke_role(invocation),
        Action::RoleAdd => auth::role_add(invocation),
        Action::RoleDelete => auth::role_delete(invocation),
        Action::RoleGet => auth::role_get(invocation),
        Action::RoleList => auth::role_list(invocation),
        Action::RoleGrantPermission => auth::role_grant_permission(invocation),
        Action::RoleRevokePermission => auth::role_revoke_permission(invocation),
        Action::Lock => concurrency::lock(invocation),
        Action::Elect => concurrency::elect(invocation),
        Action::MoveLeader => move_leader::move_leader(invocation),
    }
}

fn show_help(path: &[&Command]) -> Outcome {
    terminal::out(help::help(path).as_bytes());
    Ok(())
}

/// `help [command...]`
fn help_command(invocation: &Invocation<'_>) -> Outcome {
    let Some(root) = invocation.path.first().copied() else { return Ok(()) };
    let path = pflag::help_topic(root, &invocation.arguments).unwrap_or_else(|unknown| {
        terminal::error_line(&unknown);
        vec![root]
    });
    show_help(&path)
}

/// Runs a command's calls on a runtime with two threads, since the terminal may block one of them.
fn run<F, U>(invocation: &Invocation<'_>, command: F) -> Outcome
where
    F: FnOnce(Globals) -> U,
    U: Future<Output = Outcome>,
{
    let globals = Globals::read(invocation)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| Failure::error(format!("start the runtime: {error}")))?;
    let outcome = runtime.block_on(command(globals));
    // Do not wait for tasks that are blocked by the terminal or a server.
    runtime.shutdown_background();
    outcome
}

/// Prints an answer in the style asked for.
fn show(answer: Answer<'_>, style: Style) -> Outcome {
    let rendered = output::render(answer, style)?;
    terminal::err(&rendered.err);
    terminal::out(&rendered.out);
    Ok(())
}

/// Returns the only positional argument, or `complaint` as the error if there is not exactly one.
fn only_argument<'i>(invocation: &'i Invocation<'_>, complaint: &str) -> Result<&'i [u8], Failure> {
    match invocation.arguments.as_slice() {
        [only] => Ok(only),
        _ => Err(Failure::arguments(complaint)),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// An operating system error as Go words it.
pub(crate) fn io_error_text(error: &std::io::Error) -> String {
    match error.raw_os_error() {
        // `strerror` texts begin in capitals and Rust adds the number.
        Some(_) => {
            let text = error.to_string();
            let text = text.split(" (os error").next().unwrap_or_default();
            let mut chars = text.chars();
            chars
                .next()
                .map(|first| first.to_lowercase().chain(chars).collect())
                .unwrap_or_default()
        }
        None => error.to_string(),
    }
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
