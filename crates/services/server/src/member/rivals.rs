//! Keeps a member from serving beside the cluster that has replaced its own in a recovery or a restore.
//!
//! [`Starter`] has the rule. The member asks once its cluster has a quorum, just before it serves clients. If it gives way, it writes
//! `member/SUPERSEDED`, with which it does not start again. [`close_record`] ends the check when a recovered cluster is whole.

use std::sync::Arc;
use std::time::Duration;

use automation::recovery::{self, Rival, Starter};
use backend::OwnFile;
use vfs::real::RealDir;

use super::bootstrap::StartError;
use super::start::run_blocking;
use crate::state::Server;

/// Pause before a rival that gives way is asked again.
const PAUSE: Duration = Duration::from_millis(200);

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
                member = rival.name,
                "a separate cluster is starting too; waiting until it has stopped"
            );
        }
        tokio::time::sleep(PAUSE).await;
    };
    if let Err(error) = write(server, OwnFile::Superseded, format!("{rival}\n")).await {
        tracing::error!(?error, "failed to record the separate cluster; keep this member stopped");
    }
    Err(rival)
}

/// Deletes the former peers from the member's record when its cluster is whole. `etcdutl reset` still needs the rest of the record.
pub(super) async fn close_record(server: Arc<Server>) {
    let record = server.jobs.borrow().recovered.clone();
    let Some(mut record) = record.filter(|record| !record.former_peers.is_empty()) else { return };
    let mut changes = server.cluster.changes();
    while record.is_open(&members(&server)) {
        if changes.changed().await.is_err() {
            return;
        }
    }
    record.former_peers.clear();
    let content = serde_json::json!(record).to_string();
    server.jobs.send_modify(|jobs| jobs.recovered = Some(record));
    if let Err(error) = write(&server, OwnFile::Recovered, content).await {
        tracing::error!(?error, "failed to record that the recovered cluster is whole");
    }
}

/// Asks the peers once.
async fn find(server: &Server) -> Result<(), Rival> {
    let config = &server.config;
    let members = members(server);
    let Some(own) = members.iter().find(|member| member.id == server.local.member_id.0) else {
        return Ok(());
    };
    let recovered = server.jobs.borrow().recovered.clone();
    let v2 = server.storage.v2.as_ref();
    let starter = Starter {
        has_v2_writes: v2.is_some_and(|v2| v2.lock().store.has_client_events()),
        cluster_id: server.local.cluster_id.0,
        revision: server.storage.store.current_revision(),
        peer_urls: &own.peer_urls,
        members: &members,
        initial_cluster: &join_client::addresses(&config.initial_cluster),
        recovered: recovered.as_deref(),
    };
    let ask = |list| join_client::ask(server.peers.client(), list, config.peer_dial_limit());

    // The connected members respond at once, and in a healthy cluster they are enough.
    let mut connected = members.clone();
    connected.retain(|member| server.peers.active_since(member.id).is_some());
    if recovery::is_quorum(&members, |member| connected.contains(member))
        && starter.is_served_without_it(&ask(recovery::addresses(&connected)).await)
    {
        return Ok(());
    }
    starter.check(&ask(starter.peers_to_ask()).await)
}

fn members(server: &Server) -> Vec<machine::Member> {
    server.cluster.get().membership.members().cloned().collect()
}

async fn write(server: &Server, file: OwnFile, content: String) -> Result<(), StartError> {
    let config = server.config.clone();
    run_blocking(move || {
        let dir = RealDir::open(config.member_dir());
        dir.and_then(|dir| file.replace(&*dir, content.as_bytes()))
            .map_err(|source| StartError::System { what: file.name(), source })
    })
    .await
}
