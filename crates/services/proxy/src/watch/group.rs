//! The watches of the cluster for one range, and the watchers that share them.
//!
//! A watch of the cluster, here called a [`Broadcast`], has a position: the next revision that it will deliver. It
//! is *current* once it has delivered the events that existed when it began. Until then only watchers with the same
//! start revision share it.
//!
//! ```text
//!  new watcher ─┬─► is a current broadcast not past its start revision?          ──yes──► joins, confirmed at once
//!               ├─► has an unconfirmed broadcast the same start revision?        ──yes──► joins, confirmed with it
//!               └─► starts a new broadcast
//!  a broadcast becomes current ──► is there another current one? ──yes──► all watchers join the one that is behind
//! ```
//!
//! A watcher that moves to a broadcast behind its own only has to skip events that it has seen. One that is ahead
//! would make it miss events.

use std::sync::Arc;

use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use super::connections::StreamClient;
use super::watcher::Watcher;
use super::{Range, WatchGroups, is_token_refusal};

/// Messages to a group. The contents are boxed, because even an empty channel has room for 32 messages.
#[derive(Debug)]
pub(super) enum Input {
    /// A new watcher.
    Joined(Box<Watcher>),
    /// The watcher with this number is no longer wanted. The sender, if there is one, gets the header of its last response.
    Left(u64, Option<oneshot::Sender<ResponseHeader>>),
    /// The stream of the watcher with this number is ending. The sender is dropped when the watcher has sent its current position.
    Resuming(u64, oneshot::Sender<()>),
    /// A response or an error from the broadcast with this number.
    Responded(u64, Box<client::Result<WatchResponse>>),
    /// The broadcast with this number has ended.
    Ended(u64),
}

/// See the module.
pub(super) struct Group {
    watch_groups: Arc<WatchGroups>,
    range: Range,
    /// Sends to the group's own inbox; the broadcasts get clones.
    inputs: mpsc::Sender<Input>,
    broadcasts: Vec<Broadcast>,
    last_number: u64,
    /// This group's share of the metric `watchers_coalescing`.
    sharing: i64,
}

/// A watch of the cluster, and the watchers that share it.
struct Broadcast {
    number: u64,
    start_revision: i64,
    /// Next revision that it will deliver. Without a start revision it is 0 until the watch is confirmed.
    next_revision: i64,
    /// Revision of the cluster just before the watch began.
    known_revision: i64,
    is_confirmed: bool,
    is_current: bool,
    /// Header of the last response.
    header: ResponseHeader,
    watchers: Vec<Watcher>,
    /// The stream to the cluster, unless there is no connection.
    upstream: Option<client::Watcher>,
    pump: AbortHandle,
}

impl Drop for Broadcast {
    fn drop(&mut self) {
        // The task owns the watch, so aborting it cancels the watch.
        self.pump.abort();
    }
}

impl Broadcast {
    /// Whether a watcher can join without missing events, and without waiting for older ones.
    fn suits(&self, watcher: &Watcher) -> bool {
        if self.is_confirmed {
            let is_ahead = watcher.start_revision == 0;
            let is_in_future = self.next_revision.saturating_sub(1)
                > self.header.revision.max(watcher.known_revision);
            return self.is_current
                && !is_in_future
                && (is_ahead || watcher.start_revision >= self.next_revision);
        }
        self.start_revision == watcher.start_revision
    }
}

impl Group {
    pub(super) fn new(
        watch_groups: Arc<WatchGroups>,
        range: Range,
        inputs: mpsc::Sender<Input>,
    ) -> Self {
        Self { watch_groups, range, inputs, broadcasts: Vec::new(), last_number: 0, sharing: 0 }
    }

    /// Runs until there are no watchers left.
    pub(super) async fn run(mut self, mut inbox: mpsc::Receiver<Input>) {
        while let Some(input) = inbox.recv().await {
            // Boxed, so that an idle group is small.
            Box::pin(self.handle(input)).await;
            self.publish_sharing();
            if self.broadcasts.is_empty() && inbox.is_empty() {
                break;
            }
        }
        // From now on, sending to this range starts a new group.
        inbox.close();
        self.watch_groups.forget(&self.range, &self.inputs);
        // Watchers that are still in the inbox are dropped without a response. Their sessions send them again (`session`).
        drop(inbox);
    }

