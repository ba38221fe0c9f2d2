//! Sends the requests of clients to the cluster, as the leasing protocol requires.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::prefix_end;
use client::retry::Policy;
use locks::{Mutex, MutexGuard};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Answer;
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;
use rpc::etcdserverpb::kv_client::KvClient;
use tokio::sync::{Notify, broadcast, watch};
use tokio::task::AbortHandle;
use tonic::{Code, Status};

use super::keys::{Acquisition, Effect, Keys, Owned, PendingWrite, Read};
use super::session;
use crate::cache::Interval;
use crate::namespace::Namespace;
use crate::upstream::{Caller, Upstream, call};

/// Value of a lease key that its owner has to give up.
pub(super) const REVOKE: &[u8] = b"REVOKE";

/// How long to wait for the deletion of a revoked lease key before the cluster is asked again: with a session, whose
/// watch reports deletions, and without.
const WAIT: Duration = Duration::from_secs(1);
const WAIT_BLIND: Duration = Duration::from_millis(100);

/// Maximum number of intervals with a comparison each; more are replaced by a single interval around all of them,
/// since members allow 128 comparisons by default. A member with a lower `--max-txn-ops` rejects the transaction,
/// and then `write` does the same.
const GUARDS_MAX: usize = 64;

/// Page size for listing lease keys.
const LISTED_MAX: i64 = 1000;

/// Capacity of the channel of deletions. A waiter that falls further behind asks the cluster again.
const DELETIONS_MAX: usize = 1024;

/// A leasing client. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Leasing {
    shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
    /// Adds and removes the prefix of lease keys.
    pub(super) lease_key_prefix: Namespace,
    pub(super) prefix: Bytes,
    /// Guards the owned keys; held only for a lookup or a change.
    keys: Mutex<Keys>,
    /// Notified when there are lease keys to delete.
    pub(super) releasing: Notify,
    /// Notified when the cluster does not know the session's lease any more.
    pub(super) lease_lost: Notify,
    /// Keys whose lease key was deleted, by any client.
    pub(super) deletions: broadcast::Sender<Bytes>,
}

impl Shared {
    pub(super) fn keys(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock()
    }

    /// Sends a transaction. The keys in request and response are without the namespace.
    pub(super) async fn txn(
        &self,
        caller: &Caller,
        policy: Policy,
        txn: TxnRequest,
    ) -> Result<TxnResponse, Status> {
        let mut response =
            call!(self.upstream, caller, policy, KvClient::txn, self.namespace.txn(txn)).await?;
        self.namespace.strip_txn(&mut response);
        Ok(response)
    }

    /// Reads lease keys, without the namespace.
    async fn list(&self, caller: &Caller, request: RangeRequest) -> Result<RangeResponse, Status> {
        let mut response = call!(
            self.upstream,
            caller,
            Policy::Repeatable,
            KvClient::range,
            self.namespace.range(request)
        )
        .await?;
        self.namespace.strip_range(&mut response);
        Ok(response)
    }

    /// Wakes the session if there are lease keys to delete.
    fn wake(&self, has_releases: bool) {
        if has_releases {
            self.releasing.notify_one();
        }
    }
}

impl Leasing {
    /// Starts the task that runs the sessions. Returns when the first session has started or was rejected.
    pub(crate) async fn start(
        upstream: &Upstream,
        namespace: &Namespace,
        prefix: &str,
        limits: &memory::Limits,
    ) -> (Self, AbortHandle) {
        let prefix = Bytes::from(prefix.to_owned());
        let shared = Arc::new(Shared {
            upstream: upstream.clone(),
            namespace: namespace.clone(),
            lease_key_prefix: Namespace::new(prefix.clone()),
            keys: Mutex::new(Keys::new(prefix.clone(), limits)),
            prefix,
            releasing: Notify::new(),
            lease_lost: Notify::new(),
            deletions: broadcast::Sender::new(DELETIONS_MAX),
        });
        let (sender, mut has_tried) = watch::channel(false);
        let task = tokio::spawn(session::run(Arc::clone(&shared), sender)).abort_handle();
        // Fails only if the whole proxy is stopping.
        let _ = has_tried.wait_for(|has_tried| *has_tried).await;
        (Self { shared }, task)
    }

