//! Connections between members: raft messages, snapshots, and the few requests that one member forwards to another.
//!
//! ```text
//!              this member                                               a peer
//!  node loop ──► Transport::send ──► outgoing ══ stream MsgApp ══► incoming ──► Host::deliver ──► its node loop
//!                               ├──► outgoing ══ stream Message ═► incoming ──►
//!                               └──► pipeline ── POST /raft ─────► routes ────►
//!  committer ──► send_snapshot ──► snapshot_send ── POST /raft/snapshot ──► snapshot_receive ──► file, then deliver
//!
//!  and the same in the other direction: each of two members dials two streams and reads them
//! ```
//!
//! - [`Transport`] knows the other members and picks the channel for each message. It makes no raft decisions.
//! - It is enough if one of two members can dial the other: its own messages go by POST, and the other member's messages through
//!   the streams that it has dialled. Only a database always needs a connection that its sender has opened.
//!   `callers` describes the exception: certificates that can be checked in only one direction.
//! - Sending never waits. If a queue is full ([`SizeLimits`]), the message is dropped and the peer reported unreachable; raft
//!   sends it again.
//! - Input from peers is checked before it is used: bytes by `codec`, the caller's identity by `headers`, requests by
//!   `routes`, which makes etcd's checks in etcd's order and gives etcd's exact answers.
//! - `prober` measures each peer's response time and clock, for the log and for metrics. `answers` decodes members' responses,
//!   `requests` their requests to the paths that the server answers. [`renewals`] forwards lease renewals in batches.
//! - The server is behind the trait [`Host`]: this crate does not know it.
//! - Streams are read by the thread that runs the node loop ([`Poller`], `stream_reader`), and written by the thread that sends
//!   (`stream_writer`): a message goes from the socket to the node loop, and from there to the next socket, without a change of
//!   threads. Tasks on [`Options::streams`] dial the streams and complete long writes. Handshakes, other requests, database transfers and probes run on the
//!   executor of client requests, because strangers can cause them in any number. A connection leaves the HTTP server when it is
//!   answered with a stream (`routes::TakeOver`), and takes no further request.
//! - Each task belongs to a `channels::Channels` or to a connection of [`serve()`], and ends with it.
//! - All connections to members are dialled in `dial` and accepted in `serve`.
//!
//! Invariants
//! - each message goes to a single channel; on a stream, messages of a kind keep their order;
//! - a message is sent at most once, and [`Host::not_sent`] gets only those that were never written to a socket;
//! - a response below `/raft` counts only if it has this cluster's id, because any program may answer at a peer's address;
//! - no raft request is accepted from a member whose [`Claim`] conflicts with this member's;
//! - a stream that this member writes has at most one connection: a newer one ends the older;
//! - a received database gets its final name only when it is durable, and raft gets no snapshot without its database;
//! - strangers can use only bounded resources: connections, those of them without a request yet, the time for a request to
//!   arrive, and the total memory of posted messages.
//!
//! Upstream: server/etcdserver/api/rafthttp (3.5.30). Differs: appends and other messages have separate lanes where they share
//! a channel; a message that the host refuses is answered 500 with a complete body; a peer is probed once where etcd probes it
//! twice (`prober` says why).

pub mod answers;
mod callers;
mod channels;
mod client;
mod codec;
mod dial;
mod forwarded;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod headers;
mod incoming;
pub mod log_format;
mod member_row;
mod member_status;
pub mod metrics;
mod outgoing;
mod pipeline;
mod poller;
mod prober;
mod queue;
pub mod renewals;
pub mod requests;
mod routes;
mod serve;
mod size_limits;
mod snapshot_receive;
mod snapshot_send;
mod status;
mod stream_reader;
mod stream_writer;
mod timely;
mod timeouts;
mod unknown_peers;
mod urls;
mod write_timeout;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use automation::origin::Claim;
use ids::MemberId;
use locks::{RwLock, RwLockReadGuard, RwLockWriteGuard};

