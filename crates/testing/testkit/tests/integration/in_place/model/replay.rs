//! Runs traces of the model with real processes. After each move, the command's result and each member's state must be the model's.
//!
//! The traces are the shortest for each kind of result. They have no partitions, which need root.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Mutex;

use super::commands::{Move, Outcome};
use super::world::{MACHINES, Setup, World};
use super::{PLAIN, search};
use crate::auto_join::site::Site;
use crate::in_place::{NO_HEALTH_CHECK, RECOVER, RESET, RESTORE};

const DEPTH: usize = 5;
const THREADS: usize = 4;

/// Returns the shortest trace for each result of a command, and for each result of a start after one.
fn traces(setup: Setup) -> Vec<Vec<Move>> {
    let mut by_result = BTreeMap::new();
    search(setup, DEPTH, |trace, outcome, world| {
        let last = *trace.last().unwrap();
        let text = format!("{last:?} {outcome:?}");
        let words = text.split(|next: char| !next.is_ascii_alphabetic());
        let kind =
            Vec::from_iter(words.filter(|word| word.starts_with(char::is_uppercase)).take(3))
                .join(" ");
        let result = if let Move::Start(machine) = last {
            let serving = MACHINES.filter_map(|other| world.serves(other)).count();
            format!("{kind} {:?} {serving} {}", world.machines[machine].process, world.clusters)
        } else if let Move::Recover(_) | Move::Restore(_) | Move::Reset(_) = last {
            format!("{kind} {}", world.clusters)
        } else {
            return;
        };
        by_result.entry(result).or_insert_with(|| trace.to_vec());
    })
    .unwrap();
    by_result.into_values().collect()
}

fn replay(setup: Setup, trace: &[Move]) {
    let mut flags = vec![NO_HEALTH_CHECK, "--election-timeout=1000"];
    flags.extend(setup.has_auto_join.then_some("--auto-join"));
    let mut site = Site::running(3, &flags);
    let file = site.path("snapshot.db").display().to_string();
    let mut world = World::new(setup);
    site.ctl(0, "put w0 v").unwrap();
    compare(&site, &world, &[]);
    site.ctl(0, &format!("snapshot save {file}")).unwrap();

    for (done, &step) in trace.iter().enumerate() {
        let (trace, write) = (&trace[..=done], world.writes);
        let command = match step {
            Move::Recover(machine) => Some((machine, RECOVER.to_owned())),
            Move::Restore(machine) => Some((machine, format!("{RESTORE} {file}"))),
            Move::Reset(machine) => Some((machine, RESET.to_owned())),
            Move::Write(machine) => {
                site.ctl(machine, &format!("put w{write} v")).map(|_| None).unwrap()
            }
            Move::Start(machine) => {
                site.start(machine, &[]);
                None
            }
            Move::Stop(machine) | Move::Lose(machine) => {
                site.kill(machine);
                if step == Move::Lose(machine) {
                    fs::remove_dir_all(site.data(machine)).unwrap();
                }
                None
            }
            Move::Upload(_) | Move::Cut(_) | Move::Return(_) | Move::NextStep(_) => {
                panic!("the setups of the replay have no {step:?}")
            }
        };
        let result = command.map(|(machine, command)| {
            site.kill(machine);
            world.make(Move::Stop(machine)).unwrap();
            compare(&site, &world, trace);
            site.utl_on(machine, &command)
        });
        let before = world.clone();
        match (world.make(step).unwrap(), result) {
            (_, None) | (Outcome::Done(_), Some(Ok(_))) | (Outcome::Impossible, Some(Err(_))) => {}
            (Outcome::Refused(refusal), Some(Err(error))) => {
                // The rest of the message has IDs and URLs.
                let text = refusal.to_string();
                let ending = text.lines().last().unwrap();
                assert!(error.contains(ending), "{trace:?}: {error}, but the model has: {text}");
            }
            (outcome, result) => panic!("{trace:?}: {result:?}, but the model has {outcome:?}"),
        }
        if let Move::Start(started) = step {
            let was_up =
                |machine: &usize| *machine == started || before.reaches(*machine, *machine);
            if MACHINES.filter(was_up).any(|machine| !world.reaches(machine, machine)) {
                // The model's first member to find the rival stops, and the others lose their quorum. Real ones may all find it.
                let old = Vec::from_iter(
                    MACHINES.filter(was_up).filter(|machine| world.serves(*machine).is_none()),
                );
                testenv::wait_until(&format!("{trace:?}: a member refuses to serve"), || {
                    old.iter()
                        .any(|machine| site.log(*machine).contains("only one cluster may serve"))
                });
                for machine in old {
                    assert!(!site.log(machine).contains("ready to serve"), "{trace:?}");
                    site.kill(machine);
                    world.make(Move::Stop(machine)).unwrap();
                }
            }
        }
        compare(&site, &world, trace);
    }
}

/// Waits until each running member is in the model's state.
fn compare(site: &Site, world: &World, trace: &[Move]) {
    const READ: &str = "get w --prefix --keys-only --dial-timeout=1s --command-timeout=1s";
    let running = Vec::from_iter(MACHINES.filter(|machine| world.reaches(*machine, *machine)));
    let (serving, waiting): (Vec<_>, Vec<_>) =
        running.into_iter().partition(|machine| world.serves(*machine).is_some());
    for machine in serving {
        let disk = world.disk(machine).unwrap();
        site.wait_for_voters(machine, disk.members().len());
        let keys = String::from_iter(
            disk.history.acknowledged().iter().map(|write| format!("w{write}\n\n")),
        );
        site.wait_until(machine, &format!("{trace:?}: it serves"), || {
            site.ctl(machine, READ).inspect(|found| assert_eq!(*found, keys, "{trace:?}")).is_ok()
        });
    }
    for machine in waiting {
        site.wait_until(machine, &format!("{trace:?}: it listens"), || {
            std::net::TcpStream::connect(site.peer_address(machine)).is_ok()
                && ["now serving peer", "auto-join: waiting"]
                    .iter()
                    .any(|text| site.log(machine).contains(text))
        });
        assert!(site.ctl(machine, READ).is_err(), "{trace:?}: m{machine} serves");
    }
}

#[test]
fn recovery_model_agrees_with_real_processes() {
    let plain = Setup { has_partitions: false, ..PLAIN };
    let joining = Setup { has_auto_join: true, ..plain };
    let with_plain = traces(plain);
    // The other traces with `--auto-join` would take the same course.
    let mut with_joining = traces(joining);
    with_joining.retain(|trace| !with_plain.contains(trace));
    let all = [(plain, with_plain), (joining, with_joining)].into_iter();
    let all = Vec::from_iter(
        all.flat_map(|(setup, traces)| traces.into_iter().map(move |trace| (setup, trace))),
    );
    assert!(all.len() >= 20, "only {} traces", all.len());
    println!("{} traces", all.len());

    let queue = Mutex::new(all);
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let next = || queue.lock().unwrap().pop();
                while let Some((setup, trace)) = next() {
                    replay(setup, &trace);
                }
            });
        }
    });
}
