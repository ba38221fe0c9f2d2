//! Messages of a stream: watch responses, whose events are shared and already encoded.

use std::{borrow::Cow, ops::Range, sync::Arc};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use proto::etcdserverpb::ResponseHeader;

use super::{Events, History, RereadError, event_list::write_overlap};
use crate::row::{int_field_len, nested_len, put_int_field, put_length};

/// Tag bytes of `WatchResponse`.
const HEADER: u8 = 0x0a;
const WATCH_ID: u8 = 0x10;
const CREATED: u8 = 0x18;
const CANCELED: u8 = 0x20;
const COMPACT_REVISION: u8 = 0x28;
const CANCEL_REASON: u8 = 0x32;
const FRAGMENT: u8 = 0x38;

/// Watch id of responses that concern no single watcher: refusals, and progress of the whole stream.
pub const NO_WATCH_ID: i64 = -1;

/// Content of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The watcher was created.
    Created,
    /// The watcher was refused.
    Refused {
        /// The reason, in etcd's words.
        reason: Cow<'static, str>,
    },
    /// The client canceled the watcher.
    Canceled,
    /// The watcher ended, because the next revision that it needs is compacted.
    Compacted {
        /// The compact revision.
        compact_revision: i64,
    },
    /// All events up to the revision in the header have been sent.
    Progress,
    /// Events.
    Events(Arc<Events>),
}

/// A response, which may be split into several when it is encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The watcher, or [`NO_WATCH_ID`].
    pub watch_id: i64,
    /// Revision in the header; 0 in [`Body::Compacted`].
    pub revision: i64,
    /// Whether the client wants large responses split.
    pub may_fragment: bool,
    /// The content.
    pub body: Body,
    /// For events: the revision at which the client would resume the watcher without this message.
    pub(super) resumed_at: i64,
}

impl Message {
    /// Creates a message without events.
    pub(super) fn new(watch_id: i64, revision: i64, body: Body) -> Self {
        Self { watch_id, revision, may_fragment: false, body, resumed_at: 0 }
    }

    /// Whether both messages share the same events in memory.
    pub(super) fn shares_events_with(&self, other: &Message) -> bool {
        match (&self.body, &other.body) {
            (Body::Events(mine), Body::Events(other)) => Arc::ptr_eq(mine, other),
            _ => false,
        }
    }

    /// Memory that the queue counts for the message.
    pub(super) fn cost_bytes(&self, is_shared: bool) -> usize {
        /// Memory of a queued message without events.
        const OVERHEAD_BYTES: usize = 64;
        match &self.body {
            Body::Events(_) if is_shared => OVERHEAD_BYTES,
            Body::Events(events) => OVERHEAD_BYTES + events.len_bytes(),
            Body::Refused { reason } => OVERHEAD_BYTES + reason.len(),
            Body::Created | Body::Canceled | Body::Compacted { .. } | Body::Progress => {
                OVERHEAD_BYTES
            }
        }
    }

    /// Encodes the message as one or more `WatchResponse`s.
    ///
    /// `header` gives cluster, member and term. If the watcher allows it, a response with at least `fragment_bytes` and
    /// two events is split. Each part is then below that size or has a single event (or a few small evicted ones).
    #[must_use]
    pub fn encode(&self, header: &ResponseHeader, fragment_bytes: usize) -> Vec<Response> {
        let header = ResponseHeader { revision: self.revision, ..*header };
        let head = self.head(&header, false);
        let Body::Events(events) = &self.body else {
            return vec![Response { head, events: None }];
        };
        let len = events.len_bytes();
        let part = |head, range| Response { head, events: Some((Arc::clone(events), range)) };
        if !self.may_fragment || events.len() < 2 || head.len() + len < fragment_bytes {
            return vec![part(head, 0..len)];
        }
        // All fragments but the last contain a flag, which counts towards their size.
        let fragment_head = self.head(&header, true);
        let mut responses = Vec::new();
        let mut start = 0;
        loop {
            let end =
                events.fragment_end(start, fragment_bytes.saturating_sub(fragment_head.len()));
            if end == len {
                responses.push(part(head, start..end));
                return responses;
            }
            responses.push(part(fragment_head.clone(), start..end));
            start = end;
        }
    }

    /// Encodes everything before the events.
    fn head(&self, header: &ResponseHeader, is_fragment: bool) -> Bytes {
        let (mut is_created, mut is_canceled, mut compact_revision, mut reason) =
            (false, false, 0, "");
        match &self.body {
            Body::Created => is_created = true,
            Body::Refused { reason: why } => {
                (is_created, is_canceled) = (true, true);
                reason = why;
            }
            Body::Canceled => is_canceled = true,
            Body::Compacted { compact_revision: revision } => {
                is_canceled = true;
                compact_revision = *revision;
            }
            Body::Progress | Body::Events(_) => {}
        }
        let header_len = header.encoded_len();
        let flags_len =
            2 * (usize::from(is_created) + usize::from(is_canceled) + usize::from(is_fragment));
        let numbers_len = int_field_len(self.watch_id) + int_field_len(compact_revision);
        let mut buf = BytesMut::with_capacity(
            nested_len(header_len) + flags_len + numbers_len + nested_len(reason.len()),
        );
        put_length(&mut buf, HEADER, header_len);
        header.encode(&mut buf).expect("a buffer grows");
        put_int_field(&mut buf, WATCH_ID, self.watch_id);
        put_int_field(&mut buf, CREATED, i64::from(is_created));
        put_int_field(&mut buf, CANCELED, i64::from(is_canceled));
        put_int_field(&mut buf, COMPACT_REVISION, compact_revision);
        if !reason.is_empty() {
            put_length(&mut buf, CANCEL_REASON, reason.len());
            buf.put_slice(reason.as_bytes());
        }
        put_int_field(&mut buf, FRAGMENT, i64::from(is_fragment));
        buf.freeze()
    }
}

