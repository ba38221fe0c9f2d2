//! Metrics of gRPC calls: how many were started for each method, how they ended, and their messages and bytes.
//!
//! Each call of a client has a [`CallRecord`], so a handler needs no code of its own to be counted.
//!
//! Upstream: go-grpc-prometheus, and server/etcdserver/api/v3rpc (3.5.30).

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use machine::Version;
use metrics::{Buckets, Counter, Histogram, MILLISECOND};
use tonic::body::Body;
use tonic::{Code, Status};

/// Metadata with the client's API version.
pub(crate) const CLIENT_API_VERSION: &str = "client-api-version";

/// Names of the gRPC codes, by number.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Label for clients that do not send a version.
const UNKNOWN_VERSION: &str = "unknown";
/// Limit on distinct versions. Real clients have a handful of them; further ones are counted as unknown.
const VERSIONS_MAX: usize = 32;
/// Longest accepted version.
const VERSION_BYTES_MAX: usize = 16;

/// Buckets of `grpc_server_handling_seconds`: the Go library's.
const HANDLING_BUCKETS: Buckets = Buckets::These(&[
    5 * MILLISECOND,
    10 * MILLISECOND,
    25 * MILLISECOND,
    50 * MILLISECOND,
    100 * MILLISECOND,
    250 * MILLISECOND,
    500 * MILLISECOND,
    1_000 * MILLISECOND,
    2_500 * MILLISECOND,
    5_000 * MILLISECOND,
    10_000 * MILLISECOND,
]);

/// Buckets of `etcd_server_range_duration_seconds`.
const RANGE_BUCKETS: Buckets = Buckets::Doubling { first: MILLISECOND / 10, count: 20 };

/// Total bytes of messages in all calls.
#[derive(Debug, Default)]
pub(crate) struct MessageBytes {
    pub(crate) received: Counter,
    pub(crate) sent: Counter,
}

/// Metrics of a single method.
#[derive(Debug)]
pub(crate) struct Method {
    pub(crate) service: String,
    pub(crate) name: String,
    /// `unary`, `client_stream`, `server_stream` or `bidi_stream`.
    pub(crate) kind: &'static str,
    pub(crate) started: Counter,
    /// Number of finished calls, by code.
    pub(crate) handled: [Counter; CODES.len()],
    pub(crate) received: Counter,
    pub(crate) sent: Counter,
    /// Duration of all calls, if `--metrics=extensive` is set.
    pub(crate) handling: Option<Histogram>,
    /// Duration of successful calls, for methods that have a separate metric.
    work: Option<Arc<Histogram>>,
    /// The same for calls that asked for a revision that is not available.
    failed_work: Option<Arc<Histogram>>,
    /// Code to record when the client disconnects.
    cancelled_code: Code,
    bytes: Arc<MessageBytes>,
}

/// Metrics of all methods.
#[derive(Debug)]
pub(crate) struct Calls {
    /// Methods by path.
    methods: HashMap<String, Arc<Method>>,
    /// Numbers of unary and of streaming calls, by client version. The first is [`UNKNOWN_VERSION`].
    clients: [(OnceLock<String>, [Counter; 2]); VERSIONS_MAX],
    pub(crate) bytes: Arc<MessageBytes>,
    /// Duration of `Maintenance/Hash`.
    pub(crate) hash: Arc<Histogram>,
    /// Duration of `Maintenance/HashKV`.
    pub(crate) hash_kv: Arc<Histogram>,
    /// Duration of `Maintenance/Snapshot`.
    pub(crate) snapshot: Arc<Histogram>,
    /// Duration of `KV/Range`, if [`Calls::times_ranges`] is set.
    pub(crate) range: Arc<Histogram>,
    /// The same for ranges whose revision is not available.
    pub(crate) failed_range: Arc<Histogram>,
    /// True from 3.6 on.
    pub(crate) times_ranges: bool,
}

impl Calls {
    /// Creates the metrics for the emulated etcd version. `is_extensive` also measures durations.
    pub(crate) fn new(version: Version, is_extensive: bool) -> Self {
        let bytes = Arc::new(MessageBytes::default());
        let hashing = Buckets::Doubling { first: 10 * MILLISECOND, count: 15 };
        let mut calls = Self {
            methods: HashMap::new(),
            clients: std::array::from_fn(|_| Default::default()),
            bytes,
            hash: Arc::new(Histogram::of_seconds(hashing)),
            hash_kv: Arc::new(Histogram::of_seconds(hashing)),
            snapshot: Arc::new(Histogram::of_seconds(Buckets::Doubling {
                first: 10 * MILLISECOND,
                count: 17,
            })),
            range: Arc::new(Histogram::of_seconds(RANGE_BUCKETS)),
            failed_range: Arc::new(Histogram::of_seconds(RANGE_BUCKETS)),
            times_ranges: version.times_ranges(),
        };
        calls.clients[0].0 = UNKNOWN_VERSION.to_owned().into();
        for (service, name, kind) in served(version) {
            calls.add(version, service, name, kind, is_extensive);
        }
        calls
    }

