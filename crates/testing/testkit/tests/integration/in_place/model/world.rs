//! The state of the model, and what the members do by themselves after each move.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use automation::MemberStatus;
use automation::join::{self, Found, Joiner, JoinerStatus, Peer, Reply};
use automation::recovery::{
    Address, Data, FirstStart, Guard, REVISION_BUMP, Recovered, Source, Starter, Step, first_start,
};
use machine::Member;

pub(super) const MACHINES: std::ops::Range<usize> = 0..3;

/// The program of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Binary {
    Current,
    /// retcd 0.3.0: it has `--auto-join` and backups, and ignores the files of the commands.
    Old,
    Etcd,
}

/// A protection that is taken out, by withholding its facts from the decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Without {
    Nothing,
    /// The record of a recovery.
    Record,
    /// The terms of uncommitted entries.
    Terms,
    /// The question for the member's program.
    Program,
    /// The guard of a member that is added by hand.
    Guard,
}

/// The installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Setup {
    pub(super) binaries: [Binary; 3],
    pub(super) has_auto_join: bool,
    /// Authentication is on, and the members have no credentials.
    pub(super) has_auth: bool,
    /// Without a store, a restore uses a snapshot file of the initial state.
    pub(super) has_store: bool,
    pub(super) has_partitions: bool,
    pub(super) without: Without,
}

/// A write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) term: u64,
    /// Its number, if its client has got a response.
    pub(super) acknowledged: Option<u8>,
}

/// The history of a cluster, on a disk or in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    pub(super) cluster: u64,
    pub(super) log: Vec<Entry>,
    pub(super) committed: usize,
    /// The term of the last entry, which may be a leader's empty one.
    pub(super) term: u64,
    /// The number of times that the revision was raised.
    pub(super) bumps: i64,
    /// The clusters that this one was recovered or restored from, directly or not.
    pub(super) ancestors: Vec<u64>,
    /// The number of entries that it has got from them.
    pub(super) inherited: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Disk {
    pub(super) history: History,
    /// The machines that are voters.
    pub(super) voters: [bool; 3],
    pub(super) recovered: Option<Recovered>,
    /// Whether the member has given way to a separate cluster.
    pub(super) is_superseded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Process {
    Stopped,
    /// It waits to join, or for a quorum.
    Starting,
    /// It has begun to serve clients, and does so whenever it has a quorum.
    Ready,
}

/// The settings that a reset asks to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Unit {
    pub(super) is_state_existing: bool,
    pub(super) listed: [bool; 3],
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Machine {
    pub(super) disk: Option<Disk>,
    pub(super) guard: Option<Guard>,
    pub(super) process: Process,
    pub(super) is_leader: bool,
    pub(super) is_cut_off: bool,
    /// Whether `member add` was run for it.
    pub(super) is_added: bool,
    /// The unit in its file, and as systemd has loaded it.
    pub(super) written: Unit,
    pub(super) loaded: Unit,
    /// The printed steps that are left, and that are no moves of their own.
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) setup: Setup,
    pub(super) machines: [Machine; 3],
    /// The last upload of each cluster that has made one. The last of them is the current timeline.
    pub(super) store: Vec<History>,
    pub(super) clusters: u64,
    pub(super) writes: u8,
}

pub(super) fn address(machine: usize) -> Address {
    (format!("m{machine}"), vec![format!("http://m{machine}")])
}

pub(super) fn addresses(listed: [bool; 3]) -> Vec<Address> {
    MACHINES.filter(|machine| listed[*machine]).map(address).collect()
}

impl History {
    pub(super) fn revision(&self, entries: usize) -> i64 {
        1 + i64::try_from(entries).unwrap() + self.bumps * REVISION_BUMP
    }

    pub(super) fn source(&self) -> Source {
        Source {
            cluster_id: Some(self.cluster),
            term: Some(self.term),
            revision: self.revision(self.log.len()),
            committed_revision: self.revision(self.committed),
        }
    }

    pub(super) fn acknowledged(&self) -> Vec<u8> {
        self.log.iter().filter_map(|entry| entry.acknowledged).collect()
    }

    pub(super) fn has_all_of(&self, other: &Self) -> bool {
        other.acknowledged().iter().all(|write| self.acknowledged().contains(write))
    }
}

