//! The logs of the member's chains: turns applied entries into segments, and holds them until they are uploaded.
//!
//! ```text
//!  prepare        begin               published                         interrupt, end_all, or the next chain is published
//!     │ entries     │ segments wait       │ segments are uploaded          │ the remaining segments are uploaded
//!     ▼ are held    ▼                     ▼ ("live")                       ▼
//! ```
//!
//! The feed opens before the database is committed for the full backup, so no entry is missing between the two. While the next
//! full backup is uploaded, both the live chain and the new one get every entry.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use backup_format::{ChainId, FormatError, Name, Point, STEP_BACK_MAX, SegmentBuilder, Time};
use bytes::Bytes;

use super::coverage::Coverage;
use super::feed::{AppliedEntry, Feed};
use super::retry::Retry;
use super::{Capture, Clock, Settings, continuation, secrets};

/// Longest delay after a failed upload.
const UPLOAD_DELAY_MAX: Duration = Duration::from_secs(10);

/// A segment or mark that waits for its upload.
#[derive(Debug)]
struct Waiting {
    name: Name,
    bytes: Bytes,
    /// When its first entry was taken from the feed.
    since: Duration,
}

#[derive(Debug)]
struct Chain {
    id: ChainId,
    is_published: bool,
    /// `None` after the chain has ended.
    builder: Option<SegmentBuilder>,
    /// The state after the last entry.
    last: Point,
    /// Term of the last entry.
    term: u64,
    /// The last entry of the current segment that has a request.
    last_request: Option<raft::Entry>,
    /// When the builder got its first entry.
    building_since: Duration,
    waiting: VecDeque<Waiting>,
    /// The latest time in the backup, or in a segment or mark that was queued. No later entry is dated before it.
    timed_until: Time,
    /// The span to record as untimed, before the next object that reaches into it.
    untimed: Option<(Time, Time)>,
    /// The end of the last uploaded segment, or the full backup.
    uploaded: Point,
    retry: Retry,
    retry_at: Duration,
}

impl Chain {
    /// Appends the entries that the chain does not have yet, and a time mark.
    fn append(
        &mut self,
        entries: &[AppliedEntry],
        (now, time): (Duration, Time),
        segment_bytes: usize,
    ) -> Result<(), FormatError> {
        let time = time.max(self.timed_until);
        for AppliedEntry { entry, revision } in entries {
            let Some(builder) = &mut self.builder else { break };
            if entry.index.0 <= self.last.index {
                continue;
            }
            if builder.is_empty() {
                self.building_since = now;
            }
            builder.push(entry)?;
            if entry.kind == raft::EntryKind::Normal && !entry.data.is_empty() {
                self.last_request = Some(entry.clone());
                if machine::is_v2_write(&entry.data) {
                    builder.mark_v2_write();
                }
            }
            if std::mem::replace(&mut self.term, entry.term.0) != entry.term.0 {
                let name = Name::Term(self.id, entry.index.0, entry.term.0);
                self.waiting.push_back(Waiting {
                    name,
                    bytes: Bytes::new(),
                    since: self.building_since,
                });
            }
            self.last = Point { index: entry.index.0, revision: *revision, time };
            if builder.is_full() || builder.len_bytes() >= segment_bytes {
                self.cut();
            }
        }
        if let Some(builder) = &mut self.builder {
            builder.mark(self.last);
        }
        Ok(())
    }

    fn cut(&mut self) {
        let Point { time, revision, .. } = self.last;
        let segment = self.builder.as_mut().and_then(|builder| builder.finish(time, revision));
        if let Some((name, bytes)) = segment {
            let mark = self.last_request.take().as_ref().and_then(continuation::request_mark);
            self.waiting.extend(mark.map(|mark| Waiting {
                name: Name::Request(self.id, mark),
                bytes: Bytes::new(),
                since: self.building_since,
            }));
            self.queue(
                Waiting { name: Name::Segment(name), bytes, since: self.building_since },
                name.end.time,
            );
        }
    }

