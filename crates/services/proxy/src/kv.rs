//! The KV service: requests pass through the cache and the namespace to the cluster.
//!
//! The response to any range request, also to a linearizable one, can answer later serializable requests. A write
//! invalidates the responses that it affects before it is sent, so that a client reads its own writes through this
//! proxy, and again when it has finished (`cache`).
//!
//! With a leasing prefix, reads of keys that this proxy owns are answered from memory, linearizable ones too. Writes
//! first ask other owners to give up their keys (`leasing`).
//!
//! The cluster confirms the caller's permission for each response from memory: with a read that returns no keys if the caller has a
//! token, otherwise with a probe that callers share (`auth_probe`).
//!
//! Upstream: `server/proxy/grpcproxy/kv.go` (3.6.16). Differs: errors keep their code, which upstream turns into `Unknown`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::retry::Policy;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Answer;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, ResponseHeader,
    TxnRequest, TxnResponse,
};
use rpc::errors::Error;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::kv_server::Kv;
use tokio_stream::Empty;
use tonic::{Code, Request, Response, Status};

use crate::auth_probe::AuthProbe;
use crate::cache::{Cache, Interval};
use crate::leasing::Leasing;
use crate::metrics::Metrics;
use crate::namespace::Namespace;
use crate::upstream::{Caller, Upstream, call};

/// How many times an ordered read tries all endpoints to find a member that is not behind. Same as upstream.
const ORDERED_ROUNDS: usize = 5;

/// Pause before [`Service::recover_order`] tries again. Same as upstream.
const ORDER_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The KV service. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    upstream: Upstream,
    namespace: Namespace,
    cache: Cache,
    auth_probe: AuthProbe,
    metrics: Arc<Metrics>,
    /// `None` without a leasing prefix.
    leasing: Option<Leasing>,
    /// Latest revision that a client of this proxy has seen. `None` if reads may return older revisions.
    seen_revision: Option<AtomicI64>,
}

