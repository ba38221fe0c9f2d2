//! Tracks which keys are owned and what they contain, and answers requests from that.
//!
//! ```text
//!   read ─► Acquiring ──► Held ──revoked, least used, unknown outcome──► Releasing ──lease key deleted──► gone
//!               └─ owned by another client ─► cooling down ─► gone
//! ```
//!
//! The content of an owned key is either known or not. Each write that begins removes it, and gives the key a new generation.
//! Content that was read in an earlier generation is not stored. So if the content is known, it is what the cluster has.

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::ops::Bound;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::prefix_end;
use memory::Limits;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response as Answer;
use proto::etcdserverpb::{
    Compare, RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;

use crate::cache::Interval;

/// Maximum number of owned keys. Each has a lease key in the cluster, and 8192 of them can be created, and deleted
/// with the lease, at an acceptable cost.
const KEYS_MAX: usize = 8192;

/// Maximum size of all keys and values in memory: enough for 8192 values of 8 KiB.
const BYTES_MAX: usize = 64 << 20;

/// They take at most this fraction of the memory limit.
const LIMIT_DIVISOR: u64 = 16;

/// How long the proxy waits before it tries to acquire a key that another client owns or wanted. Same as upstream.
const COOLING: Duration = Duration::from_secs(2);

/// Maximum number of keys that cool down. Beyond it the oldest one is dropped, and may be acquired again early.
const COOLING_MAX: usize = 4096;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Keys {
    /// Prefix of the lease keys, which are never owned themselves.
    prefix: Bytes,
    session: Option<Session>,
    /// Number of sessions so far, which identifies the current one.
    sessions: u64,
    entries: BTreeMap<Bytes, Entry>,
    /// Keys that can be given up, in order of their last use.
    uses: BTreeMap<u64, Bytes>,
    last_use: u64,
    /// Shared by all keys, so that a key that is acquired again never reuses a generation.
    last_generation: u64,
    size_bytes: usize,
    bytes_max: usize,
    /// Intervals of the writes in progress.
    writes: BTreeMap<u64, Vec<Interval>>,
    last_write: u64,
    /// When a key that cools down may be acquired again, by key and by time.
    cooling: BTreeMap<Bytes, Instant>,
    cooling_by_time: VecDeque<(Instant, Bytes)>,
    /// Keys whose lease keys have to be deleted, with their create revisions. At most as many as there are entries
    /// and unprocessed revocations.
    releases: BTreeMap<Bytes, i64>,
    /// Header with the highest revision that the cluster has sent.
    header: Option<ResponseHeader>,
}

#[derive(Debug, Clone, Copy)]
struct Session {
    lease: i64,
    valid_until: Instant,
    /// The revision that the watch has to reach before the next renewal counts; `None` if it has reached it.
    expected_progress: Option<i64>,
}

#[derive(Debug)]
struct Entry {
    phase: Phase,
    /// Changes with each write that begins.
    generation: u64,
    /// Generation at the creation of the entry. An acquisition with an earlier one belongs to an entry that has been removed.
    first_generation: u64,
    content: Option<Content>,
    /// Its place in `uses`; 0 for none.
    used: u64,
}

/// The key-value pair of a key; `None` if the key does not exist.
type Content = Option<KeyValue>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The key is being acquired. A lease key that is older than this revision is known to be deleted or revoked.
    Acquiring { void_before: i64 },
    /// The key is owned. `revision` is the create revision of its lease key.
    Held { revision: i64, is_refreshing: bool },
    /// The lease key is being deleted.
    Releasing { revision: i64 },
}

/// How to answer a read.
#[derive(Debug)]
pub(super) enum Read {
    /// Answered from memory.
    Answer(RangeResponse),
    /// Read the key and try to own it, with this session's lease. Report the result to [`Keys::acquired`].
    Acquire { lease: i64, ticket: Acquisition },
    /// Send the read to the cluster as it is.
    Pass,
}

/// A ticket for an acquisition in progress.
#[derive(Debug)]
pub(super) struct Acquisition {
    key: Bytes,
    session: u64,
    generation: u64,
}

/// A key that this session owns: the create revision of its lease key, and its content.
#[derive(Debug)]
pub(super) struct Owned {
    pub(super) revision: i64,
    pub(super) content: Option<KeyValue>,
}

