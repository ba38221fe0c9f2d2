//! State that all members share: virtual time, future events, the network, random numbers and the witness.

use std::collections::BTreeMap;

use raft::{Body, Message};

use super::Options;
use super::client::{Answer, Op};
use super::degraded::Degraded;
use super::marks::{Mark, Marks};
use super::plant::PlantedBug;
use super::swarm::{Fault, Swarm};
use super::transfer::SecondCopy;
use super::volumes::{Filled, Placement};
use super::witness::Witness;
use crate::net::Net;
use crate::queue::Queue;
use crate::rng::Stream;
use crate::trace::Trace;
use crate::violation::Violation;

/// Share of the seeds that give a degraded run.
const DEGRADED_PERCENT: u64 = 20;

/// Share of the other seeds for each special kind of run: latency between sites, small or full volumes, and contested leases.
const SPECIAL_PERCENT: u64 = 5;

/// A period in which a member runs, from a start to the next stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Life {
    pub(super) node: u64,
    pub(super) number: u32,
}

/// A simulated thread of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Actor {
    Node,
    Log,
    Apply,
    Committer,
    Watch,
    WalReader,
    /// A worker that returns from the poller.
    Poller,
    /// The workers that return from their sleep.
    Sleepers,
    /// The poller's alarm, or the deadline of a node loop that has the only thread.
    Alarm,
    /// The task of the clients' connection.
    Connection,
    /// A worker that gives that connection back.
    Borrower,
    /// Repeats requests for linearizable reads that were not answered.
    Reads,
    /// Revokes expired leases.
    Expiry,
    /// Looks for stalled stages.
    Stall,
}

impl Actor {
    pub(super) const COUNT: usize = 14;
}

/// A future event. An event of a [`Life`] is ignored after that life has ended.
#[derive(Debug)]
pub(super) enum Event {
    Run(Life, Actor),
    Deliver {
        from: u64,
        message: Box<Message>,
    },
    Start(u64),
    Retire(Life),
    /// The next piece of a database arrives.
    Piece(u64),
    BeginOperation(usize),
    Arrive {
        client: usize,
        number: u64,
        at: u64,
        op: Box<Op>,
    },
    Answer {
        client: usize,
        number: u64,
        answer: Box<Answer>,
    },
    GiveUp {
        client: usize,
        number: u64,
    },
    Poll(usize),
    Fault,
    Heal(u64),
    Operate,
    FreeDisk(u64),
    Disarm,
    CheckSpace,
    Damage,
    /// The member with this raft ID has refused to start with its WAL.
    Replace(u64),
    Force(super::forced::Forcing),
    CheckProgress,
    CheckRecovery,
}

/// Why an event was not completed.
#[derive(Debug)]
pub(super) enum Stop {
    /// A check failed.
    Broken(Violation),
    /// A stage of a member failed, which ends the member.
    Failed(String),
    /// The member loses power right now.
    Power,
    /// The same, in the middle of the last disk operations.
    Torn,
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Self {
        Self::Broken(violation)
    }
}

macro_rules! failures {
    ($($error:ty),+) => {
        $(impl From<$error> for Stop {
            fn from(error: $error) -> Self {
                let mut text = error.to_string();
                let mut source = std::error::Error::source(&error);
                while let Some(cause) = source {
                    text.push_str(": ");
                    text.push_str(&cause.to_string());
                    source = cause.source();
                }
                Self::Failed(text)
            }
        })+
    };
}

failures!(
    wal::Error,
    backend::Error,
    machine::Fatal,
    mvcc::StorageError,
    bootstrap::Error,
    stages::node::Failure,
    stages::commit::CommitFailure,
    std::io::Error
);

/// Result of handling an event.
pub(super) type Step = Result<(), Stop>;

/// The environment of the members.
pub(super) struct Env {
    pub(super) queue: Queue<Event>,
    pub(super) swarm: Swarm,
    pub(super) plant: PlantedBug,
    pub(super) net: Net,
    pub(super) witness: Witness,
    pub(super) marks: Marks,
    pub(super) trace: Trace,
    // Streams of random numbers, one for each concern.
    pub(super) disk: Stream,
    pub(super) clock: Stream,
    pub(super) workload: Stream,
    pub(super) schedule: Stream,
    pub(super) transfers: Stream,
    pub(super) flags: Stream,
    pub(super) leases: Stream,
    /// Numbers of the members, by their ids in the cluster.
    pub(super) routes: BTreeMap<u64, u64>,
    /// Snapshots that are about to arrive a second time, by the number of their transfer.
    pub(super) second_copies: BTreeMap<u64, SecondCopy>,
    next_name: u64,
    pub(super) ops: u64,
    pub(super) faults: u64,
    /// Target of the latest leadership transfer, and the time until which its election counts as a success of the transfer.
    pub(super) transferee: (u64, u64),
    /// Whether all faults are healed.
    pub(super) is_calm: bool,
    /// The condition of a degraded run, while it lasts.
    pub(super) degraded: Option<Degraded>,
    /// The volumes that another process keeps full, while that lasts.
    pub(super) filled: Option<Filled>,
}

