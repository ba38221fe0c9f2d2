//! Chooses the seeds of a simulation, and runs them on two threads.

use std::sync::Mutex;

/// Default for `SIM_SEED_BASE`.
const SEED_BASE: u64 = 1_000_000;

/// Returns `count` seeds, and those of `regressions`, one on each line. The first half is always the same, and the second begins at
/// `SIM_SEED_BASE`.
pub(crate) fn choose(count: u64, regressions: &str) -> Vec<u64> {
    let base = std::env::var("SIM_SEED_BASE").map_or(SEED_BASE, |text| text.parse().unwrap());
    let lines =
        regressions.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
    let known = lines.map(|line| line.trim().parse::<u64>().unwrap());
    (1..=count - count / 2).chain(base..base + count / 2).chain(known).collect()
}

/// Runs the seeds, and returns their results. After a failure, it skips the remaining ones, and panics with the complaint.
pub(crate) fn run<T: Send>(seeds: &[u64], run: impl Fn(u64) -> Result<T, String> + Sync) -> Vec<T> {
    let remaining = Mutex::new(seeds.iter());
    let next = || remaining.lock().unwrap().next().copied();
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let result = run(seed);
                    if result.is_err() {
                        *remaining.lock().unwrap() = [].iter();
                    }
                    results.lock().unwrap().push(result);
                }
            });
        }
    });
    let results = results.into_inner().unwrap().into_iter();
    results.map(|result| result.unwrap_or_else(|complaint| panic!("{complaint}"))).collect()
}
