//! A watch stream of a client: handles its requests in order, and knows its watchers by id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use rpc::errors::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::direct::Direct;
use super::group::Input;
use super::watcher::{NeedsToken, Watcher};
use super::{Range, Service, WatchGroups, is_token_refusal};
use crate::kv;
use crate::leader::Tracker;
use crate::upstream::{Caller, with_grpc_go_text};
use crate::users::Principal;

/// `watch_id` in the response to a rejected create request.
const NO_WATCH: i64 = -1;

/// Longest wait before a stream ends: for the positions of its watches, and again for the client to take its queued responses.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Source of the watchers' numbers, which are unique in the process.
static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);

/// See the module.
pub(super) struct Session {
    caller: Caller,
    principal: Principal,
    kv: kv::Service,
    leader: Tracker,
    watch_groups: Arc<WatchGroups>,
    queue: mpsc::Sender<WatchResponse>,
    end: mpsc::Sender<Status>,
    needs_token: NeedsToken,
    /// The watchers by watch id. A watcher that the cluster canceled stays here until the client cancels it too.
    watchers: BTreeMap<i64, Place>,
    next_id: i64,
    /// Present if the client has a token.
    direct: Option<Direct>,
}

/// The owner of a watcher.
enum Place {
    /// The group of this range, which knows the watcher by this number.
    Group(u64, Range),
    Direct,
}

/// The client's stream has ended, or the client does not read it.
struct StreamEnded;

impl Session {
    pub(super) fn new(
        service: &Service,
        caller: Caller,
        queue: mpsc::Sender<WatchResponse>,
        end: mpsc::Sender<Status>,
    ) -> Self {
        let groups = &service.watch_groups;
        let needs_token = NeedsToken::default();
        let ways = (queue.clone(), end.clone(), Arc::clone(&needs_token));
        let direct = caller.token().map(|token| Direct::open(token, Arc::clone(groups), ways));
        Self {
            direct,
            principal: service.users.principal(caller.identity()),
            caller,
            kv: service.kv.clone(),
            leader: service.leader.clone(),
            watch_groups: Arc::clone(&service.watch_groups),
            queue,
            end,
            needs_token,
            watchers: BTreeMap::new(),
            next_id: 0,
        }
    }

    /// Runs until the client disconnects, or until the leader is lost if the client requires one.
    pub(super) async fn run(mut self, requests: Streaming<WatchRequest>) {
        let needs_leader = self.caller.needs_leader();
        let (leader, queue, end) = (self.leader.clone(), self.queue.clone(), self.end.clone());
        let needs_token = Arc::clone(&self.needs_token);
        let leader_lost = async {
            match needs_leader {
                true => leader.lost().await,
                false => std::future::pending().await,
            }
        };
        tokio::select! {
            // Biased, so that no request is handled while the leader is known to be lost.
            biased;
            () = leader_lost => {
                // Fails if the stream is already ending for another reason.
                let _ = end.try_send(Error::NoLeader.into());
            }
            () = queue.closed() => {}
            () = needs_token.wait() => {}
            StreamEnded = self.serve(requests) => {}
        }
        if needs_token.initialized() {
            // After a timeout, the client resumes at an earlier position.
            let _ = timeout(FLUSH_TIMEOUT, self.send_resume_points()).await;
            // The status would overtake the queued responses.
            let _ = timeout(FLUSH_TIMEOUT, queue.reserve_many(queue.max_capacity())).await;
            let reason = "grpc-proxy: cannot resume the watches without a valid token; resume them";
            // Clients open a new stream after this status. Fails if the stream is already ending for another reason.
            let _ = end.try_send(Status::unavailable(reason));
        }
        for place in std::mem::take(&mut self.watchers).into_values() {
            if let Place::Group(number, range) = place {
                self.watch_groups.leave(&range, Input::Left(number, None)).await;
            }
        }
    }

    /// Tells the client where to resume each watch.
    async fn send_resume_points(&self) {
        let mut pending = Vec::new();
        for place in self.watchers.values() {
            if let Place::Group(number, range) = place {
                let (done, is_done) = oneshot::channel();
                self.watch_groups.leave(range, Input::Resuming(*number, done)).await;
                pending.push(is_done);
            }
        }
        if let Some(direct) = &self.direct
            && self.watchers.values().any(|place| matches!(place, Place::Direct))
        {
            direct.send_resume_points().await;
        }
        for is_done in pending {
            // The watcher drops the sender.
            let _ = is_done.await;
        }
    }

