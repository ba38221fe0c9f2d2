//! Runs many seeds of a simulator, or replays a single seed and prints its trace.
//!
//! ```text
//! cargo run --profile test -p sim --example simulate -- [--level 2] --seeds 1000000 --from 1 [--seconds N] [--degraded | --damage | --crashes]
//! cargo run --profile test -p sim --example simulate -- [--level 2] --replay SEED [--plant NAME] [--outcomes]
//! ```
//!
//! Level 1, the default, is [`sim::cluster`]: groups of replicas. Level 2 is [`sim::server`]: complete members. With
//! `--outcomes`, level 1 does not compare sent messages with the sender's disk, and checks only their consequences. With
//! `--degraded`, all runs of level 2 have slow or hung disks, or lack a member, and check progress meanwhile. With `--damage`, all have
//! damaged databases, and with `--crashes` only crashes. Level 3 is [`sim::operations`]: the automatic features.
#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command speaks to whoever runs it"
)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use sim::cluster;
use sim::operations;
use sim::server;

struct Arguments {
    level: u64,
    seeds: u64,
    from: u64,
    seconds: u64,
    replay: Option<u64>,
    plant: Option<String>,
    only_outcomes: bool,
    only_degrades: bool,
    damages: bool,
    only_crashes: bool,
}

fn arguments() -> Result<Arguments, String> {
    let mut arguments = Arguments {
        level: 1,
        seeds: 1000,
        from: 1,
        seconds: u64::MAX,
        replay: None,
        plant: None,
        only_outcomes: false,
        only_degrades: false,
        damages: false,
        only_crashes: false,
    };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let switch = match word.as_str() {
            "--outcomes" => Some(&mut arguments.only_outcomes),
            "--degraded" => Some(&mut arguments.only_degrades),
            "--damage" => Some(&mut arguments.damages),
            "--crashes" => Some(&mut arguments.only_crashes),
            _ => None,
        };
        if let Some(switch) = switch {
            *switch = true;
            continue;
        }
        let value = words.next().ok_or_else(|| format!("{word} needs a value"))?;
        let number = || value.parse::<u64>().map_err(|error| format!("{word} {value}: {error}"));
        match word.as_str() {
            "--level" => arguments.level = number()?,
            "--seeds" => arguments.seeds = number()?,
            "--from" => arguments.from = number()?,
            "--seconds" => arguments.seconds = number()?,
            "--replay" => arguments.replay = Some(number()?),
            "--plant" => arguments.plant = Some(value),
            _ => return Err(format!("unknown argument {word}")),
        }
    }
    Ok(arguments)
}

/// Returns the planted bug with this name.
fn plant_by_name<P: Copy + std::fmt::Debug>(all: &[P], name: &str) -> Result<P, String> {
    let found = all.iter().find(|plant| format!("{plant:?}") == name);
    found.copied().ok_or_else(|| format!("no mistake is called {name}"))
}

/// Result of a run, for all levels.
struct RunResult {
    drawn: String,
    trace: Vec<cluster::Line>,
    text: String,
    is_broken: bool,
    virtual_us: u64,
    events: u64,
    faults: u64,
}

macro_rules! run_result {
    ($run:expr) => {
        RunResult {
            text: $run.to_string(),
            drawn: $run.drawn,
            trace: $run.trace,
            is_broken: $run.violation.is_some(),
            virtual_us: $run.virtual_us,
            events: $run.events,
            faults: $run.faults,
        }
    };
}

/// Level of the simulator, with its options and the coverage marks of all runs.
#[expect(clippy::large_enum_variant, reason = "there is only one")]
enum Level {
    Groups(cluster::Options, cluster::Marks),
    Servers(server::Options, server::Marks),
    Operations(operations::Options, operations::Marks),
}