/// A write in progress. Must be returned to [`Keys::written`], [`Keys::not_written`] or [`Keys::perhaps_written`].
#[derive(Debug)]
pub(super) struct PendingWrite {
    id: u64,
    session: u64,
    intervals: Vec<Interval>,
    /// `intervals`, and the keys whose lease keys lie in them.
    touched: Vec<Interval>,
    /// The content of the owned keys when the write began, with their generations.
    known: BTreeMap<Bytes, (u64, Option<Content>)>,
}

impl PendingWrite {
    pub(super) fn intervals(&self) -> &[Interval] {
        &self.intervals
    }
}

/// A change that a write has made.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Put {
        key: Bytes,
        /// `None` keeps the value.
        value: Option<Bytes>,
        /// `None` keeps the lease.
        lease: Option<i64>,
    },
    Delete(Interval),
}

impl Keys {
    pub(super) fn new(prefix: Bytes, limits: &Limits) -> Self {
        let share = usize::try_from(limits.total_bytes / LIMIT_DIVISOR).unwrap_or(usize::MAX);
        Self { prefix, bytes_max: share.min(BYTES_MAX), ..Self::default() }
    }

    // Sessions ------------------------------------------------------------------------------------------------------------

    pub(super) fn start(&mut self, lease: i64, valid_until: Instant) {
        self.forget();
        self.sessions += 1;
        self.session = Some(Session { lease, valid_until, expected_progress: None });
    }

    /// Extends the session after its lease was renewed, and expects new progress from the watch. Returns false, and extends
    /// nothing, if the watch has not made the progress expected before: other clients may have revoked keys unnoticed.
    pub(super) fn renewed(&mut self, valid_until: Instant) -> bool {
        let seen = self.header.map_or(0, |header| header.revision);
        let Some(session) = &mut self.session else { return false };
        let has_progressed = session.expected_progress.is_none();
        if has_progressed {
            session.valid_until = session.valid_until.max(valid_until);
            session.expected_progress = Some(seen);
        }
        has_progressed
    }

    /// The watch has delivered all events up to this revision.
    pub(super) fn progressed(&mut self, revision: i64) {
        if let Some(session) = &mut self.session {
            session.expected_progress =
                session.expected_progress.filter(|wanted| revision < *wanted);
        }
    }

    /// Ends the session. Returns whether there was one.
    pub(super) fn end(&mut self) -> bool {
        self.forget();
        self.session.take().is_some()
    }

    fn forget(&mut self) {
        self.entries.clear();
        self.uses.clear();
        self.releases.clear();
        self.size_bytes = 0;
    }

    /// Returns the session's lease, unless it may have expired.
    pub(super) fn lease(&self, now: Instant) -> Option<i64> {
        self.session.filter(|session| now < session.valid_until).map(|session| session.lease)
    }

    /// Notes the revision of a response. The known content is also the content at that revision.
    pub(super) fn see(&mut self, header: Option<&ResponseHeader>) {
        let seen = self.header.map_or(0, |header| header.revision);
        if let Some(header) = header.filter(|header| header.revision >= seen) {
            self.header = Some(*header);
        }
    }

    // Reads ---------------------------------------------------------------------------------------------------------------

    pub(super) fn read(&mut self, request: &RangeRequest, now: Instant) -> Read {
        let Some(lease) = self.lease(now).filter(|_| reads_latest_of_one_key(request)) else {
            return Read::Pass;
        };
        if let Some(content) = self.content(&request.key) {
            let response = answer(request, content, self.header);
            self.touch(&request.key);
            return Read::Answer(response);
        }
        let is_below_prefix = request.key.starts_with(&self.prefix);
        if request.serializable || is_below_prefix || self.is_being_written(&request.key) {
            return Read::Pass;
        }
        let generation = match self.entries.get_mut(&request.key) {
            Some(entry) => {
                let Phase::Held { is_refreshing, .. } = &mut entry.phase else {
                    return Read::Pass;
                };
                if std::mem::replace(is_refreshing, true) {
                    return Read::Pass;
                }
                entry.generation
            }
            None => match self.begin(&request.key, now) {
                Some(generation) => generation,
                None => return Read::Pass,
            },
        };
        let ticket = Acquisition { key: request.key.clone(), session: self.sessions, generation };
        Read::Acquire { lease, ticket }
    }

