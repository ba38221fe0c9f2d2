//! Decides when a member takes a full backup, whether it archives its applied entries, and when it uploads them.
//!
//! [`Backups`] does no I/O. [`Backups::poll`] returns [`Action`]s; the caller runs them concurrently, and reports the end of each
//! with an [`Event`]. At most one action of each of these lines runs at a time:
//!
//! ```text
//!  full backup   Survey ──► Capture ──► Publish ──► Prune       `schedule` decides after a survey, `capture` reads the data
//!  log           apply stage ──► Feed ──► segments ──► Upload   `feed`, `secrets`, `chains`
//!  time marks    Confirm                                        `coverage`
//!  start         Confirm, before the first Survey               the index limits the chains of earlier runs, to reveal a rollback
//!  takeover      AskPeers, then Survey ──► Capture ──► Publish  `continuation` copies entries from the WAL, in place of the database
//! ```
//!
//! Members take turns through the store: each surveys it at its own time, and does nothing if it has a recent backup. With
//! log archiving, the member that archives takes the full backups, because each starts its next chain. Its old chain continues until
//! the new one is published. The other members take over when no peer reports archiving into their store.
//!
//! No failure is fatal, and the apply stage never waits. A failed step is repeated after a growing delay. A chain that cannot
//! go on ends, and any member continues it from its WAL. Only if none can does a full backup start the next chain. A member
//! that later finds the gap before that backup closes it from its WAL, if it can. A gap that stays is reported as a problem.
//!
//! Invariants
//! - a chain has every entry from its full backup to its end, or it has ended;
//! - older backups are deleted only after a newer one was read back and verified;
//! - only backups with the cluster's own identity count, and only in the store that the member knows (`identity`);
//! - a full backup is copied only after the store has responded, and after a read index has confirmed the member's state;
//! - a member that lacks a setting deletes no more, and writes no plain text into an encrypted store (`protection`);
//! - two members that back up or archive at once only waste space.

mod capture;
mod chains;
mod continuation;
mod coverage;
mod feed;
mod identity;
mod interface;
mod protection;
mod retry;
mod schedule;
mod secrets;
mod settings;
mod spool;
mod status;
mod survey;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use backup_format::{
    ChainId, HistoryIds, Manifest, MemberState, Retention, RetentionRules, StoreId, Time, Writer,
};

pub use capture::{Capture, Chunks};
use chains::Chains;
pub use continuation::ContinueError;
pub use feed::{Feed, Tap};
use identity::Identity;
pub use interface::{Action, Clock, Event, Peer, Standing, Survey};
use retry::Retry;
pub use schedule::turn;
pub use settings::Settings;
pub use spool::Spool;
use status::Monitor;
pub use status::{Problem, Problems, Status};

/// Longest time between two surveys. A survey also finds deleted backups and holes in the log.
const SURVEY_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Longest delay after a failed survey, which costs little.
const SURVEY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Longest delay after a failed backup, which has copied the whole database.
const BACKUP_DELAY_MAX: Duration = Duration::from_secs(900);

/// Number of failures after which each failed continuation is followed by a full backup, which may be much smaller.
const CONTINUATION_ATTEMPTS: u32 = 3;

/// Longest time between two requests for the peers' status.
const PEER_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Time without a leader, or beyond three upload intervals without an upload, after which the peers are told to take over. It
/// outlasts an election.
const TAKEOVER_GRACE: Duration = Duration::from_secs(5);

/// The progress of a full backup or a continuation.
#[derive(Debug, Clone, Copy)]
enum Step {
    Idle,
    /// Has the end of the member's chain before the listing.
    Surveying(Option<(ChainId, u64)>),
    Capturing(Job),
    /// Has the new chain, and the time of its capture.
    Publishing(Job, ChainId, Duration),
    /// Waits for the last segments of the previous chain, which would otherwise arrive after its deletion.
    Verified(Pruning, ChainId),
    Pruning,
}

/// The work that a survey has started, with the findings that it needs.
#[derive(Debug, Clone, Copy)]
struct Job {
    purpose: Purpose,
    began: Duration,
    with_log: bool,
    /// `None` if the job deletes nothing.
    pruning: Option<Pruning>,
    /// See [`Writer::log_end`].
    log_end: Option<u64>,
    /// See [`Survey::random`].
    random: u32,
    /// Number of peers that responded.
    peer_count: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    FullBackup,
    /// A full backup in place of a continuation. It leaves a gap.
    Fallback,
    /// A continuation from this entry.
    Continuation(u64),
    /// A continuation from this entry that only closes a gap.
    Gap(u64),
}

