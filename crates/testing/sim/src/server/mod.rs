//! Level L2 of the simulator: runs clusters of whole members from a seed, in one thread and in virtual time.
//!
//! Each member consists of the server's own parts: raft, log, state machine and database on one simulated disk, opened by
//! [`bootstrap`]. The threads of the server are actors here. They handle the work in their mailboxes at times that depend on
//! the seed. Members crash in the middle of a write, run out of disk space, pause, run at different speeds, are partitioned,
//! replaced, added and removed, and send databases to each other. Meanwhile clients read, write, watch and keep leases,
//! through any member. At the end all faults stop, and the cluster must recover.
//!
//! ```text
//!             ┌───────────── world: loop, faults, operator, clients ───────────────┐
//!  swarm ───► │  node loop ────► log writer ──► disk ◄── committer    node   node  │ ───► trace, marks
//!  (seed)     │          └─────► apply stage ──► watch stage             │         │
//!             │             └────────────── net, transfers ──────────────┘         │ ───► witness: a violation
//!             └────────────────────────────────────────────────────────────────────┘      ends the run
//! ```
//!
//! | file | holds |
//! | --- | --- |
//! | `swarm` | random parameters of a run |
//! | `world`, `env` | the event loop; time, future events and other shared state |
//! | `faults`, `operator`, `recovery` | faults, membership changes, and the recovery at the end |
//! | `degraded` | runs in which one condition lasts, and the checks of progress meanwhile |
//! | `damage` | runs with damaged files, and their repair |
//! | `forced` | runs with `--force-new-cluster`, followed by writes and new members |
//! | `sites` | runs with latency between sites, and the check of round trips |
//! | `volumes` | volumes that fill up, the members' reactions, and the checks of progress meanwhile |
//! | `node` | a member: its disk, and its state while it runs |
//! | `workers`, `connection` | the threads that share the stages, and the responses that they write directly |
//! | `threads`, `surroundings` | the turns of the stages, and the observer that checks them |
//! | `reads`, `watching` | reads and watches of clients |
//! | `transfer` | databases on their way between members |
//! | `client`, `leases` | clients and their requests; keep-alives and expiry |
//! | `witness` | the committed entries with their expected results from the [`Model`](crate::Model), and the checks |
//! | `plant` | planted bugs that the checks must find |
//! | `marks` | situations that a large number of runs must reach |
//!
//! Invariants
//! - the same seed gives the same trace, event by event;
//! - each concern (net, disk, clock, workload, schedule) has its own stream of random numbers;
//! - no iteration over unordered collections, no real clock, no threads.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a mistake, a fault or an event is looked at where it matters, and nowhere else"
)]

mod client;
mod connection;
mod damage;
mod degraded;
mod env;
mod faults;
mod forced;
mod holding;
mod leases;
mod marks;
mod node;
mod operator;
mod plant;
mod reads;
mod recovery;
mod sites;
mod surroundings;
mod swarm;
mod threads;
mod transfer;
mod volumes;
mod watching;
mod witness;
mod workers;
mod world;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use crate::trace::Line;
pub use crate::violation::Violation;
pub use marks::{Mark, Marks};
pub use plant::PlantedBug;
pub use volumes::Placement;

use world::World;

/// How to run a seed.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// A bug to plant.
    pub plant: PlantedBug,
    /// Whether to keep the trace, which is long.
    pub keep_trace: bool,
    /// Whether the only fault is that leaders are paused, for longer than most leases last, while clients renew many leases.
    pub only_pauses_leaders: bool,
    /// Whether the run is a degraded one, whatever the seed says: disks are slow or hang, and progress is checked meanwhile.
    pub only_degrades: bool,
    /// The members whose volumes another process keeps full, if that is the only fault, whatever the seed says.
    pub only_fills: Option<Placement>,
    /// Whether disks damage files, whatever the seed says.
    pub damages: bool,
    /// Whether the only faults are crashes, whatever the seed says. They must never look like damage.
    pub only_crashes: bool,
    /// Whether the only faults are failed syncs and power cuts, whatever the seed says.
    pub only_fails_syncs: bool,
    /// Whether the only fault is a start with `--force-new-cluster`, whatever the seed says.
    pub only_forces: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            plant: PlantedBug::None,
            keep_trace: false,
            only_pauses_leaders: false,
            only_degrades: false,
            only_fills: None,
            damages: false,
            only_crashes: false,
            only_fails_syncs: false,
            only_forces: false,
        }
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
    /// Number of operations that clients began.
    pub ops: u64,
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
    let mut world = World::new(seed, options);
    let drawn = format!("{:?}", world.env.swarm);
    let violation = match catch_unwind(AssertUnwindSafe(|| world.run())) {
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
        virtual_us: env.queue.now_us(),
        ops: env.ops,
        faults: env.faults,
        marks: env.marks,
        trace: env.trace.into_lines(),
        drawn,
    }
}
