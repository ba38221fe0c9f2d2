//! The moves of the model, and the operator who follows the printed steps.

use std::collections::BTreeMap;

use automation::recovery::{
    self, BackupEnd, Backups, Choice, LaterWrites, Program, Recovered, Refusal, ResetOptions,
    Settings, Source, Step, Working,
};

use super::world::{Binary, Entry, History, MACHINES, Process, Without, World, address, addresses};

/// Limits that keep the number of states finite.
const WRITES_MAX: u8 = 3;
const CLUSTERS_MAX: u64 = 3;

/// Something that happens on a machine. A command first stops the member, as the manual says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Move {
    Write(usize),
    Upload(usize),
    Start(usize),
    Stop(usize),
    Lose(usize),
    /// Cuts the machine off. A leader still gets two writes, which it cannot commit.
    Cut(usize),
    Return(usize),
    Recover(usize),
    Restore(usize),
    Reset(usize),
    /// Takes the next printed step, unless that is one of the other moves.
    NextStep(usize),
}

/// The result of a move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With the steps that it prints for this machine.
    Done(Vec<Step>),
    Refused(Refusal),
    /// A command lacks data or a working cluster.
    Impossible,
}

impl World {
    pub(super) fn moves(&self) -> Vec<Move> {
        let mut moves = Vec::new();
        let is_whole = self.machines.iter().all(|machine| !machine.is_cut_off);
        for number in MACHINES {
            let machine = &self.machines[number];
            let is_stopped = machine.process == Process::Stopped;
            let leads = machine.is_leader && self.serves(number).is_some();
            let may_start =
                machine.disk.is_some() || machine.guard.is_some() || self.has_auto_join(number);
            let possible = [
                (Move::Write(number), leads && self.writes < WRITES_MAX),
                (Move::Upload(number), leads && self.setup.has_store),
                (Move::Start(number), is_stopped && may_start),
                (Move::Stop(number), !is_stopped),
                (Move::Lose(number), machine.disk.is_some()),
                (Move::Cut(number), self.setup.has_partitions && is_whole),
                (Move::Return(number), machine.is_cut_off),
                (Move::Recover(number), self.clusters < CLUSTERS_MAX),
                (Move::Restore(number), self.clusters < CLUSTERS_MAX),
                (Move::Reset(number), true),
                (Move::NextStep(number), !machine.steps.is_empty()),
            ];
            moves.extend(possible.into_iter().filter_map(|(step, is)| is.then_some(step)));
        }
        moves
    }

    /// Makes a move, and lets the members react. An error names the invariant that this breaks.
    pub(super) fn make(&mut self, step: Move) -> Result<Outcome, String> {
        let was_split = self.is_split();
        let were_ready = self.machines.each_ref().map(|machine| machine.process == Process::Ready);
        let outcome = self.apply(step)?;
        self.settle()?;
        let begins_rightly = |machine: usize| {
            let mut others = MACHINES.filter_map(|other| self.serves(other));
            let Some(own) = self.serves(machine).filter(|_| !were_ready[machine]) else {
                return false;
            };
            others.any(|other| other != own && self.disk(machine).unwrap().is_right_beside(other))
        };
        let hides_record = |machine: usize| {
            self.setup.binaries[machine] != Binary::Current
                && self.disk(machine).is_some_and(|disk| disk.recovered.is_some())
        };
        // See the invariants: the end of a partition stops no member, the right cluster always starts, and other programs
        // neither check at their start nor show a record.
        let is_excused = matches!(step, Move::Return(_))
            || MACHINES.into_iter().any(|machine| begins_rightly(machine) || hides_record(machine))
            || matches!(step, Move::Start(machine) if self.setup.binaries[machine] != Binary::Current);
        if self.is_split() && !was_split && !is_excused {
            return Err("two clusters serve".to_owned());
        }
        Ok(outcome)
    }

