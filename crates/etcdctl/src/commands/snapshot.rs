//! `snapshot save`: streams a member's backend into a file. `snapshot status` and `snapshot restore` are those of etcdutl.
//!
//! The file gets its final name only when it is complete and synced. Until then it is called `<name>.part`, and it is removed
//! if anything fails. An existing file or symlink of that name is replaced, never written to: it may belong to another user.
//!
//! Upstream: client/v3/snapshot/v3_snapshot.go (3.6.17).

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use client::Client;
use etcdutl::progress::Progress;

use super::operations::{NEEDS_ROOT, lacks_permission};
use super::{Outcome, run, text};
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::log::Line;
use crate::terminal;
use crate::{Exit, Failure};

const CALLER: &str = "etcdctl/snapshot.rs";

/// The size of a database is a multiple of this. The stream ends with the database's SHA-256, so the length of a complete
/// stream leaves [`SHA256_BYTES`] as the remainder.
const PAGE_BYTES_MIN: u64 = 512;
const SHA256_BYTES: u64 = 32;

const OPENING_HEAD_START: Duration = Duration::from_millis(5);

/// Time for the response of each further endpoint, once one is chosen.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn save(invocation: &Invocation<'_>) -> Outcome {
    let usage = match etcdutl::version::of_archive().snapshot_save_names_argument() {
        true => "snapshot save expects one argument <filename>",
        false => "snapshot save expects one argument",
    };
    let path = text(invocation.only_argument(usage)?);
    run(invocation, async |mut globals| {
        // etcd refuses these too. But all other commands need several endpoints in the variable.
        if globals.endpoints.len() > 1 && !invocation.flags.is_given("endpoints") {
            globals.endpoints = vec![current_endpoint(&globals).await?];
            globals.restart_deadline();
        }
        let [endpoint] = globals.endpoints.as_slice() else {
            let endpoints = globals.endpoints.join(" ");
            return Err(interrupted(format!(
                "snapshot must be requested to one selected node, not multiple [{endpoints}]"
            )));
        };
        refuse_special_file(&path)?;
        let mut client = globals.client().await?;
        client.connected().await.map_err(interrupted)?;
        if !globals.has_command_timeout {
            // The download may take long, the connection may not.
            client = client.with_deadline(None);
        }
        let partial = format!("{path}.part");
        let file = create(&partial)?;
        let created = file.metadata().map_err(|error| interrupted(gotext::system_error(&error)))?;
        let outcome = fetch(&globals, &client, endpoint, file, &partial, &path).await;
        if outcome.is_err() && check_not_replaced(&created, &partial).is_ok() {
            // Best effort: the reason for the failure is what the user needs.
            let _ = std::fs::remove_file(&partial);
        }
        let version = outcome?;
        terminal::out_line(&format!("Snapshot saved at {path}"));
        if !version.is_empty() {
            terminal::out_line(&format!("Server version {version}"));
        }
        Ok(())
    })
}

/// Returns a voter that has completed a linearizable read, so its snapshot has all writes that were acknowledged until now. All endpoints
/// that respond must be in one cluster.
async fn current_endpoint(globals: &Globals) -> Result<String, Failure> {
    let mut requests = tokio::task::JoinSet::new();
    for endpoint in globals.endpoints.clone() {
        let globals = globals.clone();
        requests.spawn(async move {
            let list = async {
                globals
                    .quiet_client_at(std::slice::from_ref(&endpoint))
                    .await?
                    .member_list(true)
                    .await
            };
            (list.await, endpoint)
        });
    }
    let refuse = |reason: &str| {
        interrupted(format!(
            "{reason}. To choose the member, run: etcdctl --endpoints ONE_URL snapshot save FILE"
        ))
    };
    let (mut cluster, mut chosen, mut errors) = (None, None, Vec::new());
    let mut denial = None;
    while let Ok(Some(result)) = tokio::time::timeout(
        if chosen.is_some() { OTHERS_TIMEOUT } else { Duration::MAX },
        requests.join_next(),
    )
    .await
    {
        match result.map_err(interrupted)? {
            (Err(error), _) if lacks_permission(&error) => denial = Some(error),
            (Err(error), endpoint) => errors.push(format!("{endpoint}: {error}")),
            (Ok(list), endpoint) => {
                let header = list.header.unwrap_or_default();
                if list
                    .members
                    .iter()
                    .any(|member| member.id == header.member_id && !member.is_learner)
                {
                    chosen.get_or_insert(endpoint);
                }
                let found = (header.cluster_id, list.members);
                if *cluster.get_or_insert_with(|| found.clone()) != found {
                    return Err(refuse("the endpoints report different clusters or members"));
                }
            }
        }
    }
    if let (None, Some(error)) = (&chosen, denial) {
        return Err(call_failure(error));
    }
    chosen.ok_or_else(|| {
        refuse(&format!(
            "no endpoint is a voter that is known to be up to date ({})",
            errors.join("; ")
        ))
    })
}

pub(crate) fn status(invocation: &Invocation<'_>) -> Outcome {
    terminal::error_line("Deprecated: Use `etcdutl snapshot status` instead.\n");
    etcdutl::status(invocation)
}

pub(crate) fn restore(invocation: &Invocation<'_>) -> Outcome {
    terminal::error_line("Deprecated: Use `etcdutl snapshot restore` instead.\n");
    etcdutl::restore(invocation)
}

