//! The history of one key in the index: its generations, each a list of revisions.
//!
//! ```text
//!   put 1.0, put 2.0, delete 3.0, put 4.0, delete 5.0        put 6.0
//!   └──── closed generation ────┘ └ closed generation ┘      └ open generation
//! ```
//!
//! Invariants
//! - revisions strictly increase, within a generation and from one to the next;
//! - a closed generation ends with a tombstone; the open one, if there is one, has none;
//! - no generation is empty.
//!
//! Upstream: server/mvcc/key_index.go (3.5.30). Differs: the most common history, a single put, needs no heap memory,
//! and etcd's empty last generation is `open == None`; see also [`Entry::kept_at`].

mod restore;

use backend::schema::{Revision, RowKey};

pub(super) use self::restore::KeyRows;
use crate::packed::{Tallied, Tally};

/// Result of looking up a key at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    /// Revision of the row that contains the pair.
    pub(crate) modified: Revision,
    /// Main revision at which the key was created.
    pub(crate) created: i64,
    /// Number of puts in the generation up to `modified`.
    pub(crate) version: i64,
}

/// The history of one key. Never empty, except inside [`Entry::compact`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    /// The key was created and not changed since. A `sub` of 2^32 or more does not fit, and needs the other form.
    SinglePut { main: i64, sub: u32 },
    /// Any other history.
    History(Box<History>),
}

// A million keys need a million of these.
const _: () = assert!(size_of::<Entry>() == 16);

/// Generations, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct History {
    closed: Vec<Generation>,
    open: Option<Generation>,
}

/// The revisions of a key from its creation to its deletion, if it was deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Generation {
    /// Main revision of the first put, even if compaction has removed it; 0 if unknown.
    created: i64,
    /// Number of changes up to `last`, including those removed by compaction.
    version: i64,
    /// All revisions but the last, in order. The last one is separate because this list is mostly empty after a compaction.
    older: Vec<Revision>,
    last: Revision,
}

impl Generation {
    fn begin(revision: Revision) -> Self {
        Generation { created: revision.main, version: 1, older: Vec::new(), last: revision }
    }

    fn push(&mut self, revision: Revision) {
        assert!(revision > self.last, "revision {revision} of a key follows {}", self.last);
        if self.older.len() == self.older.capacity() {
            // The default capacity would be four, but most keys are changed only once or twice between compactions.
            self.older.reserve_exact(self.older.len().max(1));
        }
        self.older.push(self.last);
        self.last = revision;
        // Saturating, since a row on disk may contain any version.
        self.version = self.version.saturating_add(1);
    }

    fn first(&self) -> Revision {
        self.older.first().copied().unwrap_or(self.last)
    }

    /// Returns the newest change up to main revision `at`, and the number of changes after it.
    fn newest(&self, at: i64) -> Option<(Revision, usize)> {
        if self.last.main <= at {
            return Some((self.last, 0));
        }
        let upto = self.older.partition_point(|revision| revision.main <= at);
        let newest = *self.older.get(upto.checked_sub(1)?)?;
        Some((newest, self.older.len() + 1 - upto))
    }

    fn find(&self, at: i64) -> Option<Found> {
        let (modified, later) = self.newest(at)?;
        // A generation is shorter than 2^63.
        let version = self.version.saturating_sub(later as i64);
        Some(Found { modified, created: self.created, version })
    }

    /// Removes the changes before the newest one up to `at`.
    fn trim(&mut self, at: i64) {
        if let Some((_, later)) = self.newest(at) {
            let gone = self.older.len() - later;
            self.older.drain(..gone);
            self.older.shrink_to_fit();
        }
    }
}

impl Entry {
    /// Creates the history of a new key.
    pub(super) fn created(revision: Revision) -> Self {
        match u32::try_from(revision.sub) {
            Ok(sub) => Entry::SinglePut { main: revision.main, sub },
            Err(_) => {
                let open = Some(Generation::begin(revision));
                Entry::History(Box::new(History { closed: Vec::new(), open }))
            }
        }
    }

    /// Creates the history of a key whose oldest remaining row is a put. The row contains the create revision and the version.
    pub(super) fn restored(revision: Revision, created: i64, version: i64) -> Self {
        if created == revision.main && version == 1 {
            return Entry::created(revision);
        }
        let open = Some(Generation { created, version, older: Vec::new(), last: revision });
        Entry::History(Box::new(History { closed: Vec::new(), open }))
    }

    /// Creates the history of a key whose oldest remaining row is a tombstone. The create revision is no longer known.
    pub(super) fn restored_tombstone(revision: Revision) -> Self {
        let closed = vec![Generation { created: 0, version: 1, older: Vec::new(), last: revision }];
        Entry::History(Box::new(History { closed, open: None }))
    }

    /// Converts the entry to the general form.
    fn history_mut(&mut self) -> &mut History {
        if let Entry::SinglePut { main, sub } = *self {
            let open = Some(Generation::begin(Revision::new(main, i64::from(sub))));
            *self = Entry::History(Box::new(History { closed: Vec::new(), open }));
        }
        match self {
            Entry::History(history) => history,
            Entry::SinglePut { .. } => unreachable!("just replaced"),
        }
    }

    /// Records a put, and returns the result of a lookup at that revision.
    pub(super) fn put(&mut self, revision: Revision) -> Found {
        let history = self.history_mut();
        match &mut history.open {
            Some(open) => open.push(revision),
            None => history.open = Some(Generation::begin(revision)),
        }
        match &history.open {
            Some(open) => {
                Found { modified: revision, created: open.created, version: open.version }
            }
            None => unreachable!("just opened"),
        }
    }