impl Disk {
    /// Returns whether this member's cluster must not give way to `other`. It does not use the member's record.
    pub(super) fn is_right_beside(&self, other: u64) -> bool {
        let History { log, bumps, ancestors, inherited, .. } = &self.history;
        let is_in_use = log.len() > *inherited || self.members().len() > 1;
        ancestors.contains(&other) || (*bumps > 0 && is_in_use && self.voters != [true; 3])
    }

    fn member_id(&self, machine: usize) -> u64 {
        self.history.cluster * 10 + machine as u64
    }

    pub(super) fn members(&self) -> Vec<Member> {
        let member = |machine| {
            let (name, peer_urls) = address(machine);
            let client_urls = peer_urls.clone();
            Member { id: self.member_id(machine), name, peer_urls, client_urls, is_learner: false }
        };
        MACHINES.filter(|machine| self.voters[*machine]).map(member).collect()
    }

    pub(super) fn facts(&self, machine: usize) -> Data {
        Data {
            name: address(machine).0,
            member_id: Some(self.member_id(machine)),
            members: self.members(),
            is_intact: true,
            last_index: self.history.log.len() as u64,
            end: self.history.source(),
            recovered: self.recovered.clone(),
            ..Data::default()
        }
    }
}

impl World {
    /// Returns the history of the snapshot file.
    pub(super) fn first_history() -> History {
        let log = vec![Entry { term: 1, acknowledged: Some(0) }];
        History { cluster: 1, log, committed: 1, term: 1, ..History::default() }
    }

    /// Returns a running cluster with one write, which is in the backups.
    pub(super) fn new(setup: Setup) -> Self {
        let unit = Unit { is_state_existing: false, listed: [true; 3] };
        let machine = |number| Machine {
            disk: Some(Disk {
                history: Self::first_history(),
                voters: [true; 3],
                recovered: None,
                is_superseded: false,
            }),
            guard: None,
            process: Process::Ready,
            is_leader: number == 0,
            is_cut_off: false,
            is_added: false,
            written: unit,
            loaded: unit,
            steps: Vec::new(),
        };
        let (machines, store) = ([0, 1, 2].map(machine), vec![Self::first_history()]);
        Self { setup, machines, store, clusters: 1, writes: 1 }
    }

    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    pub(super) fn disk(&self, machine: usize) -> Option<&Disk> {
        self.machines[machine].disk.as_ref()
    }

    pub(super) fn stop(&mut self, machine: usize) {
        self.machines[machine].process = Process::Stopped;
        self.machines[machine].is_leader = false;
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        let is_up = self.machines[to].process != Process::Stopped;
        is_up && (from == to || !(self.machines[from].is_cut_off || self.machines[to].is_cut_off))
    }

    /// Returns the machines with which this one has a quorum, or none.
    pub(super) fn quorum(&self, machine: usize) -> Vec<usize> {
        let Some(own) = self.disk(machine).filter(|_| self.reaches(machine, machine)) else {
            return Vec::new();
        };
        let is_in_cluster = |other: &usize| {
            self.reaches(machine, *other)
                && self.disk(*other).is_some_and(|disk| disk.history.cluster == own.history.cluster)
        };
        let group = Vec::from_iter(MACHINES.filter(is_in_cluster));
        let voters = self.disk(self.newest(&group)).unwrap().voters;
        let present = group.iter().filter(|member| voters[**member]).count();
        if present > voters.iter().filter(|is| **is).count() / 2 { group } else { Vec::new() }
    }

    /// Returns the machine that an election among these would choose.
    pub(super) fn newest(&self, group: &[usize]) -> usize {
        let rank = |machine: &&usize| {
            let History { cluster, term, log, .. } = &self.disk(**machine).unwrap().history;
            (*cluster, *term, log.len(), self.machines[**machine].is_leader, usize::MAX - **machine)
        };
        *group.iter().max_by_key(rank).unwrap()
    }

    /// Returns the cluster in which this machine serves clients.
    pub(super) fn serves(&self, machine: usize) -> Option<u64> {
        let serves =
            self.machines[machine].process == Process::Ready && !self.quorum(machine).is_empty();
        Some(self.disk(machine).filter(|_| serves)?.history.cluster)
    }

    /// Returns whether members of this release that reach each other serve as two clusters.
    pub(super) fn is_split(&self) -> bool {
        let counts = |machine: &usize| {
            self.setup.binaries[*machine] == Binary::Current && !self.machines[*machine].is_cut_off
        };
        let clusters =
            Vec::from_iter(MACHINES.filter(counts).filter_map(|machine| self.serves(machine)));
        clusters.iter().any(|cluster| *cluster != clusters[0])
    }

