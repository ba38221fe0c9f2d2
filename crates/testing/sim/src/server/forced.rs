//! Runs in which the leader is cut off with uncommitted entries, and starts again with `--force-new-cluster`. Then come writes and new members.
//!
//! The forced start writes other entries with the indexes and the term of those that it discards. A member that gets the discarded ones
//! breaks the witness's check that all members apply the same entries.

use super::env::{Event, Step};
use super::marks::Mark;
use super::node::{Node, State, Stopping};
use super::world::World;

/// Time until the first attempt, and between two attempts.
pub(super) const ATTEMPT_US: u64 = 3_000_000;

/// Time for which the leader is cut off. The others elect no leader in that time, so they commit nothing that it lacks.
const CUT_OFF_US: u64 = 500_000;

/// Time from the forced start to the first new member. The leader evicts the rewritten entries from memory meanwhile.
const ALONE_US: u64 = 4_000_000;

/// The steps of such a run.
#[derive(Debug, Clone, Copy)]
pub(super) enum Forcing {
    CutOffLeader,
    Force(u64),
    AddMembers,
}

impl World {
    pub(super) fn force(&mut self, step: Forcing) -> Step {
        match step {
            Forcing::CutOffLeader => self.cut_off_leader(),
            Forcing::Force(id) => return self.force_new_cluster(id),
            Forcing::AddMembers => {
                self.plan_addition();
                self.plan_addition();
            }
        }
        Ok(())
    }

    fn cut_off_leader(&mut self) {
        // The run is about to end.
        if self.env.now_us() + CUT_OFF_US + ALONE_US >= self.env.swarm.chaos_us {
            return;
        }
        let Some(leader) = self.some(Node::is_leader) else {
            return self.env.after(ATTEMPT_US / 10, Event::Force(Forcing::CutOffLeader));
        };
        for &other in self.nodes.keys().filter(|id| **id != leader) {
            self.env.net.block(leader, other);
            self.env.net.block(other, leader);
        }
        self.env.after(CUT_OFF_US, Event::Force(Forcing::Force(leader)));
    }

    fn force_new_cluster(&mut self, id: u64) -> Step {
        let has_successor = self.nodes.values().any(|node| node.id != id && node.is_leader());
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        node.stop(Stopping::Kill, &mut self.env);
        let log = wal::read_only(&node.disk.dir(), "wal", &proto::walpb::Snapshot::default())?;
        let (commit, last) =
            (log.hard_state.commit, log.entries.last().map_or(0, |last| last.index));
        // A forced start may lose applied entries, but the witness has no rule for that. Without uncommitted entries it discards nothing.
        if has_successor || commit < self.env.witness.last() || commit == last {
            self.env.net.heal();
            self.env.after(ATTEMPT_US / 3, Event::Force(Forcing::CutOffLeader));
            return self.start(id);
        }
        self.env.mark(Mark::ForcedStart);
        self.env.trace(id, "force", [commit, last, 0]);
        node.start_forced(&mut self.env)?;
        for other in self.nodes.values_mut().filter(|node| node.id != id) {
            other.stop(Stopping::Power, &mut self.env);
            other.state = State::Gone;
        }
        self.env.after(ALONE_US, Event::Force(Forcing::AddMembers));
        Ok(())
    }
}