impl Env {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        let Options {
            plant,
            keep_trace,
            only_pauses_leaders,
            only_degrades,
            only_fills,
            damages,
            only_crashes,
            only_fails_syncs,
            only_forces,
        } = options;
        let mut swarm = Swarm::draw(seed);
        if plant == PlantedBug::ReceivedGoesEarly {
            swarm = swarm.with_databases_sent_twice();
        }
        if only_pauses_leaders {
            swarm = swarm.with_paused_leaders();
        }
        let may_degrade = plant == PlantedBug::None && !only_pauses_leaders;
        let is_drawn = |kind| may_degrade && Stream::new(seed, kind).percent(SPECIAL_PERCENT);
        if let Some(placement) = only_fills {
            swarm = swarm.with_full_volumes(placement);
        } else if only_crashes {
            swarm = swarm.with_only_crashes();
        } else if only_fails_syncs {
            swarm = swarm.with_failing_syncs();
        } else if only_forces {
            swarm = swarm.with_forced_start();
        } else if damages {
            swarm = swarm.with_damage(seed);
        } else if only_degrades
            || matches!(plant, PlantedBug::StallNotReported | PlantedBug::QueueingCountsAsStall)
            || (may_degrade && Stream::new(seed, "degraded").percent(DEGRADED_PERCENT))
        {
            swarm = swarm.with_degradation(seed);
        } else if plant == PlantedBug::ReadsNotPipelined || is_drawn("sites") {
            swarm = swarm.with_sites(seed);
        } else if is_drawn("volumes") {
            swarm = swarm.with_small_volumes(seed);
        } else if plant == PlantedBug::RevokeOutlivesTerm || is_drawn("leases and transfers") {
            swarm = swarm.with_contested_leases(Fault::Transfer);
        } else if plant == PlantedBug::AuthorityNeverEnds || is_drawn("leases and pauses") {
            swarm = swarm.with_contested_leases(Fault::PauseLeader);
        } else if plant == PlantedBug::SegmentsNotHeld || is_drawn("slow transfers") {
            swarm = swarm.with_slow_transfers();
        } else if plant == PlantedBug::ShortageStopsCluster || is_drawn("full volumes") {
            let placement = Stream::new(seed, "placement").pick(&Placement::ALL);
            swarm = swarm.with_full_volumes(placement.unwrap_or(Placement::All));
        } else if is_drawn("damaged disks") {
            swarm = swarm.with_damage(seed);
        } else if is_drawn("forced start") {
            swarm = swarm.with_forced_start();
        }
        Self {
            queue: Queue::default(),
            plant,
            net: Net::new(seed, swarm.quality()),
            witness: Witness::new(swarm.drift_ppm, i64::from(swarm.election_ticks)),
            marks: Marks::default(),
            trace: Trace::new(keep_trace),
            disk: Stream::new(seed, "disk"),
            clock: Stream::new(seed, "clock"),
            workload: Stream::new(seed, "workload"),
            schedule: Stream::new(seed, "schedule"),
            transfers: Stream::new(seed, "fates of transfers"),
            flags: Stream::new(seed, "flags"),
            leases: Stream::new(seed, "leases"),
            routes: BTreeMap::new(),
            second_copies: BTreeMap::new(),
            next_name: 0,
            ops: 0,
            faults: 0,
            transferee: (0, 0),
            is_calm: false,
            degraded: None,
            filled: None,
            swarm,
        }
    }

    pub(super) fn now_us(&self) -> u64 {
        self.queue.now_us()
    }

    pub(super) fn after(&mut self, span_us: u64, event: Event) {
        self.queue.after(span_us, event);
    }

    /// Returns a new id for a request, a transfer or a file.
    pub(super) fn name(&mut self) -> u64 {
        self.next_name += 1;
        self.next_name
    }

    pub(super) fn trace(&mut self, node: u64, what: &'static str, numbers: [u64; 3]) {
        self.trace.push(self.queue.now_us(), node, what, numbers);
    }

    pub(super) fn mark(&mut self, mark: Mark) {
        self.marks.hit(mark);
    }

    /// Sends a message through the network. Returns whether it will arrive.
    ///
    /// Plain proposals are never duplicated, because a real transport does not duplicate messages either. For all other messages
    /// it makes no difference, so the network may duplicate them.
    pub(super) fn send(&mut self, from: u64, message: Message) -> bool {
        let Some(&to) = self.routes.get(&message.to.0) else { return false };
        if let Some(degraded) = &mut self.degraded {
            degraded.sent(to, &message);
        }
        let fate = self.net.fate(self.now_us(), from, to);
        if let Some(again_us) = fate.again_us
            && (message.is_fenced() || !matches!(message.body, Body::Propose { .. }))
        {
            let message = Box::new(message.clone());
            self.queue.at(again_us, Event::Deliver { from, message });
        }
        let Some(arrives_us) = fate.arrives_us else { return false };
        self.queue.at(arrives_us, Event::Deliver { from, message: Box::new(message) });
        true
    }
}