pub use address::{Url, UrlError};
use http::HeaderMap;
use raft::{Body, Message, MessageKind, NodeId};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use self::callers::Callers;
use self::channels::{Channels, MemberKind};
pub use self::client::{Answer, CallError, PeerClient, Question};
pub use self::dial::{DialError, Dialler};
pub use self::headers::{CLUSTER_ID, Identity, cluster_header, id_header};
pub use self::member_row::MemberRow;
pub use self::member_status::ask_status;
use self::metrics::PeerTable;
pub use self::poller::{Polled, Poller};
pub use self::serve::serve;
pub use self::size_limits::SizeLimits;
use self::status::LogThrottle;
pub use self::timeouts::{Timeouts, time_to_read};
pub use self::unknown_peers::UnknownPeer;
use self::unknown_peers::UnknownPeers;
use self::urls::Urls;

/// Limit on members known only from their requests. A cluster has a handful of members, so more than this are not genuine.
const REMOTES_MAX: usize = 64;

/// Failures caused by unknown senders are counted under this id, as in etcd.
const UNKNOWN_MEMBER: u64 = 0;

/// Callbacks from the transport to the member that it belongs to. All return at once and may be called from any thread.
pub trait Host: Send + Sync + std::fmt::Debug + 'static {
    /// Passes a message from another member to raft.
    fn deliver(&self, message: Message) -> Delivery;
    /// Reports that messages to that member were lost.
    fn unreachable(&self, to: NodeId);
    /// Gives back a forwarded proposal of which no byte was sent.
    fn not_sent(&self, _proposal: Message) {}
    /// Reports that all streams from that member have closed, and that it then refused a connection.
    fn gone(&self, _member: NodeId) {}
    /// Reports whether a snapshot reached that member. Called exactly once for each snapshot.
    fn snapshot_sent(&self, to: NodeId, ok: bool);
    /// Makes room for the next bytes of an incoming snapshot. May block.
    ///
    /// # Errors
    /// The volume is full.
    fn make_room(&self, _bytes: u64) -> std::io::Result<()> {
        Ok(())
    }
    /// Reports that the volume had no space for the database of the incoming snapshot with this index.
    fn no_space_for_snapshot(&self, _index: raft::LogIndex) {}
    /// Passes on the rows of the received database with this index, before its snapshot is delivered.
    fn downloaded(&self, _index: raft::LogIndex, _rows: machine::Loader) {}
    /// Returns the pause after a step of an outgoing snapshot that took this long.
    fn pause_after(&self, _took: vfs::Times) -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// Returns what this member tells that peer about the origin of its data.
    fn claim(&self, _peer: u64) -> Option<Claim> {
        None
    }
    /// Reports that a stream to or from that peer was opened, with the peer's claim if it makes one.
    fn met(&self, _peer: u64, _claim: Option<Claim>) {}
    /// Returns true if that member was removed from the cluster.
    fn is_removed(&self, id: u64) -> bool;
    /// Called when a member of this cluster says that this member was removed from it. This member must then stop.
    fn removed_from_cluster(&self, told_by: u64);
}

/// Result of [`Host::deliver`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The message was passed to raft.
    Taken,
    /// The queue is full; the message is dropped.
    Full,
    /// This member is stopping.
    Stopped,
}

/// Settings that come from the configuration and the data directory.
#[derive(Debug, Clone)]
pub struct Options {
    /// Dials the other members.
    pub dialler: Dialler,
    /// Directory for received databases.
    pub snap_dir: Arc<dyn vfs::Dir>,
    /// Metrics of the traffic with other members.
    pub metrics: Arc<PeerTable>,
    /// Executor of the tasks that dial streams, and that write what a sender could not.
    pub streams: Handle,
    /// Takes the streams from other members once they are open. The caller waits on it and reads them.
    pub poller: Arc<Poller>,
}

/// State shared by all channels.
#[derive(Debug)]
struct Shared {
    identity: Identity,
    /// Headers of every request, made from `identity`.
    request_headers: HeaderMap,
    options: Options,
    sizes: SizeLimits,
    host: Arc<dyn Host>,
    client: Arc<PeerClient>,
    renewals: Arc<renewals::Renewals>,
    callers: Callers,
    unknown_peers: UnknownPeers,
    /// Limits log lines about messages dropped because a queue was full, here or at the host.
    dropped: LogThrottle,
    /// Limits log lines about rejected messages and requests.
    refused: LogThrottle,
    /// Permits for outgoing snapshots.
    sending: Arc<Semaphore>,
    receiving: snapshot_receive::Receiving,
    /// Memory for posted messages that are being read.
    room: routes::Room,
}

