//! Encodes events with their previous pairs, once for all watchers that want them.

use bytes::Bytes;

use super::{Event, History, hub::EventOptions};
use crate::StorageError;

/// The events of one revision or one window of history, encoded with their previous pairs. Each is encoded when it is first needed.
pub(super) struct PrevKvEvents {
    /// By the number of the event.
    encoded: Vec<Option<Bytes>>,
    /// Bytes that may still be kept. One small request can delete gigabytes of previous pairs.
    room_bytes: usize,
}

impl PrevKvEvents {
    pub(super) fn new(bytes_max: usize) -> Self {
        PrevKvEvents { encoded: Vec::new(), room_bytes: bytes_max }
    }

    /// Returns an event as watchers with these options get it.
    pub(super) fn encode(
        &mut self,
        number: u32,
        event: &Event,
        revision: i64,
        options: EventOptions,
        history: &dyn History,
    ) -> Result<Bytes, StorageError> {
        if !(options.wants_previous && event.kind.has_previous()) {
            return Ok(event.encoded().clone());
        }
        let place = number as usize;
        if let Some(Some(encoded)) = self.encoded.get(place) {
            return Ok(encoded.clone());
        }
        let mut encoded = event.encoded().clone();
        history.with_previous(&event.key, revision - 1, &mut |previous| {
            if let Some(previous) = previous {
                encoded = event.encode_with_previous(previous);
            }
        })?;
        if let Some(room_bytes) = self.room_bytes.checked_sub(encoded.len()) {
            self.room_bytes = room_bytes;
            if self.encoded.len() <= place {
                self.encoded.resize(place + 1, None);
            }
            self.encoded[place] = Some(encoded.clone());
        }
        Ok(encoded)
    }
}
