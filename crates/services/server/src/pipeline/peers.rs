//! Connects the stages with the transport that reaches the other members.
//!
//! The stages send through [`Peers`]. Without a transport (in some tests) all messages are lost, as on a network that is down.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use automation::origin::{Claim, Record};
use inbound::descriptors::{self, Reserve};
use machine::{Membership, PeerChange};
use peer::{Delivery, Dialler, Host, MemberRow, PeerClient, Transport};
use raft::{Message, NodeId};
use raft_driver::Input;
use tokio::sync::watch;

use super::address_wait::AddressWait;
use super::cluster_view::ClusterView;
use super::pacer::Pacer;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{SendError, Sender};

/// The other members, as seen by the stages.
#[derive(Debug)]
pub(crate) struct Peers {
    member_id: u64,
    node: Sender<Work>,
    transport: OnceLock<Arc<Transport>>,
    client: Arc<PeerClient>,
    /// Set when this member no longer belongs to the cluster.
    removed: watch::Sender<bool>,
    /// The content of `member/ORIGIN`. The start sets it, and the transport adds the peers that it admits.
    pub(crate) origin: watch::Sender<Record>,
    pub(crate) address_wait: AddressWait,
}

/// Reserves the file descriptors for requests to other members, most of which are forwarded for clients. The upper bound is the number of
/// connections that a peer port serves.
fn request_reserve() -> Reserve {
    Reserve::new(u16::try_from(descriptors::limit() / 32).unwrap_or(u16::MAX).clamp(32, 1024))
}

impl Peers {
    /// `dialler` opens the connections for [`Peers::client`].
    pub(crate) fn new(member_id: u64, node: Sender<Work>, dialler: Dialler) -> Self {
        let client = Arc::new(PeerClient::new(dialler).within(request_reserve()));
        Self {
            member_id,
            node,
            transport: OnceLock::new(),
            client,
            removed: watch::channel(false).0,
            origin: watch::Sender::new(Record::default()),
            address_wait: AddressWait::new(Instant::now()),
        }
    }

    /// Returns the client for requests to the peer ports of other members.
    pub(crate) fn client(&self) -> &Arc<PeerClient> {
        &self.client
    }

    /// Sets the transport and connects to these members. Called once, at the start.
    pub(crate) fn connect(&self, transport: Arc<Transport>, members: &[MemberRow]) {
        for member in members {
            transport.add_peer(member.id, &member.peer_urls);
        }
        let _ = self.transport.set(transport);
    }

    /// Returns the transport, if it is set already.
    pub(crate) fn transport(&self) -> Option<&Arc<Transport>> {
        self.transport.get()
    }

    /// Returns since when a member has been connected; `None` if it is not.
    pub(crate) fn active_since(&self, id: u64) -> Option<Instant> {
        self.transport()?.active_since(id)
    }

    /// Sends messages. Those that cannot be sent are lost, which raft tolerates.
    pub(crate) fn send(&self, messages: Vec<Message>) {
        if let Some(transport) = self.transport() {
            transport.send(messages);
        }
    }

    /// Sends a snapshot with its database, in the background.
    pub(crate) fn send_snapshot(&self, message: Message, database: backend::Snapshot) {
        match self.transport() {
            Some(transport) => transport.send_snapshot(message, database),
            None => {
                let sent = Input::SnapshotSent { to: message.to, is_taken: false };
                self.node.send_all([sent.into()]);
            }
        }
    }

    /// Tells the transport about a membership change.
    pub(crate) fn change(&self, change: &PeerChange) {
        let Some(transport) = self.transport() else { return };
        match change {
            PeerChange::Add { id, peer_urls } if *id != self.member_id => {
                transport.add_peer(*id, peer_urls);
            }
            PeerChange::Update { id, peer_urls } if *id != self.member_id => {
                transport.update_peer(*id, peer_urls);
            }
            PeerChange::Remove { id } if *id != self.member_id => transport.remove_peer(*id),
            PeerChange::Add { .. } | PeerChange::Update { .. } | PeerChange::Remove { .. } => {}
        }
    }

