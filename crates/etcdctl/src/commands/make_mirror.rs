//! `make-mirror`: copies keys to another cluster, and then every change of them.
//!
//! [`Mirror::copy`] reads all keys at one revision, page by page. [`Mirror::follow`] watches from the next revision on. The changes
//! of a revision are written in one transaction, unless they are too many or too large for that (`writer`).
//!
//! No change may get lost unnoticed. If a cluster cannot be reached, the call is repeated until it succeeds. A repeated write is
//! guarded, because the original may still arrive (`writer`). All other errors end the command. So does the compaction
//! of changes that were not mirrored yet: it is unknown which keys they deleted, and only the operator knows whether the
//! destination has keys of its own. A restore of the source ends it too (`history`).
//!
//! Upstream: etcdctl/ctlv3/command/make_mirror_command.go and client/v3/mirror (3.7). Differs: etcd ends when a write fails for lack
//! of a connection, writes existing keys one by one, and with `--rev` drops the prefix of keys. It does not notice a restore.

mod history;
mod writer;

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Endpoint, Watch};
use cmdline::Flags;
use gotext::strconv;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use rpc::errors::Error as Etcd;
use tokio::time::{Instant, timeout_at};

use self::history::History;
use self::writer::{Change, TXN_BYTES_MAX, Writer};
use super::errors::may_pass;
use super::{Outcome, run, text, watch};
use crate::Failure;
use crate::command_line::Invocation;
use crate::log::Line;
use crate::terminal;

const CALLER: &str = "etcdctl/make_mirror.rs";

/// Time between two lines with the number of mirrored changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Limit of a call, after which it is repeated.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before a call is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Time between two calls of [`Writer::remove_late_puts`].
const LATE_PUT_INTERVAL: Duration = Duration::from_secs(2);

/// Keys in the first page. Later pages are resized towards [`TXN_BYTES_MAX`].
const FIRST_PAGE_KEYS: i64 = 16;
const PAGE_KEYS_MAX: i64 = 1000;

pub(crate) fn make_mirror(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let endpoint = invocation.only_argument("make-mirror takes one destination argument")?;
    let prefixes = Prefixes::new(flags)?;
    run(invocation, async |globals| {
        let destination = globals.of_destination(&text(endpoint), flags)?;
        prefixes.refuse_loop(&globals.endpoints, &destination.endpoints)?;
        let destination = destination.client_without_timeout().await?;
        let source = globals.client_without_timeout().await?;
        // A stream that is not read may block the other calls of its connection.
        let watcher = globals.client_without_timeout().await?.require_leader();
        let txn_changes_max = usize::try_from(flags.int("max-txn-ops")).unwrap_or(usize::MAX);
        let mirror = Mirror {
            source: source.require_leader().with_timeout(Some(CALL_TIMEOUT)),
            watcher,
            writer: Writer::new(destination.with_timeout(Some(CALL_TIMEOUT)), txn_changes_max),
            prefixes,
        };
        tokio::spawn(report(Arc::clone(&mirror.writer.mirrored)));
        mirror.run(flags.int("rev")).await
    })
}

/// Prints the number of mirrored changes from time to time.
async fn report(mirrored: Arc<AtomicU64>) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        terminal::out_line(&mirrored.load(Ordering::Relaxed).to_string());
    }
}

/// The prefix of the mirrored keys in each of the clusters.
#[derive(Debug)]
struct Prefixes {
    source: Bytes,
    destination: Bytes,
}

impl Prefixes {
    fn new(flags: &Flags) -> Result<Self, Failure> {
        let (source, destination) = (flags.text("prefix"), flags.text("dest-prefix"));
        let destination = match (flags.bool("no-dest-prefix"), destination.is_empty()) {
            (true, false) => {
                return Err(Failure::arguments(
                    "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
                ));
            }
            (false, true) => source.clone(),
            (true, true) | (false, false) => destination,
        };
        Ok(Self { source: source.into(), destination: destination.into() })
    }

    /// Refuses to mirror keys to a place of the same cluster from which they would be mirrored again, without end.
    fn refuse_loop(&self, sources: &[String], destinations: &[String]) -> Result<(), Failure> {
        let address = |endpoint: &String| Endpoint::parse(endpoint).address;
        let is_same = sources.iter().any(|source| {
            destinations.iter().any(|destination| address(source) == address(destination))
        });
        if is_same && self.destination.starts_with(&self.source) {
            return Err(Failure::arguments(
                "the destination is the source, and the mirrored keys would be mirrored again: choose a --dest-prefix outside of --prefix",
            ));
        }
        Ok(())
    }

