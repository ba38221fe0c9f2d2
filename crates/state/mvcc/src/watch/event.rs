//! Events of the store: one batch for each revision, encoded once.

use bytes::Bytes;

use crate::row::{self, EncodedChange, NewRow};

/// Kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The key was written.
    Put {
        /// Whether this created the key.
        is_create: bool,
    },
    /// The key was deleted, by a request or because its lease ended.
    Delete,
}

impl EventKind {
    /// Whether the key existed before.
    #[must_use]
    pub fn has_previous(self) -> bool {
        match self {
            EventKind::Put { is_create } => !is_create,
            EventKind::Delete => true,
        }
    }
}

/// A change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Kind of the change.
    pub kind: EventKind,
    /// The key.
    pub key: Bytes,
    /// The new lease of the key; 0 for none. Always 0 for a deletion.
    pub lease: i64,
    /// The event as a field `events` of a `WatchResponse`, including tag and length, without the previous pair.
    encoded: Bytes,
    /// The `kv` of the event.
    kv: Bytes,
}

impl Event {
    /// Creates the event of a put, and its row.
    pub(crate) fn put(row: &NewRow<'_>) -> (Self, Bytes) {
        let EncodedChange { event, row: encoded_row, key } = row::encode_put(row);
        let kind = EventKind::Put { is_create: row.create_revision == row.mod_revision };
        (
            Event { kind, key, lease: row.lease, encoded: event, kv: encoded_row.clone() },
            encoded_row,
        )
    }

    /// Creates the event of a deletion, and its row.
    pub(crate) fn delete(key: &[u8], revision: i64) -> (Self, Bytes) {
        let EncodedChange { event, row, key } = row::encode_delete(key, revision);
        // The event ends with its kv, which consists of the row and the revision.
        let kv_start = event.len() - row.len() - row::int_field_len(revision);
        let kv = event.slice(kv_start..);
        (Event { kind: EventKind::Delete, key, lease: 0, encoded: event, kv }, row)
    }

    /// Returns the event as a field `events` of a `WatchResponse`, without the previous pair.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Returns the encoded `kv` of the event.
    pub(super) fn kv(&self) -> &[u8] {
        &self.kv
    }

    /// Encodes the same field with the previous pair; `previous` is an encoded `KeyValue`.
    #[must_use]
    pub fn encode_with_previous(&self, previous: &[u8]) -> Bytes {
        row::encode_event(self.kind == EventKind::Delete, &self.kv, Some(previous))
    }
}

/// All changes of one revision, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventBatch {
    /// The revision.
    pub revision: i64,
    /// The changes; never empty.
    pub events: Vec<Event>,
}

impl EventBatch {
    /// Returns the approximate memory of the batch.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let encoded: usize = self.events.iter().map(|event| event.encoded.len()).sum();
        size_of::<Self>() + self.events.capacity() * size_of::<Event>() + encoded
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::{etcdserverpb::WatchResponse, mvccpb};

    use super::*;

    #[test]
    fn delete_event_contains_only_key_and_revision() {
        let (event, row) = Event::delete(b"gone", 77);
        let kv = mvccpb::KeyValue { key: "gone".into(), mod_revision: 77, ..Default::default() };
        assert_eq!(event.kv, kv.encode_to_vec());
        assert_eq!(
            row,
            mvccpb::KeyValue { key: "gone".into(), ..Default::default() }.encode_to_vec()
        );
        let previous =
            mvccpb::KeyValue { key: "gone".into(), value: "v".into(), ..Default::default() };
        let expected = mvccpb::Event { r#type: 1, kv: Some(kv), prev_kv: Some(previous.clone()) };
        assert_eq!(
            event.encode_with_previous(&previous.encode_to_vec()),
            WatchResponse { events: vec![expected], ..Default::default() }.encode_to_vec()
        );
    }
}
