//! Simulates scheduled backups and log archiving: three members run [`backup`] against one store, in virtual time.
//!
//! A [`Solo`] stands for the replicated state, and feeds each member through the server's [`Tap`]. Each member has its own disk for
//! the temporary copy. Every access to the store or to that disk is a numbered step, at which a test can place a [`Fault`].
//!
//! Checks
//! - each chain replays, with the code of `etcdutl`, to the [`Model`]'s state at each of its indexes;
//! - no time mark precedes an entry that it covers;
//! - no chain has a hole, and the latest restorable point never moves back;
//! - in `disasters`: every restore is right or refused, and the metric shows a stale backup;
//! - in `rollouts`: members that lose their settings weaken nothing, and restarts leave no gap.

mod disasters;
mod rollouts;
mod store;
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use backend::schema::meta;
use backup::{Action, Backups, Capture, Clock, Event, Feed, Peer, Settings, Standing, Survey, Tap};
use backup_format::{
    Base, ChainId, HistoryIds, Manifest, MemberState, Name, Point, RetentionRules, Scope, StoreId,
    Stored, Time,
};
use bytes::Bytes;
use ids::{ClusterId, MemberId};
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use sim::{Model, Solo, Stream};
use vfs::sim::{FaultKind, Seeded, SimDisk};

use store::Store;

const TICK: Duration = Duration::from_millis(50);
const LEADER: u64 = 1;
const FEED_BYTES: usize = 64 * 1024;

/// Duration of the faults that last.
const FAULT_DURATION: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The member loses power before the step, and restarts.
    Crash,
    /// The step fails, and has no effect.
    Error,
    /// The step has its effect, but the response is lost.
    LostResponse,
    /// The member's disk fails or is full for a while.
    DiskError(FaultKind),
    DiskFull,
    /// The store is unreachable for a while.
    Outage,
    /// The member is cut off from its peers for a while, and then gets a snapshot from the leader.
    Partition,
}

#[derive(Debug, Clone, Copy)]
struct Now(Duration);

impl Clock for Now {
    fn now(&self) -> Duration {
        self.0
    }

    fn time(&self) -> Time {
        Time(1_800_000_000_000 + u64::try_from(self.0.as_millis()).unwrap())
    }
}

/// The true time, and the error of a member's clock in milliseconds.
#[derive(Debug, Clone, Copy)]
struct MemberClock(Now, i64);

impl Clock for MemberClock {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn time(&self) -> Time {
        Time(self.0.time().0.saturating_add_signed(self.1))
    }
}

/// The next step of a running action.
#[derive(Debug)]
enum Task {
    Begin(Action),
    /// The sync of a slow commit.
    Commit(Box<backend::View>, Option<Base>),
    PutSnapshot(Box<Manifest>, Bytes, Option<StoreId>),
    PutManifest(Box<Manifest>),
    /// The remaining objects, last first.
    Delete(Vec<String>),
}

enum Progress {
    Next(Task),
    Done(Event),
}

struct Member {
    settings: Settings,
    backups: Backups,
    tap: Tap,
    disk: SimDisk,
    tasks: Vec<(Duration, Task)>,
    isolated_until: Option<Duration>,
    disk_heals_at: Duration,
    is_quarantined: bool,
    clock_error_ms: i64,
    /// Index of the last snapshot from the leader. The member's WAL has no earlier entries.
    wal_start: u64,
}

impl Member {
    fn start(settings: Settings, now: Duration) -> Self {
        let feed = Arc::new(Feed::new(FEED_BYTES));
        Self {
            backups: Backups::new(settings.clone(), Arc::clone(&feed), now),
            settings,
            tap: Tap::new(feed),
            disk: SimDisk::new(),
            tasks: Vec::new(),
            isolated_until: None,
            disk_heals_at: now,
            is_quarantined: false,
            clock_error_ms: 0,
            wal_start: 0,
        }
    }

    /// Starts again with the content of the data directory.
    fn restart(&mut self, now: Duration) {
        let (history_ids, state) =
            (self.backups.history_ids().clone(), self.backups.state().clone());
        let settings = Settings { history_ids, state, ..self.settings.clone() };
        *self = Self {
            clock_error_ms: self.clock_error_ms,
            wal_start: self.wal_start,
            ..Self::start(settings, now)
        };
    }
}

