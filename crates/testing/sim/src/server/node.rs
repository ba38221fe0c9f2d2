//! A simulated member: its disk, and its state while it runs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use backend::schema::{Bucket, Revision, RowKey};
use bootstrap::{Beginning, Dirs, Origin};
use machine::{Machine, Version};
use proto::walpb;
use raft::Role;
use raft_driver::Status;
use stages::apply::{Order, Output, Policy};
use stages::commit::Job;
use stages::log::{LogFiles, LogWork};
use stages::node::Input;
use stages::schedule::{Due, Unreported};
use stages::stall::{Stage, StallDetector};
use stages::standing::Standing;
use stages::watch::{WatchStage, Work};
use stages::{
    ApplyStage, Authority, Committer, LogWriter, NodeLoop, ReadIndex, Volumes, WalReader,
};
use vfs::Dir;
use vfs::sim::{DirOrder, Model as DiskModel, Seeded, SimDisk};

use super::connection::Connection;
use super::env::{Actor, Env, Event, Life, Step, Stop};
use super::holding::HeldWrite;
use super::leases::PendingRenewal;
use super::marks::Mark;
use super::plant::PlantedBug;
use super::reads::PendingRead;
use super::surroundings::{Durable, Seen, Surroundings};
use super::swarm::Flags;
use super::watching;
use super::witness::HEARTBEAT;
use super::workers::Workers;
use crate::solo::{DEFRAG_POLICY, lock};

/// The etcd version that members emulate in runs where flags change.
pub(super) const VERSION_WITH_FLAGS: Version = Version::v3(6, 14);

/// Pause between two steps of a compaction.
const COMPACTION_PAUSE: Duration = Duration::from_millis(10);

/// A limit for uncommitted operations and bytes that no run reaches.
const WITHOUT_LIMIT: u64 = u64::MAX;

/// State of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// Stopped, to be started again.
    Down,
    Up,
    /// Removed from the cluster, or its disk is lost. It never starts again.
    Gone,
}

/// How a member stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stopping {
    /// The machine loses power.
    Power,
    /// The process ends; what it wrote stays written.
    Kill,
}

/// A member.
pub(super) struct Node {
    pub(super) id: u64,
    /// Its id in the cluster.
    pub(super) raft_id: u64,
    beginning: Beginning,
    /// Whether the present start has `--force-new-cluster`.
    is_forced: bool,
    pub(super) disk: SimDisk,
    pub(super) state: State,
    lives: u32,
    /// Speed of its clock: seconds on its clock in a million seconds of virtual time.
    rate_ppm: u64,
    pub(super) slow_until_us: u64,
    pub(super) paused_until_us: u64,
    /// Whether it loses power in the middle of its next disk operations.
    pub(super) is_armed: bool,
    /// Whether a disk fault was injected, so that a stage may fail.
    pub(super) has_bad_disk: bool,
    /// Whether it has acknowledged a write since all faults were healed.
    pub(super) is_probed: bool,
    /// Whether its database has had all founders. Before that, it takes itself for the only voter.
    pub(super) has_run_in_cluster: bool,
    pub(super) live: Option<Box<Live>>,
}