    /// Creates an entry for a key that should be acquired, and returns its generation. `None` if the key is cooling
    /// down or there is no room.
    fn begin(&mut self, key: &Bytes, now: Instant) -> Option<u64> {
        if self.is_cooling(key, now) {
            return None;
        }
        if self.entries.len() >= KEYS_MAX {
            // There is room once that key's lease key is deleted.
            self.release_least_used();
            return None;
        }
        let phase = Phase::Acquiring { void_before: 0 };
        self.last_generation += 1;
        let generation = self.last_generation;
        let entry =
            Entry { phase, generation, first_generation: generation, content: None, used: 0 };
        self.entries.insert(copy(key), entry);
        Some(generation)
    }

    /// Handles an acquisition with an unknown outcome. If it created a lease key, the next acquisition finds it, or
    /// another client revokes it.
    pub(super) fn perhaps_acquired(&mut self, ticket: &Acquisition) {
        if self.session.is_none() || ticket.session != self.sessions {
            return;
        }
        let entry = self.entries.get_mut(&ticket.key);
        let entry = entry.filter(|entry| entry.first_generation <= ticket.generation);
        match entry.map(|entry| &mut entry.phase) {
            Some(Phase::Acquiring { .. }) => self.remove(&ticket.key),
            Some(Phase::Held { is_refreshing, .. }) => *is_refreshing = false,
            Some(Phase::Releasing { .. }) | None => {}
        }
    }

    /// Handles the result of an acquisition. `owned` is `None` if this session does not own the key.
    pub(super) fn acquired(&mut self, ticket: Acquisition, owned: Option<Owned>, now: Instant) {
        let Acquisition { key, session, generation } = ticket;
        if self.session.is_none() || session != self.sessions {
            return;
        }
        let entry = self.entries.get_mut(&key);
        let Some(entry) = entry.filter(|entry| entry.first_generation <= generation) else {
            return;
        };
        let is_void = match entry.phase {
            Phase::Acquiring { void_before } => {
                owned.as_ref().is_none_or(|owned| owned.revision < void_before)
            }
            Phase::Held { .. } => owned.is_none(),
            Phase::Releasing { .. } => return,
        };
        let Some(Owned { revision, content }) = owned.filter(|_| !is_void) else {
            self.remove(&key);
            self.cool(key, now);
            return;
        };
        entry.phase = Phase::Held { revision, is_refreshing: false };
        if entry.generation == generation {
            self.hold(&key, content);
        }
        self.touch(&key);
    }

    /// Answers a transaction if the content of all its keys is known.
    pub(super) fn evaluate(&mut self, txn: &TxnRequest, now: Instant) -> Option<TxnResponse> {
        self.lease(now)?;
        let holds = |compare: &Compare| {
            let content = self.content(&compare.key).filter(|_| compare.range_end.is_empty());
            compares(compare, content?)
        };
        let mut succeeded = true;
        for compare in &txn.compare {
            // No early exit: the content of all compared keys must be known.
            succeeded &= holds(compare)?;
        }
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let mut responses = Vec::with_capacity(branch.len());
        for op in branch {
            let Some(Op::RequestRange(range)) = &op.request else { return None };
            let content = self.content(&range.key).filter(|_| reads_latest_of_one_key(range))?;
            let response = answer(range, content, self.header);
            responses.push(ResponseOp { response: Some(Answer::ResponseRange(response)) });
        }
        if responses.is_empty() {
            return None;
        }
        for op in branch {
            if let Some(Op::RequestRange(range)) = &op.request {
                self.touch(&range.key);
            }
        }
        Some(TxnResponse { header: self.header, succeeded, responses })
    }

    fn content(&self, key: &Bytes) -> Option<&Content> {
        self.entries.get(key)?.content.as_ref()
    }

    // Writes --------------------------------------------------------------------------------------------------------------

    /// Begins a write. Until it is returned, no key in these intervals is answered from memory or acquired.
    pub(super) fn write(&mut self, intervals: Vec<Interval>) -> PendingWrite {
        // A client can delete lease keys directly, which ends the ownership of their keys.
        let owners = intervals.iter().filter_map(|interval| self.keys_of_lease_keys(interval));
        let touched: Vec<Interval> = intervals.iter().cloned().chain(owners).collect();
        let mut known = BTreeMap::new();
        let mut size_bytes = self.size_bytes;
        for interval in &touched {
            for (key, entry) in self.entries.range_mut(bounds(interval)) {
                // The key may lie in two intervals.
                let btree_map::Entry::Vacant(place) = known.entry(key.clone()) else { continue };
                let content = entry.content.take();
                size_bytes -= content.as_ref().map_or(0, |content| size_of_content(key, content));
                self.last_generation += 1;
                entry.generation = self.last_generation;
                place.insert((entry.generation, content));
            }
        }
        self.size_bytes = size_bytes;
        self.last_write += 1;
        let id = self.last_write;
        self.writes.insert(id, touched.clone());
        PendingWrite { id, session: self.sessions, intervals, touched, known }
    }