/// Reasons to reject a message before it reaches raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum RejectReason {
    #[error("the sender has been removed from the cluster")]
    Removed,
    #[error("the message is addressed to another member")]
    NotAddressee,
    #[error("a snapshot came without its database")]
    NoDatabase,
    #[error("it proposes a user or role name that is too long for the database")]
    LongName,
}

impl Shared {
    /// Returns the headers of a raft request to that peer.
    fn headers_for(&self, peer: NodeId) -> HeaderMap {
        let mut all = self.request_headers.clone();
        all.extend(headers::claim_header(self.host.claim(peer.0)));
        all
    }

    fn check(&self, message: &Message) -> Result<(), RejectReason> {
        if self.host.is_removed(message.from.0) {
            return Err(RejectReason::Removed);
        }
        if message.to != self.identity.member_id {
            return Err(RejectReason::NotAddressee);
        }
        Ok(())
    }

    /// Passes a peer's message to raft, except snapshots: members never send a snapshot without its database, and if raft
    /// accepted a snapshot whose database is missing, this member would have to stop.
    fn accept(&self, message: Message) -> Result<Delivery, RejectReason> {
        let checked = match message.body.kind() == MessageKind::Snapshot {
            true => Err(RejectReason::NoDatabase),
            false if forwarded::proposes_long_name(&message) => Err(RejectReason::LongName),
            false => self.check(&message),
        };
        self.deliver(message, checked)
    }

    /// Passes a snapshot to raft. Its database must be durable here.
    fn accept_snapshot(&self, message: Message) -> Result<Delivery, RejectReason> {
        let checked = self.check(&message);
        self.deliver(message, checked)
    }

    fn deliver(
        &self,
        message: Message,
        checked: Result<(), RejectReason>,
    ) -> Result<Delivery, RejectReason> {
        let (kind, from) = (message.body.kind(), message.from);
        if let Err(error) = checked {
            // The sender is not verified: anybody can use any member's id. So this counts as a stranger's failure.
            self.options.metrics.of(UNKNOWN_MEMBER).receive_failures.count();
            if let Some(count) = self.refused.is_due() {
                let reason = error.to_string();
                tracing::warn!(message_type = %kind, from = %from, count, reason, "rejected Raft message");
            }
            return Err(error);
        }
        let delivery = self.host.deliver(message);
        if delivery == Delivery::Full {
            self.options.metrics.of(from.0).receive_failures.count();
        }
        if delivery == Delivery::Full
            && let Some(count) = self.dropped.is_due()
        {
            tracing::warn!(
                message_type = %kind,
                from = %from,
                count,
                "dropped internal Raft message since receiving buffer is full"
            );
        }
        Ok(delivery)
    }
}

/// Connections from this member to all others.
#[derive(Debug)]
pub struct Transport {
    shared: Arc<Shared>,
    runtime: Handle,
    /// Locked for reading while a message is queued, for writing when the membership changes.
    known: RwLock<Known>,
}

#[derive(Debug, Default)]
struct Known {
    peers: BTreeMap<u64, Arc<Channels>>,
    remotes: BTreeMap<u64, Arc<Channels>>,
    is_stopped: bool,
    /// See [`Transport::set_disconnected`]. The channels are then not started.
    is_disconnected: bool,
}