/// State of a running member. It is lost when the member stops.
pub(super) struct Live {
    pub(super) life: Life,
    pub(super) node: NodeLoop<()>,
    /// The log writer, once it has a thread.
    pub(super) log: Option<LogWriter>,
    /// The apply stage, once it has a thread.
    pub(super) apply: Option<ApplyStage<()>>,
    /// The workers, once the stages do not run inline.
    pub(super) workers: Option<Workers>,
    /// The work that the current turn leaves.
    pub(super) due: Due,
    pub(super) unreported: Unreported,
    pub(super) connection: Connection,
    pub(super) committer: Committer,
    pub(super) wal_reader: WalReader,
    pub(super) wal_scrubber: wal::Scrubber,
    pub(super) watch: WatchStage,
    pub(super) preallocator: wal::Preallocator,
    pub(super) reader: mvcc::Reader,
    pub(super) backend: backend::Reader,
    pub(super) snap: Arc<dyn Dir>,
    pub(super) seen: Seen,
    /// Whether a disk fault was injected, so that a stage may fail.
    pub(super) has_bad_disk: bool,
    /// Latest status of raft.
    pub(super) status: Status,
    pub(super) flags: Flags,
    rate_ppm: u64,
    started_us: u64,
    pub(super) slow_until_us: u64,
    pub(super) awake: [bool; Actor::COUNT],
    /// Whether each thread has run since the last look for a stall.
    pub(super) has_run: [bool; Actor::COUNT],
    pub(super) detector: StallDetector,
    pub(super) stalled: Option<Stage>,
    pub(super) standing: Standing,
    /// When it last became stuck, on its clock.
    pub(super) stuck_since: Duration,
    /// The writes that it holds, by client and number.
    pub(super) held: BTreeMap<(usize, u64), HeldWrite>,
    pub(super) handover: automation::space::Handover,
    /// Whether it has closed its raft connections, because its volume is full. Unlike the server, it does not reconnect meanwhile.
    pub(super) is_disconnected: bool,
    /// On a slow disk: the length of `log_in` when the current write began. Later work waits for the next write.
    pub(super) log_batch: Option<usize>,
    /// On a slow disk: when the first of the current commit's two syncs ends.
    pub(super) first_sync_us: Option<u64>,
    /// Times when the threads wake up by themselves; 0 for never.
    alarms_us: [u64; Actor::COUNT],
    pub(super) node_in: VecDeque<Input<()>>,
    pub(super) log_in: VecDeque<LogWork>,
    pub(super) apply_in: VecDeque<Order<()>>,
    pub(super) committer_in: VecDeque<Job<()>>,
    pub(super) fetches: VecDeque<raft_driver::Lacked>,
    pub(super) watch_in: VecDeque<Work>,
    pub(super) reads: ReadIndex<PendingRead>,
    /// Confirmed reads that wait until an entry is applied, with the index of that entry.
    pub(super) confirmed: Vec<(u64, PendingRead)>,
    pub(super) authority: Authority,
    pub(super) renewals: Vec<PendingRenewal>,
    pub(super) rounds: super::leases::Rounds,
    /// Clients and numbers of their operations, by the id of the request whose outcome they wait for.
    pub(super) waiters: BTreeMap<u64, (usize, u64)>,
    /// Databases to be sent to other members.
    pub(super) outgoing: Vec<(raft::Message, backend::Snapshot)>,
    /// An older state of the database, for a planted bug.
    pub(super) stale: Option<backend::View>,
}

