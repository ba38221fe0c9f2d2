//! A watcher of a client: its options, the next revision that it has to see, and the queue to the client.

use std::sync::Arc;

use prost::Message as _;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use proto::mvccpb::{Event, event::EventType};
use tokio::sync::{SetOnce, mpsc, oneshot};
use tokio::time::timeout;
use tonic::Status;
use tonic::metadata::{Ascii, MetadataValue};

use super::SLOW_LIMIT;

/// Larger responses are split if the client set `fragment`. 2 MiB: a member's default `--max-request-bytes` of 1.5
/// MiB, plus 512 KiB of overhead.
const FRAGMENT_BYTES: usize = 2 << 20;

/// Largest events of a response with several revisions: gRPC's default limit of 4 MiB, less room for the other fields.
const EVENTS_BYTES_MAX: usize = (4 << 20) - 128;

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |pair| pair.mod_revision)
}

/// Splits events between revisions, into at least one part. etcd sends up to 1000 revisions in a response, whatever their size.
pub(super) fn split(mut events: Vec<Event>) -> Vec<Vec<Event>> {
    let (mut starts, mut start, mut size_bytes) = (Vec::new(), 0, 0);
    if events.first().map(revision) != events.last().map(revision) {
        for same in events.chunk_by(|a, b| revision(a) == revision(b)) {
            // Each event has a tag and a length.
            let bytes: usize = same.iter().map(|event| event.encoded_len() + 6).sum();
            if size_bytes > 0 && size_bytes + bytes > EVENTS_BYTES_MAX {
                starts.push(start);
                size_bytes = 0;
            }
            size_bytes += bytes;
            start += same.len();
        }
    }
    let mut parts: Vec<_> = starts.into_iter().rev().map(|start| events.split_off(start)).collect();
    parts.push(events);
    parts.reverse();
    parts
}

/// Set when the proxy cannot resume a watch of a client's stream, because the token has expired. The session then ends that stream.
pub(super) type NeedsToken = Arc<SetOnce<()>>;

/// See the module.
#[derive(Debug)]
pub(super) struct Watcher {
    /// Unique among all watchers of the proxy.
    pub(super) number: u64,
    /// `watch_id` on the client's stream.
    pub(super) watch_id: i64,
    /// Start revision of the create request; 0 for the current revision.
    pub(super) start_revision: i64,
    /// Next revision that the client has to see.
    pub(super) next_revision: i64,
    /// Where the client would resume: `next_revision` at the last response.
    told_revision: i64,
    /// Revision of the cluster when the session checked the permission.
    pub(super) known_revision: i64,
    wants_puts: bool,
    wants_deletes: bool,
    wants_previous: bool,
    wants_progress: bool,
    wants_fragments: bool,
    /// Header of the last response.
    pub(super) header: ResponseHeader,
    /// Token of the user.
    pub(super) token: Option<MetadataValue<Ascii>>,
    queue: mpsc::Sender<WatchResponse>,
    /// Ends the client's stream.
    end: mpsc::Sender<Status>,
    needs_token: NeedsToken,
    /// Notified when the response to the create request is in the client's queue.
    created: Option<oneshot::Sender<()>>,
    /// Present while the session waits for the watcher's current position, to end the client's stream.
    pub(super) resuming: Option<oneshot::Sender<()>>,
}

impl Watcher {
    pub(super) fn new(
        (number, watch_id): (u64, i64),
        request: &WatchCreateRequest,
        header: ResponseHeader,
        token: Option<MetadataValue<Ascii>>,
        (queue, end, needs_token): (mpsc::Sender<WatchResponse>, mpsc::Sender<Status>, NeedsToken),
        created: oneshot::Sender<()>,
    ) -> Self {
        let filters = |filter: FilterType| request.filters.contains(&filter.into());
        // Without a start revision, start after the revision that the client may already have seen.
        let next_revision = match request.start_revision {
            0 => header.revision.saturating_add(1),
            revision => revision,
        };
        Self {
            number,
            watch_id,
            start_revision: request.start_revision,
            next_revision,
            told_revision: next_revision,
            known_revision: header.revision,
            wants_puts: !filters(FilterType::Noput),
            wants_deletes: !filters(FilterType::Nodelete),
            wants_previous: request.prev_kv,
            wants_progress: request.progress_notify,
            wants_fragments: request.fragment,
            header,
            token,
            queue,
            end,
            needs_token,
            created: Some(created),
            resuming: None,
        }
    }

    /// Sends the response to the create request. `position` is the last revision that the watch has delivered.
    /// Returns false if the client's stream has ended.
    pub(super) async fn confirm(&mut self, header: &ResponseHeader, position: i64) -> bool {
        if self.start_revision == 0 {
            self.next_revision = self.next_revision.max(position.saturating_add(1));
        }
        // Without a start revision, clients resume a watch after the revision in this header, so it is the one
        // before `next_revision`.
        let revision = match self.start_revision {
            0 => self.next_revision - 1,
            _ => position.max(self.known_revision),
        };
        self.header = ResponseHeader { revision, ..*header };
        let response = WatchResponse { created: true, ..self.empty() };
        let created = self.created.take();
        let is_connected = self.post(response).await;
        if let Some(created) = created.filter(|_| is_connected) {
            // Fails if the session is ending.
            let _ = created.send(());
        }
        is_connected
    }