/// The findings of a survey that decide which backups may be deleted.
#[derive(Debug, Clone, Copy)]
struct Pruning {
    retention: Retention,
    /// The cluster's newest chain, if it supersedes older ones.
    newest: Option<ChainId>,
    /// [`Standing::has_mismatch`] of any peer. A peer may scrub a day earlier than this member.
    peer_has_mismatch: bool,
}

/// The member's failures to continue the archived log from its WAL.
#[derive(Debug)]
struct Continuations {
    /// Delays the full backups that replace a continuation. If the store cannot keep up, each would be followed by another.
    retry: Retry,
    gap_retry: Retry,
    /// The last entry from which this member could not continue the log.
    wal_lacks: Option<u64>,
    /// Whether a continuation has failed too often, so that the next survey skips it.
    is_given_up: bool,
}

/// The progress of the read index that becomes [`backup_format::Written::end_max`]. It does not wait for the store: by the time that the
/// store responds, a cluster that was rolled back may have passed the end of its abandoned history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FirstRead {
    DueAt(Duration),
    Running,
    /// It has ended, or the member has begun no chain since an earlier one.
    Done,
}

/// The member that uploads the log to the backup store, as far as this member knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Archiver {
    /// This member runs without `--backup-log`.
    NotWanted,
    /// This member has a live chain.
    ThisMember,
    /// A peer has reported that it archives into this member's store.
    Peer,
    /// A member has to take over.
    Nobody { since: Duration, store_lag: Option<StoreLag> },
}

impl Archiver {
    fn vacant_since(self) -> Option<Duration> {
        match self {
            Self::Nobody { since, .. } => Some(since),
            Self::NotWanted | Self::ThisMember | Self::Peer => None,
        }
    }
}

/// For how long the store had lacked entries at a survey. Unlike the time without an archiver, this outlasts a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StoreLag {
    surveyed_at: Duration,
    lag: Duration,
}

/// The progress of [`Action::AskPeers`].
#[derive(Debug, Clone, Copy)]
enum PeerQuery {
    DueAt(Duration),
    Running,
}

/// The progress of an operator's request for a backup.
#[derive(Debug)]
enum Request {
    None,
    /// The current survey or backup began before the request, and so does not count.
    Waiting {
        accepts_new_store: bool,
    },
    /// The current survey or backup is the requested one.
    Running {
        accepts_new_store: bool,
    },
    /// The caller has not taken the result yet.
    Answered(Box<Result<Manifest, String>>),
}

impl Request {
    fn is_open(&self) -> bool {
        matches!(self, Self::Waiting { .. } | Self::Running { .. })
    }
}

/// The backups of one run of a member. See the [crate's documentation](crate).
#[derive(Debug)]
pub struct Backups {
    settings: Settings,
    chains: Chains,
    first_read: FirstRead,
    step: Step,
    status: Status,
    /// When the schedule needs the next survey.
    survey_at: Duration,
    /// No survey starts before this time, whatever its reason.
    not_before: Duration,
    survey_retry: Retry,
    backup_retry: Retry,
    continuations: Continuations,
    /// The retention in force at the last survey.
    rules: RetentionRules,
    /// As of the last poll.
    standing: Standing,
    /// When this member began its last successful backup.
    backed_up_at: Option<Duration>,
    /// Since when this member leaves a due backup to a peer.
    deferred_since: Option<Duration>,
    peer_query: PeerQuery,
    archiver: Archiver,
    /// The last time at which the member was [current](Standing::is_current).
    current_at: Duration,
    /// See [`Manifest::empty_at`].
    empty_at: Option<Time>,
    identity: Identity,
    monitor: Monitor,
    request: Request,
    is_stopping: bool,
}