    /// Returns the interval of the keys whose lease keys lie in `interval`.
    fn keys_of_lease_keys(&self, interval: &Interval) -> Option<Interval> {
        let Self { prefix, .. } = self;
        let lease_keys = Interval { key: prefix.clone(), end: prefix_end(prefix) };
        if !interval.overlaps(&lease_keys) {
            return None;
        }
        let below = |bound: &Bytes| {
            let is_below = bound.starts_with(prefix);
            if is_below { bound.slice(prefix.len()..) } else { Bytes::new() }
        };
        let end = match interval.end.as_ref() {
            b"" => Bytes::new(),
            _ if interval.end.starts_with(prefix) => below(&interval.end),
            _ => Bytes::from_static(b"\0"),
        };
        Some(Interval { key: below(&interval.key), end })
    }

    /// Handles the deletion of all lease keys in an interval, at revision `at`.
    fn deleted_within(&mut self, interval: &Interval, at: i64) {
        let Some(owned) = self.keys_of_lease_keys(interval) else { return };
        let keys: Vec<Bytes> =
            self.entries.range(bounds(&owned)).map(|(key, _)| key.clone()).collect();
        for key in keys {
            let lease_key = Bytes::from([self.prefix.as_ref(), &key].concat());
            if interval.overlaps(&Interval { key: lease_key, end: Bytes::new() }) {
                self.deleted(&key, at);
            }
        }
    }

    /// Returns the create revision of the key's lease key if the key is owned, otherwise 0. When the key is written,
    /// there must be no other lease key.
    pub(super) fn guard(&self, key: &Bytes) -> i64 {
        match self.entries.get(key).map(|entry| entry.phase) {
            Some(Phase::Held { revision, .. }) => revision,
            Some(Phase::Acquiring { .. } | Phase::Releasing { .. }) | None => 0,
        }
    }

    /// The write has taken effect.
    pub(super) fn written(&mut self, writing: PendingWrite, revision: i64, effects: &[Effect]) {
        self.give_back(writing, |key, content| after(effects, revision, key, content));
        for effect in effects {
            if let Effect::Put { key, lease: Some(lease), .. } = effect
                && *lease != 0
            {
                self.release(key);
            }
            if let Effect::Delete(interval) = effect {
                self.deleted_within(interval, revision);
            }
        }
    }

    /// The write has not taken effect, and never will.
    pub(super) fn not_written(&mut self, writing: PendingWrite) {
        self.give_back(writing, |_, content| Some(content));
    }

    fn give_back(
        &mut self,
        writing: PendingWrite,
        change: impl Fn(&Bytes, Content) -> Option<Content>,
    ) {
        self.writes.remove(&writing.id);
        if writing.session != self.sessions {
            return;
        }
        for (key, (generation, content)) in writing.known {
            let is_current =
                self.entries.get(&key).is_some_and(|entry| entry.generation == generation);
            if let Some(content) = content.filter(|_| is_current).and_then(|c| change(&key, c)) {
                self.hold(&key, content);
            }
        }
    }

    /// The write may have taken effect, or may still do so. The keys that it affects are given up.
    pub(super) fn perhaps_written(&mut self, writing: PendingWrite) {
        self.writes.remove(&writing.id);
        for interval in &writing.touched {
            let keys: Vec<Bytes> =
                self.entries.range(bounds(interval)).map(|(key, _)| key.clone()).collect();
            for key in keys {
                self.release(&key);
            }
        }
    }

    fn is_being_written(&self, key: &Bytes) -> bool {
        let one = Interval { key: key.clone(), end: Bytes::new() };
        self.writes.values().flatten().any(|interval| interval.overlaps(&one))
    }

    // Changes of lease keys -----------------------------------------------------------------------------------------------

