//! The Watch service: watchers of the same range and the same user share one watch of the cluster.
//!
//! ```text
//!  client's stream ─► session ──join, leave──► group (a range) ◄── watch of the cluster
//!        ▲                                       │      │
//!        └────────── queue ◄── watcher ──────────┘      └─ ... one more for each start revision in the past
//! ```
//!
//! - A [`session`] is one watch stream of a client. It checks with a cheap read that the client has permission for
//!   the range, and assigns the watch ids. It answers each create request before it looks at the next.
//! - A [`group`] is the task for one range. It owns the watches of the cluster for this range, and the watchers that
//!   share them.
//! - A [`watcher`] knows the next revision that its client has to see. It skips events that the client has seen, so
//!   it can share any watch that is not past that revision.
//!
//! A client whose token has expired gets its further watches from [`direct`].
//!
//! A watch of the cluster starts at the revision that its first watcher asked for. If that is in the past, only
//! watchers with the same start revision share it until it has caught up.
//!
//! The proxy always requests previous values and progress notifications, since watchers that join later may need
//! them. Each client gets only what it asked for.
//!
//! Failures: a client whose queue of [`QUEUE_RESPONSES_MAX`] responses stays full for [`SLOW_LIMIT`] loses its
//! stream, so it cannot delay the other watchers for longer. When the cluster cancels a watch, all its watchers are
//! canceled, for example because their user has lost the permission. Different users share no watch: the member would check only
//! one of them. After a lost connection `client::Watch` resumes the watch without a gap.
//!
//! Upstream: `server/proxy/grpcproxy/watch*.go` (3.6.16). Differs: watchers without a start revision join at once,
//! headers contain the member id, and `watch_id` and `fragment` in create requests work. As upstream, progress
//! requests are not answered.

mod connections;
mod direct;
mod group;
mod session;
mod watcher;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use locks::{Mutex, MutexGuard};
use memory::Pool;
use proto::etcdserverpb::{WatchRequest, WatchResponse};
use proto::mvccpb::Event;
use rpc::errors::Error;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use crate::kv;
use crate::leader::Tracker;
use crate::metrics::Metrics;
use crate::namespace::Namespace;
use crate::response_queue::{ResponseQueue, response_queue};
use crate::upstream::{Caller, Upstream};
use crate::users::{Principal, Users};
use connections::Connections;
use group::{Group, Input};
use session::Session;

/// Capacity of the response queue of a client's stream. Same as upstream.
const QUEUE_RESPONSES_MAX: usize = 1024;

/// How long a group waits for a client whose queue is full. Same as upstream.
const SLOW_LIMIT: Duration = Duration::from_millis(50);

/// Smaller values are not counted against the pool: a full queue of them is small.
const COUNTED_VALUE_BYTES_MIN: usize = 1024;

/// Capacity of a group's inbox.
const GROUP_INPUTS_MAX: usize = 64;

/// A key range, without the namespace, and who watches it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    key: Bytes,
    end: Bytes,
    principal: Principal,
}

impl Range {
    /// Whether the range can contain a key.
    fn is_valid(&self) -> bool {
        self.end.is_empty() || self.end.as_ref() == b"\0" || self.end > self.key
    }
}

/// Returns true if an error's text says that the client needs a new token, or its first one.
fn is_token_refusal(text: &str) -> bool {
    [Error::InvalidAuthToken, Error::AuthOldRevision, Error::UserEmpty]
        .iter()
        .any(|error| text.ends_with(error.message()))
}

/// The groups of all watched ranges.
#[derive(Debug)]
struct WatchGroups {
    /// Call the cluster, without the token of a user.
    connections: Connections,
    namespace: Namespace,
    metrics: Arc<Metrics>,
    /// Counts the values that wait in the queues of clients.
    pool: Pool,
    /// Guards the table of groups; held only to look up or change an entry. A group whose inbox is closed is ending.
    groups: Mutex<BTreeMap<Range, mpsc::Sender<Input>>>,
}

impl WatchGroups {
    /// Counts the values of events against the pool until the last client has them. When the pool is exhausted, the connections drop
    /// the clients that do not read.
    fn count(&self, events: &mut [Event]) {
        let pairs =
            events.iter_mut().flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv));
        for pair in pairs.filter(|pair| pair.value.len() >= COUNTED_VALUE_BYTES_MIN) {
            pair.value = self.pool.force(pair.value.len()).attach(std::mem::take(&mut pair.value));
        }
    }

    /// Sends an input to the group of a range. Starts the group if there is none.
    async fn send(self: &Arc<Self>, range: &Range, mut input: Input) {
        loop {
            let group = self.group(range);
            match group.send(input).await {
                Ok(()) => return,
                Err(mpsc::error::SendError(back)) => input = back,
            }
        }
    }

    /// Sends an input that removes a watcher to the group of its range.
    async fn leave(&self, range: &Range, input: Input) {
        let group = self.lock().get(range).cloned();
        if let Some(group) = group {
            // A group that is ending has no watchers.
            let _ = group.send(input).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Range, mpsc::Sender<Input>>> {
        self.groups.lock()
    }

    fn group(self: &Arc<Self>, range: &Range) -> mpsc::Sender<Input> {
        let mut groups = self.lock();
        match groups.get(range) {
            Some(group) if !group.is_closed() => group.clone(),
            Some(_) | None => {
                let (inputs, inbox) = mpsc::channel(GROUP_INPUTS_MAX);
                groups.insert(range.clone(), inputs.clone());
                let group = Group::new(Arc::clone(self), range.clone(), inputs.clone());
                tokio::spawn(group.run(inbox));
                inputs
            }
        }
    }

    /// Removes a group that is ending, unless a new one has taken its place.
    fn forget(&self, range: &Range, inputs: &mpsc::Sender<Input>) {
        let mut groups = self.lock();
        if groups.get(range).is_some_and(|group| group.same_channel(inputs)) {
            groups.remove(range);
        }
    }
}

/// The Watch service.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    kv: kv::Service,
    leader: Tracker,
    users: Users,
    watch_groups: Arc<WatchGroups>,
}

impl Service {
    pub(crate) fn new(
        upstream: &Upstream,
        kv: &kv::Service,
        namespace: &Namespace,
        leader: &Tracker,
        users: &Users,
        metrics: &Arc<Metrics>,
        pool: &Pool,
    ) -> Self {
        let watch_groups = WatchGroups {
            connections: Connections::new(upstream.client.clone()),
            namespace: namespace.clone(),
            metrics: Arc::clone(metrics),
            pool: pool.clone(),
            groups: Mutex::default(),
        };
        Self {
            kv: kv.clone(),
            leader: leader.clone(),
            users: users.clone(),
            watch_groups: Arc::new(watch_groups),
        }
    }
}

#[tonic::async_trait]
impl rpc::etcdserverpb::watch_server::Watch for Service {
    type WatchStream = ResponseQueue<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<ResponseQueue<WatchResponse>>, Status> {
        let caller = Caller::of(request.metadata());
        let (queue, end, responses) = response_queue(QUEUE_RESPONSES_MAX);
        let session = Session::new(self, caller, queue, end);
        tokio::spawn(session.run(request.into_inner()));
        Ok(Response::new(responses))
    }
}
