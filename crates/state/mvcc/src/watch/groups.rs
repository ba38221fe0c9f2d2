//! Groups of watchers: one for each distinct key or interval.

use std::sync::Arc;

use bytes::Bytes;

use super::intervals::{Interval, Intervals};
use crate::packed::{PackedMap, Tallied, Tally};

/// Number of a group.
pub(super) type GroupId = u32;

/// Groups have no history: each is live for as long as it is in the map.
impl Tallied for GroupId {
    fn tally(&self) -> Tally {
        Tally { live: 1, stable_from: 0 }
    }
}

/// The key or interval that a group watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Watched {
    Key(Bytes),
    Interval(Interval),
}

impl Watched {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Watched::Key(only) => **only == *key,
            Watched::Interval(Interval { start, end }) => {
                **start <= *key && end.as_deref().is_none_or(|end| key < end)
            }
        }
    }
}

/// Watchers with the same key or interval.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) watched: Arc<Watched>,
    /// Slots of the synced watchers. Their order is arbitrary, but only depends on the calls made.
    pub(super) synced: Vec<u32>,
    /// Number of lagging watchers.
    pub(super) lagging: u32,
    /// Numbers of the matching events. Only valid if `searched` is the number of the current search. The buffer is reused.
    matched: Vec<u32>,
    searched: u64,
}

impl Group {
    /// Returns the watched range as requests have it: a key, and a range end that is empty for a single key.
    pub(super) fn range(&self) -> (&[u8], &[u8]) {
        match &*self.watched {
            Watched::Key(key) => (key, &[]),
            Watched::Interval(Interval { start, end }) => (start, end.as_deref().unwrap_or(&[0])),
        }
    }
}

/// All groups, searchable by key.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// Number of the last search.
    search: u64,
    groups: Vec<Group>,
    free: Vec<GroupId>,
    keys: PackedMap<GroupId>,
    intervals: Intervals,
}

impl Groups {
    /// Returns the group of a range, and creates it if needed. `range_end` is as in requests. The range must not be empty.
    pub(super) fn group(&mut self, key: &Bytes, range_end: &Bytes) -> GroupId {
        let watched = if range_end.is_empty() {
            Watched::Key(key.clone())
        } else {
            let end = if **range_end == [0] { None } else { Some(range_end.clone()) };
            Watched::Interval(Interval { start: key.clone(), end })
        };
        let known = match &watched {
            Watched::Key(key) => self.keys.get(key).copied(),
            Watched::Interval(interval) => self.intervals.get(interval),
        };
        if let Some(id) = known {
            return id;
        }
        let group = Group {
            watched: Arc::new(watched.clone()),
            synced: Vec::new(),
            lagging: 0,
            matched: Vec::new(),
            searched: 0,
        };
        let id = match self.free.pop() {
            Some(id) => {
                self.groups[id as usize] = group;
                id
            }
            None => {
                self.groups.push(group);
                u32::try_from(self.groups.len() - 1)
                    .expect("fewer than 2^32 watchers fit in memory")
            }
        };
        match watched {
            Watched::Key(key) => self.keys.update_or_insert(&key, |_| (), || (id, ())),
            Watched::Interval(interval) => self.intervals.insert(interval, id),
        }
        id
    }

    pub(super) fn get(&self, id: GroupId) -> &Group {
        &self.groups[id as usize]
    }

    pub(super) fn get_mut(&mut self, id: GroupId) -> &mut Group {
        &mut self.groups[id as usize]
    }

    /// Removes a group if it has no watchers left.
    pub(super) fn release(&mut self, id: GroupId) {
        let group = &mut self.groups[id as usize];
        if !group.synced.is_empty() || group.lagging > 0 {
            return;
        }
        match &*group.watched {
            Watched::Key(key) => drop(self.keys.remove(key)),
            Watched::Interval(interval) => self.intervals.remove(interval),
        }
        group.watched = Arc::new(Watched::Key(Bytes::new()));
        group.synced = Vec::new();
        self.free.push(id);
    }

    /// Starts a search for the groups that match a new set of events, and resets all matches.
    ///
    /// A search needs no end. If an error interrupts it, its matches do not affect the next one.
    pub(super) fn begin_search(&mut self) {
        self.search += 1;
    }

    /// Returns the numbers of the events that match a group, in ascending order.
    pub(super) fn matched(&self, id: GroupId) -> &[u32] {
        let group = self.get(id);
        if group.searched == self.search { &group.matched } else { &[] }
    }

    /// Records event `number` as a match in every group that watches `key` and is selected by `wanted`. Appends groups
    /// with their first match to `touched`. Returns whether there was a match.
    pub(super) fn record_match(
        &mut self,
        key: &[u8],
        number: u32,
        wanted: impl Fn(GroupId, &Group) -> bool,
        touched: &mut Vec<GroupId>,
    ) -> bool {
        let mut has_match = false;
        let (groups, search) = (&mut self.groups, self.search);
        let mut record = |id: GroupId| {
            let group = &mut groups[id as usize];
            if wanted(id, group) {
                if group.searched != search {
                    group.searched = search;
                    group.matched.clear();
                    touched.push(id);
                }
                group.matched.push(number);
                has_match = true;
            }
        };
        if let Some(id) = self.keys.get(key) {
            record(*id);
        }
        self.intervals.containing(key, &mut record);
        has_match
    }
}
