//! Caches range responses for serializable reads.
//!
//! A serializable read may return old data. The cache still guarantees that each response includes all writes that
//! went through this proxy before it. Two rules ensure that:
//!
//! - A write invalidates the responses that overlap its keys, and the keys that a transaction compares: once before
//!   it is sent, and again when it has finished ([`Cache::write`]). If its client disconnects, the write counts as
//!   finished, although its outcome is unknown.
//! - The response to a read is not cached if such a write began or finished during the read ([`Ticket`]), since the
//!   response may not include it.
//!
//! A lease ends without a write through this proxy, so a range that may have a key with a lease is not cached.
//!
//! Responses to reads at a fixed revision never change. They are removed when a client compacts that revision
//! through this proxy.
//!
//! The size is limited by [`ENTRIES_MAX`] and in bytes; the least recently used response is removed first. The cache keeps copies,
//! because a decoded key or value is a slice that keeps its whole message in memory. Only
//! members check permissions, so a response is reused only for requests with the same token, and the KV service asks a member
//! before it does so.
//!
//! Upstream: `server/proxy/grpcproxy/cache` (3.6.16). Differs: tokens, tickets and the limit in bytes; ranges in
//! transactions are not cached.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use locks::{Mutex, MutexGuard};
use memory::Limits;
use prost::Message as _;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use rpc::errors::Error;

/// Maximum number of cached responses. Same as upstream.
const ENTRIES_MAX: usize = 2048;

/// Maximum size of all cached responses and their requests, as encoded: enough for 2048 responses of 64 KiB.
const BYTES_MAX: usize = 128 << 20;

/// The cache takes at most this fraction of the memory limit.
const LIMIT_DIVISOR: u64 = 8;

/// Longest key in the list of recent writes.
const WRITTEN_KEY_BYTES_MAX: usize = 1024;

/// Number of recent writes that are remembered for reads in progress. If there are more during a read, its response
/// is not cached.
const WRITES_MAX: usize = 1024;

/// A key interval: a single key, the keys up to an end, or all keys from `key` on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interval {
    pub(crate) key: Bytes,
    /// Empty for a single key, `\0` for no end.
    pub(crate) end: Bytes,
}

impl Interval {
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.reaches(&other.key) && other.reaches(&self.key)
    }

    /// Returns the start that all its keys have in common. Two intervals can overlap only if the stem of one begins with that of the other.
    fn stem(&self) -> Bytes {
        match self.end.as_ref() {
            b"" => self.key.clone(),
            b"\0" => Bytes::new(),
            end => self.key.slice(..common_length(&self.key, end)),
        }
    }

    /// Returns a short interval that contains this one, and shares no buffer with it.
    fn short_copy(&self) -> Self {
        let key = self.key.get(..WRITTEN_KEY_BYTES_MAX).unwrap_or(&self.key);
        let last = if self.end.is_empty() { &self.key } else { &self.end };
        let end: &[u8] = if last.len() > WRITTEN_KEY_BYTES_MAX { b"\0" } else { &self.end };
        Self { key: Bytes::copy_from_slice(key), end: Bytes::copy_from_slice(end) }
    }

    /// Whether the key lies before the end of the interval.
    fn reaches(&self, key: &Bytes) -> bool {
        match self.end.as_ref() {
            b"" => *key <= self.key,
            b"\0" => true,
            end => key.as_ref() < end,
        }
    }
}

fn common_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// The token of the client, and the encoded request.
type CacheKey = (Bytes, Bytes);

/// See the module.
#[derive(Debug)]
pub(crate) struct Cache {
    bytes_max: usize,
    /// Guards the entries; held only for a lookup or a change.
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Responses in order of their last use, the oldest first.
    entries: BTreeMap<u64, Entry>,
    /// Place of each response in `entries`.
    uses: HashMap<CacheKey, u64>,
    /// The responses for the latest revision, by the [stem](Interval::stem) of their interval.
    by_stem: BTreeMap<Bytes, BTreeSet<CacheKey>>,
    last_use: u64,
    size_bytes: usize,
    /// The most recently written intervals, numbered in order.
    writes: VecDeque<(u64, Interval)>,
    last_write: u64,
    compacted_revision: i64,
}

