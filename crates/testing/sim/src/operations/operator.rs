//! The recovery after an episode. The operator ends the faults, leaves the cluster some time, and then follows the product's advice.

use automation::join;
use automation::reconfigure::{self, Change, Goal, Identity, Step, View};
use diagnosis::{Check, Facts, MemberInfo};
use raft::NodeId;
use raft_driver::Input;

use super::store::Command;
use super::world::{CLUSTER, Checked, World};
use super::{Mark, PlantedBug};
use crate::violation::broken;

/// Time that the cluster gets before each action of the operator. It covers the interval between two replacements.
const AUTOMATIC_SECONDS: u64 = 90;
/// The `--timeout` of a command.
const COMMAND_SECONDS: u64 = 120;
const ACTIONS_MAX: usize = 8;

impl World {
    pub(super) fn recover(&mut self) -> Checked {
        self.cut.clear();
        let is_member = |volume: &super::host::Volume| volume.cluster_id == CLUSTER;
        if !self.hosts.get(self.size).and_then(|host| host.volume.as_ref()).is_some_and(is_member) {
            self.hosts.truncate(self.size);
        }
        self.hosts.iter_mut().for_each(|host| host.stalled_since = None);
        for _ in 0..ACTIONS_MAX {
            for _ in 0..AUTOMATIC_SECONDS {
                self.restart_processes();
                self.wait(1)?;
                if (0..self.size).all(|at| self.is_healthy(at)) {
                    if self.volume(0).store.members.len() > self.size {
                        self.shrink()?;
                        continue;
                    }
                    self.hosts.truncate(self.size);
                    self.heed_warning();
                    return Ok(());
                }
            }
            self.follow_advice()?;
        }
        let unhealthy: Vec<usize> = (0..self.size).filter(|at| !self.is_healthy(*at)).collect();
        broken("the cluster recovers", format!("hosts {unhealthy:?} are not healthy"))
    }

    fn is_healthy(&self, at: usize) -> bool {
        self.is_current(at) && self.failed_checks(at).is_empty() && {
            let volume = self.volume(at);
            let store = &volume.store;
            store.is_right()
                && store.puts == self.puts
                && store.alarms.is_empty()
                && store.voters().any(|id| id == volume.member_id)
        }
    }

    /// Does the job of a service manager, with `--auto-join-after-removal`.
    fn restart_processes(&mut self) {
        for at in 0..self.hosts.len() {
            if self.hosts[at].is_up() {
                continue;
            }
            let removed = self.leader().map(|leader| self.volume(leader).store.removed.clone());
            let host = &mut self.hosts[at];
            host.volume
                .take_if(|volume| removed.is_some_and(|ids| ids.contains(&volume.member_id)));
            if host.volume.is_some() || (at < self.size && !host.is_go) {
                self.start(at);
            }
        }
    }

    /// Completes the list of the first member, if it warns about that.
    fn heed_warning(&mut self) {
        let listed: Vec<String> = self.hosts[0].list.iter().map(|(_, url)| url.clone()).collect();
        let missing = join::unlisted_voters(&listed, self.volume(0).store.members.iter());
        if !self.has_bug(PlantedBug::ShortListIsSilent) {
            let entries = missing.iter().filter_map(|entry| entry.split_once('='));
            self.hosts[0].list.extend(entries.map(|(name, url)| (name.to_owned(), url.to_owned())));
        }
    }

    fn failed_checks(&self, at: usize) -> Vec<String> {
        if self.hosts[at].member.is_none() {
            return Vec::new();
        }
        let hash = if self.has_bug(PlantedBug::ReporterIsBlamed) { "database" } else { "hash" };
        let volume = self.volume(at);
        let checks = [
            (!volume.mismatch.is_empty() || volume.finding == Some(backend::Cause::Majority), hash),
            (volume.finding == Some(backend::Cause::Checksum), "digest"),
            (volume.finding.is_some(), "quarantine"),
        ];
        checks
            .iter()
            .filter(|(has_failed, _)| *has_failed)
            .map(|(_, name)| (*name).to_owned())
            .collect()
    }

