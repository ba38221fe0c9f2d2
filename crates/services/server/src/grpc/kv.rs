//! The KV service: range, put, delete, txn, compaction.

use machine::{Answer, Response as Applied};
use memory::Reservation;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RequestOp, TxnRequest,
};
use tonic::Status;

use super::call::Call;
use super::messages::{RangeResult, TxnResult};
use super::quick_reads::QuickRead;
use super::{hand_back, large_deletions, status, txn_for_etcd, txn_ranges};
use crate::observe::slow::RangeStats;
use crate::state::{Proposal, Refusal, Server};

pub(super) async fn range(
    call: &mut Call,
    mut request: RangeRequest,
) -> Result<RangeResult, Status> {
    if let Some(timer) = call.timer() {
        timer.begin_read();
    }
    if !request.serializable {
        request = hand_back::linearizable(call, request).await?;
        if let Some(timer) = call.timer() {
            timer.read_index_applied();
        }
    }
    let server = call.server();
    let reading =
        read_store(call, &request, mvcc::Reader::range_if_quick, mvcc::Reader::select_range);
    let checked = server.access.read(
        call.credentials(),
        |rights, caller| rights.check_read(caller, &request.key, &request.range_end),
        reading,
    );
    let result = checked.await.map_err(status::of_auth)?;
    // A range whose revision is compacted counts too, as in etcd.
    server.metrics.applying.ranges.count();
    let (range, mut reservation) = result?;
    if let Some(reservation) = &mut reservation {
        reservation.shrink_to(range.held_bytes());
    }
    let (pairs, count, revision) = (range.pairs(), range.count(), range.revision());
    let encoded = range.encode(&server.header(revision));
    let stats = RangeStats { pairs, count, bytes: encoded.remaining() };
    let reads = encoded.retention().map(|_| call.services().quick_reads().clone());
    Ok(RangeResult { encoded, reservation, reads, stats, revision })
}

pub(super) async fn put(call: &Call, request: PutRequest) -> Result<PutResponse, Status> {
    let answer = propose(call, Proposal::of_client(call.credentials(), Op::Put(request))).await?;
    let Applied::Put(response) = answer.response else { return Err(status::wrong_response()) };
    Ok(PutResponse { header: Some(call.server().header(answer.revision)), ..response })
}

pub(super) async fn delete_range(
    call: &Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    if !request.range_end.is_empty() {
        // Boxed, so that deletions of single keys do not pay for the size of this future.
        Box::pin(large_deletions::check(call, &request)).await?;
    }
    let proposal = Proposal::of_client(call.credentials(), Op::DeleteRange(request));
    let answer = propose(call, proposal).await?;
    let Applied::DeleteRange(response) = answer.response else {
        return Err(status::wrong_response());
    };
    Ok(DeleteRangeResponse { header: Some(call.server().header(answer.revision)), ..response })
}

pub(super) async fn txn(call: &mut Call, mut request: TxnRequest) -> Result<TxnResult, Status> {
    if is_read_only(&request) {
        if !is_serializable(&request) {
            request = hand_back::linearizable(call, request).await?;
        }
        return read_only_txn(call, &request).await;
    }
    txn_for_etcd::prepare(call.server(), &mut request).await?;
    for delete in large_deletions::ranges(&request) {
        // Boxed, so that other transactions do not pay for the size of this future.
        Box::pin(large_deletions::check(call, delete)).await?;
    }
    let (server, credentials) = (call.server(), call.credentials());
    let identity =
        txn_ranges::check(server, call.services().large_reads(), credentials, &request).await?;
    let proposal = Proposal::of_client(credentials, Op::Txn(request)).identified_as(identity);
    let answer = propose(call, proposal).await?;
    let Applied::Txn(mut response) = answer.response else { return Err(status::wrong_response()) };
    response.header = Some(server.header(answer.revision));
    Ok(TxnResult { response, reservation: None })
}