impl Backups {
    /// Starts without a chain. The apply stage writes to `feed` through a [`Tap`].
    #[must_use]
    pub fn new(settings: Settings, feed: Arc<Feed>, now: Duration) -> Self {
        let has_open_chain =
            settings.state.last_chain.is_some() && settings.state.end_max.is_none();
        Self {
            chains: Chains::new(&settings, feed),
            first_read: if has_open_chain { FirstRead::DueAt(now) } else { FirstRead::Done },
            step: Step::Idle,
            status: Status::default(),
            survey_at: now,
            not_before: now,
            survey_retry: Retry::new(SURVEY_DELAY_MAX.min(settings.interval)),
            backup_retry: Retry::new(BACKUP_DELAY_MAX.min(settings.interval)),
            continuations: Continuations {
                retry: Retry::new(BACKUP_DELAY_MAX.min(settings.interval)),
                gap_retry: Retry::new(SURVEY_INTERVAL_MAX.min(settings.interval / 4)),
                wal_lacks: None,
                is_given_up: false,
            },
            rules: settings.policy().retention,
            standing: Standing::default(),
            backed_up_at: None,
            deferred_since: None,
            peer_query: PeerQuery::DueAt(now),
            archiver: match settings.log_interval {
                Some(_) => Archiver::Nobody { since: now, store_lag: None },
                None => Archiver::NotWanted,
            },
            current_at: now,
            empty_at: None,
            identity: Identity::new(&settings),
            monitor: Monitor::default(),
            request: Request::None,
            is_stopping: false,
            settings,
        }
    }

    /// Returns the longest time between two polls. It is also the distance of the log's time marks.
    #[must_use]
    pub fn tick(&self) -> Duration {
        self.settings.tick()
    }

