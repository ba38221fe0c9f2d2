//! Sends responses, as far as the client's windows allow.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{
    COUNTED_BYTES_MAX, Connection, OUTPUT_FULL, OUTPUT_MAX, RESET_STREAMS_MAX, RESPONSE_BYTES,
    STREAM_BYTES,
};
use crate::frame::{self, HEAD_BYTES, Head, PAYLOAD_MAX, Reason, flag, kind};
use crate::hpack::Encoder;
use crate::stream::{End, Stream};

impl Connection {
    /// Begins a response. `is_complete` says that nothing follows the headers.
    pub fn respond(
        &mut self,
        stream: u32,
        is_complete: bool,
        headers: impl FnOnce(&mut Encoder<'_>),
    ) {
        if !self.streams.contains_key(&stream) {
            return;
        }
        self.write_headers(stream, if is_complete { flag::END_STREAM } else { 0 }, headers);
        if is_complete {
            self.close(stream);
        }
    }

    /// Sends the interim response `100 Continue`. Call it before [`Self::respond`].
    pub fn send_continue(&mut self, stream: u32) {
        self.respond(stream, false, |headers| {
            headers.field(":status", b"100");
        });
    }

    /// Sends a part of a response's body, as far as the windows allow. The rest follows by itself; `false` says that the caller
    /// should wait for [`Self::next_writable`] before it sends more.
    pub fn send(&mut self, stream: u32, mut data: Bytes) -> bool {
        let others_wait = self.has_waiting_turns();
        let Some(known) = self.streams.get_mut(&stream) else { return true };
        let is_first = known.queue.is_empty();
        // Streams that wait for the connection's window, or for the socket, have their turns first.
        let is_next = is_first && !others_wait;
        while is_next && !data.is_empty() && self.output.len() < OUTPUT_MAX {
            let length = known.window(self.peer_window, self.sendable).min(PAYLOAD_MAX);
            if length == 0 {
                break;
            }
            let part = data.split_to(length.min(data.len()));
            self.has_answered = true;
            frame::write(&mut self.output, kind::DATA, 0, stream, &part);
            known.sendable -= part.len() as i64;
            self.sendable -= part.len() as i64;
        }
        if !data.is_empty() {
            self.unsent += data.len();
            known.queue.push_back(data);
            if is_first {
                self.ready.insert(stream);
            }
        }
        known.queue.is_empty()
    }

    /// Sends `prefix` and `data` as one part: in one frame if the windows allow.
    pub fn send_with_prefix(&mut self, stream: u32, prefix: &[u8], mut data: Bytes) -> bool {
        let others_wait = self.has_waiting_turns();
        let Some(known) = self.streams.get_mut(&stream) else { return true };
        let length = prefix.len() + data.len();
        let room = known.window(self.peer_window, self.sendable).min(PAYLOAD_MAX);
        let must_wait = !known.queue.is_empty() || others_wait;
        if must_wait || length > room || self.output.len() >= OUTPUT_MAX {
            // Only the first frame is copied.
            let first = data.split_to(data.len().min(PAYLOAD_MAX.saturating_sub(prefix.len())));
            self.send(stream, [prefix, &first].concat().into());
            return self.send(stream, data);
        }
        self.output.reserve(HEAD_BYTES + length);
        self.has_answered = true;
        self.output.put_slice(&Head { length, kind: kind::DATA, flags: 0, stream }.bytes());
        self.output.put_slice(prefix);
        self.output.put_slice(&data);
        known.sendable -= length as i64;
        self.sendable -= length as i64;
        true
    }

    /// Ends a response with trailers.
    pub fn finish(&mut self, stream: u32, trailers: impl FnOnce(&mut Encoder<'_>)) {
        let Some(known) = self.streams.get_mut(&stream) else { return };
        if known.queue.is_empty() {
            self.write_headers(stream, flag::END_STREAM, trailers);
            self.close(stream);
        } else {
            let mut block = BytesMut::new();
            trailers(&mut Encoder(&mut block));
            self.end_after_queue(stream, End::Trailers(block));
        }
    }

    /// Ends a response without trailers.
    pub fn end(&mut self, stream: u32) {
        let Some(known) = self.streams.get_mut(&stream) else { return };
        if known.queue.is_empty() {
            self.has_answered = true;
            frame::write(&mut self.output, kind::DATA, flag::END_STREAM, stream, &[]);
            self.close(stream);
        } else {
            self.end_after_queue(stream, End::Body);
        }
    }

    fn end_after_queue(&mut self, stream: u32, end: End) {
        let Some(known) = self.streams.get_mut(&stream) else { return };
        if known.end.replace(end).is_none() {
            let queued: usize = known.queue.iter().map(Bytes::len).sum();
            known.counted = STREAM_BYTES + queued.min(COUNTED_BYTES_MAX);
            self.finished += known.counted;
        }
    }

    /// Ends a stream at once.
    pub fn reset(&mut self, stream: u32, reason: Reason) {
        if self.remove(stream).is_some() {
            self.write_reset(stream, reason);
        }
    }

    pub(super) fn write_reset(&mut self, stream: u32, reason: Reason) {
        if self.reset.len() == RESET_STREAMS_MAX {
            self.reset.pop_front();
        }
        self.reset.push_back(stream);
        frame::write(&mut self.output, kind::RST_STREAM, 0, stream, &reason.0.to_be_bytes());
    }

    /// Removes a stream whose response is complete. A client that still sends its request is told to stop.
    fn close(&mut self, stream: u32) {
        self.wasted = self.wasted.saturating_sub(1);
        if self.remove(stream).is_some_and(|known| !known.is_received) {
            self.write_reset(stream, Reason::NO_ERROR);
        }
    }

    pub(super) fn remove(&mut self, stream: u32) -> Option<Stream> {
        let known = self.streams.remove(&stream)?;
        self.finished -= known.counted;
        if !known.queue.is_empty() {
            self.unsent -= known.queue.iter().map(Bytes::len).sum::<usize>();
            self.ready.remove(&stream);
            self.blocked.remove(&(known.sendable, stream));
        }
        self.writable.remove(&stream);
        Some(known)
    }

    fn write_headers(&mut self, stream: u32, flags: u8, headers: impl FnOnce(&mut Encoder<'_>)) {
        self.has_answered = true;
        self.output.reserve(RESPONSE_BYTES);
        let begin = self.output.len();
        self.output.put_slice(&[0; HEAD_BYTES]);
        if std::mem::take(&mut self.must_resize_table) {
            Encoder(&mut self.output).empty_table();
        }
        headers(&mut Encoder(&mut self.output));
        let length = self.output.len() - begin - HEAD_BYTES;
        if length <= PAYLOAD_MAX {
            let head =
                Head { length, kind: kind::HEADERS, flags: flags | flag::END_HEADERS, stream };
            self.output[begin..begin + HEAD_BYTES].copy_from_slice(&head.bytes());
            return;
        }
        let block = self.output.split_off(begin);
        let mut parts = block[HEAD_BYTES..].chunks(PAYLOAD_MAX).peekable();
        let (mut kind, mut flags) = (kind::HEADERS, flags);
        while let Some(part) = parts.next() {
            if parts.peek().is_none() {
                flags |= flag::END_HEADERS;
            }
            frame::write(&mut self.output, kind, flags, stream, part);
            (kind, flags) = (kind::CONTINUATION, 0);
        }
    }

    /// Whether a larger initial window has opened the window of a blocked stream.
    fn has_unblocked(&self) -> bool {
        self.blocked.last().is_some_and(|(sendable, _)| sendable + self.peer_window > 0)
    }

    fn has_waiting_turns(&self) -> bool {
        !self.ready.is_empty() || self.has_unblocked()
    }

    /// Sends the next frame of a stream's queue. After the last one, ends the response if it is complete.
    fn take_turn(&mut self, stream: u32) {
        let Some(known) = self.streams.get_mut(&stream) else { return };
        let window = known.window(self.peer_window, self.sendable);
        let Some(next) = known.queue.front_mut() else { return };
        let length = next.len().min(PAYLOAD_MAX).min(window);
        if length == 0 {
            self.blocked.insert((known.sendable, stream));
            return;
        }
        let part = next.split_to(length);
        self.unsent -= length;
        known.stalls = 0;
        self.has_progressed = true;
        if next.is_empty() {
            known.queue.pop_front();
        }
        known.sendable -= part.len() as i64;
        self.sendable -= part.len() as i64;
        if !known.queue.is_empty() {
            self.has_answered = true;
            frame::write(&mut self.output, kind::DATA, 0, stream, &part);
            self.ready.insert(stream);
            return;
        }
        let end = known.end.take();
        let flags = if matches!(end, Some(End::Body)) { flag::END_STREAM } else { 0 };
        self.has_answered = true;
        frame::write(&mut self.output, kind::DATA, flags, stream, &part);
        if let Some(End::Trailers(block)) = &end {
            self.write_headers(stream, flag::END_STREAM, |headers| {
                headers.encoded(block);
            });
        }
        if end.is_some() {
            self.close(stream);
        } else {
            self.writable.insert(stream);
        }
    }

    /// Returns the frames for the client. The caller writes them to the socket and removes what it has written.
    pub fn output(&mut self) -> &mut BytesMut {
        self.outputs += 1;
        if self.output.is_empty() && self.is_idle() && self.output.try_reclaim(PAYLOAD_MAX + 1) {
            // Idle connections should not hold much.
            self.output = BytesMut::new();
        }
        while self.output.len() < OUTPUT_MAX && self.sendable > 0 {
            // Only one for each turn: the client may lower the initial window again before the others can send.
            if self.has_unblocked() {
                self.ready.extend(self.blocked.pop_last().map(|(_, stream)| stream));
            }
            let after = self.ready.range(self.turn + 1..).next().or_else(|| self.ready.first());
            let Some(&stream) = after else { break };
            self.turn = stream;
            self.ready.remove(&stream);
            self.take_turn(stream);
        }
        &mut self.output
    }

    /// Whether headers or data were sent since the last call of this function.
    pub fn has_answered(&mut self) -> bool {
        std::mem::take(&mut self.has_answered)
    }

    /// Whether so much output waits that no more input should be read.
    #[must_use]
    pub fn is_output_full(&self) -> bool {
        self.output.len() >= OUTPUT_FULL
    }

    /// Bytes of responses that wait for the client's windows, or for their turn.
    #[must_use]
    pub fn unsent_bytes(&self) -> usize {
        self.unsent
    }

    /// Memory of the responses that are complete and not yet sent, up to [`COUNTED_BYTES_MAX`] for each body.
    #[must_use]
    pub fn finished_bytes(&self) -> usize {
        self.finished
    }

    /// Returns the streams whose client has taken nothing of their waiting response during the last `calls` calls of this function.
    /// Call it at a fixed interval. A stream that only waits for its turn behind others is not stalled.
    pub fn count_stalls(&mut self, calls: u32) -> Vec<u32> {
        let has_progressed = std::mem::take(&mut self.has_progressed);
        let ready = self.ready.iter().map(|stream| (*stream, !has_progressed));
        let blocked = self.blocked.iter().map(|(sendable, stream)| {
            (*stream, !has_progressed || sendable + self.peer_window <= 0)
        });
        let mut stalled = Vec::new();
        for (stream, is_stalled) in ready.chain(blocked) {
            let Some(known) = self.streams.get_mut(&stream) else { continue };
            known.stalls = if is_stalled { known.stalls.saturating_add(1) } else { 0 };
            if known.stalls >= calls {
                stalled.push(stream);
            }
        }
        stalled
    }

    /// Returns a stream whose response had to wait and may go on now.
    pub fn next_writable(&mut self) -> Option<u32> {
        self.writable.pop_first()
    }
}