    /// Returns the responses that a machine gets from these members.
    pub(super) fn ask(&self, from: usize, list: Vec<Address>) -> Vec<Peer> {
        let peer = |(name, urls): Address| {
            let machine = usize::from(name.as_bytes()[1] - b'0');
            let (reply, status) = match self.disk(machine) {
                _ if !self.reaches(from, machine) => (Reply::Silent(String::new()), None),
                None => (Reply::Waiting(self.joiner(machine).status), None),
                Some(disk) => {
                    let reply = Reply::Running {
                        cluster_id: disk.history.cluster,
                        members: disk.members(),
                    };
                    (reply, self.status(machine))
                }
            };
            Peer { name, urls, reply, status }
        };
        list.into_iter().map(peer).collect()
    }

    pub(super) fn status(&self, machine: usize) -> Option<MemberStatus> {
        let Disk { history, recovered, .. } = self.disk(machine)?;
        let applied = Some((history.committed as u64, history.revision(history.committed)));
        let status = MemberStatus { applied, ..MemberStatus::default() };
        match self.setup.binaries[machine] {
            Binary::Current => Some(MemberStatus {
                is_starting: self.machines[machine].process == Process::Starting,
                recovered: recovered.clone().map(Box::new),
                ..status
            }),
            Binary::Old => Some(status),
            Binary::Etcd => None,
        }
    }

    /// Returns how a machine without data starts. The other programs ignore the guard.
    fn first_start(&self, machine: usize) -> FirstStart {
        let is_ignored = |guard: &Guard| {
            self.setup.binaries[machine] != Binary::Current
                || (self.setup.without == Without::Guard && *guard == Guard::AddByHand)
        };
        let guard = self.machines[machine].guard.filter(|guard| !is_ignored(guard));
        first_start(guard, self.setup.has_auto_join)
    }

    pub(super) fn has_auto_join(&self, machine: usize) -> bool {
        self.setup.has_auto_join && self.setup.binaries[machine] != Binary::Etcd
    }

    fn joiner(&self, machine: usize) -> Joiner {
        let (name, peer_urls) = address(machine);
        Joiner {
            status: JoinerStatus {
                name,
                first: address(0).0,
                token: String::new(),
                process: machine as u64,
                has_old_data: false,
            },
            peer_urls,
            may_bootstrap: self.first_start(machine) == FirstStart::AsConfigured,
            learners_max: 1,
            predecessor_cluster: None,
        }
    }

