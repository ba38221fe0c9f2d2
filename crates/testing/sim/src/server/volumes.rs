//! Volumes that fill up, the members' reactions ([`automation::space`]), and the checks of progress meanwhile.
//!
//! Two kinds of runs have no other fault. In both, no stage may fail, and no operator clears an alarm.
//!
//! - With small volumes, clients write more than fits. During an alarm, the operator compacts and defragments.
//! - With full volumes, another process keeps taking all space that the members of a [`Placement`] free. If the others are a majority,
//!   each of them must keep accepting writes, and there must be no alarm.
//!
//! In other runs, a fault takes nearly all free space of one volume at once, for a while. Crashes and snapshots may then make all
//! members forget the cause of an alarm, so the operator clears it.

use std::collections::BTreeMap;

use automation::fitness::Candidate;
use automation::space::Facts;
use automation::{MemberStatus, PeerStatus};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest, PutRequest};
use raft::{NodeId, Role};
use stages::node::Input;

use super::client::{self, Op};
use super::env::{Event, Step};
use super::marks::Mark;
use super::node::{Live, Node};
use super::plant::PlantedBug;
use super::witness::HEARTBEAT;
use super::world::World;
use crate::violation::broken;

/// Interval at which the operator looks for alarms.
pub(super) const DISARM_US: u64 = 1_500_000;

/// Interval of the members' decisions, and of the checks.
const CHECK_US: u64 = 100_000;

/// Longest time for which a member with room may accept no write: enough for a transfer of leadership.
const OUTAGE_US_MAX: u64 = 2_000_000;

/// The members whose volumes are full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// A learner.
    Learner,
    /// A voter that does not lead.
    Follower,
    /// The leader.
    Leader,
    /// The smallest majority of the voters.
    Majority,
    /// All members.
    All,
}

impl Placement {
    /// All placements.
    pub const ALL: [Self; 5] =
        [Self::Learner, Self::Follower, Self::Leader, Self::Majority, Self::All];
}

/// Volumes that another process keeps full.
#[derive(Debug)]
pub(super) struct Filled {
    members: Vec<u64>,
    /// The space that it leaves.
    free_bytes: u64,
    /// When each voter with room last accepted a write, if they are a majority.
    acknowledged_us: BTreeMap<u64, u64>,
}

impl Filled {
    pub(super) fn acknowledged(&mut self, id: u64, now_us: u64) {
        self.acknowledged_us.entry(id).and_modify(|last_us| *last_us = now_us);
    }
}

