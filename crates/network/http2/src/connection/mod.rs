//! The state of a connection. [`receive`] takes the client's frames, [`send`] writes responses.

#[cfg(any(test, feature = "fuzzing"))]
mod invariants;
mod receive;
mod send;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::frame::{self, Reason, U31_MAX, kind, setting};
use crate::hpack::Decoder;
use crate::request::Request;
use crate::stream::Stream;

/// The first bytes of each connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Size of the header table, and window of each stream and connection, until a SETTINGS frame or WINDOW_UPDATE changes it.
const TABLE_BYTES: usize = 4096;
const DEFAULT_WINDOW: u32 = 65_535;
/// Bodies beyond this much output wait until the socket has taken some.
const OUTPUT_MAX: usize = 64 * 1024;
/// Output at which the caller stops reading. Bodies alone never reach it, so pings and requests are read during a large response.
const OUTPUT_FULL: usize = 2 * OUTPUT_MAX;
/// Estimated memory of a stream and its trailers.
const STREAM_BYTES: usize = 512;
/// Free space for a new response. Most are that short, with their head and trailers.
const RESPONSE_BYTES: usize = 512;
/// Number of streams that were reset here and may still get frames that the client sent before it knew.
const RESET_STREAMS_MAX: usize = 1024;
/// Blocks of headers that are recognised when they are repeated: clients call a few methods again and again.
const REPEATED_MAX: usize = 4;
/// Length of these blocks. A connection that does nothing should not hold much.
const REPEATED_BYTES_MAX: usize = 256;
/// Payload of the PING that follows the first GOAWAY of [`Connection::leave`].
const LEAVING: [u8; 8] = *b"leaving!";

/// Wasted requests that a client may have. A request is wasted if the client gives it up before the server could answer, that is
/// before the next call of [`Connection::output`] ("rapid reset", CVE-2023-44487), or if the client breaks a rule so that the
/// server resets it ("made you reset", CVE-2025-8671). Each response makes up for one. With more, the connection ends for
/// [`Reason::ENHANCE_YOUR_CALM`].
///
/// An ordinary client can have many: when the server stands still, for example in a throttled container, calls reach their
/// deadlines. The server then finds all of them at once, with the frames that give them up.
pub const WASTED_REQUESTS_MAX: u32 = 2000;

/// The most that one body adds to [`Connection::finished_bytes`]. The producer of a larger body accounts for it.
pub const COUNTED_BYTES_MAX: usize = 256 * 1024;

/// Limits that the client is told.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Requests at the same time. More are refused, and the client may repeat them.
    pub max_streams: u32,
    /// Bytes of a request's body that may come before they are released.
    pub stream_window: u32,
    /// The same for all requests together. The client gets it in portions, see [`Connection::widen_window`].
    pub connection_window: u32,
    /// Size of a request's headers. Larger ones are answered with status 431.
    pub headers_max: u32,
}

/// A client's action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A request begins.
    Request {
        /// The stream, for its response.
        stream: u32,
        /// Its head. Equal requests in succession share it.
        request: Arc<Request>,
        /// Whether it has no body.
        is_complete: bool,
    },
    /// A part of a request's body. It counts against the windows until it is [released](Connection::release), also if the
    /// request is reset meanwhile.
    Data {
        /// The request's stream.
        stream: u32,
        /// The part. May be empty if it is the last.
        data: Bytes,
        /// Whether it is the last.
        is_complete: bool,
    },
    /// The client no longer waits for the response, or cannot get one. The stream is gone.
    Reset {
        /// The request's stream.
        stream: u32,
    },
    /// A ping, which has been answered.
    Ping,
    /// The answer to [`Connection::ping`].
    Pong,
}

/// A block of headers, to be recognised when it is repeated.
#[derive(Debug)]
struct Repeated {
    block: Vec<u8>,
    /// [`Decoder::changes`] when it was decoded.
    changes: u64,
    request: Arc<Request>,
}

/// Headers whose end has not arrived.
#[derive(Debug)]
struct Unfinished {
    stream: u32,
    is_complete: bool,
    block: Vec<u8>,
}