    /// Tells the client that its watcher is canceled or was never created.
    pub(super) async fn cancel(&mut self, reason: &str, compact_revision: i64) {
        // If the watcher is not confirmed yet, this is also the response to the create request, which then has no watch id.
        let created = self.created.take();
        let watch_id = if created.is_some() { -1 } else { self.watch_id };
        let response = WatchResponse {
            watch_id,
            created: created.is_some(),
            canceled: true,
            cancel_reason: reason.to_owned(),
            compact_revision,
            ..self.empty()
        };
        if self.post(response).await
            && let Some(created) = created
        {
            let _ = created.send(());
        }
    }

    /// Ends the client's stream, so that it resumes its watches with a new token.
    pub(super) async fn ask_to_resume(&mut self) {
        self.send_resume_point().await;
        // Fails if another watcher has asked already.
        let _ = self.needs_token.set(());
    }

    /// Tells the client how far it has seen all events. Otherwise the client would resume a quiet watch at a revision that may be compacted.
    /// A client that knows this already gets no message, because it has not asked for one.
    pub(super) async fn send_resume_point(&mut self) {
        if self.told_revision < self.next_revision {
            self.header.revision = self.next_revision - 1;
            self.post(self.empty()).await;
        }
    }

    /// Handles a progress notification: all events up to the revision in the header have been delivered. Returns
    /// false if the client's stream has ended.
    pub(super) async fn progress(&mut self, header: &ResponseHeader) -> bool {
        // The watcher may have moved to a broadcast that is behind the earlier one.
        if header.revision < self.next_revision - 1 {
            return !self.queue.is_closed();
        }
        self.next_revision = header.revision.saturating_add(1);
        self.header = *header;
        if let Some(_done) = self.resuming.take() {
            self.send_resume_point().await;
            return false;
        }
        if !self.wants_progress {
            return !self.queue.is_closed();
        }
        let response = self.empty();
        self.post(response).await
    }

    /// Sends those events that the client has not seen and that pass its filters. Returns false if the client's
    /// stream has ended.
    pub(super) async fn events(&mut self, header: &ResponseHeader, events: &[Event]) -> bool {
        let next_revision = self.next_revision;
        let wanted: Vec<Event> = events
            .iter()
            .filter(|event| revision(event) >= next_revision && self.wants(event))
            .map(|event| {
                let mut event = event.clone();
                if !self.wants_previous {
                    event.prev_kv = None;
                }
                event
            })
            .collect();
        if let Some(last) = events.last() {
            self.next_revision = next_revision.max(revision(last).saturating_add(1));
        }
        if wanted.is_empty() {
            return !self.queue.is_closed();
        }
        self.header = *header;
        let parts = split(wanted).into_iter().flat_map(|events| self.fragments(events));
        for (events, is_last) in parts.collect::<Vec<_>>() {
            let response = WatchResponse { events, fragment: !is_last, ..self.empty() };
            if !self.post(response).await {
                return false;
            }
        }
        true
    }

