//! Writes that wait at a member that is not in touch. [`stages::standing`] decides when they are handed back.

use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::internal_raft_request::Request;
use stages::standing::{Standing, State, Unsent, hold_time};

use super::client::Answer;
use super::env::{Env, Step};
use super::marks::Mark;
use super::node::Live;
use super::plant::PlantedBug;
use super::reads::PendingRead;

/// A write that waits for a linearizable read.
#[derive(Debug)]
pub(super) struct HeldWrite {
    request: Unsent<Request>,
    /// On the member's clock.
    arrived: std::time::Duration,
}

/// Returns whether this client repeats a write that is handed back, as etcd's client does. Half of them stand for other libraries.
pub(super) fn moves_on(client: usize) -> bool {
    client.is_multiple_of(2)
}

impl Live {
    pub(super) fn set_standing(&mut self, standing: Standing, env: &mut Env) {
        let is_stuck = |standing: Standing| matches!(standing.state, State::Stuck(_));
        if is_stuck(standing) && !is_stuck(self.standing) {
            env.mark(Mark::Stuck);
            env.trace(self.id(), "stuck", [0; 3]);
            self.stuck_since = self.local(env);
        }
        self.standing = standing;
    }

    pub(super) fn is_stuck(&self) -> bool {
        matches!(self.standing.state, State::Stuck(_))
    }

    pub(super) fn hold(
        &mut self,
        client: usize,
        number: u64,
        request: Request,
        env: &mut Env,
    ) -> Step {
        if env.plant == PlantedBug::SentWriteHandedBack && self.is_stuck() {
            self.propose_for(client, number, request.clone(), env);
        }
        let held = HeldWrite { request: Unsent::new(request), arrived: self.local(env) };
        self.held.insert((client, number), held);
        let (request, arrived_us) = (RangeRequest::default(), env.now_us());
        let read =
            PendingRead { client, number, request, floor: 0, arrived_us, releases_write: true };
        self.read_linearizable(read, env)
    }

    /// Proposes a write whose read is confirmed, unless it was handed back.
    pub(super) fn release(&mut self, client: usize, number: u64, env: &mut Env) {
        if env.plant == PlantedBug::SentWriteHandedBack && self.is_stuck() {
            return;
        }
        if let Some(held) = self.held.remove(&(client, number)) {
            env.mark(Mark::WriteReleased);
            self.propose_for(client, number, held.request.release(), env);
        }
    }

    /// Hands back the writes that have waited long enough.
    pub(super) fn hand_back_writes(&mut self, env: &mut Env) {
        if !self.is_stuck() {
            return;
        }
        let (now, stuck_since) = (self.local(env), self.stuck_since);
        let is_due = |_: &(usize, u64), held: &mut HeldWrite| {
            now >= held.arrived + hold_time(held.arrived.saturating_sub(stuck_since), None)
        };
        for ((client, number), held) in Vec::from_iter(self.held.extract_if(.., is_due)) {
            self.answer(client, number, Answer::HandedBack(held.request.hand_back()), env);
        }
    }
}