#[derive(Debug)]
struct Entry {
    cache_key: CacheKey,
    interval: Interval,
    /// Revision of the request; at most 0 for the latest.
    revision: i64,
    /// The encoded response.
    response: Bytes,
    size_bytes: usize,
}

/// The start of a read, as the number of the last write before it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket(u64);

impl Cache {
    pub(crate) fn new(limits: &Limits) -> Self {
        let share = usize::try_from(limits.total_bytes / LIMIT_DIVISOR).unwrap_or(usize::MAX);
        Self { bytes_max: share.min(BYTES_MAX), inner: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Returns the cached response to a request, if there is one.
    ///
    /// # Errors
    /// The revision is known to be compacted.
    pub(crate) fn get(
        &self,
        token: &Bytes,
        request: &RangeRequest,
    ) -> Result<Option<RangeResponse>, Error> {
        let mut inner = self.lock();
        if request.revision > 0 && request.revision < inner.compacted_revision {
            return Err(Error::Compacted);
        }
        let cache_key = cache_key(token, request);
        let Some(used) = inner.uses.get(&cache_key).copied() else { return Ok(None) };
        let Some(entry) = inner.entries.remove(&used) else { return Ok(None) };
        let response = entry.response.clone();
        inner.last_use += 1;
        let now = inner.last_use;
        inner.entries.insert(now, entry);
        inner.uses.insert(cache_key, now);
        drop(inner);
        // Cannot fail: `add` has encoded it.
        Ok(RangeResponse::decode(response).ok())
    }

    /// Returns a ticket for [`Cache::add`]. Take it before the read is sent.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.lock().last_write)
    }

    /// Caches a response, unless its keys may have been written since the read began.
    pub(crate) fn add(
        &self,
        ticket: Ticket,
        token: &Bytes,
        request: &RangeRequest,
        response: &RangeResponse,
    ) {
        let cache_key = cache_key(token, request);
        // The request is also kept as an interval and a stem.
        let size_bytes = response.encoded_len() + token.len() + 3 * cache_key.1.len();
        if size_bytes > self.bytes_max {
            return;
        }
        let (key, end) =
            (Bytes::copy_from_slice(&request.key), Bytes::copy_from_slice(&request.range_end));
        let interval = Interval { key, end };
        let may_expire = request.revision <= 0 && may_have_leases(request, response);
        let response = Bytes::from(response.encode_to_vec());
        let mut inner = self.lock();
        let is_compacted = request.revision > 0 && request.revision < inner.compacted_revision;
        let is_outdated = request.revision <= 0 && inner.was_written(&interval, ticket);
        if is_compacted || is_outdated {
            return;
        }
        if let Some(used) = inner.uses.get(&cache_key).copied() {
            inner.remove(used);
        }
        if may_expire {
            return;
        }
        inner.last_use += 1;
        let now = inner.last_use;
        inner.uses.insert(cache_key.clone(), now);
        inner.size_bytes += size_bytes;
        let revision = request.revision;
        if revision <= 0 {
            let stem = Bytes::copy_from_slice(&interval.stem());
            inner.by_stem.entry(stem).or_default().insert(cache_key.clone());
        }
        inner.entries.insert(now, Entry { cache_key, interval, revision, response, size_bytes });
        while inner.entries.len() > ENTRIES_MAX || inner.size_bytes > self.bytes_max {
            let Some(oldest) = inner.entries.keys().next().copied() else { break };
            inner.remove(oldest);
        }
    }

    /// Invalidates the responses that overlap these intervals, now and when the returned guard is dropped.
    pub(crate) fn write(&self, intervals: Vec<Interval>) -> Write<'_> {
        self.lock().invalidate(&intervals);
        Write { cache: self, intervals }
    }