    /// The name of a key at the destination.
    fn rename(&self, key: &[u8]) -> Result<Bytes, Failure> {
        let rest = key.strip_prefix(self.source.as_ref()).unwrap_or(key);
        if self.destination.is_empty() && rest.is_empty() {
            let key = strconv::quote(key);
            return Err(Failure::error(format!(
                "key {key} equals --prefix and would have no name at the destination: use --dest-prefix"
            )));
        }
        Ok(Bytes::from([self.destination.as_ref(), rest].concat()))
    }
}

struct Mirror {
    source: Client,
    /// A client of the source for the watch.
    watcher: Client,
    writer: Writer,
    prefixes: Prefixes,
}

impl Mirror {
    /// Mirrors the changes from a revision on. If that is 0 or 1, copies the existing keys first.
    async fn run(&self, revision: i64) -> Outcome {
        let mut history = History::start(&self.source, self.range().0).await?;
        if revision > 1 {
            return self.follow(self.watch(revision).await?, revision, history).await;
        }
        let current = history.revision();
        // If the source compacts this revision while the keys are copied, a watch that exists already goes on.
        let watch = self.watch(current + 1).await?;
        self.copy(current, &mut history).await?;
        self.follow(watch, current + 1, history).await
    }

    fn range(&self) -> (Bytes, Bytes) {
        client::range_of_prefix(self.prefixes.source.clone())
    }

    async fn watch(&self, start_revision: i64) -> Result<Watch, Failure> {
        let (key, range_end) = self.range();
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            // Without news for a long time, a watch that is resumed would start at a compacted revision.
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        self.watcher.watch_with_resumptions(request).await.map_err(Failure::error)
    }