impl Service {
    pub(crate) fn new(
        upstream: &Upstream,
        namespace: &Namespace,
        metrics: &Arc<Metrics>,
        cache: Cache,
        auth_probe: AuthProbe,
        leasing: Option<Leasing>,
        is_ordered: bool,
    ) -> Self {
        let shared = Shared {
            upstream: upstream.clone(),
            namespace: namespace.clone(),
            cache,
            auth_probe,
            metrics: Arc::clone(metrics),
            leasing,
            seen_revision: is_ordered.then(AtomicI64::default),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Reads from the cluster and leaves the cache alone. The keys in request and response are without the namespace.
    pub(crate) async fn read(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<RangeResponse, Status> {
        let upstream = &self.shared.upstream;
        let seen = self.seen();
        let whole = self.shared.namespace.range(request);
        for attempt in 0.. {
            let mut response =
                call!(upstream, caller, Policy::Repeatable, KvClient::range, whole.clone()).await?;
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            if revision >= seen {
                self.see(revision);
                if let Some(leasing) = &self.shared.leasing {
                    leasing.see(response.header.as_ref());
                }
                self.shared.namespace.strip_range(&mut response);
                return Ok(response);
            }
            if attempt >= ORDERED_ROUNDS * upstream.client.endpoints().len() {
                break;
            }
        }
        Err(Status::unknown(
            "etcdclient: no cluster members have a revision higher than the previously received revision",
        ))
    }

    /// Checks that the caller may read a range, with a read that returns no keys. Returns the header of the response.
    pub(crate) async fn check_read(
        &self,
        caller: &Caller,
        key: Bytes,
        range_end: Bytes,
    ) -> Result<ResponseHeader, Status> {
        let request = RangeRequest {
            key,
            range_end,
            serializable: true,
            count_only: true,
            limit: 1,
            ..RangeRequest::default()
        };
        Ok(self.read(caller, request).await?.header.unwrap_or_default())
    }

    /// Returns the cached response to a serializable read; `None` if the cluster has to answer it.
    async fn cached(
        &self,
        caller: &Caller,
        request: &RangeRequest,
    ) -> Result<Option<RangeResponse>, Status> {
        let Shared { cache, auth_probe, metrics, .. } = self.shared.as_ref();
        let is_recent =
            |found: &RangeResponse| found.header.as_ref().map_or(0, |h| h.revision) >= self.seen();
        let found = cache.get(&caller.identity(), request).map(|found| found.filter(is_recent));
        let is_hit = if matches!(found, Ok(None)) {
            false
        } else if caller.token().is_some() {
            self.check_read(caller, request.key.clone(), request.range_end.clone()).await?;
            true
        } else {
            auth_probe.is_auth_off().await
        };
        let counter = if is_hit { &metrics.cache_hits } else { &metrics.cache_misses };
        counter.count();
        Ok(if is_hit { found? } else { None })
    }

    /// Returns the oldest revision that a response may have; 0 if any will do.
    fn seen(&self) -> i64 {
        // Relaxed, since no other memory depends on this number.
        self.shared.seen_revision.as_ref().map_or(0, |seen| seen.load(Ordering::Relaxed))
    }

    fn see(&self, revision: i64) {
        if let Some(seen) = &self.shared.seen_revision {
            seen.fetch_max(revision, Ordering::Relaxed);
        }
    }

    /// In an ordered proxy, reads the latest revision, so that responses are not older than those of a previous
    /// proxy process. Repeats the read until the cluster answers.
    pub(crate) async fn recover_order(&self) {
        if self.shared.seen_revision.is_none() {
            return;
        }
        tracing::info!("waiting for linearized read from cluster to recover ordering");
        let request = RangeRequest { key: "_".into(), keys_only: true, ..RangeRequest::default() };
        while let Err(status) = self.read(&Caller::default(), request.clone()).await {
            // With authentication enabled the cluster rejects this read, since the proxy itself has no user.
            if status.code() == Code::InvalidArgument || status.code() == Code::PermissionDenied {
                return;
            }
            let error = status.message();
            tracing::warn!(error, "ordering recovery failed, retrying in 1s");
            tokio::time::sleep(ORDER_RETRY_PAUSE).await;
        }
    }

    fn publish_size(&self) {
        let size = i64::try_from(self.shared.cache.len()).unwrap_or(i64::MAX);
        self.shared.metrics.cache_keys.set(size);
    }
}

/// Returns the error for a response whose type does not match the request.
fn mismatch() -> Status {
    Status::internal("a member's response does not match the request type")
}

/// Collects the keys that a transaction compares, and those that it may write in either branch.
fn intervals(txn: &TxnRequest, into: &mut Vec<Interval>) {
    let interval = |key: &Bytes, end: &Bytes| Interval { key: key.clone(), end: end.clone() };
    // A client that compares a key may know a newer value than the cache, so compared keys are invalidated too.
    into.extend(txn.compare.iter().map(|compare| interval(&compare.key, &compare.range_end)));
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request {
            Some(Op::RequestPut(put)) => into.push(interval(&put.key, &Bytes::new())),
            Some(Op::RequestDeleteRange(delete)) => {
                into.push(interval(&delete.key, &delete.range_end));
            }
            Some(Op::RequestTxn(txn)) => intervals(txn, into),
            Some(Op::RequestRange(_)) | None => {}
        }
    }
}

#[tonic::async_trait]
impl Kv for Service {
    type RangeStreamStream = Empty<Result<RangeStreamResponse, Status>>;

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        if request.key.is_empty() {
            return Err(Error::EmptyKey.into());
        }
        let Shared { cache, auth_probe, leasing, .. } = self.shared.as_ref();
        if let Some(leasing) = leasing
            && let Some(response) = leasing.range(&caller, &request).await
            && auth_probe.is_auth_off().await
        {
            self.see(response.header.as_ref().map_or(0, |header| header.revision));
            return Ok(Response::new(response));
        }
        if request.serializable
            && let Some(response) = self.cached(&caller, &request).await?
        {
            return Ok(Response::new(response));
        }
        let ticket = cache.ticket();
        let response = self.read(&caller, request.clone()).await?;
        cache.add(ticket, &caller.identity(), &request, &response);
        self.publish_size();
        Ok(Response::new(response))
    }

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("RangeStream is not supported by the gRPC proxy"))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        if request.key.is_empty() {
            return Err(Error::EmptyKey.into());
        }
        let Shared { upstream, namespace, cache, .. } = self.shared.as_ref();
        let interval = Interval { key: request.key.clone(), end: Bytes::new() };
        let write = cache.write(vec![interval]);
        if let Some(leasing) = &self.shared.leasing {
            let written = leasing.write(&caller, Op::RequestPut(request)).await;
            drop(write);
            self.publish_size();
            return match written? {
                Some((header, Answer::ResponsePut(put))) => {
                    Ok(Response::new(PutResponse { header: Some(header), ..put }))
                }
                _ => Err(mismatch()),
            };
        }
        let outcome =
            call!(upstream, &caller, Policy::NonRepeatable, KvClient::put, namespace.put(request))
                .await;
        drop(write);
        self.publish_size();
        let mut response = outcome?;
        namespace.strip_put(&mut response);
        Ok(Response::new(response))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        if request.key.is_empty() {
            return Err(Error::EmptyKey.into());
        }
        let Shared { upstream, namespace, cache, .. } = self.shared.as_ref();
        let interval = Interval { key: request.key.clone(), end: request.range_end.clone() };
        let write = cache.write(vec![interval]);
        if let Some(leasing) = &self.shared.leasing {
            let written = leasing.write(&caller, Op::RequestDeleteRange(request)).await;
            drop(write);
            self.publish_size();
            return match written? {
                Some((header, Answer::ResponseDeleteRange(deleted))) => {
                    Ok(Response::new(DeleteRangeResponse { header: Some(header), ..deleted }))
                }
                _ => Err(mismatch()),
            };
        }
        let whole = namespace.delete(request);
        let outcome =
            call!(upstream, &caller, Policy::NonRepeatable, KvClient::delete_range, whole).await;
        drop(write);
        self.publish_size();
        let mut response = outcome?;
        namespace.strip_delete(&mut response);
        Ok(Response::new(response))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let Shared { upstream, namespace, cache, .. } = self.shared.as_ref();
        if let Some(response) =
            self.shared.leasing.as_ref().and_then(|leasing| leasing.evaluate(&request))
            && self.shared.auth_probe.is_auth_off().await
        {
            self.see(response.header.as_ref().map_or(0, |header| header.revision));
            return Ok(Response::new(response));
        }
        let mut touched = Vec::new();
        intervals(&request, &mut touched);
        let write = cache.write(touched);
        if let Some(leasing) = &self.shared.leasing {
            let written = leasing.write(&caller, Op::RequestTxn(request.clone())).await;
            match written.inspect_err(|_| self.publish_size())? {
                Some((header, Answer::ResponseTxn(txn))) => {
                    drop(write);
                    self.publish_size();
                    self.see(header.revision);
                    return Ok(Response::new(TxnResponse { header: Some(header), ..txn }));
                }
                Some(_) => return Err(mismatch()),
                // The transaction is not a write, or it is invalid: the cluster answers it.
                None => {}
            }
        }
        let outcome =
            call!(upstream, &caller, Policy::NonRepeatable, KvClient::txn, namespace.txn(request))
                .await;
        drop(write);
        self.publish_size();
        let mut response = outcome?;
        self.see(response.header.as_ref().map_or(0, |header| header.revision));
        namespace.strip_txn(&mut response);
        Ok(Response::new(response))
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let revision = request.revision;
        let upstream = &self.shared.upstream;
        let response = upstream
            .call(&caller, Policy::NonRepeatable, request, |transport, request| async move {
                KvClient::new(transport).compact(request).await
            })
            .await?;
        self.shared.cache.compact(revision);
        self.publish_size();
        Ok(Response::new(response))
    }
}