    /// Removes the responses of revisions before the compacted one.
    pub(crate) fn compact(&self, revision: i64) {
        let mut inner = self.lock();
        inner.compacted_revision = inner.compacted_revision.max(revision);
        inner.remove_where(|entry| entry.revision > 0 && entry.revision < revision);
    }

    /// Returns the number of cached responses.
    pub(crate) fn len(&self) -> usize {
        self.lock().entries.len()
    }
}

impl Inner {
    fn remove(&mut self, used: u64) {
        if let Some(entry) = self.entries.remove(&used) {
            self.uses.remove(&entry.cache_key);
            let stem = entry.interval.stem();
            if let Some(same_stem) = self.by_stem.get_mut(&stem)
                && same_stem.remove(&entry.cache_key)
                && same_stem.is_empty()
            {
                self.by_stem.remove(&stem);
            }
            self.size_bytes = self.size_bytes.saturating_sub(entry.size_bytes);
        }
    }

    fn remove_where(&mut self, is_gone: impl Fn(&Entry) -> bool) {
        let gone: Vec<u64> = self
            .entries
            .iter()
            .filter(|(_, entry)| is_gone(entry))
            .map(|(used, _)| *used)
            .collect();
        for used in gone {
            self.remove(used);
        }
    }

    /// Returns the places in `entries` of the responses that a write to this interval changes.
    fn affected_by(&self, interval: &Interval) -> Vec<u64> {
        let stem = interval.stem();
        let longer = self.by_stem.range::<[u8], _>((Bound::Included(&stem[..]), Bound::Unbounded));
        let mut related = Vec::from_iter(longer.take_while(|(other, _)| other.starts_with(&stem)));
        // A stem with which this one begins is also at the start of all stems between the two. So each step can skip to a shorter one.
        let mut below = Bound::Excluded(&stem[..]);
        while let Some(found) = self.by_stem.range::<[u8], _>((Bound::Unbounded, below)).next_back()
        {
            let common = &stem[..common_length(found.0, &stem)];
            below = if common.len() == found.0.len() {
                related.push(found);
                Bound::Excluded(common)
            } else {
                Bound::Included(common)
            };
        }
        let places =
            related.into_iter().flat_map(|(_, keys)| keys).filter_map(|key| self.uses.get(key));
        places
            .copied()
            .filter(|place| {
                self.entries.get(place).is_some_and(|entry| entry.interval.overlaps(interval))
            })
            .collect()
    }

    fn invalidate(&mut self, intervals: &[Interval]) {
        for interval in intervals {
            for used in self.affected_by(interval) {
                self.remove(used);
            }
            self.last_write += 1;
            self.writes.push_back((self.last_write, interval.short_copy()));
            if self.writes.len() > WRITES_MAX {
                self.writes.pop_front();
            }
        }
    }

    fn was_written(&self, interval: &Interval, Ticket(began): Ticket) -> bool {
        let oldest = self.writes.front().map_or(self.last_write + 1, |(number, _)| *number);
        let is_forgotten = oldest > began + 1 && self.last_write > began;
        let mut since = self.writes.iter().rev().take_while(|(number, _)| *number > began);
        is_forgotten || since.any(|(_, written)| written.overlaps(interval))
    }
}

/// A write in progress. Dropping it invalidates its intervals again.
#[derive(Debug)]
pub(crate) struct Write<'a> {
    cache: &'a Cache,
    intervals: Vec<Interval>,
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.cache.lock().invalidate(&self.intervals);
    }
}

/// Keys that are only counted show no lease, and neither does `keys_only` from etcd 3.7 on.
fn may_have_leases(request: &RangeRequest, response: &RangeResponse) -> bool {
    response.count.unsigned_abs() > response.kvs.len() as u64
        || response.kvs.iter().any(|kv| kv.lease != 0 || request.keys_only)
}

