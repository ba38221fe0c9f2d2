//! `watch` and `exec-watch`. An interrupt ends both with exit code 0.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use tokio::process::Command;

use super::cluster::{Call, CallError, Cluster};
use super::keys::{Response, format, key, path};
use super::syntax::Invocation;
use super::url::encode_form;
use super::{Failure, Outcome};
use crate::terminal;

/// Follows the changes of a key.
struct Watcher {
    cluster: Cluster,
    path: Vec<u8>,
    recursive: bool,
    /// The first index to report; 0 for the next change.
    from: u64,
}

impl Watcher {
    fn new(cluster: Cluster, key: &[u8], recursive: bool, after: u64) -> Self {
        let from = if after == 0 { 0 } else { after.wrapping_add(1) };
        Self { cluster, path: path(key), recursive, from }
    }

    async fn next(&mut self) -> Result<Response, Failure> {
        loop {
            let query = encode_form(vec![
                ("wait", b"true".to_vec()),
                ("waitIndex", self.from.to_string().into_bytes()),
                ("recursive", self.recursive.to_string().into_bytes()),
            ]);
            let path = self.path.clone();
            let call = Call { method: "GET", path, query, waits: true, ..Call::default() };
            let reply = self.cluster.ask(&call, None).await;
            match reply.and_then(|reply| Response::read(&reply)) {
                Ok(response) => {
                    self.from = response.node.modified_index + 1;
                    return Ok(response);
                }
                // The server ended the request without a change.
                Err(CallError::EmptyBody) => {}
                Err(error) => return Err(Failure::of_call(&error)),
            }
        }
    }
}

pub(super) async fn watch(invocation: &Invocation) -> Outcome {
    super::refuse_surplus(invocation, 1)?;
    let cluster = Cluster::open(&invocation.globals).await?;
    let flags = &invocation.flags;
    let (recursive, format) = (flags.bool("recursive"), format(invocation));
    let after = flags.int("after-index").cast_unsigned();
    let mut watcher = Watcher::new(cluster, key(invocation)?, recursive, after);
    until_interrupted(async {
        loop {
            let response = watcher.next().await?;
            if response.node.dir {
                continue;
            }
            if recursive {
                terminal::out_line(&format!("[{}] {}", response.action, response.node.key));
            }
            response.print(&format);
            if !flags.bool("forever") {
                return Ok(());
            }
        }
    })
    .await
}

pub(super) async fn exec_watch(invocation: &Invocation) -> Outcome {
    let cluster = Cluster::open(&invocation.globals).await?;
    let flags = &invocation.flags;
    let Some((key, command)) = key_and_command(&invocation.arguments) else {
        return Err(Failure::arguments("key and command to exec required"));
    };
    let after = u64::try_from(flags.int("after-index")).unwrap_or_default();
    let mut watcher = Watcher::new(cluster, key, flags.bool("recursive"), after);
    until_interrupted(async {
        loop {
            let response = watcher.next().await?;
            if response.node.dir {
                let key = response.node.key;
                terminal::error_line(&format!("Ignored dir {key} change"));
                continue;
            }
            start(command, &response)?;
        }
    })
    .await
}

/// Splits `KEY -- COMMAND...`. Without the dashes, the key stands last: etcd's library used to move it there.
fn key_and_command(arguments: &[Vec<u8>]) -> Option<(&[u8], &[Vec<u8>])> {
    let (first, rest) = arguments.split_first()?;
    let (key, command) = match rest.iter().position(|argument| argument == b"--") {
        Some(0) => (first, rest.get(1..)?),
        Some(_) => return None,
        None => arguments.split_last()?,
    };
    (!command.is_empty()).then_some((key, command))
}

/// Starts the command for a change, and does not wait for its end.
fn start(command: &[Vec<u8>], response: &Response) -> Outcome {
    let Some((program, arguments)) = command.split_first() else { return Ok(()) };
    let started = Command::new(OsStr::from_bytes(program))
        .args(arguments.iter().map(|argument| OsStr::from_bytes(argument)))
        .env("ETCD_WATCH_ACTION", &response.action)
        .env("ETCD_WATCH_MODIFIED_INDEX", response.node.modified_index.to_string())
        .env("ETCD_WATCH_KEY", &response.node.key)
        .env("ETCD_WATCH_VALUE", &response.node.value)
        .spawn();
    let mut child = started.map_err(|error| {
        let (shown, reason) = (String::from_utf8_lossy(program), gotext::system_error(&error));
        let is_missing = error.kind() == std::io::ErrorKind::NotFound;
        let text = if is_missing && !program.contains(&b'/') {
            format!("exec: {shown:?}: executable file not found in $PATH")
        } else {
            format!("fork/exec {shown}: {reason}")
        };
        Failure { exit: 1, text }
    })?;
    // Only collects the process: its exit code has no effect.
    tokio::spawn(async move { child.wait().await });
    Ok(())
}

/// Runs a command that an interrupt ends with success.
pub(super) async fn until_interrupted(command: impl Future<Output = Outcome>) -> Outcome {
    tokio::select! {
        outcome = command => outcome,
        signal = tokio::signal::ctrl_c() => {
            signal.map_err(|error| Failure::plain(format!("wait for an interrupt: {error}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_watch_finds_key_and_command() {
        let split = |words: &str| {
            let words: Vec<Vec<u8>> =
                words.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            key_and_command(&words).map(|(key, command)| {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                (text(key), command.iter().map(|word| text(word)).collect::<Vec<_>>().join(" "))
            })
        };
        let found = |key: &str, command: &str| Some((key.to_owned(), command.to_owned()));
        assert_eq!(split("/k -- sh -c x"), found("/k", "sh -c x"));
        assert_eq!(split("sh x /k"), found("/k", "sh x"));
        assert_eq!(split("/k --"), None);
        assert_eq!(split("/k /other -- sh"), None);
        assert_eq!(split("/k"), None);
    }
}
