//! A member in one thread, driven step by step.
//!
//! [`Solo`] runs the same [`stages`] as the server. Its caller decides when the committer continues.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use backup::Tap;
use bootstrap::{Beginning, Dirs, FoundingOptions, Origin};
use bytes::Bytes;
use lease::Lessor;
use locks::MutexGuard;
use machine::{Machine, Version};
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest, RequestHeader};
use raft_driver::Proposal;
use stages::apply::Policy;
use stages::commit::{self, AfterCommit, Job};
use stages::defrag::DefragPolicy;
use stages::log::LogFiles;
use stages::node::{self, Effect, Input};
use stages::{ApplyStage, Committer, Environment, LogWriter, NodeLoop, SpaceStatus, heal};
use vfs::Dir;

/// Steps so small that the defragmentation of a simulated database takes several.
pub(crate) const DEFRAG_POLICY: DefragPolicy =
    DefragPolicy { copy_bytes: 200, release_bytes: 16 << 10 };

/// Sizes and counts, small enough that a short workload reaches every limit.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Size of a WAL segment.
    pub segment_bytes: u64,
    /// Page size of the database.
    pub page_size: u32,
    /// Applied entries between two raft snapshots.
    pub snapshot_count: u64,
    /// Their size.
    pub snapshot_bytes: u64,
    /// The emulated version.
    pub version: Version,
    /// Entries that stay in memory behind a snapshot.
    pub catchup_entries: u64,
    /// Snapshot files and segments that are kept.
    pub files_kept: usize,
    /// Number of rows that one step of a compaction visits.
    pub compaction_batch: usize,
    /// Uncommitted bytes above which no entry is applied.
    pub backlog_bytes: u64,
    /// A bug to plant.
    pub plant: PlantedBug,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            segment_bytes: 4096,
            page_size: 1024,
            snapshot_count: 8,
            snapshot_bytes: u64::MAX,
            version: Version::v3(5, 30),
            catchup_entries: 3,
            files_kept: 2,
            compaction_batch: 8,
            backlog_bytes: u64::MAX,
            plant: PlantedBug::None,
        }
    }
}

/// Planted bugs that the crash test must find. Production code has no switch for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlantedBug {
    /// No bug.
    None,
    /// The disk says that the log is synced when it is not.
    SyncIgnored,
    /// The database claims to contain one entry more than it does.
    IndexAhead,
    /// A raft snapshot is saved before its state is committed to the database.
    SnapshotBeforeCommit,
}