impl Node {
    pub(super) fn new(id: u64, raft_id: u64, beginning: Beginning, env: &mut Env) -> Self {
        let model = DiskModel {
            dir_order: if env.disk.percent(50) { DirOrder::Any } else { DirOrder::Journal },
            names_follow_file_sync: env.disk.percent(25),
        };
        let drift = env.swarm.drift_ppm;
        Self {
            id,
            raft_id,
            beginning,
            is_forced: false,
            disk: SimDisk::with_model(model),
            state: State::Down,
            lives: 0,
            rate_ppm: env.clock.between((1_000_000 - drift, 1_000_000 + drift)),
            slow_until_us: 0,
            paused_until_us: 0,
            is_armed: false,
            has_bad_disk: false,
            is_probed: false,
            has_run_in_cluster: false,
            live: None,
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.live.as_ref().is_some_and(|live| live.status.role == Role::Leader)
    }

    /// Starts the member once with `--force-new-cluster`.
    pub(super) fn start_forced(&mut self, env: &mut Env) -> Step {
        self.is_forced = true;
        let step = self.start(env);
        self.is_forced = false;
        step
    }

    /// Opens the files, checks their content, and starts the member.
    #[expect(clippy::too_many_lines, reason = "it constructs every part of a simulated member")]
    pub(super) fn start(&mut self, env: &mut Env) -> Step {
        if self.state != State::Down {
            return Ok(());
        }
        self.disk.set_capacity(env.swarm.volume_bytes);
        let root = self.disk.dir();
        let snap = root.create_subdir("snap")?;
        root.sync()?;
        damage(&snap, env)?;
        let dirs = Dirs { snap, wal_parent: root, wal_name: "wal".to_owned() };
        let received = databases(&dirs.snap)?;
        let flags = env.swarm.next_flags(&mut env.flags);
        let mut member =
            match bootstrap::prepare_to_run(&dirs, &self.disk.dir(), &self.options(&flags, env)) {
                Err(error) if error.is_wal_damaged() && env.swarm.damages_wal_of(self.id) => {
                    self.state = State::Gone;
                    env.after(0, Event::Replace(self.raft_id));
                    return Ok(());
                }
                prepared => prepared?.finish()?,
            };
        env.check_finding(self.id, &member.backend)?;
        self.lives += 1;
        self.state = State::Up;
        let life = Life { node: self.id, number: self.lives };
        let now = env.now_us();
        let bootstrap::Member { mut machine, dirs, snapshot_index, .. } = member;
        let durable = durable(&dirs, snapshot_index)?;
        let held = machine.writer().consistent().index;
        let own = backend::snapshot_db_name(snapshot_index);
        if received.contains(&own) && !databases(&dirs.snap)?.contains(&own) {
            env.mark(Mark::SnapshotInstalledAtStart);
        }
        env.trace(self.id, "start", [held, snapshot_index, durable.last]);
        if let Origin::Restart(restart) = &member.origin {
            self.mark_restart(restart, held, snapshot_index, durable.last, env);
        }
        if machine.applied() > snapshot_index {
            env.mark(Mark::LogShortened);
        }
        if member.compaction.is_some() {
            env.mark(Mark::CompactionResumed);
        }
        let reader = machine.reader();
        if machine.is_suspended() {
            env.mark(Mark::StartedWithoutDatabase);
        } else if member.backend.damage().is_none() {
            env.witness.holds(self.id, held, &reader, &lock(&machine.lessor()))?;
        }
        let founded_alone = matches!(&self.beginning, Beginning::Found(options) if options.members.len() == 1)
            && machine.membership().members().len() <= 1;
        let preallocator = member.wal.preallocator();
        let (wal_reader, wal_scrubber) =
            (WalReader::new(&member.wal, member.backend.clone(), false), member.wal.scrubber());
        let volumes = Volumes::new(Arc::clone(&dirs.snap), &member.wal, member.backend.clone());
        let files = LogFiles {
            // Simulated transfers are often slower than the writes.
            held_bytes: WITHOUT_LIMIT,
            volumes: volumes.clone(),
            parent: dirs.wal_parent,
            name: dirs.wal_name,
            segments_max: env.swarm.files_kept,
            snap_dir: Arc::clone(&dirs.snap),
            snapshots_max: env.swarm.files_kept,
            purge_interval: Duration::ZERO,
        };
        let election = HEARTBEAT * env.swarm.election_ticks;
        // If the only intact member needed a snapshot, its copy would be incomplete.
        let keeps_log = env.swarm.damaged_members > 1;
        let policy = Policy {
            commit_interval: Duration::from_micros(flags.commit_interval_us),
            short_commit_interval: Duration::from_micros(flags.commit_interval_us / 10),
            commit_ops: WITHOUT_LIMIT,
            commit_bytes: WITHOUT_LIMIT,
            backlog_bytes: env.swarm.backlog_bytes,
            snapshot_count: if keeps_log { WITHOUT_LIMIT } else { flags.snapshot_count },
            snapshot_bytes: if keeps_log { WITHOUT_LIMIT } else { 3 * env.swarm.segment_bytes },
            compaction_batch: env.swarm.compaction_batch,
            compaction_pause: COMPACTION_PAUSE,
            room_percent: if env.swarm.is_near_quota { 0 } else { 100 },
            lease_extension: election,
            request_timeout: 5 * election,
        };
        let mut apply = ApplyStage::new(
            machine,
            policy,
            volumes.clone(),
            self.disk.dir(),
            snapshot_index,
            &member.wal,
            member.compaction,
        );
        apply.set_defrag_policy(DEFRAG_POLICY);
        let mut live = Live {
            life,
            node: NodeLoop::new(
                member.replica,
                LogWriter::new(member.wal, files, Duration::ZERO),
                apply,
                HEARTBEAT,
                election,
                Duration::ZERO,
            ),
            log: None,
            apply: None,
            workers: None,
            due: Due::default(),
            unreported: Unreported::default(),
            connection: Connection::new(),
            committer: Committer::new(
                member.backend.clone(),
                Arc::clone(&dirs.snap),
                volumes,
                flags.catch_up,
            ),
            wal_reader,
            wal_scrubber,
            watch: watching::stage(&reader, env),
            preallocator,
            reader,
            backend: member.backend.clone(),
            snap: dirs.snap,
            seen: Seen {
                durable,
                committed: held,
                held,
                backend: Some(member.backend),
                ..Seen::default()
            },
            has_bad_disk: false,
            status: Status::default(),
            flags,
            rate_ppm: self.rate_ppm,
            started_us: now,
            slow_until_us: self.slow_until_us,
            awake: [false; Actor::COUNT],
            has_run: [false; Actor::COUNT],
            detector: StallDetector::new(env.swarm.election_ticks),
            stalled: None,
            standing: Standing::default(),
            stuck_since: Duration::ZERO,
            held: BTreeMap::new(),
            handover: automation::space::Handover::default(),
            is_disconnected: false,
            log_batch: None,
            first_sync_us: None,
            alarms_us: [0; Actor::COUNT],
            node_in: VecDeque::new(),
            log_in: VecDeque::new(),
            apply_in: VecDeque::new(),
            committer_in: VecDeque::new(),
            fetches: VecDeque::new(),
            watch_in: VecDeque::new(),
            reads: ReadIndex::new(env.name() << 32),
            confirmed: Vec::new(),
            authority: Authority::default(),
            renewals: Vec::new(),
            rounds: super::leases::Rounds::default(),
            waiters: BTreeMap::new(),
            outgoing: Vec::new(),
            stale: None,
        };
        let (mut around, mut output) =
            (Surroundings::new(life, Duration::ZERO, &mut live.seen, env), Output::default());
        live.node
            .apply_stage_mut()
            .expect("the stages begin inline")
            .check_damage(&mut around, &mut output)?;
        live.check_start()?;
        live.node_in.extend(output.inputs.into_iter().map(Input::Replica));
        live.node.set_limits(env.swarm.log_limits);
        live.node.set_batch_interval(env.swarm.batch_interval);
        live.wake_at(Actor::Stall, HEARTBEAT, env);
        if founded_alone {
            env.mark(Mark::StartedAlone);
            live.push_raft_input(raft_driver::Input::Campaign, env);
        } else {
            live.start_threads();
        }
        live.wake(Actor::Node, env);
        self.live = Some(Box::new(live));
        let first = env.clock.below(500_000);
        env.after(first, Event::Run(life, Actor::Expiry));
        Ok(())
    }

    fn mark_restart(
        &self,
        restart: &bootstrap::Restart,
        held: u64,
        snapshot_index: u64,
        last: u64,
        env: &mut Env,
    ) {
        for (is_so, mark) in [
            (restart.repair.is_some(), Mark::LogRepaired),
            (held < last, Mark::DatabaseBehindLog),
            (snapshot_index > 0 && held > snapshot_index, Mark::DatabaseAheadOfSnapshot),
        ] {
            if is_so {
                env.mark(mark);
            }
        }
    }

    fn options(&self, flags: &Flags, env: &Env) -> bootstrap::Options {
        let swarm = &env.swarm;
        let version = if swarm.changes_flags { VERSION_WITH_FLAGS } else { Version::v3(5, 30) };
        let mut machine = machine::Options::new(0, version);
        machine.learners_max = flags.learners_max;
        machine.lease = lease::Config {
            min_ttl: lease::min_ttl(swarm.election_ticks, HEARTBEAT),
            retry_after: Duration::from_secs(7),
            checkpoint_interval: flags.checkpoint_interval,
        };
        bootstrap::Options {
            beginning: self.beginning.clone(),
            wal: wal::Options { segment_bytes: swarm.segment_bytes },
            backend: backend::Options {
                page_size: swarm.page_size,
                initial_map_bytes: 0,
                sync: true,
            },
            machine,
            election_ticks: swarm.election_ticks,
            pre_vote: swarm.pre_vote,
            seed: u64::from(self.lives) ^ self.id << 32,
            trace: Arc::new(raft::Silent),
            asked_version: None,
            force_new_cluster: self.is_forced,
            catchup_bytes: swarm.segment_bytes,
        }
    }

    /// Stops the member. `how` decides what its disk keeps.
    pub(super) fn stop(&mut self, how: Stopping, env: &mut Env) {
        if let Some(live) = self.live.take() {
            env.trace(
                self.id,
                "stop",
                [u64::from(how == Stopping::Power), live.machine().applied(), 0],
            );
            drop(live);
        }
        match how {
            Stopping::Power => self.disk.crash(&mut Seeded::new(env.disk.bits())),
            Stopping::Kill => self.disk.kill(),
        }
        if self.state == State::Up {
            self.state = State::Down;
        }
        self.is_armed = false;
        self.has_bad_disk = false;
        self.disk.clear_faults();
    }

    /// Stops the member as if the power had failed during the disk operations since [`SimDisk::record`]. Returns false if
    /// there were none.
    pub(super) fn stop_torn(&mut self, env: &mut Env) -> bool {
        let journal = self.disk.take_journal();
        let count = journal.ops().len() as u64;
        if count == 0 {
            return false;
        }
        let upto = usize::try_from(env.disk.below(count + 1)).unwrap_or(0);
        env.trace(self.id, "torn", [count, upto as u64, 0]);
        let mut chooser = Seeded::new(env.disk.bits());
        let image = SimDisk::replay(&journal, upto, &mut chooser);
        self.live = None;
        self.disk = image;
        self.state = State::Down;
        self.is_armed = false;
        self.has_bad_disk = false;
        true
    }
}

impl Live {
    pub(super) fn id(&self) -> u64 {
        self.life.node
    }

