//! Reads the messages of one open stream from its socket, without blocking. `incoming` opens the stream, and `poller` says when to read.

use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use httpclient::streaming::BodyDecoder;
use raft::Message;

use super::codec::{Decoder, StreamError};
use super::status::Status;
use super::{Delivery, Shared};

/// After this many bytes, the other streams and the node loop get their turn.
const AT_ONCE_BYTES: usize = 256 * 1024;

/// Reasons why a stream ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("EOF")]
    End,
    #[error("unexpected EOF")]
    CutOff,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("i/o timeout")]
    TimedOut,
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("this member is stopping")]
    Stopped,
}

/// When a stream last delivered data. Shared with the task that ends a silent stream; it guards no other memory.
#[derive(Debug)]
pub(crate) struct LastRead {
    opened: Instant,
    /// Since `opened`; zero until the first data.
    nanoseconds: AtomicU64,
}

impl LastRead {
    pub(crate) fn new() -> Self {
        Self { opened: Instant::now(), nanoseconds: AtomicU64::new(0) }
    }

    /// Returns for how long the stream has been silent.
    pub(crate) fn elapsed(&self) -> Duration {
        (self.opened + Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed))).elapsed()
    }

    fn update(&self) {
        let nanoseconds = u64::try_from(self.opened.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.store(nanoseconds, Ordering::Relaxed);
    }
}

/// An open stream.
#[derive(Debug)]
pub(crate) struct StreamReader {
    pub(crate) socket: tls::Reader,
    pub(crate) body: BodyDecoder,
    pub(crate) decoder: Decoder,
    /// Empty between reads.
    pub(crate) messages: Vec<Message>,
    pub(crate) last_read: Arc<LastRead>,
    pub(crate) status: Arc<Status>,
    pub(crate) shared: Arc<Shared>,
}

impl StreamReader {
    /// Reads what has arrived, and delivers its messages. Returns true if data may be left. `is_closed`: epoll has reported a hang-up.
    pub(crate) fn read(&mut self, buffer: &mut [u8], is_closed: bool) -> Result<bool, ReadError> {
        self.socket.set_readable(is_closed);
        let mut total = 0;
        while total < AT_ONCE_BYTES {
            match self.socket.read(buffer) {
                Ok(0) if self.body.may_end() => return Err(ReadError::End),
                Ok(0) => return Err(ReadError::CutOff),
                Ok(bytes) => {
                    total += bytes;
                    self.deliver(&buffer[..bytes])?;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Decodes bytes of the response body, and delivers the messages that they complete.
    pub(crate) fn deliver(&mut self, mut arrived: &[u8]) -> Result<(), ReadError> {
        while let Some(piece) = self.body.next_piece(&mut arrived)? {
            self.last_read.update();
            self.status.figures().received_bytes.add(piece.len() as u64);
            let decoded = self.decoder.decode(Bytes::copy_from_slice(piece), &mut self.messages);
            for message in self.messages.drain(..) {
                match self.shared.accept(message) {
                    // Raft tolerates lost messages, so a refused message does not end the stream.
                    Ok(Delivery::Taken | Delivery::Full) | Err(_) => {}
                    Ok(Delivery::Stopped) => return Err(ReadError::Stopped),
                }
            }
            decoded.inspect_err(|_| self.status.figures().receive_failures.count())?;
        }
        if self.body.is_complete() { Err(ReadError::End) } else { Ok(()) }
    }
}

impl AsFd for StreamReader {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
