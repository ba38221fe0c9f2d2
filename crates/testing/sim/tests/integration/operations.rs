//! Level L3 of the simulator: the automatic features. `SIM_OPERATIONS_SEEDS` sets the number of seeds.

use sim::operations::{self, Marks, Options, PlantedBug};

#[test]
fn automatic_features_never_make_things_worse() {
    let seeds = testenv::count("SIM_OPERATIONS_SEEDS", 50, 200);
    let mut marks = Marks::default();
    for seed in 1..=seeds {
        let run = operations::run(seed, Options::default());
        assert!(
            run.violation.is_none(),
            "{run}\nreplay: cargo run --profile test -p sim --example simulate -- --level 3 --replay {seed}"
        );
        marks.add(&run.marks);
    }
    println!("{seeds} operations seeds run");
    assert!(seeds < 200 || marks.missed().is_empty(), "never happened: {:?}", marks.missed());
}

#[test]
fn same_seed_gives_the_same_trace() {
    let hash = |seed| operations::run(seed, Options::default()).trace_hash;
    assert_eq!(hash(1), hash(1));
    assert_ne!(hash(1), hash(2));
}

#[test]
fn each_planted_bug_is_found_by_its_check() {
    for &bug in PlantedBug::ALL {
        let check = match bug {
            PlantedBug::AlarmsOutliveMembers | PlantedBug::RevisionsNotCompared => {
                "the cluster recovers"
            }
            PlantedBug::AnyClusterIsOwn => "no foreign cluster is changed",
            PlantedBug::OwnUrlIsProof | PlantedBug::ReporterIsBlamed => {
                "no healthy member is removed"
            }
            PlantedBug::ShortListIsSilent => "there is one cluster",
            PlantedBug::QuarantinedNeverLeads => "a quorum serves",
            PlantedBug::LearnerLimitIgnored => "an advised command succeeds",
            PlantedBug::StalledLearnerCounts => "only a working learner is promoted",
        };
        let options = Options { plant: Some(bug), keep_trace: false };
        let mut violations = (1..=200).filter_map(|seed| operations::run(seed, options).violation);
        assert!(violations.any(|violation| violation.check == check), "{bug:?}");
    }
}
