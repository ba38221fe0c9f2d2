//! Encoder and decoder of the two stream formats. No sockets here: bytes go in as they arrive, messages come out.
//!
//! ```text
//! message stream   u64 length, raftpb.Message, and so on for ever
//!
//! msgapp stream    00                                                            link heartbeat
//!                  01  u64 n, n × { u64 length, raftpb.Entry }, u64 commit       entries that continue what was sent last
//!                  02  u64 length, raftpb.Message                                everything else
//! ```
//!
//! Integers are big-endian. On the msgapp stream both sides remember the id of the last entry, starting at (0, 0) for each
//! connection, so the usual append needs little more than its entries. A link heartbeat of the message stream is a
//! `MsgHeartbeat` whose `from` and `to` are 0.
//!
//! Input is not trusted: lengths are limited, and memory is allocated as bytes arrive, never from an announced length. After
//! an invalid message the rest of the stream cannot be decoded, so the caller drops the connection.
//!
//! Upstream: server/etcdserver/api/rafthttp/{message_codec,msgappv2_codec}.go (3.5.30).

use std::fmt;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use raft::codec::{
    decode_message, entry_from_proto, entry_to_proto, message_from_proto, message_to_proto,
};
use raft::{Body, CodecError, Entry, EntryId, LogIndex, Message, MessageKind, NodeId, Term};

/// Buffer space reserved at first for a message that arrives in pieces. The buffer grows only as more bytes arrive.
pub(crate) const GATHER_BYTES: usize = 1024 * 1024;
/// A buffer that grew beyond this is freed with its message. Appends with the default `--max-request-bytes` are smaller.
pub(crate) const KEPT_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Limit on entries in a message. Each entry takes some 60 bytes of memory beside its own, however short it is; without this
/// limit, a message of the largest size could take gigabytes. etcd sends 1 MiB at a time, in entries of at least 6 bytes.
const ENTRIES_MAX: usize = 1024 * 1024;
/// Smaller messages cannot hold too many entries, so their fields are not counted.
const COUNTED_FROM_BYTES: usize = 64 * 1024;
/// Field `responses` of `raftpb.Message`: nested messages for a member's own storage threads. Peers never send them.
const RESPONSES_TAG: u32 = 14;

const LINK_HEARTBEAT: u8 = 0;
const ENTRIES: u8 = 1;
const WHOLE_MESSAGE: u8 = 2;

/// The two streams in each direction between a pair of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamKind {
    /// All kinds of messages.
    Message,
    /// Appends only.
    Append,
}

impl StreamKind {
    /// Both kinds.
    pub(crate) const ALL: [Self; 2] = [Self::Append, Self::Message];

    /// The kind's name in request paths.
    pub(crate) fn segment(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Append => "msgapp",
        }
    }

    /// Returns the kind with this name in request paths.
    pub(crate) fn from_segment(segment: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.segment() == segment)
    }
}

impl fmt::Display for StreamKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Message => "stream Message",
            Self::Append => "stream MsgApp v2",
        })
    }
}

/// Reasons why a stream cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StreamError {
    /// A length exceeds the limit on messages.
    #[error("a message of {length} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The announced length; for entries, the sum up to that point.
        length: u64,
        /// The limit.
        limit: u64,
    },
    /// An unknown type byte.
    #[error("unsupported type {kind} in the stream of appends")]
    UnknownType {
        /// The type byte.
        kind: u8,
    },
    /// A message other than an append on the msgapp stream.
    #[error("{kind} in the stream of appends")]
    NotAnAppend {
        /// Kind of that message.
        kind: MessageKind,
    },
    /// Bytes that are not a valid raft message or entry.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// Encodes the messages of a single connection.
#[derive(Debug)]
pub(crate) struct Encoder {
    kind: StreamKind,
    /// Id of the last entry sent. Always zero on the message stream.
    last: EntryId,
}

impl Encoder {
    /// Creates an encoder for a new connection.
    pub(crate) fn new(kind: StreamKind) -> Self {
        Self { kind, last: EntryId::ZERO }
    }

