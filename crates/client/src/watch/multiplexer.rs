//! The task behind a [`Watcher`](super::Watcher). It knows the next revision of each watch, and creates the watch from there whenever needed.
//!
//! ```text
//!  waiting ──► pending on a stream ──► active ──► paused, because its queue is full
//!     ▲───────────── the stream breaks ───┘          │
//!     └───────────── the consumer has caught up ─────┘
//! ```
//!
//! Usually there is one stream. etcd creates no more watches on a stream whose token has expired, so new watches then get a new one.
//! The others stay where they are: a quiet watch could not resume after a compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Context, Poll};
use std::time::Duration;

use prost::Message as _;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::queue::{Item, Queue, Usage};
use super::stream::WatchStream;
use super::{WatchId, cancellation, closed};
use crate::{Client, Code, Error, EtcdError, Result, Transport};

/// Most progress requests that wait for a stream.
const PROGRESS_REQUESTS_MAX: usize = 256;

/// Pause before a stream replaces another.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// A member that owes a confirmation, and sends nothing for this long, loses its pending watches to another endpoint.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Number of tokens in a row that the server may refuse before the waiting watches fail.
const REFUSED_TOKENS_MAX: usize = 5;

/// Watch id of a response that is meant for all watches of the stream.
const BROADCAST: i64 = -1;

type StreamId = u64;

#[derive(Debug)]
pub(super) enum Command {
    Create(WatchId, Box<(WatchCreateRequest, Queue)>),
    Resume(WatchId),
    Cancel(WatchId),
    Progress,
}

struct WatchState {
    /// `start_revision` is the next revision for the queue. It can be 0 until the first confirmation.
    request: WatchCreateRequest,
    queue: Queue,
    /// The highest revision in the headers of its responses.
    seen_revision: i64,
    /// The stream and the server's id, while the watch is active.
    place: Option<(StreamId, i64)>,
    /// Fragments of a response that is not complete yet.
    partial: Option<Box<WatchResponse>>,
    /// Whether progress was requested after its creation. The response to an earlier request says nothing about this watch.
    expects_progress: bool,
}

/// A proxy has a multiplexer for each watched range. Large values are boxed, because a map has room for 11 of them, and a channel for 32.
pub(super) struct Multiplexer {
    client: Client,
    /// Each new stream goes to the next member.
    transport: Transport,
    watches: BTreeMap<WatchId, Box<WatchState>>,
    waiting: BTreeSet<WatchId>,
    streams: BTreeMap<StreamId, Box<WatchStream>>,
    /// The stream for new watches. It is opened when one waits.
    current: StreamId,
    /// The stream of the last response. The others go first, so that none is starved.
    last_read: StreamId,
    /// The logins and pauses before the next stream. An error ends these watches.
    reopening: JoinSet<(Result<()>, Vec<WatchId>)>,
    /// At most one read, which returns the watches that are ahead of the cluster.
    revision_check: JoinSet<Vec<WatchId>>,
    /// The token generations that were refused since the last confirmation.
    refused_tokens: BTreeSet<u64>,
    progress_requests: usize,
    usage: Usage,
}

impl Multiplexer {
    pub(super) fn new(client: Client) -> Self {
        Self {
            transport: client.transport().with_own_rotation(),
            client,
            watches: BTreeMap::new(),
            waiting: BTreeSet::new(),
            streams: BTreeMap::new(),
            current: 0,
            last_read: 0,
            reopening: JoinSet::new(),
            revision_check: JoinSet::new(),
            refused_tokens: BTreeSet::new(),
            progress_requests: 0,
            usage: Usage::default(),
        }
    }

