//! Level L1 of the simulator: raft groups on simulated networks, disks and clocks, one group per seed.
//!
//! `SIM_RAFT_SEEDS` sets the number of seeds, and `SIM_SEED_BASE` the first seed of the second half (the first half is always the
//! same). A failure prints the seed and the command that replays it.
#![allow(
    clippy::disallowed_methods,
    clippy::wildcard_enum_match_arm,
    reason = "the tests report their duration, and panic on unexpected cases"
)]

use std::time::Instant;

use sim::cluster::{self, Mark, Marks, Options, PlantedBug, Run};

use crate::seeds;

/// From this number of seeds on, the runs must have reached all coverage marks.
const SEEDS_FOR_ALL_MARKS: u64 = 1_000;

fn complaint(run: &Run) -> String {
    format!(
        "{run}\nreplay: cargo run -p sim --example simulate -- --replay {}\ndrawn: {}",
        run.seed, run.drawn
    )
}

#[test]
fn raft_groups_keep_invariants_under_faults() {
    let wanted = testenv::count("SIM_RAFT_SEEDS", 50, 200);
    let seeds = seeds::choose(wanted, include_str!("../regress-seeds.txt"));
    let began = Instant::now();
    let runs = seeds::run(&seeds, |seed| {
        let run = cluster::run(seed, Options::default());
        if run.violation.is_some() { Err(complaint(&run)) } else { Ok(run) }
    });
    let total = |count: fn(&Run) -> u64| runs.iter().map(count).sum::<u64>();
    println!(
        "{} raft seeds run: {} virtual minutes, {} events, {} faults, in {:.1} s",
        runs.len(),
        total(|run| run.virtual_us) / 60_000_000,
        total(|run| run.events),
        total(|run| run.faults),
        began.elapsed().as_secs_f64()
    );
    let mut marks = Marks::default();
    runs.iter().for_each(|run| marks.add(&run.marks));
    for &mark in Mark::ALL {
        println!("{:>10}  {}", marks.count(mark), mark.text());
    }
    if wanted >= SEEDS_FOR_ALL_MARKS {
        let missed: Vec<&str> = marks.missed().into_iter().map(Mark::text).collect();
        assert!(missed.is_empty(), "never happened: {missed:?}");
    }
}

#[test]
fn raft_simulation_is_reproducible_from_seed() {
    for seed in 1..=testenv::count("SIM_REPEATED_SEEDS", 5, 20) {
        let hash = || {
            let run = cluster::run(seed, Options::default());
            (run.trace_hash, run.events, run.virtual_us)
        };
        assert_eq!(hash(), hash(), "seed {seed}");
    }
    let other = |seed| cluster::run(seed, Options::default()).trace_hash;
    assert_ne!(other(1), other(2));
}

/// Each planted bug must be found within a given number of seeds, by a check that is meant to find it.
#[test]
fn raft_simulation_finds_planted_bugs() {
    let durable: &[&str] = &[
        "durable before sent",
        "durable before applied",
        "commit is durable on a quorum",
        "one vote a term",
        "election safety",
        "log matching",
        "leader completeness",
    ];
    let lost: &[&str] = &[
        "leader completeness",
        "log matching",
        "one vote a term",
        "commit is durable on a quorum",
        "messages of correct peers are taken",
        "state machine safety",
        "restart",
        "log continuity",
    ];
    let state: &[&str] = &["state machine safety"];
    let conf: &[&str] = &["equal configurations", "liveness"];
    let reads: &[&str] = &["linearizable reads"];
    for &plant in PlantedBug::ALL {
        let (expected, seeds) = match plant {
            PlantedBug::None => continue,
            PlantedBug::AckBeforeFsync
            | PlantedBug::ResponsesBeforeDurable
            | PlantedBug::VoteAskedEarly
            | PlantedBug::VoteNotPersisted
            | PlantedBug::TermNotPersisted => (durable, 50),
            PlantedBug::TruncatedOnRestart | PlantedBug::Amnesia => (lost, 100),
            // Rare: a crash must come between the damage and its repair by later writes.
            PlantedBug::OverwriteKeepsTail | PlantedBug::SnapshotKeepsLog => (lost, 1_000),
            PlantedBug::SnapshotDataStale
            | PlantedBug::ApplyBeforeCommit
            | PlantedBug::AppliedTwice => (state, 50),
            PlantedBug::ConfChangeNotReplayed
            | PlantedBug::ConfChangeTwice
            | PlantedBug::LearnerCounted => (conf, 50),
            PlantedBug::FenceIgnored => (&["applied at most once"][..], 50),
            PlantedBug::AckOnAppend => (&["acknowledged is committed"][..], 5),
            PlantedBug::ReadWithoutRound
            | PlantedBug::ReadContextReused
            | PlantedBug::ReadBeforeApply => (reads, 100),
        };
        let options = Options { plant, ..Options::default() };
        let began = Instant::now();
        // For the rarest bugs, start near a seed that finds them. Otherwise the test would take minutes.
        let first = match plant {
            PlantedBug::OverwriteKeepsTail => 60,
            PlantedBug::SnapshotKeepsLog => 220,
            _ => 1,
        };
        let found = (first..first + seeds).find_map(|seed| {
            let run = cluster::run(seed, options);
            run.violation.map(|violation| (seed, violation))
        });
        let (seed, violation) =
            found.unwrap_or_else(|| panic!("{plant:?} is not found in {seeds} seeds"));
        let name = format!("{plant:?}");
        println!(
            "{name:<24} seed {seed:>4} of {seeds:>4}, {:>5.1} s  {}",
            began.elapsed().as_secs_f64(),
            violation.check
        );
        assert!(expected.contains(&violation.check), "{plant:?}, seed {seed}: {violation:?}");
    }
}