    /// Appends an encoded message to `out`. On a msgapp stream, only [`Body::Append`] is allowed.
    pub(crate) fn encode(&mut self, message: &Message, out: &mut BytesMut) {
        if self.kind == StreamKind::Message {
            return encode_sized(message, out);
        }
        let Body::Append { prev, entries, commit } = &message.body else {
            debug_assert!(false, "{} in the stream of appends", message.body.kind());
            return;
        };
        if *prev == self.last && message.term == prev.term {
            out.put_u8(ENTRIES);
            out.put_u64(entries.len() as u64);
            for entry in entries {
                let proto = entry_to_proto(entry);
                put_sized(&proto, out);
            }
            out.put_u64(commit.0);
            self.last.index = prev.index.plus(entries.len());
        } else {
            out.put_u8(WHOLE_MESSAGE);
            encode_sized(message, out);
            self.last = end_of_append(message.term, *prev, entries);
        }
    }

    /// Appends a link heartbeat, which shows the reader that this member is alive.
    pub(crate) fn encode_link_heartbeat(&self, out: &mut BytesMut) {
        match self.kind {
            StreamKind::Append => out.put_u8(LINK_HEARTBEAT),
            StreamKind::Message => encode_sized(&link_heartbeat(), out),
        }
    }
}

/// Appends the message, with its length in eight bytes before it.
pub(crate) fn encode_sized(message: &Message, out: &mut BytesMut) {
    put_sized(&message_to_proto(message), out);
}

fn put_sized(proto: &impl prost::Message, out: &mut BytesMut) {
    let start = out.len();
    // The length is filled in afterwards: computing it first would take another pass over the message.
    out.put_u64(0);
    let encoded = proto.encode(out);
    debug_assert!(encoded.is_ok(), "a buffer that grows has room for everything");
    let length = (out.len() - start).saturating_sub(8) as u64;
    if let Some(place) = out.get_mut(start..start + 8) {
        place.copy_from_slice(&length.to_be_bytes());
    }
}

fn link_heartbeat() -> Message {
    let body = Body::Heartbeat {
        commit: LogIndex::ZERO,
        context: Bytes::new(),
        fences: false,
        leader_commit: LogIndex::ZERO,
    };
    Message { to: NodeId::NONE, from: NodeId::NONE, term: Term::ZERO, body }
}

fn is_link_heartbeat(message: &Message) -> bool {
    message.to == NodeId::NONE
        && message.from == NodeId::NONE
        && message.body.kind() == MessageKind::Heartbeat
}

fn end_of_append(term: Term, prev: EntryId, entries: &[Entry]) -> EntryId {
    EntryId { term, index: entries.last().map_or(prev.index, |entry| entry.index) }
}

