//! The task of an HTTP/2 connection.
//!
//! ```text
//!  read ──► requests ──► calls ──► responses ──► write ─┐
//!   ▲         a call starts when all input is looked at, │
//!   │         so that its body is complete in most cases │
//!   └────────────── wait for the socket, or for a call ──┘
//! ```
//!
//! [`pressure`] limits the memory that a slow client holds. [`drain`] ends the connection when the server stops.

mod drain;
mod pressure;

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body::{Body as _, Frame};
use http2::{COUNTED_BYTES_MAX, Connection, Event, Reason};
use memory::Budget;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until};

use super::body::{BodyWriter, RequestBody};
use super::calls::{Calls, Signal, Wakeups, Woken};
use super::direct::{Lender, Respond};
use super::head::{RequestHeads, encode_response, encode_trailers, expects_continue};
use super::pings::PingPolicy;
use super::upload_rate::UploadRate;
use super::{
    ARRIVING_BYTES_MAX, CONNECTION_WINDOW_BYTES, ConnectionOptions, HEADERS_BYTES_MAX, Reply,
    RequestHandler, STREAM_WINDOW_BYTES, stopped,
};
use drain::Drain;
use pressure::Pressure;

/// Free space for each read.
const READ_BYTES: usize = 16 * 1024;
/// Bytes of a request after which its call starts in any case. Less than the window of a stream.
const WHOLE_BYTES_MAX: u32 = 32 * 1024;
/// Rounds after which other tasks get their turn.
const ROUNDS_MAX: usize = 16;
/// Bytes written after which the input and other tasks get their turn.
const BURST_BYTES: usize = 256 * 1024;
/// Time to write the reason for the end of a connection, and then to read and drop the client's bytes. Closing at once could make
/// the client's system drop the reason.
const LINGER: Duration = Duration::from_millis(500);
/// Time for a client to learn that the server is leaving. Requests that it sends later are lost.
pub(super) const LEAVE_LIMIT: Duration = Duration::from_millis(200);
/// Not the slot of a call: stands for the timer and the end of the server.
const OWN_SLOT: usize = usize::MAX;
/// A timer that is never reached.
const NEVER: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// A call in progress.
struct Call<H: RequestHandler> {
    stream: u32,
    head: Arc<http2::Request>,
    /// When the head arrived.
    begun: Instant,
    state: State<H>,
    /// The counted size of the part of the response that waits for the client; 0 if the call may send.
    blocked_bytes: usize,
    /// Bytes of the request so far, while a started call collects them.
    collected: Option<usize>,
    /// The rest of the request's body, if the call started before it was complete.
    body: Option<BodyWriter>,
    /// Bytes of that body that the client may not send again yet.
    unreleased: u32,
}

enum State<H: RequestHandler> {
    /// The call has not started.
    Arriving(Arriving),
    Answering(H::Answer),
    Sending(H::Body),
}

/// A request whose call has not started.
struct Arriving {
    body: Bytes,
    is_complete: bool,
}

impl Arriving {
    /// Adds a part of the body. Most bodies have only one, which is not copied.
    fn add(&mut self, part: Bytes) {
        if self.body.is_empty() {
            self.body = part;
        } else {
            let mut body = BytesMut::from(std::mem::take(&mut self.body));
            body.extend_from_slice(&part);
            self.body = body.freeze();
        }
    }
}

/// The reason for the next time that the timer fires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timer {
    /// The client may have been silent for too long.
    Silence,
    /// The client had to answer a ping.
    Pong,
    /// The client was told that the server is leaving.
    Leaving,
    /// The client had to confirm that it has all responses.
    Confirming,
}

/// How far [`Http2Task::write`] came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Written {
    All,
    /// [`BURST_BYTES`], and there is more.
    Burst,
}

/// Progress of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The client is told why the connection ends.
    Ending,
    /// The client was told. Its bytes are dropped until it closes the connection, or the timer fires.
    Lingering,
}

