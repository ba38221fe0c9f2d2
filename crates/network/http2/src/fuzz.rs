//! Bodies of the fuzz targets in `fuzz/`, as plain functions, so that ordinary tests can replay the corpus.
//!
//! Each accepts any bytes, and panics if an invariant is broken.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use crate::frame::{self, HEAD_BYTES, Head, PAYLOAD_MAX, flag, kind, setting};
use crate::hpack::Decoder;
use crate::{Connection, Encoder, Event, Reason, Settings};

/// Decodes blocks of headers, each of which follows its length (one byte), with one table. Accepted headers are encoded again,
/// and must then have the same meaning.
pub fn http2_headers(mut bytes: &[u8]) {
    const SIZE_MAX: usize = 600;
    let mut decoder = Decoder::new(256);
    while let Some((length, rest)) = bytes.split_first() {
        let (block, rest) = rest.split_at(rest.len().min(usize::from(*length)));
        bytes = rest;
        let Ok(decoded) = decoder.decode(block, SIZE_MAX) else { return };
        decoder.check();
        let Some(fields) = decoded else { continue };
        assert!(fields.iter().map(crate::Field::size).sum::<usize>() <= SIZE_MAX);
        let mut block = BytesMut::new();
        for field in &fields {
            // The encoder's names are text.
            let Ok(name) = std::str::from_utf8(&field.name) else { return };
            Encoder(&mut block).field(name, &field.value);
        }
        assert_eq!(Decoder::new(0).decode(&block, SIZE_MAX), Ok(Some(fields)));
    }
}

/// Small limits, so that a short input reaches them. The windows cannot be smaller than those that a client begins with.
const SETTINGS: Settings =
    Settings { max_streams: 3, stream_window: 1000, connection_window: 70_000, headers_max: 400 };
/// The window of each stream and of the connection at their start.
const WINDOW: i64 = 65_535;
/// Length after which the bodies of responses repeat, so that a part in a wrong place is noticed.
const PERIOD: usize = 251;

static BODY: LazyLock<Bytes> = LazyLock::new(|| (0..=250).cycle().take(100_000).collect());

/// Runs a connection. Each step is a byte, with its arguments behind it: the client writes frames or any bytes, some of them
/// arrive, the server answers. The client checks all that the server writes.
pub fn http2_connection(bytes: &[u8]) {
    let mut script = Script(bytes);
    let mut run = Run::new();
    while !script.0.is_empty() && !run.is_over {
        run.step(&mut script);
        if !run.is_over {
            run.server.check(&run.held);
        }
    }
    run.finish();
}

/// The rest of the input.
struct Script<'a>(&'a [u8]);

impl<'a> Script<'a> {
    /// Returns 0 at the end.
    fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    /// Returns as many bytes as the next one says.
    fn bytes(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()).min(self.0.len());
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        taken
    }
}

/// A request that the server knows.
#[derive(Default)]
struct Call {
    is_begun: bool,
    /// Whether the response is complete. It may still wait for windows.
    is_ended: bool,
}

/// The client's account of a stream.
#[derive(Default)]
struct Received {
    /// Bytes that WINDOW_UPDATE frames have added, minus those that came.
    window: i64,
    bytes: usize,
    is_over: bool,
}

struct Run {
    server: Connection,
    /// Bytes that the client has written, and the server has not read.
    wire: BytesMut,
    /// The server's buffer.
    input: BytesMut,
    /// The part of the current frame that has arrived.
    frame: Vec<u8>,
    /// Requests, and the length of all responses.
    calls: BTreeMap<u32, Call>,
    sent: BTreeMap<u32, usize>,
    /// Bytes of bodies that the server has not released.
    held: BTreeMap<u32, u32>,
    /// The client's account.
    received: BTreeMap<u32, Received>,
    window: i64,
    initial: i64,
    /// Type of the last frame.
    last: u8,
    /// The stream whose headers go on in the next frame.
    unfinished: Option<u32>,
    is_over: bool,
}

impl Run {
    fn new() -> Self {
        let mut run = Self {
            server: Connection::new(SETTINGS),
            wire: BytesMut::new(),
            input: BytesMut::from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
            frame: Vec::new(),
            calls: BTreeMap::new(),
            sent: BTreeMap::new(),
            held: BTreeMap::new(),
            received: BTreeMap::new(),
            window: WINDOW,
            initial: WINDOW,
            last: kind::SETTINGS,
            unfinished: None,
            is_over: false,
        };
        frame::write(&mut run.wire, kind::SETTINGS, 0, 0, &[]);
        run
    }