impl Transport {
    /// Creates a transport without peers. Its tasks run on `runtime`, except those that [`Options::streams`] runs.
    #[must_use]
    pub fn new(
        identity: Identity,
        options: Options,
        sizes: SizeLimits,
        host: Arc<dyn Host>,
        runtime: Handle,
    ) -> Arc<Self> {
        let client = Arc::new(PeerClient::new(options.dialler.clone()));
        let shared = Shared {
            sizes,
            request_headers: identity.request_headers(),
            renewals: renewals::Renewals::new(Arc::clone(&client)),
            client,
            callers: Callers::new(&options.dialler),
            unknown_peers: UnknownPeers::default(),
            identity,
            options,
            host,
            dropped: LogThrottle::default(),
            refused: LogThrottle::default(),
            sending: Arc::new(Semaphore::new(snapshot_send::AT_ONCE)),
            receiving: snapshot_receive::Receiving::default(),
            room: routes::Room::new(sizes.posted_bytes),
        };
        Arc::new(Self { shared: Arc::new(shared), runtime, known: RwLock::default() })
    }

    /// Returns the batcher of lease renewals. It shares its connections with the probes, so one to the leader is usually open already.
    #[must_use]
    pub fn renewals(&self) -> &Arc<renewals::Renewals> {
        &self.shared.renewals
    }

    /// Sends messages to their members and drops those that find no room. Never waits, so any thread may call it. If there
    /// are several [`Body::AppendResponse`] to a member, only the last is sent, because it covers the others. Send a
    /// [`Body::Snapshot`] with [`Transport::send_snapshot`] instead.
    pub fn send(&self, messages: Vec<Message>) {
        let known = self.read();
        let is_superseded = superseded(&messages);
        let mut streams = Vec::new();
        for (place, message) in messages.into_iter().enumerate() {
            if is_superseded.get(place).is_some_and(|is_superseded| *is_superseded) {
                continue;
            }
            if let Body::Snapshot(_) = message.body {
                tracing::error!(remote_peer_id = %message.to, "dropped snapshot message without its database");
                self.shared.host.snapshot_sent(message.to, false);
                continue;
            }
            match known.get(message.to.0) {
                Some(_) if known.is_disconnected || !self.shared.callers.admits(message.to.0) => {
                    self.shared.host.unreachable(message.to);
                    report_unsent(&*self.shared.host, [message]);
                }
                Some(remote) => {
                    if let Some(stream) = remote.queue(message)
                        && !streams.iter().any(|known| Arc::ptr_eq(known, &stream))
                    {
                        streams.push(stream);
                    }
                }
                None => tracing::debug!(
                    message_type = %message.body.kind(),
                    unknown_target_peer_id = %message.to,
                    "ignored message send request; unknown remote peer target"
                ),
            }
        }
        drop(known);
        for stream in streams {
            stream.write_queued();
        }
    }

    /// Sends a [`Body::Snapshot`] message together with its database. The result is reported by [`Host::snapshot_sent`].
    pub fn send_snapshot(&self, message: Message, db: backend::Snapshot) {
        let to = message.to;
        let report = snapshot_send::Report::new(Arc::clone(&self.shared.host), to);
        let Some(peer) = self.read().get(to.0).cloned() else {
            tracing::warn!(remote_peer_id = %to, "dropped snapshot; unknown peer");
            return;
        };
        if !self.shared.callers.admits(to.0) {
            tracing::warn!(remote_peer_id = %to, "dropped snapshot; peer has not connected with an allowed certificate");
            return;
        }
        let Ok(permit) = Arc::clone(&self.shared.sending).try_acquire_owned() else {
            tracing::warn!(remote_peer_id = %to, "dropped snapshot; too many concurrent transfers");
            return;
        };
        let sending = snapshot_send::Sending {
            urls: Arc::clone(&peer.urls),
            status: Arc::clone(&peer.status),
            shared: Arc::clone(&self.shared),
            report,
        };
        peer.spawn(async move {
            sending.run(message, db).await;
            drop(permit);
        });
    }

    /// Adds a member of the cluster, and starts to dial it. A member that joins a cluster does this before it has the log: some
    /// members may be unable to dial it, and it may be unable to dial others. Does nothing if the peer is already known.
    pub fn add_peer(&self, id: u64, urls: &[String]) {
        self.add(id, urls, MemberKind::Peer);
    }

    /// Adds a member that is not in the local membership yet. Messages to it are sent by POST.
    fn add_remote(&self, id: u64, urls: &[String]) {
        self.add(id, urls, MemberKind::Remote);
    }

