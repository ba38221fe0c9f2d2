//! Slow calls: etcd's `request stats` line, which `--log-level=debug` writes for every call.
//!
//! Only unary calls are timed, because streams last as long as their clients want. As in etcd, sizes and contents are logged
//! for ranges, puts, deletions and transactions, whose handlers use [`Call`] directly. All other calls are timed as an
//! [`OtherCall`], and their sizes are logged as -1. No request is copied for the log: it is shared with its proposal
//! ([`Call::proposed`]), or the handler still has it. Keeping only the key would save no memory, because it is a slice of the
//! buffer that also holds the value.
//!
//! A call can end without a response, at its deadline or when its client disconnects. It is then dropped while it waits, and
//! logged at that moment.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use http::uri::PathAndQuery;
use http::{HeaderMap, Request};
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::response_op::Response as Answer;
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, InternalRaftRequest, PutRequest, PutResponse,
    RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use rpc::raw::{
    DELETE_RANGE_PATH, LEASE_KEEP_ALIVE_PATH, PUT_PATH, RANGE_PATH, RANGE_STREAM_PATH, TXN_PATH,
    WATCH_PATH,
};

use super::log_format::{self, Form};
use crate::access::ConnectionInfo;
use crate::grpc::deadline::Deadline;
use crate::state::Server;
use crate::version::Version;

/// Methods that respond with a stream, and those whose handlers use [`Call`] directly.
const OTHERS: &[&str] = &[
    RANGE_PATH,
    PUT_PATH,
    DELETE_RANGE_PATH,
    TXN_PATH,
    WATCH_PATH,
    LEASE_KEEP_ALIVE_PATH,
    "/etcdserverpb.Maintenance/Snapshot",
    RANGE_STREAM_PATH,
    "/v3electionpb.Election/Observe",
    "/grpc.health.v1.Health/Watch",
];

/// A call whose handler does not use [`Call`]. If it is dropped before its end, it is logged as a call without a response.
pub(crate) struct OtherCall {
    call: Option<Call<'static>>,
    /// Path of the call; `None` if nothing about it can be logged.
    path: Option<PathAndQuery>,
}

impl OtherCall {
    pub(crate) fn begin<B>(server: &Server, request: &Request<B>) -> Self {
        let is_logged_here = !OTHERS.contains(&request.uri().path());
        let is_kept = is_logged_here || tracing::enabled!(tracing::Level::DEBUG);
        Self {
            call: is_logged_here.then(|| Call::begin(server, None, request.extensions())),
            path: if is_kept { request.uri().path_and_query().cloned() } else { None },
        }
    }

    /// Ends the call. `headers` are those of its response, which have the status if the call failed.
    pub(crate) fn end(self, headers: Option<&HeaderMap>) {
        if let (Some(path), Some(headers)) = (&self.path, headers) {
            tell_refusal(path.path(), headers);
        }
    }
}

impl Drop for OtherCall {
    fn drop(&mut self) {
        if let (Some(call), Some(path)) = (&mut self.call, &self.path) {
            call.tell(path.path(), |_| Stats::UNKNOWN);
        }
    }
}

/// At debug level, logs a call that was answered with an error.
fn tell_refusal(path: &str, headers: &HeaderMap) {
    if tracing::enabled!(tracing::Level::DEBUG)
        && let Some(status) = tonic::Status::from_header_map(headers)
        && status.code() != tonic::Code::Ok
    {
        tracing::debug!(
            method = path,
            code = ?status.code(),
            error = status.message(),
            "gRPC call failed"
        );
    }
}

/// A call in progress. If it is dropped before its end, it is logged as a call without a response.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    /// `None` if the call is logged elsewhere, or not at all.
    path: Option<&'static str>,
    remote: Option<std::net::SocketAddr>,
    start: Instant,
    limit: Duration,
    version: Version,
    /// How long a range waited until this member could read its state.
    pub(crate) agreement: Option<Duration>,
    /// The request, if it is a range.
    pub(crate) range: Option<&'a RangeRequest>,
    /// Any other request, once it has been proposed.
    pub(crate) proposed: Option<Arc<InternalRaftRequest>>,
}