    fn apply(&mut self, step: Move) -> Result<Outcome, String> {
        match step {
            Move::Write(machine) => {
                self.append(machine, Some(self.writes));
                self.writes += 1;
            }
            Move::Upload(machine) => self.upload(machine),
            Move::Start(machine) if self.disk(machine).is_some_and(|disk| disk.is_superseded) => {}
            Move::Start(machine) => self.machines[machine].process = Process::Starting,
            Move::Stop(machine) => self.stop(machine),
            Move::Lose(machine) => {
                self.stop(machine);
                self.machines[machine].disk = None;
            }
            Move::Cut(machine) => {
                if self.machines[machine].is_leader && self.quorum(machine).len() > 1 {
                    (0..2).for_each(|_| self.append(machine, None));
                }
                self.machines[machine].is_cut_off = true;
            }
            Move::Return(machine) => self.machines[machine].is_cut_off = false,
            Move::Recover(machine) => {
                return self.run(machine, |world| world.recover(machine, false));
            }
            Move::Restore(machine) => return self.run(machine, |world| Ok(world.restore(machine))),
            Move::Reset(machine) => return self.run(machine, |world| world.reset(machine, false)),
            Move::NextStep(machine) => {
                let step = self.machines[machine].steps.remove(0);
                self.take(machine, &step);
            }
        }
        Ok(Outcome::Done(Vec::new()))
    }

    fn append(&mut self, machine: usize, acknowledged: Option<u8>) {
        let history = &mut self.machines[machine].disk.as_mut().unwrap().history;
        history.log.push(Entry { term: history.term, acknowledged });
    }

    /// Stops the member, runs a command, and notes the steps that it prints.
    fn run(
        &mut self,
        machine: usize,
        command: impl FnOnce(&mut Self) -> Result<Outcome, String>,
    ) -> Result<Outcome, String> {
        self.stop(machine);
        self.settle()?;
        // This release must be safe also where etcdutl cannot ask systemd.
        let can_ask_systemd = self.setup.binaries[machine] != Binary::Current;
        let outcome = match &self.machines[machine] {
            own if can_ask_systemd && own.written != own.loaded => {
                Outcome::Refused(Refusal::StaleUnit)
            }
            _ => command(self)?,
        };
        let mut steps = match &outcome {
            Outcome::Done(steps) => steps.clone(),
            Outcome::Refused(refusal) => refusal.steps(),
            Outcome::Impossible => Vec::new(),
        };
        steps.retain(|step| {
            !matches!(
                step,
                Step::Stop | Step::Start | Step::Recover | Step::Reset(_) | Step::Promote
            )
        });
        self.machines[machine].steps = steps;
        Ok(outcome)
    }

    /// Takes a step that is no move of its own. All changes of the settings are one edit.
    fn take(&mut self, machine: usize, step: &Step) {
        let member = MACHINES.into_iter().find(|member| self.serves(*member).is_some());
        let own = &mut self.machines[machine];
        match step {
            Step::Set(flag, value) => {
                match *flag {
                    "initial-cluster-state" => own.written.is_state_existing = value == "existing",
                    "initial-cluster" => {
                        own.written.listed =
                            [0, 1, 2].map(|other| value.contains(&address(other).0));
                    }
                    other => panic!("no setup needs a change of {other}"),
                }
                if let Some(Step::Set(..)) = own.steps.first() {
                    let next = own.steps.remove(0);
                    self.take(machine, &next);
                }
            }
            Step::ReloadSettings => own.loaded = own.written,
            Step::AddLearner => own.is_added = member.is_some(),
            Step::RemoveMember(_) => {
                if let Some(member) = member.filter(|_| own.disk.is_none()) {
                    self.set_voter(member, machine, false);
                }
            }
            Step::Stop | Step::Start | Step::Recover | Step::Reset(_) | Step::Promote => {
                panic!("{step:?} is a move")
            }
        }
    }

    fn known_peers(&self, machine: usize) -> Vec<recovery::Address> {
        let data = self.disk(machine).map(|disk| disk.facts(machine));
        let listed = addresses(self.machines[machine].written.listed);
        recovery::former_peers(&address(machine).1, data.as_ref(), &listed, &[])
    }

    fn check_alone(&self, machine: usize) -> Result<(), Refusal> {
        let data = self.disk(machine).map(|disk| disk.facts(machine));
        recovery::check_alone(&self.ask(machine, self.known_peers(machine)), data.as_ref())
    }