    /// Notes the revision of a response that did not go through this module.
    pub(crate) fn see(&self, header: Option<&ResponseHeader>) {
        self.shared.keys().see(header);
    }

    /// Answers a read from memory, or reads the key and tries to own it. `None` if the request should be sent to the
    /// cluster as it is.
    pub(crate) async fn range(
        &self,
        caller: &Caller,
        request: &RangeRequest,
    ) -> Option<RangeResponse> {
        let read = self.shared.keys().read(request, Instant::now());
        let (lease, ticket) = match read {
            Read::Answer(response) => return Some(response),
            Read::Acquire { lease, ticket } => (lease, ticket),
            Read::Pass => {
                self.wake();
                return None;
            }
        };
        let acquiring = Acquiring { leasing: self, ticket: Some(ticket) };
        let key = &request.key;
        let lease_key = self.shared.lease_key_prefix.key(key);
        let get = |key: &Bytes| op(Op::RequestRange(one(key.clone())));
        let put = PutRequest { key: lease_key.clone(), lease, ..PutRequest::default() };
        let lease_of_key = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Lease.into(),
            target_union: Some(TargetUnion::Lease(0)),
            key: key.clone(),
            range_end: Bytes::new(),
        };
        let absent = compare_created(CompareResult::Equal, lease_key.clone(), Bytes::new(), 0);
        let txn = TxnRequest {
            compare: vec![absent, lease_of_key],
            success: vec![get(key), op(Op::RequestPut(put))],
            failure: vec![get(key), get(&lease_key)],
        };
        let response = match self.shared.txn(caller, Policy::NonRepeatable, txn).await {
            Ok(response) => response,
            Err(status) => {
                let error = client::Error::from(status);
                let is_current = self.shared.keys().lease(Instant::now()) == Some(lease);
                if is_current && error.etcd() == Some(rpc::errors::Error::LeaseNotFound) {
                    self.shared.lease_lost.notify_one();
                }
                // The plain read may still succeed, for example if there is only no space for the lease key.
                // Otherwise it fails with the right error.
                return None;
            }
        };
        let header = response.header;
        let mut answers = response.responses.into_iter().map(|op| op.response);
        let Some(Answer::ResponseRange(found)) = answers.next()? else { return None };
        let content = found.kvs.into_iter().next();
        let revision = match (response.succeeded, answers.next().flatten()) {
            (true, _) => header.map(|header| header.revision),
            (false, Some(Answer::ResponseRange(leases))) => leases
                .kvs
                .first()
                .filter(|pair| pair.lease == lease && pair.value != REVOKE)
                .map(|pair| pair.create_revision),
            (false, _) => None,
        };
        let owned = revision.map(|revision| Owned { revision, content: content.clone() });
        let response = super::keys::answer(request, &content, header);
        acquiring.finish(header, owned);
        Some(response)
    }

    /// Answers a transaction from memory; `None` if it needs the cluster.
    pub(crate) fn evaluate(&self, txn: &TxnRequest) -> Option<TxnResponse> {
        self.shared.keys().evaluate(txn, Instant::now())
    }

    /// Writes as soon as no other client owns the keys. `None` if the request writes nothing or has an empty key,
    /// and should be sent to the cluster as it is.
    pub(crate) async fn write(
        &self,
        caller: &Caller,
        request: Op,
    ) -> Result<Option<(ResponseHeader, Answer)>, Status> {
        let mut intervals = Vec::new();
        written(&request, &mut intervals);
        // Members reject an empty key.
        if intervals.is_empty() || intervals.iter().any(|interval| interval.key.is_empty()) {
            return Ok(None);
        }
        let intervals = merge_intervals(intervals, GUARDS_MAX);
        let mut write = Write::begin(self, intervals);
        loop {
            let (compare, failure) = self.guards(caller, write.intervals()).await?;
            let txn = TxnRequest { compare, success: vec![op(request.clone())], failure };
            let mut revocation = Revocation::begin(&self.shared);
            write.is_sent = true;
            let response = match self.shared.txn(caller, Policy::NonRepeatable, txn).await {
                Ok(response) => response,
                Err(status) => {
                    write.is_sent = !is_refusal(status.code());
                    // The members have a low `--max-txn-ops`, and the guards count as well as the operations inside.
                    if write.intervals().len() > 1 && is_too_many_ops(&status) {
                        let around = merge_intervals(write.intervals().to_vec(), 1);
                        drop(write);
                        write = Write::begin(self, around);
                        continue;
                    }
                    return Err(status);
                }
            };
            let TxnResponse { header, succeeded, responses } = response;
            let header = header.unwrap_or_default();
            if succeeded {
                let Some(answer) = responses.into_iter().next().and_then(|op| op.response) else {
                    return Err(Status::internal("a member's transaction response is empty"));
                };
                let mut effects = Vec::new();
                effects_of(&request, &answer, &mut effects);
                write.finish(&header, &effects);
                return Ok(Some((header, answer)));
            }
            write.is_sent = false;
            for ResponseOp { response } in responses {
                let Some(Answer::ResponseRange(leases)) = response else { continue };
                revocation.ask(caller, leases.kvs).await?;
            }
            revocation.wait().await;
        }
    }

    /// Returns the comparisons that guard a write to these intervals, and the reads of lease keys for the case that
    /// a comparison fails. In intervals of more than one key it first revokes the lease keys of other clients.
    async fn guards(
        &self,
        caller: &Caller,
        intervals: &[Interval],
    ) -> Result<(Vec<Compare>, Vec<RequestOp>), Status> {
        let (mut compare, mut failure) = (Vec::new(), Vec::new());
        for interval in intervals {
            let lease_key = self.shared.lease_key_prefix.key(&interval.key);
            let end = self.shared.lease_key_prefix.end(&interval.end);
            let limit = if end.is_empty() {
                failure.push(op(Op::RequestRange(one(lease_key.clone()))));
                self.shared.keys().guard(&interval.key)
            } else {
                self.revoke_range(caller, &lease_key, &end).await?
            };
            let limit = limit.saturating_add(1);
            compare.push(compare_created(CompareResult::Less, lease_key, end, limit));
        }
        Ok((compare, failure))
    }

    /// Revokes the lease keys of other clients in an interval, until a listing has only our own. Returns the
    /// revision of that listing: all present lease keys that were created up to it are our own. The lease key of a
    /// client that has died stays until its lease expires, so only the caller's deadline limits the wait.
    async fn revoke_range(
        &self,
        caller: &Caller,
        start: &Bytes,
        end: &Bytes,
    ) -> Result<i64, Status> {
        loop {
            let mut revocation = Revocation::begin(&self.shared);
            let mut request = RangeRequest {
                key: start.clone(),
                range_end: end.clone(),
                limit: LISTED_MAX,
                ..RangeRequest::default()
            };
            // The revision of the first page. A lease key that is created while the other pages are read is newer,
            // in whichever page it is.
            let mut revision = None;
            loop {
                let page = self.shared.list(caller, request.clone()).await?;
                let of_page = page.header.map_or(0, |header| header.revision);
                revision.get_or_insert(of_page);
                let last = page.kvs.last().map(|pair| pair.key.clone());
                revocation.ask(caller, page.kvs).await?;
                match last.filter(|_| page.more) {
                    Some(last) => request.key = [last.as_ref(), &[0]].concat().into(),
                    None => break,
                }
            }
            if let Some(revision) = revision.filter(|_| revocation.found_none()) {
                return Ok(revision);
            }
            revocation.wait().await;
        }
    }

    fn wake(&self) {
        let has_releases = self.shared.keys().has_releases();
        self.shared.wake(has_releases);
    }
}

