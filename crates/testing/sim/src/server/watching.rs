//! Clients that watch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use mvcc::Reader;
use mvcc::watch::{Body, Client, Limits, Message, Queue, StreamId, Taken, WatchSpec};
use prost::Message as _;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use proto::mvccpb::Event as WatchEvent;
use stages::watch::WatchStage;

use super::env::{Actor, Env, Event, Life, Step, Stop};
use super::marks::Mark;
use super::node::Live;
use super::plant::PlantedBug;
use super::witness::Wants;
use super::world::World;
use crate::violation::broken;

/// Number of rows of history that are read at once.
const CATCH_UP_ROWS: usize = 50;

/// Responses above this size are split, if the client allows it.
const FRAGMENT_BYTES: usize = 200;

/// Creates the watch stage of a member, with limits that are low enough to be reached.
pub(super) fn stage(reader: &Reader, env: &Env) -> WatchStage {
    let limits = Limits {
        queue_messages: env.swarm.hub_queue,
        queue_bytes: 100_000,
        message_revisions: 20,
        message_bytes: 2_000,
        watchers_per_round: 2,
    };
    WatchStage::new(reader.current_revision(), limits, CATCH_UP_ROWS)
}

impl Live {
    fn open_stream(&mut self, queue: Arc<Queue>, env: &mut Env) -> StreamId {
        let every = Duration::from_micros(env.swarm.progress_us);
        let revision = self.reader.current_revision();
        let id = self.watch.open_stream(queue, revision, self.local(env), every);
        self.wake(Actor::Watch, env);
        id
    }
}

/// A client that watches.
#[derive(Debug)]
pub(super) struct Watcher {
    wants: Wants,
    wants_progress: bool,
    may_fragment: bool,
    /// The next revision that it needs; 0 before the watch has begun.
    pub(super) next: i64,
    at: Option<(Life, StreamId)>,
    queue: Arc<Queue>,
    /// Whether the hub has still to learn that the queue has room. As in a server, the hub goes on meanwhile.
    needs_resume: bool,
    last_node: u64,
    /// Events of a response whose last fragment has not arrived yet.
    fragments: Vec<WatchEvent>,
}

impl Watcher {
    pub(super) fn draw(env: &mut Env) -> Self {
        let rng = &mut env.workload;
        let (key, end) = match rng.below(3) {
            0 => (super::client::key(rng.below(env.swarm.keys)), Vec::new()),
            1 => (super::client::key(0), super::client::key(env.swarm.keys / 2 + 1)),
            _ => (vec![0], vec![0]),
        };
        let filter = rng.below(6);
        Self {
            wants: Wants {
                key,
                end,
                has_puts: filter != 0,
                has_deletes: filter != 1,
                has_previous: rng.percent(50),
            },
            wants_progress: rng.percent(50),
            may_fragment: rng.percent(50),
            next: i64::from(rng.percent(50)),
            at: None,
            queue: Arc::new(Queue::new(Arc::default())),
            needs_resume: false,
            last_node: 0,
            fragments: Vec::new(),
        }
    }

    fn request(&self, plant: PlantedBug) -> WatchCreateRequest {
        let Wants { key, end, has_puts, has_deletes, has_previous } = &self.wants;
        let mut filters = Vec::new();
        if !has_puts {
            filters.push(FilterType::Noput.into());
        }
        if !has_deletes {
            filters.push(FilterType::Nodelete.into());
        }
        let is_late = plant == PlantedBug::WatchResumesLate && self.last_node != 0;
        WatchCreateRequest {
            key: key.clone().into(),
            range_end: end.clone().into(),
            start_revision: self.next + i64::from(is_late),
            progress_notify: self.wants_progress,
            filters,
            prev_kv: *has_previous,
            fragment: self.may_fragment,
            ..WatchCreateRequest::default()
        }
    }

