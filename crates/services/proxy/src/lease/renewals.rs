//! Lease keep-alives: the requests of all clients without a token share one stream to the cluster. The proxy reopens it when its
//! member fails.
//!
//! ```text
//!  client's stream ────id─────► renewals ──id, one request for each lease──► member
//!                  ◄─response──          ◄───────────response───────────────
//! ```
//!
//! A lease that is already being renewed is not renewed a second time: all clients that ask meanwhile get the same
//! response. When the stream breaks, the unanswered requests are sent again on the next one.
//!
//! Each request reserves a place in the response queue of its client before it is sent ([`RESPONSES_MAX`]). So the
//! proxy stops reading from a client that does not take its responses.
//!
//! The stream of a client with a token gets a stream to the cluster of its own, with that token. A member ends the whole stream when it
//! refuses one renewal, which must not affect other clients. That stream is opened at once, while the token is valid.
//!
//! Upstream: `server/proxy/grpcproxy/lease.go` (3.6.16), which renews leases on its own timer and answers clients with the results.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use client::{Client, KeepAliveSender, Streaming as Answering};
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use rpc::errors::Error;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_stream::{Stream, StreamExt as _};
use tonic::server::StreamingService;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::leader::Tracker;
use crate::response_queue::response_queue;
use crate::upstream::{Caller, status_of, with_grpc_go_text};

/// Path of Lease.LeaseKeepAlive.
pub(crate) const KEEP_ALIVE_PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Capacity of the response queue of a client.
const RESPONSES_MAX: usize = 256;

/// Capacity of the request queue of a stream to the cluster.
const REQUESTS_MAX: usize = 1024;

/// Pause before a broken stream is reopened. Same as etcd's client.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// A response, or the error that ends the client's stream after the responses before it.
type Outcome = Result<LeaseKeepAliveResponse, Status>;

/// A keep-alive request, and the queue for its response.
#[derive(Debug)]
struct Renewal {
    id: i64,
    place: mpsc::OwnedPermit<Outcome>,
}

/// Serves Lease.LeaseKeepAlive. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct KeepAlive {
    client: Client,
    /// The inbox of the task for clients without a token.
    shared: mpsc::Sender<Renewal>,
    leader: Tracker,
}

impl KeepAlive {
    /// Starts the task that sends the requests of clients without a token to the cluster.
    pub(crate) fn start(client: &Client, leader: &Tracker) -> (Self, AbortHandle) {
        let (shared, task) = RenewalTask::new(client.clone());
        let task = tokio::spawn(task.run(false)).abort_handle();
        (Self { client: client.clone(), shared, leader: leader.clone() }, task)
    }

    /// Passes on the requests of a client until its stream ends.
    async fn serve(
        &self,
        caller: &Caller,
        requests: Streaming<LeaseKeepAliveRequest>,
        queue: mpsc::Sender<Outcome>,
    ) {
        match caller.token() {
            None => read(requests, queue, self.shared.clone()).await,
            Some(token) => {
                let (own, task) = RenewalTask::new(self.client.clone().with_token(Some(token)));
                tokio::join!(read(requests, queue, own), task.run(true));
            }
        }
    }
}

/// Reads the requests of a client until its stream ends.
async fn read(
    mut requests: Streaming<LeaseKeepAliveRequest>,
    queue: mpsc::Sender<Outcome>,
    renewals: mpsc::Sender<Renewal>,
) {
    while let Some(request) = requests.next().await {
        let Ok(place) = queue.clone().reserve_owned().await else { return };
        let id = match request {
            Ok(request) => request.id,
            Err(status) => {
                place.send(Err(with_grpc_go_text(status)));
                return;
            }
        };
        if renewals.send(Renewal { id, place }).await.is_err() {
            return;
        }
    }
}

impl StreamingService<LeaseKeepAliveRequest> for KeepAlive {
    type Response = LeaseKeepAliveResponse;
    type ResponseStream = Pin<Box<dyn Stream<Item = Outcome> + Send>>;
    type Future =
        Pin<Box<dyn Future<Output = Result<Response<Self::ResponseStream>, Status>> + Send>>;