    fn step(&mut self, script: &mut Script<'_>) {
        match script.byte() % 16 {
            0 => {
                let (kind, flags, stream) = (script.byte() % 11, script.byte(), script.byte() % 16);
                frame::write(&mut self.wire, kind, flags, stream.into(), script.bytes());
            }
            1 => {
                let (flags, stream) = (script.byte() & flag::END_STREAM, script.byte());
                let mut block = BytesMut::new();
                Encoder(&mut block)
                    .field(":method", b"POST")
                    .field(":scheme", b"http")
                    .field(":path", script.bytes());
                let flags = flags | flag::END_HEADERS;
                frame::write(&mut self.wire, kind::HEADERS, flags, stream.into(), &block);
            }
            2 => self.wire.put_slice(script.bytes()),
            3 => {
                let (flags, stream) = (script.byte() & flag::END_STREAM, script.byte());
                let body = &BODY[..usize::from(script.byte()) * 64];
                frame::write(&mut self.wire, kind::DATA, flags, stream.into(), body);
            }
            4 => self.deliver(usize::from(script.byte())),
            5 => self.deliver(usize::MAX),
            6 => self.answer(script.byte(), |run, stream, call| {
                if !call.is_begun {
                    call.is_begun = true;
                    run.server.respond(stream, false, |headers| {
                        headers.field(":status", b"200");
                    });
                }
            }),
            7 | 8 => {
                let length = usize::from(script.byte()) * 256;
                self.answer(script.byte(), |run, stream, call| {
                    if call.is_begun {
                        let sent = run.sent.entry(stream).or_default();
                        let begin = *sent % PERIOD;
                        *sent += length;
                        run.server.send(stream, BODY.slice(begin..begin + length));
                    }
                });
            }
            9 => self.answer(script.byte(), |run, stream, call| {
                call.is_ended = call.is_begun;
                if call.is_begun {
                    run.server.end(stream);
                }
            }),
            10 => {
                // Some trailers need several frames.
                let long = vec![b'x'; usize::from(script.byte()) * 256];
                self.answer(script.byte(), |run, stream, call| {
                    call.is_ended = call.is_begun;
                    if call.is_begun {
                        run.server.finish(stream, |trailers| {
                            trailers.field("grpc-message", &long);
                        });
                    }
                });
            }
            11 => self.answer(script.byte(), |run, stream, call| {
                call.is_ended = true;
                run.server.reset(stream, Reason::CANCEL);
            }),
            12 => {
                let number = usize::from(script.byte());
                let chosen = self.held.keys().nth(number % self.held.len().max(1)).copied();
                if let Some((stream, bytes)) =
                    chosen.and_then(|stream| self.held.remove_entry(&stream))
                {
                    self.server.release(stream, bytes);
                }
            }
            13 => self.read(),
            14 => {
                self.server.next_writable();
                self.server.ping();
            }
            _ => self.server.leave(),
        }
    }

    /// Does something with a request whose response is not complete.
    fn answer(&mut self, number: u8, act: impl FnOnce(&mut Self, u32, &mut Call)) {
        let open = self.calls.iter().filter(|(_, call)| !call.is_ended).map(|(stream, _)| *stream);
        let open: Vec<u32> = open.collect();
        let Some(&stream) = open.get(usize::from(number) % open.len().max(1)) else { return };
        let mut call = self.calls.remove(&stream).unwrap_or_default();
        act(self, stream, &mut call);
        self.calls.insert(stream, call);
    }

    /// Lets bytes of the client arrive, frame by frame: the windows of both sides change with the same frame.
    fn deliver(&mut self, mut most: usize) {
        while most > 0 && !self.wire.is_empty() && !self.is_over {
            let head = self.frame.first_chunk().map(Head::parse);
            let end = HEAD_BYTES + head.map_or(0, |head| head.length);
            let length = (end - self.frame.len()).min(self.wire.len()).min(most);
            most -= length;
            let part = self.wire.split_to(length);
            self.frame.put_slice(&part);
            self.input.put_slice(&part);
            // Data that was sent before a window shrank may exceed it.
            if self
                .frame
                .first_chunk()
                .map(Head::parse)
                .is_some_and(|head| head.kind == kind::SETTINGS)
            {
                self.read();
            }
            self.take_events();
            if let Some(head) = self.frame.first_chunk().map(Head::parse)
                && self.frame.len() == HEAD_BYTES + head.length
            {
                let frame = std::mem::take(&mut self.frame);
                self.change_windows(head, &frame[HEAD_BYTES..]);
            }
        }
    }