/// An encoded `WatchResponse`: a few bytes of its own, followed by events that may be shared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// Everything before the events.
    head: Bytes,
    /// The events, and the range of their bytes that belongs to this response.
    events: Option<(Arc<Events>, Range<usize>)>,
}

impl Response {
    /// Encoded size.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.head.len() + self.events.as_ref().map_or(0, |(_, range)| range.len())
    }

    /// Writes the whole response to a buffer.
    ///
    /// # Panics
    /// If the events are evicted, which only happens in a hub with a memory limit.
    pub fn write_to(&self, buf: &mut impl BufMut) {
        buf.put_slice(&self.head);
        if let Some((events, range)) = &self.events {
            assert!(events.write_resident(range.clone(), buf), "the events are evicted");
        }
    }

    /// Writes a range of the response's bytes to a buffer. Evicted events are read from `history`.
    ///
    /// # Errors
    /// If evicted events cannot be read. The bytes that this call has written are then not valid.
    pub fn write_range(
        &self,
        range: Range<usize>,
        buf: &mut impl BufMut,
        history: &dyn History,
    ) -> Result<(), RereadError> {
        write_overlap(&self.head, 0, &range, buf);
        let Some((events, own)) = &self.events else { return Ok(()) };
        let in_events = |at: usize| own.start + at.saturating_sub(self.head.len()).min(own.len());
        let range = in_events(range.start)..in_events(range.end);
        if range.is_empty() { Ok(()) } else { events.write(range, buf, history) }
    }
}

#[cfg(test)]
mod tests {
    use backend::schema::Revision;
    use proto::{etcdserverpb::WatchResponse, mvccpb};

    use super::*;
    use crate::row::{NewRow, encode_put};
    use crate::watch::{groups::Watched, hub::EventOptions};

    const HEAD: ResponseHeader =
        ResponseHeader { cluster_id: 9, member_id: 8, revision: 0, raft_term: 7 };

    fn decode(response: &Response) -> WatchResponse {
        let mut buf = Vec::new();
        response.write_to(&mut buf);
        assert_eq!(buf.len(), response.len_bytes());
        let decoded = WatchResponse::decode(&*buf).unwrap();
        assert_eq!(decoded.encode_to_vec(), buf, "fields stand in order, zeros are left out");
        decoded
    }

    fn event(value_len: usize) -> Bytes {
        let value = vec![b'v'; value_len];
        let row = NewRow {
            key: b"k",
            value: &value,
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: 0,
        };
        encode_put(&row).event
    }

    fn events(value_lens: &[usize]) -> Body {
        let mut events = Events::new(Arc::new(Watched::Key("k".into())), EventOptions::default());
        for (sub, len) in (0..).zip(value_lens) {
            events.push(Revision::new(3, sub), event(*len), usize::MAX);
        }
        Body::Events(Arc::new(events))
    }

    fn message(body: Body) -> Message {
        Message { watch_id: 5, revision: 6, may_fragment: true, body, resumed_at: 0 }
    }

    #[test]
    fn watch_control_responses_encode_as_in_etcd() {
        let header = Some(ResponseHeader { revision: 6, ..HEAD });
        let base = WatchResponse { header, watch_id: 5, ..Default::default() };
        let check = |body, expected| {
            let message = message(body);
            let responses = message.encode(&HEAD, 100);
            assert_eq!(responses.iter().map(decode).collect::<Vec<_>>(), [expected]);
        };
        check(Body::Created, WatchResponse { created: true, ..base.clone() });
        check(Body::Canceled, WatchResponse { canceled: true, ..base.clone() });
        check(Body::Progress, base.clone());
        check(
            Body::Compacted { compact_revision: 4 },
            WatchResponse { canceled: true, compact_revision: 4, ..base.clone() },
        );
        let reason = "mvcc: watcher range is empty";
        check(
            Body::Refused { reason: reason.into() },
            WatchResponse { created: true, canceled: true, cancel_reason: reason.into(), ..base },
        );
    }

    #[test]
    fn watch_events_encode_as_prost_does() {
        let message = message(events(&[3, 4]));
        let [response] = &message.encode(&HEAD, 10_000)[..] else { panic!("one response") };
        let decoded = decode(response);
        assert_eq!(decoded.events.len(), 2);
        let kv = mvccpb::KeyValue {
            key: "k".into(),
            value: "vvv".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: 0,
        };
        assert_eq!(decoded.events[0], mvccpb::Event { r#type: 0, kv: Some(kv), prev_kv: None });
    }

    #[test]
    fn watch_fragments_stay_below_the_limit_and_contain_all_events() {
        for sizes in
            [vec![400; 10], vec![5000, 10, 10, 5000, 5000], vec![10; 100], vec![2000, 2000]]
        {
            let message = message(events(&sizes));
            let limit = 1500;
            let responses = message.encode(&HEAD, limit);
            let events = responses.iter().flat_map(|response| decode(response).events);
            assert_eq!(
                events.map(|event| event.kv.unwrap().value.len()).collect::<Vec<_>>(),
                sizes
            );
            for (place, response) in responses.iter().enumerate() {
                let decoded = decode(response);
                assert_eq!(decoded.fragment, place + 1 < responses.len());
                assert_eq!((decoded.watch_id, decoded.header.unwrap().revision), (5, 6));
                assert!(decoded.events.len() == 1 || response.len_bytes() < limit);
            }
            let whole = Message { may_fragment: false, ..message.clone() };
            assert_eq!(whole.encode(&HEAD, limit).len(), 1);
        }
    }
}