    fn add(
        &mut self,
        version: Version,
        service: String,
        name: String,
        kind: &'static str,
        is_extensive: bool,
    ) {
        let path = format!("/{service}/{name}");
        let work = match path.as_str() {
            "/etcdserverpb.Maintenance/Hash" => Some(&self.hash),
            "/etcdserverpb.Maintenance/HashKV" => Some(&self.hash_kv),
            "/etcdserverpb.Maintenance/Snapshot" => Some(&self.snapshot),
            "/etcdserverpb.KV/Range" if self.times_ranges => Some(&self.range),
            _ => None,
        };
        // Before 3.7, etcd ends this stream with the error for a missing leader, whatever the reason.
        let is_renewal = path == "/etcdserverpb.Lease/LeaseKeepAlive";
        let cancelled_code = match is_renewal && !version.counts_keep_alive_as_canceled() {
            true => Code::Unavailable,
            false => Code::Cancelled,
        };
        let method = Method {
            cancelled_code,
            service,
            name,
            kind,
            started: Counter::default(),
            handled: std::array::from_fn(|_| Counter::default()),
            received: Counter::default(),
            sent: Counter::default(),
            handling: is_extensive.then(|| Histogram::of_seconds(HANDLING_BUCKETS)),
            failed_work: work
                .filter(|work| Arc::ptr_eq(work, &self.range))
                .map(|_| Arc::clone(&self.failed_range)),
            work: work.cloned(),
            bytes: Arc::clone(&self.bytes),
        };
        self.methods.insert(path, Arc::new(method));
    }

    /// Returns all methods, sorted by their labels.
    pub(crate) fn methods(&self) -> Vec<&Method> {
        let mut methods: Vec<&Method> = self.methods.values().map(Arc::as_ref).collect();
        methods.sort_unstable_by_key(|method| (&method.name, &method.service));
        methods
    }

    /// Returns the client versions with their numbers of unary and of streaming calls, sorted.
    pub(crate) fn clients(&self) -> Vec<(String, [u64; 2])> {
        let mut clients = Vec::from_iter(self.clients.iter().filter_map(|(version, counts)| {
            Some((version.get()?.clone(), counts.each_ref().map(Counter::get)))
        }));
        clients.sort_unstable();
        clients
    }

    /// Returns the metrics of the method with this path.
    pub(crate) fn method(&self, path: &str) -> Option<Arc<Method>> {
        self.methods.get(path).cloned()
    }

    /// Counts the start of a call.
    pub(crate) fn begin(&self, method: &Arc<Method>, headers: &HeaderMap) -> CallRecord {
        method.started.count();
        self.count_client(headers, method.kind != "unary");
        let is_timed = method.handling.is_some() || method.work.is_some();
        let start = is_timed.then(Instant::now);
        CallRecord { method: Arc::clone(method), start, sent: Frames::default() }
    }

    fn count_client(&self, headers: &HeaderMap, is_stream: bool) {
        let version = inbound::find_header(headers, CLIENT_API_VERSION)
            .and_then(|value| std::str::from_utf8(value.as_bytes()).ok())
            .filter(|version| !version.is_empty() && version.len() <= VERSION_BYTES_MAX)
            .unwrap_or(UNKNOWN_VERSION);
        let own =
            self.clients.iter().find(|(name, _)| name.get_or_init(|| version.into()) == version);
        own.unwrap_or(&self.clients[0]).1[usize::from(is_stream)].count();
    }
}

/// Returns service, name and kind of all methods that a member of this version serves.
fn served(version: Version) -> Vec<(String, String, &'static str)> {
    let pool = prost_reflect::DescriptorPool::decode(rpc::API_DESCRIPTORS)
        .expect("generated descriptors are whole");
    let mut served: Vec<(String, String, &'static str)> = pool
        .services()
        .flat_map(|service| service.methods().collect::<Vec<_>>())
        .map(|method| {
            let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
                (false, false) => "unary",
                (true, false) => "client_stream",
                (false, true) => "server_stream",
                (true, true) => "bidi_stream",
            };
            (method.parent_service().full_name().to_owned(), method.name().to_owned(), kind)
        })
        .filter(|(_, name, _)| name != "RangeStream" || version.has_range_stream())
        .collect();
    // The descriptor of the health service is not part of etcd's.
    let health = "grpc.health.v1.Health";
    served.push((health.to_owned(), "Check".to_owned(), "unary"));
    served.push((health.to_owned(), "List".to_owned(), "unary"));
    served.push((health.to_owned(), "Watch".to_owned(), "server_stream"));
    served
}

