//! Which key is attached to which lease, in both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use locks::rule::count_steps;

use crate::{Key, LeaseId};

/// An index of the attachments in both directions. They share the bytes of a key, which are a copy: a slice of a
/// request would keep the whole request in memory.
///
/// There is one set for all leases, instead of a set for each. Most leases have a single key, and would need a tree
/// node for it.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    by_key: BTreeMap<Key, LeaseId>,
    by_lease: BTreeSet<(LeaseId, Key)>,
}

impl Attachments {
    pub(crate) fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.by_key.get(key).copied()
    }

    /// Returns the keys of a lease, sorted.
    pub(crate) fn keys(&self, id: LeaseId) -> impl Iterator<Item = &Key> {
        self.keys_after(id, None)
    }

    /// Returns the keys of a lease that follow `last`, sorted.
    pub(crate) fn keys_after<'a>(
        &'a self,
        id: LeaseId,
        last: Option<&Key>,
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        let start = match last {
            Some(last) => Bound::Excluded((id, Arc::clone(last))),
            None => Bound::Included((id, Key::default())),
        };
        self.by_lease
            .range((start, Bound::Unbounded))
            .take_while(move |(lease, _)| *lease == id)
            .map(|(_, key)| key)
            .inspect(|_| count_steps(1))
    }

    pub(crate) fn first_key_from(&self, id: LeaseId, from: &[u8]) -> Option<&Key> {
        let (lease, key) = self.by_lease.range((id, Key::from(from))..).next()?;
        (*lease == id).then_some(key)
    }

    pub(crate) fn attach(&mut self, id: LeaseId, key: &[u8]) {
        count_steps(1);
        let key: Key = match self.by_key.get_key_value(key) {
            Some((_, &lease)) if lease == id => return,
            Some((key, &lease)) => {
                let key = Arc::clone(key);
                self.by_lease.remove(&(lease, Arc::clone(&key)));
                key
            }
            None => key.into(),
        };
        self.by_lease.insert((id, Arc::clone(&key)));
        self.by_key.insert(key, id);
    }

    pub(crate) fn detach(&mut self, key: &[u8]) -> Option<LeaseId> {
        count_steps(1);
        let (key, id) = self.by_key.remove_entry(key)?;
        self.by_lease.remove(&(id, key));
        Some(id)
    }

    /// Detaches the first `count` keys of a lease and returns them, sorted.
    pub(crate) fn take(&mut self, id: LeaseId, count: usize) -> Vec<Key> {
        let keys: Vec<Key> = self.keys(id).take(count).map(Arc::clone).collect();
        for key in &keys {
            self.by_key.remove(key);
            self.by_lease.remove(&(id, Arc::clone(key)));
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_key_search_includes_its_start_and_stays_within_the_lease() {
        let mut attachments = Attachments::default();
        for (id, key) in [(1, b"a"), (2, b"b"), (2, b"d"), (3, b"e")] {
            attachments.attach(LeaseId(id), key);
        }
        let first = |from: &[u8]| attachments.first_key_from(LeaseId(2), from).map(|key| key[0]);
        assert_eq!(
            [first(b""), first(b"b"), first(b"c"), first(b"e")],
            [Some(b'b'), Some(b'b'), Some(b'd'), None]
        );
    }
}
