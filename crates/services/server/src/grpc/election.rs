//! The Election service. The candidate with the oldest key under the election's name is the leader. The value of that key is
//! what the leader proclaims.
//!
//! Upstream: `server/etcdserver/api/v3election`, `client/v3/concurrency/election.go` (3.5). Differs: a campaign fails when its key
//! is gone; in etcd it succeeds when the older keys are gone too.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::{
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use rpc::errors::Error;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use super::call::Call;
use super::candidate;
use super::local_client::{self, Caller};
use super::stream_end::{self, Guard};
use super::watch::LOGIN_ENDED;

/// Capacity of the queue of proclamations for an observing client. Further ones stay in the watch.
const OBSERVED_AHEAD: usize = 16;

pub(super) async fn campaign(
    call: &Call,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let caller = Caller::new(call).authenticated().await?;
    let turn = candidate::take_turn(caller, &name, lease, Some(value)).await?;
    let turn = turn.ok_or_else(|| Status::unknown("election: session is expired"))?;
    let leader = LeaderKey { name, key: turn.key, rev: turn.create_revision, lease: turn.lease };
    // As in etcd, the header is from the time when the candidate joined, not when it won.
    Ok(CampaignResponse { header: turn.joined, leader: Some(leader) })
}

pub(super) async fn proclaim(
    call: &Call,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let ProclaimRequest { leader, value } = request;
    let caller = Caller::new(call);
    let mut leader = leader.ok_or_else(no_leader_given)?;
    leader.lease = caller.lease(leader.lease).await?;
    let put = local_client::put_op(leader.key.clone(), value, leader.lease);
    let put = txn_if_leader(&caller, &leader, put).await?;
    if !put.succeeded {
        return Err(Status::unknown("election: not leader"));
    }
    Ok(ProclaimResponse { header: put.header })
}

pub(super) async fn leader(call: &Call, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let LeaderRequest { name } = request;
    let caller = Caller::new(call);
    let found = caller.oldest(&local_client::prefix_of(&name)).await?;
    let kv = found.kvs.into_iter().next();
    let kv = kv.ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(LeaderResponse { header: found.header, kv: Some(kv) })
}

pub(super) async fn observe(call: &Call, request: LeaderRequest) -> Result<Body, Status> {
    let LeaderRequest { name } = request;
    let caller = Caller::new(call);
    let (sender, receiver) = mpsc::channel(OBSERVED_AHEAD);
    tokio::spawn(async move {
        let client = sender.clone();
        let observing = async {
            let caller = caller.authenticated().await?;
            Observer { caller, prefix: local_client::prefix_of(&name), sender }.run().await
        };
        tokio::select! {
            // The client has gone.
            () = client.closed() => {}
            end = observing => {
                if let Err(error) = end {
                    tracing::debug!(error = error.message(), "election observe stream failed");
                    // As in etcd, other failures end the stream without an error.
                    if error.message() == LOGIN_ENDED {
                        // Fails if the client has gone.
                        let _ = client.send(Err(error)).await;
                    }
                }
            }
        }
    });
    let server = Arc::clone(call.server());
    let stuck = async move { stream_end::stuck_for_long(&server, false).await };
    let responses = Guard::new(stuck).over(ReceiverStream::new(receiver));
    Ok(call.stream_while_led(responses, Error::NoLeader.into()))
}

pub(super) async fn resign(call: &Call, request: ResignRequest) -> Result<ResignResponse, Status> {
    let ResignRequest { leader } = request;
    let caller = Caller::new(call);
    let leader = leader.ok_or_else(no_leader_given)?;
    if leader.lease != 0 {
        caller.lease(leader.lease).await?;
    }
    // A client that is not the leader may resign, which changes nothing.
    let resigned =
        txn_if_leader(&caller, &leader, local_client::delete_op(leader.key.clone())).await?;
    Ok(ResignResponse { header: resigned.header })
}

fn no_leader_given() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

async fn txn_if_leader(
    caller: &Caller,
    leader: &LeaderKey,
    op: proto::etcdserverpb::RequestOp,
) -> Result<TxnResponse, Status> {
    // A missing key has the create revision 0, and no key has -1.
    let created = if leader.rev == 0 { -1 } else { leader.rev };
    let compare = vec![local_client::created_at(leader.key.clone(), created)];
    caller.txn(TxnRequest { compare, success: vec![op], failure: Vec::new() }).await
}

/// Sends the leaders of one election, and what they proclaim, to one client.
struct Observer {
    caller: Caller,
    prefix: Bytes,
    sender: mpsc::Sender<Result<LeaderResponse, Status>>,
}

impl Observer {
    /// Runs until the client has gone or a watch fails.
    async fn run(&self) -> Result<(), Status> {
        loop {
            let found = self.caller.oldest(&self.prefix).await?;
            let (header, kv) = match found.kvs.into_iter().next() {
                Some(kv) => (found.header, kv),
                None => self.first_put(local_client::revision_of(found.header.as_ref())).await?,
            };
            let (key, next) = (kv.key.clone(), local_client::revision_of(header.as_ref()) + 1);
            self.send(header, kv).await?;
            self.follow(key, next).await?;
        }
    }

    /// Waits for the first candidate. The header has the revision of its put.
    async fn first_put(&self, since: i64) -> Result<(Option<ResponseHeader>, KeyValue), Status> {
        let mut answers = self
            .caller
            .watch(WatchCreateRequest {
                key: self.prefix.clone(),
                range_end: local_client::end_of(&self.prefix),
                start_revision: since,
                ..WatchCreateRequest::default()
            })
            .await?;
        loop {
            let WatchResponse { header, events, .. } = next_of(&mut answers).await?;
            let put = events.into_iter().find(|event| event.r#type() == EventType::Put);
            if let Some(kv) = put.and_then(|event| event.kv) {
                let revision = kv.mod_revision;
                let header = header.map(|header| ResponseHeader { revision, ..header });
                return Ok((header, kv));
            }
        }
    }

    /// Sends what the leader proclaims, until its key is deleted.
    async fn follow(&self, key: Bytes, since: i64) -> Result<(), Status> {
        let request =
            WatchCreateRequest { key, start_revision: since, ..WatchCreateRequest::default() };
        let mut answers = self.caller.watch(request).await?;
        loop {
            let WatchResponse { header, events, .. } = next_of(&mut answers).await?;
            for event in events {
                if event.r#type() == EventType::Delete {
                    return Ok(());
                }
                self.send(header, event.kv.unwrap_or_default()).await?;
            }
        }
    }

    async fn send(&self, header: Option<ResponseHeader>, kv: KeyValue) -> Result<(), Status> {
        let sent = self.sender.send(Ok(LeaderResponse { header, kv: Some(kv) })).await;
        sent.map_err(|_| Status::cancelled("the client has gone"))
    }
}

/// Returns the next response of a watch, or an error if the watch was cancelled or has ended.
async fn next_of(answers: &mut tonic::Streaming<WatchResponse>) -> Result<WatchResponse, Status> {
    match answers.message().await? {
        Some(answer) if !answer.canceled => Ok(answer),
        Some(answer) => Err(Status::unknown(answer.cancel_reason)),
        None => Err(Status::unknown("the watch has ended")),
    }
}