/// Estimates the encoded size of a message without encoding it.
pub(crate) fn estimated_bytes(message: &Message) -> usize {
    /// An entry without its payload, including length fields.
    const ENTRY: usize = 32;
    /// A message without entries.
    const MESSAGE: usize = 96;
    let entries = match &message.body {
        Body::Append { entries, .. } | Body::Propose { entries } => entries.as_slice(),
        Body::Snapshot(snapshot) => return MESSAGE + snapshot.data.len(),
        Body::AppendResponse { .. }
        | Body::Vote(_)
        | Body::VoteResponse { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatResponse { .. }
        | Body::TransferLeader
        | Body::TimeoutNow
        | Body::ReadIndex { .. }
        | Body::ReadIndexResponse { .. }
        | Body::PreVote(_)
        | Body::PreVoteResponse { .. } => &[],
    };
    MESSAGE + entries.iter().map(|entry| ENTRY + entry.data.len()).sum::<usize>()
}

/// Decodes the messages of a single connection.
#[derive(Debug)]
pub(crate) struct Decoder {
    kind: StreamKind,
    /// Id of this member.
    local: NodeId,
    /// Id of the member that writes the stream.
    remote: NodeId,
    /// Id of the last entry received.
    last: EntryId,
    step: Step,
    /// Entries of an append that has not arrived completely, and their bytes.
    entries: Vec<Entry>,
    entries_bytes: u64,
    /// Largest accepted message.
    bytes_max: u64,
    input: Input,
}

/// The part of the stream that the decoder reads next.
#[derive(Debug, Clone, Copy)]
enum Step {
    Type,
    MessageLength,
    Message { length: usize },
    EntryCount,
    EntryLength { left: u64 },
    Entry { left: u64, length: usize },
    Commit,
}

impl Decoder {
    /// Creates a decoder for a new connection.
    pub(crate) fn new(kind: StreamKind, local: NodeId, remote: NodeId, bytes_max: u64) -> Self {
        Self {
            kind,
            local,
            remote,
            last: EntryId::ZERO,
            step: first_step(kind),
            entries: Vec::new(),
            entries_bytes: 0,
            bytes_max,
            input: Input::default(),
        }
    }

    /// Decodes all of `arrived` and appends the messages that are complete. Payloads share its memory if they lie in it
    /// completely.
    ///
    /// # Errors
    /// The stream is invalid. Messages appended before the error are valid; the decoder must not be used again.
    pub(crate) fn decode(
        &mut self,
        arrived: Bytes,
        messages: &mut Vec<Message>,
    ) -> Result<(), StreamError> {
        self.input.arrive(arrived);
        while let Some(message) = self.next_message()? {
            if !is_link_heartbeat(&message) {
                messages.push(message);
            }
        }
        Ok(())
    }

    /// Returns the memory used by a message that has not arrived completely.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn gathered_bytes(&self) -> usize {
        self.input.gathered.capacity()
    }

    /// Returns `None` when all input is used up.
    fn next_message(&mut self) -> Result<Option<Message>, StreamError> {
        loop {
            match self.step {
                Step::Type => {
                    let Some(byte) = self.input.latest.try_get_u8().ok() else { return Ok(None) };
                    self.step = match byte {
                        LINK_HEARTBEAT => Step::Type,
                        ENTRIES => Step::EntryCount,
                        WHOLE_MESSAGE => Step::MessageLength,
                        kind => return Err(StreamError::UnknownType { kind }),
                    };
                }
                Step::MessageLength => {
                    let Some(length) = self.input.take_u64() else { return Ok(None) };
                    self.step = Step::Message { length: self.checked(length)? };
                }
                Step::Message { length } => {
                    let Some(bytes) = self.input.take(length) else { return Ok(None) };
                    self.step = first_step(self.kind);
                    return self.whole_message(bytes).map(Some);
                }
                Step::EntryCount => {
                    let Some(left) = self.input.take_u64() else { return Ok(None) };
                    self.step = if left == 0 { Step::Commit } else { Step::EntryLength { left } };
                }
                Step::EntryLength { left } => {
                    let Some(length) = self.input.take_u64() else { return Ok(None) };
                    // The length field itself counts too, otherwise a peer could send empty entries forever.
                    let so_far = self.entries_bytes.saturating_add(length).saturating_add(8);
                    self.checked(so_far)?;
                    self.entries_bytes = so_far;
                    self.step = Step::Entry { left, length: self.checked(length)? };
                }
                Step::Entry { left, length } => {
                    let Some(bytes) = self.input.take(length) else { return Ok(None) };
                    if self.entries.len() >= ENTRIES_MAX {
                        return Err(too_many().into());
                    }
                    self.entries.push(decode_entry(bytes)?);
                    self.step = match left - 1 {
                        0 => Step::Commit,
                        left => Step::EntryLength { left },
                    };
                }
                Step::Commit => {
                    let Some(commit) = self.input.take_u64() else { return Ok(None) };
                    self.step = Step::Type;
                    return Ok(Some(self.continued_append(LogIndex(commit))));
                }
            }
        }
    }

    fn checked(&self, length: u64) -> Result<usize, StreamError> {
        match usize::try_from(length) {
            Ok(count) if length <= self.bytes_max => Ok(count),
            Ok(_) | Err(_) => Err(StreamError::TooLarge { length, limit: self.bytes_max }),
        }
    }

    fn whole_message(&mut self, bytes: Bytes) -> Result<Message, StreamError> {
        let message = decode_posted(bytes)?;
        if self.kind == StreamKind::Append {
            if let Body::Append { prev, entries, .. } = &message.body {
                self.last = end_of_append(message.term, *prev, entries);
            } else if !is_link_heartbeat(&message) {
                return Err(StreamError::NotAnAppend { kind: message.body.kind() });
            }
        }
        Ok(message)
    }

    fn continued_append(&mut self, commit: LogIndex) -> Message {
        let entries = std::mem::take(&mut self.entries);
        self.entries_bytes = 0;
        let prev = self.last;
        self.last.index = prev.index.plus(entries.len());
        let body = Body::Append { prev, entries, commit };
        Message { to: self.local, from: self.remote, term: prev.term, body }
    }
}