/// Returns the version that [`Received`] has.
async fn fetch(
    globals: &Globals,
    client: &Client,
    endpoint: &str,
    mut file: File,
    partial: &str,
    path: &str,
) -> Result<String, Failure> {
    let start = Instant::now();
    log("created temporary db file").text("path", partial).print();

    let streaming = stream_into(client, &mut file, endpoint);
    let Received { size_bytes, version } = if globals.has_command_timeout {
        // Opening the stream has the same time limit and a better error, so it must notice first.
        let limit = globals.command_timeout + OPENING_HEAD_START;
        let outcome = tokio::time::timeout(limit, streaming).await;
        outcome.map_err(|_| interrupted("context deadline exceeded"))??
    } else {
        streaming.await?
    };
    if size_bytes % PAGE_BYTES_MIN != SHA256_BYTES {
        return Err(interrupted(format!("sha256 checksum not found [bytes: {size_bytes}]")));
    }
    file.sync_all().map_err(|error| interrupted(gotext::system_error(&error)))?;
    let mut line = log("fetched snapshot")
        .text("endpoint", endpoint)
        .text("size", &gotext::format_bytes(size_bytes))
        .text("took", &gotext::format_ago(start.elapsed()));
    if !version.is_empty() {
        line = line.text("etcd-version", &version);
    }
    line.print();
    finish(file, partial, path).map_err(|error| {
        interrupted(format!(
            "could not rename {partial} to {path} ({})",
            gotext::system_error(&error)
        ))
    })?;
    log("saved").text("path", path).print();
    Ok(version)
}

/// Refuses a path with a device, pipe or socket, which the snapshot would replace. With etcd's own tool, root can lose
/// `/dev/null` that way, and then most programs of the machine fail.
fn refuse_special_file(path: &str) -> Outcome {
    match std::fs::metadata(path) {
        Ok(found) if !found.is_file() && !found.is_dir() => {
            Err(interrupted(format!("{path} is not a regular file: a snapshot cannot replace it")))
        }
        // A directory fails later with etcd's error, when it would be replaced. A missing file is created.
        _ => Ok(()),
    }
}

/// Creates the file so that only its owner can read it: a backup holds all data.
fn create(partial: &str) -> Result<File, Failure> {
    let create = || OpenOptions::new().write(true).create_new(true).mode(0o600).open(partial);
    let created = match create() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            std::fs::remove_file(partial).and_then(|()| create())
        }
        created => created,
    };
    created.map_err(|error| {
        let reason = format!("open {partial}: {}", gotext::system_error(&error));
        interrupted(format!("could not open {partial} ({reason})"))
    })
}

/// Fails if another `snapshot save` has taken the temporary name, whose file may be incomplete.
fn check_not_replaced(own: &Metadata, partial: &str) -> io::Result<()> {
    let found = std::fs::symlink_metadata(partial)?;
    match (own.dev(), own.ino()) == (found.dev(), found.ino()) {
        true => Ok(()),
        false => Err(io::Error::other("another process has replaced the file")),
    }
}

/// A snapshot that has arrived.
struct Received {
    size_bytes: u64,
    /// Storage version of the member's database; empty for members of etcd 3.5, which has none.
    version: String,
}

async fn stream_into(
    client: &Client,
    file: &mut File,
    endpoint: &str,
) -> Result<Received, Failure> {
    let mut stream = client.snapshot().await.map_err(|error| {
        Line::new("error", Some("client"), CALLER, "streamer failed to create ClientStream")
            .text("error", &error.grpc_text())
            .print();
        call_failure(error)
    })?;
    client_log("opened snapshot stream; downloading").print();
    log("fetching snapshot").text("endpoint", endpoint).print();
    let mut received = Received { size_bytes: 0, version: String::new() };
    let progress = Progress::of_bytes("Saving the snapshot");
    while let Some(chunk) = stream.message().await.map_err(call_failure)? {
        file.write_all(&chunk.blob).map_err(|error| interrupted(gotext::system_error(&error)))?;
        received.size_bytes += chunk.blob.len() as u64;
        progress.set(received.size_bytes, received.size_bytes + chunk.remaining_bytes);
        if received.version.is_empty() {
            received.version = chunk.version;
        }
    }
    client_log("completed snapshot read; closing").print();
    Ok(received)
}

/// Gives the file its final name, durably.
fn finish(file: File, partial: &str, path: &str) -> io::Result<()> {
    check_not_replaced(&file.metadata()?, partial)?;
    // Some network and FUSE file systems cannot rename an open file.
    drop(file);
    std::fs::rename(partial, path)?;
    let directory = match Path::new(path).parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    match File::open(directory) {
        // A directory without read permission cannot be synced. Journaling file systems commit the rename with the file.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            File::open(path)?.sync_all()
        }
        directory => vfs::if_supported(directory?.sync_all()),
    }
}

fn log(message: &str) -> Line {
    Line::new("info", None, CALLER, message)
}

fn client_log(message: &str) -> Line {
    Line::new("info", Some("client"), CALLER, message)
}

/// The first line is etcd's. A second one names the permission, if that is missing.
fn call_failure(error: client::Error) -> Failure {
    if lacks_permission(&error) {
        return interrupted(format!("{error}\n{NEEDS_ROOT}."));
    }
    interrupted(error)
}

fn interrupted(reason: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Interrupted, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_save_does_not_replace_a_device() {
        assert!(refuse_special_file("/dev/null").is_err());
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("db");
        let path = path.to_str().unwrap();
        assert!(refuse_special_file(path).is_ok());
        std::fs::write(path, "an older snapshot").unwrap();
        assert!(refuse_special_file(path).is_ok());
    }
}