impl Call<'_> {
    /// Starts timing a call. Without a path, ending or dropping the call logs nothing.
    pub(crate) fn begin(
        server: &Server,
        path: Option<&'static str>,
        extensions: &http::Extensions,
    ) -> Self {
        Self {
            path,
            remote: extensions.get::<ConnectionInfo>().and_then(|connection| connection.remote),
            start: Instant::now(),
            limit: server.config.warning_unary_request_duration,
            version: server.local.version,
            agreement: None,
            range: None,
            proposed: None,
        }
    }

    /// Logs the call if it was slow. `stats` gets the proposed request, if there is one.
    pub(crate) fn end(mut self, stats: impl FnOnce(Option<&Op>, Form) -> Stats) {
        let proposed = self.proposed.take();
        let op = proposed.as_ref().and_then(|proposed| proposed.request.as_ref());
        if let Some(path) = self.path.take() {
            self.tell(path, |form| stats(op, form));
        }
    }

    fn tell(&mut self, path: &str, stats: impl FnOnce(Form) -> Stats) {
        let took = self.start.elapsed();
        let tells_all = tracing::enabled!(tracing::Level::DEBUG);
        let is_slow = took > self.limit;
        let is_traced = took > log_format::TRACE_AFTER;
        if !is_slow && !is_traced && !tells_all {
            return;
        }
        let stats = stats(Form::of(self.version));
        if let Some((operation, detail)) = stats.trace.as_ref().filter(|_| is_traced) {
            let raft = [("process raft request", took)];
            let read = self.agreement.map(|agreement| {
                [
                    ("agreement among raft nodes before linearized reading", agreement),
                    ("range keys from bolt db", took.saturating_sub(agreement)),
                ]
            });
            let steps = read.as_ref().map_or(&raft[..], |steps| &steps[..]);
            log_format::Trace { operation, detail, took, steps }.tell(self.version);
        }
        if !is_slow && !tells_all {
            return;
        }
        let began = SystemTime::now().checked_sub(took).unwrap_or(SystemTime::UNIX_EPOCH);
        let unix = began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let remote = self.remote.map(|address| address.to_string()).unwrap_or_default();
        macro_rules! tell {
            ($level:ident) => {
                tracing::$level!(
                    "start time" = gotext::format_time_micros(unix),
                    "time spent" = gotext::format_duration(took),
                    remote,
                    "response type" = path,
                    "request count" = stats.request_count,
                    "request size" = stats.request_bytes,
                    "response count" = stats.response_count,
                    "response size" = stats.response_bytes,
                    "request content" = stats.content,
                    "request stats"
                )
            };
        }
        // The line is the same at both levels.
        if tells_all { tell!(debug) } else { tell!(warn) }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let Some(path) = self.path.take() else { return };
        let (range, proposed) = (self.range, self.proposed.take());
        if range.is_some_and(|range| !range.serializable) && self.agreement.is_none() {
            // All of the time was spent waiting for the read index.
            self.agreement = Some(self.start.elapsed());
        } else if range.is_some() {
            self.agreement.get_or_insert_default();
        }
        let op = proposed.as_ref().and_then(|proposed| proposed.request.as_ref());
        self.tell(path, |form| match (range, op) {
            (Some(range), _) => Stats::of_range(range, None, form),
            (None, Some(Op::Put(put))) => Stats::of_put(put, None, form),
            (None, Some(Op::DeleteRange(delete))) => Stats::of_delete_range(delete, None, form),
            // Without a response, no branch of a transaction was chosen.
            (None, Some(_) | None) => Stats::NOTHING,
        });
    }
}

/// A request that only reads.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Read<'a> {
    Range(&'a RangeRequest),
    Txn(&'a TxnRequest),
}

/// A read in progress. When it ends, it is counted, and logged if it was slow, even if it ends at the client's deadline.
pub(crate) struct Reading<'a> {
    server: &'a Server,
    read: Read<'a>,
    begun: Instant,
    deadline: Option<Deadline>,
    is_over: bool,
}

impl<'a> Reading<'a> {
    /// Starts timing a read.
    pub(crate) fn begin(server: &'a Server, read: Read<'a>, deadline: Option<Deadline>) -> Self {
        Self { server, read, begun: Instant::now(), deadline, is_over: false }
    }

    /// Ends the read with a response or an error. The response is only formatted if the read was slow.
    pub(crate) fn end(mut self, answer: Result<impl FnOnce() -> String, &dyn Display>) {
        self.is_over = true;
        self.tell(answer);
    }

