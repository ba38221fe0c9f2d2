//! `ls`: lists one level of keys.
//!
//! A range response has a page of keys, and the number of all keys up to the range's end. So [`Level`] need not read the keys below an entry:
//! it continues behind them, and the difference of the two counts says how many it has skipped. All pages have the revision of the first.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde_json::json;

use super::bulk::cluster::explain;
use super::{Outcome, is_json, run};
use crate::command_line::Invocation;
use crate::output::shown;
use crate::{Failure, terminal};

const PAGE_KEYS_MIN: i64 = 64;
const PAGE_KEYS_MAX: i64 = 10_000;

pub(crate) fn ls(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 1)?;
    let prefix = invocation.arguments.first().cloned().unwrap_or_default();
    run(invocation, async |globals| {
        let is_json = is_json(&globals, "ls")?;
        let client = globals.quiet_client().await?;
        let mut level = Level::new(prefix.into());
        while let Some(request) = level.request() {
            let page =
                client.range(request).await.map_err(|error| Failure::error(explain(&error)))?;
            let mut lines = String::new();
            for entry in level.accept(page) {
                // Writing to a string cannot fail.
                let _ = match is_json {
                    true => writeln!(lines, "{}", gotext::escape_controls(&entry.json())),
                    false => writeln!(lines, "{:>8}  {}", entry.keys, shown::key(&entry.name)),
                };
            }
            terminal::out(lines.as_bytes());
        }
        Ok(())
    })
}

/// A key, or the keys that are the same up to the next `/`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: Bytes,
    is_prefix: bool,
    keys: i64,
}

impl Entry {
    fn json(&self) -> String {
        let field = if self.is_prefix { "prefix" } else { "key" };
        match std::str::from_utf8(&self.name) {
            Ok(name) => json!({ field: name, "keys": self.keys }),
            Err(_) => {
                json!({ format!("{field}_base64"): STANDARD.encode(&self.name), "keys": self.keys })
            }
        }
        .to_string()
    }
}

/// A listing in progress.
pub(crate) struct Level {
    /// Where the search for a `/` begins in a key. Without a prefix, a leading `/` is no level of its own.
    depth: usize,
    /// `None` after the last page.
    request: Option<RangeRequest>,
    /// The last entry of the previous page, with all later keys in its count.
    unfinished: Option<Entry>,
}

impl Level {
    pub(crate) fn new(prefix: Bytes) -> Self {
        let depth = prefix.len().max(1);
        let (key, range_end) = client::range_of_prefix(prefix);
        let request = RangeRequest {
            key,
            range_end,
            limit: PAGE_KEYS_MIN,
            keys_only: true,
            ..Default::default()
        };
        Self { depth, request: Some(request), unfinished: None }
    }

    /// Returns the request for the next page; `None` at the end.
    pub(crate) fn request(&self) -> Option<RangeRequest> {
        self.request.clone()
    }

    /// Takes the response to [`Level::request`], and returns the entries that are complete.
    pub(crate) fn accept(&mut self, page: RangeResponse) -> Vec<Entry> {
        let mut entries = Vec::new();
        if let Some(entry) = self.unfinished.take() {
            entries.push(Entry { keys: entry.keys - page.count, ..entry });
        }
        let mut unread = page.count;
        for kv in page.kvs {
            unread -= 1;
            let slash = kv.key.iter().skip(self.depth).position(|byte| *byte == b'/');
            let name = slash.map_or(kv.key.clone(), |slash| kv.key.slice(..=self.depth + slash));
            match entries.last_mut() {
                Some(last) if last.name == name => last.keys += 1,
                Some(_) | None => entries.push(Entry { name, is_prefix: slash.is_some(), keys: 1 }),
            }
        }
        let Some(mut request) = self.request.take().filter(|_| page.more) else { return entries };
        let Some(last) = entries.pop() else { return entries };
        request.key = match last.is_prefix {
            true => client::prefix_end(&last.name),
            false => [&last.name[..], &[0]].concat().into(),
        };
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
        // Large pages pay only where most keys are entries.
        let found = i64::try_from(entries.len()).unwrap_or(PAGE_KEYS_MAX);
        request.limit = (4 * found).clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX);
        self.request = Some(request);
        self.unfinished = Some(Entry { keys: last.keys + unread, ..last });
        entries
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proto::mvccpb::KeyValue;

    use super::*;

    /// Returns the entries as text, and the number of keys that were read.
    fn list(keys: &BTreeSet<String>, prefix: &str) -> (Vec<String>, usize) {
        let (mut level, mut entries, mut read) =
            (Level::new(prefix.to_owned().into()), Vec::new(), 0);
        while let Some(RangeRequest { key, range_end, limit, .. }) = level.request() {
            let is_within = |other: &&String| {
                other.as_bytes() >= &key[..]
                    && (range_end == "\0" || other.as_bytes() < &range_end[..])
            };
            let found = || keys.iter().filter(is_within);
            let kv = |key: &String| KeyValue { key: key.clone().into(), ..KeyValue::default() };
            let kvs: Vec<_> = found().take(limit.try_into().unwrap()).map(kv).collect();
            let count = i64::try_from(found().count()).unwrap();
            read += kvs.len();
            entries.extend(level.accept(RangeResponse {
                header: None,
                kvs,
                more: count > limit,
                count,
            }));
        }
        let text = |entry: &Entry| format!("{} {}", entry.keys, shown::key(&entry.name));
        (entries.iter().map(text).collect(), read)
    }

    #[test]
    fn ls_counts_the_keys_below_an_entry_without_reading_them() {
        let mut keys = BTreeSet::from(["/", "/a", "/a/", "/a/b/", "/a0", "top"].map(str::to_owned));
        keys.extend((0..5000).flat_map(|n| [format!("/a/b/{n}"), format!("/a/c/{n}/x")]));
        let (entries, read) = list(&keys, "");
        assert_eq!(entries, ["1 /", "1 /a", "10002 /a/", "1 /a0", "1 top"]);
        assert!(read < 100, "{read}");
        assert_eq!(list(&keys, "/a/").0, ["1 /a/", "5001 /a/b/", "5000 /a/c/"]);
        assert_eq!(list(&keys, "/a/c").0, ["5000 /a/c/"]);
        assert_eq!(list(&keys, "/none").0, [""; 0]);
        for (prefix, count) in [("/a/b/", 5001), ("/a/c/", 5000)] {
            let (entries, _) = list(&keys, prefix);
            assert!(entries.len() == count && entries.iter().all(|entry| entry.starts_with("1 ")));
        }
    }
}