    /// Records a deletion. Returns whether the key existed.
    pub(super) fn tombstone(&mut self, revision: Revision) -> bool {
        let history = self.history_mut();
        match history.open.take() {
            Some(mut open) => {
                open.push(revision);
                history.closed.push(open);
                true
            }
            None => false,
        }
    }

    /// Finds the pair at main revision `at`; `None` if the key did not exist then.
    pub(super) fn find(&self, at: i64) -> Option<Found> {
        let history = match self {
            Entry::SinglePut { main, sub } if *main <= at => {
                let modified = Revision::new(*main, i64::from(*sub));
                return Some(Found { modified, created: *main, version: 1 });
            }
            Entry::SinglePut { .. } => return None,
            Entry::History(history) => history,
        };
        if let Some(open) = &history.open
            && open.first().main <= at
        {
            return open.find(at);
        }
        // Only the first generation that ends after `at` can contain it.
        let ended = history.closed.partition_point(|generation| generation.last.main <= at);
        history.closed.get(ended)?.find(at)
    }

    /// Returns the row that a compaction at `at` keeps from those up to `at`: the newest one, unless it is a tombstone
    /// older than `at`.
    ///
    /// One case differs from etcd on purpose: if the transaction `at` deletes a key *and puts it again* (which only the
    /// gap in the duplicate check allows), both rows are kept here. etcd keeps the tombstone alone. Its index then
    /// points to a missing row, and the next read of the key crashes the process.
    pub(super) fn kept_at(&self, at: i64) -> Option<KeptRow> {
        let history = match self {
            Entry::SinglePut { main, sub } => {
                let revision = Revision::new(*main, i64::from(*sub));
                return (*main <= at).then_some(KeptRow { revision, is_tombstone: false });
            }
            Entry::History(history) => history,
        };
        // The first generation that ends at or after `at`, or has not ended.
        let ended = history.closed.partition_point(|generation| generation.last.main < at);
        if let Some(generation) = history.closed.get(ended) {
            let (revision, _) = generation.newest(at)?;
            return Some(KeptRow { revision, is_tombstone: revision == generation.last });
        }
        let (revision, _) = history.open.as_ref()?.newest(at)?;
        Some(KeptRow { revision, is_tombstone: false })
    }

    /// Whether a compaction at `at` keeps the row `revision`, which is not newer than `at`.
    pub(super) fn keeps(&self, revision: Revision, at: i64) -> bool {
        if self.kept_at(at).is_some_and(|kept| kept.revision == revision) {
            return true;
        }
        // The transaction that deleted the key has put it again; see `kept_at`.
        revision.main == at && self.find(at).is_some_and(|found| found.modified == revision)
    }

    /// Adds the rows that a compaction at `at` deletes.
    fn find_obsolete(&self, at: i64, obsolete: &mut Vec<RowKey>) {
        let Entry::History(history) = self else { return };
        let closed = history.closed.iter().map(|generation| (generation, true));
        let rows = closed.chain(history.open.iter().map(|open| (open, false))).flat_map(
            |(generation, is_tombstone)| {
                let last = RowKey { revision: generation.last, is_tombstone };
                generation.older.iter().copied().map(RowKey::put).chain([last])
            },
        );
        obsolete.extend(
            rows.take_while(|row| row.revision.main <= at)
                .filter(|row| !self.keeps(row.revision, at)),
        );
    }

    /// Removes the revisions that a compaction at `at` removes, and adds their rows to `obsolete`. Returns whether any are left.
    pub(super) fn compact(&mut self, at: i64, obsolete: &mut Vec<RowKey>) -> bool {
        self.find_obsolete(at, obsolete);
        let Entry::History(history) = self else { return true };
        history.closed.retain(|generation| generation.last.main >= at);
        if let Some(oldest) = history.closed.first_mut().or(history.open.as_mut()) {
            oldest.trim(at);
        }
        history.closed.shrink_to_fit();
        if history.closed.is_empty() {
            let Some(open) = &history.open else { return false };
            if open.older.is_empty()
                && open.version == 1
                && open.created == open.last.main
                && let Ok(sub) = u32::try_from(open.last.sub)
            {
                *self = Entry::SinglePut { main: open.last.main, sub };
            }
        }
        true
    }

    /// Revision of the newest change.
    pub(super) fn last(&self) -> Option<Revision> {
        match self {
            Entry::SinglePut { main, sub } => Some(Revision::new(*main, i64::from(*sub))),
            Entry::History(history) => {
                history.open.as_ref().or(history.closed.last()).map(|generation| generation.last)
            }
        }
    }
}

/// A compaction may move `stable_from` up to its own revision. The runs need not follow, since no reader is below that.
impl Tallied for Entry {
    fn tally(&self) -> Tally {
        match self {
            Entry::SinglePut { main, .. } => Tally { live: 1, stable_from: *main },
            Entry::History(history) => match (&history.open, history.closed.last()) {
                // Not `created`: it comes from a row on disk, and `find` does not rely on it either.
                (Some(open), _) => Tally { live: 1, stable_from: open.first().main },
                (None, Some(closed)) => Tally { live: 0, stable_from: closed.last.main },
                (None, None) => Tally::default(),
            },
        }
    }
}

/// A row that a compaction keeps, see [`Entry::kept_at`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeptRow {
    pub(crate) revision: Revision,
    pub(crate) is_tombstone: bool,
}