/// Serves a read-only transaction from one state of the store.
async fn read_only_txn(call: &mut Call, request: &TxnRequest) -> Result<TxnResult, Status> {
    // The wait for the read index is not part of the read's time, as in etcd.
    if let Some(timer) = call.timer() {
        timer.begin_read();
    }
    let server = call.server();
    let checked = server.access.read(
        call.credentials(),
        // A transaction without puts has no leases to check.
        |rights, caller| rights.check_txn(caller, request, &|_, _| None),
        read_store(call, request, mvcc::Reader::txn_if_quick, mvcc::Reader::txn_metered),
    );
    let (mut response, reservation) = checked.await.map_err(status::of_auth)??;
    server.metrics.applying.read_txn(&response.responses);
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    response.header = Some(server.header(revision));
    Ok(TxnResult { response, reservation })
}

pub(super) async fn compact(
    call: &Call,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    let server = call.server();
    let proposal = Proposal::of_client(call.credentials(), Op::Compaction(request));
    let outcome = server.raft.propose(proposal).await;
    // As in etcd, a refused compaction, for example at a revision that is compacted already, also waits until earlier
    // compactions are complete.
    let is_applied = outcome.is_ok() || matches!(outcome, Err(Refusal::Request(_)));
    if request.physical && is_applied {
        wait_compacted(server).await.map_err(|refusal| status::of(&refusal))?;
    }
    let answer = outcome.map_err(|refusal| status::of(&refusal))?;
    Ok(CompactionResponse { header: Some(server.header(answer.revision)) })
}

/// Waits until all compactions so far have removed their rows and this is committed.
async fn wait_compacted(server: &Server) -> Result<(), Refusal> {
    let revision = server.storage.store.compact_revision();
    let mut compacted = server.storage.compacted.subscribe();
    compacted.wait_for(|last| *last >= revision).await.map_err(|_| Refusal::Stopped)?;
    server.raft.commit().await
}

async fn propose(call: &Call, proposal: Proposal<'_>) -> Result<Answer, Status> {
    let proposal = proposal.while_wanted(call.interest());
    call.server().raft.propose(proposal).await.map_err(|refusal| status::of(&refusal))
}

/// Reads the store: directly if the read is short, otherwise as a large read, which reserves memory. `quick` returns `None` for
/// a read that would take longer.
pub(super) async fn read_store<
    R: Clone + Send + Sync + 'static,
    Q: Into<T> + Send + 'static,
    T: Send + 'static,
>(
    call: &Call,
    request: &R,
    quick: QuickRead<R, Q>,
    large: fn(&mvcc::Reader, &R, mvcc::Meter<'_>) -> Result<Option<T>, mvcc::Error>,
) -> Result<(T, Option<Reservation>), Status> {
    if let Some(read) = call.services().quick_reads().run(request, quick).await? {
        return Ok((read.into(), None));
    }
    let (store, request) = (call.server().storage.store.clone(), request.clone());
    let large_reads = call.services().large_reads();
    // Boxed, so that short reads do not pay for the size of this future.
    let reading = Box::pin(large_reads.run(move |meter| large(&store, &request, meter)));
    reading.await.map(|(read, reservation)| (read, Some(reservation)))
}

/// Returns true if both branches contain only ranges. A nested transaction counts as a write, even if it only reads.
pub(super) fn is_read_only(request: &TxnRequest) -> bool {
    operations(request).all(|op| matches!(op.request, Some(TxnOp::RequestRange(_))))
}

/// Returns true if the client has asked for that in every range. Unlike in etcd, comparisons without any range are linearizable.
fn is_serializable(request: &TxnRequest) -> bool {
    (request.compare.is_empty() || operations(request).next().is_some())
        && operations(request)
            .all(|op| matches!(&op.request, Some(TxnOp::RequestRange(range)) if range.serializable))
}

fn operations(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

#[cfg(test)]
mod tests;