    fn take_events(&mut self) {
        loop {
            match self.server.receive(&mut self.input) {
                Ok(None) => return,
                Ok(Some(Event::Request { stream, .. })) => {
                    assert!(
                        self.calls.insert(stream, Call::default()).is_none(),
                        "a stream begins twice"
                    );
                }
                Ok(Some(Event::Data { stream, data, .. })) => {
                    if !data.is_empty() {
                        *self.held.entry(stream).or_default() +=
                            u32::try_from(data.len()).unwrap_or(u32::MAX);
                    }
                }
                Ok(Some(Event::Reset { stream })) => {
                    assert!(self.calls.remove(&stream).is_some(), "a reset without a request");
                }
                Ok(Some(Event::Ping | Event::Pong)) => {}
                Err(_) => {
                    self.is_over = true;
                    return;
                }
            }
        }
    }

    /// Follows the client's frames that the server has accepted.
    fn change_windows(&mut self, head: Head, mut payload: &[u8]) {
        if self.is_over {
            return;
        }
        match head.kind {
            kind::WINDOW_UPDATE => {
                let more = i64::from(payload.get_u32() & frame::U31_MAX);
                if head.stream == 0 {
                    self.window += more;
                } else {
                    self.received.entry(head.stream).or_default().window += more;
                }
            }
            kind::SETTINGS => {
                while payload.has_remaining() {
                    let (name, value) = (payload.get_u16(), payload.get_u32());
                    if name == setting::INITIAL_WINDOW_SIZE {
                        self.initial = i64::from(value);
                    }
                }
            }
            _ => {}
        }
    }

    /// Reads the server's output, and checks it.
    fn read(&mut self) {
        let mut output = self.server.output().split();
        while output.has_remaining() {
            let head = output.first_chunk().map(Head::parse).expect("a whole frame");
            output.advance(HEAD_BYTES);
            assert!(head.length <= PAYLOAD_MAX && head.length <= output.len(), "{head:?}");
            let payload = output.split_to(head.length);
            self.last = head.kind;
            let is_continued = head.kind == kind::CONTINUATION;
            assert_eq!(self.unfinished.take(), is_continued.then_some(head.stream));
            if matches!(head.kind, kind::HEADERS | kind::CONTINUATION)
                && !head.has(flag::END_HEADERS)
            {
                self.unfinished = Some(head.stream);
            }
            match head.kind {
                kind::DATA | kind::HEADERS => self.read_response(head, &payload),
                kind::RST_STREAM => self.received.entry(head.stream).or_default().is_over = true,
                kind::CONTINUATION
                | kind::SETTINGS
                | kind::PING
                | kind::GOAWAY
                | kind::WINDOW_UPDATE => {}
                _ => panic!("{head:?}"),
            }
        }
    }

    fn read_response(&mut self, head: Head, payload: &[u8]) {
        let known = self.received.entry(head.stream).or_default();
        assert!(!known.is_over, "a frame after the end: {head:?}");
        if head.kind == kind::DATA {
            let length = head.length as i64;
            known.window -= length;
            self.window -= length;
            assert!(
                length == 0 || known.window + self.initial >= 0,
                "more than the stream's window"
            );
            assert!(self.window >= 0, "more than the connection's window");
            let begin = known.bytes % PERIOD;
            assert!(payload == &BODY[begin..begin + head.length], "another part of the body");
            known.bytes += head.length;
        }
        if head.has(flag::END_STREAM) {
            known.is_over = true;
            assert_eq!(known.bytes, self.sent.get(&head.stream).copied().unwrap_or(0));
        }
    }

    /// Ends all responses and opens all windows: then everything arrives.
    fn finish(&mut self) {
        self.read();
        if self.is_over {
            assert_eq!(self.last, kind::GOAWAY);
            return;
        }
        for number in 0..=u8::MAX {
            self.answer(number, |run, stream, call| {
                call.is_ended = true;
                run.server.end(stream);
            });
        }
        // A frame that has begun to arrive cannot be followed by another.
        if !self.frame.is_empty() || self.server.is_idle() {
            return;
        }
        self.wire.clear();
        let streams: Vec<u32> = self.calls.keys().copied().collect();
        for stream in [0].into_iter().chain(streams) {
            let window = match stream {
                0 => self.window,
                _ => self.initial + self.received.entry(stream).or_default().window,
            };
            let more = i64::from(frame::U31_MAX) - window.max(0);
            let more = u32::try_from(more).unwrap_or(0);
            if more > 0 {
                frame::write(&mut self.wire, kind::WINDOW_UPDATE, 0, stream, &more.to_be_bytes());
            }
        }
        self.deliver(usize::MAX);
        while !self.is_over && self.server.output().has_remaining() {
            self.read();
        }
        assert!(self.is_over || self.server.is_idle(), "a response does not arrive");
    }
}
