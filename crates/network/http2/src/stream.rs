//! A stream: a request and its response.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// A stream that is not closed.
#[derive(Debug)]
pub(crate) struct Stream {
    /// Whether the request is complete.
    pub(crate) is_received: bool,
    /// Calls of [`output`](crate::Connection::output) before the request.
    pub(crate) begun: u64,
    /// Bytes of the body that the peer may still send.
    pub(crate) receivable: i64,
    /// Bytes that the caller has released since the last WINDOW_UPDATE.
    pub(crate) released: u32,
    /// Bytes of the body that must follow, if the request has a `content-length`.
    pub(crate) missing: Option<u64>,
    /// Bytes that WINDOW_UPDATE frames have added to the peer's initial window, minus the bytes that were sent.
    pub(crate) sendable: i64,
    /// Parts of the response's body that wait for a window, or for other streams.
    pub(crate) queue: VecDeque<Bytes>,
    /// Ends the response after the queue.
    pub(crate) end: Option<End>,
    /// The stream's share of [`finished_bytes`](crate::Connection::finished_bytes).
    pub(crate) counted: usize,
    /// Calls of [`count_stalls`](crate::Connection::count_stalls) since the client last took a part of the queue.
    pub(crate) stalls: u32,
}

impl Stream {
    pub(crate) fn new(is_received: bool, window: u32, missing: Option<u64>, begun: u64) -> Self {
        Self {
            is_received,
            begun,
            receivable: i64::from(window),
            released: 0,
            missing,
            sendable: 0,
            queue: VecDeque::new(),
            end: None,
            counted: 0,
            stalls: 0,
        }
    }

    /// Bytes of the response's body that the peer accepts now. `initial` is the window that its streams begin with, `connection`
    /// that of the connection.
    pub(crate) fn window(&self, initial: i64, connection: i64) -> usize {
        usize::try_from((self.sendable + initial).min(connection)).unwrap_or(0)
    }
}

/// The end of a response.
#[derive(Debug)]
pub(crate) enum End {
    /// A flag on the last part of the body.
    Body,
    /// Encoded trailers.
    Trailers(BytesMut),
}
