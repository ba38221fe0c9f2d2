//! The apply stage: owns the state machine and applies what is committed.
//!
//! For each batch of committed entries it applies all, and returns their answers and events when the rows are visible. So a
//! client that has its answer finds its write in every later read.
//!
//! Between batches it does the work that is due (`due`): commits of the database by number of operations and by time, as
//! etcd, steps of a running compaction, raft snapshots, defragmentations. What needs the disk becomes a [`Job`] for the
//! [committer](crate::commit), one at a time.
//!
//! Applied writes stay in memory until they are committed. Above [`Policy::backlog_bytes`] the stage applies nothing more. Entries
//! then gather in the raft log, whose own limits stop the leader's appends and the clients' proposals.
//!
//! A request that takes the database over its quota is answered when the NOSPACE alarm stands, as in etcd (`over_quota`).
//! The stage proposes the alarm itself, but not while it catches up (`catch_up`). A follower lets its compactions finish first
//! (`near_quota`). The stage also watches the free space
//! (`disk_space`), and knows the alarms that were raised for that (`space_alarms`). A damaged database is replaced (`repair`).

mod catch_up;
mod commit_timer;
mod disk_space;
mod due;
mod install;
mod near_quota;
mod over_quota;
mod repair;
mod space_alarms;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use machine::{Effect, Machine};
use prost::Message as _;
use proto::etcdserverpb::AlarmType;
use raft::{LogIndex, Term};
use raft_driver::Input;
use vfs::Dir;

use crate::commit::{AfterCommit, CommittedState, Job, Refused};
use crate::defrag::{DefragPolicy, Scheduler, Stepped};
use crate::pace::Pace;
use crate::{Environment, Volumes, compaction};
use catch_up::CatchUp;
pub use catch_up::{CaughtUp, CaughtUpFrom};
use disk_space::DiskSpace;
use over_quota::OverQuota;
use repair::Repair;
use space_alarms::SpaceAlarms;

/// Most deletions of leases in one commit. Each may rewrite a page, so the file grows by 16 MB at most.
const SCATTERED_DELETIONS_MAX: u64 = 4096;

/// Requests of callers and of other stages. `W` is the caller who waits for an answer.
#[derive(Debug)]
pub enum Request<W> {
    /// This member has a leader again, or has found that it is far behind.
    Connected {
        /// The last entry in its own log.
        last: LogIndex,
        /// The leader's commit index.
        commit: LogIndex,
    },
    /// The committer has finished a commit.
    JobEnded,
    /// The committer has found no space for a commit, or a damaged page.
    CommitRefused(Box<Refused<W>>),
    /// The committer has found no space for the file of a raft snapshot.
    SnapshotRefused,
    /// The transport has found no space for the database of the leader's snapshot with this index.
    DownloadRefused(LogIndex),
    /// The transport has checked and kept the database of the snapshot with this index, and passes on its rows. raft gets the snapshot next.
    Downloaded(LogIndex, Box<mvcc::Loader>),
    /// This snapshot has arrived with its database. It can repair a damaged member, even if raft has no use for it.
    Offered(Box<raft::Snapshot>),
    /// Act on the backend's finding now.
    CheckDamage,
    /// All members have the hash of the database of this generation.
    ConfirmDatabase(u64),
    /// Raise the NOSPACE alarm, if this member is still short of disk space.
    RaiseSpaceAlarm,
    /// Commit everything that is applied by now.
    Commit(W),
    /// Commit, and put that state into the slot. A later [`Request::Commit`] is answered after that.
    Capture(Arc<OnceLock<CommittedState>>),
    /// Take a raft snapshot, unless the last one is above this index.
    SnapshotAbove(LogIndex),
    /// Defragment the database.
    Defragment(W),
    /// Finish the requested defragmentations as fast as possible.
    HurryDefrag,
    /// The committer has finished a step of a defragmentation.
    DefragStepped(Box<Stepped<W>>),
    /// The committer has finished a step of a compaction.
    CompactionStepped(Box<compaction::Stepped>),
    /// Use this quota from now on.
    SetQuota(machine::Quota),
    /// Send the state to a member that is too far behind: this message, brought up to date.
    SendSnapshot(raft::Message),
}