/// Serves a connection. Completes when it has ended.
pub(super) struct Http2Task<S, H: RequestHandler> {
    socket: S,
    connection: Connection,
    handler: H,
    input: BytesMut,
    /// Whether the input has bytes that were read before this task began.
    has_begun_input: bool,
    /// Whether written bytes may wait in the socket's own buffer.
    must_flush: bool,
    heads: RequestHeads,
    /// Slots of requests that may start when all input is looked at.
    arrived: Vec<usize>,
    /// Bytes of requests whose calls have not started.
    arriving_bytes: u32,
    /// Streams whose calls start when the client has taken responses.
    postponed: BTreeSet<u32>,
    upload_rate: UploadRate,
    pressure: Pressure,
    drain: Drain,
    calls: Calls<Call<H>>,
    /// Slots of calls by stream.
    slots: HashMap<u32, usize>,
    wakeups: Arc<Wakeups>,
    woken: Woken,
    pings: Option<PingPolicy>,
    keepalive: Option<(Duration, Duration)>,
    last_read: Instant,
    /// Whether nothing was read since the last ping to the client.
    is_silent: bool,
    phase: Phase,
    timer: (Timer, Pin<Box<Sleep>>),
    /// Wakes the task for the timer and for the end of the server.
    signal: Signal,
    /// `None` once the server is stopping.
    stopping: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// The error of [`Respond::respond`], with which the task ends.
    error: Option<io::Error>,
}

/// Sends the response of a successful unary gRPC call.
fn send_message(connection: &mut Connection, stream: u32, message: Bytes) {
    connection.respond(stream, false, |headers| {
        headers.field(":status", b"200").field("content-type", b"application/grpc");
    });
    // No compression, and the length.
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    let prefix = [0, length[0], length[1], length[2], length[3]];
    connection.send_with_prefix(stream, &prefix, message);
    connection.finish(stream, |trailers| {
        trailers.field("grpc-status", b"0").field("grpc-message", b"");
    });
}

impl<S, H> Http2Task<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: RequestHandler,
{
    /// `begin` has the bytes that were read already.
    pub(super) fn new(
        socket: S,
        begin: BytesMut,
        handler: H,
        options: &ConnectionOptions,
        budget: &Budget,
        mut stopping: watch::Receiver<bool>,
        lender: Weak<dyn Lender>,
    ) -> Self {
        let wakeups = Arc::new(Wakeups::new(lender));
        let signal = Signal::new(OWN_SLOT, &wakeups);
        // The timer and the end of the server are polled once, to be registered.
        signal.for_poll().wake_by_ref();
        let now = Instant::now();
        let keepalive = options.keepalive();
        let silence = now + keepalive.map_or(NEVER, |(interval, _)| interval);
        let settings = http2::Settings {
            max_streams: options.max_streams,
            stream_window: STREAM_WINDOW_BYTES,
            connection_window: CONNECTION_WINDOW_BYTES,
            headers_max: HEADERS_BYTES_MAX,
        };
        Self {
            socket,
            connection: Connection::new(settings),
            handler,
            has_begun_input: !begin.is_empty(),
            input: begin,
            must_flush: false,
            heads: RequestHeads::default(),
            arrived: Vec::new(),
            arriving_bytes: 0,
            postponed: BTreeSet::new(),
            upload_rate: UploadRate::new(now),
            pressure: Pressure::new(budget),
            drain: Drain::new(stopping.clone()),
            calls: Calls::new(&wakeups),
            slots: HashMap::new(),
            signal,
            wakeups,
            woken: Woken::default(),
            pings: options.ping_interval_min.map(PingPolicy::new),
            keepalive,
            last_read: now,
            is_silent: false,
            phase: Phase::Open,
            timer: (Timer::Silence, Box::pin(sleep_until(silence))),
            stopping: Some(Box::pin(async move { stopped(&mut stopping).await })),
            error: None,
        }
    }