/// Revokes lease keys of other clients, and waits for their deletion.
struct Revocation<'a> {
    shared: &'a Shared,
    /// Subscribed before the lease keys are read, so that no deletion is missed.
    deletions: broadcast::Receiver<Bytes>,
    /// Keys whose lease keys were found.
    found: BTreeSet<Bytes>,
}

impl<'a> Revocation<'a> {
    /// Call this before the lease keys are read.
    fn begin(shared: &'a Shared) -> Self {
        Self { shared, deletions: shared.deletions.subscribe(), found: BTreeSet::new() }
    }

    /// Asks the owners of these lease keys to give them up, except for our own.
    async fn ask(&mut self, caller: &Caller, leases: Vec<KeyValue>) -> Result<(), Status> {
        for lease in leases {
            let mut key = lease.key.clone();
            self.shared.lease_key_prefix.strip(&mut key);
            if self.shared.keys().guard(&key) == lease.create_revision {
                continue;
            }
            self.found.insert(key);
            if lease.value == REVOKE {
                continue;
            }
            let put = PutRequest {
                key: lease.key.clone(),
                value: Bytes::from_static(REVOKE),
                ignore_lease: true,
                ..PutRequest::default()
            };
            let is_same = compare_created(
                CompareResult::Equal,
                lease.key,
                Bytes::new(),
                lease.create_revision,
            );
            let txn = TxnRequest {
                compare: vec![is_same],
                success: vec![op(Op::RequestPut(put))],
                failure: Vec::new(),
            };
            // Repeating this is harmless. If the lease key has been replaced, the next listing shows the new one.
            self.shared.txn(caller, Policy::Repeatable, txn).await?;
        }
        Ok(())
    }

