//! Random groups under random faults, checked for the guarantees of raft.
//!
//! Everything is drawn from one seed: the settings, the order of messages, lost and duplicated messages, ticks,
//! proposals, configuration changes, crashes that lose unsynced data, compactions. Checked after every step:
//!
//! - election safety: no two leaders in one term;
//! - log matching, state machine safety: the entry committed at an index is the same on every member, for ever;
//! - leader completeness: a new leader's log holds all entries that were committed before;
//! - durability: a member sends no vote and no acknowledgement, and applies no entry, before the state or entries
//!   in question are on its disk;
//! - reads: a read index covers everything that was committed when the read was requested;
//! - progress: when the faults end, the group elects a leader, commits a new entry, and its members agree.
//!
//! `RETCD_RAFT_SEEDS=n` sets how many seeds are run; `RETCD_RAFT_SEED=n` runs one.

#![allow(clippy::print_stdout, reason = "all of this is a test")]

mod sim;

use std::env::var;

use sim::Sim;

/// Enough to have every kind of fault with every setting, in a few seconds.
const DEFAULT_SEEDS: u64 = 150;

/// Prints the seed when a check fails.
struct PrintSeedOnPanic(u64);

impl Drop for PrintSeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!(
                "seed {0}: RETCD_RAFT_SEED={0} cargo test -p raft --test integration random_histories",
                self.0
            );
        }
    }
}

fn number(name: &str) -> Option<u64> {
    var(name).ok().map(|value| value.parse().unwrap())
}

#[test]
fn random_histories_keep_raft_promises() {
    let seeds = match number("RETCD_RAFT_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RETCD_RAFT_SEEDS").unwrap_or(DEFAULT_SEEDS),
    };
    let mut totals = sim::Totals::default();
    for seed in seeds {
        let _print_seed = PrintSeedOnPanic(seed);
        let mut sim = Sim::new(seed);
        sim.run();
        sim.heal_and_check_progress();
        totals.add(&sim.totals);
    }
    println!("{totals:?}");
}

#[test]
fn same_seed_gives_same_history() {
    let trace = |seed| {
        let mut sim = Sim::new(seed);
        sim.run();
        sim.heal_and_check_progress();
        sim.fingerprint
    };
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}
