//! Takes the client's frames.

use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};

use super::{
    Connection, DEFAULT_WINDOW, Event, LEAVING, PREFACE, REPEATED_BYTES_MAX, REPEATED_MAX,
    Repeated, TABLE_BYTES, Unfinished, WASTED_REQUESTS_MAX,
};
use crate::frame::{self, HEAD_BYTES, Head, PAYLOAD_MAX, Reason, U31_MAX, flag, kind, setting};
use crate::request::{Request, are_trailers};
use crate::stream::Stream;

impl Connection {
    /// Takes frames from the input until one is an event. Returns `None` if the rest of the input is not a whole frame.
    ///
    /// # Errors
    /// The connection must end, see the module's documentation.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<Option<Event>, Reason> {
        let received = self.receive_frames(input);
        if let Err(reason) = received {
            self.close_for(reason, "");
        }
        received
    }

    fn receive_frames(&mut self, input: &mut BytesMut) -> Result<Option<Event>, Reason> {
        if !self.has_preface {
            let begun = &input[..input.len().min(PREFACE.len())];
            if !PREFACE.starts_with(begun) {
                return Err(Reason::PROTOCOL_ERROR);
            }
            if begun.len() < PREFACE.len() {
                return Ok(None);
            }
            input.advance(PREFACE.len());
            self.has_preface = true;
        }
        while let Some(head) = input.first_chunk().map(Head::parse) {
            if head.length > PAYLOAD_MAX {
                return Err(Reason::FRAME_SIZE_ERROR);
            }
            let end = HEAD_BYTES + head.length;
            if input.len() < end {
                input.reserve(end - input.len());
                return Ok(None);
            }
            let event = self.receive_frame(head, &input[HEAD_BYTES..end]);
            input.advance(end);
            let event = event?;
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    fn receive_frame(&mut self, head: Head, payload: &[u8]) -> Result<Option<Event>, Reason> {
        if !self.has_settings && (head.kind != kind::SETTINGS || head.has(flag::ACK)) {
            return Err(Reason::PROTOCOL_ERROR);
        }
        if let Some(unfinished) = self.unfinished.take() {
            let continues = head.kind == kind::CONTINUATION && head.stream == unfinished.stream;
            return if continues {
                self.receive_headers(head, unfinished, payload)
            } else {
                Err(Reason::PROTOCOL_ERROR)
            };
        }
        let is_of_stream = matches!(
            head.kind,
            kind::HEADERS | kind::PRIORITY | kind::RST_STREAM | kind::CONTINUATION
        );
        let is_of_connection = matches!(head.kind, kind::SETTINGS | kind::PING | kind::GOAWAY);
        if is_of_stream && head.stream == 0 || is_of_connection && head.stream != 0 {
            return Err(Reason::PROTOCOL_ERROR);
        }
        match head.kind {
            kind::DATA => self.receive_data(head, payload),
            kind::HEADERS => {
                let mut block =
                    frame::without_padding(head, payload).ok_or(Reason::PROTOCOL_ERROR)?;
                if head.has(flag::PRIORITY) {
                    let (priority, rest) =
                        block.split_at_checked(5).ok_or(Reason::FRAME_SIZE_ERROR)?;
                    Self::check_priority(head.stream, priority)?;
                    block = rest;
                }
                let is_complete = head.has(flag::END_STREAM);
                let begun = Unfinished { stream: head.stream, is_complete, block: Vec::new() };
                self.receive_headers(head, begun, block)
            }
            kind::PRIORITY => {
                if payload.len() != 5 {
                    return Err(Reason::FRAME_SIZE_ERROR);
                }
                Self::check_priority(head.stream, payload)?;
                Ok(None)
            }
            kind::RST_STREAM => self.receive_reset(head, payload),
            kind::SETTINGS => self.receive_settings(head, payload),
            kind::PING => self.receive_ping(head, payload),
            kind::WINDOW_UPDATE => self.receive_window(head, payload),
            // A client that goes away still waits for its responses.
            kind::GOAWAY if payload.len() < 8 => Err(Reason::FRAME_SIZE_ERROR),
            kind::PUSH_PROMISE | kind::CONTINUATION => Err(Reason::PROTOCOL_ERROR),
            // Unknown types are ignored, as the standard says.
            _ => Ok(None),
        }
    }

    /// Priorities have no effect. A stream that depends on itself is an error all the same.
    fn check_priority(stream: u32, priority: &[u8]) -> Result<(), Reason> {
        let depends_on = priority.first_chunk().map(|bytes| u32::from_be_bytes(*bytes) & U31_MAX);
        if depends_on == Some(stream) { Err(Reason::PROTOCOL_ERROR) } else { Ok(()) }
    }

    fn receive_headers(
        &mut self,
        head: Head,
        mut unfinished: Unfinished,
        part: &[u8],
    ) -> Result<Option<Event>, Reason> {
        if head.has(flag::END_HEADERS) {
            let Unfinished { stream, is_complete, block } = &mut unfinished;
            // Nearly all blocks come in one frame, and need no copy.
            let block = if block.is_empty() {
                part
            } else {
                block.extend_from_slice(part);
                block
            };
            return self.begin_or_end(*stream, *is_complete, block);
        }
        unfinished.block.extend_from_slice(part);
        // Compressed headers are hardly larger than plain ones. Empty frames must not come without end.
        if unfinished.block.len() > self.block_max() || part.is_empty() {
            return Err(Reason::ENHANCE_YOUR_CALM);
        }
        self.unfinished = Some(unfinished);
        Ok(None)
    }

    /// Length of headers whose end has not arrived. If they are only a little too large, the client gets status 431.
    pub(super) fn block_max(&self) -> usize {
        self.settings.headers_max as usize + PAYLOAD_MAX
    }

    /// Handles a block of headers: of a new request, or trailers of one that is known.
    fn begin_or_end(
        &mut self,
        stream: u32,
        is_complete: bool,
        block: &[u8],
    ) -> Result<Option<Event>, Reason> {
        let is_new = stream > self.last_stream;
        let changes = self.decoder.changes();
        let mut repeated = self.repeated.iter().filter(|_| is_new);
        if let Some(known) = repeated.find(|known| known.changes == changes && known.block == block)
        {
            let request = Arc::clone(&known.request);
            return self.begin(stream, request, is_complete);
        }
        let fields = self
            .decoder
            .decode(block, self.settings.headers_max as usize)
            .map_err(|_| Reason::COMPRESSION_ERROR)?;
        if !is_new {
            let Some(known) = self.streams.get_mut(&stream) else {
                return if self.reset.contains(&stream) {
                    Ok(None)
                } else {
                    Err(Reason::STREAM_CLOSED)
                };
            };
            if known.is_received {
                return self.refuse(stream, Reason::STREAM_CLOSED);
            }
            let is_whole = known.missing.is_none_or(|missing| missing == 0);
            if !is_complete || !is_whole || !fields.is_some_and(|fields| are_trailers(&fields)) {
                return self.refuse(stream, Reason::PROTOCOL_ERROR);
            }
            known.is_received = true;
            return Ok(Some(Event::Data { stream, data: Bytes::new(), is_complete }));
        }
        let Some(fields) = fields else {
            // The client learns why, and the other streams go on.
            if self.open(stream, is_complete, None)? {
                self.respond(stream, true, |headers| {
                    headers.field(":status", b"431");
                });
            }
            return Ok(None);
        };
        match Request::of(fields) {
            Some(request) => {
                let request = Arc::new(request);
                // A block that changes the table means something else the next time.
                if self.decoder.changes() == changes && block.len() <= REPEATED_BYTES_MAX {
                    if self.repeated.len() == REPEATED_MAX {
                        self.repeated.pop_front();
                    }
                    let request = Arc::clone(&request);
                    self.repeated.push_back(Repeated { block: block.to_vec(), changes, request });
                }
                self.begin(stream, request, is_complete)
            }
            None => {
                if self.open(stream, is_complete, None)? {
                    self.refuse(stream, Reason::PROTOCOL_ERROR)?;
                }
                Ok(None)
            }
        }
    }

    fn begin(
        &mut self,
        stream: u32,
        request: Arc<Request>,
        is_complete: bool,
    ) -> Result<Option<Event>, Reason> {
        let missing = request.content_length;
        if !self.open(stream, is_complete, missing)? {
            return Ok(None);
        }
        if is_complete && missing.is_some_and(|missing| missing > 0) {
            self.refuse(stream, Reason::PROTOCOL_ERROR)?;
            return Ok(None);
        }
        Ok(Some(Event::Request { stream, request, is_complete }))
    }

    /// Adds a stream. Returns false if there are too many, or if this side is closing.
    fn open(
        &mut self,
        stream: u32,
        is_received: bool,
        missing: Option<u64>,
    ) -> Result<bool, Reason> {
        if stream.is_multiple_of(2) {
            return Err(Reason::PROTOCOL_ERROR);
        }
        if self.is_closing {
            return Ok(false);
        }
        self.last_stream = stream;
        if self.streams.len() >= self.settings.max_streams as usize {
            self.write_reset(stream, Reason::REFUSED_STREAM);
            return Ok(false);
        }
        // The client may send before it has read the settings.
        let window = self.settings.stream_window.max(DEFAULT_WINDOW);
        self.streams.insert(stream, Stream::new(is_received, window, missing, self.outputs));
        Ok(true)
    }

    fn receive_data(&mut self, head: Head, payload: &[u8]) -> Result<Option<Event>, Reason> {
        // A stream that came too late is ignored, but its data counts on the connection.
        let is_ignored = head.stream > self.last_stream && self.is_closing;
        if head.stream == 0 || head.stream > self.last_stream && !is_ignored {
            return Err(Reason::PROTOCOL_ERROR);
        }
        let length = u32::try_from(head.length).unwrap_or(u32::MAX);
        self.receivable -= i64::from(length);
        if self.receivable < 0 {
            return Err(Reason::FLOW_CONTROL_ERROR);
        }
        let data = frame::without_padding(head, payload).ok_or(Reason::PROTOCOL_ERROR)?;
        let padding = length - u32::try_from(data.len()).unwrap_or(length);
        let stream = head.stream;
        let Some(known) = self.streams.get_mut(&stream) else {
            self.release_connection(length);
            if !is_ignored && !self.reset.contains(&stream) {
                self.write_reset(stream, Reason::STREAM_CLOSED);
            }
            return Ok(None);
        };
        known.receivable -= i64::from(length);
        let is_complete = head.has(flag::END_STREAM);
        let reason = if known.is_received {
            Some(Reason::STREAM_CLOSED)
        } else if known.receivable < 0 {
            Some(Reason::FLOW_CONTROL_ERROR)
        } else if let Some(missing) = &mut known.missing {
            let left = missing.checked_sub(data.len() as u64);
            *missing = left.unwrap_or(0);
            (left.is_none() || is_complete && left != Some(0)).then_some(Reason::PROTOCOL_ERROR)
        } else {
            None
        };
        if let Some(reason) = reason {
            self.release_connection(length);
            return self.refuse(stream, reason);
        }
        known.is_received = is_complete;
        // A copy: requests may live long, and the input has much more than one of them.
        let data = Bytes::copy_from_slice(data);
        self.release(stream, padding);
        let is_event = is_complete || !data.is_empty();
        Ok(is_event.then_some(Event::Data { stream, data, is_complete }))
    }

    fn receive_reset(&mut self, head: Head, payload: &[u8]) -> Result<Option<Event>, Reason> {
        if payload.len() != 4 {
            return Err(Reason::FRAME_SIZE_ERROR);
        }
        if head.stream > self.last_stream && !self.is_closing {
            return Err(Reason::PROTOCOL_ERROR);
        }
        let stream = head.stream;
        let Some(known) = self.remove(stream) else { return Ok(None) };
        if known.begun == self.outputs {
            self.count_wasted()?;
        }
        Ok(Some(Event::Reset { stream }))
    }

    /// Counts a request that only cost time, see [`WASTED_REQUESTS_MAX`].
    fn count_wasted(&mut self) -> Result<(), Reason> {
        self.wasted += 1;
        if self.wasted > WASTED_REQUESTS_MAX { Err(Reason::ENHANCE_YOUR_CALM) } else { Ok(()) }
    }

    fn receive_settings(&mut self, head: Head, payload: &[u8]) -> Result<Option<Event>, Reason> {
        if !payload.len().is_multiple_of(6) || head.has(flag::ACK) && !payload.is_empty() {
            return Err(Reason::FRAME_SIZE_ERROR);
        }
        if head.has(flag::ACK) {
            return Ok(None);
        }
        self.has_settings = true;
        let mut payload = payload;
        while payload.has_remaining() {
            let (name, value) = (payload.get_u16(), payload.get_u32());
            match name {
                setting::HEADER_TABLE_SIZE if (value as usize) < TABLE_BYTES => {
                    self.must_resize_table = true;
                }
                setting::ENABLE_PUSH if value > 1 => return Err(Reason::PROTOCOL_ERROR),
                setting::INITIAL_WINDOW_SIZE if value > U31_MAX => {
                    return Err(Reason::FLOW_CONTROL_ERROR);
                }
                setting::INITIAL_WINDOW_SIZE => {
                    // Windows that exceed the largest size by this are noticed at their next WINDOW_UPDATE: to look at all
                    // streams now would make a flood of SETTINGS frames expensive.
                    self.peer_window = i64::from(value);
                }
                // Larger frames are never sent: each would keep other streams waiting.
                setting::MAX_FRAME_SIZE if !(PAYLOAD_MAX..1 << 24).contains(&(value as usize)) => {
                    return Err(Reason::PROTOCOL_ERROR);
                }
                // The others limit a table and streams that this side does not use.
                _ => {}
            }
        }
        frame::write(&mut self.output, kind::SETTINGS, flag::ACK, 0, &[]);
        Ok(None)
    }

    fn receive_ping(&mut self, head: Head, payload: &[u8]) -> Result<Option<Event>, Reason> {
        if payload.len() != 8 {
            return Err(Reason::FRAME_SIZE_ERROR);
        }
        if !head.has(flag::ACK) {
            frame::write(&mut self.output, kind::PING, flag::ACK, 0, payload);
            return Ok(Some(Event::Ping));
        }
        if payload == LEAVING && !self.is_closing {
            // The client knows by now: it opens no more streams.
            self.is_closing = true;
            self.go_away(self.last_stream, Reason::NO_ERROR, "");
        }
        Ok(Some(Event::Pong))
    }

    fn receive_window(&mut self, head: Head, payload: &[u8]) -> Result<Option<Event>, Reason> {
        let bytes = <[u8; 4]>::try_from(payload).map_err(|_| Reason::FRAME_SIZE_ERROR)?;
        let more = i64::from(u32::from_be_bytes(bytes) & U31_MAX);
        let stream = head.stream;
        if stream == 0 {
            self.sendable += more;
            return match more {
                0 => Err(Reason::PROTOCOL_ERROR),
                _ if self.sendable > i64::from(U31_MAX) => Err(Reason::FLOW_CONTROL_ERROR),
                _ => Ok(None),
            };
        }
        if stream > self.last_stream && !self.is_closing {
            return Err(Reason::PROTOCOL_ERROR);
        }
        let Some(known) = self.streams.get_mut(&stream) else { return Ok(None) };
        if self.blocked.remove(&(known.sendable, stream)) {
            self.ready.insert(stream);
        }
        known.sendable += more;
        if more == 0 {
            return self.refuse(stream, Reason::PROTOCOL_ERROR);
        }
        if known.sendable + self.peer_window > i64::from(U31_MAX) {
            return self.refuse(stream, Reason::FLOW_CONTROL_ERROR);
        }
        Ok(None)
    }

    /// Resets a stream because of an error of the client.
    fn refuse(&mut self, stream: u32, reason: Reason) -> Result<Option<Event>, Reason> {
        self.reset(stream, reason);
        self.count_wasted()?;
        Ok(Some(Event::Reset { stream }))
    }

    /// Allows the client to send as many bytes more: the caller has processed them, or dropped them because the stream is gone.
    /// Bytes that are not released are missing in the connection's window, for all streams. So release even a few bytes of a
    /// request that lasts long.
    pub fn release(&mut self, stream: u32, bytes: u32) {
        self.release_connection(bytes);
        let Some(known) = self.streams.get_mut(&stream).filter(|known| !known.is_received) else {
            return;
        };
        known.released += bytes;
        if known.released > self.settings.stream_window / 2 {
            known.receivable += i64::from(known.released);
            let more = std::mem::take(&mut known.released);
            frame::write(&mut self.output, kind::WINDOW_UPDATE, 0, stream, &more.to_be_bytes());
        }
    }

    /// Lets the client have this many bytes of bodies in flight, if that is more than before. At first it may have 64 KiB.
    ///
    /// A client's pings and requests wait behind the bytes in flight. So the caller allows only as many as the link carries in a short
    /// time. [`Settings::connection_window`](super::Settings::connection_window) still limits them.
    pub fn widen_window(&mut self, bytes: u32) {
        self.receivable_max = self.receivable_max.max(bytes);
        self.release_connection(0);
    }

    fn release_connection(&mut self, bytes: u32) {
        self.released += bytes;
        let room = u32::try_from(i64::from(self.receivable_max) - self.receivable).unwrap_or(0);
        let more = self.released.min(room);
        // The update is due when a quarter of the usable window is spent. Bytes that are not released are left out of that window, so
        // that a call which reads slowly cannot hold back the update for the others.
        if 3 * i64::from(more) > self.receivable {
            self.receivable += i64::from(more);
            self.released -= more;
            frame::write(&mut self.output, kind::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        }
    }
}