    /// Returns the time on the member's own clock, which begins at its start.
    pub(super) fn local(&self, env: &Env) -> Duration {
        let passed = env.now_us() - self.started_us;
        Duration::from_micros(passed * self.rate_ppm / 1_000_000)
    }

    /// Lets a thread run after a random delay, unless that is already planned.
    pub(super) fn wake(&mut self, actor: Actor, env: &mut Env) {
        let place = actor as usize;
        if self.awake.get(place).copied().unwrap_or(true) {
            return;
        }
        self.awake[place] = true;
        let swarm = &env.swarm;
        let range = match actor {
            Actor::Node => swarm.node_us,
            Actor::Poller
            | Actor::Sleepers
            | Actor::Alarm
            | Actor::Connection
            | Actor::Borrower => (0, swarm.node_us.1 / 4),
            Actor::Log | Actor::WalReader => swarm.write_us,
            Actor::Apply => swarm.apply_us,
            Actor::Committer => swarm.commit_us,
            Actor::Watch | Actor::Reads | Actor::Expiry | Actor::Stall => swarm.watch_us,
        };
        let mut span = env.disk.between(range);
        if matches!(actor, Actor::Log | Actor::Committer) {
            span = span.max(self.slow_until_us.saturating_sub(env.now_us()));
        }
        if actor == Actor::Committer && self.id() == 1 && !env.is_calm {
            span += swarm.first_member_commit_us;
        }
        span += self.begin_slow_work(actor, env);
        env.after(span, Event::Run(self.life, actor));
    }

