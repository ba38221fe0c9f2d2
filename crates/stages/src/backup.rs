//! Decides when a member takes a full backup, whether it archives its applied entries, and when it uploads them.
//!
//! [`Backups`] does no I/O. [`Backups::poll`] returns [`Action`]s; the caller runs them concurrently, and reports the end of each
//! with an [`Event`]. At most one action of each of these lines runs at a time:
//!
//! ```text
//!  full backup   Survey ──► Capture ──► Publish ──► Prune       `schedule` decides after a survey, `spool` makes the copy
//!  log           apply stage ──► Feed ──► segments ──► Upload   `feed`, `secrets`, `chains`
//!  time marks    Confirm                                        `coverage`
//!  takeover      AskPeers
//! ```
//!
//! Members take turns through the store: each surveys it at its own time, and does nothing if it has a recent backup. With
//! log archiving, the member that archives takes the full backups, because each starts its next chain. Its old chain continues until
//! the new one is published. The other members take over when no peer reports archiving into their store.
//!
//! No failure is fatal, and the apply stage never waits. A failed step is repeated after a growing delay. A chain that cannot
//! continue ends, and a new full backup starts the next one.
//!
//! Invariants
//! - a chain has every entry from its full backup to its end, or it has ended;
//! - older backups are deleted only after a newer one was read back and verified;
//! - only backups with the cluster's own identity count, and only in the store that the member knows (`identity`);
//! - a full backup is copied only after the store has responded, and after a read index has confirmed the member's state;
//! - two members that back up or archive at once only waste space.

mod chains;
mod coverage;
mod feed;
mod identity;
mod interface;
mod retry;
mod schedule;
mod secrets;
mod spool;
mod status;

use std::sync::Arc;
use std::time::Duration;

use archive::{Chain, ChainId, HistoryIds, Manifest, MemberState, StoreId, Time};

use chains::Chains;
pub use coverage::TIME_ERROR_MAX;
pub use feed::{Feed, Tap};
use identity::Identity;
pub use interface::{Action, Clock, Event, Peer, Standing, Survey};
use retry::Retry;
pub use schedule::turn;
use schedule::{Decision, Situation};
pub use spool::{Capture, Spool, SpoolError, check_space};
use status::Monitor;
pub use status::{Problem, Problems, Status};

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
    /// The state in the member's data directory at its start.
    pub state: MemberState,
    /// URL or path of the store.
    pub location: String,
    /// The public keys for which the member encrypts.
    pub recipients: Vec<String>,
    /// The etcd version that this member emulates.
    pub version: String,
    /// Time between two full backups.
    pub interval: Duration,
    /// Number of full backups to keep.
    pub retention: usize,
    /// See [`archive::Retention::daily`].
    pub keep_daily: usize,
    /// See [`archive::Retention::weekly`].
    pub keep_weekly: usize,
    /// Longest time that an applied entry waits for its upload; `None` if entries are not archived.
    pub log_interval: Option<Duration>,
    /// Memory for segments that wait for their upload.
    pub log_bytes_max: usize,
    /// Hashes the plain passwords in entries of etcd before 3.5, as the apply stage does.
    pub password_hasher: Option<machine::PasswordHasher>,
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

/// An operator's request for a backup.
#[derive(Debug, Clone, Copy)]
struct Request {
    accepts_new_store: bool,
    /// Whether the current survey or backup began after the request.
    has_begun: bool,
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
    identity: Identity,
    monitor: Monitor,
    /// The cluster's newest chain at the last survey, if it supersedes older ones.
    prunable_by: Option<ChainId>,
    request: Option<Request>,
    response: Option<Result<Manifest, String>>,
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
            identity: Identity::new(&settings),
            monitor: Monitor::default(),
            prunable_by: None,
            request: None,
            response: None,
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

    /// Returns the current problems.
    #[must_use]
    pub fn problems(&self) -> &Problems {
        &self.monitor.problems
    }

    /// Asks for a full backup that begins after this call. Wait for [`Backups::take_response`] before the next request.
    pub fn request_backup(&mut self, accepts_new_store: bool) {
        self.request = Some(Request { accepts_new_store, has_begun: false });
    }

