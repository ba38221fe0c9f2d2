//! Reads past events with a watch that ends.
//!
//! The last revision may have no event for the watched keys. So the reader requests progress notifications, which a server sends only
//! after all earlier events. Old releases of etcd send them at once. There the reader watches all keys, and so gets an event for
//! every revision.
//!
//! The stream is read directly, because [`client::Watch`] would join the fragments of a large response in memory. Only retcd is
//! asked for fragments: etcd takes more than a minute to split 100,000 events. Its responses have at most 1000 revisions.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Code, Streaming, WatchSender};
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use proto::mvccpb::Event;
use tokio::time::{Instant, timeout};

use crate::Failure;
use crate::commands::Outcome;
use crate::commands::selection::Selection;
use crate::globals::Globals;

/// Time between two progress requests. A server ignores them while the watch is behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Longest wait for a response without `--command-timeout`. A server may scan much history before it finds an event.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The revisions that are read.
pub(super) struct Span {
    pub(super) first: i64,
    pub(super) last: i64,
    /// Whether a compaction has removed requested revisions before `first`.
    pub(super) is_compacted: bool,
}

pub(in crate::commands) struct History {
    pub(super) span: Span,
    sender: WatchSender,
    responses: Streaming<WatchResponse>,
    /// The key and the range end of the watch.
    range: (Bytes, Bytes),
    response_timeout: Duration,
    requests_progress: bool,
    wants_fragments: bool,
    has_events: bool,
    is_complete: bool,
}

impl History {
    /// Starts at revision `first`, or after the last compaction.
    pub(in crate::commands) async fn open(
        client: &Client,
        globals: &Globals,
        selection: &Selection,
        first: i64,
    ) -> Result<Self, Failure> {
        // A single watch over all prefixes delivers their events in order.
        let ranges = selection.ranges();
        let key = ranges[0].0.clone();
        let range_end = ranges[ranges.len() - 1].1.clone();
        let read = RangeRequest { key: key.clone(), count_only: true, ..RangeRequest::default() };
        let last = client.range(read).await.map_err(failed)?.header.unwrap_or_default().revision;
        if !(1..=last).contains(&first) {
            return Err(Failure::arguments(format!(
                "--from-revision must be between 1 and the current revision, {last}"
            )));
        }
        let is_etcd = client.facts().await.is_err_and(|error| error.code() == Code::Unimplemented);
        let (sender, responses) = client.watch_stream().await.map_err(failed)?;
        let mut history = Self {
            span: Span { first, last, is_compacted: false },
            sender,
            responses,
            range: (key, range_end),
            response_timeout: match globals.has_command_timeout {
                true => globals.command_timeout,
                false => RESPONSE_TIMEOUT,
            },
            requests_progress: false,
            wants_fragments: !is_etcd,
            has_events: false,
            // Revision 1 is the empty database.
            is_complete: last == 1,
        };
        // Only a server that ignores the state of its watches responds while there is none. The creation of an idle
        // watch shows that the server has handled the request.
        history.sender.progress().await.map_err(failed)?;
        history.create_watch(i64::MAX).await?;
        let mut response = history.receive().await?;
        if response.created {
            history.requests_progress = true;
        } else {
            history.range = client::range_of_prefix(Bytes::new());
            response = history.receive().await?;
        }
        history.replace_watch(response.watch_id).await?;
        Ok(history)
    }

    /// Cancels a watch, and starts another at the first revision. etcd reports no progress while the stream has a watch that is
    /// compacted or in the future.
    async fn replace_watch(&mut self, old_id: i64) -> Outcome {
        self.sender.cancel(old_id).await.map_err(failed)?;
        self.create_watch(self.span.first).await?;
        loop {
            let response = self.receive().await?;
            if response.created && response.canceled {
                return Err(Failure::error(response.cancel_reason));
            }
            if response.created {
                return Ok(());
            }
        }
    }

    async fn create_watch(&mut self, start_revision: i64) -> Outcome {
        let (key, range_end) = self.range.clone();
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            fragment: self.wants_fragments,
            ..WatchCreateRequest::default()
        };
        self.sender.create(request).await.map_err(failed)
    }

    /// Returns the next events, in order, which may include keys that are not selected. Returns `None` after the last revision.
    pub(in crate::commands) async fn next_events(&mut self) -> Result<Option<Vec<Event>>, Failure> {
        while !self.is_complete {
            let mut response = self.receive().await?;
            let last = self.span.last;
            if response.compact_revision > 0 {
                self.restart_after_compaction(&response).await?;
            } else if response.canceled {
                return Err(incomplete(&response.cancel_reason));
            } else if let Some(newest) = response.events.last().map(revision_of) {
                self.has_events = true;
                // The next fragment may have more events of the same revision.
                self.is_complete = newest > last || (newest == last && !response.fragment);
                response.events.retain(|event| revision_of(event) <= last);
                return Ok(Some(response.events));
            } else if self.requests_progress {
                self.is_complete = response.header.unwrap_or_default().revision >= last;
            }
        }
        Ok(None)
    }

    /// Continues with the first change that `revert` can undo. After the first event, that would leave a gap in the list.
    async fn restart_after_compaction(&mut self, response: &WatchResponse) -> Outcome {
        if self.has_events {
            return Err(incomplete("a compaction has removed the next revisions"));
        }
        self.span.first = response.compact_revision + 1;
        self.span.is_compacted = true;
        self.is_complete = self.span.first > self.span.last;
        self.replace_watch(response.watch_id).await
    }

    async fn receive(&mut self) -> Result<WatchResponse, Failure> {
        let start = Instant::now();
        while start.elapsed() < self.response_timeout {
            match timeout(PROGRESS_INTERVAL, self.responses.message()).await {
                Ok(Ok(Some(response))) => return Ok(response),
                Ok(Ok(None)) => return Err(incomplete("the server has closed the watch")),
                Ok(Err(error)) => return Err(incomplete(&error.message())),
                Err(_) if self.requests_progress => self.sender.progress().await.map_err(failed)?,
                Err(_) => {}
            }
        }
        Err(incomplete(&format!(
            "no response in {}; raise --command-timeout, or use a member's endpoint if this is a gRPC proxy",
            gotext::format_duration(self.response_timeout)
        )))
    }
}

fn incomplete(reason: &str) -> Failure {
    Failure::error(format!("the list is incomplete: {reason}"))
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn failed(error: client::Error) -> Failure {
    Failure::error(error.message())
}
