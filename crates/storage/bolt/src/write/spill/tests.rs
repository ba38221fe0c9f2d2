use super::*;
use crate::write::draft::Content;

const PAGE_SIZE: usize = 4096;

/// Returns items of the given lengths, each including its table element.
fn items(lengths: &[usize]) -> Vec<Item> {
    let slice = |len| Slice::of_len(u32::try_from(len).unwrap());
    lengths
        .iter()
        .map(|len| Item { key: slice(8), content: Content::Value(slice(len - ELEMENT_BYTES - 8)) })
        .collect()
}

fn check(lengths: &[usize], fill: f32, expected: &[usize]) {
    assert_eq!(split(&items(lengths), 0, PAGE_SIZE, fill), expected, "{lengths:?}");
}

#[test]
fn split_keeps_node_that_fits_a_page() {
    check(&[], 0.5, &[0]);
    check(&[100; 40], 0.5, &[40]);
    // Up to four items stay whole whatever their size, as in bbolt.
    check(&[3000; 4], 0.5, &[4]);
}

#[test]
fn split_fills_pages_up_to_fill_percent() {
    // 16 + 100 n <= 2048, 3686 and 4096 bytes.
    check(&[100; 100], 0.5, &[20, 40, 60, 100]);
    check(&[100; 60], 0.9, &[36, 60]);
    check(&[100; 60], 1.0, &[40, 60]);
    // The last part has at least two items.
    check(&[100; 42], 1.0, &[40, 42]);
    check(&[98; 42], 1.0, &[40, 42]);
}

#[test]
fn split_packs_values_larger_than_a_page_tightly() {
    // Values of 4.2 KiB: six of them use 26 of 28 KiB; pairs would use 8.4 of 12 KiB.
    check(&[4300; 20], 0.9, &[6, 12, 18, 20]);
    // Large values get their own pages, so that changing one does not rewrite the next.
    check(&[100_000; 3], 0.9, &[1, 2, 3]);
}

#[test]
fn split_keeps_element_count_within_u16() {
    let many = vec![25; 200_000];
    let ends = split(&items(&many), 0, 1 << 24, 1.0);
    assert_eq!(ends, [PAGE_ITEMS_MAX, 2 * PAGE_ITEMS_MAX, 3 * PAGE_ITEMS_MAX, 200_000]);
}

#[test]
fn spill_keeps_full_page_when_appending() {
    use crate::write::draft::Origin;
    let origin_of =
        |count| Origin { run: Run { start: PageId(9), pages: 1 }, count, intact: count };
    let node = |lengths: &[usize], count| {
        let mut node = Node::new(Kind::Leaf, items(lengths));
        node.origin = Some(origin_of(count));
        node
    };
    assert_eq!(full_origin_items(&node(&[100; 41], 40), PAGE_SIZE), 40);
    assert_eq!(full_origin_items(&node(&[100; 41], 30), PAGE_SIZE), 0, "there was room for more");
    let mut changed = node(&[100; 41], 40);
    changed.touch(5);
    assert_eq!(full_origin_items(&changed, PAGE_SIZE), 0, "an old item changed");
    assert_eq!(
        full_origin_items(&node(&[5000, 100], 1), PAGE_SIZE),
        0,
        "one item does not make a full page"
    );
    assert_eq!(full_origin_items(&node(&[50_000, 100], 1), PAGE_SIZE), 1, "unless it is large");
}

/// bbolt 1.4.3 panics ("parent must have at least 2 children") if a file has a branch with a single child that has
/// to be merged. Found by letting bbolt change files of random histories.
#[test]
fn rebalance_leaves_no_branch_with_one_child() {
    let dir = vfs::sim::SimDisk::new().dir();
    let options =
        crate::Options { page_size: 512, grow_bytes: 1 << 16, sync: false, ..Default::default() };
    let db = Db::open(&dir, "db", &options).unwrap();
    let mut state = 1_u64;
    let mut random = |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % bound
    };
    for _ in 0..150 {
        let mut tx = db.write().unwrap();
        let mut bucket = tx.create_bucket_if_missing(b"b").unwrap();
        // Long keys: a branch has three or four children, so there are many levels.
        let key = |number: u64| format!("{number:0120}");
        for _ in 0..random(120) {
            bucket.put(key(random(2000)).as_bytes(), b"value").unwrap();
        }
        let from = random(2000);
        for number in from..from + random(400) {
            if number % 50 != 0 {
                bucket.delete(key(number).as_bytes()).unwrap();
            }
        }
        tx.commit().unwrap();
        let tx = db.read();
        let mut todo: Vec<PageId> = match tx.bucket(b"b").unwrap().unwrap().root {
            crate::bucket::Root::Page(root) => vec![root],
            crate::bucket::Root::Inline(_) => Vec::new(),
        };
        while let Some(id) = todo.pop() {
            let page = tx.snapshot.page(id).unwrap();
            if page.kind == Kind::Branch {
                assert!(page.count >= 2, "page {} has one child", id.0);
                todo.extend((0..page.count).map(|at| page.child(at).unwrap()));
            } else {
                assert!(page.count > 0, "page {} is empty", id.0);
            }
        }
    }
}
