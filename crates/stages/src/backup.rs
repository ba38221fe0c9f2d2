//! Decides when a member takes a full backup, whether it archives its applied entries, and when it uploads them.
//!
//! [`Backups`] does no I/O. [`Backups::poll`] returns [`Action`]s; the caller runs them concurrently, and reports the end of each
//! with an [`Event`]. At most one action of each of these three lines runs at a time:
//!
//! ```text
//!  full backup   Survey ──► Capture ──► Publish ──► Prune       `schedule` decides after a survey, `spool` makes the copy
//!  log           apply stage ──► Feed ──► segments ──► Upload   `feed`, `secrets`, `chains`
//!  takeover      AskPeers
//! ```
//!
//! Members take turns through the store: each surveys it at its own time, and does nothing if it has a recent backup. With
//! log archiving, the member that archives takes the full backups, because each starts its next chain. Its old chain continues until
//! the new one is published. The other members take over when no peer reports archiving.
//!
//! No failure is fatal, and the apply stage never waits. A failed step is repeated after a growing delay. A chain that cannot
//! continue ends, and a new full backup starts the next one.
//!
//! Invariants
//! - a chain has every entry from its full backup to its end, or it has ended;
//! - older backups are deleted only after a new one was read back and verified;
//! - a full backup is copied only after the store has responded, and after a read index has confirmed the member's state;
//! - two members that back up or archive at once only waste space.

mod chains;
mod feed;
mod retry;
mod schedule;
mod secrets;
mod spool;

use std::sync::Arc;
use std::time::Duration;

use archive::{Catalog, ChainId, HistoryIds, Manifest, Point, Retention, SegmentName, Time};
use bytes::Bytes;

use chains::Chains;
pub use feed::{Feed, Tap};
use retry::Retry;
pub use schedule::turn;
use schedule::{Decision, Situation};
pub use spool::{Capture, Spool, SpoolError, check_space};

/// Longest time between two surveys. A survey also finds deleted backups and holes in the log.
const SURVEY_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Longest delay after a failed survey, which costs little.
const SURVEY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Longest delay after a failed backup, which has copied the whole database.
const BACKUP_DELAY_MAX: Duration = Duration::from_secs(900);

/// Longest time between two requests for the peers' status.
const PEER_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Time without a leader, or beyond three upload intervals without an upload, after which the peers are told to take over. It
/// outlasts an election.
const TAKEOVER_GRACE: Duration = Duration::from_secs(5);

/// The settings of a member.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Id of this member.
    pub member_id: u64,
    /// Name of this member.
    pub member_name: String,
    /// The history ids in the member's data directory at its start.
    pub history_ids: HistoryIds,
    /// The etcd version that this member emulates.
    pub version: String,
    /// Time between two full backups.
    pub interval: Duration,
    /// Number of full backups to keep.
    pub retention: usize,
    /// Longest time that an applied entry waits for its upload; `None` if entries are not archived.
    pub log_interval: Option<Duration>,
    /// Memory for segments that wait for their upload.
    pub log_bytes_max: usize,
    /// Hashes the plain passwords in entries of etcd before 3.5, as the apply stage does.
    pub password_hasher: Option<machine::PasswordHasher>,
}

/// The clocks of the caller.
pub trait Clock {
    /// Returns the time since a fixed moment, on the monotonic clock.
    fn now(&self) -> Duration;
    /// Returns the time of day, which may jump.
    fn time(&self) -> Time;
}

/// The member's place in its cluster at the time of a poll.
#[derive(Debug, Clone, Copy)]
pub struct Standing {
    /// Whether the member knows a leader, and its disk is not stalled.
    pub is_current: bool,
    /// Whether the member's data is known to be damaged.
    pub is_damaged: bool,
    /// Number of members that go first; see [`turn`].
    pub turn: u32,
}

/// The status of another member that responded.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Its id.
    pub id: u64,
    /// See [`Status::is_backing_up`].
    pub is_backing_up: bool,
    /// See [`Status::is_archiving`].
    pub is_archiving: bool,
    /// See [`Backups::history_ids`].
    pub history_ids: HistoryIds,
}

/// The result of [`Action::Survey`].
#[derive(Debug)]
pub struct Survey {
    /// The content of the store.
    pub catalog: Catalog,
    /// The member's state after the listing and a read index.
    pub current: Point,
    /// The other members.
    pub peers: Vec<Peer>,
}