    /// Returns the result of the requested backup, once it has ended.
    pub fn take_response(&mut self) -> Option<Result<Manifest, String>> {
        self.response.take()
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
        let time = clock.time();
        self.monitor.check_clock(now, time);
        self.status.last_backup.take_if(|(taken, _)| taken.is_future(time));
        if self.chains.is_ahead_of(time) {
            self.survey_at = self.survey_at.min(now);
        }
        let is_unfit = standing.is_damaged || now - self.current_at > TAKEOVER_GRACE;
        if self.request.take_if(|request| is_unfit && !request.has_begun).is_some() {
            self.response =
                Some(Err("this member has no leader, a stalled disk or damaged data".to_owned()));
        }
        let upload = self.chains.next_upload(now);
        let mut actions = Vec::from_iter(
            upload.map(|(name, bytes)| Action::Upload(name, bytes, self.identity.marker)),
        );
        if !self.is_stopping && !standing.is_damaged {
            actions.extend(self.next_step(now, standing));
            if let Some(interval) = self
                .settings
                .log_interval
                .filter(|_| standing.is_current && self.chains.wants_entries())
                && self.chains.coverage.begin(clock, interval)
            {
                actions.push(Action::Confirm);
            }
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
            Event::PeersAsked(mut peers) => {
                let interval = self.settings.log_interval.unwrap_or(PEER_INTERVAL_MAX);
                self.ask_peers_at = Some(now + interval.min(PEER_INTERVAL_MAX));
                self.merge_identities(&peers);
                if self.identity.ignore_other_stores(&mut peers) {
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
                let prunes = self.step == Step::Capturing { prunes: true };
                self.step = Step::Publishing { chain: capture.chain, began: now, prunes };
                self.chains.begin(capture.chain, capture.point, now);
                return Some(Action::Publish(capture, self.identity.marker));
            }
            Event::Captured(Err(error)) | Event::Published(Err(error)) => {
                return self.backup_failed(error, now);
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
                (standing.is_current && (at <= now || self.request.is_some())).then(|| {
                    self.request.iter_mut().for_each(|request| request.has_begun = true);
                    self.step = Step::Surveying { uploaded: self.chains.live() };
                    Action::Survey
                })
            }
            Step::Verified(chain) if !self.chains.is_finishing() => Some(self.prune(chain, true)),
            Step::Verified(_)
            | Step::Surveying { .. }
            | Step::Capturing { .. }
            | Step::Publishing { .. }
            | Step::Pruning => None,
        }
    }

    fn merge_identities(&mut self, peers: &[Peer]) {
        let branch = self.state().origin.lineage.branch;
        peers.iter().for_each(|peer| self.identity.merge(peer));
        if branch != self.state().origin.lineage.branch {
            self.chains.interrupt("another member has started a new timeline");
        }
    }

    /// Notes whether a member archives. If two do, the one with the higher id stops.
    fn note_archiver(&mut self, peers: &[Peer], now: Duration) {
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

    fn surveyed(&mut self, mut survey: Survey, now: Duration) -> Option<Action> {
        self.merge_identities(&survey.peers);
        let request = self.request.filter(|request| request.has_begun);
        let accepts_new_store = request.is_some_and(|request| request.accepts_new_store);
        if let Err(error) = self.identity.check_store(&survey.catalog, accepts_new_store) {
            self.survey_failed(Problem::StoreMissing, &error, now);
            return None;
        }
        self.monitor.set(Problem::StoreMissing, None);
        self.identity.find_markers(&survey);
        self.identity.ignore_other_stores(&mut survey.peers);
        let survey = &survey;
        if let Some(chain) = self.identity.branch_off_if_copied(survey) {
            tracing::warn!(%chain, "the store has a backup of a copy of this cluster, or of a state that it has lost; starting a new timeline");
            self.chains.interrupt("this member has started a new timeline");
        }
        if let Step::Surveying { uploaded: Some((id, index)) } = self.step {
            let mut chains = survey.catalog.chains.iter();
            if !chains.any(|chain| chain.manifest.chain == id && chain.end().index >= index) {
                self.chains.interrupt("a part of the chain is missing in the store");
            }
        }
        self.step = Step::Idle;
        self.note_archiver(&survey.peers, now);
        let own = self.identity.own_chains(&survey.catalog);
        self.note_content(survey, &own, now);
        let situation = Situation {
            is_archiving: self.chains.live().is_some(),
            own_backup_age: self.backed_up_at.map(|at| now - at),
            deferred_for: self.deferred_since.map_or(Duration::ZERO, |since| now - since),
            is_forced: request.is_some() || self.chains.is_ahead_of(survey.current.time),
        };
        let decision = schedule::decide(&self.settings, situation, survey, &own);
        self.deferred_since =
            (decision == Decision::Defer).then(|| self.deferred_since.unwrap_or(now));
        match decision {
            Decision::Refuse { stored_revision } => {
                self.empty_at = Some(survey.current.time);
                let error = format!(
                    "the cluster is empty, but the store has a backup at revision {stored_revision}: restore it with `etcdutl \
                     snapshot restore`, or use another --backup-url"
                );
                self.survey_failed(Problem::Backup, &error, now);
                return None;
            }
            Decision::Wait(time) => {
                self.survey_at = now + time.min(SURVEY_INTERVAL_MAX);
                self.monitor.set(Problem::Backup, None);
            }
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
                    self.chains.prepare(survey.current, now);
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

    fn survey_failed(&mut self, problem: Problem, error: &str, now: Duration) {
        self.monitor.set(problem, Some(error.to_owned()));
        self.respond(Err(error.to_owned()));
        self.step = Step::Idle;
        self.status.backup_failures += 1;
        self.not_before = self.survey_retry.failed("cannot take backups", error, now);
    }

    /// The store may be full, so the backups beyond the retention are deleted without waiting for a new one.
    fn backup_failed(&mut self, error: String, now: Duration) -> Option<Action> {
        let prunes = matches!(self.step, Step::Publishing { prunes: true, .. });
        self.step = Step::Idle;
        self.chains.abandon_unpublished();
        self.status.backup_failures += 1;
        self.not_before = self.backup_retry.failed("failed to take a backup", &error, now);
        self.monitor.set(Problem::Backup, Some(error.clone()));
        self.respond(Err(error));
        self.prunable_by.filter(|_| prunes).map(|newest| self.prune(newest, false))
    }

    fn prune(&mut self, newest: ChainId, is_verified: bool) -> Action {
        self.step = Step::Pruning;
        Action::Prune { retention: self.settings.retention(), newest, is_verified }
    }

    fn respond(&mut self, result: Result<Manifest, String>) {
        if self.request.take_if(|request| request.has_begun).is_some() {
            self.response = Some(result);
        }
    }

    /// Notes the newest backup, and the problems of the store.
    fn note_content(&mut self, survey: &Survey, own: &[&Chain], now: Duration) {
        let Survey { catalog, current, peers, .. } = survey;
        let last = own.iter().rfind(|chain| !chain.start().time.is_future(current.time));
        self.status.last_backup =
            last.map(|last| (last.start().time, last.manifest.stored_bytes()));
        let retention = self.settings.retention();
        self.prunable_by = last
            .map(|last| last.id())
            .filter(|last| !catalog.expired(&retention, *last).is_empty());
        if self.prunable_by.is_none() {
            self.monitor.set(Problem::Prune, None);
        }
        let is_restored = self.state().origin.lineage.parent.is_some();
        self.monitor.check_content(catalog, own, is_restored, (now, current.time));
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
        self.monitor.set(Problem::Damage, catalog.problems.last().map(ToString::to_string));
    }

    fn published(&mut self, manifest: &Manifest, now: Duration) {
        let Step::Publishing { chain, began, prunes } = self.step else { return };
        self.step = if prunes { Step::Verified(chain) } else { Step::Idle };
        self.chains.published(chain, now);
        self.identity.published(manifest);
        self.monitor.set(Problem::Backup, None);
        self.respond(Ok(manifest.clone()));
        let is_archiving = self.chains.live().is_some();
        if is_archiving {
            self.vacant_since = None;
        }
        tracing::info!(
            %chain,
            revision = manifest.point.revision,
            size_bytes = manifest.size_bytes,
            stored_bytes = manifest.stored_bytes(),
            took = ?(now - began),
            archives_log = is_archiving,
            "saved and verified a backup"
        );
        self.backup_retry = Retry::new(BACKUP_DELAY_MAX.min(self.settings.interval));
        self.backed_up_at = Some(began);
        self.survey_at = began + self.settings.interval.min(SURVEY_INTERVAL_MAX);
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
        self.status.is_backing_up = !matches!(self.step, Step::Idle | Step::Surveying { .. });
        self.status.is_archiving = self.chains.live().is_some()
            && now - self.current_at <= TAKEOVER_GRACE
            && waiting_since.is_none_or(|since| now - since <= lag_max);
        self.status.unarchived_since = waiting_since.into_iter().chain(self.vacant_since).min();
        self.status.interruptions = self.chains.interruptions;
        self.status.archived_revision = self.chains.archived_revision;
    }
}