    fn backup_end(&self, own: &History, upload: &History) -> BackupEnd {
        let index = upload.log.len();
        let uncommitted = own.log.get(index.wrapping_sub(1)).filter(|_| index > own.committed);
        let uncommitted = uncommitted.filter(|_| self.setup.without != Without::Terms);
        BackupEnd {
            index: index as u64,
            term: upload.log.last().map_or(0, |entry| entry.term),
            uncommitted_term: uncommitted.map(|entry| entry.term),
        }
    }

    fn recover(&mut self, machine: usize, discards_later_cluster: bool) -> Result<Outcome, String> {
        if let Err(refusal) = self.check_alone(machine) {
            return Ok(Outcome::Refused(refusal));
        }
        let Some(disk) = self.disk(machine).cloned() else { return Ok(Outcome::Impossible) };
        let (data, own) = (disk.facts(machine), disk.history);
        let upload = self.store.iter().find(|upload| upload.cluster == own.cluster);
        let upload = upload.filter(|_| self.setup.has_store).cloned();
        let backups = upload.as_ref().map(|upload| Backups {
            end: self.backup_end(&own, upload),
            are_replaced: self.store.last() != Some(upload) && !discards_later_cluster,
        });
        let from = match recovery::choose(&data, backups) {
            Ok(Choice::Backups) => upload.as_ref().unwrap(),
            Ok(Choice::Data) | Err(_) if data.is_whole_cluster(&address(machine).1) => {
                self.machines[machine].disk.as_mut().unwrap().is_superseded = false;
                return Ok(Outcome::Done(vec![Step::Start]));
            }
            Ok(Choice::Data) => &own,
            Err(refusal) => return Ok(Outcome::Refused(refusal)),
        };
        if !upload.iter().chain([&own]).all(|copy| from.has_all_of(copy)) {
            return Err("an acknowledged write is lost in a recovery".to_owned());
        }
        Ok(self.replace_data(machine, from, from.source()))
    }

    fn restore(&mut self, machine: usize) -> Outcome {
        if let Err(refusal) = self.check_alone(machine) {
            return Outcome::Refused(refusal);
        }
        let from = self.store.last().unwrap().clone();
        let source = from.source();
        if !self.setup.has_store {
            return self.replace_data(
                machine,
                &from,
                Source { cluster_id: None, term: None, ..source },
            );
        }
        if let Some(disk) = self.disk(machine) {
            let is_same_cluster = disk.history.cluster == from.cluster;
            let end =
                (source.revision, is_same_cluster.then(|| self.backup_end(&disk.history, &from)));
            let (data, urls) = (disk.facts(machine), address(machine).1);
            if let Err(refusal) =
                recovery::check_restore_of_latest(&data, &urls, end, String::new())
            {
                return Outcome::Refused(refusal);
            }
        }
        self.replace_data(machine, &from, source)
    }

    fn replace_data(&mut self, machine: usize, from: &History, source: Source) -> Outcome {
        let known = self.store.iter().chain(self.disk(machine).map(|disk| &disk.history));
        let bumps = known.map(|history| history.bumps).max().unwrap() + 1;
        let old = self.disk(machine).map(|disk| disk.facts(machine));
        let first_revision = History { bumps, ..from.clone() }.source().revision;
        let record =
            Recovered::new(old.as_ref(), self.known_peers(machine), source, first_revision);
        let record = (self.setup.without != Without::Record).then_some(record);
        self.create_cluster(machine, from, bumps, record);
        Outcome::Done(vec![Step::Start])
    }