/// Work for the caller.
#[derive(Debug)]
pub enum Action {
    /// Ask the other members for their status.
    AskPeers,
    /// List the store, confirm a read index, and ask the other members, in this order.
    Survey,
    /// Confirm a read index, commit the database, and call [`Capture::new`].
    Capture,
    /// Call [`Capture::spool`], upload the copy, read it back, and write its manifest.
    Publish(Box<Capture>),
    /// Delete the chains that this verified one supersedes.
    Prune(Retention, ChainId),
    /// Upload a segment.
    Upload(SegmentName, Bytes),
}

/// The end of an [`Action`]. Errors are messages for the log.
#[derive(Debug)]
pub enum Event {
    /// The end of [`Action::AskPeers`].
    PeersAsked(Vec<Peer>),
    /// The end of [`Action::Survey`].
    Surveyed(Result<Survey, String>),
    /// The end of [`Action::Capture`].
    Captured(Result<Box<Capture>, String>),
    /// The end of [`Action::Publish`].
    Published(Result<Manifest, String>),
    /// The end of [`Action::Prune`], with the number of deleted objects.
    Pruned(Result<usize, String>),
    /// The end of [`Action::Upload`].
    Uploaded(Result<(), String>),
}

/// The state of a member's backups, for its peers and its metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    /// The member is taking a full backup.
    pub is_backing_up: bool,
    /// The member has a published chain, and keeps it current.
    pub is_archiving: bool,
    /// Time and size of the cluster's newest backup in the store, whichever member took it.
    pub last_backup: Option<(Time, u64)>,
    /// Number of full backups that this member has published.
    pub backups: u64,
    /// Number of failed surveys and full backups.
    pub backup_failures: u64,
    /// Number of failed deletions of old backups.
    pub prune_failures: u64,
    /// Number of failed uploads of segments.
    pub upload_failures: u64,
    /// Number of damaged chains that the last survey found.
    pub damaged_chains: usize,
    /// Number of chains that ended before their successor was published.
    pub interruptions: u64,
    /// Time on the monotonic clock since which applied entries wait for an upload, or no member archives them.
    pub unarchived_since: Option<Duration>,
    /// The last revision that this member has archived.
    pub archived_revision: i64,
}

/// The progress of a full backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Idle,
    /// `uploaded` is the end of the member's chain before the listing.
    Surveying {
        uploaded: Option<(ChainId, u64)>,
    },
    Capturing {
        prunes: bool,
    },
    Publishing {
        chain: ChainId,
        began: Duration,
        prunes: bool,
    },
    /// Waits for the last segments of the previous chain, which would otherwise arrive after its deletion.
    Verified(ChainId),
    Pruning,
}

/// The backups of one run of a member. See the [module's documentation](self).
#[derive(Debug)]
pub struct Backups {
    settings: Settings,
    chains: Chains,
    step: Step,
    status: Status,
    /// When the schedule needs the next survey.
    survey_at: Duration,
    /// No survey starts before this time, whatever its reason.
    not_before: Duration,
    survey_retry: Retry,
    backup_retry: Retry,
    /// When this member began its last successful backup.
    backed_up_at: Option<Duration>,
    /// Since when this member leaves a due backup to a peer.
    deferred_since: Option<Duration>,
    /// When to ask the peers next; `None` while they are being asked.
    ask_peers_at: Option<Duration>,
    /// Since when no member is known to archive.
    vacant_since: Option<Duration>,
    /// The last time at which the member was [current](Standing::is_current).
    current_at: Duration,
    /// See [`Manifest::empty_at`].
    empty_at: Option<Time>,
    history_ids: HistoryIds,
    is_stopping: bool,
}

