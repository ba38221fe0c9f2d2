//! Level L3 of the simulator: records the file operations of a member, and simulates a power loss after each of them. Whichever
//! unsynced sectors and file names survive, the member must start, have all acknowledged writes and none that was not proposed,
//! and accept new writes.
//!
//! `SIM_CRASH_REOPENINGS` sets the minimum number of restarts after a crash, and `SIM_SEED` the first seed. A failure prints its
//! seed: `SIM_SEED=that SIM_CRASH_REOPENINGS=1` runs only this one.
#![allow(clippy::disallowed_methods, reason = "the tests report their duration")]

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use sim::{PlantedBug, Settings, crash, workload};

/// Disk images per power loss: no unsynced change kept, all kept, only a single one kept, and random choices.
const IMAGES_A_CUT: u64 = 6;

fn from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

fn settings(seed: u64, plant: PlantedBug) -> Settings {
    let mut settings = Settings { plant, ..Settings::default() };
    if seed % 3 == 2 {
        settings.page_size = 4096;
        settings.segment_bytes = 16_384;
    }
    settings
}

fn run(seed: u64, plant: PlantedBug) -> Result<crash::Looked, String> {
    let recorded = workload::run(seed, &settings(seed, plant))?;
    crash::every_cut(&recorded, IMAGES_A_CUT, seed)
}

#[test]
fn power_loss_after_any_disk_operation_is_recovered() {
    let wanted = testenv::count("SIM_CRASH_REOPENINGS", 2_000, 6_000);
    let first = from_environment("SIM_SEED").unwrap_or(1);
    let (next, reopenings, cuts) = (AtomicU64::new(first), AtomicU64::new(0), AtomicU64::new(0));
    let failure = Mutex::new(None);
    let began = Instant::now();
    let threads = if wanted <= 1 { 1 } else { 2 };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    match run(seed, PlantedBug::None) {
                        Ok(looked) => {
                            cuts.fetch_add(looked.cuts, Ordering::Relaxed);
                            let before = reopenings.fetch_add(looked.reopenings, Ordering::Relaxed);
                            if before + looked.reopenings >= wanted {
                                return;
                            }
                        }
                        Err(what) => {
                            *failure.lock().unwrap() = Some(format!("SIM_SEED={seed}: {what}"));
                            reopenings.store(wanted, Ordering::Relaxed);
                            return;
                        }
                    }
                }
            });
        }
    });
    if let Some(failure) = failure.into_inner().unwrap() {
        panic!("{failure}");
    }
    let (reopenings, cuts) = (reopenings.into_inner(), cuts.into_inner());
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{reopenings} reopenings at {cuts} cuts, seeds {first}..{}, in {seconds:.1} s",
        next.into_inner()
    );
    assert!(reopenings >= wanted);
}

#[test]
fn power_loss_workload_is_reproducible_from_seed() {
    let ops = || {
        let recorded = workload::run(5, &settings(5, PlantedBug::None)).unwrap();
        recorded.journal.ops().iter().map(|op| format!("{op:?}")).collect::<Vec<_>>()
    };
    assert!(ops() == ops());
}

/// The crash test must find these planted bugs. The error message shows that each is found for the right reason.
#[test]
fn power_loss_simulation_finds_planted_bugs() {
    for (plant, complaint) in [
        (PlantedBug::SyncIgnored, "was acknowledged"),
        // The member refuses to start, before the test compares anything.
        (PlantedBug::IndexAhead, "and the database has applied entry"),
        (PlantedBug::SnapshotBeforeCommit, "behind the raft snapshot"),
    ] {
        let found = (1..20).find_map(|seed| run(seed, plant).err().map(|what| (seed, what)));
        let (seed, what) = found.unwrap_or_else(|| panic!("{plant:?} is not found"));
        println!("{plant:?}, seed {seed}: {what}");
        assert!(what.contains(complaint), "{plant:?}, seed {seed}: {what}");
    }
}
