//! State that all nodes share: virtual time, future events, the network and the checker.

use raft::{ConfState, Message};

use super::check::Checker;
use super::forwarding::Forwarding;
use super::marks::{Mark, Marks};
use super::member::NodeInput;
use super::plant::PlantedBug;
use super::swarm::Swarm;
use crate::net::Net;
use crate::queue::Queue;
use crate::rng::Stream;
use crate::trace::Trace;

/// A period in which a node runs, from a start to the next crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Life {
    pub(super) node: u64,
    pub(super) number: u32,
}

/// A future event. An event of a [`Life`] is ignored after that life has ended.
#[derive(Debug)]
pub(super) enum Event {
    Tick(Life),
    Deliver { sent_by: Life, message: Box<Message> },
    WriteDone(Life),
    ApplyDone(Life),
    Wake(Life),
    Resume(Life),
    Retire(Life),
    Start(u64),
    Input(Life, Box<NodeInput>),
    SnapshotSent { sent_by: Life, to: u64, is_taken: bool },
    Fault,
    Propose,
    Read,
    Heal(u64),
    CheckRecovery,
}

/// The environment of the nodes.
pub(super) struct Env {
    pub(super) now_us: u64,
    queue: Queue<Event>,
    pub(super) swarm: Swarm,
    pub(super) plant: PlantedBug,
    pub(super) net: Net,
    pub(super) forwarding: Forwarding,
    pub(super) check: Checker,
    pub(super) marks: Marks,
    pub(super) trace: Trace,
    /// Random numbers for disk latencies, and for the writes that a crash loses.
    pub(super) disk: Stream,
    /// Random numbers for clock speeds and election timeouts.
    pub(super) clock: Stream,
    /// Random numbers for client requests.
    pub(super) workload: Stream,
    /// Random numbers for faults.
    pub(super) schedule: Stream,
    /// Id of the newest proposal or read.
    last_id: u64,
    /// New commits to be compared with all disks: the node, the commit index, and the node's conf state.
    pub(super) to_verify: Vec<(u64, u64, ConfState)>,
    /// Target of the latest leadership transfer, and the time until which its election counts as a success of the transfer.
    pub(super) transferee: (u64, u64),
    /// Id of the first proposal after all faults were healed.
    pub(super) healed_from: u64,
    pub(super) proposals: u64,
    pub(super) reads: u64,
    pub(super) faults: u64,
}

impl Env {
    pub(super) fn new(
        seed: u64,
        swarm: Swarm,
        plant: PlantedBug,
        keep_trace: bool,
        inspects: bool,
    ) -> Self {
        Self {
            now_us: 0,
            queue: Queue::default(),
            net: Net::new(seed, swarm.quality()),
            forwarding: Forwarding::new(seed),
            check: Checker::new(swarm.founders, inspects),
            swarm,
            plant,
            marks: Marks::default(),
            trace: Trace::new(keep_trace),
            disk: Stream::new(seed, "disk"),
            clock: Stream::new(seed, "clock"),
            workload: Stream::new(seed, "workload"),
            schedule: Stream::new(seed, "schedule"),
            last_id: 1,
            to_verify: Vec::new(),
            transferee: (0, 0),
            healed_from: u64::MAX,
            proposals: 0,
            reads: 0,
            faults: 0,
        }
    }

    pub(super) fn after(&mut self, span_us: u64, event: Event) {
        self.queue.after(span_us, event);
    }

    pub(super) fn input_after(&mut self, span_us: u64, life: Life, input: NodeInput) {
        self.after(span_us, Event::Input(life, Box::new(input)));
    }

    pub(super) fn at(&mut self, at_us: u64, event: Event) {
        self.queue.at(at_us, event);
    }

    /// Advances the clock to the next event and returns it.
    pub(super) fn next(&mut self) -> Option<Event> {
        let event = self.queue.next()?;
        self.now_us = self.queue.now_us();
        Some(event)
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn last_id(&self) -> u64 {
        self.last_id
    }

    pub(super) fn trace(&mut self, node: u64, what: &'static str, numbers: [u64; 3]) {
        self.trace.push(self.now_us, node, what, numbers);
    }

    pub(super) fn mark(&mut self, mark: Mark) {
        self.marks.hit(mark);
    }
}