    async fn handle(&mut self, input: Input) {
        match input {
            Input::Joined(watcher) => self.join(*watcher).await,
            Input::Left(number, reply) => {
                if let Some((watcher, reply)) = self.remove(number).zip(reply) {
                    // Fails if the session has ended.
                    let _ = reply.send(watcher.header);
                }
            }
            Input::Resuming(number, done) => self.prepare_resume(number, done).await,
            Input::Responded(number, outcome) => {
                let Some(at) = self.broadcasts.iter().position(|b| b.number == number) else {
                    return;
                };
                // Taken out of the list, so that `handle_response` can borrow the group.
                let broadcast = self.broadcasts.swap_remove(at);
                if let Some(broadcast) = self.handle_response(broadcast, *outcome).await {
                    self.keep(broadcast);
                }
            }
            Input::Ended(number) => {
                let Some(at) = self.broadcasts.iter().position(|b| b.number == number) else {
                    return;
                };
                let mut broadcast = self.broadcasts.swap_remove(at);
                cancel_all(&mut broadcast, "etcdserver: watch canceled", 0).await;
            }
        }
    }

    async fn join(&mut self, mut watcher: Watcher) {
        let Some(broadcast) = self.broadcasts.iter_mut().find(|b| b.suits(&watcher)) else {
            return self.begin(watcher);
        };
        let is_connected = if broadcast.is_confirmed {
            let header = broadcast.header;
            watcher.confirm(&header, broadcast.next_revision.saturating_sub(1)).await
        } else {
            true
        };
        if is_connected {
            broadcast.watchers.push(watcher);
        }
    }

