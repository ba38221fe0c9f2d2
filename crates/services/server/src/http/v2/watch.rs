//! Long polls and streams of events.
//!
//! The headers are sent at once. Then the response's body waits for the watcher's events and takes them. When the client
//! leaves, the body is dropped, and the watcher with it.
//!
//! The client's permission is checked again before each event. If that fails, the body ends, and the client's next request is refused.

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use backend::schema::to_go_json;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use tokio::sync::Notify;
use v2store::{Event, KEYS, WatchId, WatchRange};

use super::auth::Watcher;
use super::{Api, Failure, V2Request};
use crate::state::v2::V2State;

/// A client that waits for events.
#[derive(Debug)]
struct Watching {
    v2: Arc<V2State>,
    id: WatchId,
    has_events: Arc<Notify>,
    events: VecDeque<Arc<Event>>,
    /// Whether the response ends after the first event.
    is_single: bool,
    is_over: bool,
}

/// Begins to watch. Fails if the history no longer has the first event.
pub(super) fn begin(
    api: Api<'_>,
    request: &V2Request,
    watcher: Watcher,
) -> Result<Response, Failure> {
    let range = WatchRange {
        is_recursive: request.recursive,
        is_stream: request.stream,
        since: request.since,
    };
    let (id, index) = api.v2.lock().store.watch(&request.path, range)?;
    let watching = Watching {
        v2: Arc::clone(api.v2),
        id,
        has_events: api.v2.subscribe(id),
        events: VecDeque::new(),
        is_single: !request.stream,
        is_over: false,
    };
    let events = stream::unfold(watching, async |mut watching| {
        let event = watching.next().await?;
        Some((event, watching))
    });
    Ok(respond(api, index, events, watcher))
}

/// Creates the response of a watch: a line of JSON for each event. `index` is that of the store at its begin.
pub(super) fn respond<E: Borrow<Event> + Send + 'static>(
    api: Api<'_>,
    index: u64,
    events: impl Stream<Item = E> + Send + 'static,
    watcher: Watcher,
) -> Response {
    let watcher = Arc::new(watcher);
    let events = events.take_while(move |_| {
        let watcher = Arc::clone(&watcher);
        async move { watcher.is_allowed().await }
    });
    let lines = events.take_until(api.server.health.quarantined.wait_for(true)).map(|event| {
        let line = to_go_json(&Event::clone(event.borrow()).below(KEYS)) + "\n";
        Ok::<_, Infallible>(Bytes::from(line))
    });
    let mut response = Response::new(Body::from_stream(lines));
    let kind = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    api.with_indexes(response, index)
}

impl Watching {
    /// Waits for the next event; `None` after the last one.
    async fn next(&mut self) -> Option<Arc<Event>> {
        loop {
            if let Some(event) = self.events.pop_front() {
                self.is_over |= self.is_single;
                return Some(event);
            }
            if self.is_over {
                return None;
            }
            let taken = self.v2.lock().store.take_events(self.id);
            self.events.extend(taken.events);
            self.is_over = taken.is_over;
            if self.events.is_empty() && !self.is_over {
                self.has_events.notified().await;
            }
        }
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.v2.end_watch(self.id);
    }
}
