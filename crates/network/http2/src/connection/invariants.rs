//! The conditions that hold between any two calls, for the fuzz targets.

use std::collections::BTreeMap;

use super::{Connection, DEFAULT_WINDOW, RESET_STREAMS_MAX};

impl Connection {
    /// Panics if a condition is broken. `held` has the bytes of bodies that the caller has not released, by stream.
    pub(crate) fn check(&self, held: &BTreeMap<u32, u32>) {
        assert!(self.streams.len() <= self.settings.max_streams as usize);
        assert!(self.reset.len() <= RESET_STREAMS_MAX);
        assert!(self.unfinished.as_ref().is_none_or(|begun| begun.block.len() <= self.block_max()));
        self.decoder.check();

        assert!(self.sendable >= 0 && self.receivable >= 0);
        let all = held.values().map(|bytes| i64::from(*bytes)).sum::<i64>();
        let window = self.settings.connection_window.max(DEFAULT_WINDOW);
        assert_eq!(self.receivable + i64::from(self.released) + all, i64::from(window));
        for (stream, known) in self.streams.iter().filter(|(_, known)| !known.is_received) {
            let held = i64::from(held.get(stream).copied().unwrap_or(0));
            let window = self.settings.stream_window.max(DEFAULT_WINDOW);
            assert!(known.receivable >= 0);
            assert_eq!(known.receivable + i64::from(known.released) + held, i64::from(window));
        }

        let waiting = self.streams.iter().filter(|(_, known)| !known.queue.is_empty());
        for (stream, known) in waiting.clone() {
            assert!(known.queue.iter().all(|part| !part.is_empty()));
            assert_ne!(
                self.ready.contains(stream),
                self.blocked.contains(&(known.sendable, *stream))
            );
        }
        let unsent = waiting.clone().flat_map(|(_, known)| &known.queue).map(bytes::Bytes::len);
        assert_eq!(unsent.sum::<usize>(), self.unsent);
        assert_eq!(self.streams.values().map(|known| known.counted).sum::<usize>(), self.finished);
        assert_eq!(waiting.count(), self.ready.len() + self.blocked.len());
        assert!(self.writable.iter().all(|stream| self.streams.contains_key(stream)));
    }
}
