use bytes::Bytes;

use super::*;
use crate::types::{NodeId, SnapshotMetadata};

fn entry(term: u64, index: u64) -> Entry {
    Entry { term: Term(term), index: LogIndex(index), ..Entry::default() }
}

/// Entries 4, 5, 6 with terms 4, 5, 6 behind a snapshot at 3.
fn storage() -> MemoryStorage {
    let mut storage = MemoryStorage::new();
    let conf_state = ConfState { voters: vec![NodeId(1)], ..ConfState::default() };
    let metadata = SnapshotMetadata { conf_state, index: LogIndex(3), term: Term(3) };
    storage.apply_snapshot(Snapshot { metadata, ..Snapshot::default() }).unwrap();
    storage.append((4..=6).map(|number| entry(number, number)));
    storage
}

fn terms(storage: &MemoryStorage) -> Vec<u64> {
    storage.entries.iter().map(|entry| entry.term.0).collect()
}

#[test]
fn storage_knows_term_before_first_entry() {
    let storage = storage();
    assert_eq!(storage.term(LogIndex(2)), Err(StorageError::Compacted));
    assert_eq!(storage.term(LogIndex(3)), Ok(Term(3)));
    assert_eq!(storage.term(LogIndex(6)), Ok(Term(6)));
    assert_eq!(storage.term(LogIndex(7)), Err(StorageError::Unavailable));
    assert_eq!((storage.first_index(), storage.last_index()), (LogIndex(4), LogIndex(6)));
}

#[test]
fn storage_returns_at_least_one_entry_whatever_the_size_limit() {
    let storage = storage();
    let get = |low, high, max_bytes| {
        let mut entries = vec![entry(0, 0)];
        storage
            .entries(LogIndex(low), LogIndex(high), max_bytes, &mut entries)
            .map(|()| entries.len() - 1)
    };
    assert_eq!(get(3, 5, 99), Err(StorageError::Compacted));
    assert_eq!(get(4, 8, 99), Err(StorageError::Unavailable));
    assert_eq!(get(4, 7, u64::MAX), Ok(3));
    assert_eq!(get(4, 7, 0), Ok(1));
    assert_eq!(get(4, 7, 2 * entry(4, 4).encoded_len()), Ok(2));
    assert_eq!(get(5, 5, 99), Ok(0));
}

#[track_caller]
fn check_append(new: &[(u64, u64)], expected: &[u64]) {
    let mut storage = storage();
    storage.append(new.iter().map(|&(term, index)| entry(term, index)));
    assert_eq!(terms(&storage), expected);
}

#[test]
fn storage_append_replaces_overlapping_entries() {
    check_append(&[], &[4, 5, 6]);
    check_append(&[(7, 7)], &[4, 5, 6, 7]);
    check_append(&[(8, 5)], &[4, 8]);
    check_append(&[(8, 4), (8, 5), (8, 6), (8, 7)], &[8, 8, 8, 8]);
    check_append(&[(2, 2), (3, 3), (8, 4)], &[8]);
    check_append(&[(2, 2), (3, 3)], &[4, 5, 6]);
}

#[test]
#[should_panic(expected = "missing log entry [last: 6, append at: 8]")]
fn storage_append_after_a_gap_panics() {
    storage().append([entry(8, 8)]);
}

#[test]
fn compaction_keeps_term_of_last_removed_entry() {
    let mut storage = storage();
    assert_eq!(storage.compact(LogIndex(3)), Err(StorageError::Compacted));
    assert_eq!(storage.compact(LogIndex(7)), Err(StorageError::Unavailable));
    assert_eq!(storage.compact(LogIndex(5)), Ok(()));
    assert_eq!(storage.term(LogIndex(5)), Ok(Term(5)));
    assert_eq!(terms(&storage), [6]);
}

#[test]
fn snapshot_must_be_newer_than_the_last_one() {
    let mut storage = storage();
    let data = || Bytes::from_static(b"state");
    assert!(storage.create_snapshot(LogIndex(3), None, data()).is_err());
    assert!(storage.create_snapshot(LogIndex(7), None, data()).is_err());
    let snapshot = storage.create_snapshot(LogIndex(5), None, data()).unwrap().clone();
    assert_eq!((snapshot.metadata.term, snapshot.metadata.conf_state.voters.len()), (Term(5), 1));
    assert_eq!(storage.apply_snapshot(snapshot.clone()), Err(StorageError::SnapshotOutOfDate));
    let mut newer = snapshot;
    newer.metadata.index = LogIndex(9);
    assert_eq!(storage.apply_snapshot(newer), Ok(()));
    assert_eq!((storage.first_index(), storage.last_index()), (LogIndex(10), LogIndex(9)));
}

#[test]
fn storage_size_bytes_counts_memory_of_entries() {
    let with = |index, bytes: usize| Entry { data: vec![0; bytes].into(), ..entry(8, index) };
    let mut storage = MemoryStorage::new();
    storage.append([with(1, 10), with(2, 20), with(3, 30)]);
    assert_eq!(storage.size_bytes(), 3 * ENTRY_BYTES + 60);
    storage.append([with(2, 5)]);
    assert_eq!(storage.size_bytes(), 2 * ENTRY_BYTES + 15);
    storage.append([with(3, 40)]);
    let all = 3 * ENTRY_BYTES + 55;
    assert_eq!(storage.excess(all, LogIndex(3)), LogIndex(0));
    assert_eq!(storage.excess(all - 1, LogIndex(3)), LogIndex(1));
    assert_eq!(storage.excess(0, LogIndex(3)), LogIndex(3));
    assert_eq!(storage.excess(0, LogIndex(2)), LogIndex(2));
    storage.compact(LogIndex(1)).unwrap();
    assert_eq!(storage.size_bytes(), 2 * ENTRY_BYTES + 45);
    assert_eq!(storage.excess(0, LogIndex(3)), LogIndex(3));
}

#[test]
fn evicted_entries_keep_their_terms_until_they_are_compacted() {
    let id = |term, index| EntryId { term: Term(term), index: LogIndex(index) };
    let mut storage = MemoryStorage::new();
    let terms = [1, 1, 2, 2, 2, 4];
    storage.append((1..).zip(terms).map(|(index, term)| Entry {
        term: Term(term),
        index: LogIndex(index),
        ..Entry::default()
    }));
    let read = |storage: &MemoryStorage, low| {
        storage.entries(LogIndex(low), LogIndex(7), u64::MAX, &mut Vec::new())
    };
    storage.evict(LogIndex(4)).unwrap();
    assert_eq!((storage.first_index(), storage.first_in_memory()), (LogIndex(1), LogIndex(5)));
    assert!((1..=6).map(|index| storage.term(LogIndex(index)).unwrap().0).eq(terms));
    assert_eq!(read(&storage, 1), Err(StorageError::Evicted { last: id(1, 2) }));
    assert_eq!(read(&storage, 3), Err(StorageError::Evicted { last: id(2, 4) }));
    assert_eq!(read(&storage, 5), Ok(()));
    storage.compact(LogIndex(2)).unwrap();
    assert_eq!(read(&storage, 2), Err(StorageError::Compacted));
    assert_eq!(storage.term(LogIndex(1)), Err(StorageError::Compacted));
    assert_eq!([2, 3].map(|index| storage.term(LogIndex(index))), [Ok(Term(1)), Ok(Term(2))]);
}
