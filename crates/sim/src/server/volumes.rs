//! Volumes that fill up, and the operator who clears the alarms.
//!
//! In a run with small volumes, clients write more than fits, and no other fault occurs. No stage may fail: the members must raise the
//! NOSPACE alarm in time, and go on when the operator has compacted, defragmented and cleared it. In other runs, a fault takes nearly
//! all free space of one volume at once, for a while. That may stop the member.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest};

use super::client::Op;
use super::env::{Event, Step};
use super::marks::Mark;
use super::world::World;

/// Interval at which the operator looks for alarms.
pub(super) const DISARM_US: u64 = 1_500_000;

impl World {
    /// Takes nearly all free space of a member's volume, for a while.
    pub(super) fn fill_disk(&mut self, id: Option<u64>) {
        let room = self.env.disk.below(20_000);
        let Some(node) = id.and_then(|id| self.nodes.get_mut(&id)) else { return };
        node.has_bad_disk = true;
        node.disk.set_capacity(Some(node.disk.used_bytes() + room));
        let span = self.env.schedule.around(2 * self.env.swarm.downtime_us);
        self.env.after(span, Event::FreeDisk(node.id));
    }

    pub(super) fn free_disk(&mut self, id: u64) {
        if let Some(node) = self.nodes.get(&id) {
            node.disk.set_capacity(self.env.swarm.volume_bytes);
        }
    }

    /// Compacts, defragments and clears the alarms, if there are any.
    pub(super) fn disarm(&mut self) -> Step {
        self.env.after(DISARM_US, Event::Disarm);
        let alarms = self.env.witness.model().alarms().clone();
        if alarms.is_empty() {
            return Ok(());
        }
        let Some(at) = self.pick_serving() else { return Ok(()) };
        self.env.mark(Mark::AlarmCleared);
        let revision = self.env.witness.revision();
        let compact = Request::Compaction(CompactionRequest { revision, physical: false });
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
        let clear = |member_id| Request::Alarm(AlarmRequest { action, member_id, alarm });
        for request in [compact].into_iter().chain(alarms.iter().copied().map(clear)) {
            let number = self.env.name();
            self.arrive(usize::MAX, number, at, Op::Write(request))?;
        }
        for member in alarms {
            self.defragment(self.env.routes.get(&member).copied());
        }
        Ok(())
    }
}
