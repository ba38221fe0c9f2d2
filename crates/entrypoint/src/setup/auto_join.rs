//! With `--auto-join`, only the member that bootstraps the cluster restores a backup, or recovers the data directory of an old member.
//!
//! `etcd ask-peers` waits until it is clear whether this member bootstraps, and answers the probes until the preparation is done.
//! The verdict is final: the flags of the later `etcd` allow nothing else, so it cannot bootstrap an empty, open cluster by itself.
//!
//! A member that joins a cluster with authentication needs no preparation: it serves clients only after it has applied the cluster's
//! log, with its users. If the cluster has none, the password is new, and this member enables authentication.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::restored_mark::restore_once;
use super::snapshot::{allow_missing, remove_empty_member, restore_command};
use super::{POLL, Signals, authentication, create_data_dir, stop};
use crate::member::{AutoJoin, Member};

/// Prepares the member as its peers and its data require.
pub(super) fn prepare(member: &mut Member, settings: &AutoJoin, signals: &Signals) -> Result<()> {
    let mut command = Command::new("etcd");
    member.configure(command.arg("ask-peers"));
    command.envs(settings.planned.iter().cloned());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut asking = command.spawn().context("run etcd")?;
    let prepared = read_verdict(&mut asking, signals)
        .and_then(|verdict| follow_verdict(verdict.trim(), member, settings, signals));
    stop(&mut asking)?;
    prepared
}

fn follow_verdict(
    verdict: &str,
    member: &mut Member,
    settings: &AutoJoin,
    signals: &Signals,
) -> Result<()> {
    match verdict {
        "new" => {
            member.bootstrap_alone();
            if let Some(backup) = &settings.backup {
                let backup = backup.as_ref().map_err(|error| anyhow!("{error:#}"))?;
                let source = Path::new(backup.first().context("the restore has no source")?);
                restore_once(member, source, || restore(member, source, backup, signals))?;
            }
        }
        // A first start may have been interrupted, or the password is new in an existing cluster.
        "started" | "added-without-auth" => member.override_flag("auto-join-bootstrap", "false"),
        "added" => {
            member.override_flag("auto-join-bootstrap", "false");
            return Ok(());
        }
        "" => bail!("etcd could not ask the other members"),
        other => bail!("unexpected output of etcd ask-peers: {other:?}"),
    }
    match &member.root_password {
        Some(password) if verdict == "added-without-auth" => {
            authentication::enable_when_joining(member, password, signals)
        }
        Some(password) => authentication::enable(member, password, signals),
        None => Ok(()),
    }
}

/// Returns the first line of the output; it is empty if the process has failed.
fn read_verdict(asking: &mut Child, signals: &Signals) -> Result<String> {
    let output = asking.stdout.take().context("etcd has no output")?;
    let reader = std::thread::spawn(move || BufReader::new(output).lines().next().transpose());
    while !reader.is_finished() {
        signals.check()?;
        std::thread::sleep(POLL);
    }
    let line =
        reader.join().map_err(|_| anyhow!("the thread that reads from etcd has panicked"))?;
    Ok(line.context("read the output of etcd")?.unwrap_or_default())
}

fn restore(member: &Member, source: &Path, backup: &[String], signals: &Signals) -> Result<()> {
    let data = create_data_dir(&member.data_dir())?;
    remove_empty_member(&data)?;
    // A restore needs an empty directory. The member generates these certificates again.
    allow_missing(fs::remove_dir_all(data.join("fixtures")))
        .with_context(|| format!("remove the generated certificates in {}", data.display()))?;
    // As in a bootstrap without a backup, the new cluster must not get the ids of an earlier one.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let token = member.value("initial-cluster-token").unwrap_or("etcd-cluster");
    let mut command = match source.join("member").is_dir() {
        true => recover_command(member, &data),
        false => restore_command(member, &data),
    };
    command.arg(format!("--initial-cluster-token={token}-{now}")).args(backup);
    eprintln!("entrypoint: no member has data: restoring the backup into a new cluster");
    let status = signals.wait(&mut command.spawn().context("run etcdutl")?)?;
    ensure!(status.success(), "etcdutl could not restore the backup: {status}");
    Ok(())
}

/// Returns `etcdutl recover` with this member's flags. The caller adds the old data directory, which may be read-only.
fn recover_command(member: &Member, data: &Path) -> Command {
    let name = member.value("name").unwrap_or("default");
    let urls = member.value("initial-advertise-peer-urls").unwrap_or("http://localhost:2380");
    let mut command = Command::new("etcdutl");
    // The old member's pod may still be stopping.
    command.args(["recover", "--timeout=0", "--name", name, "--initial-advertise-peer-urls", urls]);
    command.arg("--data-dir").arg(data);
    if let Some(wal) = member.wal_dir() {
        command.arg("--wal-dir").arg(wal);
    }
    command
}