    /// Tells the transport about the whole membership, after a snapshot has replaced it.
    pub(crate) fn replace(&self, membership: &Membership) {
        let Some(transport) = self.transport() else { return };
        let members: Vec<(u64, Vec<String>)> = membership
            .members()
            .filter(|member| member.id != self.member_id)
            .map(|member| (member.id, member.peer_urls.clone()))
            .collect();
        transport.replace_peers(&members);
    }

    /// Records that this member was removed from the cluster.
    pub(crate) fn removed(&self) {
        self.removed.send_replace(true);
    }

    /// Returns the interface through which the transport calls this member. It has no reference to `self`, because `self`
    /// owns the transport.
    pub(crate) fn transport_host(
        &self,
        cluster: Arc<ClusterView>,
        pacer: Arc<Pacer>,
        volumes: stages::Volumes,
    ) -> Arc<dyn Host> {
        Arc::new(TransportHost {
            node: self.node.clone(),
            cluster,
            pacer,
            volumes,
            origin: self.origin.clone(),
            removed: self.removed.clone(),
        })
    }

    /// Returns a receiver that is notified when this member is removed from the cluster.
    pub(crate) fn removal(&self) -> watch::Receiver<bool> {
        self.removed.subscribe()
    }
}

/// The interface through which the transport calls this member.
#[derive(Debug)]
struct TransportHost {
    node: Sender<Work>,
    cluster: Arc<ClusterView>,
    pacer: Arc<Pacer>,
    volumes: stages::Volumes,
    origin: watch::Sender<Record>,
    removed: watch::Sender<bool>,
}

impl Host for TransportHost {
    fn deliver(&self, message: Message) -> Delivery {
        match self.node.send(Input::Received(message).into()) {
            Ok(()) => Delivery::Taken,
            Err(SendError::Full(_)) => Delivery::Full,
            Err(SendError::Closed(_)) => Delivery::Stopped,
        }
    }

    fn unreachable(&self, to: NodeId) {
        self.node.send_all([Input::Unreachable(to).into()]);
    }

    fn not_sent(&self, proposal: Message) {
        self.node.send_all([Input::NotSent(proposal).into()]);
    }

    fn gone(&self, member: NodeId) {
        self.node.send_all([Input::Gone(member).into()]);
    }

    fn snapshot_sent(&self, to: NodeId, ok: bool) {
        self.node.send_all([Input::SnapshotSent { to, is_taken: ok }.into()]);
    }

    fn make_room(&self, bytes: u64) -> std::io::Result<()> {
        // The error says what this piece lacks, but the size of the whole snapshot is unknown.
        let text = "not enough disk space for a copy of the database: it needs the leader's DB SIZE in `etcdctl endpoint status`";
        super::pacer::wait_for_room(&self.volumes, bytes)
            .map_err(|error| std::io::Error::new(error.kind(), text))
    }

    fn no_space_for_snapshot(&self, index: raft::LogIndex) {
        self.node.send_all([stages::apply::Request::DownloadRefused(index).into()]);
    }

    fn downloaded(&self, index: raft::LogIndex, rows: mvcc::Loader) {
        self.node.send_all([stages::apply::Request::Downloaded(index, Box::new(rows)).into()]);
    }

    fn pause_after(&self, took: vfs::Times) -> Duration {
        self.pacer.pause_after(took)
    }

    fn claim(&self, peer: u64) -> Option<Claim> {
        Some(self.origin.borrow().claim(peer))
    }

    fn met(&self, peer: u64, claim: Option<Claim>) {
        self.origin.send_if_modified(|record| record.meet(peer, claim.as_ref()));
    }

    fn is_removed(&self, id: u64) -> bool {
        self.cluster.get().membership.is_removed(id)
    }

    fn removed_from_cluster(&self, told_by: u64) {
        tracing::error!(told_by = %ids::MemberId(told_by), "the member has been permanently removed from the cluster");
        self.removed.send_replace(true);
    }
}
