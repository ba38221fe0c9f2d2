//! Runs in which disks damage sectors of databases, WAL segments and `.snap` files, while their members run or are down.
//!
//! The same members are hit throughout a run, in whatever role, so one copy stays intact. The witness checks every response as usual, and
//! all members must be healthy or replaced at the end. In every kind of run, a finding about an undamaged member is a violation.

use std::collections::BTreeMap;

use raft::{LogIndex, NodeId};
use stages::apply::Request;
use stages::node::Input;
use stages::{ApplyStage, heal};
use vfs::OpenMode;
use vfs::sim::{Fault as DiskFault, FaultKind};

use super::client::proposal;
use super::env::{Env, Event, Step};
use super::node::{Live, Node};
use super::world::World;
use crate::rng::Stream;
use crate::violation::broken;

const SECTOR_BYTES: usize = 512;

/// Interval between two rounds of damage, scrubbing and repair.
pub(super) const ROUND_US: u64 = 500_000;

/// The state of the faulty disks.
pub(super) struct Rot {
    random: Stream,
    /// An earlier content of each file of each member, for stale writes.
    earlier: BTreeMap<(u64, String), Vec<u8>>,
}

impl Rot {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Stream::new(seed, "damage"), earlier: BTreeMap::new() }
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.random.below(limit as u64)).unwrap_or(0)
    }

    /// Damages one sector. Returns the kind of the damage, its offset, and `hits_wal`.
    fn strike(&mut self, node: &Node, hits_wal: bool) -> std::io::Result<[u64; 3]> {
        let kind = if hits_wal && self.random.percent(80) { "wal" } else { "snap" };
        let dir = node.disk.dir().subdir(kind)?;
        let is_target =
            |name: &String| if hits_wal { name.ends_with(kind) } else { name == backend::DB_FILE };
        let names: Vec<_> =
            dir.list()?.into_iter().map(|entry| entry.name).filter(is_target).collect();
        let Some(name) = self.random.pick(&Vec::from_iter(&names)) else { return Ok([0; 3]) };
        let file = dir.open(name, OpenMode::ReadWrite)?;
        let mut content = vec![0; usize::try_from(file.len_bytes()?).unwrap_or(0)];
        file.read_at(&mut content, 0)?;
        // Damage that reaches the last batch looks like a torn write, and may lose acknowledged entries.
        let is_tail = kind == "wal" && Some(name) == names.last();
        if is_tail {
            content.truncate(last_marker(&content));
        }
        let sectors = content.chunks(SECTOR_BYTES).enumerate();
        let written: Vec<_> =
            sectors.filter(|(_, sector)| sector.iter().any(|byte| *byte != 0)).collect();
        let Some((number, sector)) = self.random.pick(&written) else { return Ok([0; 3]) };
        let (offset, mut sector, kind) =
            (number * SECTOR_BYTES, sector.to_vec(), self.random.below(10));
        let len = sector.len();
        match kind {
            0..4 => sector[self.below(len)] ^= 1 << self.below(8),
            4 | 5 => sector.fill(0),
            6 => sector
                .iter_mut()
                .zip(written[self.below(written.len())].1)
                .for_each(|(byte, other)| *byte = *other),
            7 => {
                let earlier = self.earlier.get(&(node.id, name.clone()));
                let stale = earlier.and_then(|earlier| earlier.get(offset..offset + len));
                sector = stale.map_or(sector, <[u8]>::to_vec);
            }
            8 if !is_tail => {
                file.set_len(offset as u64)?;
                sector.clear();
            }
            _ => {
                let name = Some(name.clone());
                node.disk.inject(DiskFault {
                    name,
                    times: 2,
                    ..DiskFault::once(FaultKind::Read, 0)
                });
                node.live.iter().for_each(|live| drop(live.scrub_all()));
                node.disk.clear_faults();
            }
        }
        file.write_at(&sector, offset as u64)?;
        file.sync_all()?;
        self.earlier.insert((node.id, name.clone()), content);
        Ok([kind, offset as u64, hits_wal.into()])
    }
}

/// Returns the offset of the last sync marker of a segment, or of one before a damaged frame.
fn last_marker(segment: &[u8]) -> usize {
    const CRC_RECORD: [u8; 2] = [8, 4];
    let (mut at, mut last) = (0, 0);
    while let Some(&[low, high, 0, 0, 0, 0, 0, _, tag, kind]) = segment.get(at..at + 10)
        && [low, high] != [0, 0]
    {
        if [tag, kind] == CRC_RECORD {
            last = at;
        }
        at += 8 + usize::from(u16::from_le_bytes([low, high])).next_multiple_of(8);
    }
    last
}

