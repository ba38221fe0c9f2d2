//! The hosts and their links, the clock, and the checks of every tick. A host is named by its index.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use machine::Member;
use raft::{EntryId, HardState, LogIndex, Message, Term};
use raft_driver::Input;

use super::episodes::{Disturbance, Fault};
use super::host::{Host, Running, Volume};
use super::store::{Command, Store};
use super::{Mark, Marks, Options, PlantedBug};
use crate::rng::Stream;
use crate::trace::Trace;
use crate::violation::{Violation, broken};

pub(super) const ELECTION: Duration = Duration::from_secs(1);
pub(super) const ELECTION_TICKS: u32 = 10;

/// ID of the cluster under test.
pub(super) const CLUSTER: u64 = 1;

/// Longest time without a write while a quorum is up: a few elections, and a transfer to each voter.
const OUTAGE_MAX: Duration = Duration::from_secs(15);

pub(super) type Checked = Result<(), Violation>;

pub(super) struct World {
    /// The first `size` hosts are the cluster's voters. An episode may add one more.
    pub(super) hosts: Vec<Host>,
    pub(super) size: usize,
    /// Pairs of hosts between which all data is lost, from the first to the second.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// Raft messages, each with its time of arrival and its sender.
    pub(super) messages: Vec<(Duration, usize, Message)>,
    /// Entries and snapshots carry indexes into these two.
    pub(super) commands: Vec<Command>,
    pub(super) copies: Vec<Store>,
    /// The terms of all entries that a member has applied, and the number of puts among them.
    pub(super) committed: BTreeMap<LogIndex, Term>,
    pub(super) puts: i64,
    /// The last time at which a put was applied, or at which no cluster could have done so.
    pub(super) served_at: Duration,
    pub(super) scrub_interval: Duration,
    pub(super) auto_repair: Option<bool>,
    pub(super) episodes: Vec<(Fault, Disturbance)>,
    pub(super) now: Duration,
    pub(super) random: Stream,
    pub(super) plant: Option<PlantedBug>,
    pub(super) marks: Marks,
    pub(super) trace: Trace,
    ticks: usize,
    last_id: u64,
}

