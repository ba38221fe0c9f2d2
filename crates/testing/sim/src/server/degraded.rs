//! Degraded runs: one condition lasts until the end, and the cluster must make progress meanwhile.
//!
//! Some disks are slow, and at most one member, the victim, has a hung disk, is paused or is down. The others are a connected
//! majority, and no other fault occurs. Several times a second, each of them gets a write, and these checks run:
//!
//! | check | requires |
//! | --- | --- |
//! | writes complete | every member but the victim keeps acknowledging writes |
//! | elections are bounded | no election unless the leader is the victim, and then only a few |
//! | slow is not stalled | no member but the victim reports a stall |
//! | a stalled leader hands over | within three election timeouts, if the other disks are fast |
//! | forwarded proposals outlast a handover | raft drops none, unless syncs are slow |
//! | bytes sent are bounded | no member is sent the same entries again and again |
//! | queues are bounded | the victim's raft log and commit backlog stay within their limits |
//!
//! Syncs of more than two election timeouts cannot be told from a stall at first, so they may cause a few elections too.

use std::collections::BTreeMap;

use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::internal_raft_request::Request;
use raft::{Body, Message};

use super::client::{self, Op};
use super::env::{Actor, Event, Step};
use super::marks::Mark;
use super::node::{Node, Stopping};
use super::world::World;
use crate::rng::Stream;
use crate::violation::broken;

/// The condition begins at this time, or as soon as there is a leader.
pub(super) const ONSET_US: u64 = 3_000_000;

/// Interval of the writes and the checks.
const CHECK_US: u64 = 200_000;

/// Added to each time limit, for the interval of the checks, the network and the threads.
const SLACK_US: u64 = 2 * CHECK_US;

/// Added to each byte limit, for one message or batch.
const SLACK_BYTES: u64 = 32 * 1024;

/// New terms that the loss of one leader may take.
const TERMS_MAX: u64 = 4;

/// The same if the other disks look stalled too: a handover may then fail, and is repeated after ever longer pauses.
const REPEATED_TERMS_MAX: u64 = 12;

/// The members whose disks are slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slow {
    All,
    Leader,
    Followers,
}

/// The victim's fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Harm {
    /// This thread never returns from the disk.
    Hung(Actor),
    Paused,
    Down,
}

/// The condition of a degraded run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Condition {
    election_us: u64,
    /// Duration of each sync on a slow disk.
    sync_us: u64,
    slow: Slow,
    harm: Option<Harm>,
    harms_leader: bool,
}

impl Condition {
    pub(super) fn draw(rng: &mut Stream, election_us: u64) -> Self {
        let harms =
            [Harm::Hung(Actor::Log), Harm::Hung(Actor::Committer), Harm::Paused, Harm::Down];
        let harm = rng.pick(&harms).filter(|_| rng.percent(75));
        let is_fast = harm.is_some() && rng.percent(40);
        let percent = rng.pick(&[10, 60, 110, 110, 300]).filter(|_| !is_fast).unwrap_or(0);
        let slow = [Slow::All, Slow::All, Slow::Leader, Slow::Followers];
        Self {
            election_us,
            sync_us: election_us * percent / 100,
            slow: rng.pick(&slow).unwrap_or(Slow::All),
            harm,
            harms_leader: harm.is_some() && rng.percent(70),
        }
    }

    /// Returns for how long the condition lasts: long enough to exceed every limit.
    pub(super) fn duration_us(&self) -> u64 {
        20_000_000 + 15 * self.sync_us
    }

    /// Returns a limit for the raft log that a hung disk reaches, and a slow one does not: a member that needs more than the limit
    /// for the writes of a few syncs can only follow by snapshots.
    pub(super) fn log_bytes(&self) -> u64 {
        if self.looks_stalled() { 1024 * 1024 } else { 256 * 1024 }
    }

    fn looks_stalled(&self) -> bool {
        self.sync_us >= 2 * self.election_us
    }

    /// Returns the longest time for which a member may acknowledge no write.
    fn outage_us_max(&self) -> u64 {
        // A write takes a sync on the leader's quorum and one on the member that was asked. Each may wait for an earlier one.
        let write_us = 4 * self.sync_us + SLACK_US;
        let election_us = match self.harm.filter(|_| self.harms_leader) {
            Some(Harm::Hung(_)) => 3 * self.election_us + 8 * self.sync_us,
            // The first election may end with split votes.
            Some(Harm::Paused | Harm::Down) => 6 * self.election_us + 10 * self.sync_us,
            None if self.looks_stalled() => 8 * self.sync_us,
            None => 0,
        };
        write_us + election_us
    }
}

/// A condition that has begun.
#[derive(Debug)]
pub(super) struct Degraded {
    condition: Condition,
    began_us: u64,
    /// The leader and its term at that time.
    leader: (u64, u64),
    /// The member that is harmed, or 0.
    victim: u64,
    /// When each member last acknowledged a write.
    acknowledged_us: BTreeMap<u64, u64>,
    proposed_bytes: u64,
    /// Size of the entries that were sent to each member.
    sent_bytes: BTreeMap<u64, u64>,
}

impl Degraded {
    /// Returns whether this thread of a member hangs on the disk.
    pub(super) fn hangs(&self, id: u64, actor: Actor) -> bool {
        id == self.victim && self.condition.harm == Some(Harm::Hung(actor))
    }

    /// Returns the duration of a sync on a member's disk.
    pub(super) fn sync_us(&self, id: u64) -> u64 {
        let is_slow = match self.condition.slow {
            Slow::All => true,
            Slow::Leader => id == self.leader.0,
            Slow::Followers => id != self.leader.0,
        };
        if is_slow { self.condition.sync_us } else { 0 }
    }