    fn found_none(&self) -> bool {
        self.found.is_empty()
    }

    /// Waits until all lease keys that were found are deleted, but not longer than a limit. Either way the caller
    /// has to look again: the deletion may have been that of an earlier lease key with the same name.
    async fn wait(mut self) {
        let has_watch = self.shared.keys().lease(Instant::now()).is_some();
        let limit = if has_watch { WAIT } else { WAIT_BLIND };
        let deleted = async {
            while !self.found.is_empty() {
                match self.deletions.recv().await {
                    Ok(key) => {
                        self.found.remove(&key);
                    }
                    // Deletions were missed: look again soon.
                    Err(_) => return tokio::time::sleep(WAIT_BLIND).await,
                }
            }
        };
        let _ = tokio::time::timeout(limit, deleted).await;
    }
}

/// An acquisition in progress. Dropping it, as when the client disconnects, leaves its outcome unknown.
struct Acquiring<'a> {
    leasing: &'a Leasing,
    ticket: Option<Acquisition>,
}

impl Acquiring<'_> {
    fn finish(mut self, header: Option<ResponseHeader>, owned: Option<Owned>) {
        let Some(ticket) = self.ticket.take() else { return };
        {
            let mut keys = self.leasing.shared.keys();
            keys.see(header.as_ref());
            keys.acquired(ticket, owned, Instant::now());
        }
        self.leasing.wake();
    }
}

impl Drop for Acquiring<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = &self.ticket {
            self.leasing.shared.keys().perhaps_acquired(ticket);
        }
    }
}

/// A write in progress. Dropping it, as when the client disconnects, leaves its outcome unknown if it was sent.
struct Write<'a> {
    leasing: &'a Leasing,
    writing: Option<PendingWrite>,
    /// Whether a member may have received the write.
    is_sent: bool,
}

impl<'a> Write<'a> {
    fn begin(leasing: &'a Leasing, intervals: Vec<Interval>) -> Self {
        let writing = leasing.shared.keys().write(intervals);
        Self { leasing, writing: Some(writing), is_sent: false }
    }

    fn intervals(&self) -> &[Interval] {
        self.writing.as_ref().map_or(&[], PendingWrite::intervals)
    }