/// Keeps the whole WAL. Each member's `wal_start` limits its view of it.
fn solo_settings() -> sim::Settings {
    sim::Settings { segment_bytes: 1 << 20, ..sim::Settings::default() }
}

struct World {
    now: Now,
    random: Stream,
    disk: SimDisk,
    solo: Solo,
    /// The state after each entry, and the time at which it was applied.
    history: Vec<(Model, Time)>,
    members: Vec<Member>,
    store: Store,
    /// Chance of a write in a tick.
    write_percent: u64,
    /// Time to upload a snapshot.
    snapshot_time: Duration,
    commit_time: Duration,
    outage_until: Duration,
    wal_unreadable_until: Duration,
    /// Until then, the members see an empty folder instead of the store.
    unmounted_until: Duration,
    is_store_read_only: bool,
    refuses_continuations: bool,
    has_mismatch: bool,
    /// A further member, which only reports this status.
    other_peer: Option<Peer>,
    steps: u64,
    /// The steps that use a member's disk.
    disk_steps: Vec<u64>,
    fault: Option<(u64, Fault)>,
    /// The members that have copied their database, in order.
    copies: Vec<u64>,
    /// The true time of each backup of this cluster.
    taken: BTreeMap<ChainId, Time>,
}

impl World {
    fn new(seed: u64, change: impl Fn(&mut Settings)) -> Self {
        let member = |member_id| {
            let mut settings = Settings {
                cluster_id: ClusterId(7),
                member_id: MemberId(member_id),
                member_name: format!("m{member_id}"),
                history_ids: HistoryIds::new(seed * 10 + member_id),
                version: "3.5.30".to_owned(),
                interval: Duration::from_secs(3),
                retention: 1,
                keep_daily: 0,
                keep_weekly: 0,
                state: MemberState::default(),
                location: "store".to_owned(),
                recipients: Vec::new(),
                allows_plain_text: false,
                explicit: RetentionRules {
                    keep: true,
                    daily: true,
                    weekly: true,
                    interval_ms: true,
                },
                log_interval: Some(Duration::from_millis(600)),
                log_bytes_max: 1 << 20,
                password_hasher: None,
            };
            change(&mut settings);
            Member::start(settings, Duration::ZERO)
        };
        let disk = SimDisk::new();
        let mut world = Self {
            now: Now(Duration::ZERO),
            random: Stream::new(seed, "backups"),
            solo: Solo::open(&disk.dir(), &solo_settings()).unwrap(),
            disk,
            history: vec![(Model::new(), Time(0))],
            members: (1..=3).map(member).collect(),
            store: Store::default(),
            write_percent: 25,
            snapshot_time: Duration::from_millis(300),
            commit_time: Duration::ZERO,
            outage_until: Duration::ZERO,
            wal_unreadable_until: Duration::ZERO,
            unmounted_until: Duration::ZERO,
            other_peer: None,
            is_store_read_only: false,
            refuses_continuations: false,
            has_mismatch: false,
            steps: 0,
            disk_steps: Vec::new(),
            fault: None,
            copies: Vec::new(),
            taken: BTreeMap::new(),
        };
        world.lead();
        world
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now.0 + duration;
        while self.now.0 < end {
            self.now.0 += TICK;
            self.maybe_write();
            if self.random.percent(self.write_percent / 2) {
                self.solo.step_committer().unwrap();
            }
            (0..self.members.len()).for_each(|at| self.run_member(at));
        }
    }

    fn applied(&self) -> u64 {
        self.history.len() as u64 - 1
    }

    /// Returns the places of the members that report archiving.
    fn archivers(&self) -> Vec<usize> {
        let archives = |at: &usize| self.members[*at].backups.status().is_archiving;
        (0..self.members.len()).filter(archives).collect()
    }

    /// Replays the log, which the members' feeds see as entries that they already have.
    fn lead(&mut self) {
        self.connect_taps();
        self.solo.lead().unwrap();
        let state = self.history.last().unwrap().0.clone();
        let len = usize::try_from(self.solo.machine().applied()).unwrap() + 1;
        self.history.resize(len, (state, self.now.time()));
    }

    fn connect_taps(&mut self) {
        let connected = self.members.iter().filter(|member| member.isolated_until.is_none());
        self.solo.set_taps(connected.map(|member| member.tap.clone()).collect());
    }

