//! The KV service: range, put, delete, txn, compaction.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use machine::{Answer, Response as Applied, quota};
use memory::Reservation;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest,
    TxnResponse,
};
use rpc::etcdserverpb::kv_server::{Kv, KvServer};
use rpc::raw::{
    self, DELETE_RANGE_PATH, PUT_PATH, RANGE_PATH, RANGE_STREAM_PATH, RawCodec, TXN_PATH,
};
use serving::connection::Reply;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService, ServerStreamingService};
use tonic::{Request, Response, Status};

use super::call::{self, CallBody, Called};
use super::deadline::Deadline;
use super::grpc_go_errors::{Generated, with_grpc_go_error};
use super::large_reads::LargeReads;
use super::limits::{self, LeaderGuard};
use super::quota::QuotaCheck;
use super::range_stream::{self, Pages};
use super::{receive, response, status, txn_ranges};
use crate::access::Credentials;
use crate::observe::slow;
use crate::observe::traces;
use crate::state::{Proposal, Refusal, Server};

/// Executes the calls.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    server: Arc<Server>,
    quota: Arc<QuotaCheck>,
    /// Revision of the last compaction that has removed all its rows.
    compacted: watch::Sender<i64>,
    large_reads: LargeReads,
    /// Whether clients make the calls, so that slow ones are logged. False for calls of the lock and election services.
    is_for_clients: bool,
}

impl Service {
    fn new(server: &Arc<Server>, is_for_clients: bool) -> Self {
        Self {
            server: Arc::clone(server),
            quota: Arc::new(QuotaCheck::new(server)),
            compacted: server.storage.compacted.clone(),
            large_reads: LargeReads::new(&server.memory),
            is_for_clients,
        }
    }

    /// Waits until all compactions so far have removed their rows and this is committed.
    async fn wait_compacted(&self) -> Result<(), Refusal> {
        let revision = self.server.storage.store.compact_revision();
        let mut compacted = self.compacted.subscribe();
        compacted.wait_for(|last| *last >= revision).await.map_err(|_| Refusal::Stopped)?;
        self.server.raft.commit().await
    }