    /// Reads from the socket. Returns false at the end of the input.
    fn read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        let read = ready!(pin!(self.socket.read_buf(&mut self.input)).poll(context))?;
        self.last_read = Instant::now();
        self.is_silent = false;
        Poll::Ready(Ok(read > 0))
    }

    /// Handles all requests in the input, and starts their calls. Returns false if the connection must end.
    fn receive(&mut self) -> bool {
        let is_valid = loop {
            match self.connection.receive(&mut self.input) {
                Ok(Some(event)) => {
                    if !self.handle(event) {
                        break false;
                    }
                }
                Ok(None) => break true,
                Err(_) => break false,
            }
        };
        let mut arrived = std::mem::take(&mut self.arrived);
        for slot in arrived.drain(..) {
            self.start(slot);
        }
        self.arrived = arrived;
        is_valid
    }

    /// Returns false if the connection must end.
    fn handle(&mut self, event: Event) -> bool {
        match event {
            Event::Request { stream, request, is_complete } => {
                if !is_complete && expects_continue(&request) {
                    self.connection.send_continue(stream);
                }
                let arriving = Arriving { body: Bytes::new(), is_complete };
                let state = State::Arriving(arriving);
                let slot = self.calls.add(Call {
                    stream,
                    head: request,
                    begun: self.last_read,
                    state,
                    blocked_bytes: 0,
                    collected: None,
                    body: None,
                    unreleased: 0,
                });
                self.slots.insert(stream, slot);
                self.arrived.push(slot);
            }
            Event::Data { stream, data, is_complete } => {
                self.receive_data(stream, data, is_complete)
            }
            Event::Reset { stream } => self.end(stream),
            Event::Ping => {
                let has_calls = !self.connection.is_idle();
                let has_answered = self.connection.has_answered();
                let now = self.last_read;
                if self
                    .pings
                    .as_mut()
                    .is_some_and(|pings| !pings.allow(now, has_calls, has_answered))
                {
                    self.connection.close_for(Reason::ENHANCE_YOUR_CALM, "too_many_pings");
                    return false;
                }
            }
            Event::Pong => self.receive_pong(),
        }
        true
    }

    fn receive_data(&mut self, stream: u32, data: Bytes, is_complete: bool) {
        let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
        self.connection.widen_window(self.upload_rate.count(length, self.last_read));
        let slot = self.slots.get(&stream).copied();
        if let Some(slot) = slot
            && let Some(call) = self.calls.get_mut(slot)
        {
            self.pressure.count_received(&mut call.collected, data.len(), is_complete);
            let may_send = match (&mut call.state, &call.body) {
                (State::Arriving(arriving), _) => {
                    arriving.add(data);
                    arriving.is_complete = is_complete;
                    self.arriving_bytes += length;
                    self.arrived.push(slot);
                    false
                }
                (State::Answering(_) | State::Sending(_), Some(body)) => {
                    body.push(&data, is_complete)
                }
                (State::Answering(_) | State::Sending(_), None) => true,
            };
            if !may_send {
                call.unreleased += length;
                return;
            }
        }
        self.connection.release(stream, length);
    }

    /// Starts the call of a request, if it is complete or too large to wait for, or if the call is to read it while it arrives.
    fn start(&mut self, slot: usize) {
        let is_postponed = self.must_postpone();
        let Some(call) = self.calls.get_mut(slot) else { return };
        let State::Arriving(arriving) = &mut call.state else { return };
        let waits = !arriving.is_complete
            && call.unreleased < WHOLE_BYTES_MAX
            && self.arriving_bytes <= ARRIVING_BYTES_MAX
            && self.handler.needs_whole_body(&call.head.path);
        if waits {
            return;
        }
        if is_postponed {
            self.postponed.insert(call.stream);
            return;
        }
        let (stream, body) = (call.stream, std::mem::take(&mut arriving.body));
        self.arriving_bytes -= call.unreleased;
        self.connection.release(stream, std::mem::take(&mut call.unreleased));
        let body = if arriving.is_complete {
            RequestBody::Whole(body)
        } else {
            if !self.handler.is_endless(&call.head.path) {
                call.collected = Some(0);
                self.pressure.count_received(&mut call.collected, body.len(), false);
            }
            let (writer, parts) = BodyWriter::new(stream, body, &self.wakeups);
            call.body = Some(writer);
            RequestBody::Parts(parts)
        };
        match self.heads.request(&call.head, body) {
            Some(request) => {
                call.state = State::Answering(self.handler.call(request));
                self.poll_call(slot);
            }
            None => {
                self.connection.reset(stream, Reason::PROTOCOL_ERROR);
                self.end(stream);
            }
        }
    }

    /// Polls a call, and sends as much of its response as there is.
    fn poll_call(&mut self, slot: usize) {
        let Some((call, waker)) = self.calls.for_poll(slot) else { return };
        let context = &mut Context::from_waker(waker);
        let stream = call.stream;
        while call.blocked_bytes == 0 {
            let body = match &mut call.state {
                State::Arriving(_) => return,
                State::Sending(body) => body,
                State::Answering(answer) => {
                    let Poll::Ready(reply) = Pin::new(answer).poll(context) else { return };
                    let (head, body) = match reply {
                        Reply::Http(response) => response.into_parts(),
                        Reply::Message(message) => {
                            if self.has_room_for(&message) {
                                send_message(&mut self.connection, stream, message);
                            } else {
                                self.refuse_response(stream);
                            }
                            return self.end(stream);
                        }
                    };
                    let is_complete = body.is_end_stream();
                    self.connection.respond(stream, is_complete, |encoder| {
                        encode_response(&head, encoder);
                    });
                    if is_complete {
                        return self.end(stream);
                    }
                    call.state = State::Sending(body);
                    continue;
                }
            };
            let Poll::Ready(frame) = Pin::new(body).poll_frame(context) else { return };
            match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => {
                    let counted = data.len().clamp(1, COUNTED_BYTES_MAX);
                    if !self.connection.send(stream, data) {
                        call.blocked_bytes = counted;
                        self.pressure.blocked_bytes += counted;
                    }
                    continue;
                }
                Some(Ok(Err(frame))) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    self.connection.finish(stream, |encoder| encode_trailers(&trailers, encoder));
                }
                Some(Err(_)) => return self.abort_response(stream),
                None => self.connection.end(stream),
            }
            return self.end(stream);
        }
    }

    /// Drops a call: it has its response, or the client no longer waits for it.
    fn end(&mut self, stream: u32) {
        let call = self.slots.remove(&stream).and_then(|slot| self.calls.remove(slot));
        let Some(mut call) = call else { return };
        self.pressure.blocked_bytes -= call.blocked_bytes;
        self.pressure.count_received(&mut call.collected, 0, true);
        if let State::Arriving(_) = call.state {
            self.arriving_bytes -= call.unreleased;
            self.postponed.remove(&stream);
        }
        if call.unreleased > 0 {
            self.connection.release(stream, call.unreleased);
        }
    }

    /// Polls the calls that can go on. Returns an error if the connection must end at once.
    fn poll_woken(&mut self) -> io::Result<()> {
        let mut woken = std::mem::take(&mut self.woken);
        self.wakeups.take(&mut woken);
        for (stream, bytes) in woken.released.drain(..) {
            let slot = self.slots.get(&stream).copied();
            // A call that has ended has released all its bytes.
            if let Some(call) = slot.and_then(|slot| self.calls.get_mut(slot)) {
                let bytes = bytes.min(call.unreleased);
                call.unreleased -= bytes;
                self.connection.release(stream, bytes);
            }
        }
        for slot in woken.slots.drain(..) {
            if slot == OWN_SLOT {
                self.poll_own()?;
            } else {
                self.poll_call(slot);
            }
        }
        self.woken = woken;
        Ok(())
    }

    /// Like [`Self::poll_woken`], for a borrower. Returns false, and polls nothing, unless all woken calls allow that.
    fn poll_woken_directly(&mut self) -> bool {
        let mut woken = std::mem::take(&mut self.woken);
        self.wakeups.take(&mut woken);
        let is_allowed = woken.released.is_empty()
            && woken.slots.iter().all(|slot| {
                let call = self.calls.get_mut(*slot);
                call.is_some_and(|call| self.handler.may_respond_directly(&call.head.path))
            });
        if is_allowed {
            woken.slots.drain(..).for_each(|slot| self.poll_call(slot));
        } else {
            self.wakeups.put_back(&mut woken);
        }
        self.woken = woken;
        is_allowed
    }

    /// Writes responses. Calls whose responses had to wait for that go on.
    fn write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Written>> {
        let mut burst = 0;
        loop {
            while !self.postponed.is_empty()
                && !self.must_postpone()
                && let Some(stream) = self.postponed.pop_first()
            {
                if let Some(slot) = self.slots.get(&stream).copied() {
                    self.start(slot);
                }
            }
            while let Some(stream) = self.connection.next_writable() {
                if let Some(slot) = self.slots.get(&stream).copied()
                    && let Some(call) = self.calls.get_mut(slot)
                {
                    self.pressure.blocked_bytes -= std::mem::take(&mut call.blocked_bytes);
                    self.poll_call(slot);
                }
            }
            let output = self.connection.output();
            if output.is_empty() {
                break;
            }
            if burst >= BURST_BYTES {
                return Poll::Ready(Ok(Written::Burst));
            }
            let written = ready!(Pin::new(&mut self.socket).poll_write(context, output))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            output.advance(written);
            burst += written;
            self.must_flush = true;
            if self.is_stopping() {
                self.drain.last_write = Some(Instant::now());
            }
        }
        if self.must_flush {
            ready!(Pin::new(&mut self.socket).poll_flush(context))?;
            self.must_flush = false;
        }
        Poll::Ready(Ok(Written::All))
    }

    fn set_timer(&mut self, reason: Timer, at: Instant) {
        self.timer.0 = reason;
        self.timer.1.as_mut().reset(at);
    }

    /// Handles the timer and the end of the server. Returns an error if the connection must end at once.
    fn poll_own(&mut self) -> io::Result<()> {
        let waker = self.signal.for_poll().clone();
        let context = &mut Context::from_waker(&waker);
        if let Some(stopping) = &mut self.stopping
            && stopping.as_mut().poll(context).is_ready()
        {
            self.stopping = None;
            self.connection.leave();
            self.set_timer(Timer::Leaving, Instant::now() + LEAVE_LIMIT);
        }
        while self.timer.1.as_mut().poll(context).is_ready() {
            let now = Instant::now();
            match (self.timer.0, self.keepalive) {
                (Timer::Silence, Some((interval, timeout))) if self.last_read + interval <= now => {
                    self.connection.ping();
                    self.is_silent = true;
                    self.set_timer(Timer::Pong, now + timeout);
                }
                (Timer::Pong, _) if self.is_silent => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                (Timer::Silence | Timer::Pong, keepalive) => {
                    let interval = keepalive.map_or(NEVER, |(interval, _)| interval);
                    self.set_timer(Timer::Silence, self.last_read + interval);
                }
                (Timer::Leaving, _) => {
                    self.connection.close_for(Reason::NO_ERROR, "");
                    self.set_timer(Timer::Silence, now + NEVER);
                }
                (Timer::Confirming, _) => self.confirmation_is_due(now),
            }
        }
        self.poll_checks(context)
    }

    fn begin_end(&mut self) {
        self.phase = Phase::Ending;
        self.timer.1.as_mut().reset(Instant::now() + LINGER);
    }

    /// Ends the connection when the client has been told the reason, or when that takes too long.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.timer.1.as_mut().poll(context).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if self.phase == Phase::Ending {
            while ready!(self.write(context))? == Written::Burst {}
            ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
            self.phase = Phase::Lingering;
        }
        loop {
            self.input.clear();
            if !ready!(self.read(context))? {
                return Poll::Ready(Ok(()));
            }
            if self.is_stopping() {
                // The client still takes responses from the socket's buffer. The server limits the time for that.
                self.timer.1.as_mut().reset(self.last_read + LINGER);
            }
        }
    }

    /// Whether more input may be read. If not, the socket or the pool of requests wakes the task when that changes.
    fn may_read(&mut self, context: &mut Context<'_>) -> bool {
        // A client that does not read its responses has to wait with more requests.
        self.poll_request_memory(context).is_ready() && !self.connection.is_output_full()
    }

    /// Whether the connection is open, and nothing of it waits for the socket, for flow control or for memory.
    fn is_at_rest(&self) -> bool {
        self.phase == Phase::Open
            && self.error.is_none()
            && !self.is_stopping()
            && !self.connection.is_closing()
            && !self.connection.is_output_full()
            && !self.must_flush
            && !self.holds_memory()
            && self.postponed.is_empty()
    }

    /// Frees empty buffers while there is nothing to do: most connections are silent most of the time.
    fn free_buffers(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        let output = self.connection.output();
        if output.is_empty() {
            *output = BytesMut::new();
        }
    }
}