    /// Returns the status as of the last poll.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status
    }

    /// Returns the member's history ids, merged with those of its peers. The caller shows them to the peers, and saves them.
    #[must_use]
    pub fn history_ids(&self) -> &HistoryIds {
        &self.identity.history_ids
    }

    /// Returns the state that the caller saves. It shows the lineage to the peers.
    #[must_use]
    pub fn state(&self) -> &MemberState {
        &self.identity.state
    }

    /// Returns the marker of the member's store. The caller shows it to the peers.
    #[must_use]
    pub fn marker(&self) -> Option<StoreId> {
        self.identity.marker
    }

    /// Returns all markers that the member has found in its store. Members that began together may each have written one.
    #[must_use]
    pub fn markers(&self) -> Vec<StoreId> {
        self.identity.marker.iter().chain(&self.identity.listed_markers).copied().collect()
    }

    /// Returns the current problems.
    #[must_use]
    pub fn problems(&self) -> &Problems {
        &self.monitor.problems
    }

    /// Asks for a full backup that begins after this call. Wait for [`Backups::take_response`] before the next request.
    pub fn request_backup(&mut self, accepts_new_store: bool) {
        self.request = Request::Waiting { accepts_new_store };
    }

    /// Returns the result of the requested backup, once it has ended.
    pub fn take_response(&mut self) -> Option<Result<Manifest, String>> {
        let Request::Answered(result) = &self.request else { return None };
        let result = (**result).clone();
        self.request = Request::None;
        Some(result)
    }

    /// Starts no more backups, and uploads the remaining entries at once. Call this after the apply stage has ended.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Returns true if the last poll left entries that are not restorable yet.
    #[must_use]
    pub fn has_unarchived_entries(&self) -> bool {
        self.chains.has_unarchived_entries()
    }

    /// Takes the applied entries from the feed, and returns the work that is due. Call this after each event and each tick.
    pub fn poll(&mut self, clock: &impl Clock, standing: Standing) -> Vec<Action> {
        self.standing = standing;
        if standing.is_quarantined {
            self.chains.interrupt("this member's data is damaged");
            if let Step::Verified(..) = self.step {
                self.step = Step::Idle;
            }
        }
        self.chains.take_entries(clock, self.is_stopping);
        let now = clock.now();
        if standing.is_current {
            self.current_at = now;
        } else {
            // After an election, the members take their turns from the same moment.
            self.not_before = self.not_before.max(now);
        }
        if self.archiver == Archiver::ThisMember && self.chains.live().is_none() {
            self.archiver = Archiver::Nobody { since: now, store_lag: None };
        }
        let time = clock.time();
        self.monitor.check_clock(now, time);
        self.status.last_backup.take_if(|(taken, _)| taken.is_future(time));
        if self.chains.is_ahead_of(time) {
            self.survey_at = self.survey_at.min(now);
        }
        let is_unfit = standing.is_quarantined || now - self.current_at > TAKEOVER_GRACE;
        if is_unfit && matches!(self.request, Request::Waiting { .. }) {
            let error = "this member has no leader, a stalled disk or damaged data";
            self.request = Request::Answered(Box::new(Err(error.to_owned())));
        }
        let upload = self.chains.next_upload(now);
        let mut actions = Vec::from_iter(
            upload.map(|(name, bytes)| Action::Upload(name, bytes, self.identity.marker)),
        );
        if !self.is_stopping && !standing.is_quarantined {
            actions.extend(self.next_step(now));
            if let Some(interval) = self.settings.log_interval
                && standing.is_current
                && self.chains.wants_entries()
                && self.chains.coverage.begin(clock, interval)
            {
                actions.push(Action::Confirm);
            }
            if self.archiver != Archiver::NotWanted
                && matches!(self.peer_query, PeerQuery::DueAt(at) if at <= now)
            {
                self.peer_query = PeerQuery::Running;
                actions.push(Action::AskPeers);
            }
        }
        self.update_status(now);
        actions
    }

    /// Handles the end of an action, and returns the action that continues it.
    pub fn handle(&mut self, event: Event, clock: &impl Clock) -> Option<Action> {
        let now = clock.now();
        match event {
            Event::PeersAsked(mut peers) => {
                let interval = self.settings.log_interval.unwrap_or(PEER_INTERVAL_MAX);
                self.peer_query = PeerQuery::DueAt(now + interval.min(PEER_INTERVAL_MAX));
                self.merge_identities(&peers, now);
                if self.identity.ignore_other_stores(&mut peers) {
                    self.survey_at = self.survey_at.min(now);
                }
                if self.settings.check_encryption(false, &peers, self.identity.marker).is_err() {
                    self.chains.discard_all();
                    self.survey_at = self.survey_at.min(now);
                }
                self.note_archiver(&peers, now);
            }
            Event::Surveyed(Ok(survey)) => return self.surveyed(survey, now),
            Event::Surveyed(Err(error)) => self.survey_failed(Problem::Backup, &error, now),
            Event::Captured(Ok(mut capture)) => {
                capture.empty_at = self.empty_at;
                capture.history_ids = self.identity.history_ids.clone();
                capture.origin = self.identity.begin_backup(capture.chain, capture.point.time);
                let Step::Capturing(job) = self.step else { return None };
                capture.writer = Writer {
                    retention: self.rules,
                    archives_log: job.with_log,
                    log_end: job.log_end,
                    capture_ms: u64::try_from((now - job.began).as_millis()).unwrap_or(u64::MAX),
                    ..capture.writer
                };
                self.step = Step::Publishing(job, capture.chain, now);
                self.chains.begin(&capture, now);
                return Some(Action::Publish(capture, self.identity.marker));
            }
            Event::Captured(Err(error)) | Event::Published(Err(error)) => {
                return self.backup_failed(error, now);
            }
            // The WAL may still have the entries, so the attempt is repeated.
            Event::CannotContinue(ContinueError::Wal(error @ wal::Error::Io { .. })) => {
                return self.backup_failed(error.to_string(), now);
            }
            Event::CannotContinue(error) => self.cannot_continue(&error, now),
            Event::Confirmed(applied) if self.first_read == FirstRead::Running => {
                self.identity.state.end_max = applied;
                self.first_read = match applied {
                    Some(_) => FirstRead::Done,
                    None => FirstRead::DueAt(now + self.tick()),
                };
            }
            Event::Confirmed(applied) => self.chains.coverage.end(applied),
            Event::Published(Ok(manifest)) => self.published(&manifest, now),
            Event::Pruned(result) => self.pruned(result),
            Event::Uploaded(result) => {
                if let Err(error) = &result {
                    self.status.upload_failures += 1;
                    self.monitor.set(Problem::Log, Some(error.clone()));
                }
                self.chains.uploaded(result, now);
            }
        }
        None
    }

    fn next_step(&mut self, now: Duration) -> Option<Action> {
        let standing = self.standing;
        match self.first_read {
            FirstRead::DueAt(at) if at <= now && standing.is_current => {
                self.first_read = FirstRead::Running;
                return Some(Action::Confirm);
            }
            FirstRead::DueAt(_) | FirstRead::Running => return None,
            FirstRead::Done => {}
        }
        match self.step {
            Step::Idle => {
                // The member that archives goes before the others, who know of it. Without one, a survey is due at once.
                let (due, turn) = match self.archiver {
                    Archiver::ThisMember => (self.survey_at, 0),
                    Archiver::Peer => (self.survey_at, standing.turn + 1),
                    Archiver::Nobody { since, .. } => (self.survey_at.min(since), standing.turn),
                    Archiver::NotWanted => (self.survey_at, standing.turn),
                };
                let at = due.max(self.not_before) + self.settings.turn_duration() * turn;
                let is_due = at <= now || self.request.is_open();
                if !standing.is_current || !is_due {
                    return None;
                }
                if let Request::Waiting { accepts_new_store } = self.request {
                    self.request = Request::Running { accepts_new_store };
                }
                self.step = Step::Surveying(self.chains.live());
                Some(Action::Survey)
            }
            Step::Verified(pruning, chain) if !self.chains.is_finishing() => {
                self.prune(pruning, chain, true)
            }
            Step::Verified(..)
            | Step::Surveying(_)
            | Step::Capturing(_)
            | Step::Publishing(..)
            | Step::Pruning => None,
        }
    }

    fn merge_identities(&mut self, peers: &[Peer], now: Duration) {
        let branch = self.state().origin.lineage.branch;
        let known_ids = self.history_ids().clone();
        peers.iter().for_each(|peer| self.identity.merge(peer));
        // The new ids may show that another cluster's backups are this one's.
        if known_ids != *self.history_ids() && self.monitor.restart_rechecks() {
            self.survey_at = self.survey_at.min(now);
        }
        if branch != self.state().origin.lineage.branch {
            self.chains.interrupt("another member has started a new timeline");
        }
    }

    /// Notes whether a member archives. If two do, the one with the older full backup stops, or else the one with the higher id.
    fn note_archiver(&mut self, peers: &[Peer], now: Duration) {
        if self.settings.log_interval.is_none() {
            return;
        }
        let archivers = || peers.iter().filter(|peer| peer.is_archiving);
        let own = (self.status.log_backup, Reverse(self.settings.member_id.0));
        if let Some(Peer { id, .. }) =
            archivers().find(|peer| (peer.log_backup, Reverse(peer.id)) > own)
            && self.chains.live().is_some()
        {
            tracing::info!(member_id = %ids::MemberId(*id), "another member archives the log");
            self.chains.end_all();
        }
        let is_vacant = archivers().next().is_none() && self.chains.live().is_none();
        let was_vacant = self.archiver.vacant_since().is_some();
        if was_vacant && !is_vacant {
            // The member that has taken over may have left a gap.
            self.survey_at = self.survey_at.min(now);
        }
        if self.chains.live().is_some() {
            self.archiver = Archiver::ThisMember;
        } else if !is_vacant {
            self.archiver = Archiver::Peer;
        } else if !was_vacant {
            self.archiver = Archiver::Nobody { since: now, store_lag: None };
        }
    }

    /// Schedules the next attempt.
    ///
    /// If the upload has failed, the store may be full. The backups beyond the retention are then deleted without waiting for a new one,
    /// once the newest stored backup has been read back.
    fn backup_failed(&mut self, error: String, now: Duration) -> Option<Action> {
        let (Step::Capturing(job) | Step::Publishing(job, ..)) = self.step else { return None };
        let was_uploading = matches!(self.step, Step::Publishing(..));
        self.step = Step::Idle;
        self.chains.abandon_unpublished();
        if let Purpose::Gap(_) = job.purpose {
            let message = "failed to close a gap in the archived log";
            self.survey_at = self.continuations.gap_retry.failed(message, &error, now);
            return None;
        }
        self.status.backup_failures += 1;
        self.monitor.set(Problem::Backup, Some(error.clone()));
        if let Purpose::Continuation(_) = job.purpose
            && (self.request.is_open() || self.backup_retry.failures() >= CONTINUATION_ATTEMPTS)
        {
            self.continuations.is_given_up = true;
        } else {
            self.not_before = self.backup_retry.failed("failed to take a backup", &error, now);
            self.respond(Err(error));
        }
        if !was_uploading {
            return None;
        }
        let pruning = job.pruning?;
        self.prune(pruning, pruning.newest?, false)
    }

    /// Deletes the expired chains, unless the data is in doubt: an old backup may then be the last correct one.
    fn prune(&mut self, pruning: Pruning, newest: ChainId, is_verified: bool) -> Option<Action> {
        if self.standing.is_quarantined || self.standing.has_mismatch || pruning.peer_has_mismatch {
            tracing::warn!("kept the old backups, because the members' data differs or is damaged");
            self.step = Step::Idle;
            return None;
        }
        self.step = Step::Pruning;
        Some(Action::Prune { retention: pruning.retention, newest, is_verified })
    }

    fn cannot_continue(&mut self, error: &ContinueError, now: Duration) {
        let (Step::Capturing(job) | Step::Publishing(job, ..)) = self.step else { return };
        let (Purpose::Continuation(index) | Purpose::Gap(index)) = job.purpose else { return };
        self.step = Step::Idle;
        self.chains.abandon_unpublished();
        let ContinueError::Wal(error) = error else {
            tracing::warn!(%error, "the store has a log of another history; starting a new timeline");
            self.identity.state.origin.lineage.branch_off(job.random);
            return self.chains.interrupt("this member has started a new timeline");
        };
        self.continuations.wal_lacks = Some(index);
        let message = "cannot continue the archived log; unless another member can, a gap remains";
        if job.purpose == Purpose::Gap(index) {
            return tracing::info!(
                %error,
                "this member's WAL cannot close a gap in the archived log"
            );
        }
        // The peers get their turns, because their WALs may reach further back.
        let turns = self.settings.turn_duration() * 2 * job.peer_count;
        self.not_before =
            self.continuations.retry.failed(message, &error.to_string(), now).max(now + turns);
    }

    fn respond(&mut self, result: Result<Manifest, String>) {
        if matches!(self.request, Request::Running { .. }) {
            self.request = Request::Answered(Box::new(result));
        }
    }

    fn published(&mut self, manifest: &Manifest, now: Duration) {
        let Step::Publishing(job, chain, began) = self.step else { return };
        self.step = match job.pruning {
            // Only a full backup supersedes older chains. A continuation depends on them.
            Some(pruning) if manifest.base.is_none() => Step::Verified(pruning, chain),
            Some(_) | None => Step::Idle,
        };
        self.backup_retry = Retry::new(BACKUP_DELAY_MAX.min(self.settings.interval));
        if manifest.base.is_some() || self.chains.live().is_some() {
            self.continuations.retry.succeeded("the archived log continues");
        }
        self.chains.published(chain, now);
        self.identity.published(manifest);
        self.monitor.set(Problem::Backup, None);
        let is_archiving = self.chains.live().is_some_and(|(live, _)| live == chain);
        if is_archiving {
            self.archiver = Archiver::ThisMember;
            if manifest.base.is_none() {
                self.status.log_backup = Some((manifest.point.index, chain));
            }
        }
        if let Some(base) = manifest.base {
            self.continuations.gap_retry.succeeded("the archived log continues");
            let entries = manifest.point.index - base.point.index;
            return tracing::info!(%chain, after = %base.chain, entries, "continued the archived log from the WAL");
        }
        self.respond(Ok(manifest.clone()));
        tracing::info!(
            %chain,
            revision = manifest.point.revision,
            size_bytes = manifest.size_bytes,
            stored_bytes = manifest.stored_bytes(),
            took = ?(now - began),
            archives_log = is_archiving,
            "saved and verified a backup"
        );
        self.backed_up_at = Some(began);
        // A gap needs a survey before the next backup is due.
        if job.purpose != Purpose::Fallback && !self.continuations.gap_retry.is_failing() {
            self.survey_at = began + self.settings.interval.min(self.monitor.survey_delay(now));
        }
        self.status.backups += 1;
        self.status.last_backup = Some((manifest.point.time, manifest.stored_bytes()));
    }

    fn pruned(&mut self, result: Result<usize, String>) {
        self.step = Step::Idle;
        self.monitor.set(Problem::Prune, result.clone().err());
        match result {
            Ok(0) => {}
            Ok(objects) => tracing::info!(objects, "deleted old backups"),
            Err(error) => {
                self.status.prune_failures += 1;
                tracing::warn!(error, "failed to delete old backups; the next backup tries again");
            }
        }
    }

    fn update_status(&mut self, now: Duration) {
        if !self.chains.is_failing() {
            self.monitor.set(Problem::Log, None);
        }
        let waiting_since = self.chains.waiting_since();
        let lag_max = self.settings.log_interval.unwrap_or_default() * 3 + TAKEOVER_GRACE;
        self.status.is_backing_up = !matches!(self.step, Step::Idle | Step::Surveying(_));
        self.status.is_archiving = self.chains.live().is_some()
            && now - self.current_at <= TAKEOVER_GRACE
            && waiting_since.is_none_or(|since| now - since <= lag_max);
        let waited = waiting_since.map(|since| now - since);
        self.status.log_lag = match self.archiver {
            Archiver::ThisMember => waited,
            // The segments of an ended chain no longer matter once a peer has continued it.
            Archiver::Peer | Archiver::NotWanted => None,
            Archiver::Nobody { since, store_lag } => {
                let in_store = store_lag.map(|found| found.lag + (now - found.surveyed_at));
                waited.max(in_store).max(Some(now - since))
            }
        };
        self.status.interruptions = self.chains.interruptions;
        self.status.archived_revision = self.chains.archived_revision;
    }
}