    fn queue(&mut self, object: Waiting, until: Time) {
        let untimed = self.untimed.take().map(|(from, to)| Name::Untimed(self.id, from, to));
        self.waiting.extend(untimed.map(|name| Waiting {
            name,
            bytes: Bytes::new(),
            since: object.since,
        }));
        self.waiting.push_back(object);
        self.timed_until = self.timed_until.max(until);
    }

    /// Queues an idle mark, if that extends the chain by more than `step`.
    fn mark_idle(&mut self, coverage: &Coverage, step: Duration, now: Duration) {
        if self.builder.as_ref().is_some_and(SegmentBuilder::is_empty)
            && let Some(time) = coverage.idle_time(self.last.index)
            && time.since(self.timed_until) > step
        {
            let name = Name::Idle(self.id, Point { time, ..self.last });
            self.queue(Waiting { name, bytes: Bytes::new(), since: now }, time);
        }
    }

    /// Queues the mark for a step back of the clock. Until the clock has caught up, entries are dated just after all earlier ones.
    fn mark_step_back(&mut self, from: Time, to: Time, now: Duration) {
        self.cut();
        let from = Time(from.0 + 1).max(self.timed_until);
        let name = Name::StepBack(self.id, from, to);
        self.queue(Waiting { name, bytes: Bytes::new(), since: now }, from);
    }

    fn end(&mut self) {
        self.cut();
        self.builder = None;
    }

    fn is_live(&self) -> bool {
        self.is_published && self.builder.is_some()
    }

    fn waiting_since(&self) -> Option<Duration> {
        let building = self.builder.as_ref().filter(|builder| !builder.is_empty());
        self.waiting.front().map(|first| first.since).or(building.map(|_| self.building_since))
    }

    fn len_bytes(&self) -> usize {
        let building = self.builder.as_ref().map_or(0, SegmentBuilder::len_bytes);
        building + self.waiting.iter().map(|segment| segment.bytes.len()).sum::<usize>()
    }
}

/// The entries that were applied while the database is committed for a full backup.
#[derive(Debug, Default)]
struct Held {
    entries: Vec<AppliedEntry>,
    len_bytes: usize,
    /// When the last of them were taken from the feed.
    time: Option<Time>,
}

#[derive(Debug)]
pub(super) struct Chains {
    settings: Settings,
    feed: Arc<Feed>,
    held: Option<Held>,
    /// Oldest first. At most one is live, and at most one is unpublished.
    chains: Vec<Chain>,
    /// The chain whose first waiting segment is being uploaded, and since when.
    uploading: Option<(ChainId, Duration)>,
    /// Duration of the last successful upload.
    upload_took: Duration,
    pub(super) coverage: Coverage,
    pub(super) interruptions: u64,
    pub(super) archived_revision: i64,
}

impl Chains {
    pub(super) fn new(settings: &Settings, feed: Arc<Feed>) -> Self {
        Self {
            settings: settings.clone(),
            feed,
            held: None,
            chains: Vec::new(),
            uploading: None,
            upload_took: Duration::ZERO,
            coverage: Coverage::default(),
            interruptions: 0,
            archived_revision: 0,
        }
    }

    /// Returns the published chain that gets new entries, and its last uploaded index.
    pub(super) fn live(&self) -> Option<(ChainId, u64)> {
        let live = self.chains.iter().find(|chain| chain.is_live());
        live.map(|chain| (chain.id, chain.uploaded.index))
    }

    /// Returns true if the clock was set back far behind the live chain, whose times cannot decrease.
    pub(super) fn is_ahead_of(&self, time: Time) -> bool {
        self.chains
            .iter()
            .any(|chain| chain.is_live() && chain.timed_until.since(time) > STEP_BACK_MAX)
    }

    /// Returns true if a segment or mark waits after a failed upload.
    pub(super) fn is_failing(&self) -> bool {
        self.chains.iter().any(|chain| chain.retry.is_failing())
    }

    /// Returns since when the oldest entry of the newest published chain waits for its upload.
    pub(super) fn waiting_since(&self) -> Option<Duration> {
        self.chains.iter().rfind(|chain| chain.is_published).and_then(Chain::waiting_since)
    }

