//! `--auto-repair` for a member whose database is too damaged to start with.
//!
//! The member serves only its status, which asks for a repair, and the route for snapshots. It does not vote meanwhile. As for a
//! [running member](crate::tasks::scrub::repair), the leader sends the database to the member's peer URL: no request can fetch it.
//!
//! The start fails as it would without the flag if the WAL is damaged too, or if no other member is in touch.

use std::sync::Arc;

use ::bootstrap::DamagedMember;
use automation::{MemberStatus, STATUS_PATH};
use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use peer::{Delivery, Transport};
use proto::etcdserverpb::Metadata;
use proto::raftpb::Snapshot;
use raft::{Body, Message, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::time::{interval, timeout};

use super::bootstrap::{self, StartError};
use super::probes::Probes;
use super::serve::Listeners;
use super::start::run_blocking;
use super::tls_setup::MemberTls;
use super::waiting::{Waiting, id_header};
use crate::config::Config;
use crate::listen;
use crate::tasks::scrub::{quarantine, repair};

/// Election timeouts without a request from the cluster after which the start fails. Members dial several times a second.
const SILENT_ELECTIONS: u32 = 15;

/// Replaces the database, if that is the remedy for this failure of the start. Otherwise returns the failure.
pub(super) async fn run(
    failure: StartError,
    config: &Config,
    tls: &MemberTls,
    listeners: &mut Listeners,
    probes: &Probes,
) -> Result<(), StartError> {
    let is_damaged = matches!(&failure, StartError::Open(error) if error.is_database_damaged());
    if config.auto_repair
        && matches!(&failure, StartError::Open(::bootstrap::Error::Log(wal::Error::Corrupt { .. })))
    {
        tracing::error!(
            "auto-repair: a damaged WAL cannot be repaired; replace this member with `etcdctl member replace`"
        );
    }
    if !is_damaged || !config.auto_repair || config.force_new_cluster {
        return Err(failure);
    }
    tracing::error!(error = %failure, "auto-repair: the database is too damaged to start with");
    let own_config = config.clone();
    let opening = run_blocking(move || {
        let dirs = bootstrap::open_dirs(&own_config)?;
        let member = DamagedMember::open(dirs.clone(), &wal::Options::default())?;
        wal::snap::remove_leftovers(&dirs.snap).map_err(::bootstrap::Error::from)?;
        Ok((member, dirs.snap))
    });
    let (member, snap_dir) = opening.await.inspect_err(|error| {
        tracing::error!(%error, "auto-repair: this member cannot be repaired; replace it with `etcdctl member replace`");
    })?;

    let own_config = config.clone();
    run_blocking(move || {
        repair::keep_damaged_file(&own_config, 0)
            .map_err(failed("auto-repair: keep the damaged database"))
    })
    .await?;

    let (sender, snapshots) = mpsc::channel(1);
    let transport = transport(config, tls, member.metadata, Arc::clone(&snap_dir), Inbox(sender))?;
    let contact = Arc::new(Notify::new());
    probes.set_reason("auto_repair", "waiting for the leader's database");
    let waiting = Waiting::serve(
        std::mem::take(&mut listeners.peer),
        tls,
        routes(member.metadata, &transport, Arc::clone(&contact)),
    );
    let silence = async {
        while timeout(config.election * SILENT_ELECTIONS, contact.notified()).await.is_ok() {}
    };
    let received = tokio::select! {
        received = receive(config, &member, snapshots) => received,
        () = silence => None,
        never = listen::turn_away(&listeners.client) => match never {},
    };
    waiting.stop().await;
    transport.stop().await;
    let Some((term, snapshot)) = received else {
        tracing::error!(
            "auto-repair: no other member is in touch; start the others. If this member was replaced, move its data directory away. If the \
             whole cluster is lost, restore a backup with `etcdutl snapshot restore`"
        );
        return Err(failure);
    };
    let findings =
        [quarantine::marker_path(config), config.member_dir().join(backend::DIGEST_FILE)];
    let installing = run_blocking(move || {
        check_space(&*snap_dir, snapshot.metadata.index)
            .map_err(failed("auto-repair: install the database"))?;
        member.install(term, &snapshot)?;
        for file in findings.iter().filter(|file| file.exists()) {
            std::fs::remove_file(file)
                .map_err(failed("delete the findings about the old database"))?;
        }
        Ok(())
    });
    installing.await?;
    repair::log_success(config);
    listeners.peer = listen::bind(&config.listen_peer_urls, config.socket_reuse_port).await?;
    Ok(())
}

/// Deletes a received database that leaves less than the reserve: the member's NOSPACE alarm would stop writes in the whole cluster.
/// A missing or truncated file does not tell the size beforehand.
fn check_space(dir: &dyn vfs::Dir, index: u64) -> std::io::Result<()> {
    let name = backend::snapshot_db_name(index);
    let db_bytes = dir.open(&name, vfs::OpenMode::Read)?.len_bytes()?;
    let free_bytes = dir.free_bytes()?.unwrap_or(u64::MAX);
    let needed_bytes = stages::Space::needed_for_copy(db_bytes, free_bytes);
    if free_bytes.saturating_add(db_bytes) >= needed_bytes {
        return Ok(());
    }
    dir.remove(&name)?;
    let text = format!("it needs {} of free disk space", gotext::format_bytes(needed_bytes));
    Err(std::io::Error::new(std::io::ErrorKind::StorageFull, text))
}

fn failed(what: &'static str) -> impl FnOnce(std::io::Error) -> StartError {
    move |source| StartError::System { what, source }
}

/// Returns the first snapshot that the member accepts, with the term of its sender.
async fn receive(
    config: &Config,
    member: &DamagedMember,
    mut snapshots: mpsc::Receiver<(u64, Snapshot)>,
) -> Option<(u64, Snapshot)> {
    let advice = quarantine::replacement_steps(config, member.metadata.node_id);
    let mut reminders = interval(config.election * repair::REMINDER_ELECTIONS);
    reminders.reset();
    tracing::warn!("auto-repair: asking the leader for a copy of the database");
    loop {
        tokio::select! {
            received = snapshots.recv() => {
                let (term, snapshot) = received?;
                if member.accepts(term, &snapshot) {
                    return Some((term, snapshot));
                }
                tracing::warn!(term, index = snapshot.metadata.index, "auto-repair: ignored a snapshot that is behind the WAL");
            }
            _ = reminders.tick() => tracing::warn!(reason = repair::NO_RESPONSE, advice, "auto-repair: waiting"),
        }
    }
}

fn routes(ids: Metadata, transport: &Arc<Transport>, contact: Arc<Notify>) -> Router {
    const CLUSTER_ID: &str = "x-etcd-cluster-id";
    let status = MemberStatus {
        member_id: Some(ids.node_id),
        is_damaged: true,
        wants_repair: true,
        ..MemberStatus::default()
    };
    let status =
        ([(CLUSTER_ID, format!("{:x}", ids.cluster_id))], serde_json::json!(status).to_string());
    let raft = transport.routes();
    let receive = move |request: axum::extract::Request| {
        tower_service::Service::call(&mut raft.clone(), request)
    };
    Router::new()
        .route(STATUS_PATH, get(move || std::future::ready(status.clone())))
        .route("/raft/snapshot", axum::routing::any(receive))
        .fallback(move |headers: HeaderMap| {
            // After a replacement, the cluster dials this address for another ID.
            if id_header(&headers, CLUSTER_ID) == Some(ids.cluster_id)
                && id_header(&headers, "x-raft-to") == Some(ids.node_id)
            {
                contact.notify_one();
            }
            std::future::ready(StatusCode::SERVICE_UNAVAILABLE)
        })
}

/// Creates a transport without peers, which only receives and checks snapshots.
fn transport(
    config: &Config,
    tls: &MemberTls,
    ids: Metadata,
    snap_dir: Arc<dyn vfs::Dir>,
    inbox: Inbox,
) -> Result<Arc<Transport>, StartError> {
    let identity = peer::Identity {
        cluster_id: ids.cluster_id,
        member_id: ids.node_id,
        // The database has the version, and a receiver needs none.
        server_version: String::new(),
        peer_urls: Vec::new(),
    };
    let options = peer::Options {
        dialler: tls.dialler.clone(),
        snap_dir,
        metrics: Arc::default(),
        streams: Handle::current(),
        poller: Arc::new(peer::Poller::new().map_err(failed("create an epoll"))?),
    };
    let sizes =
        peer::SizeLimits::new(&memory::Limits::new(config.memory_limit), config.max_request_bytes);
    Ok(Transport::with_limits(identity, options, sizes, Arc::new(inbox), Handle::current()))
}

/// Takes the snapshots in place of raft. The transport sends nothing, so it has nothing else to report.
#[derive(Debug)]
struct Inbox(mpsc::Sender<(u64, Snapshot)>);

impl peer::Host for Inbox {
    fn deliver(&self, message: Message) -> Delivery {
        let Body::Snapshot(snapshot) = &message.body else { return Delivery::Stopped };
        let sent = self.0.try_send((message.term.0, raft::codec::snapshot_to_proto(snapshot)));
        if sent.is_ok() { Delivery::Taken } else { Delivery::Full }
    }

    fn unreachable(&self, _: NodeId) {}

    fn snapshot_sent(&self, _: NodeId, _: bool) {}

    fn is_removed(&self, _: u64) -> bool {
        false
    }

    fn removed_from_cluster(&self, _: u64) {}
}

#[cfg(test)]
mod tests {
    use vfs::sim::SimDisk;

    use super::*;

    #[test]
    fn received_database_that_uses_the_reserve_is_deleted() {
        let disk = SimDisk::new();
        let dir = disk.dir();
        let file = dir.open(&backend::snapshot_db_name(7), vfs::OpenMode::Create).unwrap();
        file.write_at(&vec![1; 1 << 20], 0).unwrap();
        disk.set_capacity(Some(32 << 20));
        check_space(&*dir, 7).unwrap();
        disk.set_capacity(Some(8 << 20));
        assert_eq!(check_space(&*dir, 7).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
        assert_eq!(dir.list().unwrap(), []);
    }
}