    fn maybe_write(&mut self) {
        if !self.random.percent(self.write_percent) {
            return;
        }
        for _ in 0..=self.random.below(2) {
            let mut state = self.history.last().unwrap().0.clone();
            let key = Bytes::from(format!("key{}", self.random.below(6)));
            let value = Bytes::from(format!("{:0100}", self.history.len()));
            let id = 1 + self.random.below(2).cast_signed();
            let request = match self.random.below(12) {
                0 => Request::LeaseGrant(LeaseGrantRequest { id, ttl: 60 }),
                1 => Request::LeaseRevoke(LeaseRevokeRequest { id }),
                2 => Request::Put(PutRequest { key, value, lease: id, ..PutRequest::default() }),
                3..=4 => Request::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
                5 => Request::Compaction(CompactionRequest {
                    revision: state.revision(),
                    physical: false,
                }),
                _ => Request::Put(PutRequest { key, value, ..PutRequest::default() }),
            };
            state.apply(&request);
            self.history.push((state, self.now.time()));
            self.solo.propose(request);
        }
        self.solo.settle().unwrap();
        self.solo.take_answered();
    }

    fn crash(&mut self, at: usize) {
        self.members[at].restart(self.now.0);
        self.disk.crash(&mut Seeded::new(self.random.bits()));
        self.solo = Solo::open(&self.disk.dir(), &solo_settings()).unwrap();
        self.lead();
    }

    fn isolate(&mut self, at: usize, duration: Duration) {
        self.members[at].isolated_until = Some(self.now.0 + duration);
        self.connect_taps();
    }

    fn clock(&self, at: usize) -> MemberClock {
        MemberClock(self.now, self.members[at].clock_error_ms)
    }

    fn run_member(&mut self, at: usize) {
        let (now, clock) = (self.now, self.clock(at));
        let member = &mut self.members[at];
        if member.disk_heals_at <= now.0 {
            member.disk.clear_faults();
            member.disk.set_capacity(None);
        }
        if member.isolated_until.take_if(|until| *until <= now.0).is_some() {
            member.tap.installed();
            member.wal_start = self.history.len() as u64 - 1;
            self.connect_taps();
        }
        while let Some(due) = self.members[at].tasks.iter().position(|(due, _)| *due <= now.0) {
            let (_, task) = self.members[at].tasks.remove(due);
            let next = match self.step(at, task) {
                Some(Progress::Next(task)) => Some(task),
                Some(Progress::Done(event)) => {
                    self.members[at].backups.handle(event, &clock).map(Task::Begin)
                }
                None => None,
            };
            next.into_iter().for_each(|task| self.schedule(at, task));
        }
        let member = &mut self.members[at];
        let standing = Standing {
            // An isolated member notices late, so the read index has to stop it.
            is_current: true,
            is_quarantined: member.is_quarantined,
            has_mismatch: self.has_mismatch,
            turn: backup::turn(member.settings.member_id.0, LEADER, 1..=3),
        };
        for action in member.backups.poll(&clock, standing) {
            self.schedule(at, Task::Begin(action));
        }
    }

    fn schedule(&mut self, at: usize, task: Task) {
        let took = match task {
            Task::PutSnapshot(..) => self.snapshot_time,
            Task::Commit(..) => self.commit_time,
            Task::Begin(Action::Publish(..)) => Duration::ZERO,
            Task::Begin(_) | Task::PutManifest(_) | Task::Delete(_) => TICK,
        };
        self.members[at].tasks.push((self.now.0 + took, task));
    }