    fn wants(&self, event: &Event) -> bool {
        match event.r#type() {
            EventType::Put => self.wants_puts,
            EventType::Delete => self.wants_deletes,
        }
    }

    fn fragments(&self, events: Vec<Event>) -> Vec<(Vec<Event>, bool)> {
        let mut parts = vec![Vec::new()];
        let mut size_bytes = 0;
        for event in events {
            let event_bytes = event.encoded_len();
            if self.wants_fragments && size_bytes > 0 && size_bytes + event_bytes > FRAGMENT_BYTES {
                parts.push(Vec::new());
                size_bytes = 0;
            }
            size_bytes += event_bytes;
            if let Some(part) = parts.last_mut() {
                part.push(event);
            }
        }
        let count = parts.len();
        parts.into_iter().enumerate().map(|(at, part)| (part, at + 1 == count)).collect()
    }

    fn empty(&self) -> WatchResponse {
        WatchResponse {
            header: Some(self.header),
            watch_id: self.watch_id,
            ..WatchResponse::default()
        }
    }

    async fn post(&mut self, response: WatchResponse) -> bool {
        self.told_revision = self.next_revision;
        match timeout(SLOW_LIMIT, self.queue.send(response)).await {
            Ok(Ok(())) => true,
            Ok(Err(_)) => false,
            Err(_) => {
                tracing::error!(
                    watch_id = self.watch_id,
                    "ended a watch stream whose client reads too slowly"
                );
                // Fails if the stream is already ending for another reason.
                let _ = self.end.try_send(Status::cancelled("context canceled"));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    fn event(revision: i64, kind: EventType) -> Event {
        let pair = KeyValue { mod_revision: revision, ..KeyValue::default() };
        let previous = KeyValue { mod_revision: revision - 1, ..KeyValue::default() };
        Event { r#type: kind.into(), kv: Some(pair), prev_kv: Some(previous) }
    }

    fn header(revision: i64) -> ResponseHeader {
        ResponseHeader { revision, ..ResponseHeader::default() }
    }

    /// Returns a watcher created at revision 10, and the queue that its client reads.
    fn watcher(request: &WatchCreateRequest) -> (Watcher, mpsc::Receiver<WatchResponse>) {
        let (queue, responses) = mpsc::channel(8);
        let (end, _) = mpsc::channel(1);
        let (created, _) = oneshot::channel();
        (
            Watcher::new((1, 0), request, header(10), None, (queue, end, Arc::default()), created),
            responses,
        )
    }

    #[tokio::test]
    async fn watch_skips_events_that_were_seen_or_are_filtered() {
        let request = WatchCreateRequest {
            filters: vec![FilterType::Nodelete.into()],
            ..WatchCreateRequest::default()
        };
        let (mut watcher, mut responses) = watcher(&request);
        // The watch starts slightly later than the permission check.
        assert!(watcher.confirm(&header(12), 12).await);
        let created = responses.recv().await.unwrap();
        assert!(created.created && created.header == Some(header(12)));
        let events = [
            event(12, EventType::Put),
            event(13, EventType::Put),
            event(13, EventType::Put),
            event(14, EventType::Delete),
        ];
        assert!(watcher.events(&header(14), &events).await);
        let response = responses.recv().await.unwrap();
        let revisions: Vec<_> =
            response.events.iter().map(|e| e.kv.as_ref().unwrap().mod_revision).collect();
        assert_eq!(revisions, [13, 13]);
        assert!(response.events.iter().all(|event| event.prev_kv.is_none()));
        // The same events again, from another broadcast that is behind.
        assert!(watcher.events(&header(14), &events).await);
        assert!(responses.try_recv().is_err());
    }

    #[tokio::test]
    async fn watch_progress_never_goes_back() {
        let request = WatchCreateRequest { progress_notify: true, ..WatchCreateRequest::default() };
        let (mut watcher, mut responses) = watcher(&request);
        assert!(watcher.progress(&header(9)).await);
        assert!(responses.try_recv().is_err());
        assert!(watcher.progress(&header(11)).await);
        assert_eq!(responses.recv().await.unwrap().header, Some(header(11)));
        assert!(watcher.progress(&header(10)).await);
        assert!(responses.try_recv().is_err());
    }

    #[tokio::test]
    async fn watch_rejection_is_the_response_to_the_create_request() {
        let (mut refused, mut responses) = watcher(&WatchCreateRequest::default());
        refused.cancel("no", 7).await;
        let response = responses.recv().await.unwrap();
        assert!(response.created && response.canceled && response.watch_id == -1);
        assert_eq!((response.cancel_reason.as_str(), response.compact_revision), ("no", 7));
    }

    #[tokio::test(start_paused = true)]
    async fn watch_stream_ends_if_the_client_does_not_read() {
        let (queue, _responses) = mpsc::channel(1);
        let (end, mut ended) = mpsc::channel(1);
        let (created, _) = oneshot::channel();
        let request = WatchCreateRequest::default();
        let mut watcher =
            Watcher::new((1, 0), &request, header(10), None, (queue, end, Arc::default()), created);
        assert!(watcher.events(&header(11), &[event(11, EventType::Put)]).await);
        assert!(!watcher.events(&header(12), &[event(12, EventType::Put)]).await);
        assert!(ended.recv().await.is_some());
    }

    #[tokio::test]
    async fn watch_response_is_split_between_revisions_below_4_mib() {
        let (mut watcher, mut responses) = watcher(&WatchCreateRequest::default());
        let events = [11, 12, 12, 13, 13, 13, 13, 14, 15].map(|mod_revision| {
            let value = vec![0; 1 << 20].into();
            Event {
                kv: Some(KeyValue { mod_revision, value, ..KeyValue::default() }),
                ..Event::default()
            }
        });
        assert!(watcher.events(&header(15), &events).await);
        for expected in [&[11, 12, 12][..], &[13; 4], &[14, 15]] {
            let response = responses.try_recv().unwrap();
            assert_eq!(response.events.iter().map(revision).collect::<Vec<_>>(), expected);
            assert!(!response.fragment);
        }
    }

    #[tokio::test]
    async fn watch_response_is_fragmented_on_request() {
        for (fragment, expected) in [(false, 1), (true, 3)] {
            let request = WatchCreateRequest { fragment, ..WatchCreateRequest::default() };
            let (mut watcher, mut responses) = watcher(&request);
            let large = |revision| {
                let mut event = event(revision, EventType::Put);
                if let Some(pair) = &mut event.kv {
                    pair.value = vec![0; FRAGMENT_BYTES - 100].into();
                }
                event
            };
            assert!(watcher.events(&header(13), &[large(11), large(11), large(11)]).await);
            let mut flags = Vec::new();
            while let Ok(response) = responses.try_recv() {
                flags.push(response.fragment);
            }
            assert_eq!(flags.len(), expected);
            assert!(flags.iter().rev().skip(1).all(|more| *more) && flags.last() == Some(&false));
        }
    }
}
