//! The lagging watchers whose stream has room, and the order in which they are served.
//!
//! Each round of catching up reads history from the cursor of one watcher. Rounds take turns between three choices:
//! - the lowest cursor, so that old watchers reach the others and then share their reads;
//! - the highest cursor, so that a watcher that misses little is synced at once;
//! - the watcher that has waited longest, so that every watcher moves, whichever watchers arrive.

use std::collections::BTreeMap;

/// The next revision that a watcher needs, and its slot.
pub(super) type Cursor = (i64, u32);

#[derive(Debug, Default)]
pub(super) struct Lagging {
    /// The ticket of each watcher. A watcher gets a new ticket whenever it has been served.
    tickets: BTreeMap<Cursor, u64>,
    by_ticket: BTreeMap<u64, Cursor>,
    next_ticket: u64,
    /// Number of rounds since the set was last empty.
    rounds: u64,
}

impl Lagging {
    pub(super) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    pub(super) fn lowest(&self) -> Option<Cursor> {
        self.tickets.keys().next().copied()
    }

    pub(super) fn insert(&mut self, cursor: Cursor) {
        if let Some(old) = self.tickets.insert(cursor, self.next_ticket) {
            self.by_ticket.remove(&old);
        }
        self.by_ticket.insert(self.next_ticket, cursor);
        self.next_ticket += 1;
    }

    /// Returns whether the watcher was in the set.
    pub(super) fn remove(&mut self, cursor: Cursor) -> bool {
        let Some(ticket) = self.tickets.remove(&cursor) else { return false };
        self.by_ticket.remove(&ticket);
        if self.is_empty() {
            self.rounds = 0;
        }
        true
    }

    /// Returns the watchers of the next round, by revision: the chosen one, and up to `count - 1` that are not behind it.
    pub(super) fn next_round(&mut self, count: usize) -> Vec<Cursor> {
        let chosen = match self.rounds % 3 {
            0 => self.tickets.keys().next(),
            1 => self.tickets.keys().next_back(),
            _ => self.by_ticket.values().next(),
        };
        let Some(&chosen) = chosen else { return Vec::new() };
        self.rounds += 1;
        let others = self.tickets.range((chosen.0, 0)..).map(|(cursor, _)| *cursor);
        let others = others.filter(|cursor| *cursor != chosen);
        [chosen].into_iter().chain(others).take(count.max(1)).collect()
    }
}