    fn tell(&self, answer: Result<impl FnOnce() -> String, &dyn Display>) {
        let (took, limit) = (self.begun.elapsed(), self.server.config.warning_apply_duration);
        if let Some(server) = &self.server.metrics.requests {
            match self.read {
                Read::Range(_) => server.answered("Range", answer.is_ok(), took),
                Read::Txn(_) => server.read_only_txn_answered(answer.is_ok(), took),
            }
        }
        if took <= limit {
            return;
        }
        let form = Form::of(self.server.local.version);
        let (prefix, request) = match self.read {
            Read::Range(range) => ("read-only range ", log_format::range(range, form)),
            Read::Txn(txn) => ("read-only txn ", log_format::txn(txn, form)),
        };
        let (response, error) = match answer {
            Ok(answer) => (answer(), None),
            Err(error) => (String::new(), Some(error)),
        };
        log_format::slow(took, limit, prefix, &request, &response, error);
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            let is_late = self.deadline.is_some_and(Deadline::has_passed);
            let why = if is_late { "context deadline exceeded" } else { "context canceled" };
            self.tell(Err::<fn() -> String, _>(&why));
        }
    }
}

/// Figures that etcd logs about a call: counts, and sizes in bytes; -1 if unknown.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stats {
    request_count: i64,
    request_bytes: i64,
    response_count: i64,
    response_bytes: i64,
    content: String,
    /// Name and details of the operation in etcd's trace, for operations that etcd traces.
    trace: Option<(&'static str, Vec<(&'static str, String)>)>,
}

impl Stats {
    const UNKNOWN: Self = Self {
        request_count: -1,
        request_bytes: -1,
        response_count: -1,
        response_bytes: -1,
        content: String::new(),
        trace: None,
    };

    /// Figures of a call without a result.
    pub(crate) const NOTHING: Self = Self {
        request_count: 0,
        request_bytes: 0,
        response_count: 0,
        response_bytes: 0,
        content: String::new(),
        trace: None,
    };

    /// Figures of a range and its response.
    pub(crate) fn of_range(asked: &RangeRequest, answered: Option<&Found>, form: Form) -> Self {
        let mut detail = vec![
            ("range_begin", log_format::shown_key(&asked.key)),
            ("range_end", log_format::shown_key(&asked.range_end)),
        ];
        if let Some(answer) = answered {
            detail.push(("response_count", answer.pairs.to_string()));
            detail.push(("response_revision", answer.revision.to_string()));
        }
        Self {
            trace: Some(("range", detail)),
            request_count: 0,
            request_bytes: bytes(asked.encoded_len()),
            response_count: answered.map_or(0, |answer| answer.count),
            response_bytes: answered.map_or(0, |answer| bytes(answer.encoded.remaining())),
            content: log_format::range(asked, form),
        }
    }

    pub(crate) fn of_put(asked: &PutRequest, answered: Option<&PutResponse>, _: Form) -> Self {
        let mut detail = vec![
            ("key", log_format::shown_key(&asked.key)),
            ("req_size", asked.encoded_len().to_string()),
        ];
        detail.extend(answered.map(|answer| revision(answer.header.as_ref())));
        Self {
            trace: Some(("put", detail)),
            request_count: 1,
            request_bytes: bytes(asked.encoded_len()),
            response_count: 0,
            response_bytes: answered.map_or(0, |answer| bytes(answer.encoded_len())),
            content: log_format::put(asked),
        }
    }

    pub(crate) fn of_delete_range(
        asked: &DeleteRangeRequest,
        answered: Option<&DeleteRangeResponse>,
        form: Form,
    ) -> Self {
        Self {
            trace: None,
            request_count: 0,
            request_bytes: bytes(asked.encoded_len()),
            response_count: answered.map_or(0, |answer| answer.deleted),
            response_bytes: answered.map_or(0, |answer| bytes(answer.encoded_len())),
            content: log_format::delete_range(asked, form),
        }
    }

    /// Figures of a transaction. As in etcd, only the chosen branch is counted.
    pub(crate) fn of_txn(asked: &TxnRequest, answered: Option<&TxnResponse>, form: Form) -> Self {
        let Some(answer) = answered else { return Self::NOTHING };
        let taken = if answer.succeeded { &asked.success } else { &asked.failure };
        let detail = vec![
            ("number_of_response", answer.responses.len().to_string()),
            revision(answer.header.as_ref()),
        ];
        Self {
            trace: Some(("transaction", detail)),
            request_count: bytes(taken.len()),
            request_bytes: bytes(taken.iter().map(RequestOp::encoded_len).sum()),
            response_count: 0,
            response_bytes: bytes(answer.encoded_len()),
            content: log_format::txn(asked, form),
        }
    }
}

fn revision(header: Option<&ResponseHeader>) -> (&'static str, String) {
    ("response_revision", header.map_or(0, |header| header.revision).to_string())
}

