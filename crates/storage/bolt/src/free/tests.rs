use std::collections::BTreeSet;

use super::*;

/// SplitMix64.
fn random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z ^ (z >> 29)
}

#[test]
fn freelist_bitmap_matches_btree_set() {
    let mut bits = PageBits::default();
    let mut model = BTreeSet::new();
    let pages = 20_000;
    bits.grow(pages);
    let mut state = 1;
    for step in 0..20_000 {
        let page = random(&mut state) % pages;
        if !random(&mut state).is_multiple_of(3) {
            assert_eq!(bits.insert(page), model.insert(page));
        } else {
            assert_eq!(bits.remove(page), model.remove(&page));
        }
        let from = random(&mut state) % pages;
        assert_eq!(bits.next(from), model.range(from..).next().copied(), "step {step}");
        assert_eq!(bits.contains(from), model.contains(&from));
    }
    assert_eq!(bits.count(), model.len() as u64);
    assert!(bits.iter().eq(model.iter().copied()));
    // Find the lowest run directly by the definition.
    for pages in 1..12 {
        let run = |&start: &u64| (start..start + pages).all(|page| model.contains(&page));
        assert_eq!(bits.find_run(pages, 0), model.iter().copied().find(run), "{pages} pages");
    }
    assert_eq!(bits.find_run(5000, 0), None);
    assert_eq!(bits.next(u64::MAX), None);
    assert!(!bits.insert(u64::MAX) && !bits.contains(u64::MAX));
}

fn allocator(used: &[u64], high_water: u64) -> PageAllocator {
    let mut bits = PageBits::default();
    bits.grow(high_water);
    for &page in used {
        bits.insert(page);
    }
    PageAllocator::new(&bits, PageId(high_water), TxId(10))
}

fn run(start: u64, pages: u64) -> Run {
    Run { start: PageId(start), pages }
}

#[test]
fn freelist_allocates_lowest_fitting_run_then_grows_file() {
    let mut allocator = allocator(&[4, 8], 12);
    // Free: 2 3, 5 6 7, 9 10 11.
    assert_eq!(allocator.allocate(3, TxId(11)), PageId(5));
    assert_eq!(allocator.allocate(1, TxId(11)), PageId(2));
    assert_eq!(allocator.allocate(2, TxId(11)), PageId(9));
    assert_eq!(allocator.allocate(2, TxId(11)), PageId(12), "3 and 11 are no run");
    assert_eq!(allocator.allocate(1, TxId(11)), PageId(3));
    assert_eq!(allocator.allocate(1, TxId(11)), PageId(11));
    assert_eq!(allocator.allocate(1, TxId(11)), PageId(14));
    assert_eq!((allocator.high_water(), allocator.free_pages()), (PageId(15), 0));
}

#[test]
fn freelist_keeps_freed_pages_pending_while_readers_use_them() {
    let mut allocator = allocator(&[2, 3, 4, 5], 6);
    allocator.free(run(2, 2), TxId(11)).unwrap();
    assert_eq!((allocator.free_pages(), allocator.pending_pages()), (0, 2));
    // State 10 uses them and is being read.
    allocator.release(&[TxId(10)]);
    assert_eq!((allocator.free_pages(), allocator.pending_pages()), (0, 2));
    // Allocated by 12, freed by 13: a reader of 10 does not use it.
    let page = allocator.allocate(1, TxId(12));
    allocator.free(Run { start: page, pages: 1 }, TxId(13)).unwrap();
    allocator.release(&[TxId(10)]);
    assert_eq!((allocator.free_pages(), allocator.pending_pages()), (1, 2));
    // Readers of 11 or later do not use the pages that 11 freed.
    allocator.release(&[TxId(11), TxId(12)]);
    assert_eq!((allocator.free_pages(), allocator.pending_pages()), (3, 0));
}

#[test]
fn freelist_pending_run_waits_for_each_reader_in_turn() {
    let mut allocator = allocator(&[2], 3);
    allocator.free(run(2, 1), TxId(20)).unwrap();
    for readers in [&[TxId(12), TxId(15), TxId(30)][..], &[TxId(12), TxId(30)], &[TxId(12)]] {
        allocator.release(readers);
        assert_eq!(allocator.pending_pages(), 1, "{readers:?}");
    }
    allocator.release(&[TxId(30)]);
    assert_eq!((allocator.free_pages(), allocator.pending_pages()), (1, 0));
}

#[test]
fn freelist_refuses_pages_freed_twice_or_outside_the_file() {
    let mut allocator = allocator(&[2, 3], 5);
    allocator.free(run(2, 1), TxId(11)).unwrap();
    for bad in [run(2, 1), run(4, 1), run(1, 1), run(3, 3), run(3, u64::MAX)] {
        assert!(allocator.free(bad, TxId(11)).is_err(), "{bad:?}");
    }
}
