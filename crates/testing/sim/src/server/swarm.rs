//! Random parameters of a run, drawn from its seed. As in [`crate::cluster`], each kind of fault is left out of half the runs.

use std::time::Duration;

use super::degraded::{Condition, ONSET_US};
use super::volumes::Placement;
use crate::net::Quality;
use crate::rng::Stream;

/// A fault, or an action of an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    CrashAny,
    CrashLeader,
    CrashTorn,
    CrashAll,
    Kill,
    FailDisk,
    FillDisk,
    SlowDisk,
    Pause,
    PauseLeader,
    Split,
    Isolate,
    IsolateLeader,
    OneWay,
    Loss,
    Transfer,
    Defragment,
    AddLearner,
    Remove,
    Replace,
}

impl Fault {
    pub(super) const ALL: &[Self] = &[
        Self::CrashAny,
        Self::CrashLeader,
        Self::CrashTorn,
        Self::CrashAll,
        Self::Kill,
        Self::FailDisk,
        Self::FillDisk,
        Self::SlowDisk,
        Self::Pause,
        Self::PauseLeader,
        Self::Split,
        Self::Isolate,
        Self::IsolateLeader,
        Self::OneWay,
        Self::Loss,
        Self::Transfer,
        Self::Defragment,
        Self::AddLearner,
        Self::Remove,
        Self::Replace,
    ];
}

/// Flags of a member. Its operator may change them for the next start.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flags {
    pub(super) learners_max: usize,
    pub(super) snapshot_count: u64,
    pub(super) catch_up: u64,
    /// Maximum time that a change waits for a commit of the database.
    pub(super) commit_interval_us: u64,
    pub(super) checkpoint_interval: Option<Duration>,
}

/// Parameters of a run. Times are in microseconds; `(low, high)` is a range from which each value is drawn.
#[derive(Debug, Clone)]
pub(super) struct Swarm {
    pub(super) founders: u64,
    pub(super) chaos_us: u64,
    pub(super) pre_vote: bool,
    pub(super) election_ticks: u32,
    /// Maximum deviation of the clock speeds.
    pub(super) drift_ppm: u64,
    pub(super) delay_us: (u64, u64),
    pub(super) loss_ppm: u64,
    pub(super) duplicate_ppm: u64,
    pub(super) is_ordered: bool,
    /// Delays until the threads handle new work: node loop, log writer, apply stage, committer, watch stage.
    pub(super) node_us: (u64, u64),
    pub(super) write_us: (u64, u64),
    pub(super) apply_us: (u64, u64),
    pub(super) commit_us: (u64, u64),
    pub(super) watch_us: (u64, u64),
    /// Added to each commit of the first member, while faults last.
    pub(super) first_member_commit_us: u64,
    /// Flags of all members, unless `changes_flags` is set.
    pub(super) flags: Flags,
    /// Whether each start of a member has different flags, and `--max-learners` is raised and lowered. Then the members
    /// emulate etcd 3.6, which has that flag.
    pub(super) changes_flags: bool,
    pub(super) segment_bytes: u64,
    pub(super) page_size: u32,
    pub(super) compaction_batch: usize,
    pub(super) files_kept: usize,
    /// Whether leaders know that their followers run retcd. Otherwise they treat them as the original etcd.
    pub(super) are_followers_retcd: bool,
    /// Whether followers behave as near their quota: they wait for compactions, which skip their hash.
    pub(super) is_near_quota: bool,
    /// Size of the pieces in which a database is sent.
    pub(super) piece_bytes: usize,
    /// Approximate time to send a database. It takes longer if it has many pieces.
    pub(super) transfer_us: u64,
    /// Probability that the sender of a database does not learn that it has arrived.
    pub(super) lost_answer_percent: u64,
    pub(super) clients: u64,
    pub(super) think_us: u64,
    pub(super) keys: u64,
    /// Probability that a client changes to another member before an operation.
    pub(super) roam_percent: u64,
    /// Relative frequencies of put, delete, transaction, linearizable read, serializable read, read of an old revision,
    /// compaction, lease grant, renewal and revocation.
    pub(super) mix: [u64; 10],
    pub(super) watchers: u64,
    pub(super) poll_us: u64,
    pub(super) cut_percent: u64,
    pub(super) hub_queue: usize,
    pub(super) progress_us: u64,
    pub(super) fault_us: u64,
    pub(super) downtime_us: u64,
    pub(super) weights: Vec<u64>,
    pub(super) log_limits: raft_driver::Limits,
    /// For thrifty replication. Simulated clients are slow, so most runs have a longer interval than a real member.
    pub(super) batch_interval: Duration,
    /// Bytes that wait for a commit, above which apply pauses.
    pub(super) backlog_bytes: u64,
    /// The condition, if this is a degraded run.
    pub(super) degraded: Option<Condition>,
    /// Chance that the revocations of a round are still waiting at the next one. In the server, only some are in progress at a time.
    pub(super) revocations_wait_percent: u64,
    /// Whether [`Fault::FailDisk`] always fails a sync.
    pub(super) fails_only_syncs: bool,
    /// Whether this is a run of [`super::sites`].
    pub(super) has_sites: bool,
    /// Whether this is a run of [`super::forced`].
    pub(super) has_forced_start: bool,
    /// The size of each volume, if it is small. See [`super::volumes`].
    pub(super) volume_bytes: Option<u64>,
    /// The members whose volumes another process keeps full.
    pub(super) full_volumes: Option<Placement>,
    /// The disks of the members up to this number damage their databases.
    pub(super) damaged_members: u64,
    /// Whether they also damage WAL segments and `.snap` files.
    pub(super) damages_wal: bool,
}