    /// Runs a step, with the fault that is placed there. Returns `None` after a crash.
    fn step(&mut self, at: usize, task: Task) -> Option<Progress> {
        if let Task::Begin(Action::AskPeers | Action::Confirm) = task {
            return self.carry_out(at, task).ok();
        }
        self.steps += 1;
        let fault = self.fault.take_if(|(step, _)| *step == self.steps).map(|(_, fault)| fault);
        let until = self.now.0 + FAULT_DURATION;
        let member = &mut self.members[at];
        match fault {
            Some(Fault::Crash) => {
                self.crash(at);
                return None;
            }
            Some(Fault::DiskError(kind)) => {
                member.disk.inject(vfs::sim::Fault::once(kind, 0));
                member.disk_heals_at = until;
            }
            Some(Fault::DiskFull) => {
                member.disk.set_capacity(Some(4096));
                member.disk_heals_at = until;
            }
            Some(Fault::Outage) => self.outage_until = until,
            Some(Fault::Partition) => self.isolate(at, FAULT_DURATION),
            Some(Fault::Error | Fault::LostResponse) | None => {}
        }
        let failed: fn(String) -> Event = match task {
            Task::Begin(Action::AskPeers | Action::Confirm | Action::Survey) => {
                |error| Event::Surveyed(Err(error))
            }
            Task::Begin(Action::Capture(_)) | Task::Commit(..) => {
                |error| Event::Captured(Err(error))
            }
            Task::Begin(Action::Publish(..)) | Task::PutSnapshot(..) | Task::PutManifest(_) => {
                |error| Event::Published(Err(error))
            }
            Task::Begin(Action::Prune { .. }) | Task::Delete(_) => {
                |error| Event::Pruned(Err(error))
            }
            Task::Begin(Action::Upload(..)) => |error| Event::Uploaded(Err(error)),
        };
        let result = match fault {
            Some(Fault::Error) => Err("injected".to_owned()),
            Some(Fault::LostResponse) => self.carry_out(at, task).and(Err("lost".to_owned())),
            Some(_) | None => self.carry_out(at, task),
        };
        Some(result.unwrap_or_else(|error| Progress::Done(failed(error))))
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each task")]
    fn carry_out(&mut self, at: usize, task: Task) -> Result<Progress, String> {
        let is_local = matches!(
            task,
            Task::Commit(..)
                | Task::Begin(
                    Action::AskPeers | Action::Confirm | Action::Capture(_) | Action::Publish(..)
                )
        );
        let is_read = matches!(task, Task::Begin(Action::Survey));
        if !is_local && (self.now.0 < self.outage_until || (self.is_store_read_only && !is_read)) {
            return Err("the store fails".to_owned());
        }
        let needs_quorum = matches!(task, Task::Begin(Action::Survey | Action::Capture(_)));
        if needs_quorum && self.members[at].isolated_until.is_some() {
            return Err("no read index".to_owned());
        }
        let (time, is_mounted) = (self.clock(at).time(), self.now.0 >= self.unmounted_until);
        if !is_mounted && !is_local && !is_read {
            let is_unguarded =
                matches!(task, Task::PutSnapshot(.., None) | Task::Begin(Action::Upload(.., None)));
            assert!(!is_unguarded, "a backup goes into the mount point");
            return Err("the marker is missing".to_owned());
        }
        let event = match task {
            Task::Begin(Action::AskPeers) => Event::PeersAsked(self.peers(at)),
            Task::Begin(Action::Confirm) => {
                Event::Confirmed(self.members[at].isolated_until.is_none().then(|| self.applied()))
            }
            Task::Begin(Action::Survey) => {
                let revision = self.solo.machine().revision();
                let current = Point { index: self.applied(), revision, time };
                let store = if is_mounted { &self.store } else { &Store::default() };
                let catalog = store.list(Scope::Survey(self.members[at].settings.cluster_id), time);
                let random = u32::try_from(self.random.below(1 << 32)).unwrap();
                let peers = self.peers(at);
                Event::Surveyed(Ok(Survey {
                    catalog,
                    current,
                    has_v2_data: false,
                    has_silent_voter: peers.len() < 2,
                    peers,
                    random,
                }))
            }
            Task::Begin(Action::Capture(base)) => {
                return Ok(Progress::Next(Task::Commit(Box::new(self.commit()), base)));
            }
            Task::Commit(commit, base) => {
                let capture = Capture::new(&commit, time, self.random.bits()).unwrap();
                match base {
                    Some(base) if base.point.index < self.members[at].wal_start => {
                        Event::CannotContinue(backup::ContinueError::Wal(wal::Error::NotFound {
                            dir: "wal".to_owned(),
                            what: "replaced by a snapshot".to_owned(),
                        }))
                    }
                    Some(_) if self.now.0 < self.wal_unreadable_until => {
                        let (file, source) = ("wal".to_owned(), std::io::Error::other("injected"));
                        Event::CannotContinue(wal::Error::read(file, "read")(source).into())
                    }
                    Some(_) | None => match capture.with_log(base, self.solo.entry_reader()) {
                        Ok(capture) => Event::Captured(Ok(Box::new(capture))),
                        Err(error) => Event::CannotContinue(error),
                    },
                }
            }
            Task::Begin(Action::Publish(capture, marker)) => {
                return self.spool(at, *capture, marker);
            }
            Task::PutSnapshot(manifest, ..)
                if self.refuses_continuations && manifest.base.is_some() =>
            {
                return Err("the store is full".to_owned());
            }
            Task::PutSnapshot(manifest, bytes, marker) => {
                self.store
                    .objects
                    .insert(marker.unwrap_or(manifest.chain.into()).to_string(), Bytes::new());
                self.store.put(manifest.snapshot_name(), bytes);
                return Ok(Progress::Next(Task::PutManifest(manifest)));
            }
            Task::PutManifest(manifest) => {
                self.store.put(Name::Manifest(manifest.chain), manifest.encode().into());
                Event::Published(Ok(manifest))
            }
            Task::Begin(Action::Upload(name, bytes, _)) => {
                self.store.put(name, bytes);
                Event::Uploaded(Ok(()))
            }
            Task::Begin(Action::Prune { retention, newest, .. }) => {
                let deletions = self
                    .store
                    .list(Scope::Prune(retention, newest), time)
                    .prune(&retention, newest);
                let is_own =
                    |id| self.store.catalog().chain(id).is_none() || self.taken.contains_key(&id);
                assert!(
                    deletions.iter().all(|deletion| is_own(deletion.chain)),
                    "another cluster's backup is deleted"
                );
                let names = deletions.into_iter().flat_map(|deletion| deletion.names);
                return Ok(Progress::Next(Task::Delete(names.rev().collect())));
            }
            Task::Delete(mut names) => match names.pop() {
                Some(name) => {
                    self.store.delete(&name, &self.history);
                    return Ok(Progress::Next(Task::Delete(names)));
                }
                None => Event::Pruned(Ok(0)),
            },
        };
        Ok(Progress::Done(event))
    }

    fn peers(&self, at: usize) -> Vec<Peer> {
        let own = &self.members[at];
        let reachable = self.members.iter().filter(|peer| {
            peer.settings.member_id != own.settings.member_id
                && peer.isolated_until.or(own.isolated_until).is_none()
        });
        let peer = |member: &Member| {
            let backup::Status { is_backing_up, is_archiving, log_backup, .. } =
                member.backups.status();
            let history_ids = member.backups.history_ids().clone();
            Peer {
                id: member.settings.member_id.0,
                is_backing_up,
                is_archiving,
                log_backup,
                has_mismatch: false,
                store: member.backups.marker(),
                policy: Some(member.settings.policy()),
                history_ids,
                lineage: member.backups.state().origin.lineage.clone(),
                written: Some(member.backups.state().written()),
            }
        };
        reachable.map(peer).chain(self.other_peer.clone()).collect()
    }

    fn commit(&mut self) -> backend::View {
        let reader = self.solo.machine().writer().reader();
        self.solo.request_commit();
        while meta::consistent_index(&reader.view().committed()).unwrap() < self.applied() {
            self.solo.step_committer().unwrap();
        }
        // These writes are visible, but not in the copy.
        self.maybe_write();
        reader.view().committed()
    }

    fn spool(
        &mut self,
        at: usize,
        capture: Capture,
        marker: Option<StoreId>,
    ) -> Result<Progress, String> {
        let member = &self.members[at];
        self.disk_steps.push(self.steps);
        let (mut manifest, chunks) = capture.open(&member.settings);
        // As for a slow store.
        let copy = || -> Result<_, Box<dyn std::error::Error>> {
            let (mut spool, mut bytes) = (backup::Spool::create(&*member.disk.dir())?, Vec::new());
            for chunk in chunks {
                spool.push(&chunk?)?;
                bytes.extend(spool.pop()?.unwrap());
            }
            Ok(bytes)
        };
        let copied = copy();
        assert_eq!(member.disk.dir().list().unwrap(), [], "the copy has kept its name");
        let bytes = copied.map_err(|error| error.to_string())?;
        (manifest.size_bytes, manifest.sha256) = (bytes.len() as u64, *bytes.last_chunk().unwrap());
        self.copies.extend(manifest.base.is_none().then_some(member.settings.member_id.0));
        // Only the names and the manifest show the encryption.
        let recipients = member.settings.recipients.clone();
        manifest.stored = (!recipients.is_empty()).then(|| Stored {
            size_bytes: manifest.size_bytes,
            sha256: String::new(),
            recipients,
        });
        self.taken.insert(manifest.chain, self.now.time());
        Ok(Progress::Next(Task::PutSnapshot(Box::new(manifest), bytes.into(), marker)))
    }
}
