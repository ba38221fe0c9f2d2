//! Keeps a member from serving beside the cluster that has replaced its own in a recovery or a restore, or that its own has replaced.
//!
//! [`Starter`] has the rule. The member asks once its cluster has a quorum, just before it serves clients. If it gives way, it writes
//! `member/SUPERSEDED`, with which it does not start again.

use std::io;
use std::time::Duration;

use automation::PeerStatus;
use automation::join::{Peer, Reply};
use automation::recovery::{self, Address, Recovered, Rival, Starter};
use backend::OwnFile;
use ids::ClusterId;
use vfs::real::RealDir;

use super::bootstrap::StartError;
use super::start::run_blocking;
use crate::config::Config;
use crate::state::Server;

/// Pause before a rival that gives way is asked again.
const PAUSE: Duration = Duration::from_millis(200);
/// Longest wait for a peer that is powered off, unless this member was recovered. It delays ordinary starts; raft runs meanwhile.
const SILENCE_LIMIT: Duration = Duration::from_millis(500);

/// Reads `member/RECOVERED`.
pub(super) fn read_record(config: &Config) -> Result<Option<Recovered>, StartError> {
    let what = "read the record of a recovery; delete it if it is damaged";
    let parse = |bytes: Vec<u8>| Ok(serde_json::from_slice(&bytes)?);
    let record = read(config, OwnFile::Recovered).and_then(|bytes| bytes.map(parse).transpose());
    record.map_err(failed(what, config, OwnFile::Recovered))
}

/// Fails if the member has given way at an earlier start.
pub(super) fn check_not_superseded(config: &Config) -> Result<(), StartError> {
    let found = read(config, OwnFile::Superseded);
    let Some(reason) = found.map_err(failed("read", config, OwnFile::Superseded))? else {
        return Ok(());
    };
    Err(StartError::System {
        what: "an earlier start has found",
        source: io::Error::other(String::from_utf8_lossy(&reason).trim().to_owned()),
    })
}

/// Returns when the member may serve.
pub(super) async fn check(server: &Server) -> Result<(), Rival> {
    let mut is_first_round = true;
    let rival = loop {
        let Err(rival) = find(server).await else { return Ok(()) };
        if !rival.gives_way {
            break rival;
        }
        if std::mem::take(&mut is_first_round) {
            tracing::warn!(
                cluster_id = %rival.id,
                members = rival.names,
                "a separate cluster is starting too; waiting until it has stopped"
            );
        }
        tokio::time::sleep(PAUSE).await;
    };
    let (config, reason) = (server.config.clone(), format!("{rival}\n"));
    let written =
        run_blocking(move || {
            let dir = RealDir::open(config.member_dir());
            dir.and_then(|dir| OwnFile::Superseded.replace(&*dir, reason.as_bytes()))
                .map_err(failed("write", &config, OwnFile::Superseded))
        });
    if let Err(error) = written.await {
        tracing::error!(?error, "failed to record the separate cluster; keep this member stopped");
    }
    Err(rival)
}

/// Asks the peers once.
async fn find(server: &Server) -> Result<(), Rival> {
    let config = &server.config;
    let members = Vec::from_iter(server.cluster.get().membership.members().cloned());
    let Some(own) = members.iter().find(|member| member.id == server.local.member_id.0) else {
        return Ok(());
    };
    let recovered = server.jobs.borrow().recovered.clone();
    let starter = Starter {
        cluster_id: server.local.cluster_id.0,
        revision: server.storage.store.current_revision(),
        peer_urls: &own.peer_urls,
        members: &members,
        initial_cluster: &join_client::addresses(&config.initial_cluster),
        recovered: recovered.as_deref(),
    };
    let limit = if recovered.is_some() { config.peer_dial_limit() } else { SILENCE_LIMIT };

    // The connected members respond at once, and in a healthy cluster they are enough.
    let mut connected = members.clone();
    connected.retain(|member| server.peers.active_since(member.id).is_some());
    if recovery::is_quorum(&members, |member| connected.contains(member))
        && starter.is_served_without_it(&ask(server, recovery::addresses(&connected), limit).await)
    {
        return Ok(());
    }
    starter.check(&ask(server, starter.peers_to_ask(), limit).await)
}

/// A peer of another cluster counts as silent unless it has a status, or runs etcd. It may be giving way at this moment.
async fn ask(server: &Server, list: Vec<Address>, limit: Duration) -> Vec<Peer> {
    let client = server.peers.client();
    let mut peers = join_client::ask(client, list, limit).await;
    for peer in peers.iter_mut().filter(|peer| peer.status.is_none()) {
        if let Reply::Running { cluster_id, .. } = peer.reply
            && cluster_id != server.local.cluster_id.0
            && let Some(url) = peer.urls.first()
        {
            match peer::ask_status(client, url, ClusterId(cluster_id)).await {
                PeerStatus::Known(status) => peer.status = Some(status),
                PeerStatus::Unsupported => {}
                PeerStatus::Unreachable => {
                    peer.reply = Reply::Silent("it has no status".to_owned())
                }
            }
        }
    }
    peers
}

fn read(config: &Config, file: OwnFile) -> io::Result<Option<Vec<u8>>> {
    match RealDir::open(config.member_dir()) {
        Ok(dir) => file.read(&*dir),
        // A later step creates the directory, or reports why it cannot be opened.
        Err(_) => Ok(None),
    }
}

fn failed(
    what: &'static str,
    config: &Config,
    file: OwnFile,
) -> impl FnOnce(io::Error) -> StartError + use<> {
    let path = config.member_dir().join(file.name());
    move |error| StartError::System {
        what,
        source: io::Error::other(format!("{}: {error}", path.display())),
    }
}
