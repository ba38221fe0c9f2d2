//! The faults and mistakes. Each episode begins with a healthy cluster, and leaves at least one right database and a majority of the logs.

use super::host::{Host, Volume};
use super::store::Command;
use super::world::{CLUSTER, Checked, World};
use crate::violation::Violation;

const EPISODES: usize = 5;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    /// A second machine starts with the settings of a member, and without data.
    Clone,
    /// A member of another cluster has one of this cluster's URLs in its list.
    Stranger,
    /// A member loses its volume, while another cluster responds at the address of a member that is down.
    Squatter,
    /// A member with an alarm loses its volume.
    LostVolume,
    /// A member starts without its volume, which comes back later.
    UnmountedVolume,
    StalledLearner,
    FlippedByte,
    /// Two members have the same flipped byte.
    FlippedTwice,
    FlippedBesideReader,
    /// A member has a flipped byte from before its file had checksums.
    OldDamage,
    LostWrites,
}

const FAULTS: &[Fault] = &[
    Fault::Clone,
    Fault::Stranger,
    Fault::Squatter,
    Fault::LostVolume,
    Fault::UnmountedVolume,
    Fault::StalledLearner,
    Fault::FlippedByte,
    Fault::FlippedTwice,
    Fault::FlippedBesideReader,
    Fault::OldDamage,
    Fault::LostWrites,
];

/// A second fault during an episode.
#[derive(Debug, Clone, Copy)]
pub(super) enum Disturbance {
    None,
    /// The leader is killed after its last entries have reached only the victim.
    KillLeader,
    /// The victim restarts.
    PowerCut,
    OneWayLink,
    IsolateVictim,
}

const DISTURBANCES: &[Disturbance] = &[
    Disturbance::None,
    Disturbance::KillLeader,
    Disturbance::PowerCut,
    Disturbance::OneWayLink,
    Disturbance::IsolateVictim,
];

impl World {
    pub(super) fn run(&mut self) -> Checked {
        self.wait(10)?;
        self.recover()?;
        for number in 0..EPISODES {
            let fault = self.random.pick(FAULTS).expect("there are faults");
            let disturbance = self.random.pick(DISTURBANCES).expect("there are disturbances");
            self.episodes.push((fault, disturbance));
            let victim = self.pick_host(usize::MAX);
            self.note(victim, "EPISODE", number as u64);
            let unmounted = self.inject(fault, victim)?;
            let [before, after] = [16, 30].map(|seconds| self.random.below(seconds));
            self.wait(before)?;
            self.disturb(disturbance, victim)?;
            self.wait(after)?;
            if unmounted.is_some() {
                self.hosts[victim].volume = unmounted;
                self.start(victim);
            }
            self.note(victim, "RECOVERY", number as u64);
            self.recover()?;
        }
        Ok(())
    }

    fn pick_host(&mut self, except: usize) -> usize {
        let hosts: Vec<usize> = (0..self.size).filter(|at| *at != except).collect();
        self.random.pick(&hosts).expect("a cluster has several hosts")
    }

    /// Returns the victim's volume, if it comes back later.
    fn inject(&mut self, fault: Fault, victim: usize) -> Result<Option<Volume>, Violation> {
        let (other, extra) = (self.pick_host(victim), self.size);
        match fault {
            Fault::Clone => {
                let original = &self.hosts[victim];
                self.hosts.push(Host { list: original.list.clone(), ..Host::new(&original.name) });
                self.start(extra);
            }
            Fault::Stranger => {
                let mut host = Host::new("staging-0");
                let typo = ("staging-1".to_owned(), self.hosts[victim].url.clone());
                host.list = vec![(host.name.clone(), host.url.clone()), typo];
                self.hosts.push(host);
                self.start(extra);
            }
            Fault::Squatter => {
                self.hosts[other].kill();
                self.hosts
                    .push(Host { url: self.hosts[other].url.clone(), ..Host::new("billing") });
                self.bootstrap(CLUSTER + 1, &[extra]);
                self.take_volume(victim);
            }
            Fault::LostVolume => {
                self.propose(victim, Command::Alarm(self.volume(victim).member_id))?;
                self.wait(1)?;
                self.take_volume(victim);
            }
            Fault::UnmountedVolume => return Ok(self.take_volume(victim)),
            Fault::StalledLearner => {
                let is_go = self.random.percent(30);
                self.add_learner(Host { is_go, ..Host::new("learner") }, other)?;
                let seconds = self.random.below(14);
                self.wait(seconds)?;
                self.hosts[extra].stalled_since = Some(self.now);
            }
            Fault::FlippedByte => self.flip(victim),
            Fault::FlippedTwice => [victim, other].into_iter().for_each(|at| self.flip(at)),
            Fault::FlippedBesideReader => {
                self.add_learner(Host { serves_reads: true, ..Host::new("reader") }, other)?;
                self.flip(victim);
            }
            Fault::OldDamage => {
                self.flip(victim);
                self.parts(victim).1.adopted = 1;
            }
            // The model's hashes do not show lost writes, and etcd reports no revision with its applied index.
            Fault::LostWrites => {
                self.parts(if self.hosts[victim].is_go { 0 } else { victim }).1.store.lost = 5
            }
        }
        Ok(None)
    }

    fn flip(&mut self, at: usize) {
        self.note(at, "flip", 0);
        self.parts(at).1.store.flaw = 1;
    }

    fn take_volume(&mut self, at: usize) -> Option<Volume> {
        let volume = self.hosts[at].volume.take();
        self.start(at);
        volume
    }

    /// The learner stays down if the request fails.
    fn add_learner(&mut self, host: Host, endpoint: usize) -> Checked {
        let id = self.new_id();
        self.propose(endpoint, Command::AddLearner(id, host.url.clone()))?;
        self.hosts.push(host);
        self.wait(1)?;
        if self.volume(endpoint).store.member(id).is_some() {
            self.start_added(self.size, id);
        }
        Ok(())
    }

    fn disturb(&mut self, disturbance: Disturbance, victim: usize) -> Checked {
        self.note(victim, "DISTURBANCE", 0);
        let others = (0..self.size).filter(move |at| *at != victim);
        match disturbance {
            Disturbance::None => {}
            Disturbance::KillLeader => {
                let Some(leader) = self.leader() else { return Ok(()) };
                self.cut.extend(others.filter(|at| *at != leader).map(|at| (leader, at)));
                self.propose(leader, Command::Put)?;
                self.tick()?;
                self.hosts[leader].kill();
                self.cut.clear();
            }
            Disturbance::PowerCut => self.start(victim),
            Disturbance::OneWayLink => {
                let from = self.pick_host(usize::MAX);
                let to = self.pick_host(from);
                self.cut.insert((from, to));
            }
            Disturbance::IsolateVictim => {
                self.cut.extend(others.flat_map(|at| [(victim, at), (at, victim)]))
            }
        }
        Ok(())
    }
}