fn clear(member_id: u64) -> Request {
    let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
    Request::Alarm(AlarmRequest { action, member_id, alarm })
}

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

    /// Compacts and defragments if there are alarms. Clears them too, if the run has other faults.
    pub(super) fn disarm(&mut self) -> Step {
        self.env.after(DISARM_US, Event::Disarm);
        let alarms = self.env.witness.model().alarms().clone();
        if alarms.is_empty() || self.env.swarm.full_volumes.is_some() {
            return Ok(());
        }
        let Some(at) = self.pick_serving() else { return Ok(()) };
        let revision = self.env.witness.revision();
        self.write(at, Request::Compaction(CompactionRequest { revision, physical: false }))?;
        for member in alarms {
            if self.env.swarm.weights.iter().any(|weight| *weight > 0) {
                self.write(at, clear(member))?;
            }
            self.defragment(self.env.routes.get(&member).copied());
        }
        Ok(())
    }

    fn write(&mut self, at: u64, request: Request) -> Step {
        let number = self.env.name();
        self.arrive(usize::MAX, number, at, Op::Write(request))
    }

    /// Lets the members react to shortages, and the other process take their space.
    pub(super) fn check_space(&mut self) -> Step {
        self.env.after(CHECK_US, Event::CheckSpace);
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.react(id)?;
        }
        let Some(placement) = self.env.swarm.full_volumes.filter(|_| !self.env.is_calm) else {
            return Ok(());
        };
        let Some(filled) = &self.env.filled else {
            self.fill(placement);
            return Ok(());
        };
        for node in self.nodes.values().filter(|node| filled.members.contains(&node.id)) {
            let free_bytes = node.disk.dir().free_bytes()?.unwrap_or(u64::MAX);
            node.disk
                .set_capacity(Some(node.disk.used_bytes() + free_bytes.min(filled.free_bytes)));
        }
        let (now_us, has_alarm) =
            (self.env.now_us(), !self.env.witness.model().alarms().is_empty());
        if filled
            .acknowledged_us
            .values()
            .any(|last_us| has_alarm || now_us - last_us > OUTAGE_US_MAX)
        {
            let detail = format!("at {now_us} us, alarm: {has_alarm}, {filled:?}");
            return Ok(broken("a healthy majority keeps committing", detail)?);
        }
        for id in filled.acknowledged_us.keys().copied().collect::<Vec<_>>() {
            let put = PutRequest { key: client::key(0).into(), ..PutRequest::default() };
            self.write(id, Request::Put(put))?;
        }
        Ok(())
    }

    /// Begins to fill volumes, if all members follow a leader.
    fn fill(&mut self, placement: Placement) {
        let follows =
            |node: &Node| node.live.as_ref().is_some_and(|live| live.status.leader.is_member());
        if !self.operator.is_done() || !self.nodes.values().all(follows) {
            return;
        }
        let Some(leader) = self.some(Node::is_leader) else { return };
        let voters = self.env.swarm.founders;
        let members: Vec<u64> = match placement {
            Placement::Learner => vec![voters + 1],
            Placement::Follower => vec![leader % voters + 1],
            Placement::Leader => vec![leader],
            Placement::Majority => (1..=voters / 2 + 1).collect(),
            Placement::All => (1..=voters).collect(),
        };
        let healthy = (1..=voters).filter(|id| members.len() == 1 && !members.contains(id));
        let env = &mut self.env;
        let acknowledged_us = healthy.map(|id| (id, env.now_us())).collect();
        let free_bytes = env.disk.pick(&[0, 2_000, 10_000]).unwrap_or(0);
        env.faults += 1;
        env.mark(Mark::VolumesFilled);
        env.trace(0, "fill", [members.len() as u64, leader, free_bytes]);
        env.filled = Some(Filled { members, free_bytes, acknowledged_us });
    }

    /// Returns a member, if it runs and is not paused.
    fn running(&self, id: u64) -> Option<&Live> {
        let node = self.nodes.get(&id).filter(|node| node.paused_until_us <= self.env.now_us())?;
        node.live.as_deref()
    }

    fn space_status(&self, live: &Live) -> MemberStatus {
        let space = &live.seen.space;
        let is_backlogged = live.seen.uncommitted > self.env.swarm.backlog_bytes;
        MemberStatus {
            is_stalled: live.stalled.is_some(),
            is_short_of_space: space.is_short,
            fits_in_files: space.fits_in_files,
            is_out_of_space: space.is_out_of_space(is_backlogged),
            ..MemberStatus::default()
        }
    }

    fn space_facts(&self, live: &Live) -> Facts {
        let machine = live.machine();
        let voters = || machine.membership().members().filter(|member| !member.is_learner);
        let successors = live.node.replica().successors();
        let candidate = |id: u64| {
            let number =
                self.env.routes.get(&id).filter(|to| !self.env.net.is_blocked(**to, live.id()));
            let other = number.and_then(|number| self.running(*number));
            Candidate {
                id,
                has_started: true,
                is_connected: other.is_some(),
                lag: u64::from(!successors.contains(&NodeId(id))),
                has_corrupt_alarm: false,
                status: other.map_or(PeerStatus::Unreachable, |other| {
                    PeerStatus::Known(self.space_status(other))
                }),
            }
        };
        let others = voters().map(|member| member.id).filter(|id| *id != machine.member_id());
        Facts {
            own: self.space_status(live),
            write_waits: live.seen.space.write_waits(),
            is_voter: voters().any(|member| member.id == machine.member_id()),
            is_leader: live.status.role == Role::Leader,
            voters: others.map(candidate).collect(),
            has_alarm: machine.alarms().stands(AlarmType::Nospace),
        }
    }

    /// Runs a round of the server's task on a member.
    fn react(&mut self, id: u64) -> Step {
        let is_concerned =
            |live: &Live| live.seen.space.is_short || !live.seen.space.alarms.is_empty();
        let Some(live) = self.running(id) else { return Ok(()) };
        let facts = is_concerned(live).then(|| self.space_facts(live));
        let env = &mut self.env;
        let Some(live) = self.nodes.get_mut(&id).and_then(|node| node.live.as_mut()) else {
            return Ok(());
        };
        live.is_disconnected = facts.as_ref().is_some_and(Facts::must_refuse_clients);
        if live.is_disconnected {
            env.mark(Mark::FullMemberDisconnected);
        }
        let Some(facts) = facts else { return Ok(()) };
        let (election, now) = (HEARTBEAT * env.swarm.election_ticks, live.local(env));
        if facts.must_raise_alarm()
            || (env.plant == PlantedBug::ShortageStopsCluster && !facts.has_alarm)
        {
            env.mark(Mark::SpaceAlarmRaised);
            live.push_input(Input::Apply(stages::apply::Request::RaiseSpaceAlarm), env);
        } else if let Some(to) = live.handover.decide(&facts, election, now) {
            env.mark(Mark::ShortLeaderYielded);
            live.push_raft_input(raft_driver::Input::TransferLeader(NodeId(to)), env);
        } else if facts.must_clear_alarms() {
            for member in live.seen.space.alarms.clone() {
                self.env.mark(Mark::SpaceAlarmCleared);
                self.write(id, clear(member))?;
            }
        }
        Ok(())
    }
}
