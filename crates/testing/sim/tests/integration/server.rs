//! Level L2 of the simulator: clusters of whole members, one cluster per seed.
//!
//! `SIM_SERVER_SEEDS` sets the number of seeds, and `SIM_SEED_BASE` the first seed of the second half (the first half is
//! always the same). A failure prints the seed and the command that replays it.
#![allow(clippy::disallowed_methods, reason = "the tests report their duration")]

use std::time::Instant;

use sim::server::{self, Mark, Marks, Options, Placement, PlantedBug, Run};

use crate::seeds;

/// From this number of seeds on, the runs must have reached all coverage marks.
const SEEDS_FOR_ALL_MARKS: u64 = 400;

fn complaint(run: &Run) -> String {
    format!(
        "{run}\nreplay: cargo run --profile test -p sim --example simulate -- --level 2 --replay {}\ndrawn: {}",
        run.seed, run.drawn
    )
}

#[test]
fn cluster_members_keep_invariants_under_faults() {
    let wanted = testenv::count("SIM_SERVER_SEEDS", 10, 40);
    let seeds = seeds::choose(wanted, include_str!("../regress-server-seeds.txt"));
    let began = Instant::now();
    let runs = seeds::run(&seeds, |seed| {
        let run = server::run(seed, Options::default());
        if run.violation.is_some() { Err(complaint(&run)) } else { Ok(run) }
    });
    let total = |count: fn(&Run) -> u64| runs.iter().map(count).sum::<u64>();
    println!(
        "{} server seeds run: {} virtual minutes, {} operations, {} faults, in {:.1} s",
        runs.len(),
        total(|run| run.virtual_us) / 60_000_000,
        total(|run| run.ops),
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
fn cluster_simulation_is_reproducible_from_seed() {
    for seed in 1..=testenv::count("SIM_REPEATED_SEEDS", 5, 20) {
        let hash = || {
            let run = server::run(seed, Options::default());
            (run.trace_hash, run.events, run.virtual_us)
        };
        assert_eq!(hash(), hash(), "seed {seed}");
    }
    let other = |seed| server::run(seed, Options::default()).trace_hash;
    assert_ne!(other(1), other(2));
}

/// When a paused leader goes on, all leases have run out on its clock, although clients have renewed them through its successor.
/// Until etcd 3.7.4 it revoked them (etcd 22714).
#[test]
fn etcd_22714_lease_outlives_the_pause_of_a_leader() {
    let run = |plant, seed| {
        server::run(seed, Options { plant, only_pauses_leaders: true, ..Options::default() })
    };
    for seed in 1..=8 {
        let run = run(PlantedBug::None, seed);
        assert!(run.violation.is_none(), "{run}\ndrawn: {}", run.drawn);
        for mark in [Mark::LeaseRenewed, Mark::LeaderChangedWithLeases] {
            assert!(run.marks.count(mark) > 0, "seed {seed}: never happened: {}", mark.text());
        }
    }
    let revokes = |seed| run(PlantedBug::DeposedLeaderRevokes, seed).violation;
    let found = (1..=8).find_map(revokes).expect("the runs would show such a revocation");
    assert_eq!(found.check, "leases last their time", "{found:?}");
}

/// Each of these degraded runs fails without its fix.
#[test]
fn cluster_makes_progress_while_disks_are_slow_or_hang() {
    for (seed, without_fix) in [
        (55, "the election timer runs during the sync of a vote, so no leader is elected"),
        (37, "a leader yields to followers whose disks are as slow as its own"),
        (34, "each heartbeat response repeats the entries for a member whose WAL hangs"),
        (97, "slow followers never catch up during the handover of a stalled leader"),
        (275, "small entries fill the memory of a leader whose WAL hangs"),
    ] {
        let run = server::run(seed, Options { only_degrades: true, ..Options::default() });
        assert!(run.violation.is_none(), "{without_fix}? {run}\ndrawn: {}", run.drawn);
        assert_eq!(run.marks.count(Mark::Degraded), 1, "seed {seed}");
    }
}

/// A run ends well only if every member serves again, and no alarm is left. No operator helps. `SIM_VOLUME_SEEDS` sets the
/// number of runs.
#[test]
fn full_volumes_cost_at_most_their_members_and_service_returns_with_the_space() {
    let mut all = Marks::default();
    let seeds = testenv::count("SIM_VOLUME_SEEDS", 10, 10);
    for (seed, placement) in (1..=seeds).zip(Placement::ALL.into_iter().cycle()) {
        let run = server::run(seed, Options { only_fills: Some(placement), ..Options::default() });
        assert!(run.violation.is_none(), "{placement:?}: {run}\ndrawn: {}", run.drawn);
        assert!(run.marks.count(Mark::VolumeFull) > 0, "{placement:?}, seed {seed}");
        if placement == Placement::Leader {
            assert!(run.marks.count(Mark::ShortLeaderYielded) > 0, "seed {seed}");
        }
        all.add(&run.marks);
    }
    for mark in [
        Mark::CommitWaitedForSpace,
        Mark::WalWaitedForSpace,
        Mark::FullMemberDisconnected,
        Mark::SpaceAlarmCleared,
    ] {
        assert!(all.count(mark) > 0, "never happened: {}", mark.text());
    }
}

/// `SIM_DAMAGE_SEEDS` sets the number of seeds.
#[test]
fn damaged_files_give_no_wrong_response_and_are_repaired() {
    let mut all = Marks::default();
    // 3223 damages the digest and a value, and 8062 the database while the WAL is healed.
    for seed in (1..=testenv::count("SIM_DAMAGE_SEEDS", 30, 300)).chain([3223, 8062]) {
        let run = server::run(seed, Options { damages: true, ..Options::default() });
        assert!(run.violation.is_none(), "{run}\ndrawn: {}", run.drawn);
        all.add(&run.marks);
    }
    for mark in [
        Mark::StartedWithoutDatabase,
        Mark::InstalledBeneathLog,
        Mark::Repaired,
        Mark::MemberReplaced,
    ] {
        assert!(all.count(mark) > 0, "never happened: {}", mark.text());
    }
}

#[test]
fn new_members_get_no_entry_that_a_forced_start_has_discarded() {
    let mut all = Marks::default();
    for seed in 1..=testenv::count("SIM_FORCED_SEEDS", 6, 40) {
        let run = server::run(seed, Options { only_forces: true, ..Options::default() });
        assert!(run.violation.is_none(), "{run}\ndrawn: {}", run.drawn);
        all.add(&run.marks);
    }
    for mark in [Mark::ForcedStart, Mark::EntriesFromWal, Mark::LearnerPromoted] {
        assert!(all.count(mark) > 0, "never happened: {}", mark.text());
    }
}

#[test]
fn start_after_a_failed_sync_serves_nothing_that_a_power_cut_loses() {
    let mut all = Marks::default();
    for seed in 1..=testenv::count("SIM_SYNC_SEEDS", 20, 200) {
        let run = server::run(seed, Options { only_fails_syncs: true, ..Options::default() });
        assert!(run.violation.is_none(), "{run}\ndrawn: {}", run.drawn);
        all.add(&run.marks);
    }
    assert!(all.count(Mark::DiskFailed) > 0);
}

/// Returns the checks that may find a planted bug.
fn expected(plant: PlantedBug) -> &'static [&'static str] {
    match plant {
        PlantedBug::None => &[],
        PlantedBug::AckBeforeFsync => &["durable before sent", "state machine safety"],
        PlantedBug::IndexAheadOfData => &[
            "all answer what the model answers",
            "no index ahead of the data",
            "the index stands for the data",
            // The member refuses to start.
            "no stage fails",
        ],
        PlantedBug::WatchOverInstall | PlantedBug::WatchResumesLate => {
            &["watch: every event, once and in order", "watch: honest progress"]
        }
        PlantedBug::ShortageStopsCluster => &["a healthy majority keeps committing"],
        PlantedBug::SegmentsNotHeld => &["a member that took a database catches up"],
        PlantedBug::GuestWakesNobody => &["due stages run"],
        PlantedBug::MissedPollIgnored => &["every response is written"],
        PlantedBug::ReadsNotPipelined => &["distant members take one round trip"],
        PlantedBug::DeposedLeaderRevokes
        | PlantedBug::ApplyClockLate
        | PlantedBug::AuthorityNeverEnds
        | PlantedBug::RevokeOutlivesTerm => &["leases last their time"],
        PlantedBug::AppliedTwice => {
            // The member refuses to start if its database was at the raft snapshot.
            &[
                "the index stands for the data",
                "equal leases",
                "equal hashes",
                "no stage fails",
                "no false finding",
            ]
        }
        PlantedBug::CompactionTakesLive => {
            &["everything can be read", "no stage fails", "equal hashes", "reads equal the model"]
        }
        PlantedBug::ReadWithoutRound => &["linearizable reads"],
        PlantedBug::SnapshotDataStale => &["received databases pass their check", "no stage fails"],
        // Members refuse to start or to go on if their database does not fit their log.
        PlantedBug::SnapshotBeforeCommit | PlantedBug::ReceivedGoesEarly => {
            &["no stage fails", "no false finding"]
        }
        PlantedBug::LeasesKeptAtInstall => &["equal leases", "all answer what the model answers"],
        PlantedBug::DivergentApply => {
            &["events are the model's", "all answer what the model answers", "equal hashes"]
        }
        PlantedBug::AckOnPropose => &["acknowledged writes are there"],
        PlantedBug::SentWriteHandedBack => &["no write of a client is done twice"],
        PlantedBug::StallNotReported => &["a stalled leader hands over"],
        PlantedBug::QueueingCountsAsStall => &["slow is not stalled", "elections are bounded"],
    }
}

/// Each planted bug is found within 60 seeds, by one of the expected checks.
#[test]
fn cluster_simulation_finds_planted_bugs() {
    const SEEDS: u64 = 60;
    let mut missed = Vec::new();
    for &plant in PlantedBug::ALL {
        let options = Options { plant, ..Options::default() };
        let began = Instant::now();
        // Only about one seed in 50 finds this one.
        let first = if plant == PlantedBug::SegmentsNotHeld { 70 } else { 1 };
        let found = (first..first + SEEDS).find_map(|seed| {
            let run = server::run(seed, options);
            run.violation.map(|violation| (seed, violation))
        });
        let name = format!("{plant:?}");
        let Some((seed, violation)) = found else {
            missed.push(format!("{name} is not found in {SEEDS} seeds"));
            continue;
        };
        println!(
            "{name:<24} seed {seed:>4} of {SEEDS:>4}, {:>5.1} s  {}: {:.120}",
            began.elapsed().as_secs_f64(),
            violation.check,
            violation.detail
        );
        if !expected(plant).contains(&violation.check) {
            missed.push(format!("{name}, seed {seed}: {violation:?}"));
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}
