//! The end of a run: all faults are healed, and the cluster must recover in limited time.

use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::internal_raft_request::Request;
use raft::NodeId;

use super::client::Op;
use super::env::{Event, Step};
use super::marks::Mark;
use super::node::{State, Stopping};
use super::world::World;
use crate::solo::lock;
use crate::violation::broken;

/// Virtual time in which the cluster must recover after all faults were healed.
const RECOVERY_US: u64 = 60_000_000;

/// Time from the healing until removed members stop for good.
const RETIRE_US: u64 = 10_000_000;

/// Interval between two checks for recovery.
const RECOVERY_CHECK_US: u64 = 200_000;

/// Number of recovery checks from one probe write to the next. A probe tests whether a member works again.
const CHECKS_PER_PROBE: u64 = 5;

impl World {
    pub(super) fn check_recovery(&mut self) -> Step {
        self.env.after(RECOVERY_CHECK_US, Event::CheckRecovery);
        let Some(healed_us) = self.healed_us else {
            self.heal_all();
            return Ok(());
        };
        let since = self.env.now_us() - healed_us;
        let lack = self.missing_for_recovery();
        if lack.is_empty() {
            self.env.mark(Mark::Recovered);
            self.env.trace(0, "recovered", [since, 0, 0]);
            self.has_ended = true;
            return self.check_end();
        }
        if since > RECOVERY_US {
            return Ok(broken("liveness", lack)?);
        }
        if since > RETIRE_US {
            self.retire_removed();
        }
        if (since / RECOVERY_CHECK_US).is_multiple_of(CHECKS_PER_PROBE) {
            self.probe()?;
        }
        Ok(())
    }

    /// Stops members that were removed but never learned of it. Earlier, the others may have needed them to commit the removal.
    fn retire_removed(&mut self) {
        let Some(membership) = self.membership() else { return };
        let removed: Vec<u64> = membership.removed().collect();
        let env = &mut self.env;
        for node in self.nodes.values_mut() {
            if removed.contains(&node.raft_id) && node.state != State::Gone {
                node.stop(Stopping::Kill, env);
                node.state = State::Gone;
            }
        }
    }

    fn heal_all(&mut self) {
        let env = &mut self.env;
        self.healed_us = Some(env.now_us());
        env.is_calm = true;
        env.degraded = None;
        env.filled = None;
        env.trace(0, "heal all", [0; 3]);
        env.net.calm();
        let swarm = &mut env.swarm;
        swarm.write_us = (100, 2_000);
        swarm.apply_us = (0, 1_000);
        swarm.commit_us = (100, 5_000);
        swarm.watch_us = (0, 1_000);
        swarm.flags.commit_interval_us = swarm.flags.commit_interval_us.min(1_000_000);
        swarm.poll_us = 20_000;
        swarm.volume_bytes = None;
        let now = env.now_us();
        for node in self.nodes.values_mut() {
            node.disk.clear_faults();
            node.disk.set_capacity(None);
            node.has_bad_disk = false;
            node.is_armed = false;
            node.slow_until_us = 0;
            if let Some(live) = &mut node.live {
                live.slow_until_us = 0;
                live.flags.commit_interval_us = live.flags.commit_interval_us.min(1_000_000);
            }
            if node.state == State::Down && !self.operator.is_to_add(node.id) {
                self.env.queue.at(now, Event::Start(node.id));
            }
        }
    }

    /// Sends a write to each member that has not acknowledged one since the healing.
    fn probe(&mut self) -> Step {
        let ids: Vec<u64> =
            self.nodes.values().filter(|node| !node.is_probed).map(|node| node.id).collect();
        for id in ids {
            let number = self.env.name();
            let request = PutRequest {
                key: super::client::key(0).into(),
                value: number.to_string().into_bytes().into(),
                ..PutRequest::default()
            };
            let now = self.env.now_us();
            let paused = self.nodes.get(&id).map_or(0, |node| node.paused_until_us);
            if paused <= now && self.nodes.get(&id).is_some_and(|node| node.live.is_some()) {
                self.probes.insert(number, id);
                self.arrive(usize::MAX, number, id, Op::Write(Request::Put(request)))?;
            }
        }
        Ok(())
    }