    /// Replaces a member that is down for good, or one that `doctor` names.
    fn follow_advice(&mut self) -> Checked {
        let member = |at: usize| diagnosis::Member {
            info: MemberInfo { id: at.to_string(), ..MemberInfo::default() },
            facts: Some(Facts { damage: self.failed_checks(at), ..Facts::default() }),
            ..Default::default()
        };
        let cluster = diagnosis::Cluster {
            members: (0..self.size).map(member).collect(),
            ..Default::default()
        };
        let finding = diagnosis::diagnose(&cluster)
            .findings
            .into_iter()
            .find(|found| found.check == Check::Damage);
        let is_right = |at: &usize| {
            self.hosts[*at].volume.as_ref().is_some_and(|volume| volume.store.is_right())
        };
        let named = finding.as_ref().and_then(|found| found.member.as_ref()?.parse::<usize>().ok());
        if let Some(at) = named.filter(|at| is_right(at) && self.volume(*at).finding.is_none()) {
            return broken("no healthy member is removed", format!("doctor names host {at}"));
        }
        // If `doctor` cannot tell which data is right, the operator finds out.
        let wrong = finding.and_then(|_| named.or((0..self.size).find(|at| !is_right(at))));
        let down = (0..self.size).find(|at| !self.hosts[*at].is_up());
        let Some(at) = down.or(wrong) else { return Ok(()) };
        self.mark(at, Mark::OperatorReplaced);
        let mut rows = self
            .hosts
            .iter()
            .flat_map(|host| &host.volume)
            .flat_map(|volume| &volume.store.members);
        let old =
            rows.find(|row| row.peer_urls.contains(&self.hosts[at].url)).map_or(0, |row| row.id);
        self.run_command(Goal::replace(old, self.identity(at)), at)
    }

    fn shrink(&mut self) -> Checked {
        let keep = (0..self.size).map(|at| self.identity(at)).collect();
        self.run_command(Goal::shrink(keep, Vec::new()), self.size)
    }

    fn identity(&self, at: usize) -> Identity {
        let host = &self.hosts[at];
        Identity {
            name: host.name.clone(),
            peer_urls: address::Url::parse(&host.url).into_iter().collect(),
        }
    }

    /// Runs `member replace` or `member shrink` for the member on this host.
    fn run_command(&mut self, mut goal: Goal, at: usize) -> Checked {
        let mut step = Step::Done;
        for _ in 0..COMMAND_SECONDS {
            self.wait(1)?;
            let Some(leader) = self.leader() else { continue };
            let view = self.view(leader);
            // The new member gets the leader's data.
            let is_source =
                |id: &u64| self.host_of(*id).is_some_and(|at| self.volume(at).store.is_right());
            if !is_source(&view.leader) {
                let to = self.volume(leader).store.voters().find(is_source).unwrap_or(0);
                self.input(leader, Input::TransferLeader(NodeId(to)))?;
                continue;
            }
            step = goal.next_step(&view, self.now);
            match step.clone() {
                Step::Change(Change::MoveLeader(to)) => {
                    self.input(leader, Input::TransferLeader(NodeId(to.id)))?
                }
                Step::Change(Change::Remove(old)) => {
                    self.propose(leader, Command::Remove(old.id))?
                }
                Step::Change(Change::Promote(new)) => {
                    self.propose(leader, Command::Promote(new.id))?
                }
                Step::Change(Change::Disarm(id)) => self.propose(leader, Command::Disarm(id))?,
                Step::Change(Change::AddLearner(_)) => {
                    let id = self.new_id();
                    self.propose(leader, Command::AddLearner(id, self.hosts[at].url.clone()))?;
                }
                Step::AwaitStart(new) if self.host_of(new.id).is_none() => {
                    self.start_added(at, new.id)
                }
                Step::Refuse(reason) if reason.contains("promote or remove it first") => {
                    let learner = view.members.iter().find(|member| member.is_learner);
                    self.propose(leader, Command::Remove(learner.map_or(0, |learner| learner.id)))?;
                }
                Step::AwaitStart(_) | Step::Wait(_) | Step::Refuse(_) => {}
                Step::Done => return Ok(()),
            }
        }
        broken("an advised command succeeds", format!("host {at}: {step:?}"))
    }

    fn view(&self, leader: usize) -> View {
        let store = &self.volume(leader).store;
        let member = |row: &machine::Member| {
            let volume = self.host_of(row.id).map(|at| self.volume(at));
            let is_only_damaged = volume.is_some_and(|volume| volume.finding.is_some());
            reconfigure::Member {
                is_only_damaged,
                id: row.id,
                name: row.name.clone(),
                peer_urls: row.peer_urls.clone(),
                is_learner: row.is_learner,
                is_reachable: volume.is_some(),
                problem: (volume.is_none() || is_only_damaged).then(String::new),
                lag: store
                    .applied
                    .index
                    .0
                    .saturating_sub(volume.map_or(0, |volume| volume.store.applied.index.0)),
            }
        };
        View {
            members: store.members.iter().map(member).collect(),
            has_quorum: true,
            leader: self.volume(leader).member_id,
            learners_max: Some(if self.has_bug(PlantedBug::LearnerLimitIgnored) { 2 } else { 1 }),
            alarmed: store.alarms.iter().copied().collect(),
        }
    }
}