    /// Starts to time a call, for the log line about slow requests. Calls of the lock and election services are not logged.
    fn start_timing<T>(&self, path: &'static str, request: &Request<T>) -> slow::Call<'static> {
        let path = self.is_for_clients.then_some(path);
        slow::Call::begin(&self.server, path, request.extensions())
    }

    fn rules(&self) -> mvcc::Rules {
        mvcc::Rules::of_minor(self.server.local.version.minor)
    }

    /// Reads the store: directly if the read is short, otherwise as a large read, which reserves memory. `quick` returns `None` for
    /// a read that would take longer.
    async fn read_store<R: Clone + Send + Sync + 'static, Q: Into<T>, T: Send + 'static>(
        &self,
        request: &R,
        quick: fn(&mvcc::Reader, &R) -> Result<Option<Q>, mvcc::Error>,
        large: fn(&mvcc::Reader, &R, mvcc::Meter<'_>) -> Result<Option<T>, mvcc::Error>,
    ) -> Result<(T, Option<Reservation>), Status> {
        let read =
            quick(&self.server.storage.store, request).map_err(|error| status::of_read(&error))?;
        if let Some(read) = read {
            return Ok((read.into(), None));
        }
        let (store, request) = (self.server.storage.store.clone(), request.clone());
        // Boxed, so that short reads do not pay for the size of this future.
        let reading = Box::pin(self.large_reads.run(move |meter| large(&store, &request, meter)));
        reading.await.map(|(read, reservation)| (read, Some(reservation)))
    }

    /// Executes a range request and returns the encoded response.
    async fn read(&self, request: &Request<RangeRequest>) -> Result<slow::Found, Status> {
        let asked = request.get_ref();
        let mut call = self.start_timing(RANGE_PATH, request);
        call.range = Some(asked);
        let answer = self.read_unlogged(request, &mut call.agreement).await;
        call.agreement.get_or_insert_default();
        call.end(|_, form| slow::Stats::of_range(asked, answer.as_ref().ok(), form));
        answer
    }

    /// Executes a range request without logging it. Sets `agreement` to the time that a linearizable read waited for the read
    /// index and for entries to be applied.
    async fn read_unlogged(
        &self,
        request: &Request<RangeRequest>,
        agreement: &mut Option<Duration>,
    ) -> Result<slow::Found, Status> {
        // A learner serves serializable reads only.
        if request.get_ref().serializable {
            limits::check_metadata(&self.server, request.metadata())?;
        } else {
            limits::admit(&self.server, request.metadata())?;
        }
        let mut credentials = self.server.credentials(request);
        let range = request.get_ref();
        mvcc::check::range(range, self.rules())
            .map_err(|error| Status::from(status::of_check(&error)))?;
        let _span = traces::range(&mut credentials, range);
        // Requests that are refused before this are not timed, as in etcd.
        let deadline = Deadline::of(request.extensions());
        let reading = slow::Reading::begin(&self.server, slow::Read::Range(range), deadline);
        let answer = self.read_now(&credentials, range, agreement).await;
        match &answer {
            Ok(found) => reading.end(Ok(|| found.shown())),
            Err(status) => reading.end(Err::<fn() -> String, _>(status)),
        }
        answer
    }

    async fn read_now(
        &self,
        credentials: &Credentials,
        request: &RangeRequest,
        agreement: &mut Option<Duration>,
    ) -> Result<slow::Found, Status> {
        let begun = Instant::now();
        if !request.serializable {
            self.server.raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
            *agreement = Some(begun.elapsed());
        }
        let reading =
            self.read_store(request, mvcc::Reader::range_if_quick, mvcc::Reader::select_range);
        let answer = self
            .server
            .access
            .read(
                credentials,
                |rights, caller| rights.check_read(caller, &request.key, &request.range_end),
                reading,
            )
            .await
            .map_err(status::of_auth)?;
        // A range whose revision is compacted counts too, as in etcd.
        self.server.metrics.applying.ranges.count();
        let (answer, mut reservation) = answer?;
        if let Some(reservation) = &mut reservation {
            reservation.shrink_to(answer.held_bytes());
        }
        let (pairs, count, revision) = (answer.pairs(), answer.count(), answer.revision());
        let encoded = answer.encode(&self.server.header(revision));
        Ok(slow::Found { encoded, reservation, pairs, count, revision })
    }

    /// Serves a read-only transaction from one state of the store.
    async fn read_only_txn(
        &self,
        credentials: &Credentials,
        request: &TxnRequest,
        deadline: Option<Deadline>,
    ) -> Result<(TxnResponse, Option<Reservation>), Status> {
        if !is_serializable(request) {
            self.server.raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
        }
        // The wait above is not part of the measured time, as in etcd.
        let reading = slow::Reading::begin(&self.server, slow::Read::Txn(request), deadline);
        let answer = self.read_only_txn_now(credentials, request).await;
        match &answer {
            Ok((answer, _)) => reading.end(Ok(|| slow::txn_response(answer))),
            Err(status) => reading.end(Err::<fn() -> String, _>(status)),
        }
        answer
    }

    async fn read_only_txn_now(
        &self,
        credentials: &Credentials,
        request: &TxnRequest,
    ) -> Result<(TxnResponse, Option<Reservation>), Status> {
        let reading =
            self.read_store(request, mvcc::Reader::txn_if_quick, mvcc::Reader::txn_metered);
        let (mut response, reservation) = self
            .server
            .access
            .read(
                credentials,
                // A transaction without puts has no leases to check.
                |rights, caller| rights.check_txn(caller, request, &|_, _| None),
                reading,
            )
            .await
            .map_err(status::of_auth)??;
        self.server.metrics.applying.read_txn(&response.responses);
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        response.header = Some(self.server.header(revision));
        Ok((response, reservation))
    }

    fn check_put(&self, request: &Request<PutRequest>) -> Result<(), Status> {
        limits::admit(&self.server, request.metadata())?;
        self.quota.check(quota::put_cost(request.get_ref()))?;
        mvcc::check::put(request.get_ref()).map_err(|error| Status::from(status::of_check(&error)))
    }

    fn check_delete_range(&self, request: &Request<DeleteRangeRequest>) -> Result<(), Status> {
        limits::admit(&self.server, request.metadata())?;
        mvcc::check::delete_range(request.get_ref())
            .map_err(|error| Status::from(status::of_check(&error)))
    }

    fn check_txn(&self, request: &Request<TxnRequest>) -> Result<(), Status> {
        limits::admit(&self.server, request.metadata())?;
        let cost = quota::txn_cost(request.get_ref());
        self.quota.check(cost)?;
        let ops_max = usize::try_from(self.server.config.max_txn_ops).unwrap_or(usize::MAX);
        mvcc::check::txn(request.get_ref(), ops_max, self.rules())
            .map_err(|error| Status::from(status::of_check(&error)))
    }

    /// Proposes a client's request. `call` keeps a reference to the proposal, for the log line about slow requests.
    async fn propose(
        &self,
        credentials: &Credentials,
        op: Op,
        call: &mut slow::Call<'_>,
    ) -> Result<Answer, Status> {
        self.server
            .raft
            .propose(Proposal::of_client(credentials, op).stored_in(&mut call.proposed))
            .await
            .map_err(|refusal| status::of(&refusal))
    }

    async fn put_checked(
        &self,
        request: Request<PutRequest>,
        call: &mut slow::Call<'_>,
    ) -> Result<PutResponse, Status> {
        let mut credentials = self.server.credentials(&request);
        let request = request.into_inner();
        let _span = traces::put(&mut credentials, &request);
        let answer = self.propose(&credentials, Op::Put(request), call).await?;
        let Applied::Put(mut response) = answer.response else { return Err(unexpected()) };
        response.header = Some(self.server.header(answer.revision));
        Ok(response)
    }

    async fn delete_range_checked(
        &self,
        request: Request<DeleteRangeRequest>,
        call: &mut slow::Call<'_>,
    ) -> Result<DeleteRangeResponse, Status> {
        let mut credentials = self.server.credentials(&request);
        let request = request.into_inner();
        let _span = traces::delete_range(&mut credentials, &request);
        let answer = self.propose(&credentials, Op::DeleteRange(request), call).await?;
        let Applied::DeleteRange(mut response) = answer.response else { return Err(unexpected()) };
        response.header = Some(self.server.header(answer.revision));
        Ok(response)
    }

    /// Executes a transaction through the raft log.
    async fn txn_checked(
        &self,
        request: Request<TxnRequest>,
        call: &mut slow::Call<'_>,
    ) -> Result<TxnResponse, Status> {
        let mut credentials = self.server.credentials(&request);
        let request = request.into_inner();
        let _span = traces::txn(&mut credentials, &request, false);
        let identity =
            txn_ranges::check(&self.server, &self.large_reads, &credentials, &request).await?;
        let proposal = Proposal::of_client(&credentials, Op::Txn(request)).identified_as(identity);
        let answer = self
            .server
            .raft
            .propose(proposal.stored_in(&mut call.proposed))
            .await
            .map_err(|refusal| status::of(&refusal))?;
        let Applied::Txn(mut response) = answer.response else { return Err(unexpected()) };
        response.header = Some(self.server.header(answer.revision));
        Ok(response)
    }
}

/// The calls, with their log lines about slow requests.
impl Service {
    async fn put_timed(&self, request: Request<PutRequest>) -> Result<PutResponse, Status> {
        let mut call = self.start_timing(PUT_PATH, &request);
        if let Err(refusal) = self.check_put(&request) {
            call.end(|_, form| slow::Stats::of_put(request.get_ref(), None, form));
            return Err(refusal);
        }
        let answer = self.put_checked(request, &mut call).await;
        call.end(|asked, form| match asked {
            Some(Op::Put(asked)) => slow::Stats::of_put(asked, answer.as_ref().ok(), form),
            Some(_) | None => slow::Stats::NOTHING,
        });
        answer
    }

    async fn delete_range_timed(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<DeleteRangeResponse, Status> {
        let mut call = self.start_timing(DELETE_RANGE_PATH, &request);
        if let Err(refusal) = self.check_delete_range(&request) {
            call.end(|_, form| slow::Stats::of_delete_range(request.get_ref(), None, form));
            return Err(refusal);
        }
        let answer = self.delete_range_checked(request, &mut call).await;
        call.end(|asked, form| match asked {
            Some(Op::DeleteRange(asked)) => {
                slow::Stats::of_delete_range(asked, answer.as_ref().ok(), form)
            }
            Some(_) | None => slow::Stats::NOTHING,
        });
        answer
    }

    /// A large response to a read-only transaction comes with the reservation of its memory.
    async fn txn_timed(
        &self,
        request: Request<TxnRequest>,
    ) -> Result<(TxnResponse, Option<Reservation>), Status> {
        let mut call = self.start_timing(TXN_PATH, &request);
        // If the request is refused here, dropping `call` writes the log line about a slow request, if one is due.
        self.check_txn(&request)?;
        if is_read_only(request.get_ref()) {
            let mut credentials = self.server.credentials(&request);
            let deadline = Deadline::of(request.extensions());
            let request = request.into_inner();
            let _span = traces::txn(&mut credentials, &request, true);
            let answer = self.read_only_txn(&credentials, &request, deadline).await;
            let response = answer.as_ref().ok().map(|(response, _)| response);
            call.end(|_, form| slow::Stats::of_txn(&request, response, form));
            return answer;
        }
        let answer = self.txn_checked(request, &mut call).await;
        call.end(|asked, form| match asked {
            Some(Op::Txn(asked)) => slow::Stats::of_txn(asked, answer.as_ref().ok(), form),
            Some(_) | None => slow::Stats::NOTHING,
        });
        answer.map(|response| (response, None))
    }
}

/// The calls that [`KvEndpoint`] decodes itself, from the encoded request to the reply.
impl Service {
    async fn serve_range(&self, request: Request<Bytes>) -> Result<Reply<Body>, Status> {
        let found = self.read(&receive::decode(request)?).await?;
        response::of_range(found.encoded, found.reservation)
    }

    async fn serve_put(&self, request: Request<Bytes>) -> Result<Reply<Body>, Status> {
        let _held = receive::count(&self.server, request.get_ref());
        let response = self.put_timed(receive::decode(request)?).await?;
        response::of_message(&self.server.memory, response, None).await
    }

    async fn serve_delete_range(&self, request: Request<Bytes>) -> Result<Reply<Body>, Status> {
        let _held = receive::count(&self.server, request.get_ref());
        let response = self.delete_range_timed(receive::decode(request)?).await?;
        response::of_message(&self.server.memory, response, None).await
    }

    async fn serve_txn(&self, request: Request<Bytes>) -> Result<Reply<Body>, Status> {
        let (request, _held) = receive::decode_txn(&self.server, request).await?;
        let (response, reservation) = self.txn_timed(request).await?;
        response::of_message(&self.server.memory, response, reservation).await
    }
}

/// The generated server only gets compactions. [`KvEndpoint`] serves the other methods itself.
#[tonic::async_trait]
impl Kv for Service {
    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        Err(unexpected())
    }

    type RangeStreamStream = tokio_stream::Empty<Result<RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(unexpected())
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Err(unexpected())
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(unexpected())
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Err(unexpected())
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        limits::admit(&self.server, request.metadata())?;
        let mut credentials = self.server.credentials(&request);
        let request = request.into_inner();
        self.server.access.require_admin(&credentials).await.map_err(status::of_auth)?;
        let _span = traces::compact(&mut credentials, &request);
        let outcome = self
            .server
            .raft
            .propose(Proposal::of_client(&credentials, Op::Compaction(request)))
            .await;
        // As in etcd, a refused compaction, for example at a revision that is compacted already, also waits until earlier
        // compactions are complete.
        let is_applied = outcome.is_ok() || matches!(outcome, Err(Refusal::Request(_)));
        if request.physical && is_applied {
            self.wait_compacted().await.map_err(|refusal| status::of(&refusal))?;
        }
        let answer = outcome.map_err(|refusal| status::of(&refusal))?;
        Ok(Response::new(CompactionResponse { header: Some(self.server.header(answer.revision)) }))
    }
}

/// The state machine returned a response of the wrong type. That is a bug in this program, so the client gets an internal
/// error.
fn unexpected() -> Status {
    Status::internal("the state machine answered another request")
}

/// Returns true if both branches contain only ranges. A nested transaction counts as a write, even if it only reads.
fn is_read_only(request: &TxnRequest) -> bool {
    operations(request).all(|op| matches!(op.request, Some(TxnOp::RequestRange(_))))
}

/// Returns true if all ranges are serializable, or if there are none.
fn is_serializable(request: &TxnRequest) -> bool {
    operations(request)
        .all(|op| matches!(&op.request, Some(TxnOp::RequestRange(range)) if range.serializable))
}

fn operations(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

/// The KV service as it is called.
///
/// Ranges, puts, deletions and transactions are nearly all calls that a cluster gets. They are decoded here, and the
/// encoded response of the store is sent as it is. The generated server handles compactions and unknown methods.
#[derive(Debug, Clone)]
pub(crate) struct KvEndpoint {
    generated: Generated<KvServer<Service>>,
    service: Arc<Service>,
    bytes_max: usize,
}

impl KvEndpoint {
    /// `is_for_clients` is false for the calls that the lock and election services make.
    pub(crate) fn new(server: &Arc<Server>, bytes_max: usize, is_for_clients: bool) -> Self {
        let service = Arc::new(Service::new(server, is_for_clients));
        let generated = KvServer::from_arc(Arc::clone(&service))
            .max_decoding_message_size(bytes_max)
            .accept_compressed(super::GZIP);
        Self { generated: Generated(generated), service, bytes_max }
    }
}

impl NamedService for KvEndpoint {
    const NAME: &'static str = <KvServer<Service> as NamedService>::NAME;
}

/// Whether a path is that of a call that [`KvEndpoint`] decodes itself.
pub(crate) fn is_unary_kv(path: &[u8]) -> bool {
    [RANGE_PATH, PUT_PATH, TXN_PATH, DELETE_RANGE_PATH].iter().any(|known| known.as_bytes() == path)
}

impl Called for KvEndpoint {
    fn call(&self, request: http::Request<CallBody>) -> call::Answer {
        /// Receives the message of a unary call, and passes it to a method of the service.
        macro_rules! unary {
            ($method:ident) => {{
                let service = Arc::clone(&self.service);
                let received = receive::message(request, &service.server, self.bytes_max);
                return Box::pin(async move {
                    let reply = match received.await {
                        Ok(request) => service.$method(request).await,
                        Err(refusal) => return Reply::Http(*refusal),
                    };
                    reply.unwrap_or_else(|status| Reply::Http(status.into_http()))
                });
            }};
        }
        match request.uri().path() {
            RANGE_PATH => unary!(serve_range),
            PUT_PATH => unary!(serve_put),
            DELETE_RANGE_PATH => unary!(serve_delete_range),
            TXN_PATH => unary!(serve_txn),
            RANGE_STREAM_PATH => {
                let service = Arc::clone(&self.service);
                let codec = RawCodec::<raw::Reply<RangeStreamResponse>, RangeRequest>::default();
                let mut grpc = Grpc::new(codec)
                    .max_decoding_message_size(self.bytes_max)
                    .accept_compressed(super::GZIP);
                return Box::pin(async move {
                    let call = RangeStreamCall { service };
                    let response = grpc.server_streaming(call, request.map(Body::from)).await;
                    Reply::Http(with_grpc_go_error(None, response))
                });
            }
            _ => {}
        }
        self.generated.call(request)
    }
}

struct RangeStreamCall {
    service: Arc<Service>,
}

impl ServerStreamingService<RangeRequest> for RangeStreamCall {
    type Response = raw::Reply<RangeStreamResponse>;
    type ResponseStream = Pages;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Pages>, Status>> + Send>>;

    fn call(&mut self, request: Request<RangeRequest>) -> Self::Future {
        let server = Arc::clone(&self.service.server);
        Box::pin(async move {
            range_stream::check_version(&server)?;
            limits::admit(&server, request.metadata())?;
            let credentials = server.credentials(&request);
            let guard = LeaderGuard::start(&server, request.metadata());
            let request = request.into_inner();
            let pages = range_stream::start(&server, &credentials, request, guard).await?;
            Ok(Response::new(pages))
        })
    }
}

#[cfg(test)]
mod tests;