    fn add(&self, id: u64, urls: &[String], member_kind: MemberKind) {
        let (local_member_id, remote_peer_id) = (self.shared.identity.member_id, MemberId(id));
        if remote_peer_id == local_member_id {
            return;
        }
        let mut known = self.write();
        let is_known = known.peers.contains_key(&id)
            || (member_kind == MemberKind::Remote
                && (known.remotes.contains_key(&id) || known.remotes.len() >= REMOTES_MAX));
        if known.is_stopped || is_known {
            return;
        }
        let parsed = match Urls::parse(urls) {
            Ok(parsed) => parsed,
            Err(error) => {
                tracing::warn!(%remote_peer_id, error = %error, "ignored invalid peer URLs of member");
                return;
            }
        };
        let (shared, runtime) = (Arc::clone(&self.shared), self.runtime.clone());
        let remote = Arc::new(Channels::new(id, Arc::new(parsed), shared, runtime));
        if !known.is_disconnected {
            remote.start(member_kind);
        }
        let (members, message) = match member_kind {
            MemberKind::Peer => (&mut known.peers, "added remote peer"),
            MemberKind::Remote => (&mut known.remotes, "added new remote peer"),
        };
        members.insert(id, remote);
        tracing::info!(%local_member_id, %remote_peer_id, remote_peer_urls = ?log_format::url_texts(urls), "{message}");
        if matches!(member_kind, MemberKind::Peer)
            && let Some(remote) = known.remotes.remove(&id)
        {
            remote.stop();
        }
    }

    /// Changes the URLs of a peer.
    pub fn update_peer(&self, id: u64, urls: &[String]) {
        let Some(peer) = self.read().get(id).cloned() else { return };
        match peer.urls.update(urls) {
            Ok(()) => tracing::info!(
                local_member_id = %self.shared.identity.member_id,
                updated_remote_peer_id = %MemberId(id),
                updated_remote_peer_urls = ?log_format::url_texts(urls),
                "updated remote peer"
            ),
            Err(error) => {
                tracing::warn!(remote_peer_id = %MemberId(id), error = %error, "ignored invalid peer URLs of member");
            }
        }
    }

    /// Removes a member: its streams end, and messages queued for it are dropped.
    pub fn remove_peer(&self, id: u64) {
        let mut known = self.write();
        let removed = [known.peers.remove(&id), known.remotes.remove(&id)];
        drop(known);
        let local_member_id = self.shared.identity.member_id;
        for remote in removed.into_iter().flatten() {
            remote.stop();
            tracing::info!(%local_member_id, removed_remote_peer_id = %MemberId(id), "removed remote peer");
        }
    }

    /// Replaces the list of peers, after a snapshot brought a new membership. Connections to members that stay are kept.
    pub fn replace_peers(&self, members: &[(u64, Vec<String>)]) {
        let gone: Vec<u64> = {
            let is_member = |id: &u64| members.iter().any(|(member, _)| member == id);
            self.read().peers.keys().copied().filter(|id| !is_member(id)).collect()
        };
        for id in gone {
            self.remove_peer(id);
        }
        for (id, urls) in members {
            if self.peer(*id).is_some() {
                self.update_peer(*id, urls);
            } else {
                self.add_peer(*id, urls);
            }
        }
    }

    /// Closes all raft connections and refuses new ones, so that the peers see this member as down; or connects again. Changes of the
    /// membership are recorded meanwhile.
    pub fn set_disconnected(&self, is_disconnected: bool) {
        let mut known = self.write();
        if std::mem::replace(&mut known.is_disconnected, is_disconnected) == is_disconnected {
            return;
        }
        // Each of them is added again by its next request.
        std::mem::take(&mut known.remotes).values().for_each(|remote| remote.stop());
        for (id, peer) in &mut known.peers {
            if is_disconnected {
                peer.stop();
                if peer.active_since().is_some() {
                    peer.status.figures().set_active(false);
                }
                let (shared, runtime) = (Arc::clone(&self.shared), self.runtime.clone());
                *peer = Arc::new(Channels::new(*id, Arc::clone(&peer.urls), shared, runtime));
            } else {
                peer.start(MemberKind::Peer);
            }
        }
    }

