//! `ETCD_START_FROM_SNAPSHOT`: restores a member without data, unless the other members have seen it run.
//!
//! The variable usually stays set. A member that then loses its volume would restore the file, which may be a newer one by then,
//! under its old id, and serve other data than its peers.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use super::restored_mark::restore_once;
use super::{Signals, create_data_dir};
use crate::member::Member;

/// Flags that `etcdutl snapshot restore` has too, other than directories.
const RESTORE_FLAGS: &[&str] =
    &["name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];

/// A temporary folder in the data directory, for certificates that `etcd ask-peers` generates. A restore needs an empty directory,
/// and the container may have no other place to write to.
const SCRATCH: &str = "ask-peers.tmp";

/// Writes the member's data directory from a snapshot, or lets the member join its cluster if that runs already.
pub(super) fn restore(member: &mut Member, snapshot: &Path, signals: &Signals) -> Result<()> {
    let data = create_data_dir(&member.data_dir())?;
    remove_empty_member(&data)?;
    match ask_peers(member, &data, &[], signals)?.trim() {
        "new" => {}
        "added" => {
            eprintln!(
                "entrypoint: the snapshot is not restored: this member joins a running cluster"
            );
            return member.join_existing_cluster();
        }
        "late" => {
            eprintln!(
                "entrypoint: the snapshot is not restored: the cluster has started, and this member gets its data from the leader"
            );
            member.override_flag("initial-cluster-state", "existing");
            return Ok(());
        }
        verdict @ ("started" | "removed") => bail!(
            "{} is not restored: the other members report that this member was {verdict} before, so its data would differ from \
             theirs. To replace it, run `etcdctl member remove` (if it is still listed) and `etcdctl member add`, and start it \
             again. To restore the whole cluster, stop all members and move their data away first",
            snapshot.display()
        ),
        other => bail!("unexpected output of etcd ask-peers: {other:?}"),
    }
    restore_once(member, snapshot, || {
        let mut command = restore_command(member, &data);
        let status = signals.wait(&mut command.arg(snapshot).spawn().context("run etcdutl")?)?;
        ensure!(status.success(), "etcdutl could not restore {}: {status}", snapshot.display());
        Ok(())
    })
}

/// Fails if the member would create an empty cluster beside the backups of an earlier one. If a peer knows this member, `etcd` decides.
pub(super) fn check_store(member: &Member, signals: &Signals) -> Result<()> {
    let data = create_data_dir(&member.data_dir())?;
    ask_peers(member, &data, &[("RETCD_PLANNED_EMPTY_START", "true")], signals).map(drop)
}

/// Removes the empty folders that a refused or interrupted start leaves behind.
pub(super) fn remove_empty_member(data: &Path) -> Result<()> {
    for folder in ["member/snap", "member"] {
        allow_missing(fs::remove_dir(data.join(folder)))
            .with_context(|| format!("remove {folder} in {}", data.display()))?;
    }
    Ok(())
}

/// Returns `etcdutl snapshot restore` with this member's flags. The caller adds the source.
pub(super) fn restore_command(member: &Member, data: &Path) -> Command {
    let mut command = Command::new("etcdutl");
    command.args(["snapshot", "restore", "--data-dir"]).arg(data);
    if let Some(wal) = member.wal_dir() {
        command.arg("--wal-dir").arg(wal);
    }
    for flag in RESTORE_FLAGS {
        command.args(member.value(flag).map(|value| format!("--{flag}={value}")));
    }
    // etcd derives this default from the member's name and URLs; etcdutl does not.
    if member.value("initial-cluster").is_none() {
        let name = member.value("name").unwrap_or("default");
        let urls = member.value("initial-advertise-peer-urls").unwrap_or("http://localhost:2380");
        let entries: Vec<String> = urls.split(',').map(|url| format!("{name}={url}")).collect();
        command.arg(format!("--initial-cluster={}", entries.join(",")));
    }
    command
}

/// Returns the output of `etcd ask-peers`, which waits until a majority of the members is there, and checks the backup store.
fn ask_peers(
    member: &Member,
    data: &Path,
    planned: &[(&str, &str)],
    signals: &Signals,
) -> Result<String> {
    let has_peers = member.value("initial-cluster").is_some_and(|members| members.contains(','));
    if !has_peers && !member.may_have_store() {
        return Ok("new".to_owned());
    }
    let scratch = data.join(SCRATCH);
    let mut command = Command::new("etcd");
    member.configure(command.arg("ask-peers"));
    command.envs(planned.iter().copied());
    command.env_remove("ETCD_DATA_DIR").arg("--data-dir").arg(&scratch).stdout(Stdio::piped());
    let mut child = command.spawn().context("run etcd")?;
    let status = signals.wait(&mut child);
    allow_missing(fs::remove_dir_all(&scratch))
        .with_context(|| format!("remove {}", scratch.display()))?;
    let status = status?;
    ensure!(status.success(), "the member does not start, for the reason above: {status}");
    let mut verdict = String::new();
    let mut output = child.stdout.take().context("etcd has no output")?;
    output.read_to_string(&mut verdict).context("read the output of etcd")?;
    Ok(verdict)
}

pub(super) fn allow_missing(removed: io::Result<()>) -> io::Result<()> {
    removed
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_member_restores_without_an_initial_cluster() {
        let arguments =
            ["--name=kv-0", "--initial-advertise-peer-urls=http://a:1"].map(String::from);
        let root = Path::new("/nonexistent");
        let member = Member::new(arguments.into(), std::iter::empty(), root).unwrap();
        let command = restore_command(&member, root);
        assert!(command.get_args().any(|argument| argument == "--initial-cluster=kv-0=http://a:1"));
    }
}
