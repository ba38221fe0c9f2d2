//! Runs in which disks damage sectors of databases, while their members run or are down.
//!
//! The same members are hit throughout a run, in whatever role, so one copy stays intact. The witness checks every response as usual, and
//! all members must be healthy at the end. In every kind of run, a finding about an undamaged member is a violation.

use std::collections::BTreeMap;

use raft::NodeId;
use stages::ApplyStage;
use stages::apply::Request;
use stages::node::Input;
use vfs::OpenMode;
use vfs::sim::{Fault as DiskFault, FaultKind};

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
    /// An earlier content of each database, for stale writes.
    earlier: BTreeMap<u64, Vec<u8>>,
}

impl Rot {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Stream::new(seed, "damage"), earlier: BTreeMap::new() }
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.random.below(limit as u64)).unwrap_or(0)
    }

    /// Damages one sector. Returns the kind of the damage, and its offset.
    fn strike(&mut self, node: &Node) -> std::io::Result<[u64; 3]> {
        let file =
            node.disk.dir().create_subdir("snap")?.open(backend::DB_FILE, OpenMode::ReadWrite)?;
        let mut content = vec![0; usize::try_from(file.len_bytes()?).unwrap_or(0)];
        file.read_at(&mut content, 0)?;
        let sectors = content.chunks_exact(SECTOR_BYTES).enumerate();
        let written: Vec<_> =
            sectors.filter(|(_, sector)| sector.iter().any(|byte| *byte != 0)).collect();
        let Some((number, sector)) = self.random.pick(&written) else { return Ok([0; 3]) };
        let (offset, mut sector, kind) =
            (number * SECTOR_BYTES, sector.to_vec(), self.random.below(10));
        match kind {
            0..4 => sector[self.below(SECTOR_BYTES)] ^= 1 << self.below(8),
            4 | 5 => sector.fill(0),
            6 => sector.copy_from_slice(written[self.below(written.len())].1),
            7 => {
                let stale = self
                    .earlier
                    .get(&node.id)
                    .and_then(|earlier| earlier.get(offset..offset + SECTOR_BYTES));
                sector = stale.map_or(sector, <[u8]>::to_vec);
            }
            8 => {
                file.set_len(offset as u64)?;
                sector.clear();
            }
            _ => {
                let name = Some(backend::DB_FILE.to_owned());
                node.disk.inject(DiskFault {
                    name,
                    times: 2,
                    ..DiskFault::once(FaultKind::Read, 0)
                });
                node.live.iter().for_each(|live| live.scrub());
                node.disk.clear_faults();
            }
        }
        file.write_at(&sector, offset as u64)?;
        file.sync_all()?;
        self.earlier.insert(node.id, content);
        Ok([kind, offset as u64, 0])
    }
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

    /// Makes a whole pass. The backend records what it finds.
    pub(super) fn scrub(&self) {
        let mut scrub = backend::Scrub::default();
        while let Ok(Some(_)) = self.backend.scrub(&mut scrub, 16 << 10) {}
    }
}

impl World {
    /// Damages databases, and does the work of the server's tasks for scrubbing and repair.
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
                env.trace(node.id, "damage", rot.strike(node)?);
            }
            let Some(live) = node.live.as_mut().filter(|_| node.paused_until_us <= env.now_us())
            else {
                continue;
            };
            node.has_run_in_cluster |= live.seen.committed > env.swarm.founders;
            if rot.random.percent(5) {
                live.scrub();
            }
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
            leader.push_raft_input(replica::Input::Repair { to, keeps_log: true }, env);
        }
        Ok(())
    }
}
