//! Watchers: delivers each event to its watchers, in order, without ever blocking the writer.
//!
//! ```text
//!   publish(batch) ──► groups by key, by interval ──► synced watchers ──► queue of the stream ──► take
//!                                                        │ full            │ room
//!                                                        ▼                 ▼
//!   catch_up ◄── history (key bucket) ◄── cursor: the next revision that the watcher needs
//! ```
//!
//! A [`Hub`] holds the watchers of many streams. It is a plain value, and the shell decides on which thread it lives.
//! The shell passes it every [`EventBatch`] in order, calls [`Hub::catch_up`] while watchers are lagging, and calls the
//! wakers of [`Hub::take_wakers`]. Each stream takes its messages from its own [`Queue`], on any thread.
//!
//! A watcher is *synced* if it has all events up to the hub's revision, and *lagging* otherwise. Only synced watchers get
//! events as they happen. If the queue of its stream is full, a watcher becomes lagging, and the hub only remembers the
//! next revision that it needs. Once the queue has room again, the missed events are read from history, in windows of
//! limited size, until the watcher is synced. So a slow client costs a number instead of memory, and does not delay others.
//!
//! All messages together have a memory limit ([`Hub::set_memory_limit`]). Above it, the oldest messages are *evicted*: they keep
//! their place in the queue, but their events are dropped, and read from history piece by piece when the client takes them
//! ([`Response::write_range`]). This also works for a message that is half sent, so a client that stops reading holds no
//! events, and a client that reads never waits for memory. Sending an evicted message fails if its rows have been compacted.
//! If even the evicted messages exceed the limit, queues get shorter and their watchers become lagging.
//!
//! Invariants
//! - a watcher gets each matching event once, in the order of revisions, and all events of a revision in one message;
//! - a progress message with revision r is queued after all events up to r;
//! - a progress request gets at most one answer for each watcher;
//! - answers to a client's requests (created, canceled) are queued even if the queue is full: see [`Queue::has_room`].
//!
//! Upstream: server/mvcc/watchable_store.go, watcher_group.go, server/etcdserver/api/v3rpc/watch.go (3.5.30). Differs:
//! - "victims" (etcd's watchers with a batch that did not fit) are ordinary lagging watchers;
//! - a response from history also ends after [`Limits::message_bytes`], not only after 1000 revisions;
//! - a watcher that was canceled by compaction does not delay the progress of its stream;
//! - a progress request waits until it can be answered. etcd drops it (its issue 17507).

mod catch_up;
mod event;
mod event_list;
mod event_memory;
mod groups;
mod hub;
mod intervals;
mod lagging;
mod message;
mod previous;
mod queue;
mod request;
mod resume;

pub use catch_up::{EachRow, History};
pub use event::{Event, EventBatch, EventKind};
pub use event_list::{Events, RereadError};
pub use hub::{Hub, Limits, Stats, StreamId};
pub use message::{Body, Message, NO_WATCH_ID, Response};
pub use queue::{Queue, Taken};
pub use request::{Refusal, WatchSpec};
pub use resume::{Client, ResumePoints};

#[cfg(test)]
mod tests;