/// Why a member failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Its files cannot be opened.
    #[error("open: {0}")]
    Open(#[from] bootstrap::Error),
    /// A directory cannot be opened or created.
    #[error("directory: {0}")]
    Directory(#[from] std::io::Error),
    /// The log or the state machine failed.
    #[error(transparent)]
    Node(#[from] node::Failure),
    /// The database or a snapshot file cannot be written.
    #[error("commit: {0}")]
    Commit(#[from] commit::CommitFailure),
    /// The next WAL segment cannot be preallocated.
    #[error("log: {0}")]
    Log(#[from] wal::Error),
}

/// The outcome of an entry.
#[derive(Debug)]
pub struct Answered {
    /// Index of the entry.
    pub index: u64,
    /// The outcome; `None` for an entry without an answer.
    pub outcome: Option<machine::Outcome>,
}

/// The [`Environment`] of the stages. It also collects the outcomes of entries.
#[derive(Debug, Default)]
struct Surroundings {
    /// The member's clock. It only advances in [`Solo::pass_time`].
    now: Duration,
    last_request: u64,
    taps: Vec<Tap>,
    answered: Vec<Answered>,
    has_new_segment: bool,
    space: SpaceStatus,
}

impl Environment for Surroundings {
    fn now(&self) -> Duration {
        self.now
    }

    fn next_request_id(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    fn segment_wanted(&mut self) {
        self.has_new_segment = true;
    }

    fn space_changed(&mut self, status: &SpaceStatus, _space: &stages::Space) {
        self.space = status.clone();
    }

    fn batch_begins(&mut self, entries: &[raft_driver::Committed]) {
        self.taps.iter_mut().for_each(|tap| tap.batch_begins(entries));
    }

    fn batch_applied(&mut self, machine: &Machine) {
        self.taps.iter_mut().for_each(|tap| tap.batch_applied(machine));
    }

    fn entry_applied(
        &mut self,
        entry: &machine::Committed,
        applied: &machine::Applied,
        machine: &Machine,
        _took: Duration,
    ) {
        self.taps.iter_mut().for_each(|tap| tap.entry_applied(machine));
        self.answered.push(Answered { index: entry.index, outcome: applied.outcome.clone() });
    }
}

/// A member without threads, network or clients.
pub struct Solo {
    plant: PlantedBug,
    node: NodeLoop<()>,
    committer: Committer,
    preallocator: wal::Preallocator,
    scrubber: wal::Scrubber,
    entry_reader: wal::EntryReader,
    around: Surroundings,
    inputs: Vec<Input<()>>,
    is_leader: bool,
    is_new: bool,
    jobs: VecDeque<Job<()>>,
    /// Remaining work of the committer after its last commit.
    after_commit: VecDeque<AfterCommit<()>>,
    /// The result of the last defragmentation.
    defragmented: Option<Result<(), String>>,
}

const NAME: &str = "solo";

/// Long enough that there is rarely a tick. Here, time advances by seconds, and a member that is alone does not need ticks.
const HEARTBEAT: Duration = Duration::from_secs(3600);

fn options(settings: &Settings) -> bootstrap::Options {
    bootstrap::Options {
        beginning: Beginning::Found(FoundingOptions {
            name: NAME.to_owned(),
            members: vec![(NAME.to_owned(), vec!["http://127.0.0.1:2380".to_owned()])],
            cluster_token: "sim".to_owned(),
        }),
        wal: wal::Options { segment_bytes: settings.segment_bytes },
        backend: backend::Options {
            page_size: settings.page_size,
            initial_map_bytes: 0,
            sync: true,
        },
        machine: machine::Options::new(0, settings.version),
        asked_version: None,
        force_new_cluster: false,
        catchup_bytes: settings.segment_bytes,
        election_ticks: 10,
        pre_vote: true,
        seed: 1,
        trace: Arc::new(raft::Silent),
    }
}

impl Solo {
    /// Opens the member in a directory, or creates it. No entry of the log is applied yet.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn open(dir: &Arc<dyn Dir>, settings: &Settings) -> Result<Self, Failure> {
        let snap = match dir.subdir("snap") {
            Ok(snap) => snap,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let snap = dir.create_subdir("snap")?;
                dir.sync()?;
                snap
            }
            Err(error) => return Err(error.into()),
        };
        let dirs = Dirs { snap, wal_parent: Arc::clone(dir), wal_name: "wal".to_owned() };
        let mut member = bootstrap::open(dirs, &options(settings))?;
        assert_eq!(member.backend.damage(), None, "a crash must give no finding");
        let dirs = member.dirs;
        let volumes =
            stages::Volumes::new(Arc::clone(&dirs.snap), &member.wal, member.backend.clone());
        let files = LogFiles {
            held_bytes: 0,
            volumes: volumes.clone(),
            parent: dirs.wal_parent,
            name: dirs.wal_name,
            segments_max: settings.files_kept,
            snap_dir: Arc::clone(&dirs.snap),
            snapshots_max: settings.files_kept,
            purge_interval: Duration::ZERO,
        };
        let policy = Policy {
            // A commit is always due, because the caller decides when it runs.
            commit_interval: Duration::ZERO,
            short_commit_interval: Duration::ZERO,
            commit_ops: u64::MAX,
            commit_bytes: u64::MAX,
            backlog_bytes: settings.backlog_bytes,
            snapshot_count: settings.snapshot_count,
            snapshot_bytes: settings.snapshot_bytes,
            compaction_batch: settings.compaction_batch,
            compaction_pause: Duration::ZERO,
            room_percent: 100,
            lease_extension: Duration::from_secs(1),
            request_timeout: Duration::from_secs(5),
        };
        let mut apply = ApplyStage::new(
            member.machine,
            policy,
            volumes.clone(),
            Arc::clone(dir),
            member.snapshot_index,
            &member.wal,
            member.compaction,
        );
        apply.set_defrag_policy(DEFRAG_POLICY);
        let preallocator = member.wal.preallocator();
        Ok(Self {
            plant: settings.plant,
            scrubber: member.wal.scrubber(),
            entry_reader: member.wal.entry_reader(),
            node: NodeLoop::new(
                member.replica,
                LogWriter::new(member.wal, files, Duration::ZERO),
                apply,
                HEARTBEAT,
                10 * HEARTBEAT,
                Duration::ZERO,
            ),
            committer: Committer::new(member.backend, dirs.snap, volumes, settings.catchup_entries),
            preallocator,
            around: Surroundings::default(),
            inputs: Vec::new(),
            is_leader: false,
            is_new: matches!(member.origin, Origin::New),
            jobs: VecDeque::new(),
            after_commit: VecDeque::new(),
            defragmented: None,
        })
    }

    /// Returns whether this is the first start of the member.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns the state machine.
    ///
    /// # Panics
    /// Never: a member that stays alone runs all stages in one thread.
    pub fn machine(&mut self) -> &mut Machine {
        let stage = self.node.apply_stage_mut();
        stage.expect("a member that is alone has one thread").machine_mut()
    }

    /// Makes the member leader, which replays the log and adds an empty entry.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn lead(&mut self) -> Result<(), Failure> {
        self.settle()?;
        self.inputs.push(Input::Replica(raft_driver::Input::Campaign));
        self.settle()
    }

    /// Returns whether the member leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.is_leader
    }

    /// Queues a request, to be carried out by [`Solo::settle`].
    pub fn propose(&mut self, request: Request) {
        let request_id = self.around.next_request_id();
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id: request_id, ..RequestHeader::default() }),
            request: Some(request),
            ..InternalRaftRequest::default()
        };
        self.inputs.push(Input::Replica(raft_driver::Input::Propose(Proposal {
            request_id,
            data: Bytes::from(request.encode_to_vec()),
            request: Arc::new(request),
        })));
    }

    /// Queues a request for a commit, which is otherwise not due if no row has changed.
    pub fn request_commit(&mut self) {
        self.inputs.push(Input::Apply(stages::apply::Request::Commit(())));
    }

    /// Returns a reader of the entries in the WAL.
    #[must_use]
    pub fn entry_reader(&self) -> wal::EntryReader {
        self.entry_reader.clone()
    }

    /// Returns the handle that scrubs the WAL.
    #[must_use]
    pub fn wal_scrubber(&self) -> &wal::Scrubber {
        &self.scrubber
    }

    /// Queues the next step of healing the WAL. Returns false if none is left.
    pub fn step_healing(&mut self) -> bool {
        let applied = raft::LogIndex(self.machine().applied());
        match heal::next_step(&self.scrubber, applied) {
            Some(heal::Step::Propose) => self.propose(heal::filler()),
            Some(heal::Step::SnapshotAbove(index)) => {
                self.inputs.push(Input::Apply(stages::apply::Request::SnapshotAbove(index)))
            }
            None => return false,
        }
        true
    }

    /// Returns the state of disk space.
    #[must_use]
    pub fn space(&self) -> &SpaceStatus {
        &self.around.space
    }

    /// Queues the request for the NOSPACE alarm, which the member raises if it is short of disk space.
    pub fn request_space_alarm(&mut self) {
        self.inputs.push(Input::Apply(stages::apply::Request::RaiseSpaceAlarm));
    }

    /// Reports that the leader's snapshot with this index has found no space, as the transport does.
    pub fn refuse_download(&mut self, index: u64) {
        self.inputs
            .push(Input::Apply(stages::apply::Request::DownloadRefused(raft::LogIndex(index))));
    }

    /// Asks the stages to stop.
    pub fn request_stop(&mut self) {
        self.inputs.push(Input::Stop);
    }

    /// Returns whether they have stopped.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.node.has_ended()
    }

    /// Passes the entries that are applied from now on to these log archives.
    pub fn set_taps(&mut self, taps: Vec<Tap>) {
        self.around.taps = taps;
    }

    /// Takes the outcomes since the last call.
    pub fn take_answered(&mut self) -> Vec<Answered> {
        std::mem::take(&mut self.around.answered)
    }

    /// Advances the clock. Returns revocations for the leases that have expired.
    pub fn pass_time(&mut self, by: Duration) -> Vec<Request> {
        self.around.now += by;
        let now = self.around.now;
        let lessor = self.machine().lessor();
        let expired = lock(&lessor).expired(now, lease::EXPIRED_PER_ROUND);
        let revoke = |id: lease::LeaseId| Request::LeaseRevoke(LeaseRevokeRequest { id: id.0 });
        expired.into_iter().map(revoke).collect()
    }

    /// Runs a turn of the node loop: handles all queued inputs, then one step of a compaction and the next job, if they are due.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn settle(&mut self) -> Result<(), Failure> {
        self.node.begin_turn(false);
        for input in std::mem::take(&mut self.inputs) {
            self.node.take(input);
        }
        let mut effects = Vec::new();
        while self.node.step(&mut self.around, &mut effects)? {
            for effect in effects.drain(..) {
                match effect {
                    Effect::Status(status) => self.is_leader = status.role == raft::Role::Leader,
                    Effect::Applied(output) => self.jobs.extend(output.jobs),
                    Effect::Send(_)
                    | Effect::ReadReady { .. }
                    | Effect::Authority(_)
                    | Effect::Standing(_)
                    | Effect::Fetch(_)
                    | Effect::Dropped { .. }
                    | Effect::Log(_)
                    | Effect::Apply(_)
                    | Effect::StartThreads(_) => {}
                }
            }
            if std::mem::take(&mut self.around.has_new_segment) {
                self.preallocator.run()?;
            }
        }
        Ok(())
    }

    /// Requests a defragmentation. [`Solo::step_committer`] runs its steps.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn defragment(&mut self) -> Result<(), Failure> {
        self.defragmented = None;
        self.inputs.push(Input::Apply(stages::apply::Request::Defragment(())));
        self.settle()
    }

    /// Queues the installation of a snapshot whose database is in the `snap` directory. Raft does not learn of it, so the member
    /// cannot take requests afterwards.
    pub fn install(&mut self, snapshot: raft::Snapshot) {
        if let Some(stage) = self.node.apply_stage_mut() {
            stage.push(stages::apply::Order::Install(snapshot));
        }
    }

    /// Returns the result of the defragmentation, once it has ended and released the file that is left over.
    #[must_use]
    pub fn defragmented(&self) -> Option<Result<(), String>> {
        let is_running = self.node.apply_stage().is_some_and(ApplyStage::is_defragmenting);
        self.defragmented.clone().filter(|_| !is_running)
    }

    fn run_background_step(&mut self, job: Job<()>) -> Result<(), Failure> {
        let mut effects = Vec::new();
        self.committer.run(job, &mut self.around, &mut effects)?;
        for effect in effects {
            match effect {
                commit::Effect::Node(input) => self.inputs.push(input),
                commit::Effect::Answer((), result) => self.defragmented = Some(result),
                commit::Effect::SendSnapshot(..) => {}
            }
        }
        self.settle()
    }

    /// Lets the committer take one step: the commit of a job, or one of the actions after it. Entries may be
    /// applied between any two steps.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn step_committer(&mut self) -> Result<(), Failure> {
        if self.after_commit.is_empty() {
            let Some(job) = self.jobs.pop_front() else { return self.settle() };
            let Job::Commit { job, then } = job else { return self.run_background_step(job) };
            self.after_commit = then.into();
            if self.plant == PlantedBug::SnapshotBeforeCommit
                && let Some(AfterCommit::SaveSnapshot(_)) = self.after_commit.front()
            {
                let rest = self.after_commit.split_off(1);
                self.jobs.push_front(Job::Commit { job, then: rest.into() });
            } else if let Err(job) = self.committer.commit(job, &mut self.around)? {
                let (then, took) = (self.after_commit.drain(..).collect(), Duration::ZERO);
                let refused = Box::new(commit::Refused { job, then, took });
                self.inputs.push(Input::Apply(stages::apply::Request::CommitRefused(refused)));
                return self.settle();
            }
        } else if let Some(after) = self.after_commit.pop_front() {
            let mut effects = Vec::new();
            self.committer.finish(after, &mut self.around, &mut effects)?;
            for effect in effects {
                if let commit::Effect::Node(input) = effect {
                    self.inputs.push(input);
                }
            }
        }
        if self.after_commit.is_empty() && self.jobs.is_empty() {
            self.inputs.push(Input::Apply(stages::apply::Request::JobEnded));
        }
        if self.plant == PlantedBug::IndexAhead && self.machine().writer().pending_ops() > 0 {
            let writer = self.machine().writer();
            let backend::Consistent { index, term } = writer.consistent();
            writer.set_consistent_index(index + 1, term);
        }
        self.settle()
    }
}

/// Locks the lessor. The checks keep the lock while they read rows.
pub(crate) fn lock(lessor: &lease::SharedLessor) -> MutexGuard<'_, Lessor> {
    lessor.lock_for_long()
}