    fn finish(mut self, header: &ResponseHeader, effects: &[Effect]) {
        let Some(writing) = self.writing.take() else { return };
        {
            let mut keys = self.leasing.shared.keys();
            keys.see(Some(header));
            keys.written(writing, header.revision, effects);
        }
        self.leasing.wake();
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        let Some(writing) = self.writing.take() else { return };
        if self.is_sent {
            self.leasing.shared.keys().perhaps_written(writing);
            self.leasing.wake();
        } else {
            self.leasing.shared.keys().not_written(writing);
        }
    }
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn one(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..RangeRequest::default() }
}

/// Builds a comparison of create revisions.
pub(super) fn compare_created(
    result: CompareResult,
    key: Bytes,
    range_end: Bytes,
    revision: i64,
) -> Compare {
    Compare {
        result: result.into(),
        target: CompareTarget::Create.into(),
        key,
        range_end,
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

/// Whether an error guarantees that nothing was written.
fn is_refusal(code: Code) -> bool {
    // `ResourceExhausted` does not: it can also mean that the response was too large.
    matches!(
        code,
        Code::InvalidArgument
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
    )
}

fn is_too_many_ops(status: &Status) -> bool {
    client::Error::from(status.clone()).etcd() == Some(rpc::errors::Error::TooManyOps)
}

/// Collects the intervals that a request may write, in all branches.
fn written(request: &Op, into: &mut Vec<Interval>) {
    match request {
        Op::RequestRange(_) => {}
        Op::RequestPut(put) => into.push(Interval { key: put.key.clone(), end: Bytes::new() }),
        Op::RequestDeleteRange(delete) => {
            into.push(Interval { key: delete.key.clone(), end: delete.range_end.clone() });
        }
        Op::RequestTxn(txn) => {
            for op in txn.success.iter().chain(&txn.failure) {
                if let Some(request) = &op.request {
                    written(request, into);
                }
            }
        }
    }
}

/// Removes duplicates. If more than `limit` intervals are left, returns a single one around all of them.
pub(super) fn merge_intervals(mut intervals: Vec<Interval>, limit: usize) -> Vec<Interval> {
    intervals.sort_unstable_by(|a, b| (&a.key, &a.end).cmp(&(&b.key, &b.end)));
    intervals.dedup();
    if intervals.len() <= limit {
        return intervals;
    }
    let key = intervals.first().map(|first| first.key.clone()).unwrap_or_default();
    let end_of = |interval: Interval| match interval.end.as_ref() {
        b"" => Bytes::from([interval.key.as_ref(), &[0]].concat()),
        _ => interval.end,
    };
    let is_endless = intervals.iter().any(|interval| interval.end.as_ref() == b"\0");
    let last = intervals.into_iter().map(end_of).max().unwrap_or_default();
    let end = if is_endless { prefix_end(&[]) } else { last };
    vec![Interval { key, end }]
}

/// Collects the changes that a request has made, as its response shows.
fn effects_of(request: &Op, answer: &Answer, into: &mut Vec<Effect>) {
    match (request, answer) {
        (Op::RequestPut(put), _) => into.push(Effect::Put {
            key: put.key.clone(),
            value: (!put.ignore_value).then(|| put.value.clone()),
            lease: (!put.ignore_lease).then_some(put.lease),
        }),
        (Op::RequestDeleteRange(delete), _) => {
            let (key, end) = (delete.key.clone(), delete.range_end.clone());
            into.push(Effect::Delete(Interval { key, end }));
        }
        (Op::RequestTxn(txn), Answer::ResponseTxn(response)) => {
            let branch = if response.succeeded { &txn.success } else { &txn.failure };
            for (op, response) in branch.iter().zip(&response.responses) {
                if let (Some(request), Some(answer)) = (&op.request, &response.response) {
                    effects_of(request, answer, into);
                }
            }
        }
        (Op::RequestRange(_) | Op::RequestTxn(_), _) => {}
    }
}