    /// Another client wants the key: it revoked, at revision `at`, the lease key that was created at revision `created`.
    pub(super) fn revoked(&mut self, key: Bytes, created: i64, at: i64, now: Instant) {
        match self.entries.get_mut(&key).map(|entry| &mut entry.phase) {
            Some(Phase::Acquiring { void_before }) => *void_before = at.max(*void_before),
            // The event concerns an earlier lease key of this name.
            Some(Phase::Held { revision, .. } | Phase::Releasing { revision })
                if created < *revision =>
            {
                return;
            }
            Some(Phase::Held { .. }) => self.release(&key),
            Some(Phase::Releasing { .. }) | None => {}
        }
        // Also if the key has no entry: the read that acquired it may have been abandoned.
        self.releases.insert(key.clone(), created);
        self.cool(key, now);
    }

    /// The lease key of `key` was deleted at revision `at`.
    pub(super) fn deleted(&mut self, key: &Bytes, at: i64) {
        match self.entries.get_mut(key).map(|entry| &mut entry.phase) {
            Some(Phase::Acquiring { void_before }) => *void_before = at.max(*void_before),
            Some(Phase::Held { revision, .. } | Phase::Releasing { revision })
                if *revision < at =>
            {
                self.remove(key);
            }
            Some(Phase::Held { .. } | Phase::Releasing { .. }) | None => {}
        }
    }

    /// Returns the next key whose lease key has to be deleted, with the create revision. Report the deletion to
    /// [`Keys::released`].
    pub(super) fn next_release(&mut self) -> Option<(Bytes, i64)> {
        self.releases.pop_first()
    }

    /// The lease key with this create revision does not exist any more.
    pub(super) fn released(&mut self, key: &Bytes, created: i64) {
        let phase = self.entries.get(key).map(|entry| entry.phase);
        if phase == Some(Phase::Releasing { revision: created }) {
            self.remove(key);
        }
    }

    pub(super) fn has_releases(&self) -> bool {
        !self.releases.is_empty()
    }

    // Entries -------------------------------------------------------------------------------------------------------------

    fn touch(&mut self, key: &Bytes) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        self.uses.remove(&entry.used);
        if matches!(entry.phase, Phase::Held { .. }) {
            self.last_use += 1;
            entry.used = self.last_use;
            self.uses.insert(self.last_use, copy(key));
        }
    }

    fn hold(&mut self, key: &Bytes, content: Content) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if !matches!(entry.phase, Phase::Held { .. }) {
            return;
        }
        let size = |content: &Option<Content>| {
            content.as_ref().map_or(0, |content| size_of_content(key, content))
        };
        self.size_bytes -= size(&entry.content);
        let copied =
            |pair: KeyValue| KeyValue { key: copy(&pair.key), value: copy(&pair.value), ..pair };
        entry.content = Some(content.map(copied));
        self.size_bytes += size(&entry.content);
        while self.size_bytes > self.bytes_max && self.release_least_used() {}
    }

    fn release_least_used(&mut self) -> bool {
        let Some(key) = self.uses.first_key_value().map(|(_, key)| key.clone()) else {
            return false;
        };
        self.release(&key);
        true
    }

    /// Gives up a key: forgets its content, and schedules the deletion of its lease key.
    fn release(&mut self, key: &Bytes) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let Phase::Held { revision, .. } = entry.phase else { return };
        entry.phase = Phase::Releasing { revision };
        let content = entry.content.take();
        self.size_bytes -= content.map_or(0, |content| size_of_content(key, &content));
        self.uses.remove(&entry.used);
        self.releases.insert(key.clone(), revision);
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(entry) = self.entries.remove(key) {
            let content = entry.content.as_ref();
            self.size_bytes -= content.map_or(0, |content| size_of_content(key, content));
            self.uses.remove(&entry.used);
        }
    }

    fn is_cooling(&self, key: &Bytes, now: Instant) -> bool {
        self.cooling.get(key).is_some_and(|until| now < *until)
    }

    fn cool(&mut self, key: Bytes, now: Instant) {
        while let Some((until, cooled)) = self
            .cooling_by_time
            .pop_front_if(|(until, _)| *until <= now || self.cooling.len() >= COOLING_MAX)
        {
            // The key may have started to cool down again.
            if self.cooling.get(&cooled) == Some(&until) {
                self.cooling.remove(&cooled);
            }
        }
        let until = now + COOLING;
        let key = copy(&key);
        self.cooling.insert(key.clone(), until);
        self.cooling_by_time.push_back((until, key));
    }
}