    fn take(&mut self, message: &Message, env: &mut Env) -> Result<bool, Stop> {
        let header = ResponseHeader::default();
        for part in message.encode(&header, FRAGMENT_BYTES) {
            let mut bytes = Vec::new();
            part.write_to(&mut bytes);
            let response = WatchResponse::decode(&bytes[..]);
            let Ok(response) = response else {
                return Ok(broken("events can be read", format!("{message:?}"))?);
            };
            if response.fragment {
                self.fragments.extend(response.events);
                continue;
            }
            let mut events = std::mem::take(&mut self.fragments);
            events.extend(response.events);
            let revision = response.header.map_or(0, |header| header.revision);
            if self.take_response(
                &message.body,
                revision,
                response.compact_revision,
                &events,
                env,
            )? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks a response. Returns whether the watch has ended.
    fn take_response(
        &mut self,
        body: &Body,
        revision: i64,
        compact_revision: i64,
        events: &[WatchEvent],
        env: &mut Env,
    ) -> Result<bool, Stop> {
        match body {
            Body::Created if self.next == 0 => self.next = revision + 1,
            Body::Created => {}
            Body::Events(_) => {
                env.mark(Mark::WatchEvents);
                self.next = env.witness.watches(&self.wants, self.next, revision, events)?;
                // Clients that watch learn of revisions too.
                env.witness.learned(self.next - 1);
            }
            Body::Progress => {
                env.mark(Mark::WatchProgress);
                self.next = env.witness.progresses(&self.wants, self.next, revision)?;
                env.witness.learned(revision);
            }
            Body::Compacted { .. } => {
                env.mark(Mark::WatchCompacted);
                let newest = env.witness.model().compacted();
                if compact_revision < self.next || compact_revision > newest {
                    let detail = format!(
                        "needs {}, ended by a compaction at {compact_revision} of {newest}",
                        self.next
                    );
                    return Ok(broken("watch: ended by a compaction only", detail)?);
                }
                // The client knows that the events before this revision are lost.
                self.next = compact_revision;
                return Ok(true);
            }
            Body::Refused { .. } | Body::Canceled => {
                return Ok(broken("watch: nobody is refused", format!("{body:?}"))?);
            }
        }
        Ok(false)
    }

    /// Returns whether it has received everything up to this revision.
    pub(super) fn is_caught_up(&self, revision: i64) -> bool {
        self.at.is_some() && self.next > revision
    }
}

impl World {
    /// Lets a client read from its watch stream, or open a new one.
    pub(super) fn poll(&mut self, place: usize) -> Step {
        let span = self.env.workload.around(self.env.swarm.poll_us);
        self.env.after(span, Event::Poll(place));
        let World { env, nodes, watchers, .. } = self;
        let Some(watcher) = watchers.get_mut(place) else { return Ok(()) };
        let Some((life, stream)) = watcher.at else { return self.attach(place) };
        let node = nodes.get_mut(&life.node);
        let paused = node.as_ref().is_some_and(|node| node.paused_until_us > env.now_us());
        let live = node.and_then(|node| node.live.as_mut()).filter(|live| live.life == life);
        let Some(live) = live else {
            watcher.at = None;
            env.mark(Mark::WatchCut);
            return Ok(());
        };
        let is_ended = live.is_quarantined() || !live.watch.hub.is_open(stream);
        if is_ended || (!env.is_calm && (paused || env.workload.percent(env.swarm.cut_percent))) {
            live.watch.close_stream(stream);
            watcher.at = None;
            watcher.fragments.clear();
            env.mark(Mark::WatchCut);
            env.trace(life.node, "cut", [place as u64, watcher.next.unsigned_abs(), 0]);
            return Ok(());
        }
        let mut messages = VecDeque::new();
        if watcher.needs_resume {
            live.watch.hub.resume(stream);
        }
        if live.is_stuck() {
            // As if everything was compacted, so that each watcher gets its resume point.
            let client = Client { resumes: true, requires_leader: false };
            messages.extend(live.watch.hub.resume_points(stream, &[], client, i64::MAX).messages);
            env.mark(Mark::WatchEnded);
            live.watch.close_stream(stream);
            watcher.at = None;
            watcher.fragments.clear();
        } else {
            watcher.needs_resume = watcher.queue.take(8, &mut messages, None) == Taken::NeedsResume;
        }
        for message in messages {
            if watcher.take(&message, env)? {
                live.watch.close_stream(stream);
                watcher.at = None;
                break;
            }
        }
        let numbers = [place as u64, watcher.next.unsigned_abs(), 0];
        env.trace(life.node, "watch", numbers);
        if watcher.at.is_some() && (env.is_calm || env.workload.percent(5)) {
            let revision = live.reader.current_revision();
            live.watch.hub.request_progress(stream, revision);
        }
        if live.watch.hub.needs_catch_up() {
            live.wake(Actor::Watch, env);
        }
        Ok(())
    }

    fn attach(&mut self, place: usize) -> Step {
        let Some(id) = self.pick_serving() else { return Ok(()) };
        let World { env, nodes, watchers, .. } = self;
        let live = nodes.get_mut(&id).and_then(|node| node.live.as_mut());
        let (Some(live), Some(watcher)) = (live, watchers.get_mut(place)) else { return Ok(()) };
        let request = watcher.request(env.plant);
        let spec = match WatchSpec::new(&request) {
            Ok(spec) => spec,
            Err(refusal) => return Ok(broken("watch: nobody is refused", refusal.to_string())?),
        };
        watcher.queue = Arc::new(Queue::new(Arc::default()));
        watcher.needs_resume = false;
        let stream = live.open_stream(Arc::clone(&watcher.queue), env);
        live.watch.hub.create(stream, &spec, live.reader.current_revision());
        if watcher.last_node != 0 && watcher.last_node != id {
            env.mark(Mark::WatchResumedElsewhere);
        }
        watcher.fragments.clear();
        watcher.at = Some((live.life, stream));
        watcher.last_node = id;
        env.trace(id, "attach", [place as u64, watcher.next.unsigned_abs(), 0]);
        Ok(())
    }
}