    pub(super) async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            self.send_requests();
            let owing = self.streams.iter().find(|(_, stream)| {
                stream.pending().next().is_some() && self.client.has_other_endpoints()
            });
            let silence =
                deadline(owing.map(|(id, stream)| (*id, stream.silent_since + SILENCE_MAX)));
            let response = std::future::poll_fn(|context| {
                poll_streams(&mut self.streams, &mut self.last_read, context)
            });
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.handle_command(command),
                    None => return,
                },
                (stream, response) = response => match response {
                    Ok(response) => self.handle_response(stream, response),
                    Err(error) => self.close_stream(stream, error),
                },
                stream = silence => self.move_pending(stream),
                Some(ahead) = self.revision_check.join_next() => {
                    let error = Error::rpc(Code::OutOfRange, EtcdError::FutureRev.message());
                    ahead.into_iter().flatten().for_each(|id| self.end(id, &error));
                }
                Some(prepared) = self.reopening.join_next() => match prepared {
                    Ok((Ok(()), _)) => {}
                    Ok((Err(error), ids)) => ids.into_iter().for_each(|id| self.end(id, &error)),
                    // The runtime shuts down.
                    Err(_) => return,
                },
            }
        }
    }

    fn send_requests(&mut self) {
        self.streams.retain(|_, stream| stream.watches().next().is_some());
        // A client has two multiplexers, and half of the connection's streams stay free for other calls.
        if self.streams.len() > 1
            && self.transport.streams_max().is_some_and(|max| self.streams.len() > max / 4)
            && let Some(&oldest) = self.streams.keys().next()
        {
            self.close_stream(oldest, closed());
        }
        if !self.waiting.is_empty() && self.reopening.is_empty() {
            let open = || Box::new(WatchStream::open(&self.client, self.transport.clone()));
            let stream = self.streams.entry(self.current).or_insert_with(open);
            while stream.has_room()
                && let Some(id) = self.waiting.pop_first()
            {
                let Some(watch) = self.watches.get_mut(&id) else { continue };
                (watch.partial, watch.expects_progress) = (None, false);
                stream.create(id, watch.request.clone());
            }
        }
        while self.waiting.is_empty() && self.progress_requests > 0 {
            self.progress_requests -= 1;
            self.watches.values_mut().for_each(|watch| watch.expects_progress = true);
            self.streams.values().for_each(|stream| {
                stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))
            });
        }
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Create(id, watch) => {
                let (request, queue) = *watch;
                // The server would end the whole stream.
                if let Err(error) = self.client.check_request_size(&request) {
                    return queue.send(Item::End(error.into()));
                }
                self.watches.insert(
                    id,
                    Box::new(WatchState {
                        request,
                        queue,
                        seen_revision: 0,
                        place: None,
                        partial: None,
                        expects_progress: false,
                    }),
                );
                self.waiting.insert(id);
            }
            Command::Resume(id) => self.wait_for_stream(id),
            Command::Cancel(id) => self.end(id, &closed()),
            Command::Progress => {
                self.progress_requests = PROGRESS_REQUESTS_MAX.min(self.progress_requests + 1)
            }
        }
    }

    fn handle_response(&mut self, stream_id: StreamId, response: WatchResponse) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        if response.created {
            self.handle_creation(stream_id, response);
        } else if response.watch_id == BROADCAST {
            for id in Vec::from_iter(stream.active.values().copied()) {
                if self.watches.get(&id).is_some_and(|watch| {
                    response.canceled || (watch.expects_progress && watch.partial.is_none())
                }) {
                    self.deliver(id, response.clone());
                }
            }
        } else if let Some(&id) = stream.active.get(&response.watch_id) {
            self.deliver(id, response);
        }
    }

    fn handle_creation(&mut self, stream_id: StreamId, response: WatchResponse) {
        let Some(stream) = self.streams.get_mut(&stream_id) else { return };
        let wanted =
            stream.confirm(response.watch_id).and_then(|id| Some((id, self.watches.get_mut(&id)?)));
        let Some((id, watch)) = wanted else {
            if !response.canceled {
                stream.cancel(response.watch_id);
            }
            return;
        };
        if !response.canceled {
            self.refused_tokens.clear();
            stream.active.insert(response.watch_id, id);
            watch.place = Some((stream_id, response.watch_id));
            if watch.request.start_revision == 0 {
                watch.request.start_revision = revision(&response).saturating_add(1);
            }
            if revision(&response) < watch.seen_revision && self.revision_check.is_empty() {
                let key = watch.request.key.clone();
                self.check_revision(key);
            }
        } else if self.client.token_is_refused(&cancellation(&response)) {
            self.current = self.current.max(stream_id + 1);
            let generation = stream.token_generation;
            return self.reopen(vec![id], cancellation(&response), generation);
        }
        self.deliver(id, response);
    }

    /// A member whose revision is behind that of a watch may only lag. If a linearizable read is behind too, the cluster was restored, and the
    /// watch would skip its next events.
    fn check_revision(&mut self, key: bytes::Bytes) {
        // A leasing proxy would serve a single key from its cache.
        let range_end = [&key[..], b"\0"].concat().into();
        let read = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let seen =
            Vec::from_iter(self.watches.iter().map(|(id, watch)| (*id, watch.seen_revision)));
        let client = self.client.unobserved();
        self.revision_check.spawn(async move {
            // A refusal proves nothing.
            let header = client.repeated_range(&read).await.ok().and_then(|found| found.header);
            let ahead = seen
                .into_iter()
                .filter(|(_, seen)| header.is_some_and(|header| header.revision < *seen));
            ahead.map(|(id, _)| id).collect()
        });
    }

    fn deliver(&mut self, id: WatchId, mut response: WatchResponse) {
        if let Err(error) = self.client.check_response_size(&response) {
            return self.end(id, &error);
        }
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if response.canceled {
            let error = cancellation(&response);
            watch.queue.push(response, &self.usage);
            return self.end(id, &error);
        }
        // etcd's proxy confirms a watch with its start revision, which may be in the future, and with no cluster ID.
        if !response.created || response.header.is_some_and(|header| header.cluster_id != 0) {
            watch.seen_revision = watch.seen_revision.max(revision(&response));
        }
        if let Some(mut partial) = watch.partial.take() {
            partial.events.append(&mut response.events);
            response = WatchResponse { fragment: response.fragment, ..*partial };
        }
        if response.fragment {
            watch.partial = Some(response.into());
            return;
        }
        if !response.created {
            // A response without events is a progress notification: all events up to its revision have been delivered.
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let next = last.map_or(revision(&response), |kv| kv.mod_revision).saturating_add(1);
            watch.request.start_revision = watch.request.start_revision.max(next);
            // A member also sends one before it ends the stream, only so that the watch can resume.
            if last.is_none() && !watch.request.progress_notify && !watch.expects_progress {
                return;
            }
        }
        if !watch.queue.push(response, &self.usage) {
            watch.queue.send(Item::Paused);
            self.cancel_on_server(id);
        }
    }

    fn move_pending(&mut self, stream: StreamId) {
        self.current = self.current.max(stream + 1);
        for id in
            self.streams.get_mut(&stream).map(|stream| stream.take_pending()).unwrap_or_default()
        {
            self.wait_for_stream(id);
        }
    }

    fn close_stream(&mut self, id: StreamId, mut error: Error) {
        let Some(stream) = self.streams.remove(&id) else { return };
        // Only a client that requires a leader gets this error, and it has asked for it.
        if error.etcd() == Some(EtcdError::NoLeader) {
            return stream.watches().for_each(|id| self.end(id, &error));
        }
        // The server has refused a request for its size.
        if error.code() == Code::ResourceExhausted
            && let Some(refused) = stream
                .pending()
                .max_by_key(|id| self.watches.get(id).map(|watch| watch.request.encoded_len()))
        {
            self.end(refused, &std::mem::replace(&mut error, closed()));
        }
        self.reopen(stream.watches().collect(), error, stream.token_generation);
    }

    /// Creates these watches again, unless the error turns out to be final.
    fn reopen(&mut self, ids: Vec<WatchId>, error: Error, generation: u64) {
        ids.iter().for_each(|id| self.wait_for_stream(*id));
        self.refused_tokens.extend(self.client.token_is_refused(&error).then_some(generation));
        if self.refused_tokens.len() > REFUSED_TOKENS_MAX {
            self.refused_tokens.clear();
            return std::mem::take(&mut self.waiting)
                .into_iter()
                .for_each(|id| self.end(id, &error));
        }
        let client = self.client.clone();
        self.reopening.spawn(async move {
            let prepared = client.prepare_reopening(error, generation).await;
            sleep(REOPEN_PAUSE).await;
            (prepared, ids)
        });
    }

    fn wait_for_stream(&mut self, id: WatchId) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.place = None;
            self.waiting.insert(id);
        }
    }

    /// A pending watch is canceled on the server when its confirmation arrives.
    fn end(&mut self, id: WatchId, error: &Error) {
        self.cancel_on_server(id);
        self.waiting.remove(&id);
        if let Some(watch) = self.watches.remove(&id) {
            watch.queue.send(Item::End(error.clone().into()));
        }
    }

    fn cancel_on_server(&mut self, id: WatchId) {
        if let Some((stream, watch_id)) =
            self.watches.get_mut(&id).and_then(|watch| watch.place.take())
            && let Some(stream) = self.streams.get_mut(&stream)
        {
            stream.cancel(watch_id);
        }
    }
}

fn poll_streams(
    streams: &mut BTreeMap<StreamId, Box<WatchStream>>,
    last_read: &mut StreamId,
    context: &mut Context<'_>,
) -> Poll<(StreamId, Result<WatchResponse>)> {
    for ids in [*last_read + 1..=StreamId::MAX, 0..=*last_read] {
        for (&id, stream) in streams.range_mut(ids) {
            if let Poll::Ready(response) = stream.poll_response(context) {
                *last_read = id;
                return Poll::Ready((id, response));
            }
        }
    }
    Poll::Pending
}

async fn deadline(of_stream: Option<(StreamId, Instant)>) -> StreamId {
    let Some((id, at)) = of_stream else { return std::future::pending().await };
    sleep_until(at).await;
    id
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}