const SECOND_US: u64 = 1_000_000;

/// Relative frequencies of the operations, before a run changes them.
const MIX: [u64; 10] = [30, 6, 12, 12, 8, 4, 1, 3, 10, 1];

/// Limits with which followers that lag get most entries from the WAL.
const SHORT_LOG: raft_driver::Limits = raft_driver::Limits {
    spare_bytes: 2_000,
    needed_bytes: 40_000,
    ..raft_driver::Limits::DEFAULT
};

impl Swarm {
    /// Draws the parameters. Those that were added later have their own streams of random numbers, so that older seeds still
    /// give the same runs.
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Stream::new(seed, "swarm of servers");
        let transfers = &mut Stream::new(seed, "transfers");
        let changes_flags = Stream::new(seed, "changes of flags").percent(20);
        let has_little_memory = Stream::new(seed, "memory").percent(25);
        let plenty = match Stream::new(seed, "log in memory").percent(40) {
            true => SHORT_LOG,
            false => raft_driver::Limits::DEFAULT,
        };
        let little = raft_driver::Limits { proposed_bytes: 1_000, applying_bytes: 1_000, ..plenty };
        let pick = |rng: &mut Stream, from: &[u64]| rng.pick(from).unwrap_or(0);
        let size = |number: u64| usize::try_from(number).unwrap_or(1);
        let founders = pick(rng, &[1, 2, 3, 3, 3, 3, 3, 5]);
        let delay = pick(rng, &[200, 1_000, 5_000, 20_000]);
        let write = pick(rng, &[100, 1_000, 5_000, 40_000]);
        let snapshot_count = pick(rng, &[10, 30, 80, 200]);
        let weights: Vec<u64> =
            Fault::ALL.iter().map(|_| if rng.percent(50) { 0 } else { 1 + rng.below(9) }).collect();
        let mut mix = MIX;
        for (place, share) in mix.iter_mut().enumerate() {
            // Puts are never left out. Each other operation is left out of some runs, and all are more frequent in others.
            *share = match rng.below(8) {
                0 if place > 0 => 0,
                1 => *share * 4,
                _ => *share,
            };
        }
        Self {
            founders,
            chaos_us: rng.between((15, 60)) * SECOND_US,
            pre_vote: rng.percent(80),
            election_ticks: u32::try_from(pick(rng, &[5, 10, 10])).unwrap_or(10),
            drift_ppm: pick(rng, &[0, 0, 20_000, 100_000]),
            delay_us: (delay / 4, delay * pick(rng, &[1, 3, 10])),
            loss_ppm: pick(rng, &[0, 0, 1_000, 20_000]),
            duplicate_ppm: pick(rng, &[0, 0, 1_000, 50_000]),
            is_ordered: rng.percent(60),
            node_us: (0, pick(rng, &[0, 100, 1_000, 20_000])),
            write_us: (write / 3, write),
            apply_us: (0, pick(rng, &[0, 100, 1_000, 20_000])),
            commit_us: (100, pick(rng, &[1_000, 20_000, 200_000])),
            watch_us: (0, pick(rng, &[0, 1_000, 50_000])),
            first_member_commit_us: 0,
            flags: Flags {
                learners_max: 1,
                commit_interval_us: pick(rng, &[100_000, 100_000, 1_000_000, 5_000_000]),
                snapshot_count,
                catch_up: rng.below(snapshot_count.min(40) + 1),
                checkpoint_interval: None,
            },
            changes_flags,
            segment_bytes: pick(rng, &[4_096, 16_384, 65_536]),
            page_size: u32::try_from(pick(rng, &[1_024, 4_096])).unwrap_or(4_096),
            compaction_batch: size(pick(rng, &[3, 10, 100])),
            files_kept: size(pick(rng, &[1, 2, 5])),
            are_followers_retcd: Stream::new(seed, "catch-up from the WAL").percent(50),
            is_near_quota: Stream::new(seed, "near the quota").percent(25),
            piece_bytes: size(pick(rng, &[2_000, 16_384, 65_536])),
            transfer_us: pick(transfers, &[0, 0, 0, 0, SECOND_US, 4 * SECOND_US]),
            lost_answer_percent: pick(transfers, &[0, 0, 0, 20]),
            clients: rng.between((4, 8)),
            think_us: pick(rng, &[3_000, 10_000, 40_000]),
            keys: pick(rng, &[3, 10, 30]),
            roam_percent: pick(rng, &[0, 5, 30]),
            mix,
            watchers: rng.between((1, 4)),
            poll_us: pick(rng, &[5_000, 50_000, 400_000]),
            cut_percent: pick(rng, &[0, 1, 5]),
            hub_queue: size(pick(rng, &[1, 4, 128])),
            progress_us: pick(rng, &[300_000, 2_000_000]),
            fault_us: pick(rng, &[500_000, 1_500_000, 4_000_000]),
            downtime_us: pick(rng, &[50_000, 300_000, 1_500_000]),
            weights,
            log_limits: if has_little_memory { little } else { plenty },
            batch_interval: Duration::from_millis(pick(
                &mut Stream::new(seed, "thrifty replication"),
                &[0, 3, 30, 100],
            )),
            backlog_bytes: if has_little_memory { 4_000 } else { u64::MAX },
            degraded: None,
            revocations_wait_percent: 30,
            fails_only_syncs: false,
            has_sites: false,
            has_forced_start: false,
            volume_bytes: None,
            full_volumes: None,
            damaged_members: 0,
            damages_wal: false,
        }
    }

    /// Returns the parameters of a degraded run. Network, clocks and threads are good, so that the condition explains every delay.
    /// The byte limits are so low that a hung disk reaches them.
    pub(super) fn with_degradation(self, seed: u64) -> Self {
        const KIB: u64 = 1024;
        let rng = &mut Stream::new(seed, "condition");
        let condition = Condition::draw(rng, u64::from(self.election_ticks) * SECOND_US / 10);
        Self {
            founders: if rng.percent(80) { 3 } else { 5 },
            chaos_us: ONSET_US + condition.duration_us(),
            // Without it, any number of elections may end with split votes.
            pre_vote: true,
            drift_ppm: 0,
            delay_us: (200, 3_000),
            loss_ppm: 0,
            is_ordered: true,
            node_us: (0, 1_000),
            write_us: (300, 3_000),
            apply_us: (0, 1_000),
            commit_us: (100, 20_000),
            flags: Flags { commit_interval_us: 100_000, ..self.flags },
            changes_flags: false,
            // A follower would wait for two slow commits after each compaction.
            is_near_quota: false,
            transfer_us: 0,
            think_us: 40_000,
            mix: MIX,
            weights: vec![0; Fault::ALL.len()],
            log_limits: raft_driver::Limits {
                proposed_bytes: 64 * KIB,
                applying_bytes: 4 * KIB,
                spare_bytes: 32 * KIB,
                needed_bytes: condition.log_bytes(),
            },
            backlog_bytes: 192 * KIB,
            degraded: Some(condition),
            ..self
        }
    }

    /// Returns parameters with which a member often gets a second database before it has installed the first one: members
    /// are isolated again and again, and the first member's installations wait for very slow commits.
    pub(super) fn with_databases_sent_twice(self) -> Self {
        let weight = |fault: &Fault| u64::from(*fault == Fault::Isolate);
        Self {
            founders: 3,
            first_member_commit_us: 15 * SECOND_US,
            fault_us: 3 * SECOND_US,
            downtime_us: SECOND_US,
            weights: Fault::ALL.iter().map(weight).collect(),
            flags: Flags { snapshot_count: 10, catch_up: 0, ..self.flags },
            ..self
        }
    }

    /// Returns parameters with which leaders are paused for about six seconds, and no other fault occurs. Most operations of the
    /// clients are renewals of leases.
    pub(super) fn with_paused_leaders(self) -> Self {
        let weight = |fault: &Fault| u64::from(*fault == Fault::PauseLeader);
        Self {
            founders: 3,
            fault_us: 5 * SECOND_US,
            downtime_us: 2 * SECOND_US,
            weights: Fault::ALL.iter().map(weight).collect(),
            mix: [4, 0, 0, 1, 0, 0, 0, 2, 40, 0],
            ..self
        }
    }

    /// Returns parameters with which clients renew leases at about the time when they expire, and the only fault is `fault`, which
    /// changes the leader. Revocations wait for seconds, unless the leader is paused: that would hide an early expiry.
    pub(super) fn with_contested_leases(self, fault: Fault) -> Self {
        let pauses = fault == Fault::PauseLeader;
        Self {
            founders: 3,
            chaos_us: 120 * SECOND_US,
            fault_us: if pauses { 4 * SECOND_US } else { 2 * SECOND_US },
            downtime_us: SECOND_US,
            weights: Fault::ALL.iter().map(|other| u64::from(*other == fault)).collect(),
            think_us: 500_000,
            roam_percent: 30,
            mix: [1, 0, 0, 0, 0, 0, 0, if pauses { 40 } else { 4 }, 40, 0],
            revocations_wait_percent: if pauses { 0 } else { 90 },
            poll_us: 400_000,
            ..self
        }
    }

    /// Returns parameters with which three members are 25 to 100 ms apart, and only that delays reads and keep-alives.
    pub(super) fn with_sites(self, seed: u64) -> Self {
        let delay_us = Stream::new(seed, "distance").between((25_000, 100_000));
        Self {
            founders: 3,
            chaos_us: 15 * SECOND_US,
            pre_vote: true,
            election_ticks: 10,
            drift_ppm: 0,
            delay_us: (delay_us, delay_us),
            loss_ppm: 0,
            is_ordered: true,
            node_us: (0, 1_000),
            watch_us: (0, 1_000),
            changes_flags: false,
            mix: [10, 0, 0, 30, 0, 0, 1, 2, 20, 0],
            weights: vec![0; Fault::ALL.len()],
            has_sites: true,
            ..self
        }
    }

    /// Returns parameters with which the clients fill the volumes. Only the operator compacts, and snapshots come only by size.
    pub(super) fn with_small_volumes(self, seed: u64) -> Self {
        let segment_bytes = 65_536;
        Self {
            founders: self.founders.min(3),
            chaos_us: 20 * SECOND_US,
            delay_us: (200, 3_000),
            loss_ppm: 0,
            node_us: (0, 1_000),
            write_us: (300, 3_000),
            apply_us: (0, 1_000),
            commit_us: (100, 20_000),
            flags: Flags { commit_interval_us: 100_000, snapshot_count: 1_000_000, ..self.flags },
            changes_flags: false,
            segment_bytes,
            page_size: 1_024,
            compaction_batch: 100,
            think_us: 10_000,
            mix: [30, 2, 5, 2, 1, 0, 0, 1, 2, 0],
            weights: vec![0; Fault::ALL.len()],
            volume_bytes: Some(Stream::new(seed, "volume").between((8, 14)) * segment_bytes),
            ..self
        }
    }

    /// Returns parameters with which another process fills some volumes, and no other fault occurs.
    pub(super) fn with_full_volumes(self, placement: Placement) -> Self {
        Self {
            founders: self.founders.max(3),
            chaos_us: 15 * SECOND_US,
            pre_vote: true,
            drift_ppm: 0,
            is_ordered: true,
            transfer_us: 0,
            think_us: 20_000,
            mix: MIX,
            volume_bytes: None,
            full_volumes: Some(placement),
            ..self.with_small_volumes(0)
        }
    }

    /// Returns parameters with which the database of one founder is damaged, or those of all but one. No member leaves, so an intact copy
    /// stays.
    pub(super) fn with_damage(mut self, seed: u64) -> Self {
        let founders = self.founders.max(2);
        let random = &mut Stream::new(seed, "damaged members");
        let damaged_members = if random.percent(70) { 1 } else { founders - 1 };
        // A member with a damaged WAL may have to be replaced, and that needs a quorum of the others.
        let damages_wal = founders >= 3 && damaged_members == 1 && random.percent(60);
        for (fault, weight) in Fault::ALL.iter().zip(&mut self.weights) {
            if matches!(fault, Fault::Remove | Fault::Replace | Fault::FillDisk)
                || (damages_wal && *fault == Fault::AddLearner)
            {
                *weight = 0;
            }
        }
        Self { founders, damaged_members, damages_wal, ..self.shortened() }
    }

    /// Returns parameters with which members crash often, and nothing else fails.
    pub(super) fn with_only_crashes(self) -> Self {
        use Fault::{CrashAll, CrashAny, CrashLeader, CrashTorn, Defragment, Kill};
        let weight = |fault: &Fault| {
            u64::from(matches!(
                fault,
                CrashAny | CrashLeader | CrashTorn | CrashAll | Kill | Defragment
            ))
        };
        Self {
            weights: Fault::ALL.iter().map(weight).collect(),
            fault_us: SECOND_US,
            downtime_us: SECOND_US / 4,
            ..self.shortened()
        }
    }

    /// Returns parameters with which syncs fail often, and members lose power in between.
    pub(super) fn with_failing_syncs(self) -> Self {
        let weight = |fault: &Fault| u64::from(matches!(fault, Fault::FailDisk | Fault::CrashAny));
        Self {
            weights: Fault::ALL.iter().map(weight).collect(),
            fails_only_syncs: true,
            ..self.with_only_crashes()
        }
    }

    /// Returns parameters with which the only fault is a [forced start](super::forced). The new members count as the original etcd, and the
    /// leader takes no raft snapshot, so they get its whole WAL.
    pub(super) fn with_forced_start(self) -> Self {
        Self {
            founders: 3,
            chaos_us: 12 * SECOND_US,
            election_ticks: 10,
            changes_flags: false,
            flags: Flags { snapshot_count: 1_000_000, ..self.flags },
            segment_bytes: 1 << 20,
            are_followers_retcd: false,
            think_us: 40_000,
            mix: MIX,
            weights: vec![0; Fault::ALL.len()],
            log_limits: SHORT_LOG,
            has_forced_start: true,
            ..self
        }
    }

    /// Many short runs reach more states of the files than a few long ones.
    fn shortened(self) -> Self {
        Self {
            chaos_us: self.chaos_us / 6 + SECOND_US,
            fault_us: self.fault_us / 2,
            think_us: self.think_us.max(20_000) * 2,
            ..self
        }
    }

    /// Returns parameters with which members are isolated, and then need the database and many entries from the WAL.
    pub(super) fn with_slow_transfers(self) -> Self {
        let weight = |fault: &Fault| u64::from(*fault == Fault::Isolate);
        Self {
            founders: 3,
            fault_us: 8 * SECOND_US,
            downtime_us: 2 * SECOND_US,
            transfer_us: 2 * SECOND_US,
            files_kept: 1,
            are_followers_retcd: false,
            changes_flags: false,
            flags: Flags { snapshot_count: 10, catch_up: 5, ..self.flags },
            weights: Fault::ALL.iter().map(weight).collect(),
            segment_bytes: 4_096,
            log_limits: SHORT_LOG,
            ..self
        }
    }

    /// Returns the flags for the next start of a member.
    pub(super) fn next_flags(&self, rng: &mut Stream) -> Flags {
        if !self.changes_flags {
            return self.flags;
        }
        let pick = |rng: &mut Stream, from: &[u64]| rng.pick(from).unwrap_or(0);
        let snapshot_count = pick(rng, &[10, 30, 80, 200]);
        Flags {
            learners_max: self.flags.learners_max,
            snapshot_count,
            catch_up: rng.below(snapshot_count.min(40) + 1),
            commit_interval_us: pick(rng, &[100_000, 1_000_000, 5_000_000]),
            checkpoint_interval: rng.pick(&[None, Some(Duration::from_secs(1))]).flatten(),
        }
    }

    pub(super) fn damages_wal_of(&self, id: u64) -> bool {
        self.damages_wal && id <= self.damaged_members
    }

    pub(super) fn quality(&self) -> Quality {
        Quality {
            delay_us: self.delay_us,
            loss_ppm: self.loss_ppm,
            duplicate_ppm: self.duplicate_ppm,
            is_ordered: self.is_ordered,
        }
    }
}
