//! Measures the space of keys by prefix, with a paced scan of all rows at one revision.
//!
//! The index has no value sizes, so exact counters would cost every write a read. One scan runs at a time.
//! Callers get the last result at once, and poll for the next.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use diagnosis::{KeySpace, PrefixSpace, Space, Usage, display_key, prefix_of};
use mvcc::{RowScan, ScannedRow};
use tokio::task::spawn_blocking;

use crate::state::Server;
use crate::state::inspection::{Grouping, Scan};

/// Rows in a step: some milliseconds of work.
const STEP_ROWS: usize = 4096;
/// Prefixes that a scan counts separately. When there are more, the smaller half moves into the row for the rest. The sum
/// stays exact, and large prefixes stay visible, but may lack their first rows.
const PREFIXES_MAX: usize = 10_000;
/// Rows of a result that are kept.
pub(super) const ROWS_MAX: usize = 1000;
const LARGEST_KEYS_MAX: usize = 100;
/// Longer keys are cut off in the list of the largest.
const KEY_BYTES_MAX: usize = 1024;
const CACHED_GROUPINGS: usize = 4;
/// A scan starts over this often if compactions overtake it.
const ATTEMPTS: usize = 3;
/// Without a limit on its age, a result is used for this many times the duration of its scan, and at least for [`REUSE_MIN`].
const REUSE_FACTOR: u32 = 30;
const REUSE_MIN: Duration = Duration::from_secs(10);

/// Fills in the space of `usage` from the last scan, and starts another if that is older than `age_max`.
pub(super) fn read(
    server: &Arc<Server>,
    grouping: &Grouping,
    age_max: Option<Duration>,
    limit: usize,
    usage: &mut Usage,
) {
    let mut scans = server.inspection.scans();
    let last = scans.finished.iter().find(|scan| scan.grouping == *grouping);
    let is_fresh = |scan: &Scan| {
        scan.begun.elapsed() <= age_max.unwrap_or(REUSE_MIN.max(scan.took * REUSE_FACTOR))
    };
    usage.is_scanning = !last.is_some_and(is_fresh);
    match last.map(|scan| (scan.begun, &scan.result)) {
        Some((begun, Ok(space))) => {
            usage.space = Some(cut(
                Space { age_seconds: begun.elapsed().as_secs_f64(), ..space.clone() },
                limit,
            ))
        }
        Some((_, Err(error))) => usage.scan_error = Some(error.clone()),
        None => {}
    }
    if usage.is_scanning && !std::mem::replace(&mut scans.is_running, true) {
        // Weak, so that the scan does not keep the database of a stopped member open.
        tokio::spawn(run(Arc::downgrade(server), grouping.clone()));
    }
}

/// Moves the rows beyond the limit into that for the rest.
fn cut(mut space: Space, limit: usize) -> Space {
    for row in space.prefixes.split_off(limit.min(space.prefixes.len())) {
        space.other.add(&row);
    }
    space.largest_keys.truncate(limit);
    space
}

async fn run(server: Weak<Server>, grouping: Grouping) {
    let begun = Instant::now();
    let mut result = scan(&server, &grouping).await;
    for _ in 1..ATTEMPTS {
        if matches!(result, Some(Err(mvcc::Error::Request(_)))) {
            result = scan(&server, &grouping).await;
        }
    }
    let Some(server) = server.upgrade() else { return };
    let result = result.map_or(Err("the scan was interrupted".to_owned()), |result| {
        result.map_err(|error| error.to_string())
    });
    let mut scans = server.inspection.scans();
    scans.finished.retain(|scan| scan.grouping != grouping);
    scans.finished.insert(0, Scan { grouping, begun, took: begun.elapsed(), result });
    scans.finished.truncate(CACHED_GROUPINGS);
    scans.is_running = false;
}

/// Returns `None` if the member has stopped.
async fn scan(server: &Weak<Server>, grouping: &Grouping) -> Option<Result<Space, mvcc::Error>> {
    let store = || Some(server.upgrade()?.storage.store.clone());
    let mut state = (
        RowScan::new(&store()?),
        Table {
            grouping: grouping.clone(),
            rows: HashMap::new(),
            other: PrefixSpace::default(),
            largest: BinaryHeap::new(),
        },
    );
    loop {
        let (store, pacer) = (store()?, Arc::clone(&server.upgrade()?.pipeline.pacer));
        let step = move || {
            let (scan, table) = &mut state;
            (pacer.step(move || scan.step(&store, STEP_ROWS, |row| table.add(row))), state)
        };
        let stepped;
        (stepped, state) = spawn_blocking(step).await.ok()?;
        match stepped {
            Ok(false) => {}
            Ok(true) => return Some(Ok(state.1.finish(state.0.revision()))),
            Err(error) => return Some(Err(error)),
        }
    }
}

fn total(row: &PrefixSpace) -> u64 {
    row.live_bytes + row.history_bytes
}

struct Table {
    grouping: Grouping,
    rows: HashMap<Vec<u8>, PrefixSpace>,
    other: PrefixSpace,
    /// Size and name of the largest live keys, smallest on top.
    largest: BinaryHeap<Reverse<(u64, Vec<u8>)>>,
}

impl Table {
    fn add(&mut self, ScannedRow { key, value_bytes, is_live }: ScannedRow<'_>) {
        if !key.starts_with(&self.grouping.prefix) {
            return;
        }
        let prefix = prefix_of(key, self.grouping.prefix.len(), self.grouping.depth);
        if !self.rows.contains_key(prefix) {
            self.make_room();
            self.rows.insert(prefix.to_vec(), PrefixSpace::default());
        }
        let row = self.rows.get_mut(prefix).unwrap_or(&mut self.other);
        let (count, bytes) = if is_live {
            (&mut row.keys, &mut row.live_bytes)
        } else {
            (&mut row.history_revisions, &mut row.history_bytes)
        };
        *count += 1;
        let size = (key.len() + value_bytes) as u64;
        *bytes += size;
        let is_large = self.largest.len() < LARGEST_KEYS_MAX
            || self.largest.peek().is_some_and(|Reverse((smallest, _))| size > *smallest);
        if is_live && is_large {
            self.largest.push(Reverse((size, key[..key.len().min(KEY_BYTES_MAX)].to_vec())));
            if self.largest.len() > LARGEST_KEYS_MAX {
                self.largest.pop();
            }
        }
    }

    fn make_room(&mut self) {
        if self.rows.len() < PREFIXES_MAX {
            return;
        }
        let mut totals: Vec<u64> = self.rows.values().map(total).collect();
        let median = *totals.select_nth_unstable(PREFIXES_MAX / 2).1;
        for (_, row) in self.rows.extract_if(|_, row| total(row) <= median) {
            self.other.add(&row);
        }
    }

    fn finish(self, revision: i64) -> Space {
        let mut prefixes: Vec<_> = self
            .rows
            .into_iter()
            .map(|(prefix, row)| PrefixSpace { prefix: display_key(&prefix), ..row })
            .collect();
        prefixes
            .sort_unstable_by(|a, b| total(b).cmp(&total(a)).then_with(|| a.prefix.cmp(&b.prefix)));
        let largest = self.largest.into_sorted_vec().into_iter();
        let largest_keys = largest
            .map(|Reverse((bytes, key))| KeySpace { key: display_key(&key), bytes })
            .collect();
        cut(
            Space { revision, age_seconds: 0.0, prefixes, other: self.other, largest_keys },
            ROWS_MAX,
        )
    }
}