    /// Stops all channels to other members and waits for their tasks. No members can be added afterwards.
    pub async fn stop(&self) {
        let known = {
            let mut known = self.write();
            std::mem::replace(&mut *known, Known { is_stopped: true, ..Known::default() })
        };
        for remote in known.peers.values().chain(known.remotes.values()) {
            remote.stop();
        }
        for remote in known.peers.values().chain(known.remotes.values()) {
            remote.stopped().await;
        }
        self.shared.client.close_idle();
    }

    /// Returns since when the peer is reachable; `None` if it is not, or if the id is not a peer's.
    #[must_use]
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        self.read().peers.get(&id)?.active_since()
    }

    /// Returns the smoothed round-trip time to the most distant peer.
    #[must_use]
    pub fn round_trip(&self) -> std::time::Duration {
        self.read().peers.values().map(|peer| peer.round_trip()).max().unwrap_or_default()
    }

    /// Returns whether the peer has said that it limits its memory and raises no alarm while it replays entries.
    #[must_use]
    pub fn replays_safely(&self, id: u64) -> bool {
        self.read().peers.get(&id).is_some_and(|peer| peer.status.replays_safely())
    }

    /// Returns the last two times at which all streams from the peer were lost, the newer one first.
    #[must_use]
    pub fn losses(&self, id: u64) -> [Option<Instant>; 2] {
        self.read().peers.get(&id).map(|peer| peer.losses()).unwrap_or_default()
    }

    /// Returns the peers that this member reaches, but that have not dialled it. They may know only an old address of this member.
    #[must_use]
    pub fn one_way_peers(&self) -> Vec<u64> {
        let known = self.read();
        let peers = known.peers.iter();
        let one_way = peers.filter(|(_, peer)| peer.active_since().is_some() && !peer.is_read());
        one_way.map(|(id, _)| *id).collect()
    }

    /// Returns the callers that keep dialling this member, but belong to another cluster or are not in its member list.
    #[must_use]
    pub fn unknown_peers(&self) -> Vec<UnknownPeer> {
        self.shared.unknown_peers.list(Instant::now())
    }

    /// Returns the prober's measurements of a peer; `None` if the id is not a peer's.
    #[cfg(test)]
    fn health(&self, id: u64) -> Option<prober::Health> {
        Some(self.read().peers.get(&id)?.health())
    }

    /// Returns the handlers of `/raft` and all paths below it, for [`serve()`].
    pub fn routes(self: &Arc<Self>) -> axum::Router {
        callers::record(self, routes::routes(self))
    }

    fn peer(&self, id: u64) -> Option<Arc<Channels>> {
        self.read().peers.get(&id).cloned()
    }

    fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Known> {
        self.known.write()
    }
}

impl Known {
    fn get(&self, id: u64) -> Option<&Arc<Channels>> {
        self.peers.get(&id).or_else(|| self.remotes.get(&id))
    }
}

/// Gives the proposals among these unsent messages back to the host. Raft repeats the other kinds by itself.
fn report_unsent(host: &dyn Host, messages: impl IntoIterator<Item = Message>) {
    for message in messages {
        if message.body.kind() == MessageKind::Propose {
            host.not_sent(message);
        }
    }
}

/// Marks append responses that a later one to the same member makes redundant. Returns an empty list if there are none.
fn superseded(messages: &[Message]) -> Vec<bool> {
    let is_response = |message: &Message| matches!(message.body, Body::AppendResponse { .. });
    if messages.iter().filter(|message| is_response(message)).count() < 2 {
        return Vec::new();
    }
    let mut answered: Vec<NodeId> = Vec::new();
    let mut superseded = vec![false; messages.len()];
    for (message, is_superseded) in messages.iter().zip(&mut superseded).rev() {
        if is_response(message) {
            *is_superseded = answered.contains(&message.to);
            answered.push(message.to);
        }
    }
    superseded
}

/// Returns the root cause of an HTTP error: "connection error" alone does not say that a certificate was refused.
fn innermost(error: &hyper::Error) -> String {
    let mut error: &dyn std::error::Error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests;