    /// Handles requests until the client disconnects. A client that has sent its last request can still receive events.
    async fn serve(&mut self, mut requests: Streaming<WatchRequest>) -> StreamEnded {
        loop {
            let outcome = match requests.message().await {
                Ok(Some(request)) => self.request(request).await,
                Ok(None) => std::future::pending().await,
                Err(status) => {
                    // Fails if the stream is already ending for another reason.
                    let _ = self.end.try_send(with_grpc_go_text(status));
                    Err(StreamEnded)
                }
            };
            if let Err(gone) = outcome {
                return gone;
            }
        }
    }

    async fn request(&mut self, request: WatchRequest) -> Result<(), StreamEnded> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => {
                tracing::debug!("progress requests are not supported by the gRPC proxy");
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), StreamEnded> {
        if request.start_revision < 0 {
            return self.refuse(ResponseHeader::default(), Error::Compacted.message()).await;
        }
        let (header, is_direct) = match self.check_permission(&request).await {
            Ok(header) => (header, false),
            Err(status) if self.direct.is_some() && is_token_refusal(status.message()) => {
                (ResponseHeader::default(), true)
            }
            Err(status) => {
                return self.refuse(ResponseHeader::default(), status.message()).await;
            }
        };
        let range = Range {
            key: request.key.clone(),
            end: request.range_end.clone(),
            principal: self.principal.clone(),
        };
        if !range.is_valid() {
            return self.refuse(header, "mvcc: watcher range is empty").await;
        }
        let watch_id = match request.watch_id {
            0 => self.free_id(),
            wanted if self.watchers.contains_key(&wanted) => {
                let reason = "mvcc: duplicate watch ID provided on the WatchStream";
                return self.refuse(header, reason).await;
            }
            wanted => wanted,
        };
        if let Some(direct) = self.direct.as_ref().filter(|_| is_direct) {
            if let Err(reason) = direct.create(watch_id, request).await.ok_or(StreamEnded)? {
                // The proxy's other reasons are no gRPC status either.
                let text = reason.split_once(" desc = ").map_or(reason.as_str(), |(_, text)| text);
                return self.refuse(header, text).await;
            }
            self.watchers.insert(watch_id, Place::Direct);
            return Ok(());
        }
        // A group that is just ending drops the watcher without a response. Then try again with a new group.
        loop {
            let number = LAST_NUMBER.fetch_add(1, Ordering::Relaxed);
            let (created, is_created) = oneshot::channel();
            let ways = (self.queue.clone(), self.end.clone(), Arc::clone(&self.needs_token));
            let token = self.caller.token();
            let watcher = Watcher::new((number, watch_id), &request, header, token, ways, created);
            self.watchers.insert(watch_id, Place::Group(number, range.clone()));
            self.watch_groups.send(&range, Input::Joined(Box::new(watcher))).await;
            // By now the response is in the queue.
            if is_created.await.is_ok() {
                return Ok(());
            }
            if self.queue.is_closed() || self.end.capacity() == 0 {
                return Err(StreamEnded);
            }
        }
    }

    /// Checks that the client may read the range, which is the permission for watching it, with a read that returns
    /// no keys. Returns the header of the response. The client may already have seen its revision.
    async fn check_permission(
        &self,
        request: &WatchCreateRequest,
    ) -> Result<ResponseHeader, Status> {
        let (key, range_end) = match request.key.is_empty() {
            true => ("\0".into(), "\0".into()),
            false => (request.key.clone(), request.range_end.clone()),
        };
        self.kv.check_read(&self.caller, key, range_end).await
    }

    async fn cancel(&mut self, watch_id: i64) -> Result<(), StreamEnded> {
        let (number, range) = match (self.watchers.remove(&watch_id), &self.direct) {
            (Some(Place::Group(number, range)), _) => (number, range),
            (Some(Place::Direct), Some(direct)) => {
                return direct.cancel(watch_id).await.ok_or(StreamEnded);
            }
            (Some(Place::Direct), None) | (None, _) => return Ok(()),
        };
        let (reply, header) = oneshot::channel();
        self.watch_groups.leave(&range, Input::Left(number, Some(reply))).await;
        // If the cluster canceled the watcher, the client has been told already.
        let Ok(header) = header.await else { return Ok(()) };
        let response = WatchResponse {
            header: Some(header),
            watch_id,
            canceled: true,
            ..WatchResponse::default()
        };
        self.queue.send(response).await.map_err(|_| StreamEnded)
    }

    async fn refuse(&self, header: ResponseHeader, reason: &str) -> Result<(), StreamEnded> {
        let response = WatchResponse {
            header: Some(header),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.queue.send(response).await.map_err(|_| StreamEnded)
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}
