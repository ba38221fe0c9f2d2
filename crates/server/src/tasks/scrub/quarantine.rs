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

/// Returns the path of the marker file.
pub(crate) fn marker_path(config: &Config) -> PathBuf {
    config.member_dir().join(QUARANTINE_MARKER)
}

/// Continues the quarantine of an earlier run, if there is a marker. Call it before the member's threads start.
pub(crate) fn resume(server: &Server, replica: &mut replica::Replica) -> io::Result<()> {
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
    let config = &server.config;
    let urls: Vec<_> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    let wal_dir =
        config.has_dedicated_wal_dir().then(|| format!(" and {}", config.wal_path().display()));
    format!(
        "This member serves no clients and does not lead, but still votes. To replace it: check its disk, run `etcdctl member remove {:x}`, \
         stop it, move {}{} away, run `etcdctl member add {} --peer-urls={}`, and start it with the settings that this prints. \
         To serve its data in spite of the damage, delete {} and restart it without --scrub-interval.",
        server.local.member_id,
        config.member_dir().display(),
        wal_dir.unwrap_or_default(),
        config.name,
        urls.join(","),
        marker_path(config).display(),
    )
}