    /// Returns the time for which a thread's next work waits for the disk in a degraded run.
    fn begin_slow_work(&mut self, actor: Actor, env: &Env) -> u64 {
        let Some(degraded) = &env.degraded else { return 0 };
        let sync_us = degraded.sync_us(self.id());
        match actor {
            _ if degraded.hangs(self.id(), actor) => {
                env.swarm.chaos_us.saturating_sub(env.now_us())
            }
            Actor::Log => {
                self.log_batch = Some(self.log_in.len());
                let syncs = |work: &LogWork| match work {
                    LogWork::Write(append) => append.must_sync,
                    LogWork::Commit(_) | LogWork::Hold(_) => false,
                    LogWork::RecordSnapshot(_) => true,
                };
                if self.log_in.iter().any(syncs) { sync_us } else { 0 }
            }
            Actor::Committer => {
                self.first_sync_us = Some(env.now_us() + sync_us);
                2 * sync_us
            }
            _ => 0,
        }
    }

    /// Records that a thread runs now.
    pub(super) fn has_woken(&mut self, actor: Actor) {
        if let Some(awake) = self.awake.get_mut(actor as usize) {
            *awake = false;
            self.has_run[actor as usize] = true;
        }
    }

    /// Lets a thread run at this time of the member's clock, or earlier.
    pub(super) fn wake_at(&mut self, actor: Actor, local: Duration, env: &mut Env) {
        let now = env.now_us();
        // Round up: a thread that runs too early finds nothing due, and would have to run again at once.
        let local_us = u64::try_from(local.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX >> 24);
        let at = self.started_us + (local_us * 1_000_000).div_ceil(self.rate_ppm);
        let Some(alarm) = self.alarms_us.get_mut(actor as usize) else { return };
        if *alarm > now && *alarm <= at {
            return;
        }
        *alarm = at;
        env.queue.at(at, Event::Run(self.life, actor));
    }

