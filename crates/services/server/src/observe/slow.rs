//! The log lines about slow unary calls: etcd's `request stats`, which `--log-level=debug` writes for every call, its `trace`, and
//! `apply request took too long` for reads.
//!
//! Streams are not timed, because they last as long as their clients want. As in etcd, sizes and contents are logged for ranges,
//! puts, deletions and transactions; the sizes of other calls are logged as -1. A [`Timer`] shares the buffer of the encoded
//! request, and decodes it only to log it.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use machine::Version;
use prost::Message as _;
use proto::etcdserverpb::request_op::Request as KvRequest;
use proto::etcdserverpb::response_op::Response as KvResponse;
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RequestOp,
    TxnRequest, TxnResponse,
};
use proto::nested::Nested as _;

use super::log_format::{self, Form};
use super::metrics::Metrics;
use crate::config::Config;

/// The methods whose requests are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KvMethod {
    Range,
    Put,
    DeleteRange,
    Txn,
}

/// The sizes of a range's response, which would be expensive to compute from its bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RangeStats {
    /// Key-value pairs in the response.
    pub(crate) pairs: usize,
    /// Keys in the requested range.
    pub(crate) count: i64,
    pub(crate) bytes: usize,
}

/// The way in which the handler of a call ended.
#[derive(Clone, Copy)]
pub(crate) enum Outcome<'a> {
    Range(RangeStats),
    Put(&'a PutResponse),
    DeleteRange(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    /// The response of any other method.
    Other,
    Failed(&'a dyn Display),
    /// The deadline passed or the client disconnected. This is Go's error for it.
    Abandoned(&'static str),
}

/// The context of a call whose handler has ended.
pub(crate) struct Report<'a> {
    pub(crate) config: &'a Config,
    pub(crate) version: Version,
    pub(crate) metrics: &'a Metrics,
    /// `None` for a call that the member makes itself. Only its read is logged.
    pub(crate) path: Option<&'static str>,
    /// Looks up the client's address.
    pub(crate) remote: &'a dyn Fn() -> Option<SocketAddr>,
    pub(crate) outcome: Outcome<'a>,
    pub(crate) revision: i64,
}

/// Times a unary call.
#[derive(Debug)]
pub(crate) struct Timer {
    start: Instant,
    /// The encoded request, if its content is logged.
    request: Option<(KvMethod, Bytes)>,
    /// Start of the read, if the request only reads and was admitted.
    read_start: Option<Instant>,
    /// How long a linearizable range waited until this member could read its state.
    agreement: Option<Duration>,
}

impl Timer {
    pub(crate) fn start(request: Option<(KvMethod, Bytes)>) -> Self {
        Self { start: Instant::now(), request, read_start: None, agreement: None }
    }

    pub(crate) const fn started(&self) -> Instant {
        self.start
    }

    /// Marks the start of a range or a read-only transaction.
    pub(crate) fn begin_read(&mut self) {
        self.read_start = Some(Instant::now());
    }

    /// Marks the moment at which a linearizable range may read the store.
    pub(crate) fn read_index_applied(&mut self) {
        self.agreement = Some(self.start.elapsed());
    }

    /// Records the duration of a read, and logs the call if it was slow. Returns the duration of the call.
    pub(crate) fn stop(self, report: &Report<'_>) -> Duration {
        let now = Instant::now();
        if let Some(read_start) = self.read_start {
            self.report_read(report, now - read_start);
        }
        if let Some(path) = report.path {
            self.log_stats(report, path, now - self.start);
        }
        now - self.start
    }

    fn decode_request(&self) -> Option<KvRequest> {
        let (method, message) = self.request.clone()?;
        Some(match method {
            KvMethod::Range => KvRequest::RequestRange(RangeRequest::decode(message).ok()?),
            KvMethod::Put => KvRequest::RequestPut(PutRequest::decode(message).ok()?),
            KvMethod::DeleteRange => {
                KvRequest::RequestDeleteRange(DeleteRangeRequest::decode(message).ok()?)
            }
            KvMethod::Txn => KvRequest::RequestTxn(TxnRequest::decode_nested(message).ok()?),
        })
    }

    fn report_read(&self, report: &Report<'_>, took: Duration) {
        let error: Option<&dyn Display> = match &report.outcome {
            Outcome::Failed(error) => Some(error),
            Outcome::Abandoned(error) => Some(error),
            Outcome::Range(_)
            | Outcome::Put(_)
            | Outcome::DeleteRange(_)
            | Outcome::Txn(_)
            | Outcome::Other => None,
        };
        if let Some(durations) = &report.metrics.requests {
            if matches!(self.request, Some((KvMethod::Range, _))) {
                durations.answered("Range", error.is_none(), took);
            } else {
                durations.read_only_txn_answered(error.is_none(), took);
            }
        }
        let limit = report.config.warning_apply_duration;
        if took <= limit {
            return;
        }
        let form = Form::of(report.version);
        let (prefix, request) = match self.decode_request() {
            Some(KvRequest::RequestRange(range)) => {
                ("read-only range ", log_format::range(&range, form))
            }
            Some(KvRequest::RequestTxn(txn)) => ("read-only txn ", log_format::txn(&txn, form)),
            Some(KvRequest::RequestPut(_) | KvRequest::RequestDeleteRange(_)) | None => return,
        };
        let response = if let Outcome::Range(range) = report.outcome {
            format!("range_response_count:{} size:{}", range.pairs, range.bytes)
        } else if let Outcome::Txn(txn) = report.outcome {
            format_read_only_txn(txn)
        } else {
            String::new()
        };
        log_format::slow(took, limit, prefix, &request, &response, error);
    }

    fn log_stats(&self, report: &Report<'_>, path: &str, took: Duration) {
        let logs_all = tracing::enabled!(tracing::Level::DEBUG);
        let is_slow = took > report.config.warning_unary_request_duration;
        let is_traced = took > log_format::TRACE_AFTER;
        if !is_slow && !is_traced && !logs_all {
            return;
        }
        let request = self.decode_request();
        let form = Form::of(report.version);
        let stats = Stats::new(request.as_ref(), report.outcome, report.revision, form);
        if let Some((operation, detail)) = stats.trace.as_ref().filter(|_| is_traced) {
            let steps = if let Some(KvRequest::RequestRange(range)) = &request {
                let still_waits =
                    !range.serializable && matches!(report.outcome, Outcome::Abandoned(_));
                let agreement =
                    self.agreement.unwrap_or(if still_waits { took } else { Duration::ZERO });
                vec![
                    ("agreement among raft nodes before linearized reading", agreement),
                    ("range keys from bolt db", took.saturating_sub(agreement)),
                ]
            } else {
                vec![("process raft request", took)]
            };
            log_format::Trace { operation, detail, took, steps: &steps }.tell(report.version);
        }
        if !is_slow && !logs_all {
            return;
        }
        let began = SystemTime::now().checked_sub(took).unwrap_or(SystemTime::UNIX_EPOCH);
        let unix = began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let remote = (report.remote)().map(|address| address.to_string()).unwrap_or_default();
        macro_rules! log {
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
        if logs_all { log!(debug) } else { log!(warn) }
    }
}

/// The counts and the sizes in bytes that etcd logs about a call; -1 if unknown.
#[derive(Debug, Default, PartialEq, Eq)]
struct Stats {
    request_count: i64,
    request_bytes: i64,
    response_count: i64,
    response_bytes: i64,
    content: String,
    /// Name and details of the operation in etcd's trace, for operations that etcd traces.
    trace: Option<(&'static str, Vec<(&'static str, String)>)>,
}

impl Stats {
    fn new(request: Option<&KvRequest>, outcome: Outcome<'_>, revision: i64, form: Form) -> Self {
        let mut stats = Self::default();
        let revision = ("response_revision", revision.to_string());
        match request {
            None => {
                (stats.request_count, stats.request_bytes) = (-1, -1);
                (stats.response_count, stats.response_bytes) = (-1, -1);
            }
            Some(KvRequest::RequestRange(range)) => {
                let mut detail = vec![
                    ("range_begin", log_format::shown_key(&range.key)),
                    ("range_end", log_format::shown_key(&range.range_end)),
                ];
                if let Outcome::Range(response) = outcome {
                    detail.extend([("response_count", response.pairs.to_string()), revision]);
                    stats.response_count = response.count;
                    stats.response_bytes = signed(response.bytes);
                }
                stats.request_bytes = signed(range.encoded_len());
                stats.content = log_format::range(range, form);
                stats.trace = Some(("range", detail));
            }
            Some(KvRequest::RequestPut(put)) => {
                let mut detail = vec![
                    ("key", log_format::shown_key(&put.key)),
                    ("req_size", put.encoded_len().to_string()),
                ];
                if let Outcome::Put(response) = outcome {
                    detail.push(revision);
                    stats.response_bytes = signed(response.encoded_len());
                }
                stats.request_count = 1;
                stats.request_bytes = signed(put.encoded_len());
                stats.content = log_format::put(put);
                stats.trace = Some(("put", detail));
            }
            Some(KvRequest::RequestDeleteRange(delete)) => {
                if let Outcome::DeleteRange(response) = outcome {
                    stats.response_count = response.deleted;
                    stats.response_bytes = signed(response.encoded_len());
                }
                stats.request_bytes = signed(delete.encoded_len());
                stats.content = log_format::delete_range(delete, form);
            }
            // As in etcd, only the chosen branch is counted. Without a response there is none.
            Some(KvRequest::RequestTxn(txn)) => {
                let Outcome::Txn(response) = outcome else { return stats };
                let chosen = if response.succeeded { &txn.success } else { &txn.failure };
                let responses = ("number_of_response", response.responses.len().to_string());
                stats.request_count = signed(chosen.len());
                stats.request_bytes = signed(chosen.iter().map(RequestOp::encoded_len).sum());
                stats.response_bytes = signed(response.encoded_len());
                stats.content = log_format::txn(txn, form);
                stats.trace = Some(("transaction", vec![responses, revision]));
            }
        }
        stats
    }
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Formats the response to a read-only transaction for the line about a slow read.
fn format_read_only_txn(txn: &TxnResponse) -> String {
    let counts: Vec<String> = txn
        .responses
        .iter()
        .filter_map(|response| match &response.response {
            Some(KvResponse::ResponseRange(range)) => {
                Some(format!("range_response_count:{}", range.kvs.len()))
            }
            Some(_) | None => None,
        })
        .collect();
    format!("responses:<{}> size:{}", counts.join(" "), txn.encoded_len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> KvRequest {
        let (key, value) = (key.into(), value.into());
        KvRequest::RequestPut(PutRequest { key, value, lease: 7, ..PutRequest::default() })
    }

    #[test]
    fn txn_stats_count_only_the_chosen_branch() {
        let operation = |put| RequestOp { request: Some(put) };
        let request = KvRequest::RequestTxn(TxnRequest {
            compare: Vec::new(),
            success: vec![operation(put("a", "secret")), operation(put("b", "secret"))],
            failure: vec![operation(put("c", ""))],
        });
        let response = TxnResponse { succeeded: true, ..TxnResponse::default() };
        let stats = Stats::new(Some(&request), Outcome::Txn(&response), 0, Form::Curly);
        assert_eq!((stats.request_count, stats.request_bytes), (2, 2 * (2 + 3 + 8 + 2)));
        assert_eq!(stats.response_bytes, 2);
        assert!(stats.content.contains("key:\"a\" value_size:6 lease:7 "), "{}", stats.content);
        let refused = Stats::new(Some(&request), Outcome::Failed(&"refused"), 0, Form::Curly);
        assert_eq!(refused, Stats::default());
    }

    #[test]
    fn put_stats_have_the_size_of_the_value_only() {
        assert_eq!(
            Stats::new(Some(&put("k", "secret")), Outcome::Abandoned(""), 0, Form::Angular),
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
}