impl Level {
    fn new(arguments: &Arguments) -> Result<Self, String> {
        let keep_trace = arguments.replay.is_some();
        let plant = arguments.plant.as_deref();
        match arguments.level {
            1 => {
                let plant =
                    plant.map(|name| plant_by_name(cluster::PlantedBug::ALL, name)).transpose()?;
                let options = cluster::Options {
                    plant: plant.unwrap_or(cluster::PlantedBug::None),
                    keep_trace,
                    inspects_sends: !arguments.only_outcomes,
                };
                Ok(Self::Groups(options, cluster::Marks::default()))
            }
            2 => {
                let plant =
                    plant.map(|name| plant_by_name(server::PlantedBug::ALL, name)).transpose()?;
                let plant = plant.unwrap_or(server::PlantedBug::None);
                let options = server::Options {
                    plant,
                    keep_trace,
                    only_degrades: arguments.only_degrades,
                    damages: arguments.damages,
                    only_crashes: arguments.only_crashes,
                    ..server::Options::default()
                };
                Ok(Self::Servers(options, server::Marks::default()))
            }
            3 => {
                let plant = plant
                    .map(|name| plant_by_name(operations::PlantedBug::ALL, name))
                    .transpose()?;
                Ok(Self::Operations(
                    operations::Options { plant, keep_trace },
                    operations::Marks::default(),
                ))
            }
            level => Err(format!("there is no level {level}")),
        }
    }

    fn run(&mut self, seed: u64) -> RunResult {
        match self {
            Self::Groups(options, marks) => {
                let run = cluster::run(seed, *options);
                marks.add(&run.marks);
                run_result!(run)
            }
            Self::Operations(options, marks) => {
                let run = operations::run(seed, *options);
                marks.add(&run.marks);
                run_result!(run)
            }
            Self::Servers(options, marks) => {
                let run = server::run(seed, *options);
                marks.add(&run.marks);
                run_result!(run)
            }
        }
    }

    fn print_marks(&self) {
        match self {
            Self::Groups(_, marks) => {
                for &mark in cluster::Mark::ALL {
                    println!("{:>10}  {}", marks.count(mark), mark.text());
                }
            }
            Self::Operations(_, marks) => {
                for &mark in operations::Mark::ALL {
                    println!("{:>10}  {}", marks.count(mark), mark.text());
                }
            }
            Self::Servers(_, marks) => {
                for &mark in server::Mark::ALL {
                    println!("{:>10}  {}", marks.count(mark), mark.text());
                }
            }
        }
    }
}

fn main() -> ExitCode {
    let parsed = arguments().and_then(|arguments| Ok((Level::new(&arguments)?, arguments)));
    let (mut level, arguments) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(2);
        }
    };
    if let Some(seed) = arguments.replay {
        let run_result = level.run(seed);
        println!("{}", run_result.drawn);
        for line in &run_result.trace {
            println!("{line}");
        }
        println!("{}", run_result.text);
        return ExitCode::from(u8::from(run_result.is_broken));
    }
    let began = Instant::now();
    let limit = Duration::from_secs(arguments.seconds);
    let (mut done, mut virtual_us, mut events, mut faults, mut failed) = (0, 0, 0, 0, 0);
    for seed in arguments.from..arguments.from.saturating_add(arguments.seeds) {
        if began.elapsed() > limit {
            break;
        }
        let run_result = level.run(seed);
        done += 1;
        virtual_us += run_result.virtual_us;
        events += run_result.events;
        faults += run_result.faults;
        if run_result.is_broken {
            failed += 1;
            let degraded = if arguments.only_degrades { " --degraded" } else { "" };
            println!(
                "{}\nreplay with: --level {}{degraded} --replay {seed}",
                run_result.text, arguments.level
            );
        }
        if done % 1000 == 0 {
            println!("{done} seeds, {failed} failed, {:.0} s", began.elapsed().as_secs_f64());
        }
    }
    level.print_marks();
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{{\"level\":{},\"seeds\":{done},\"virtual_s\":{},\"wall_s\":{seconds:.1},\"events\":{events},\"faults\":{faults},\"failures\":{failed}}}",
        arguments.level,
        virtual_us / 1_000_000
    );
    ExitCode::from(u8::from(failed > 0))
}