    /// The last segments of the previous chain count too: without them, a gap precedes the newest backup.
    pub(super) fn has_unarchived_entries(&self) -> bool {
        self.waiting_since().is_some()
            || self.is_finishing()
            || (self.live().is_none() && self.wants_entries())
    }

    /// Returns true if the last segments of an ended chain are about to be uploaded.
    pub(super) fn is_finishing(&self) -> bool {
        self.chains.iter().any(|chain| {
            chain.builder.is_none() && !chain.waiting.is_empty() && !chain.retry.is_failing()
        })
    }

    /// Holds the entries from now on, for a chain whose full backup is about to be captured.
    pub(super) fn prepare(&mut self, confirmed: Point, now: Duration) {
        if !self.wants_entries() {
            // A batch that was being applied when the feed closed may have left entries or an interruption.
            drop(self.feed.take());
            self.coverage.reset(now, confirmed.time, confirmed.index);
        }
        self.held = Some(Held::default());
        self.feed.set_open(true);
    }

    /// Starts the log of a captured backup, unless it was not prepared or was interrupted since.
    pub(super) fn begin(&mut self, capture: &Capture, now: Duration) {
        let Some(held) = self.held.take() else { return };
        let Capture { chain: id, point: start, term, .. } = *capture;
        // A reader takes the highest mark for the term of the chain's end, so the newest mark goes first.
        let marks = capture.new_terms().into_iter().rev().map(|(index, term)| Waiting {
            name: Name::Term(id, index, term),
            bytes: Bytes::new(),
            since: now,
        });
        let mut chain = Chain {
            id,
            is_published: false,
            builder: Some(SegmentBuilder::new(id, start)),
            last: start,
            last_request: None,
            term,
            building_since: now,
            waiting: marks.collect(),
            timed_until: start.time,
            untimed: None,
            uploaded: start,
            retry: Retry::new(UPLOAD_DELAY_MAX.min(self.log_interval())),
            retry_at: now,
        };
        let time = held.time.unwrap_or(start.time);
        let appended = chain.append(&held.entries, (now, time), self.segment_bytes());
        self.chains.push(chain);
        if let Err(error) = appended {
            self.interrupt(&error.to_string());
        }
    }

    /// Makes this chain the live one, if it has a log.
    pub(super) fn published(&mut self, id: ChainId, now: Duration) {
        let Some((new, older)) = self.chains.split_last_mut().filter(|(new, _)| new.id == id)
        else {
            return;
        };
        new.is_published = true;
        self.archived_revision = new.uploaded.revision;
        for chain in older {
            chain.mark_idle(&self.coverage, Duration::ZERO, now);
            chain.end();
        }
    }

    pub(super) fn abandon_unpublished(&mut self) {
        self.held = None;
        self.chains.retain(|chain| chain.is_published);
    }

    /// Ends the chains because they cannot continue.
    pub(super) fn interrupt(&mut self, reason: &str) {
        if self.wants_entries() {
            self.interruptions += 1;
            tracing::warn!(reason, "log archiving is interrupted until a member continues it");
            self.end_all();
        }
    }

    /// Ends the chains without further uploads.
    pub(super) fn discard_all(&mut self) {
        self.held = None;
        self.chains.clear();
    }

    pub(super) fn end_all(&mut self) {
        self.held = None;
        self.chains.iter_mut().for_each(Chain::end);
    }

