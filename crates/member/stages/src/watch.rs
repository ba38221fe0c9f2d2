//! The watch stage: when the hub gets events, and when watchers that lag behind are brought forward.
//!
//! The hub ([`mvcc::watch`]) keeps the watchers and their queues. This module decides what it is told and when. After each
//! [`turn`](WatchStage::turn) the caller wakes the streams of [`Hub::take_wakers`].

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use mvcc::watch::{Hub, Limits, Queue, StreamId};
use mvcc::{EventBatch, Reader, StorageError};

/// Work for the watch stage.
#[derive(Debug)]
pub enum Work {
    /// Events of one revision, whose rows are visible.
    Events(Arc<EventBatch>),
    /// The whole content of the store was replaced by that of this revision.
    Reloaded(i64),
    /// Events up to this revision were not passed on, because too many were waiting. Watchers read them from history.
    Skipped(i64),
    /// Users may have lost permissions. Each stream has to check its watchers.
    PermissionsChanged,
    /// There may be watchers that lag behind, or the next tick may be due earlier.
    Look,
    /// End.
    Stop,
}

/// Owns the hub. See the [module's documentation](self).
#[derive(Debug)]
pub struct WatchStage {
    /// The watchers.
    pub hub: Hub,
    streams: usize,
    /// Rows of history that are read before live events get their turn again.
    catch_up_rows: usize,
}

impl WatchStage {
    /// Makes the stage for a store at this revision.
    #[must_use]
    pub fn new(revision: i64, limits: Limits, catch_up_rows: usize) -> Self {
        Self { hub: Hub::new(revision, limits), streams: 0, catch_up_rows }
    }

    /// Hands over what gathered, and brings lagging watchers forward by one round. Breaks at [`Work::Stop`].
    ///
    /// # Errors
    /// History cannot be read, for another reason than a damaged page.
    pub fn turn(
        &mut self,
        gathered: impl IntoIterator<Item = Work>,
        store: &Reader,
        now: Duration,
    ) -> Result<ControlFlow<()>, StorageError> {
        for work in gathered {
            match work {
                Work::Events(events) => {
                    if let Err(error) = self.hub.publish(&events, store) {
                        self.close_after(error, false)?;
                        self.hub.resync(events.revision);
                    }
                }
                // A later `Skipped` may have overtaken this.
                Work::Reloaded(revision) => {
                    self.hub.resync(revision.max(self.hub.current_revision()));
                }
                Work::Skipped(revision) if revision > self.hub.current_revision() => {
                    self.hub.resync(revision);
                }
                Work::PermissionsChanged => self.hub.wake_streams(),
                Work::Skipped(_) | Work::Look => {}
                Work::Stop => return Ok(ControlFlow::Break(())),
            }
        }
        self.hub.tick(now);
        if self.hub.needs_catch_up()
            && let Err(error) = self.hub.catch_up(store, self.catch_up_rows)
        {
            self.close_after(error, true)?;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Closes the streams that may have missed events because of a damaged page. Their clients go on with another member.
    fn close_after(&mut self, error: StorageError, only_lagging: bool) -> Result<(), StorageError> {
        if !error.is_damage() {
            return Err(error);
        }
        self.hub.close_streams(only_lagging);
        Ok(())
    }

    /// Returns when the next turn is due, if no work comes before. `now` if watchers can be brought forward at once.
    #[must_use]
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        if self.hub.needs_catch_up() { Some(now) } else { self.hub.next_tick() }
    }

    /// Opens a stream that gets progress at this interval. The apply stage sends no events while there is no stream, so the
    /// caller must count this one before it asks the store for its revision.
    pub fn open_stream(
        &mut self,
        queue: Arc<Queue>,
        revision: i64,
        now: Duration,
        interval: Duration,
    ) -> StreamId {
        self.streams += 1;
        if self.streams == 1 {
            // Entries that were applied while there was no stream sent no events.
            self.hub.resync(revision);
        }
        self.hub.open_stream_with(queue, now, interval)
    }

    /// Returns how many streams are open.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.streams
    }

    /// Closes a stream.
    pub fn close_stream(&mut self, id: StreamId) {
        self.hub.close_stream(id);
        self.streams -= 1;
    }
}