    fn call(&mut self, request: Request<Streaming<LeaseKeepAliveRequest>>) -> Self::Future {
        let this = self.clone();
        let caller = Caller::of(request.metadata());
        let (queue, end, response_queue) = response_queue(RESPONSES_MAX);
        tokio::spawn(async move {
            let requests = request.into_inner();
            let listening = queue.clone();
            let leader_lost = async {
                match caller.needs_leader() {
                    true => this.leader.lost().await,
                    false => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = leader_lost => {
                    // Fails if the stream is already ending for another reason.
                    let _ = end.try_send(Error::NoLeader.into());
                }
                () = listening.closed() => {}
                // A client that has sent its last request still gets the pending responses; then its stream ends.
                () = this.serve(&caller, requests, queue) => {}
            }
        });
        let responses: Self::ResponseStream = Box::pin(response_queue.map(|outcome| outcome?));
        Box::pin(async move { Ok(Response::new(responses)) })
    }
}

/// The task that sends the requests to the cluster.
struct RenewalTask {
    client: Client,
    requests: mpsc::Receiver<Renewal>,
    /// Requests that wait for a response, by lease.
    waiting: BTreeMap<i64, Vec<Renewal>>,
}

impl RenewalTask {
    /// Returns the task and its inbox.
    fn new(client: Client) -> (mpsc::Sender<Renewal>, Self) {
        let (inbox, requests) = mpsc::channel(REQUESTS_MAX);
        (inbox, Self { client, requests, waiting: BTreeMap::new() })
    }

    /// Runs until the inbox is dropped and all requests have their responses. A stream is opened when there is a request, or the first
    /// one at once.
    async fn run(mut self, mut opens_at_once: bool) {
        loop {
            if !std::mem::take(&mut opens_at_once) && self.waiting.is_empty() {
                let Some(renewal) = self.requests.recv().await else { return };
                self.wait(renewal);
            }
            let error = match self.one_stream().await {
                Ok(()) => return,
                Err(error) => error,
            };
            if !matches!(error.code(), Code::Unavailable | Code::Internal) {
                let status = status_of(&error);
                for renewal in std::mem::take(&mut self.waiting).into_values().flatten() {
                    renewal.place.send(Err(status.clone()));
                }
            }
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    }

    /// Adds a request to those that wait. Returns true if the lease is not being renewed yet.
    fn wait(&mut self, renewal: Renewal) -> bool {
        let waiting = self.waiting.entry(renewal.id).or_default();
        waiting.push(renewal);
        waiting.len() == 1
    }

    /// Sends requests on one stream until it breaks. Returns `Ok` when the task is finished.
    async fn one_stream(&mut self) -> client::Result<()> {
        let (sender, mut stream): (KeepAliveSender, Answering<LeaseKeepAliveResponse>) =
            self.client.lease_keep_alive_stream().await?;
        // Sent in the loop, not here: the stream takes requests only while its responses are read.
        let mut asked: VecDeque<i64> = self.waiting.keys().copied().collect();
        let mut is_open = true;
        while is_open || !self.waiting.is_empty() {
            let next = asked.front().copied();
            tokio::select! {
                renewal = self.requests.recv(), if is_open => {
                    let Some(renewal) = renewal else {
                        is_open = false;
                        continue;
                    };
                    let id = renewal.id;
                    if self.wait(renewal) {
                        asked.push_back(id);
                    }
                }
                sent = sender.send(next.unwrap_or_default()), if next.is_some() => {
                    sent?;
                    asked.pop_front();
                }
                answer = stream.message() => {
                    let ended = || client::Error::rpc(Code::Unavailable, "the stream is closed");
                    let answer = answer?.ok_or_else(ended)?;
                    for renewal in self.waiting.remove(&answer.id).unwrap_or_default() {
                        renewal.place.send(Ok(answer));
                    }
                }
            }
        }
        Ok(())
    }
}
