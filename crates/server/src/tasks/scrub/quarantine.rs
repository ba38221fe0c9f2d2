//! Puts this member in quarantine, and keeps it there across restarts.
//!
//! Services check [`Quarantine`](crate::state::quarantine::Quarantine), raft stops leading ([`raft::Core::quarantine`]), and backups
//! read the job status. The marker file `member/QUARANTINED` applies at every start, even without `--scrub-interval`: turning the check
//! off does not repair the data. etcd ignores the file, and it disappears with the data directory when the member is replaced.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bootstrap::quorum_loss::QUARANTINE_MARKER;
use vfs::OpenMode;
use vfs::real::RealDir;

use crate::config::Config;
use crate::state::Server;

/// Pause between two attempts to write the marker.
const RETRY: Duration = Duration::from_secs(10);

/// While this file is in `member`, a member that scrubs starts as a suspect.
const SUSPECT_MARKER: &str = "SUSPECT";

/// Returns the path of the marker file.
pub(crate) fn marker_path(config: &Config) -> PathBuf {
    config.member_dir().join(QUARANTINE_MARKER)
}

/// Continues the quarantine or suspicion of an earlier run, if there is a marker. Call it before the member's threads start.
pub(crate) fn resume(server: &Server, replica: &mut replica::Replica) -> io::Result<()> {
    if server.config.scrub_interval.is_some()
        && server.config.member_dir().join(SUSPECT_MARKER).try_exists()?
    {
        server.jobs.send_modify(|jobs| jobs.is_suspect = true);
        server.pipeline.peers.set_suspect(true);
    }
    let path = marker_path(&server.config);
    if path.try_exists()? {
        replica.handle(replica::Input::Quarantine, &mut Vec::new());
        stop_serving(
            server,
            &format!("An earlier run found this; {} has the details.", path.display()),
        );
    }
    Ok(())
}

/// Publishes whether the member is a suspect, and keeps that for its next start.
pub(super) async fn set_suspect(server: &Server, is_suspect: bool) {
    server.pipeline.peers.set_suspect(is_suspect);
    if !server
        .jobs
        .send_if_modified(|jobs| std::mem::replace(&mut jobs.is_suspect, is_suspect) != is_suspect)
    {
        return;
    }
    let dir = server.config.member_dir();
    let saved = tokio::task::spawn_blocking(move || {
        let dir = RealDir::open(dir)?;
        match is_suspect {
            true => drop(dir.open(SUSPECT_MARKER, OpenMode::Truncate)?),
            false => dir.remove(SUSPECT_MARKER)?,
        }
        dir.sync()
    });
    if let Err(error) = saved.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
        tracing::warn!(%error, is_suspect, "failed to update member/{SUSPECT_MARKER}");
    }
}

/// Quarantines the running member. Returns when the marker is durable.
pub(super) async fn impose(server: &Arc<Server>, evidence: &str) {
    server.pipeline.node.send_all([replica::Input::Quarantine.into()]);
    stop_serving(server, evidence);
    let text = format!("{evidence}\n{}\n", advice(server));
    loop {
        let (dir, text) = (server.config.member_dir(), text.clone());
        let written = tokio::task::spawn_blocking(move || {
            let dir = RealDir::open(dir)?;
            let file = dir.open(QUARANTINE_MARKER, OpenMode::Truncate)?;
            // The name counts, so it becomes durable first: a full disk may have no room for the text.
            dir.sync()?;
            file.write_at(text.as_bytes(), 0)?;
            file.sync_all()
        });
        let Err(error) = written.await.unwrap_or_else(|error| Err(io::Error::other(error))) else {
            return;
        };
        tracing::error!(
            path = %marker_path(&server.config).display(),
            error = %error,
            "failed to write the quarantine marker; do not restart this member, or it may serve corrupt data again"
        );
        tokio::time::sleep(RETRY).await;
    }
}

/// Ends the quarantine after a repair, if there is one.
pub(super) async fn lift(server: &Server) {
    if !server.quarantine.is_active() {
        return;
    }
    let dir = server.config.member_dir();
    let removed = tokio::task::spawn_blocking(move || {
        let dir = RealDir::open(dir)?;
        dir.remove(QUARANTINE_MARKER)?;
        dir.sync()
    });
    if let Err(error) = removed.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
        let path = marker_path(&server.config);
        tracing::error!(path = %path.display(), %error, "failed to delete the quarantine marker; delete it before the next start");
    }
    server.pipeline.node.send_all([replica::Input::EndQuarantine.into()]);
    server.quarantine.end();
    server.jobs.send_modify(|jobs| jobs.is_quarantined = false);
}

fn stop_serving(server: &Server, evidence: &str) {
    server.quarantine.begin();
    server.jobs.send_modify(|jobs| jobs.is_quarantined = true);
    tracing::error!(
        evidence,
        advice = advice(server),
        "member is quarantined because its data differs from that of the majority"
    );
}

fn advice(server: &Server) -> String {
    let (repair, flags) = match server.config.auto_repair {
        true => (
            " With --auto-repair it serves again when it has the leader's database.",
            " and --auto-repair",
        ),
        false => ("", ""),
    };
    format!(
        "This member serves no clients, but still votes.{repair} {} To serve its data in spite of the damage, delete {} and the file digest beside it, and restart it \
         without --scrub-interval{flags}.",
        replacement_steps(&server.config, server.local.member_id),
        marker_path(&server.config).display(),
    )
}

pub(super) fn replacement_advice(server: &Server) -> String {
    if super::hashes::is_only_voter(server) {
        return "Check its disk, and restore a backup with `etcdutl snapshot restore`.".to_owned();
    }
    replacement_steps(&server.config, server.local.member_id)
}

pub(crate) fn replacement_steps(config: &Config, member_id: u64) -> String {
    let urls: Vec<_> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    let wal_dir =
        config.has_dedicated_wal_dir().then(|| format!(" and {}", config.wal_path().display()));
    let start = match config.auto_join {
        Some(_) => "and start it; --auto-join does the rest".to_owned(),
        None => format!(
            "run `etcdctl member add {} --learner --peer-urls={}`, and start it with the settings that this prints. If it is to vote, \
             then run `etcdctl member promote` with its new ID",
            gotext::shell_quote(&config.name),
            gotext::shell_quote(&urls.join(",")),
        ),
    };
    format!(
        "To replace it while the other members are healthy, with ETCDCTL_ENDPOINTS set to one of them: \
         check its disk, run `etcdctl member remove {member_id:x}`, stop it, move {}{} \
         away, {start}.",
        config.member_dir().display(),
        wal_dir.unwrap_or_default(),
    )
}