    /// Moves the entries from the feed to the chains, and finishes the segments that are due.
    pub(super) fn take_entries(&mut self, clock: &impl Clock, is_stopping: bool) {
        let mut taken = self.feed.take();
        // After the entries: a time mark must not precede an entry that it covers.
        let (now, time) = (clock.now(), clock.time());
        for applied in &mut taken.entries {
            secrets::remove(&mut applied.entry, self.settings.password_hasher);
        }
        if let Some(from) = self.coverage.step_back(now, time) {
            for chain in self.chains.iter_mut().filter(|chain| chain.builder.is_some()) {
                tracing::warn!(chain = %chain.id, %from, to = %time, "the clock was set back, so the archived log has these times twice");
                chain.mark_step_back(from, time, now);
            }
        }
        if let Some((from, to)) = self.coverage.check(now, time) {
            for chain in &mut self.chains {
                chain.untimed = Some(
                    chain
                        .untimed
                        .map_or((from, to), |(first, last)| (from.min(first), to.max(last))),
                );
            }
        }
        let segment_bytes = self.segment_bytes();
        let append = |chain: &mut Chain| chain.append(&taken.entries, (now, time), segment_bytes);
        if let Err(error) = self.chains.iter_mut().try_for_each(append) {
            self.interrupt(&error.to_string());
        }
        if let Some(held) = &mut self.held {
            held.len_bytes += taken.entries.iter().map(AppliedEntry::len_bytes).sum::<usize>();
            held.entries.append(&mut taken.entries);
            held.time = Some(time);
        }
        if let Some(reason) = taken.interruption {
            self.interrupt(reason);
        }
        self.limit_memory();
        // Cut early enough that the upload ends within the interval.
        let interval = self.log_interval();
        let margin = (2 * self.settings.tick() + 3 * self.upload_took).min(interval / 2);
        for chain in self.chains.iter_mut().filter(|chain| chain.is_published) {
            let is_due =
                chain.waiting.is_empty() && now + margin >= chain.building_since + interval;
            if is_due || is_stopping {
                chain.cut();
            }
            if chain.waiting.is_empty() {
                chain.mark_idle(
                    &self.coverage,
                    if is_stopping { Duration::ZERO } else { interval },
                    now,
                );
            }
        }
        self.chains.retain(|chain| chain.builder.is_some() || !chain.waiting.is_empty());
        self.feed.set_open(self.wants_entries());
    }

    /// Returns the next upload. A published chain goes before older ones, which may be refused forever.
    pub(super) fn next_upload(&mut self, now: Duration) -> Option<(Name, Bytes)> {
        if self.uploading.is_some() {
            return None;
        }
        // Segments normally wait for their manifest. A large backup under heavy load takes too long for that.
        let early_bytes = self.settings.log_bytes_max / 4;
        let ready = self.chains.iter().filter(|chain| {
            !chain.waiting.is_empty()
                && chain.retry_at <= now
                && (chain.is_published || chain.len_bytes() > early_bytes)
        });
        let chain = ready.max_by_key(|chain| chain.is_published)?;
        let segment = chain.waiting.front()?;
        self.uploading = Some((chain.id, now));
        Some((segment.name, segment.bytes.clone()))
    }

    pub(super) fn uploaded(&mut self, result: Result<(), String>, now: Duration) {
        let Some((id, began)) = self.uploading.take() else { return };
        let Some(chain) = self.chains.iter_mut().find(|chain| chain.id == id) else { return };
        if let Err(error) = result {
            chain.retry_at = chain.retry.failed("failed to upload a log segment", &error, now);
            return;
        }
        chain.retry.succeeded("log segments are uploaded again");
        self.upload_took = now - began;
        if let Some(Waiting { name: Name::Segment(segment), .. }) = chain.waiting.pop_front() {
            chain.uploaded = segment.end;
        }
        if chain.is_published {
            self.archived_revision = self.archived_revision.max(chain.uploaded.revision);
        }
    }

    /// Drops ended chains if memory is short, and then ends the others. Their segments stay until a new chain needs the room.
    fn limit_memory(&mut self) {
        let is_full = |chains: &Self| {
            let held = chains.held.as_ref().map_or(0, |held| held.len_bytes);
            held + chains.chains.iter().map(Chain::len_bytes).sum::<usize>()
                > chains.settings.log_bytes_max
        };
        if self.wants_entries() && is_full(self) {
            self.chains.retain(|chain| chain.builder.is_some());
            if is_full(self) {
                self.interrupt("the store is too slow or unreachable, and the buffer is full");
            }
        }
    }

    pub(super) fn wants_entries(&self) -> bool {
        self.held.is_some() || self.chains.iter().any(|chain| chain.builder.is_some())
    }

    fn log_interval(&self) -> Duration {
        self.settings.log_interval.unwrap_or_default()
    }

    fn segment_bytes(&self) -> usize {
        self.settings.log_bytes_max / 8
    }
}
