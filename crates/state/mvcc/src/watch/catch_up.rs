//! Lagging watchers: reads the events that they have missed from history, in windows.
//!
//! ```text
//!   revisions   ... 41 42 43 44 45 46 47 48 ... current
//!   watcher a       ^ next                          one pass over the rows from one watcher's cursor on serves every
//!   watcher b             ^ next                    watcher whose cursor lies in the window
//!                   └──── window ────┘
//! ```
//!
//! `lagging` chooses the watcher at whose cursor a window starts.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use backend::schema::{Revision, RowKey};
use bytes::Bytes;

use super::{
    Event, Events, Hub, groups::GroupId, hub::EventOptions, lagging::Cursor, previous::PrevKvEvents,
};
use crate::{
    Reader, StorageError,
    row::{NewRow, RowView, key_of},
};

/// Room for the fields of a response besides its events.
const HEAD_BYTES: usize = 128;

/// Called with each row. Returns `Break` to stop.
pub type EachRow<'f> = dyn FnMut(RowKey, &[u8]) -> Result<ControlFlow<()>, StorageError> + 'f;

/// Access to the history, as the hub needs it.
pub trait History {
    /// The revision of the last compaction; -1 before the first.
    fn compact_revision(&self) -> i64;

    /// Passes the rows of the key bucket with main revisions `from` to `to` to `each`, in order. Returns the revision
    /// below which rows may be missing.
    ///
    /// # Errors
    /// If a row cannot be read, or `each` fails.
    fn rows(&self, from: i64, to: i64, each: &mut EachRow<'_>) -> Result<i64, StorageError>;

    /// Returns the encoded pair of `key` at a revision; `None` if the key did not exist then, or the revision is compacted.
    ///
    /// # Errors
    /// If a row cannot be read.
    fn previous(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, StorageError>;

    /// Like [`History::rows`], but starts at a row within a revision.
    ///
    /// # Errors
    /// If a row cannot be read, or `each` fails.
    fn rows_from(
        &self,
        from: Revision,
        to: i64,
        each: &mut EachRow<'_>,
    ) -> Result<(), StorageError> {
        let mut each = |key: RowKey, value: &[u8]| {
            if key.revision < from { Ok(ControlFlow::Continue(())) } else { each(key, value) }
        };
        self.rows(from.main, to, &mut each).map(drop)
    }

    /// Like [`History::previous`], but lends the pair to `with` instead of copying it.
    ///
    /// # Errors
    /// If a row cannot be read.
    fn with_previous(
        &self,
        key: &[u8],
        revision: i64,
        with: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), StorageError> {
        with(self.previous(key, revision)?.as_deref());
        Ok(())
    }
}

impl History for Reader {
    fn compact_revision(&self) -> i64 {
        Reader::compact_revision(self)
    }

    fn rows(&self, from: i64, to: i64, each: &mut EachRow<'_>) -> Result<i64, StorageError> {
        read_rows(self, Revision::first_of(from), to, each)
    }

    fn previous(&self, key: &[u8], revision: i64) -> Result<Option<Bytes>, StorageError> {
        let mut copy = None;
        self.with_previous(key, revision, &mut |pair| copy = pair.map(Bytes::copy_from_slice))?;
        Ok(copy)
    }

    fn rows_from(
        &self,
        from: Revision,
        to: i64,
        each: &mut EachRow<'_>,
    ) -> Result<(), StorageError> {
        read_rows(self, from, to, each).map(drop)
    }

    fn with_previous(
        &self,
        key: &[u8],
        revision: i64,
        with: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), StorageError> {
        // The lookup is only refused if the revision is compacted, or in the future.
        let lookup = (revision >= 1).then(|| self.shared().find_single(key, revision).ok());
        match lookup.flatten().and_then(|single| single.found) {
            Some((found, view)) => with(Some(&crate::shared::row(&view, found.modified)?)),
            None => with(None),
        }
        Ok(())
    }
}

/// See [`History::rows`].
fn read_rows(
    reader: &Reader,
    from: Revision,
    to: i64,
    each: &mut EachRow<'_>,
) -> Result<i64, StorageError> {
    locks::rule::check_io();
    let (view, compacted) = reader.shared().history();
    for row in view.rows(from..Revision::first_of(to.saturating_add(1)))? {
        let (key, value) = row?;
        if each(key, &value).map_err(|error| error.within(&view))?.is_break() {
            break;
        }
    }
    Ok(compacted)
}

/// An event in the window.
struct PastEvent {
    row: Revision,
    event: Event,
}

/// The events of a range of revisions that lagging watchers want.
#[derive(Default)]
struct Window {
    past: Vec<PastEvent>,
    /// The last revision that was read completely.
    to: i64,
}

/// Adds whole revisions to an empty list: the first at any size, further ones up to `bytes_max`. Returns the first revision that is
/// left out.
fn fill(
    events: &mut Events,
    encoded: impl Iterator<Item = Result<(Revision, Bytes), StorageError>>,
    bytes_max: usize,
    resident_bytes_max: usize,
) -> Result<Option<i64>, StorageError> {
    let (mut first, mut total_bytes) = (None, 0);
    // The events of a further revision wait here until it is complete.
    let mut pending: Vec<(Revision, Bytes)> = Vec::new();
    for event in encoded {
        let (row, bytes) = event?;
        if pending.last().is_some_and(|(last, _)| last.main != row.main) {
            pending.drain(..).for_each(|(row, bytes)| events.push(row, bytes, resident_bytes_max));
        }
        total_bytes += bytes.len();
        if *first.get_or_insert(row.main) == row.main {
            events.push(row, bytes, resident_bytes_max);
        } else if total_bytes > bytes_max {
            return Ok(Some(row.main));
        } else {
            pending.push((row, bytes));
        }
    }
    pending.into_iter().for_each(|(row, bytes)| events.push(row, bytes, resident_bytes_max));
    Ok(None)
}

impl Hub {
    /// Moves lagging watchers forward: reads about `rows` rows of history (more only to complete a revision), queues the
    /// missed events, and ends watchers whose next revision is compacted. Returns whether there is more to do.
    ///
    /// Call this between live batches while [`Hub::needs_catch_up`] is true. `rows` limits how long a batch may have to
    /// wait: about half a microsecond for each row.
    ///
    /// # Errors
    /// If `history` cannot be read. The streams with lagging watchers must be [closed](Hub::close_streams) then.
    pub fn catch_up(&mut self, history: &dyn History, rows: usize) -> Result<bool, StorageError> {
        self.end_compacted_watchers(history.compact_revision());
        self.adjust_queue_limit();
        let participants = self.lagging.next_round(self.limits.watchers_per_round);
        if participants.is_empty() {
            return Ok(false);
        }
        let mut window = Window { to: self.current, ..Window::default() };
        let compacted = self.read_window(&mut window, history, &participants, rows.max(1))?;
        self.end_compacted_watchers(compacted);

        let bytes_max = self.memory.limit_bytes;
        let response_bytes_max =
            self.limits.message_bytes.saturating_mul(2).saturating_sub(HEAD_BYTES);
        let mut previous = PrevKvEvents::new(bytes_max);
        let mut shared: BTreeMap<(GroupId, EventOptions, usize), (Arc<Events>, i64)> =
            BTreeMap::new();
        for (next, slot) in participants {
            if next > window.to {
                break;
            }
            let Some(watcher) = self.watcher(slot) else { continue };
            let (group, options) = (watcher.group, watcher.options);
            let matched = self.groups.matched(group);
            let first =
                matched.partition_point(|number| window.past[*number as usize].row.main < next);
            let (events, to) = match shared.get(&(group, options, first)) {
                Some(known) => known.clone(),
                None => {
                    let watched = Arc::clone(&self.groups.get(group).watched);
                    let mut events = Events::new(watched, options);
                    let wanted = matched[first..]
                        .iter()
                        .map(|&number| (number, &window.past[number as usize]))
                        .filter(|(_, past)| options.wants(past.event.kind));
                    let encoded = wanted.map(|(number, PastEvent { row, event })| {
                        Ok((*row, previous.encode(number, event, row.main, options, history)?))
                    });
                    let left_out = fill(&mut events, encoded, response_bytes_max, bytes_max)?;
                    let built =
                        (self.memory.admit(events), left_out.map_or(window.to, |main| main - 1));
                    shared.insert((group, options, first), built.clone());
                    built
                }
            };
            let end =
                matched.partition_point(|number| window.past[*number as usize].row.main <= to);
            let included =
                matched[first..end.max(first)].iter().map(|&number| &window.past[number as usize]);
            let last = included.rev().find(|past| options.wants(past.event.kind));
            if let Some(last) = last
                && !self.deliver_from_history(slot, events, last.row.main)
            {
                // The queue is full. Leave this watcher where it is, and park the watchers of its stream.
                self.move_lagging(slot, next);
                continue;
            }
            if to == self.current {
                self.finish_lagging(slot, to + 1);
            } else {
                self.move_lagging(slot, to + 1);
            }
        }
        Ok(self.needs_catch_up())
    }

    /// Ends the lagging watchers whose next revision is below `compacted`.
    fn end_compacted_watchers(&mut self, compacted: i64) {
        while let Some((next, slot)) = self.lagging.lowest()
            && next < compacted
        {
            self.end_compacted_watcher(slot, compacted);
        }
    }

    /// Reads rows from the first participant's cursor on, and stops at the end of the revision in which a limit is reached.
    fn read_window(
        &mut self,
        window: &mut Window,
        history: &dyn History,
        participants: &[Cursor],
        rows: usize,
    ) -> Result<i64, StorageError> {
        let from = participants[0].0;
        // Only events that a participant needs are copied. Those of parked watchers would fill the window.
        let mut needed_from: BTreeMap<GroupId, i64> = BTreeMap::new();
        for &(next, slot) in participants {
            if let Some(watcher) = self.watcher(slot) {
                needed_from.entry(watcher.group).or_insert(next);
            }
        }
        let (mut seen, mut revisions, mut bytes, mut last) = (0, 0, 0, from);
        let limits = self.limits;
        let groups = &mut self.groups;
        groups.begin_search();
        let mut touched = Vec::new();
        let current = self.current;
        history.rows(from, current, &mut |key, value| {
            let main = key.revision.main;
            if main != last
                && (seen >= rows
                    || revisions >= limits.message_revisions
                    || bytes >= limits.message_bytes)
            {
                window.to = main - 1;
                return Ok(ControlFlow::Break(()));
            }
            seen += 1;
            last = main;
            let malformed = |what| StorageError::row(key.revision, what);
            let user_key = key_of(value).map_err(|error| malformed(error.0))?;
            let number = u32::try_from(window.past.len())
                .map_err(|_| malformed("one revision has 2^32 changes"))?;
            let is_needed = |id, _: &_| needed_from.get(&id).is_some_and(|next| *next <= main);
            if !groups.record_match(user_key, number, is_needed, &mut touched) {
                return Ok(ControlFlow::Continue(()));
            }
            let event = if key.is_tombstone {
                Event::delete(user_key, main).0
            } else {
                let row = RowView::parse(value).map_err(|error| malformed(error.0))?;
                let RowView { key, create_revision, mod_revision, version, value, lease } = row;
                Event::put(&NewRow { key, value, create_revision, mod_revision, version, lease }).0
            };
            bytes += event.encoded().len();
            if window.past.last().is_none_or(|past| past.row.main != main) {
                revisions += 1;
            }
            window.past.push(PastEvent { row: key.revision, event });
            Ok(ControlFlow::Continue(()))
        })
    }
}