/// Whether a request reads the latest revision of a single key, with valid options.
fn reads_latest_of_one_key(request: &RangeRequest) -> bool {
    let is_sound = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    request.range_end.is_empty() && request.revision == 0 && is_sound
}

fn bounds(interval: &Interval) -> (Bound<Bytes>, Bound<Bytes>) {
    let Interval { key, end } = interval;
    match end.as_ref() {
        b"" => (Bound::Included(key.clone()), Bound::Included(key.clone())),
        b"\0" => (Bound::Included(key.clone()), Bound::Unbounded),
        // An interval whose end is not after its start is empty; `BTreeMap::range` would panic.
        end if end <= key.as_ref() => {
            (Bound::Excluded(Bytes::new()), Bound::Included(Bytes::new()))
        }
        _ => (Bound::Included(key.clone()), Bound::Excluded(end.clone())),
    }
}

fn size_of_content(key: &Bytes, content: &Content) -> usize {
    // The key is stored in two tables and in its pair.
    3 * key.len() + content.as_ref().map_or(0, |pair| pair.value.len())
}

/// Returns the content of a key after a write at this revision; `None` if it is unknown.
fn after(effects: &[Effect], revision: i64, key: &Bytes, before: Content) -> Option<Content> {
    let mut content = before;
    for effect in effects {
        match effect {
            Effect::Put { key: put, value, lease } if put == key => {
                let old = content.take();
                let (create_revision, version) =
                    old.as_ref().map_or((revision, 0), |pair| (pair.create_revision, pair.version));
                let value = match (value, old) {
                    (Some(value), _) => value.clone(),
                    (None, Some(old)) => old.value,
                    (None, None) => return None,
                };
                content = Some(KeyValue {
                    key: key.clone(),
                    create_revision,
                    mod_revision: revision,
                    version: version + 1,
                    value,
                    // An owned key has no lease.
                    lease: lease.unwrap_or(0),
                });
            }
            Effect::Delete(interval) => {
                let one = Interval { key: key.clone(), end: Bytes::new() };
                if interval.overlaps(&one) {
                    content = None;
                }
            }
            Effect::Put { .. } => {}
        }
    }
    Some(content)
}

/// Builds the response to a read of a single key, as a member does.
pub(super) fn answer(
    request: &RangeRequest,
    content: &Content,
    header: Option<ResponseHeader>,
) -> RangeResponse {
    let count = i64::from(content.is_some());
    let is_within = |revision: i64, min: i64, max: i64| {
        (min == 0 || min <= revision) && (max == 0 || revision <= max)
    };
    let pair = content.as_ref().filter(|pair| {
        !request.count_only
            && is_within(pair.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && is_within(
                pair.create_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
    });
    let kvs = pair.map(|pair| {
        let value = if request.keys_only { Bytes::new() } else { pair.value.clone() };
        KeyValue { value, ..pair.clone() }
    });
    RangeResponse { header, kvs: kvs.into_iter().collect(), more: false, count }
}

/// Evaluates a comparison with the content of its key; `None` if the comparison is malformed.
fn compares(compare: &Compare, content: &Content) -> Option<bool> {
    let result = CompareResult::try_from(compare.result).ok()?;
    let target = CompareTarget::try_from(compare.target).ok()?;
    let union = compare.target_union.as_ref();
    let number =
        |field: fn(&KeyValue) -> i64, wanted: i64| content.as_ref().map_or(0, field).cmp(&wanted);
    let ordering = match (target, union) {
        (CompareTarget::Value, union) => {
            // Every comparison of values fails if the key does not exist.
            let Some(pair) = content else { return Some(false) };
            let wanted: &[u8] = match union {
                Some(TargetUnion::Value(value)) => value,
                _ => &[],
            };
            pair.value.as_ref().cmp(wanted)
        }
        (CompareTarget::Version, Some(TargetUnion::Version(wanted))) => {
            number(|pair| pair.version, *wanted)
        }
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(wanted))) => {
            number(|pair| pair.create_revision, *wanted)
        }
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(wanted))) => {
            number(|pair| pair.mod_revision, *wanted)
        }
        (CompareTarget::Lease, Some(TargetUnion::Lease(wanted))) => {
            number(|pair| pair.lease, *wanted)
        }
        // Leave malformed comparisons to the members.
        _ => return None,
    };
    Some(match result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::NotEqual => ordering.is_ne(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
    })
}

/// Copies bytes that are kept for long. A decoded key or value is a slice that keeps its whole message in memory.
fn copy(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