impl Env {
    /// Fails if a member whose disk damages nothing has a finding.
    pub(super) fn check_finding(&self, id: u64, backend: &backend::Reader) -> Step {
        match backend.damage() {
            Some(damage) if id > self.swarm.damaged_members => {
                Ok(broken("no false finding", format!("n{id}: {}", damage.evidence))?)
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Live {
    pub(super) fn is_quarantined(&self) -> bool {
        self.apply.as_ref().or(self.node.apply_stage()).is_some_and(ApplyStage::is_quarantined)
    }

    /// Fails if the member has found damage at its start, and would serve.
    pub(super) fn check_start(&self) -> Step {
        match self.backend.damage() {
            Some(damage) if !self.is_quarantined() => {
                Ok(broken("a damaged member does not serve", damage.evidence)?)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Makes a whole pass. The backend records what it finds.
    pub(super) fn scrub(&self) {
        let mut scrub = backend::Scrub::default();
        while let Ok(Some(_)) = self.backend.scrub(&mut scrub, 16 << 10) {}
    }

    pub(super) fn scrub_wal(&self) -> Result<(), wal::Error> {
        let mut scrub = self.wal_scrubber.begin();
        while scrub.step(16 << 10)?.is_some() {}
        wal::snap::check_newest(&self.snap)
    }

    /// Checks all files, and begins to heal the WAL if only that is damaged. Returns the finding about the WAL.
    fn scrub_all(&self) -> Option<wal::Error> {
        self.scrub();
        let finding = self.scrub_wal().err()?;
        if self.backend.damage().is_none() && self.wal_scrubber.replacement().is_none() {
            self.wal_scrubber.request_replacement();
        }
        Some(finding)
    }

    fn step_healing(&mut self, env: &mut Env) {
        match heal::next_step(&self.wal_scrubber, LogIndex(self.machine().applied())) {
            Some(heal::Step::Propose) => self.push_raft_input(
                raft_driver::Input::Propose(proposal(env.name(), heal::filler())),
                env,
            ),
            Some(heal::Step::SnapshotAbove(index)) => {
                env.trace(self.id(), "heal WAL", [index.0, 0, 0]);
                self.push_input(Input::Apply(Request::SnapshotAbove(index)), env);
            }
            None => {}
        }
    }
}

impl World {
    /// Damages files, and does the work of the server's tasks for scrubbing and repair.
    pub(super) fn damage_and_repair(&mut self) -> Step {
        let World { env, nodes, rot, .. } = self;
        env.after(ROUND_US, Event::Damage);
        let mut asking = Vec::new();
        for node in nodes.values_mut() {
            if node.id <= env.swarm.damaged_members
                && !env.is_calm
                && node.has_run_in_cluster
                && !node.has_bad_disk
                && rot.random.percent(50)
            {
                let hits_wal = env.swarm.damages_wal && rot.random.percent(70);
                env.trace(node.id, "damage", rot.strike(node, hits_wal)?);
            }
            let Some(live) = node.live.as_mut().filter(|_| node.paused_until_us <= env.now_us())
            else {
                continue;
            };
            node.has_run_in_cluster |= live.seen.committed > env.swarm.founders;
            let is_wal_at_risk = env.swarm.damages_wal_of(node.id);
            if rot.random.percent(if is_wal_at_risk { 40 } else { 5 })
                && !node.has_bad_disk
                && let Some(finding) = live.scrub_all()
                && !is_wal_at_risk
            {
                return Ok(broken("no false finding", format!("n{}: {finding}", node.id))?);
            }
            live.step_healing(env);
            env.check_finding(node.id, &live.backend)?;
            if live.backend.damage().is_some() {
                live.push_input(Input::Apply(Request::CheckDamage), env);
                asking.push(NodeId(node.raft_id));
            }
        }
        let Some(to) = rot.random.pick(&asking) else { return Ok(()) };
        let leaders = nodes
            .values_mut()
            .filter(|node| node.is_leader())
            .filter_map(|node| node.live.as_mut());
        for leader in
            leaders.filter(|live| !live.is_quarantined() && live.backend.damage().is_none())
        {
            leader.push_raft_input(raft_driver::Input::Repair(to), env);
        }
        Ok(())
    }
}