fn first_step(kind: StreamKind) -> Step {
    match kind {
        StreamKind::Append => Step::Type,
        StreamKind::Message => Step::MessageLength,
    }
}

/// Takes the content of a connection's buffer. The buffer keeps its memory for the next message, unless this one was large.
fn take_filled(buffer: &mut BytesMut) -> Bytes {
    if buffer.len() > KEPT_BYTES_MAX { std::mem::take(buffer) } else { buffer.split() }.freeze()
}

fn decode_entry(bytes: Bytes) -> Result<Entry, CodecError> {
    let proto = proto::raftpb::Entry::decode(bytes)
        .map_err(|error| CodecError::Protobuf(error.to_string()))?;
    entry_from_proto(proto)
}

/// Received bytes that are not decoded yet: the latest piece, preceded by an incomplete part from earlier pieces.
#[derive(Debug, Default)]
struct Input {
    /// First bytes of the part that is being read; empty unless some of it arrived before `latest`.
    gathered: BytesMut,
    latest: Bytes,
}

impl Input {
    fn arrive(&mut self, bytes: Bytes) {
        debug_assert!(self.latest.is_empty(), "the caller takes until there is nothing");
        self.latest = bytes;
    }

    /// Returns the next `count` bytes. If fewer have arrived, keeps them and returns `None`; the caller must then ask for the
    /// same count again.
    fn take(&mut self, count: usize) -> Option<Bytes> {
        if self.gathered.is_empty() && self.latest.len() >= count {
            return Some(self.latest.split_to(count));
        }
        if self.gathered.is_empty() {
            self.gathered.reserve(count.min(GATHER_BYTES));
        }
        let missing = count.saturating_sub(self.gathered.len());
        let next = self.latest.split_to(missing.min(self.latest.len()));
        self.gathered.extend_from_slice(&next);
        (self.gathered.len() >= count).then(|| take_filled(&mut self.gathered))
    }

    fn take_u64(&mut self) -> Option<u64> {
        if self.gathered.is_empty() && !(1..8).contains(&self.latest.len()) {
            // Without `take`, which would change the reference count of the piece.
            return self.latest.try_get_u64().ok();
        }
        let bytes = self.take(8)?;
        Some(u64::from_be_bytes(bytes.as_ref().try_into().ok()?))
    }
}

/// Decodes the body of `POST /raft`: a message without a length before it.
pub(crate) fn decode_posted(body: Bytes) -> Result<Message, CodecError> {
    check_count(&body)?;
    decode_message(body)
}

/// Rejects a message that would take far more memory decoded than encoded.
fn check_count(bytes: &[u8]) -> Result<(), CodecError> {
    let not_protobuf = |error: prost::DecodeError| CodecError::Protobuf(error.to_string());
    let mut rest = bytes;
    let mut count = 0;
    while bytes.len() >= COUNTED_FROM_BYTES && !rest.is_empty() {
        let (tag, wire_type) = decode_key(&mut rest).map_err(not_protobuf)?;
        skip_field(wire_type, tag, &mut rest, DecodeContext::default()).map_err(not_protobuf)?;
        count += 1;
        if tag == RESPONSES_TAG || count > ENTRIES_MAX {
            return Err(too_many());
        }
    }
    Ok(())
}

fn too_many() -> CodecError {
    CodecError::Malformed { what: "message with more entries than a member sends" }
}

/// Message at the start of a posted snapshot.
#[derive(Debug)]
pub(crate) enum SnapshotHead {
    /// A snapshot message, as expected.
    Snapshot(Message),
    /// A valid message of another kind.
    OtherKind,
}

/// Decodes the message that precedes a posted database.
pub(crate) fn decode_snapshot_head(bytes: Bytes) -> Result<SnapshotHead, CodecError> {
    check_count(&bytes)?;
    let proto = proto::raftpb::Message::decode(bytes)
        .map_err(|error| CodecError::Protobuf(error.to_string()))?;
    if proto.r#type != i32::from(proto::raftpb::MessageType::MsgSnap) {
        return Ok(SnapshotHead::OtherKind);
    }
    message_from_proto(proto).map(SnapshotHead::Snapshot)
}

#[cfg(test)]
mod tests;