fn bytes(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// The encoded response to a range, with figures for the log that would be expensive to compute from its bytes.
#[derive(Debug)]
pub(crate) struct Found {
    /// An encoded `RangeResponse`.
    pub(crate) encoded: mvcc::RangeChunks,
    /// The memory that `encoded` holds, unless the response is small.
    pub(crate) reservation: Option<memory::Reservation>,
    /// Key-value pairs in the response.
    pub(crate) pairs: usize,
    /// Keys in the requested range.
    pub(crate) count: i64,
    pub(crate) revision: i64,
}

impl Found {
    /// Formats the response for the log line about a slow read.
    pub(crate) fn shown(&self) -> String {
        format!("range_response_count:{} size:{}", self.pairs, self.encoded.remaining())
    }
}

/// Formats the response to a read-only transaction for the same line.
pub(crate) fn txn_response(answer: &TxnResponse) -> String {
    let counts: Vec<String> = answer
        .responses
        .iter()
        .filter_map(|response| match &response.response {
            Some(Answer::ResponseRange(range)) => {
                Some(format!("range_response_count:{}", range.kvs.len()))
            }
            Some(_) | None => None,
        })
        .collect();
    format!("responses:<{}> size:{}", counts.join(" "), answer.encoded_len())
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll};

    use proto::etcdserverpb::request_op::Request as TxnOp;
    use rpc::etcdserverpb::kv_client::KvClient;

    use super::*;
    use crate::member::unconnected;
    use crate::observe::log_format::lines::Lines;

    fn put(key: &'static str, value: &'static str) -> PutRequest {
        PutRequest { key: key.into(), value: value.into(), lease: 7, ..PutRequest::default() }
    }

    #[test]
    fn txn_stats_count_only_the_chosen_branch() {
        let operation = |put| RequestOp { request: Some(TxnOp::RequestPut(put)) };
        let asked = TxnRequest {
            compare: Vec::new(),
            success: vec![operation(put("a", "secret")), operation(put("b", "secret"))],
            failure: vec![operation(put("c", ""))],
        };
        let answer = TxnResponse { succeeded: true, ..TxnResponse::default() };
        let stats = Stats::of_txn(&asked, Some(&answer), Form::Curly);
        assert_eq!((stats.request_count, stats.request_bytes), (2, 2 * (2 + 3 + 8 + 2)));
        assert_eq!(stats.response_bytes, 2);
        assert!(stats.content.contains("key:\"a\" value_size:6 lease:7 "), "{}", stats.content);
        // A refused transaction has no chosen branch.
        assert_eq!(Stats::of_txn(&asked, None, Form::Curly).request_count, 0);
    }

    #[test]
    fn put_stats_have_the_size_of_the_value_only() {
        assert_eq!(
            Stats::of_put(&put("k", "secret"), None, Form::Angular),
            Stats {
                request_count: 1,
                request_bytes: 13,
                response_count: 0,
                response_bytes: 0,
                content: "key:\"k\" value_size:6 lease:7 ".to_owned(),
                trace: Some(("put", vec![("key", "k".to_owned()), ("req_size", "13".to_owned())])),
            }
        );
    }

    /// Starts a call, and drops it while it waits.
    async fn abandon(call: impl Future) {
        let mut call = Box::pin(call);
        for _ in 0..100 {
            let poll = |context: &mut Context<'_>| Poll::Ready(call.as_mut().poll(context));
            assert!(std::future::poll_fn(poll).await.is_pending(), "it has nothing to wait for");
            tokio::task::yield_now().await;
        }
    }

    /// Calls that end at their deadline are the slowest, so they must be logged too.
    #[tokio::test]
    async fn request_stats_are_logged_for_calls_without_a_response() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(dir.path());
        config.warning_apply_duration = Duration::ZERO;
        let (member, routes) = unconnected::start_without_leader(config);
        let mut client = KvClient::new(routes);
        let (lines, told) = Lines::gather();
        abandon(client.put(put("k", "secret"))).await;
        let delete = DeleteRangeRequest { key: "d".into(), ..DeleteRangeRequest::default() };
        abandon(client.delete_range(delete)).await;
        let range = RangeRequest { key: "r".into(), ..RangeRequest::default() };
        abandon(client.range(range)).await;
        drop(told);
        let stats = |path, content| lines.with(&["request stats", path, content]);
        assert_eq!(stats("KV/Put", "key:\"k\" value_size:6"), 1);
        assert_eq!(stats("KV/DeleteRange", "key:\"d\""), 1);
        assert_eq!(stats("KV/Range", "key:\"r\""), 1);
        assert_eq!(lines.with(&["apply request took too long", "context canceled", "\"r\""]), 1);
        assert_eq!(lines.with(&["secret"]), 0);
        let consensus = &unconnected::server(&member).metrics.consensus;
        assert_eq!(consensus.failed_proposals.get(), 2);
        member.stop().await;
    }
}