/// Work for the stage, carried out in order.
#[derive(Debug)]
pub enum Order<W> {
    /// Apply these entries.
    Apply(raft_driver::Apply),
    /// Put this state in the place of the present one.
    Install(raft::Snapshot),
    /// This member became the leader of this term, or stopped being the leader.
    Leadership(Option<Term>),
    /// A request, which overtakes entries and installations that wait for the end of a job. So does the loss of leadership.
    Request(Request<W>),
    /// Finish the present job, make the last commit, and end.
    Stop,
}

/// Limits that decide when the stage commits, takes snapshots and compacts.
#[derive(Debug, Clone)]
pub struct Policy {
    /// Longest time that a change waits for a commit.
    pub commit_interval: Duration,
    /// Time that a change waits after a quiet period, or among many others. At most `commit_interval`.
    pub short_commit_interval: Duration,
    /// Most operations that wait for a commit.
    pub commit_ops: u64,
    /// Most bytes that wait for a commit, while none runs. etcd has no such limit; it has no writes either while it commits.
    pub commit_bytes: u64,
    /// Bytes that wait for a commit, or are being committed, above which no further entries are applied.
    pub backlog_bytes: u64,
    /// Number of applied entries between two raft snapshots.
    pub snapshot_count: u64,
    /// Their size in the WAL. Whichever is reached first causes the snapshot.
    pub snapshot_bytes: u64,
    /// Number of rows that a compaction deletes in each `compaction_pause`.
    pub compaction_batch: usize,
    /// See `compaction_batch`.
    pub compaction_pause: Duration,
    /// Percentage of the room below its quota that a follower may fill while it compacts.
    pub room_percent: u64,
    /// Time that a new leader adds to every lease: an election timeout, for the renewals that got lost on the way.
    pub lease_extension: Duration,
    /// Longest time for which the answer of a request over the quota waits for the alarm.
    pub request_timeout: Duration,
}

/// The outcome of an entry, for the member that proposed it.
#[derive(Debug)]
pub struct Answer {
    /// The id under which the caller waits.
    pub request_id: u64,
    /// The entry's bytes, which tell the request from another member's with the same id.
    pub data: Bytes,
    /// The outcome.
    pub outcome: machine::Outcome,
}

/// Results of a step. Deliver them in the order of the fields.
#[derive(Debug)]
pub struct Output<W> {
    /// For raft. First: a caller who learns that the membership has changed may propose the next change at once.
    pub inputs: Vec<Input>,
    /// For the callers who wait.
    pub answers: Vec<Answer>,
    /// For the watchers.
    pub events: Vec<Arc<mvcc::EventBatch>>,
    /// For the watchers: the whole store was replaced by that of this revision.
    pub reloaded: Option<i64>,
    /// For the committer.
    pub jobs: Vec<Job<W>>,
    /// The state that was replaced. Drop it last: that takes long.
    pub replaced: Option<machine::Replaced>,
}

impl<W> Default for Output<W> {
    fn default() -> Self {
        Self {
            inputs: Vec::new(),
            answers: Vec::new(),
            events: Vec::new(),
            reloaded: None,
            jobs: Vec::new(),
            replaced: None,
        }
    }
}

impl<W> Output<W> {
    /// Returns whether nothing follows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self { inputs, answers, events, reloaded, jobs, replaced } = self;
        inputs.is_empty()
            && answers.is_empty()
            && events.is_empty()
            && reloaded.is_none()
            && jobs.is_empty()
            && replaced.is_none()
    }
}

/// Where a batch of entries comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Raft,
    /// The WAL, after a repair. raft has had the results of these entries before.
    Replay,
}