/// A connection with a client.
#[derive(Debug)]
pub struct Connection {
    settings: Settings,
    /// Frames for the client.
    output: BytesMut,
    decoder: Decoder,
    /// Whether the next header block must begin with a table size update, because the client has lowered its limit.
    must_resize_table: bool,
    /// The oldest first.
    repeated: VecDeque<Repeated>,
    unfinished: Option<Unfinished>,
    has_preface: bool,
    has_settings: bool,
    streams: BTreeMap<u32, Stream>,
    /// The client's newest stream.
    last_stream: u32,
    /// Streams that were reset here, in that order.
    reset: VecDeque<u32>,
    /// Wasted requests, see [`WASTED_REQUESTS_MAX`].
    wasted: u32,
    /// Calls of [`Self::output`]. Between two of them, the server has no chance to answer.
    outputs: u64,
    /// Bytes of bodies that the client may still send.
    receivable: i64,
    /// The most that `receivable` is raised to.
    receivable_max: u32,
    /// The free part of the connection's window that the client has not been given.
    released: u32,
    /// Bytes of bodies that the client accepts on the connection.
    sendable: i64,
    /// The window that each stream begins with.
    peer_window: i64,
    /// Streams with a queue and a window. They send in turns.
    ready: BTreeSet<u32>,
    /// The stream that had the last turn.
    turn: u32,
    /// Streams with a queue that had no window at their last turn, each after its [`Stream::sendable`]. A larger initial window opens
    /// them from the last to the first, so a SETTINGS frame need not visit them (CVE-2026-78669).
    blocked: BTreeSet<(i64, u32)>,
    /// Streams whose queue has become empty.
    writable: BTreeSet<u32>,
    /// Bytes in the queues of all streams.
    unsent: usize,
    /// See [`Connection::finished_bytes`].
    finished: usize,
    /// Whether any queue has moved since the last call of [`Connection::count_stalls`].
    has_progressed: bool,
    /// See [`Connection::has_answered`].
    has_answered: bool,
    /// Whether new streams are ignored.
    is_closing: bool,
}

impl Connection {
    /// Begins a connection: the output has the settings.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let mut output = BytesMut::new();
        let mut payload = Vec::with_capacity(18);
        for (name, value) in [
            (setting::MAX_CONCURRENT_STREAMS, settings.max_streams),
            (setting::INITIAL_WINDOW_SIZE, settings.stream_window),
            (setting::MAX_HEADER_LIST_SIZE, settings.headers_max),
        ] {
            payload.put_u16(name);
            payload.put_u32(value);
        }
        frame::write(&mut output, kind::SETTINGS, 0, 0, &payload);
        Self {
            settings,
            output,
            decoder: Decoder::new(TABLE_BYTES),
            must_resize_table: false,
            repeated: VecDeque::new(),
            unfinished: None,
            has_preface: false,
            has_settings: false,
            streams: BTreeMap::new(),
            last_stream: 0,
            reset: VecDeque::new(),
            wasted: 0,
            outputs: 0,
            receivable: i64::from(DEFAULT_WINDOW),
            receivable_max: DEFAULT_WINDOW,
            released: settings.connection_window.saturating_sub(DEFAULT_WINDOW),
            sendable: i64::from(DEFAULT_WINDOW),
            peer_window: i64::from(DEFAULT_WINDOW),
            ready: BTreeSet::new(),
            turn: 0,
            blocked: BTreeSet::new(),
            writable: BTreeSet::new(),
            unsent: 0,
            finished: 0,
            has_progressed: false,
            has_answered: false,
            is_closing: false,
        }
    }

    /// Asks the client for a sign of life: [`Event::Pong`].
    pub fn ping(&mut self) {
        frame::write(&mut self.output, kind::PING, 0, 0, &[0; 8]);
    }

    /// Asks the client to open no more streams. Those that exist go on.
    pub fn leave(&mut self) {
        // Streams that are on their way are still accepted. The answer to the ping shows that no more will come.
        self.go_away(U31_MAX, Reason::NO_ERROR, "");
        frame::write(&mut self.output, kind::PING, 0, 0, &LEAVING);
    }

    /// Tells the client why the connection ends. The caller closes it when the output is written. If the reason is an error, no
    /// response follows: all streams are gone.
    pub fn close_for(&mut self, reason: Reason, message: &str) {
        self.is_closing = true;
        self.go_away(self.last_stream, reason, message);
        if reason != Reason::NO_ERROR {
            self.streams.clear();
            self.unsent = 0;
            self.finished = 0;
            self.ready.clear();
            self.blocked.clear();
            self.writable.clear();
        }
    }

    fn go_away(&mut self, last_stream: u32, reason: Reason, message: &str) {
        let numbers = [last_stream.to_be_bytes(), reason.0.to_be_bytes()].concat();
        let payload = [&numbers, message.as_bytes()].concat();
        frame::write(&mut self.output, kind::GOAWAY, 0, 0, &payload);
    }

    /// Whether there is no request.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }

    /// Whether the client has been asked to open no more streams, and knows it.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.is_closing
    }
}

#[cfg(test)]
mod tests;