    /// Starts a broadcast for a watcher, with the token of its user.
    fn begin(&mut self, watcher: Watcher) {
        let stream = self.watch_groups.connections.get().map(|connection| {
            let upstream = connection.client.clone().with_token(watcher.token.clone()).watcher();
            (connection, upstream)
        });
        let upstream = stream.as_ref().ok().map(|(_, upstream)| upstream.clone());
        self.last_number += 1;
        let number = self.last_number;
        let request = WatchCreateRequest {
            key: self.watch_groups.namespace.key(&self.range.key),
            range_end: self.watch_groups.namespace.end(&self.range.end),
            start_revision: watcher.start_revision,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let pump = tokio::spawn(pump(stream, request, number, self.inputs.clone())).abort_handle();
        self.broadcasts.push(Broadcast {
            number,
            start_revision: watcher.start_revision,
            next_revision: watcher.start_revision,
            known_revision: watcher.known_revision,
            is_confirmed: false,
            is_current: watcher.start_revision == 0
                || watcher.start_revision > watcher.known_revision,
            header: watcher.header,
            watchers: vec![watcher],
            upstream,
            pump,
        });
    }

    /// Sends the watcher's known position, and asks the member for the current one: a quiet watch may not have heard from it for minutes.
    async fn prepare_resume(&mut self, number: u64, done: oneshot::Sender<()>) {
        for broadcast in &mut self.broadcasts {
            let Some(watcher) = broadcast.watchers.iter_mut().find(|w| w.number == number) else {
                continue;
            };
            watcher.send_resume_point().await;
            if let Some(upstream) = &broadcast.upstream
                && upstream.request_progress().await.is_ok()
            {
                watcher.resuming = Some(done);
            }
            return;
        }
    }

    fn remove(&mut self, number: u64) -> Option<Watcher> {
        let removed = self.broadcasts.iter_mut().find_map(|broadcast| {
            let at = broadcast.watchers.iter().position(|w| w.number == number)?;
            Some(broadcast.watchers.swap_remove(at))
        });
        self.broadcasts.retain(|broadcast| !broadcast.watchers.is_empty());
        removed
    }

    /// Passes a response on to the watchers. Returns `None` if the broadcast has no watchers left.
    async fn handle_response(
        &mut self,
        mut broadcast: Broadcast,
        outcome: client::Result<WatchResponse>,
    ) -> Option<Broadcast> {
        let mut response = match outcome {
            Ok(response) => response,
            Err(error) => {
                cancel_all(&mut broadcast, &error.to_string(), 0).await;
                return None;
            }
        };
        if let Some(header) = response.header {
            broadcast.header = header;
        }
        if response.canceled {
            let reason = &response.cancel_reason;
            cancel_all(&mut broadcast, reason, response.compact_revision).await;
            return None;
        }
        self.watch_groups.namespace.strip_events(&mut response.events);
        self.watch_groups.count(&mut response.events);
        let header = broadcast.header;
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        if response.created {
            broadcast.is_confirmed = true;
            if broadcast.next_revision == 0 {
                broadcast.next_revision = header.revision.saturating_add(1);
            }
        } else {
            // A response without events reports that all events up to its revision have been delivered.
            let served = last.map_or(header.revision, |pair| pair.mod_revision);
            broadcast.next_revision = broadcast.next_revision.max(served.saturating_add(1));
            broadcast.is_current |= last.is_none() || served >= broadcast.known_revision;
            let others = broadcast.watchers.len().saturating_sub(1);
            let others = u64::try_from(others).unwrap_or(u64::MAX);
            self.watch_groups.metrics.events_coalescing.add(others);
        }
        let mut staying = Vec::with_capacity(broadcast.watchers.len());
        for mut watcher in std::mem::take(&mut broadcast.watchers) {
            let is_connected = if response.created {
                watcher.confirm(&header, header.revision).await
            } else if response.events.is_empty() {
                watcher.progress(&header).await
            } else {
                watcher.events(&header, &response.events).await
            };
            if is_connected {
                staying.push(watcher);
            }
        }
        broadcast.watchers = staying;
        (!broadcast.watchers.is_empty()).then_some(broadcast)
    }

    /// Puts a broadcast back into the list. If it and another one are current, merges the two.
    fn keep(&mut self, mut broadcast: Broadcast) {
        let is_shareable = |b: &Broadcast| b.is_confirmed && b.is_current;
        let other = self.broadcasts.iter_mut().find(|other| is_shareable(other));
        match other {
            Some(other) if is_shareable(&broadcast) => {
                if other.next_revision > broadcast.next_revision {
                    std::mem::swap(other, &mut broadcast);
                }
                other.watchers.append(&mut broadcast.watchers);
            }
            Some(_) | None => self.broadcasts.push(broadcast),
        }
    }

    fn publish_sharing(&mut self) {
        let beyond_first = |broadcast: &Broadcast| broadcast.watchers.len().saturating_sub(1);
        let sharing = self.broadcasts.iter().map(beyond_first).sum::<usize>();
        let sharing = i64::try_from(sharing).unwrap_or(i64::MAX);
        let change = sharing - self.sharing;
        self.sharing = sharing;
        self.watch_groups.metrics.watchers_coalescing.add(change);
    }
}

async fn cancel_all(broadcast: &mut Broadcast, reason: &str, compact_revision: i64) {
    for mut watcher in std::mem::take(&mut broadcast.watchers) {
        // The broadcast was resumed with the token of its first watcher, which may have expired long ago. Or authentication was
        // turned on, and the client may have a password. Or one member has passed the permission check, and a restarted member has
        // forgotten the token.
        if is_token_refusal(reason) {
            watcher.ask_to_resume().await;
        } else {
            watcher.cancel(reason, compact_revision).await;
        }
    }
}

/// Runs a watch of the cluster and sends its responses to the group. It has a gRPC stream of its own, so other
/// watches cannot delay it, and it ends as soon as the last watcher has left.
async fn pump(
    stream: client::Result<(Arc<StreamClient>, client::Watcher)>,
    request: WatchCreateRequest,
    number: u64,
    inputs: mpsc::Sender<Input>,
) {
    let watch = match &stream {
        Ok((_connection, upstream)) => upstream.watch(request).await,
        Err(error) => Err(error.clone()),
    };
    match watch {
        Ok(mut watch) => {
            while let Some(outcome) = watch.next().await {
                let is_last = outcome.as_ref().is_ok_and(|response| response.canceled);
                if inputs.send(Input::Responded(number, outcome.into())).await.is_err() || is_last {
                    break;
                }
            }
        }
        Err(error) => {
            let _ = inputs.send(Input::Responded(number, Box::new(Err(error)))).await;
        }
    }
    // Fails only if the group has ended.
    let _ = inputs.send(Input::Ended(number)).await;
}