/// Owns the state machine. See the [module's documentation](self).
#[derive(Debug)]
pub struct ApplyStage<W> {
    machine: Machine,
    backend: backend::Reader,
    policy: Policy,
    orders: VecDeque<Order<W>>,
    /// Number of orders at the front that are known to wait for the end of a job.
    waiting_orders: usize,
    is_stopping: bool,
    /// The term in which this member leads.
    leader_term: Option<Term>,
    /// When the oldest operation that waits for a commit was made.
    pending_since: Option<Duration>,
    commit_timer: commit_timer::CommitTimer,
    /// Work that waits for the next commit.
    after_commit: Vec<AfterCommit<W>>,
    /// Members that are to be sent the state of the next commit.
    receivers: Vec<raft::Message>,
    /// Whether to commit although no limit is reached.
    is_commit_wanted: bool,
    defrag: Scheduler<W>,
    /// When the due work last looked for a job.
    jobs_checked: Duration,
    compactions: compaction::Scheduler,
    /// The size in use when the oldest unfinished compaction began.
    bytes_before_compaction: u64,
    pace: Pace,
    /// The rows of the last received database, until it is installed.
    download: Option<(LogIndex, Box<mvcc::Loader>)>,
    /// The index of the last raft snapshot that was taken.
    last_snapshot: u64,
    /// The same, of the last one that is complete on disk.
    saved_snapshot: u64,
    is_snapshot_wanted: bool,
    /// Whether the storage version may still differ from the cluster version.
    is_migration_due: bool,
    over_quota: Option<OverQuota>,
    catch_up: CatchUp,
    disk_space: DiskSpace,
    repair: Repair,
}

impl<W> ApplyStage<W> {
    /// Makes the stage of a member that starts with the raft snapshot of this index, and with the compaction that a crash
    /// interrupted, if there was one. `member_dir` takes files that etcd does not have.
    #[must_use]
    pub fn new(
        mut machine: Machine,
        policy: Policy,
        volumes: Volumes,
        member_dir: Arc<dyn Dir>,
        last_snapshot: u64,
        wal: &wal::Wal,
        compaction: Option<mvcc::Compaction>,
    ) -> Self {
        volumes.plan_snapshot(disk_space::file_bytes(&machine.snapshot()));
        let alarms =
            SpaceAlarms::load(Arc::clone(&member_dir), machine.writer().consistent().index);
        machine.enforce_quota(false);
        Self {
            catch_up: CatchUp::Starting,
            bytes_before_compaction: machine.database().reader().used_when_committed(),
            backend: machine.database().reader(),
            repair: Repair::new(&mut machine, member_dir, wal),
            pace: Pace::new(machine.applied()),
            download: None,
            machine,
            disk_space: DiskSpace::new(volumes, alarms, wal.unreleased_bytes()),
            commit_timer: commit_timer::CommitTimer::new(
                policy.short_commit_interval,
                policy.commit_interval,
            ),
            policy,
            orders: VecDeque::new(),
            waiting_orders: 0,
            is_stopping: false,
            leader_term: None,
            pending_since: None,
            after_commit: Vec::new(),
            receivers: Vec::new(),
            is_commit_wanted: false,
            defrag: Scheduler::new(),
            jobs_checked: Duration::ZERO,
            compactions: compaction::Scheduler::new(compaction),
            last_snapshot,
            saved_snapshot: last_snapshot,
            is_snapshot_wanted: false,
            is_migration_due: true,
            over_quota: None,
        }
    }

    /// Replaces the default sizes of a defragmentation's steps.
    pub fn set_defrag_policy(&mut self, policy: DefragPolicy) {
        self.defrag.policy = policy;
    }

    /// Adds an order, to be carried out by [`ApplyStage::step`].
    pub fn push(&mut self, order: Order<W>) {
        if matches!(order, Order::Leadership(None)) {
            // This order may overtake the beginning of the leadership that it ends.
            self.orders.retain(|order| !matches!(order, Order::Leadership(Some(_))));
            self.waiting_orders = 0;
        }
        self.orders.push_back(order);
    }