impl World {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        let mut random = Stream::new(seed, "operations");
        let size = if random.percent(75) { 3 } else { 5 };
        let interval = Duration::from_secs(random.between((1, 8)));
        let go_percent = if random.percent(25) { 50 } else { 0 };
        let mut hosts: Vec<Host> =
            (0..size).map(|number| Host::new(&format!("m{number}"))).collect();
        let list: Vec<_> = hosts.iter().map(|host| (host.name.clone(), host.url.clone())).collect();
        for (number, host) in hosts.iter_mut().enumerate() {
            // The cluster has grown one member at a time.
            host.list = if number == 0 { list[..1].to_vec() } else { list.clone() };
            host.is_go = number > 0 && random.percent(go_percent);
            host.priority = random.percent(15).into();
        }
        let mut world = Self {
            hosts,
            size,
            cut: BTreeSet::new(),
            messages: Vec::new(),
            commands: Vec::new(),
            copies: Vec::new(),
            committed: BTreeMap::new(),
            puts: 0,
            served_at: Duration::ZERO,
            scrub_interval: interval,
            auto_repair: random.pick(&[None, None, Some(true), Some(false)]).flatten(),
            episodes: Vec::new(),
            now: Duration::ZERO,
            random,
            plant: options.plant,
            marks: Marks::default(),
            trace: Trace::new(options.keep_trace),
            ticks: 0,
            last_id: 0,
        };
        world.bootstrap(CLUSTER, &Vec::from_iter(0..size));
        world
    }

    pub(super) fn bootstrap(&mut self, cluster_id: u64, hosts: &[usize]) {
        let applied = EntryId { term: Term(1), index: LogIndex(1) };
        let mut store = Store { applied, ..Store::default() };
        for &at in hosts {
            let (name, peer_urls) = (self.hosts[at].name.clone(), vec![self.hosts[at].url.clone()]);
            store.members.push(Member { id: self.new_id(), name, peer_urls, ..Member::default() });
        }
        for (&at, member) in hosts.iter().zip(&store.members) {
            let volume = Volume {
                cluster_id,
                member_id: member.id,
                hard_state: HardState {
                    term: applied.term,
                    commit: applied.index,
                    ..HardState::default()
                },
                snapshot: self.snapshot_of(store.clone()),
                store: store.clone(),
                ..Volume::default()
            };
            self.hosts[at].volume = Some(volume);
            self.start(at);
        }
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn start(&mut self, at: usize) {
        self.note(at, "start", self.hosts[at].volume.as_ref().map_or(0, |volume| volume.member_id));
        self.hosts[at].start(self.random.bits(), self.now);
    }

    /// Starts a member that was added, on an empty volume.
    pub(super) fn start_added(&mut self, at: usize, member_id: u64) {
        self.hosts[at].volume =
            Some(Volume { cluster_id: CLUSTER, member_id, ..Volume::default() });
        self.start(at);
    }

    pub(super) fn wait(&mut self, seconds: u64) -> Checked {
        (0..seconds * u64::from(ELECTION_TICKS)).try_for_each(|_| self.tick())
    }

    pub(super) fn tick(&mut self) -> Checked {
        self.ticks += 1;
        self.now += ELECTION / ELECTION_TICKS;
        for at in 0..self.hosts.len() {
            if (self.ticks + at).is_multiple_of(ELECTION_TICKS as usize / 2) {
                self.try_to_join(at)?;
                self.run_tasks(at)?;
            }
            self.input(at, Input::Tick)?;
        }
        let at = self.ticks % self.size;
        if self.random.percent(50)
            && self.hosts[at].volume.as_ref().is_some_and(|volume| volume.finding.is_none())
        {
            self.propose(at, Command::Put)?;
        }
        self.deliver()?;
        self.check_availability()
    }

    /// A quorum that is up and connected must accept writes, if one of its members is not quarantined.
    fn check_availability(&mut self) -> Checked {
        let works =
            |id: &u64| self.host_of(*id).is_some_and(|at| self.hosts[at].stalled_since.is_none());
        // A member goes by the membership that it has applied.
        let has_quorum = |at: usize| {
            let store = &self.volume(at).store;
            store.voters().filter(works).count() > store.voters().count() / 2
        };
        let mut running = (0..self.size).filter(|at| self.hosts[*at].member.is_some());
        if !self.cut.is_empty()
            || !running.clone().any(|at| self.volume(at).finding.is_none())
            || !running.all(has_quorum)
        {
            self.served_at = self.now;
        }
        if self.now > self.served_at + OUTAGE_MAX {
            return broken("a quorum serves", format!("no write since {:?}", self.served_at));
        }
        Ok(())
    }

    pub(super) fn volume(&self, at: usize) -> &Volume {
        self.hosts[at].volume.as_ref().expect("the host has a volume")
    }

    pub(super) fn parts(&mut self, at: usize) -> (&mut Running, &mut Volume) {
        let Host { member, volume, .. } = &mut self.hosts[at];
        member.as_mut().zip(volume.as_mut()).expect("the host runs a member")
    }

    /// Returns the host on which this member runs.
    pub(super) fn host_of(&self, id: u64) -> Option<usize> {
        (0..self.hosts.len())
            .find(|at| self.hosts[*at].member.is_some() && self.volume(*at).member_id == id)
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to)) && !self.cut.contains(&(to, from))
    }

    /// Returns the host of a member, if it responds to requests from that host.
    pub(super) fn peer(&self, from: usize, id: u64) -> Option<usize> {
        self.host_of(id).filter(|to| self.reaches(from, *to))
    }

    /// Returns whether a linearizable read on this host would succeed at once.
    pub(super) fn is_current(&self, at: usize) -> bool {
        let status =
            |at: usize| self.hosts[at].member.as_ref().map(|member| member.replica.status());
        let Some(own) = status(at) else { return false };
        let Some(leader) = self.peer(at, own.leader.0) else { return false };
        let store = &self.volume(at).store;
        let follows = |id: &u64| {
            let found = self.peer(leader, *id).and_then(status);
            found.is_some_and(|found| (found.term, found.leader) == (own.term, own.leader))
        };
        store.applied.term == own.term
            && status(leader).is_some_and(|found| found.commit <= store.applied.index)
            && store.voters().filter(follows).count() > store.voters().count() / 2
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |at: &usize| {
            self.hosts[*at]
                .member
                .as_ref()
                .is_some_and(|member| member.replica.leader_term().is_some())
                && self.volume(*at).cluster_id == CLUSTER
        };
        (0..self.hosts.len()).filter(leads).find(|at| self.is_current(*at))
    }

    pub(super) fn has_bug(&self, bug: PlantedBug) -> bool {
        self.plant == Some(bug)
    }

    pub(super) fn now_us(&self) -> u64 {
        u64::try_from(self.now.as_micros()).unwrap_or(u64::MAX)
    }

    pub(super) fn note(&mut self, at: usize, what: &'static str, number: u64) {
        self.trace.push(self.now_us(), at as u64, what, [number, 0, 0]);
    }

    pub(super) fn mark(&mut self, at: usize, mark: Mark) {
        self.note(at, mark.text(), 0);
        self.marks.hit(mark);
    }
}
