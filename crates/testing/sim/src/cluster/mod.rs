//! Level L1 of the simulator: runs a raft group from a seed, in one thread and in virtual time.
//!
//! Each node is a real [`raft_driver`] with a simulated disk and a state machine that only hashes the entries it gets. Nodes crash
//! and lose unsynced writes, pause, run at different speeds, lose and duplicate messages, are partitioned, join and leave.
//! Meanwhile clients propose and read. After every step the invariants of raft are checked, over all nodes and the whole history.
//! At the end all faults stop, and the group must recover.
//!
//! ```text
//!             ┌──────────── world: loop, faults, clients ────────────┐
//!  swarm ───► │  node ◄──► member (replica)     node        node …   │ ───► trace, marks
//!  (seed)     │   │ disk, machine                 │                  │
//!             │   └───────── net ─────────────────┘                  │ ───► check: a violation ends the run
//!             └──────────────────────────────────────────────────────┘
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `swarm` | random parameters of a run |
//! | `world`, `env` | the event loop; time, future events and other shared state |
//! | `node` | a node, and how it carries out the effects of its replica |
//! | `member` | the interface to [`raft_driver`] |
//! | `disk`, `net` | simulated disk and network |
//! | `check` | the invariants |
//! | `plant` | planted bugs that the checks must find |
//! | `marks` | situations that a large number of runs must reach |
//!
//! Invariants
//! - the same seed gives the same trace, event by event;
//! - each concern (net, disk, clock, workload, schedule) has its own stream of random numbers;
//! - no iteration over unordered collections, no real clock, no threads.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a mistake or a fault is looked at where it matters, and nowhere else"
)]

mod check;
mod disk;
mod env;
mod forwarding;
mod marks;
mod member;
mod node;
mod plant;
mod swarm;
mod world;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use crate::trace::Line;
pub use crate::violation::Violation;
pub use marks::{Mark, Marks};
pub use plant::PlantedBug;

use world::World;

/// How to run a seed.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// A bug to plant.
    pub plant: PlantedBug,
    /// Whether to keep the trace, which is long.
    pub keep_trace: bool,
    /// Whether to compare sent messages with the sender's disk. Otherwise only their consequences are checked.
    pub inspects_sends: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { plant: PlantedBug::None, keep_trace: false, inspects_sends: true }
    }
}

/// Result of running a seed.
#[derive(Debug)]
pub struct Run {
    /// The seed.
    pub seed: u64,
    /// The check that failed, if any.
    pub violation: Option<Violation>,
    /// Hash over all events.
    pub trace_hash: u64,
    /// Number of events.
    pub events: u64,
    /// Virtual time, in microseconds.
    pub virtual_us: u64,
    /// Proposals that clients made.
    pub proposals: u64,
    /// Reads that clients asked for.
    pub reads: u64,
    /// Number of faults, including the actions of operators.
    pub faults: u64,
    /// Coverage marks that the run reached.
    pub marks: Marks,
    /// The trace, if [`Options::keep_trace`] was set.
    pub trace: Vec<Line>,
    /// The random parameters of the run.
    pub drawn: String,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, violation, trace_hash, events, virtual_us, .. } = self;
        let seconds = virtual_us / 1_000_000;
        write!(f, "seed {seed}: {events} events in {seconds} virtual s, trace {trace_hash:016x}")?;
        match violation {
            None => Ok(()),
            Some(Violation { check, detail }) => write!(f, "\nbroken: {check}: {detail}"),
        }
    }
}

/// Runs a seed. A panic of the code under test is reported as a violation.
#[must_use]
pub fn run(seed: u64, options: Options) -> Run {
    let Options { plant, keep_trace, inspects_sends } = options;
    let mut world = World::new(seed, plant, keep_trace, inspects_sends);
    let drawn = format!("{:?}", world.env.swarm);
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    let violation = match result {
        Ok(Ok(())) => None,
        Ok(Err(violation)) => Some(violation),
        Err(panic) => Some(Violation::of_panic(&*panic)),
    };
    let env = world.env;
    Run {
        seed,
        violation,
        trace_hash: env.trace.hash(),
        events: env.trace.count(),
        virtual_us: env.now_us,
        proposals: env.proposals,
        reads: env.reads,
        faults: env.faults,
        marks: env.marks,
        trace: env.trace.into_lines(),
        drawn,
    }
}