    /// Carries out the next order. Returns false if there is none, or if it has to wait for the end of a job.
    ///
    /// # Errors
    /// [`machine::Fatal`].
    pub fn step(
        &mut self,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<bool, machine::Fatal> {
        self.check_damage(env, output)?;
        let Some(order) = self.next_order() else { return self.replay(env, output) };
        match order {
            Order::Apply(batch) => {
                let rest = self.apply(batch.entries, Source::Raft, env, output)?;
                if rest.is_empty() {
                    output.inputs.push(Input::Applied(batch.done));
                } else {
                    self.orders
                        .push_front(Order::Apply(raft_driver::Apply { entries: rest, ..batch }));
                }
            }
            Order::Install(snapshot) => self.install(&snapshot, env, output)?,
            Order::Leadership(term) => self.set_leadership(term),
            Order::Request(request) => self.take_request(request, env, output)?,
            Order::Stop => self.is_stopping = true,
        }
        Ok(true)
    }

    /// Takes the next order that can be carried out.
    fn next_order(&mut self) -> Option<Order<W>> {
        let must_wait = match self.orders.front()? {
            // The database cannot be replaced under a commit.
            Order::Install(_) => self.has_job(),
            Order::Apply(_) => {
                self.is_backlog_full() || self.is_replaying() || self.waits_for_compaction()
            }
            Order::Leadership(_) | Order::Request(_) | Order::Stop => false,
        };
        if !must_wait {
            self.waiting_orders = self.waiting_orders.saturating_sub(1);
            return self.orders.pop_front();
        }
        // The end of the job is a request too. And a former leader must stop counting the time of leases at once.
        // Space may never return, so a stop does not wait for it, a replay or a compaction: the WAL has the entries that stay unapplied.
        let may_take_long = self.disk_space.commit_retry_at.is_some()
            || self.is_replaying()
            || self.waits_for_compaction();
        let overtakes = |order: &Order<W>| {
            matches!(order, Order::Request(_) | Order::Leadership(None))
                || (may_take_long && matches!(order, Order::Stop))
        };
        let waiting =
            self.orders.range(self.waiting_orders..).take_while(|order| !overtakes(order));
        self.waiting_orders += waiting.count();
        self.orders.remove(self.waiting_orders)
    }

    fn is_backlog_full(&mut self) -> bool {
        self.machine.writer().uncommitted_bytes() > self.policy.backlog_bytes
            // A commit that waits for space may need a later compaction.
            || (self.has_many_deletions() && self.disk_space.commit_retry_at.is_none())
    }

    fn has_many_deletions(&mut self) -> bool {
        self.machine.writer().scattered_deletions() >= SCATTERED_DELETIONS_MAX
    }

    /// Takes a request; [`ApplyStage::run_due_work`] carries it out.
    fn take_request(
        &mut self,
        request: Request<W>,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), machine::Fatal> {
        match request {
            Request::Connected { last, commit } => self.connected(last, commit, env),
            // The next job is started by the due work.
            Request::JobEnded => {
                self.saved_snapshot = self.last_snapshot;
                self.compactions.commit_ended();
                self.set_commit_retry(None, env);
            }
            Request::CommitRefused(refused) => self.commit_refused(*refused, env)?,
            Request::SnapshotRefused => self.snapshot_refused(env),
            Request::Downloaded(index, rows) => {
                self.download = (index.0 >= self.machine.visible()).then_some((index, rows));
            }
            Request::DownloadRefused(index) => {
                // The transfer of a former leader may fail after this member has caught up.
                if index.0 > self.machine.applied() {
                    self.set_download_waits(true, env);
                }
            }
            Request::Offered(snapshot) => self.take_offer(*snapshot),
            // Each step begins with that check.
            Request::CheckDamage => {}
            Request::ConfirmDatabase(generation) => {
                if generation == self.backend.generation() {
                    self.set_unconfirmed(false);
                }
            }
            Request::RaiseSpaceAlarm => self.raise_space_alarm(env, output),
            Request::Commit(waiter) => self.after_commit.push(AfterCommit::Answer(waiter)),
            Request::Capture(slot) => self.after_commit.push(AfterCommit::Capture(slot, None)),
            Request::SnapshotAbove(index) => {
                self.is_snapshot_wanted |= self.last_snapshot <= index.0
            }
            Request::Defragment(waiter) => self.defrag.request(Some(waiter)),
            Request::HurryDefrag => self.defrag.is_hurried = true,
            Request::DefragStepped(stepped) => {
                let pause = self.pace.pause_after(stepped.took, self.machine.applied(), env.now());
                self.defrag.step_ended(*stepped, pause, env.now());
            }
            Request::CompactionStepped(stepped) => self.compaction_stepped(*stepped, env)?,
            Request::SetQuota(quota) => self.machine.set_quota(quota),
            Request::SendSnapshot(message) => self.receivers.push(message),
        }
        Ok(())
    }

    /// Applies a batch of entries, until the stage has to wait for a commit or a compaction. Returns the rest.
    fn apply(
        &mut self,
        entries: Vec<raft_driver::Committed>,
        source: Source,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<Vec<raft_driver::Committed>, machine::Fatal> {
        env.batch_begins(&entries);
        output.answers.reserve(entries.len());
        let now = env.now();
        let mut begin = now;
        let mut last = LogIndex::ZERO;
        let mut entries = entries.into_iter();
        while let Some(committed) = entries.next() {
            last = committed.entry.index;
            let data = committed.entry.data.clone();
            self.disk_space.count_entry(data.len());
            let entry = to_machine(committed)?;
            env.entry_begins(&entry, &self.machine);
            let alarms_before = self.machine.alarms().list(AlarmType::Nospace.into());
            let applied = self.apply_or_skip(&entry, now, env, output)?;
            let end = env.now();
            env.entry_applied(&entry, &applied, &self.machine, end.saturating_sub(begin));
            begin = end;
            if applied.op == Some("Alarm") && matches!(applied.outcome, Some(Ok(_))) {
                self.disk_space.alarms.applied(last.0, data.clone(), &alarms_before);
                self.disk_space.report(env);
            }
            self.carry_out(&entry, data, applied, source, env, output)?;
            self.end_replay_if_done(env);
            // After each entry, because its size says nothing: a put of 50 bytes that keeps its value can write a megabyte.
            if entries.len() > 0 && (self.is_backlog_full() || self.is_out_of_room()) {
                break;
            }
        }
        env.batch_applied(&self.machine);
        self.release_over_quota(output);
        self.set_download_waits(false, env);
        self.check_space_if_due(begin, env);
        self.want_snapshot_if_due(last.0);
        Ok(entries.collect())
    }

    /// Carries out the effects of an applied entry, and passes on its events and its answer.
    fn carry_out(
        &mut self,
        entry: &machine::Committed,
        data: Bytes,
        applied: machine::Applied,
        source: Source,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) -> Result<(), machine::Fatal> {
        output.events.extend(applied.events);
        let mut alarm = None;
        for effect in applied.effects {
            match effect {
                Effect::ConfChange(_) if source == Source::Replay => {}
                Effect::ConfChange(change) => {
                    output.inputs.push(conf_change(LogIndex(entry.index), &change)?);
                }
                Effect::RaiseAlarm(request) => alarm = Some(request),
                Effect::EmptyEntry => self.count_leases(entry.term, env),
                Effect::Compact(compaction) => {
                    tracing::info!(revision = compaction.revision(), "compact tree index");
                    if !self.compactions.has_pages_to_free() {
                        self.bytes_before_compaction = self.backend.used_when_committed();
                    }
                    self.compactions.push(compaction);
                    // etcd commits at once, so that a crash goes on with the compaction.
                    self.is_commit_wanted = true;
                }
                Effect::Snapshot => self.is_snapshot_wanted = true,
                Effect::ClusterVersion { .. } => self.is_migration_due = true,
                // The environment has followed these changes.
                Effect::Auth(_)
                | Effect::Peer(_)
                | Effect::RepeatedPromotion { .. }
                | Effect::SelfRemoved
                | Effect::V2Changed => {}
            }
        }
        let request_id = applied.request_id;
        let outcome = applied.outcome.filter(|_| request_id != 0);
        let outcome = outcome.map(|outcome| match outcome {
            Ok(machine::Answer { revision, .. }) if applied.is_response_cut => {
                Err(machine::RequestError::ResponseTooLarge { revision })
            }
            outcome => outcome,
        });
        let answer = outcome.map(|outcome| Answer { request_id, data, outcome });
        match alarm {
            Some(alarm) => {
                env.over_quota();
                self.raise_alarm(alarm, answer, env, output);
            }
            None => output.answers.extend(answer),
        }
        Ok(())
    }

    /// Handles an empty entry. The first one of a leader's term tells the leader that all entries of its predecessors are
    /// applied. So from now on it may count the time of leases.
    ///
    /// There may be more in the same term: raft puts an empty entry in the place of a membership change that it refuses. These must not
    /// extend leases, since a lease that has run out may be on its way to be revoked. Differs from etcd, which extends them.
    ///
    /// Nor does the empty entry of an earlier term count: revocations of that term may follow it.
    fn count_leases(&mut self, term: u64, env: &impl Environment) {
        let lessor = self.machine.lessor();
        let is_primary = lessor.lock().is_primary();
        if self.leader_term == Some(Term(term)) && !is_primary && !self.is_quarantined() {
            lessor.promote(term, self.policy.lease_extension, env.now());
        }
    }

    fn set_leadership(&mut self, term: Option<Term>) {
        self.leader_term = term;
        if term.is_none() {
            self.machine.lessor().demote();
        }
        tracing::debug!(is_leader = term.is_some(), "leadership changed");
    }

    /// Returns the state machine.
    #[must_use]
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Returns the state machine, to look at the database that it writes. Only the stage itself may change anything.
    pub fn machine_mut(&mut self) -> &mut Machine {
        &mut self.machine
    }

    /// Returns whether compactions have rows left to remove.
    #[must_use]
    pub fn is_compacting(&self) -> bool {
        self.compactions.revisions().is_some()
    }

    /// Returns whether a defragmentation is requested or running, or has not released the old file yet.
    #[must_use]
    pub fn is_defragmenting(&self) -> bool {
        !self.defrag.is_idle()
    }

    /// Returns whether the committer has a job.
    fn has_job(&mut self) -> bool {
        self.defrag.has_step()
            || self.compactions.has_step()
            || self.machine.busy_writer().is_some()
    }

    /// Returns whether [`Order::Stop`] was carried out and the last job has ended. Then comes [`ApplyStage::last_commit`].
    pub fn has_ended(&mut self) -> bool {
        self.is_stopping && !self.has_job()
    }
}

/// The entry as the state machine takes it.
fn to_machine(committed: raft_driver::Committed) -> Result<machine::Committed, machine::Fatal> {
    let raft_driver::Committed { entry, request } = committed;
    let (index, term) = (entry.index.0, entry.term.0);
    match request {
        Some(request) => {
            Ok(machine::Committed { index, term, payload: machine::Payload::Request(request) })
        }
        None => machine::Committed::from_entry(raft::codec::entry_to_proto(&entry)),
    }
}

/// A change of the membership as raft takes it.
fn conf_change(
    index: LogIndex,
    change: &proto::raftpb::ConfChange,
) -> Result<Input, machine::Fatal> {
    let change = raft::codec::decode_conf_change(Bytes::from(change.encode_to_vec()))
        .map_err(|error| machine::Fatal::Entry { index: index.0, what: error.to_string() })?;
    Ok(Input::ConfChangeApplied { index, change: change.into() })
}