impl<S, H> Respond for Http2Task<S, H>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    H: RequestHandler,
{
    fn respond(&mut self, context: &mut Context<'_>) -> bool {
        if !self.is_at_rest() || !self.poll_woken_directly() {
            return false;
        }
        match self.write(context) {
            Poll::Ready(Ok(Written::All)) if self.is_at_rest() => {
                self.account_for_memory();
                self.free_buffers();
                self.wakeups.wait(context)
            }
            Poll::Ready(Ok(_)) | Poll::Pending => false,
            Poll::Ready(Err(error)) => {
                self.error = Some(error);
                false
            }
        }
    }
}

impl<S, H> Future for Http2Task<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: RequestHandler,
{
    type Output = io::Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if let Some(error) = this.error.take() {
            return Poll::Ready(Err(error));
        }
        for _ in 0..ROUNDS_MAX {
            if this.phase != Phase::Open {
                return this.poll_end(context);
            }
            let may_read = this.may_read(context);
            let mut has_read = std::mem::take(&mut this.has_begun_input);
            if may_read && let Poll::Ready(read) = this.read(context) {
                // The second read finds an end of the input that has arrived with the requests, so that their calls do not start.
                has_read = read? && this.read(context)? != Poll::Ready(false);
                if !has_read {
                    return Poll::Ready(Ok(()));
                }
            }
            if has_read && !this.receive() {
                this.calls.clear();
                this.slots.clear();
                this.postponed.clear();
                this.begin_end();
                continue;
            }
            this.poll_woken()?;
            let written = this.write(context)?;
            let has_left = this.connection.is_closing() && this.connection.is_idle();
            if has_left && written == Poll::Ready(Written::All) {
                this.begin_end();
                continue;
            }
            if this.connection.is_closing() && !has_left && this.ask_for_confirmation() {
                continue;
            }
            this.account_for_memory();
            if written == Poll::Ready(Written::Burst) {
                // Unlike a plain wake-up, this makes the runtime look for ready sockets first.
                let _ = pin!(tokio::task::yield_now()).poll(context);
                return Poll::Pending;
            }
            let is_unblocked = this.may_read(context) && !may_read;
            if !has_read && !is_unblocked && this.wakeups.wait(context) {
                this.free_buffers();
                return Poll::Pending;
            }
        }
        // Let other tasks run.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