    /// Gives the log writer and the apply stage their own threads from the start.
    fn start_threads(&mut self) {
        if let Some(stages) = self.node.take_stages() {
            let (log, apply) = *stages;
            (self.log, self.apply) = (Some(log), Some(apply));
        }
    }

    /// Returns the state machine.
    pub(super) fn machine(&self) -> &Machine {
        let stage = self.apply.as_ref().or(self.node.apply_stage());
        stage.expect("the apply stage is in its thread or in that of the node loop").machine()
    }

    /// Compares the state machine with the model.
    pub(super) fn check_state(&self, env: &Env) -> Step {
        let machine = self.machine();
        let index = machine.applied().max(self.seen.held);
        Ok(env.witness.holds(self.id(), index, &self.reader, &lock(&machine.lessor()))?)
    }

    pub(super) fn is_compacting(&self) -> bool {
        let stage = self.apply.as_ref().or(self.node.apply_stage());
        stage.is_some_and(ApplyStage::is_compacting)
    }

    pub(super) fn is_defragmenting(&self) -> bool {
        let stage = self.apply.as_ref().or(self.node.apply_stage());
        stage.is_some_and(ApplyStage::is_defragmenting)
    }
}

/// Returns the names of the databases that came with snapshots.
fn databases(snap: &Arc<dyn Dir>) -> Result<Vec<String>, Stop> {
    let names = snap.list()?.into_iter().map(|entry| entry.name);
    Ok(names.filter(|name| name.ends_with(".snap.db")).collect())
}

/// Returns what the log on disk contains.
fn durable(dirs: &Dirs, snapshot_index: u64) -> Result<Durable, Stop> {
    let valid = wal::valid_snapshots(&dirs.wal_parent, &dirs.wal_name)?;
    let start = valid.into_iter().find(|snapshot| snapshot.index == snapshot_index);
    let start = start.unwrap_or(walpb::Snapshot { index: snapshot_index, ..Default::default() });
    let recovered = wal::read_only(&dirs.wal_parent, &dirs.wal_name, &start)?;
    Ok(Durable {
        term: recovered.hard_state.term,
        vote: recovered.hard_state.vote,
        last: recovered.entries.last().map_or(snapshot_index, |entry| entry.index),
    })
}

/// Plants the bugs that change the database while the member is down.
fn damage(snap: &Arc<dyn Dir>, env: &Env) -> Step {
    if !matches!(
        env.plant,
        PlantedBug::AppliedTwice | PlantedBug::IndexAheadOfData | PlantedBug::CompactionTakesLive
    ) || !backend::exists(snap)?
    {
        return Ok(());
    }
    let options =
        backend::Options { page_size: env.swarm.page_size, initial_map_bytes: 0, sync: true };
    let (mut writer, _) = backend::open(snap, &options)?;
    let index = writer.consistent().index;
    if index <= 5 {
        return Ok(());
    }
    if env.plant == PlantedBug::CompactionTakesLive {
        // A compaction at a revision keeps the row of that revision, if it is still the newest of its key.
        let compacted = env.witness.model().compacted();
        if compacted < 0 {
            return Ok(());
        }
        writer.delete_row(RowKey::put(Revision::first_of(compacted)));
    } else {
        let index = if env.plant == PlantedBug::AppliedTwice { index - 1 } else { index + 1 };
        let row = bytes::Bytes::copy_from_slice(&index.to_be_bytes());
        writer.put(Bucket::Meta, bytes::Bytes::from_static(b"consistent_index"), row);
    }
    writer.publish();
    if let Some(job) = writer.take_commit() {
        job.run()?;
    }
    Ok(())
}