    /// Lets the members act until nothing changes.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        loop {
            let mut has_changed = false;
            for machine in MACHINES {
                self.replicate(machine);
                if self.machines[machine].process == Process::Starting {
                    has_changed |= match self.disk(machine) {
                        Some(_) => self.get_ready(machine)?,
                        None => self.start_empty(machine)?,
                    };
                }
            }
            if !has_changed {
                return Ok(());
            }
        }
    }

    /// Elects a leader if necessary, and commits its log on all of its quorum.
    fn replicate(&mut self, machine: usize) {
        let group = self.quorum(machine);
        if group.is_empty() {
            self.machines[machine].is_leader = false;
            return;
        }
        let leader = self.newest(&group);
        let Disk { mut history, voters, .. } = self.disk(leader).unwrap().clone();
        if !self.machines[leader].is_leader {
            history.term += 1;
        }
        history.committed = history.log.len();
        for member in group {
            self.machines[member].is_leader = member == leader;
            let disk = self.machines[member].disk.as_mut().unwrap();
            (disk.history, disk.voters) = (history.clone(), voters);
            if disk.recovered.as_ref().is_some_and(|record| !record.is_open(&disk.members())) {
                disk.recovered.as_mut().unwrap().former_peers.clear();
            }
        }
    }

    /// Returns whether the member has begun to serve, or has stopped.
    fn get_ready(&mut self, machine: usize) -> Result<bool, String> {
        if self.quorum(machine).is_empty() {
            return Ok(false);
        }
        let disk = self.disk(machine).unwrap();
        if self.setup.binaries[machine] == Binary::Current {
            let starter = Starter {
                cluster_id: disk.history.cluster,
                revision: disk.history.source().revision,
                has_v2_writes: false,
                peer_urls: &address(machine).1,
                members: &disk.members(),
                initial_cluster: &addresses(self.machines[machine].loaded.listed),
                recovered: disk.recovered.as_ref(),
            };
            match starter.check(&self.ask(machine, starter.peers_to_ask())) {
                Ok(()) => {}
                Err(rival) if rival.gives_way => return Ok(false),
                Err(rival) if disk.is_right_beside(rival.id.0) => {
                    return Err(format!("the right cluster is stopped on m{machine}"));
                }
                Err(_) => {
                    self.machines[machine].disk.as_mut().unwrap().is_superseded = true;
                    self.stop(machine);
                    return Ok(true);
                }
            }
        }
        let is_new = self.store.iter().all(|upload| upload.cluster != disk.history.cluster);
        self.machines[machine].process = Process::Ready;
        if is_new {
            self.upload(machine);
        }
        Ok(true)
    }

    pub(super) fn upload(&mut self, machine: usize) {
        if !self.setup.has_store || self.setup.binaries[machine] == Binary::Etcd {
            return;
        }
        let mut history = self.disk(machine).unwrap().history.clone();
        match self.store.iter_mut().find(|upload| upload.cluster == history.cluster) {
            Some(upload) => {
                // The backups end with the last write, which keeps elections from multiplying the states.
                history.term = history.log.last().map_or(0, |entry| entry.term).max(upload.term);
                *upload = history;
            }
            None => self.store.push(history),
        }
    }

    /// Returns whether a member without data has joined, bootstrapped or failed.
    fn start_empty(&mut self, machine: usize) -> Result<bool, String> {
        let start = self.first_start(machine);
        let Machine { loaded, is_added, .. } = self.machines[machine];
        let serving =
            |other: &usize| self.reaches(machine, *other) && self.serves(*other).is_some();
        if start == FirstStart::AutoJoin || self.has_auto_join(machine) {
            match join::survey(&self.joiner(machine), &self.ask(machine, addresses([true; 3]))) {
                Ok(Found::NoCluster) => self.bootstrap(machine)?,
                Ok(Found::Cluster(cluster)) => {
                    let mut members = MACHINES.filter(serving);
                    let member = members.find(|other| self.serves(*other) == Some(cluster.id));
                    let Some(member) = member.filter(|_| !self.setup.has_auth) else {
                        return Ok(false);
                    };
                    self.join(machine, member);
                }
                Err(_) => return Ok(false),
            }
        } else if start == FirstStart::AsAdded || loaded.is_state_existing {
            let fits = |other: &usize| {
                let mut voters = self.disk(*other).unwrap().voters;
                voters[machine] = true;
                is_added && voters == loaded.listed
            };
            match MACHINES.filter(serving).find(fits) {
                Some(member) => self.join(machine, member),
                None => self.stop(machine),
            }
        } else {
            self.bootstrap(machine)?;
        }
        Ok(true)
    }

    fn join(&mut self, machine: usize, member: usize) {
        self.set_voter(member, machine, true);
        let disk = Disk { recovered: None, ..self.disk(member).unwrap().clone() };
        let joined = &mut self.machines[machine];
        (joined.disk, joined.guard, joined.is_added) = (Some(disk), None, false);
        joined.steps.clear();
    }

    /// Changes the membership of the cluster in which `member` serves.
    pub(super) fn set_voter(&mut self, member: usize, machine: usize, is_voter: bool) {
        for member in self.quorum(member) {
            let disk = self.machines[member].disk.as_mut().unwrap();
            disk.voters[machine] = is_voter;
            // It stands for the entry of the change, which later elections prefer.
            disk.history.term += 1;
        }
    }

    fn bootstrap(&mut self, machine: usize) -> Result<(), String> {
        if self.machines[machine].guard.is_some() {
            return Err(format!("m{machine} bootstraps after a reset"));
        }
        self.create_cluster(machine, &History::default(), 0, None);
        Ok(())
    }

    pub(super) fn create_cluster(
        &mut self,
        machine: usize,
        from: &History,
        bumps: i64,
        recovered: Option<Recovered>,
    ) {
        self.clusters += 1;
        let log = Vec::from_iter(from.log.iter().map(|entry| Entry { term: 1, ..*entry }));
        let history = History {
            cluster: self.clusters,
            committed: log.len(),
            inherited: log.len(),
            log,
            term: 1,
            bumps,
            ancestors: [&from.ancestors[..], &[from.cluster]].concat(),
        };
        let voters = [0, 1, 2].map(|other| other == machine);
        let created = &mut self.machines[machine];
        (created.disk, created.guard) =
            (Some(Disk { history, voters, recovered, is_superseded: false }), None);
    }
}
