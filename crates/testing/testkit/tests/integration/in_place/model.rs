//! A model of three machines and a backup store, and a breadth-first search of all that an operator can do to them.
//!
//! | Module | Has |
//! | --- | --- |
//! | `world` | the state, and what the members do by themselves: elections, replication, joining, the check before they serve |
//! | `commands` | the moves: writes, uploads, starts, stops, losses, partitions, the three commands, and their printed steps |
//! | `replay` | runs traces of the model with real processes, and compares |
//!
//! All decisions are those of [`automation::recovery`] and [`automation::join`]. The model only gathers their facts and applies their plans.
//! It checks the invariants that the first of those modules lists.
//!
//! It leaves out damaged files, learners, and the start of an empty machine that was not reset and lacks `--auto-join`: that bootstraps, as
//! with etcd, and no printed step asks for it.

mod commands;
mod replay;
mod world;

use std::collections::HashSet;

use commands::{Move, Outcome};
use world::{Binary, Setup, Without, World};

/// The search covers all sequences of this length, from a running cluster and from a stopped one. `RECOVERY_MODEL_DEPTH` sets another.
const DEPTH: usize = 6;

const PLAIN: Setup = Setup {
    binaries: [Binary::Current; 3],
    has_auto_join: false,
    has_auth: false,
    has_store: false,
    has_partitions: true,
    without: Without::Nothing,
};
const PRODUCTION: Setup = Setup { has_auto_join: true, has_store: true, ..PLAIN };
const PASSWORDS: Setup = Setup { has_auth: true, ..PLAIN };
const MOVING: Setup = Setup { binaries: [Binary::Current, Binary::Etcd, Binary::Etcd], ..PLAIN };
const UPGRADING: Setup =
    Setup { binaries: [Binary::Current, Binary::Old, Binary::Current], ..PRODUCTION };

/// Visits each state within `depth` moves, with the shortest trace to it. Returns their number, or a trace that breaks an invariant.
fn search(
    setup: Setup,
    depth: usize,
    mut visit: impl FnMut(&[Move], &Outcome, &World),
) -> Result<usize, String> {
    let running = World::new(setup);
    let (mut stopped, stops) = (running.clone(), [0, 1, 2].map(Move::Stop));
    for stop in stops {
        stopped.make(stop)?;
    }
    let mut seen = HashSet::from([running.fingerprint(), stopped.fingerprint()]);
    let mut repairable = HashSet::new();
    let mut level = vec![(running, Vec::new()), (stopped, stops.to_vec())];
    for _ in 0..depth {
        let mut next = Vec::new();
        for (world, trace) in level {
            for step in world.moves() {
                let (mut world, trace) = (world.clone(), [&trace[..], &[step]].concat());
                let failed = |why: String| format!("{why}, after {trace:?}");
                let outcome = world.make(step).map_err(failed)?;
                visit(&trace, &outcome, &world);
                if seen.insert(world.fingerprint()) {
                    let halted = world.halted();
                    if repairable.insert(halted.fingerprint()) {
                        halted.follow_printed_steps().map_err(failed)?;
                    }
                    next.push((world, trace));
                }
            }
        }
        level = next;
    }
    Ok(seen.len())
}

#[expect(clippy::print_stdout, reason = "shows the size of the search with --nocapture")]
fn check(setup: Setup) {
    let depth = std::env::var("RECOVERY_MODEL_DEPTH").map_or(DEPTH, |depth| depth.parse().unwrap());
    let states = search(setup, depth, |_, _, _| {}).unwrap();
    println!("{states} states within {depth} moves");
}

#[test]
fn recovery_model_holds_without_auto_join() {
    check(PLAIN);
}

#[test]
fn recovery_model_holds_with_auto_join_and_backups() {
    check(PRODUCTION);
}

#[test]
fn recovery_model_holds_with_passwords() {
    check(PASSWORDS);
}

#[test]
fn recovery_model_holds_beside_etcd() {
    check(MOVING);
}

#[test]
fn recovery_model_holds_beside_an_earlier_release() {
    check(UPGRADING);
}

/// These sequences are longer than the search.
#[test]
fn recovery_model_keeps_the_writes_of_a_recovered_cluster_after_a_power_cut() {
    use Move::{Cut, Recover, Restore, Return, Start, Stop, Write};
    let beside_old = [Cut(0), Recover(0), Start(0), Write(0), Stop(0), Return(0), Start(0)];
    let both_restored = [Stop(0), Stop(1), Stop(2), Restore(0), Restore(1)];
    let beside_sibling = [&both_restored[..], &[Start(0), Write(0), Stop(0), Start(1), Start(0)]];
    for setup in [PLAIN, PRODUCTION] {
        for trace in [beside_old.to_vec(), beside_sibling.concat()] {
            let mut world = World::new(setup);
            for step in &trace {
                world.make(*step).unwrap();
            }
            assert_eq!(world.serves(0), Some(2), "{trace:?}");
            assert!(world.is_split(), "{trace:?}");
        }
    }
}

#[test]
fn recovery_model_fails_without_each_protection() {
    for (setup, without, expected) in [
        (PLAIN, Without::Record, "two clusters serve"),
        (PRODUCTION, Without::Terms, "an acknowledged write is lost"),
        (MOVING, Without::Program, "bootstraps after a reset"),
        (PASSWORDS, Without::Guard, "bootstraps after a reset"),
    ] {
        let error = search(Setup { without, ..setup }, DEPTH, |_, _, _| {}).unwrap_err();
        assert!(error.contains(expected), "{without:?}: {error}");
        println!("{without:?}: {error}");
    }
}