    /// Returns a description of what is still missing, or an empty text.
    fn missing_for_recovery(&self) -> String {
        let Some(membership) = self.membership() else { return "nobody is up".to_owned() };
        let last = self.env.witness.last();
        let mut leader = None;
        if !self.operator.is_done() {
            return format!("changes of the membership: {:?}", self.operator);
        }
        for member in membership.members() {
            let Some(&id) = self.env.routes.get(&member.id) else { continue };
            let Some(node) = self.nodes.get(&id) else { continue };
            let Some(live) = &node.live else { return format!("n{id} is {:?}", node.state) };
            let leads = live.status.leader;
            let applied = live.machine().applied();
            if !leads.is_member() || *leader.get_or_insert(leads) != leads {
                return format!("n{id} has {:?}", live.status);
            }
            if applied != last || !node.is_probed {
                return format!(
                    "n{id} has applied {applied} of {last}, probed: {}, {:?}",
                    node.is_probed, live.status
                );
            }
            live.scrub();
            // Only a read finds that free pages are cut off. `check_end` judges the result.
            if id <= self.env.swarm.damaged_members {
                drop(live.check_state(&self.env));
            }
            if live.is_quarantined() || live.backend.damage().is_some() {
                return format!("n{id} is quarantined: {:?}", live.backend.damage());
            }
            if let Err(error) = live.scrub_wal() {
                return format!("n{id} has not healed its WAL: {error}");
            }
            if live.is_compacting() {
                return format!("n{id} compacts");
            }
            if live.is_defragmenting() {
                return format!("n{id} defragments");
            }
        }
        if !self.env.witness.model().alarms().is_empty() {
            return "there is an alarm".to_owned();
        }
        let leases = self.env.witness.live_leases();
        if !leases.is_empty() {
            return format!("leases that do not run out: {leases:?}");
        }
        let revision = self.env.witness.revision();
        match self.watchers.iter().find(|watcher| !watcher.is_caught_up(revision)) {
            Some(watcher) => format!("a watcher at {revision}: {watcher:?}"),
            None => String::new(),
        }
    }

    /// Checks that raft uses the same voters and learners as the state machine.
    fn check_configurations(&self) -> Step {
        let Some(membership) = self.membership() else { return Ok(()) };
        let ids = |learners: bool| -> Vec<NodeId> {
            let members = membership.members().filter(|member| member.is_learner == learners);
            members.map(|member| NodeId(member.id)).collect()
        };
        let (voters, learners) = (ids(false), ids(true));
        for member in membership.members() {
            let node = self.env.routes.get(&member.id).and_then(|id| self.nodes.get(id));
            let Some(live) = node.and_then(|node| node.live.as_ref()) else { continue };
            let conf = live.node.replica().conf_state();
            if conf.voters != voters || conf.learners != learners {
                let id = live.id();
                let detail =
                    format!("n{id} has {conf:?}, voters are {voters:?}, learners {learners:?}");
                return Ok(broken("equal configurations", detail)?);
            }
        }
        Ok(())
    }

    fn check_end(&mut self) -> Step {
        self.check_configurations()?;
        let World { env, nodes, .. } = self;
        for node in nodes.values_mut() {
            let id = node.id;
            let Some(live) = &mut node.live else { continue };
            live.check_state(env)?;
            if live.machine().applied() == env.witness.last() {
                env.witness.attachments(id, &lock(&live.machine().lessor()))?;
            }
            let problems = live.backend.view().check();
            if !problems.is_empty() {
                return Ok(broken("databases are sound", format!("n{id}: {problems:?}"))?);
            }
        }
        Ok(())
    }
}