/// Builds the key of a response. Linearizable and serializable reads share it, since the response to a linearizable
/// read answers both.
fn cache_key(token: &Bytes, request: &RangeRequest) -> CacheKey {
    let request = RangeRequest { serializable: true, ..request.clone() };
    (token.clone(), request.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(key: &'static str, end: &'static str, revision: i64) -> RangeRequest {
        let (key, range_end) = (key.into(), end.into());
        RangeRequest { key, range_end, revision, ..RangeRequest::default() }
    }

    fn interval(key: &'static str, end: &'static str) -> Interval {
        Interval { key: key.into(), end: end.into() }
    }

    /// A cache of 16 MiB.
    fn cache() -> Cache {
        Cache::new(&Limits::new(128 << 20))
    }

    fn fill(cache: &Cache, request: &RangeRequest) {
        let response =
            RangeResponse { count: 1, kvs: vec![Default::default()], ..RangeResponse::default() };
        cache.add(cache.ticket(), &Bytes::new(), request, &response);
    }

    fn has(cache: &Cache, request: &RangeRequest) -> bool {
        cache.get(&Bytes::new(), request).unwrap().is_some()
    }

    #[test]
    fn cache_write_invalidates_overlapping_ranges() {
        for (key, end, is_gone) in [
            ("b", "", true),
            ("a", "", false),
            ("a", "b", false),
            ("a", "c", true),
            ("a", "\0", true),
            ("c", "", true),
            ("d", "", false),
            ("c", "\0", true),
            ("d", "\0", false),
        ] {
            let cache = cache();
            let cached = request("b", "d", 0);
            fill(&cache, &cached);
            drop(cache.write(vec![interval(key, end)]));
            assert_eq!(has(&cache, &cached), !is_gone, "{key} {end:?}");
        }
    }

    #[test]
    fn cache_write_invalidates_exactly_the_overlapping_responses_among_many() {
        let keys = ["\0", "a", "aa", "aab", "ab", "aba", "abb", "b", "ba"];
        let pairs =
            keys.iter().flat_map(|key| [""].iter().chain(&keys).map(move |end| (*key, *end)));
        let all =
            Vec::from_iter(pairs.filter(|(key, end)| end.len() <= 1 && *end < "a" || end > key));
        for (key, end) in &all {
            let cache = cache();
            all.iter().for_each(|(key, end)| fill(&cache, &request(key, end, 0)));
            drop(cache.write(vec![interval(key, end)]));
            for cached in &all {
                let is_changed = interval(key, end).overlaps(&interval(cached.0, cached.1));
                assert_eq!(
                    has(&cache, &request(cached.0, cached.1, 0)),
                    !is_changed,
                    "{key} {end} {cached:?}"
                );
            }
            drop(cache.write(vec![interval("\0", "\0")]));
            assert!(cache.lock().by_stem.is_empty());
        }
    }

    #[test]
    fn cache_does_not_keep_a_read_that_overlapped_with_a_write() {
        let cache = cache();
        let (mine, others) = (request("a", "", 0), request("b", "", 0));
        let ticket = cache.ticket();
        let write = cache.write(vec![interval("a", "")]);
        let response = RangeResponse::default();
        cache.add(ticket, &Bytes::new(), &mine, &response);
        cache.add(ticket, &Bytes::new(), &others, &response);
        assert!(!has(&cache, &mine) && has(&cache, &others));
        // A read that begins during the write may be cached until the write has finished.
        fill(&cache, &mine);
        assert!(has(&cache, &mine));
        drop(write);
        assert!(!has(&cache, &mine));
        // After this many writes the relevant one may have been forgotten.
        let ticket = cache.ticket();
        for _ in 0..WRITES_MAX {
            drop(cache.write(vec![interval("z", "")]));
        }
        cache.add(ticket, &Bytes::new(), &mine, &response);
        assert!(!has(&cache, &mine));
    }

    #[test]
    fn write_removes_a_read_at_a_negative_revision() {
        let (cache, newest) = (cache(), request("a", "", -1));
        fill(&cache, &newest);
        assert!(has(&cache, &newest));
        drop(cache.write(vec![interval("a", "")]));
        assert!(!has(&cache, &newest));
    }

    #[test]
    fn cache_keeps_reads_of_old_revisions_until_compaction() {
        let cache = cache();
        let past = request("a", "", 5);
        fill(&cache, &past);
        drop(cache.write(vec![interval("a", "")]));
        assert!(has(&cache, &past));
        cache.compact(6);
        assert_eq!(cache.get(&Bytes::new(), &past), Err(Error::Compacted));
        fill(&cache, &past);
        assert_eq!(cache.len(), 0);
        // Reads at the compacted revision itself are still valid.
        let edge = request("a", "", 6);
        fill(&cache, &edge);
        assert!(has(&cache, &edge));
    }

    #[test]
    fn cache_removes_the_least_recently_used_response_first() {
        let cache = cache();
        for revision in 1..=2048 {
            fill(&cache, &request("a", "", revision));
        }
        assert!(has(&cache, &request("a", "", 1)));
        fill(&cache, &request("b", "", 0));
        assert_eq!(cache.len(), ENTRIES_MAX);
        assert!(has(&cache, &request("a", "", 1)));
        assert!(!has(&cache, &request("a", "", 2)));
    }

    #[test]
    fn cache_does_not_grow_when_a_read_is_repeated() {
        let cache = cache();
        let size = || {
            let inner = cache.lock();
            (inner.entries.len(), inner.uses.len(), inner.size_bytes)
        };
        fill(&cache, &request("a", "", 0));
        let once = size();
        for _ in 0..100 {
            fill(&cache, &request("a", "", 0));
        }
        assert_eq!(size(), once);
        drop(cache.write(vec![interval("a", "")]));
        assert_eq!(size(), (0, 0, 0));
    }

    #[test]
    fn cache_keeps_no_slice_of_a_message() {
        let cache = cache();
        let message = Bytes::from(vec![b'k'; 100_000]);
        let (short, long) = (message.slice(..1), message.slice(..50_000));
        let ticket = cache.ticket();
        for (key, end) in [(&short, &Bytes::new()), (&long, &Bytes::new()), (&short, &long)] {
            drop(cache.write(vec![Interval { key: key.clone(), end: end.clone() }]));
        }
        let kept = |(_, written): &(u64, Interval)| written.key.len() + written.end.len();
        assert!(cache.lock().writes.iter().map(kept).sum::<usize>() < 3 * WRITTEN_KEY_BYTES_MAX);
        let read = RangeRequest { key: long, ..RangeRequest::default() };
        let kvs = vec![proto::mvccpb::KeyValue { value: short, ..Default::default() }];
        let response = RangeResponse { kvs, ..RangeResponse::default() };
        // The write of the long key is remembered.
        cache.add(ticket, &Bytes::new(), &read, &response);
        assert!(!has(&cache, &read));
        cache.add(cache.ticket(), &Bytes::new(), &read, &response);
        assert_eq!(cache.get(&Bytes::new(), &read), Ok(Some(response)));
        drop(read);
        assert!(message.is_unique());
    }

    #[test]
    fn cache_counts_requests_against_its_share_of_the_memory_limit() {
        let cache = cache();
        for revision in 1..=10 {
            let key = vec![b'k'; 1 << 20].into();
            fill(&cache, &RangeRequest { key, revision, ..RangeRequest::default() });
        }
        assert_eq!(cache.len(), 5);
    }

    #[test]
    fn cache_separates_responses_by_token_and_options() {
        let cache = cache();
        let asked = RangeRequest { limit: 1, ..request("a", "", 0) };
        fill(&cache, &asked);
        assert!(has(&cache, &RangeRequest { serializable: true, ..asked.clone() }));
        assert!(!has(&cache, &request("a", "", 0)));
        assert_eq!(cache.get(&Bytes::from_static(b"token"), &asked), Ok(None));
    }
}