    /// Returns whether a new leader is in place long before a forwarded proposal stops waiting for one.
    pub(super) fn has_quick_elections(&self) -> bool {
        self.condition.sync_us <= self.condition.election_us / 10
    }

    pub(super) fn proposed(&mut self, bytes: usize) {
        self.proposed_bytes += bytes as u64;
    }

    pub(super) fn acknowledged(&mut self, id: u64, now_us: u64) {
        self.acknowledged_us.insert(id, now_us);
    }

    pub(super) fn sent(&mut self, to: u64, message: &Message) {
        if let Body::Append { entries, .. } = &message.body {
            let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
            *self.sent_bytes.entry(to).or_default() += bytes;
        }
    }
}

impl World {
    /// Begins the condition, or checks the progress under it.
    pub(super) fn check_progress(&mut self) -> Step {
        let Some(condition) = self.env.swarm.degraded.filter(|_| !self.env.is_calm) else {
            return Ok(());
        };
        self.env.after(CHECK_US, Event::CheckProgress);
        let Some(degraded) = &self.env.degraded else {
            self.degrade(condition);
            return Ok(());
        };
        let mut healthy = Vec::new();
        for node in self.nodes.values() {
            self.check_member(node, degraded)?;
            healthy.extend((node.id != degraded.victim).then_some(node.id));
        }
        for id in healthy {
            let number = self.env.name();
            let put = PutRequest { key: client::key(0).into(), ..PutRequest::default() };
            self.arrive(usize::MAX, number, id, Op::Write(Request::Put(put)))?;
        }
        Ok(())
    }

    /// Begins the condition, if all members follow one leader.
    fn degrade(&mut self, condition: Condition) {
        let Some(leader) = self.some(Node::is_leader) else { return };
        let statuses =
            || self.nodes.values().map(|node| node.live.as_ref().map(|live| live.status));
        let term = statuses().flatten().map(|status| status.term).max().unwrap_or_default();
        if !statuses()
            .all(|status| status.is_some_and(|it| it.term == term && it.leader.is_member()))
        {
            return;
        }
        let victim = match condition.harm {
            Some(_) if condition.harms_leader => leader,
            Some(_) => self.some(|node| node.id != leader).unwrap_or(0),
            None => 0,
        };
        let env = &mut self.env;
        env.faults += 1;
        env.mark(Mark::Degraded);
        env.trace(victim, "degraded", [condition.sync_us, leader, term.0]);
        match (condition.harm, self.nodes.get_mut(&victim)) {
            (Some(Harm::Paused), Some(node)) => node.paused_until_us = env.swarm.chaos_us,
            (Some(Harm::Down), Some(node)) => node.stop(Stopping::Kill, env),
            _ => {}
        }
        env.degraded = Some(Degraded {
            condition,
            began_us: env.now_us(),
            leader: (leader, term.0),
            victim,
            acknowledged_us: BTreeMap::new(),
            proposed_bytes: 0,
            sent_bytes: BTreeMap::new(),
        });
    }

    fn check_member(&self, node: &Node, degraded: &Degraded) -> Step {
        let (id, now_us, condition) = (node.id, self.env.now_us(), &degraded.condition);
        let require = |is_so: bool, check, figure: u64| -> Step {
            if is_so {
                Ok(())
            } else {
                Ok(broken(check, format!("n{id}: {figure}; {degraded:?}"))?)
            }
        };
        let sent_bytes = degraded.sent_bytes.get(&id).copied().unwrap_or(0);
        let sent_max = 3 * degraded.proposed_bytes + SLACK_BYTES;
        require(sent_bytes <= sent_max, "bytes sent are bounded", sent_bytes)?;
        let Some(live) = &node.live else { return Ok(()) };
        if id == degraded.victim {
            let (swarm, log_bytes) = (&self.env.swarm, live.node.replica().log_bytes());
            let limits = swarm.log_limits;
            // A leader also holds proposals that are not applied.
            let proposed_max = if node.is_leader() { limits.needed_bytes } else { 0 };
            let log_max = SLACK_BYTES + limits.needed_bytes + proposed_max;
            require(log_bytes <= log_max, "queues are bounded", log_bytes)?;
            let backlog = live.seen.uncommitted;
            require(backlog <= swarm.backlog_bytes + SLACK_BYTES, "queues are bounded", backlog)?;
            let led_us = if node.is_leader() { now_us - degraded.began_us } else { 0 };
            // If its successor's disk is slow, it can be elected again, and must then hand over again.
            let terms = 1 + live.status.term.0.saturating_sub(degraded.leader.1).min(1);
            let led_us_max = terms * (3 * condition.election_us + 8 * condition.sync_us + SLACK_US);
            // A leader does not stop writes for a successor whose disk looks stalled too.
            let may_lead = led_us <= led_us_max
                || condition.harm == Some(Harm::Paused)
                || condition.looks_stalled();
            return require(may_lead, "a stalled leader hands over", led_us);
        }
        let terms = live.status.term.0 - degraded.leader.1;
        let terms_max = match condition.harms_leader {
            _ if condition.looks_stalled() => REPEATED_TERMS_MAX,
            true => TERMS_MAX,
            false => 0,
        };
        require(terms <= terms_max, "elections are bounded", terms)?;
        require(
            live.stalled.is_none() || condition.looks_stalled(),
            "slow is not stalled",
            now_us,
        )?;
        let last_us = degraded.acknowledged_us.get(&id).copied().unwrap_or(degraded.began_us);
        require(now_us - last_us <= condition.outage_us_max(), "writes complete", now_us - last_us)
    }
}