    /// Copies the keys as they were at a revision.
    async fn copy(&self, mut revision: i64, history: &mut History) -> Outcome {
        let (mut key, range_end) = self.range();
        let limit = Cell::new(FIRST_PAGE_KEYS);
        loop {
            let outcome = repeat(async || {
                let (key, range_end) = (key.clone(), range_end.clone());
                let limit_keys = limit.get();
                // If this call takes too long, the next one asks for less.
                limit.set((limit_keys / 2).max(1));
                let request = RangeRequest {
                    key,
                    range_end,
                    limit: limit_keys,
                    revision,
                    ..RangeRequest::default()
                };
                match self.source.range(request).await {
                    Ok(page) => Ok(ControlFlow::Continue((page, limit_keys))),
                    Err(error) if error.etcd() == Some(Etcd::Compacted) => {
                        Ok(ControlFlow::Break(()))
                    }
                    Err(error) => Err(error),
                }
            })
            .await
            .map_err(|error| match error.etcd() == Some(Etcd::FutureRev) {
                true => history::restored("its revision went back"),
                false => Failure::error(error),
            })?;
            let ControlFlow::Continue((page, limit_keys)) = outcome else {
                // Read the other keys as they are now. The watch repeats what has happened since the first page.
                revision = 0;
                continue;
            };
            let page_bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            if page_bytes < TXN_BYTES_MAX {
                limit.set((limit_keys * 2).min(PAGE_KEYS_MAX));
            }
            if let Some(last) = page.kvs.last() {
                key = Bytes::from([last.key.as_ref(), &[0]].concat());
            }
            let mut puts = Vec::new();
            for kv in page.kvs {
                history.record_put(&kv);
                puts.push(Change { key: self.prefixes.rename(&kv.key)?, value: Some(kv.value) });
            }
            self.writer.write(puts).await?;
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Writes the changes that the watch reports, until it fails. `next` is its first revision.
    async fn follow(&self, mut watch: Watch, mut next: i64, mut history: History) -> Outcome {
        // The revisions from here up to `next` had no changes. Progress notifications skip them, but a restored source may
        // have changes there. So a new watch starts here.
        let mut quiet_from = next;
        // Whether the server has not confirmed the current watch yet.
        let mut is_new = true;
        let mut check_at = Instant::now();
        loop {
            if check_at <= Instant::now() {
                self.writer.remove_late_puts().await?;
                check_at = Instant::now() + LATE_PUT_INTERVAL;
            }
            let Ok(response) = timeout_at(check_at, watch.next()).await else { continue };
            let response = match response {
                Some(Ok(response)) => response,
                Some(Err(error)) if may_pass(&error) => {
                    Line::new("warn", None, CALLER, "lost the watch of the source; watching again")
                        .text("revision", &next.to_string())
                        .text("error", &error.grpc_text())
                        .print();
                    tokio::time::sleep(RETRY_PAUSE).await;
                    (watch, is_new) = (self.watch(quiet_from).await?, true);
                    continue;
                }
                Some(Err(error)) => return Err(Failure::error(error)),
                None => return Err(Failure::error("the watch of the source has ended")),
            };
            if response.canceled {
                if !(quiet_from + 1..=next).contains(&response.compact_revision) {
                    return Err(canceled(&response, next));
                }
                // Only revisions without changes were compacted.
                quiet_from = response.compact_revision;
                (watch, is_new) = (self.watch(quiet_from).await?, true);
                continue;
            }
            if response.created {
                if !is_new && quiet_from < next {
                    (watch, is_new) = (self.watch(quiet_from).await?, true);
                } else {
                    is_new = false;
                    history.verify(&self.source).await?;
                }
                continue;
            }
            let header = response.header.map_or(0, |header| header.revision);
            let last = response.events.last().map_or(header, mod_revision);
            for events in response.events.chunk_by(|a, b| mod_revision(a) == mod_revision(b)) {
                let revision = events.first().map_or(next, mod_revision);
                if revision < next {
                    return Err(history::differs_at(revision));
                }
                self.write_revision(events, &mut history).await?;
                quiet_from = revision + 1;
            }
            history.record_revision(last);
            next = next.max(last + 1);
        }
    }

    async fn write_revision(&self, events: &[Event], history: &mut History) -> Outcome {
        let mut changes = Vec::new();
        for event in events {
            let Some(kv) = &event.kv else { continue };
            let is_put = event.r#type != i32::from(EventType::Delete);
            match is_put {
                true => history.record_put(kv),
                false => history.record_delete(kv),
            }
            let value = is_put.then(|| kv.value.clone());
            changes.push(Change { key: self.prefixes.rename(&kv.key)?, value });
        }
        self.writer.write(changes).await
    }
}

/// Repeats a call until it succeeds, or fails for a reason that does not pass. The client logs each failure.
async fn repeat<T>(call: impl AsyncFn() -> client::Result<T>) -> client::Result<T> {
    loop {
        match call().await {
            Err(error) if may_pass(&error) => tokio::time::sleep(RETRY_PAUSE).await,
            outcome => return outcome,
        }
    }
}

fn mod_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Why the server has ended the watch. `next` is the first revision that was not mirrored.
fn canceled(response: &WatchResponse, next: i64) -> Failure {
    if response.compact_revision != 0 {
        terminal::error_line(&format!(
            "The source has compacted changes from revision {next} on that were not mirrored yet. The destination may have keys \
             that were deleted since."
        ));
    }
    Failure::error(watch::cancel_reason(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(source: &'static str, destination: &'static str) -> Prefixes {
        Prefixes { source: source.into(), destination: destination.into() }
    }

    #[test]
    fn make_mirror_renames_keys_by_their_prefix() {
        let check = |source, destination, key: &str, expected: &str| {
            assert_eq!(prefixes(source, destination).rename(key.as_bytes()).unwrap(), expected);
        };
        check("", "", "a/a", "a/a");
        check("", "m/", "a", "m/a");
        check("a/", "b/", "a/a/", "b/a/");
        check("a/", "", "a/a/", "a/");
        assert!(prefixes("a", "").rename(b"a").is_err());
    }

    #[test]
    fn make_mirror_refuses_to_mirror_its_own_writes() {
        let check = |source, destination, endpoint: &str| {
            let sources = ["http://a:1".to_owned(), "b:1".to_owned()];
            prefixes(source, destination).refuse_loop(&sources, &[endpoint.to_owned()])
        };
        assert!(check("", "m/", "http://b:1").is_err());
        assert!(check("a/", "a/", "a:1").is_err());
        assert!(check("a/", "b/", "a:1").is_ok());
        assert!(check("a/", "a/", "c:1").is_ok());
    }
}