/// The metrics of a call in progress.
#[derive(Debug)]
pub(crate) struct CallRecord {
    method: Arc<Method>,
    /// `None` if no metric needs the duration.
    start: Option<Instant>,
    sent: Frames,
}

impl CallRecord {
    /// Counts a request that has arrived completely.
    pub(crate) fn count_received(&self, body: &[u8]) {
        let (messages, bytes) = Frames::default().take(body);
        self.method.received.add(messages);
        self.method.bytes.received.add(bytes);
    }

    /// Counts the messages of a request as they are read.
    pub(crate) fn counting_received(&self, body: Body) -> Body {
        let method = Arc::clone(&self.method);
        Body::new(Received { body, method, frames: Frames::default() })
    }

    /// Counts a response that is a single message of this length.
    pub(crate) fn count_message_sent(&self, bytes: usize) {
        self.method.sent.add(1);
        self.method.bytes.sent.add(bytes as u64);
    }

    /// Counts the next bytes of a response body.
    pub(crate) fn count_sent(&mut self, data: &[u8]) {
        let (messages, bytes) = self.sent.take(data);
        self.method.sent.add(messages);
        self.method.bytes.sent.add(bytes);
    }

    /// Returns the code to record if the client disconnects.
    pub(crate) fn cancelled_code(&self) -> Code {
        self.method.cancelled_code
    }

    /// Counts the end of the call.
    pub(crate) fn end(&self, code: Code) {
        let method = &self.method;
        if let Some(counter) = method.handled.get(code as usize) {
            counter.count();
        }
        let Some(took) = self.start.map(|start| start.elapsed()) else { return };
        let work = method.work.as_deref().filter(|_| code == Code::Ok);
        // This is the code for a revision that is compacted or in the future.
        let failed_work = method.failed_work.as_deref().filter(|_| code == Code::OutOfRange);
        for histogram in [method.handling.as_ref(), work, failed_work].into_iter().flatten() {
            histogram.observe(took);
        }
    }
}

/// Position within gRPC's frames: five bytes (a flag and a length), then the message.
#[derive(Debug, Default)]
struct Frames {
    head: [u8; Self::HEAD_BYTES],
    head_bytes: usize,
    /// Remaining bytes of the current message.
    rest: usize,
}

impl Frames {
    const HEAD_BYTES: usize = 5;

    /// Processes the next bytes. Returns how many messages start in them, and how many of the bytes belong to messages.
    fn take(&mut self, mut bytes: &[u8]) -> (u64, u64) {
        let (mut messages, mut message_bytes) = (0, 0);
        loop {
            let within = self.rest.min(bytes.len());
            message_bytes += within as u64;
            self.rest -= within;
            bytes = bytes.get(within..).unwrap_or_default();
            let Some((byte, others)) = bytes.split_first() else {
                return (messages, message_bytes);
            };
            self.head[self.head_bytes] = *byte;
            self.head_bytes += 1;
            bytes = others;
            if self.head_bytes == Self::HEAD_BYTES {
                let [_, length @ ..] = self.head;
                self.rest = u32::from_be_bytes(length) as usize;
                self.head_bytes = 0;
                messages += 1;
            }
        }
    }
}

/// The body of a request, whose messages are counted.
#[derive(Debug)]
struct Received {
    body: Body,
    method: Arc<Method>,
    frames: Frames,
}

impl HttpBody for Received {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            let (messages, bytes) = this.frames.take(data);
            this.method.received.add(messages);
            this.method.bytes.received.add(bytes);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_messages_are_counted_in_pieces_of_any_size() {
        let body = [&[0, 0, 0, 0, 3][..], b"abc", &[0, 0, 0, 0, 0], &[0, 0, 0, 1, 0], &[7; 256]];
        let body = body.concat();
        for size in [1, 2, 5, 8, body.len()] {
            let mut frames = Frames::default();
            let mut total = (0, 0);
            for piece in body.chunks(size) {
                let (messages, bytes) = frames.take(piece);
                total = (total.0 + messages, total.1 + bytes);
            }
            assert_eq!(total, (3, 259), "{size}");
        }
    }

    #[test]
    fn client_api_version_labels_are_limited() {
        let calls = Calls::new(Version::v3(5, 0), false);
        for number in 0..1000 {
            let mut headers = HeaderMap::new();
            headers.insert(CLIENT_API_VERSION, format!("3.{number}").parse().unwrap());
            calls.count_client(&headers, number % 2 == 0);
        }
        let clients = calls.clients();
        assert_eq!(clients.len(), VERSIONS_MAX);
        assert_eq!(clients.iter().flat_map(|(_, counts)| counts).sum::<u64>(), 1000);
    }
}
