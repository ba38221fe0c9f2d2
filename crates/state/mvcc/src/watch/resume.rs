//! Where the client of a stream that ends would resume its watches, and whether its application would notice.
//!
//! A client resumes a watch after the last revision that it was told. For a quiet watch that may be long ago, and compacted by now, so the
//! resumed watch would be cancelled. A *resume point* prevents that: a progress message just before the end of the stream. But the application
//! gets that message as a response without events, and many applications take the first event of each response. So:
//!
//! | The watcher | Resume point | The application notices |
//! | --- | --- | --- |
//! | has asked for progress | yes | no |
//! | would resume at a compacted revision | if its client resumes | yes |
//! | any other | no | perhaps: the cluster may have compacted further than this member knows |
//!
//! For example, a watcher had its last event at revision 5, and the store is at revision 20. After a compaction at 6, it resumes at 6 without
//! help. After a compaction at 7, it needs a resume point, which names revision 20.
//!
//! Upstream: none.

use std::collections::BTreeMap;

use super::hub::Watcher;
use super::{Body, Hub, Message, StreamId};

/// The known properties of a stream's client.
#[derive(Debug, Clone, Copy, Default)]
pub struct Client {
    /// Its library opens a new stream by itself, and resumes the watches.
    pub resumes: bool,
    /// It has asked that the stream ends when the member has no leader.
    pub requires_leader: bool,
}

/// Result of [`Hub::resume_points`].
#[derive(Debug)]
pub struct ResumePoints {
    /// Progress messages. Send them before the stream's unsent messages, or instead of those.
    pub messages: Vec<Message>,
    /// Whether an application could notice that its client has resumed the watches.
    pub is_noticeable: bool,
}

/// A watcher as its client knows it.
#[derive(Debug)]
struct Position<'a> {
    watcher: &'a Watcher,
    /// The revision at which the client would resume.
    resumes_at: i64,
    /// The client has all events up to this revision.
    complete_until: i64,
}

impl Hub {
    /// Returns the resume points of a stream. Changes nothing, so the stream may also go on.
    ///
    /// The client has not got the messages in the stream's queue, nor the `taken` ones, which the stream has taken from the queue but not
    /// sent. No resume point skips their events. The stream must take no further message during this call.
    #[must_use]
    pub fn resume_points(
        &self,
        id: StreamId,
        taken: &[Message],
        client: Client,
        compact_revision: i64,
    ) -> ResumePoints {
        let mut points = ResumePoints { messages: Vec::new(), is_noticeable: false };
        let Some(stream) = self.stream(id) else { return points };
        let mut tracks_progress = false;
        for (watch_id, position) in self.positions(id, taken) {
            let Position { watcher, resumes_at, complete_until } = position;
            // The response to a progress request goes to all watchers of the stream.
            let has_asked = watcher.wants_progress || stream.has_requested_progress;
            let is_compacted = resumes_at < compact_revision;
            tracks_progress |= has_asked;
            points.is_noticeable |= !has_asked;

            // Old clients resume at the revision of a progress message, so that must not be the revision of their last event.
            let is_news = complete_until >= resumes_at;
            if is_news && (has_asked || (is_compacted && client.resumes)) {
                points.messages.push(Message::new(watch_id, complete_until, Body::Progress));
            }
        }
        // Such a client, as Kubernetes is, has asked both to leave a sick member and to be told its position. One watcher without progress
        // must not keep all the others at that member.
        if client.requires_leader && tracks_progress {
            points.is_noticeable = false;
        }
        points
    }

    /// Returns the watchers that the client knows, by id.
    fn positions(&self, id: StreamId, taken: &[Message]) -> BTreeMap<i64, Position<'_>> {
        let mut positions = BTreeMap::new();
        let Some(stream) = self.stream(id) else { return positions };
        for watcher in stream.watchers.values().flatten().filter_map(|slot| self.watcher(*slot)) {
            let complete_until = if watcher.is_synced { self.current } else { watcher.next - 1 };
            let position = Position { watcher, resumes_at: watcher.resumes_at, complete_until };
            positions.insert(watcher.id, position);
        }
        // Undo the unsent messages, newest first.
        let queued = stream.queue.peek();
        for message in taken.iter().chain(&queued).rev() {
            match &message.body {
                Body::Events(events) => {
                    if let Some(position) = positions.get_mut(&message.watch_id) {
                        position.resumes_at = message.resumed_at;
                        position.complete_until = events.first_revision() - 1;
                    }
                }
                Body::Created => _ = positions.remove(&message.watch_id),
                Body::Refused { .. } | Body::Canceled | Body::Compacted { .. } | Body::Progress => {
                }
            }
        }
        positions
    }
}