    fn reset(&mut self, machine: usize, skips_revision_check: bool) -> Result<Outcome, String> {
        let mut clusters: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for other in MACHINES.filter(|other| self.reaches(machine, *other)) {
            if let Some(cluster) = self.serves(other) {
                clusters.entry(cluster).or_default().push(other);
            }
        }
        let [(id, serving)] = &Vec::from_iter(clusters)[..] else { return Ok(Outcome::Impossible) };
        let theirs = self.disk(serving[0]).unwrap();
        let working = Working {
            id: *id,
            members: theirs.members(),
            statuses: serving.iter().filter_map(|other| self.status(*other)).collect(),
            revision: Some(theirs.history.source().revision),
            may_join: !self.setup.has_auth,
        };
        let (name, peer_urls) = address(machine);
        let unit = self.machines[machine].written;
        let is_retcd = self.setup.binaries[machine] == Binary::Current
            || self.setup.without == Without::Program;
        let settings = Settings {
            name,
            peer_urls,
            initial_cluster: addresses(unit.listed),
            is_state_existing: unit.is_state_existing,
            has_auto_join: self.setup.has_auto_join,
            program: if is_retcd { Program::Retcd } else { Program::IgnoresGuard },
        };
        let data = self.disk(machine).map(|disk| disk.facts(machine));
        let options = ResetOptions { skips_revision_check, ..ResetOptions::default() };
        let plan = match recovery::plan_reset(&settings, data.as_ref(), &working, options) {
            Ok(plan) => plan,
            Err(refusal) => return Ok(Outcome::Refused(refusal)),
        };
        let has_more =
            self.disk(machine).is_some_and(|own| !theirs.history.has_all_of(&own.history));
        if has_more && plan.later_writes == LaterWrites::No {
            return Err("an acknowledged write is lost in a reset, without a warning".to_owned());
        }
        let own = &mut self.machines[machine];
        (own.disk, own.guard, own.is_added) = (None, Some(plan.guard), false);
        Ok(Outcome::Done(plan.steps))
    }

    /// Returns the world after the operator has ended the partition, and has stopped all members.
    pub(super) fn halted(&self) -> Self {
        let mut world = self.clone();
        for machine in MACHINES {
            world.stop(machine);
            world.machines[machine].is_cut_off = false;
            world.machines[machine].steps.clear();
        }
        world
    }

    /// Recovers the newest copy, and does what the commands print. That must give one cluster of three with the writes of that copy.
    pub(super) fn follow_printed_steps(mut self) -> Result<(), String> {
        let copies = Vec::from_iter(MACHINES.filter(|machine| self.disk(*machine).is_some()));
        let first = if copies.is_empty() { 0 } else { self.newest(&copies) };
        let copy =
            self.disk(first).map_or(self.store.last().unwrap(), |disk| &disk.history).clone();
        self.repeat(first, |world, is_forced| match copies.is_empty() {
            true => Ok(world.restore(first)),
            false => world.recover(first, is_forced),
        })?;
        self.make(Move::Start(first))?;
        for machine in MACHINES.filter(|machine| *machine != first) {
            for step in recovery::steps_on_other_machines(&address(first).1) {
                if let Step::Reset(_) = step {
                    self.repeat(machine, |world, is_forced| world.reset(machine, is_forced))?;
                } else {
                    self.make(if step == Step::Start {
                        Move::Start(machine)
                    } else {
                        Move::Stop(machine)
                    })?;
                }
            }
        }
        let is_healthy = |machine| {
            self.serves(machine).is_some()
                && self.serves(machine) == self.serves(first)
                && self
                    .disk(machine)
                    .is_some_and(|disk| disk.voters == [true; 3] && disk.history.has_all_of(&copy))
        };
        match MACHINES.into_iter().all(is_healthy) {
            true => Ok(()),
            false => Err(format!("the printed steps lead to {self:?}")),
        }
    }

    /// Repeats a command with the steps and the flag that its refusals name.
    fn repeat(
        &mut self,
        machine: usize,
        command: impl Fn(&mut Self, bool) -> Result<Outcome, String>,
    ) -> Result<(), String> {
        let mut is_forced = false;
        for _ in 0..4 {
            let outcome = self.run(machine, |world| command(world, is_forced))?;
            while !self.machines[machine].steps.is_empty() {
                self.make(Move::NextStep(machine))?;
            }
            match outcome {
                Outcome::Done(_) => return Ok(()),
                Outcome::Refused(Refusal::Replaced | Refusal::NotLater { .. }) => is_forced = true,
                Outcome::Refused(_) | Outcome::Impossible => {}
            }
        }
        Err(format!("the printed steps do not help m{machine} in {self:?}"))
    }
}