impl Backups {
    /// Starts without a chain. The apply stage writes to `feed` through a [`Tap`].
    #[must_use]
    pub fn new(settings: Settings, feed: Arc<Feed>, now: Duration) -> Self {
        Self {
            chains: Chains::new(&settings, feed),
            step: Step::Idle,
            status: Status::default(),
            survey_at: now,
            not_before: now,
            survey_retry: Retry::new(SURVEY_DELAY_MAX.min(settings.interval)),
            backup_retry: Retry::new(BACKUP_DELAY_MAX.min(settings.interval)),
            backed_up_at: None,
            deferred_since: None,
            ask_peers_at: Some(now),
            vacant_since: settings.log_interval.map(|_| now),
            current_at: now,
            empty_at: None,
            history_ids: settings.history_ids.clone(),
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
        &self.history_ids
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
        let was_archiving = self.chains.live().is_some();
        if standing.is_damaged {
            self.chains.interrupt("this member's data is damaged");
            if let Step::Verified(_) = self.step {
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
        if was_archiving && self.chains.live().is_none() {
            self.vacant_since = Some(now);
        }
        let mut actions = Vec::from_iter(self.chains.next_upload(now));
        if !self.is_stopping && !standing.is_damaged {
            actions.extend(self.next_step(now, standing));
            if self.settings.log_interval.is_some() && self.ask_peers_at.is_some_and(|at| at <= now)
            {
                self.ask_peers_at = None;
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
            Event::PeersAsked(peers) => {
                let interval = self.settings.log_interval.unwrap_or(PEER_INTERVAL_MAX);
                self.ask_peers_at = Some(now + interval.min(PEER_INTERVAL_MAX));
                self.note_peers(&peers, now);
            }
            Event::Surveyed(Ok(survey)) => return self.surveyed(&survey, now),
            Event::Surveyed(Err(error)) => self.survey_failed(&error, now),
            Event::Captured(Ok(mut capture)) => {
                capture.empty_at = self.empty_at;
                capture.history_ids = self.history_ids.clone();
                let prunes = self.step == Step::Capturing { prunes: true };
                self.step = Step::Publishing { chain: capture.chain, began: now, prunes };
                self.chains.begin(capture.chain, capture.point, now);
                return Some(Action::Publish(capture));
            }
            Event::Captured(Err(error)) | Event::Published(Err(error)) => {
                self.step = Step::Idle;
                self.chains.abandon_unpublished();
                self.status.backup_failures += 1;
                self.not_before = self.backup_retry.failed("failed to take a backup", &error, now);
            }
            Event::Published(Ok(manifest)) => self.published(&manifest, now),
            Event::Pruned(result) => self.pruned(result),
            Event::Uploaded(result) => {
                self.status.upload_failures += u64::from(result.is_err());
                self.chains.uploaded(result, now);
            }
        }
        None
    }

    fn next_step(&mut self, now: Duration, standing: Standing) -> Option<Action> {
        match self.step {
            Step::Idle => {
                let due =
                    self.vacant_since.map_or(self.survey_at, |since| since.min(self.survey_at));
                // The member that archives goes before the others, who know of it.
                let turn = match self.chains.live() {
                    Some(_) => 0,
                    None if self.settings.log_interval.is_some() && self.vacant_since.is_none() => {
                        standing.turn + 1
                    }
                    None => standing.turn,
                };
                let at = due.max(self.not_before) + self.settings.turn_duration() * turn;
                (standing.is_current && at <= now).then(|| {
                    self.step = Step::Surveying { uploaded: self.chains.live() };
                    Action::Survey
                })
            }
            Step::Verified(chain) if !self.chains.is_finishing() => {
                self.step = Step::Pruning;
                Some(Action::Prune(self.settings.retention(), chain))
            }
            Step::Verified(_)
            | Step::Surveying { .. }
            | Step::Capturing { .. }
            | Step::Publishing { .. }
            | Step::Pruning => None,
        }
    }

    /// Notes the peers' history ids, and whether a member archives. If two do, the one with the higher id stops.
    fn note_peers(&mut self, peers: &[Peer], now: Duration) {
        peers.iter().for_each(|peer| self.history_ids.merge(&peer.history_ids));
        if self.settings.log_interval.is_none() {
            return;
        }
        let archiver = peers.iter().filter(|peer| peer.is_archiving).map(|peer| peer.id).min();
        if let Some(id) = archiver.filter(|id| *id < self.settings.member_id)
            && self.chains.live().is_some()
        {
            tracing::info!(member_id = format!("{id:x}"), "another member archives the log");
            self.chains.end_all();
        }
        let is_vacant = archiver.is_none() && self.chains.live().is_none();
        self.vacant_since = is_vacant.then(|| self.vacant_since.unwrap_or(now));
    }

    fn surveyed(&mut self, survey: &Survey, now: Duration) -> Option<Action> {
        if let Step::Surveying { uploaded: Some((id, index)) } = self.step {
            let mut chains = survey.catalog.chains.iter();
            if !chains.any(|chain| chain.manifest.chain == id && chain.end().index >= index) {
                self.chains.interrupt("a part of the chain is missing in the store");
            }
        }
        self.step = Step::Idle;
        self.note_peers(&survey.peers, now);
        self.note_content(survey);
        let situation = Situation {
            is_archiving: self.chains.live().is_some(),
            own_backup_age: self.backed_up_at.map(|at| now - at),
            deferred_for: self.deferred_since.map_or(Duration::ZERO, |since| now - since),
        };
        let decision = schedule::decide(&self.settings, situation, survey);
        self.deferred_since =
            (decision == Decision::Defer).then(|| self.deferred_since.unwrap_or(now));
        match decision {
            Decision::Refuse { stored_revision } => {
                self.empty_at = Some(survey.current.time);
                let error = format!(
                    "the cluster is empty, but the store has a backup at revision {stored_revision}: restore it with `etcdutl \
                     snapshot restore`, or use another --backup-url"
                );
                self.survey_failed(&error, now);
                return None;
            }
            Decision::Wait(time) => self.survey_at = now + time.min(SURVEY_INTERVAL_MAX),
            Decision::Defer => self.not_before = now + self.settings.turn_duration(),
            Decision::HoldOff(time) => {
                tracing::warn!(
                    delay = ?time,
                    "log archiving has restarted many times; delaying the next full backup"
                );
                self.not_before = now + time;
            }
            Decision::BackUp { with_log, prunes } if !self.is_stopping => {
                if with_log {
                    self.chains.prepare();
                }
                self.step = Step::Capturing { prunes };
                // If the backup fails, it stays due.
                self.survey_at = now;
            }
            Decision::BackUp { .. } => {}
        }
        self.survey_retry.succeeded("the backup store is usable again");
        matches!(self.step, Step::Capturing { .. }).then_some(Action::Capture)
    }

    fn survey_failed(&mut self, error: &str, now: Duration) {
        self.step = Step::Idle;
        self.status.backup_failures += 1;
        self.not_before = self.survey_retry.failed("cannot take backups", error, now);
    }

    /// Notes the newest backup, and reports new damage.
    fn note_content(&mut self, survey: &Survey) {
        let Survey { catalog, current, peers } = survey;
        let last = catalog.last_backup(self.settings.cluster_id, *current);
        self.status.last_backup = last.map(|last| (last.point.time, last.size_bytes));
        // A chain that is being written or deleted looks damaged.
        if peers.iter().any(|peer| peer.is_backing_up) {
            return;
        }
        if catalog.problems.len() > self.status.damaged_chains
            && let Some(problem) = catalog.problems.last()
        {
            tracing::warn!(
                %problem,
                damaged_chains = catalog.problems.len(),
                "the backup store has damaged chains; `etcdutl snapshot list` shows what can be restored"
            );
        }
        self.status.damaged_chains = catalog.problems.len();
    }

    fn published(&mut self, manifest: &Manifest, now: Duration) {
        let Step::Publishing { chain, began, prunes } = self.step else { return };
        self.step = if prunes { Step::Verified(chain) } else { Step::Idle };
        self.chains.published(chain);
        let is_archiving = self.chains.live().is_some();
        if is_archiving {
            self.vacant_since = None;
        }
        tracing::info!(
            %chain,
            revision = manifest.point.revision,
            size_bytes = manifest.size_bytes,
            took = ?(now - began),
            archives_log = is_archiving,
            "saved and verified a backup"
        );
        self.backup_retry = Retry::new(BACKUP_DELAY_MAX.min(self.settings.interval));
        self.backed_up_at = Some(began);
        self.survey_at = began + self.settings.interval.min(SURVEY_INTERVAL_MAX);
        self.status.backups += 1;
        self.status.last_backup = Some((manifest.point.time, manifest.size_bytes));
    }

    fn pruned(&mut self, result: Result<usize, String>) {
        self.step = Step::Idle;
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
        let waiting_since = self.chains.waiting_since();
        let lag_max = self.settings.log_interval.unwrap_or_default() * 3 + TAKEOVER_GRACE;
        self.status.is_backing_up = !matches!(self.step, Step::Idle | Step::Surveying { .. });
        self.status.is_archiving = self.chains.live().is_some()
            && now - self.current_at <= TAKEOVER_GRACE
            && waiting_since.is_none_or(|since| now - since <= lag_max);
        self.status.unarchived_since = waiting_since.into_iter().chain(self.vacant_since).min();
        self.status.interruptions = self.chains.interruptions;
        self.status.archived_revision = self.chains.archived_revision;
    }
}
