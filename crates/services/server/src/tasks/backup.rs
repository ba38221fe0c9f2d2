//! Scheduled backups and log archiving: runs the decisions of [`backup`] against the real store.
//!
//! They run on a thread with its own runtime, so that encoding, hashing and TLS never occupy a worker that serves requests. That
//! thread also outlives the stages at a shutdown, for the upload of the last entries.

mod actions;
pub(crate) mod history_file;
mod stream;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use backup::{Backups, Clock, Feed, Problem, Settings, Standing, Status};
use backup_format::{RetentionRules, Time};
use backup_store::Location;
use proto::etcdserverpb::AlarmType;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use crate::access::Passwords;
use crate::config::{self, Config};
use crate::state::Server;
use crate::state::backup_requests::{BackupRequest, have_same_backups};
use actions::Actions;
use history_file::HistoryFiles;

/// Longest wait for the last upload at a shutdown. With the other waits, it fits into Docker's ten seconds.
const LAST_UPLOAD_LIMIT: Duration = Duration::from_secs(2);

/// Longest wait for file operations after that. A folder on a hung mount must not keep the member from stopping.
const FILE_IO_LIMIT: Duration = Duration::from_millis(500);

/// Most threads for file operations. Each attempt on a hung mount leaves one behind.
const FILE_THREADS_MAX: usize = 32;

/// The sources of the backups.
pub(crate) struct Handles {
    pub(crate) server: Arc<Server>,
    pub(crate) wal: wal::EntryReader,
    /// See [`feed`].
    pub(crate) feed: Option<Arc<Feed>>,
    pub(crate) snap_dir: Arc<dyn vfs::Dir>,
}

/// Returns the queue of applied entries, or `None` if `--backup-log` is off and no reload can turn it on.
pub(crate) fn feed(config: &Config, limits: &memory::Limits) -> Option<Arc<Feed>> {
    let is_on = config.backup.as_ref().is_some_and(|backup| backup.log_interval.is_some());
    (is_on || config.reloader.is_some()).then(|| Arc::new(Feed::new(buffer_bytes(limits))))
}

/// Returns the memory for the feed, and for the segments that wait for their upload.
fn buffer_bytes(limits: &memory::Limits) -> usize {
    usize::try_from(limits.total_bytes / 32).unwrap_or(usize::MAX).clamp(8 << 20, 128 << 20)
}

/// The task that keeps a [`BackupThread`] running with the settings in force. Dropping this ends both without a last upload.
#[derive(Debug)]
pub(crate) struct BackupTask {
    /// Sends whether to upload the remaining entries.
    stop: oneshot::Sender<bool>,
    task: JoinHandle<()>,
}

impl BackupTask {
    pub(crate) fn start(handles: Arc<Handles>) -> Self {
        let (stop, mut stopped) = oneshot::channel();
        let mut settings = handles.server.runtime.get();
        let mut thread = BackupThread::start(&handles, &settings);
        let task = tokio::spawn(async move {
            loop {
                handles.server.backup_requests.set_applied(&settings);
                let order = tokio::select! {
                    order = &mut stopped => Some(order == Ok(true)),
                    () = handles.server.runtime.wait_for(|config| !have_same_backups(config, &settings)) => None,
                };
                if let Some(thread) = thread {
                    thread.stop(order.unwrap_or(true)).await;
                }
                if order.is_some() {
                    return;
                }
                handles.feed.as_ref().inspect(|feed| feed.close());
                settings = handles.server.runtime.get();
                if settings.backup.is_none() {
                    handles.server.jobs.send_modify(|jobs| {
                        (jobs.history_ids, jobs.backup_policy) = Default::default()
                    });
                }
                thread = BackupThread::start(&handles, &settings);
            }
        });
        Self { stop, task }
    }

    /// Ends the backups. With `uploads_rest`, the remaining entries are uploaded first; call this after the stages have ended.
    pub(crate) async fn stop(self, uploads_rest: bool) {
        // Both errors mean that the task has ended.
        let _ = self.stop.send(uploads_rest);
        let _ = self.task.await;
    }
}

/// The thread of the backups. Dropping this ends it without a last upload.
#[derive(Debug)]
struct BackupThread {
    stop: oneshot::Sender<()>,
    /// Closed when the thread has released the database.
    ended: oneshot::Receiver<()>,
}

impl BackupThread {
    /// Starts the thread if backups are configured. A failure is only logged: the member runs without backups.
    fn start(handles: &Arc<Handles>, config: &Config) -> Option<Self> {
        let started = Self::spawn(handles, config.backup.as_ref()?, &config.backup_options);
        let failed = |error: &String| {
            tracing::error!(error, "no backups are taken: correct the settings and restart");
            handles.server.metrics.backup.set(
                Status { backup_failures: 1, ..Status::default() },
                &[(Problem::Backup, error.clone())].into(),
            );
        };
        started.map_err(|error| error.to_string()).inspect_err(failed).ok()
    }

    fn spawn(
        handles: &Arc<Handles>,
        config: &config::Backup,
        options: &config::BackupOptions,
    ) -> Result<Self, Box<dyn std::error::Error>> {
        config.check()?;
        let codec = options.codec()?;
        let location = Location::parse(&config.url)?;
        tracing::info!(
            url = %location,
            interval = gotext::format_duration(config.interval),
            retention = config.retention,
            log_interval = config.log_interval.map(gotext::format_duration),
            encrypted = !options.recipients.is_empty(),
            "backups are enabled"
        );
        let files = Arc::new(HistoryFiles::load(&handles.server.config));
        let (history_ids, state) = files.content.borrow().clone();
        let explicit = RetentionRules {
            keep: options.is_explicit("backup-retention", &config.retention.to_string()),
            daily: options.is_explicit("backup-keep-daily", &options.keep_daily.to_string()),
            weekly: options.is_explicit("backup-keep-weekly", &options.keep_weekly.to_string()),
            interval_ms: options.is_explicit(
                "backup-interval",
                gotext::format_duration(config.interval).trim_end_matches("0m0s"),
            ),
        };
        let settings = Settings {
            cluster_id: handles.server.local.cluster_id,
            member_id: handles.server.local.member_id,
            member_name: handles.server.config.name.clone(),
            history_ids,
            state: backup_format::MemberState { url: Some(location.to_string()), ..state },
            location: location.to_string(),
            recipients: codec.recipients(),
            allows_plain_text: options.allows_plain_text,
            explicit,
            keep_daily: options.keep_daily,
            keep_weekly: options.keep_weekly,
            version: handles.server.local.version.to_string(),
            interval: config.interval,
            retention: config.retention,
            log_interval: config.log_interval,
            log_bytes_max: buffer_bytes(&handles.server.memory.limits),
            password_hasher: Some(Passwords::hash_logged),
        };
        handles.server.jobs.send_modify(|jobs| {
            (jobs.history_ids, jobs.backup_policy) =
                (settings.history_ids.clone(), Some(settings.policy()))
        });
        let feed = handles.feed.clone().unwrap_or_else(|| Arc::new(Feed::new(0)));
        let backups = Backups::new(settings.clone(), feed, Duration::ZERO);
        let options =
            backup_store::Options { path_style: options.s3_path_style, ..config.store_options() };
        let actions = Actions::new(handles, settings, location, options, codec, files);
        let requests = handles.server.backup_requests.open();
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            let _end = end;
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().thread_name("backup-io").max_blocking_threads(FILE_THREADS_MAX);
            match runtime.build() {
                Ok(runtime) => {
                    runtime.block_on(run(backups, Arc::new(actions), requests, stopped));
                    runtime.shutdown_timeout(FILE_IO_LIMIT);
                }
                Err(error) => {
                    tracing::error!(%error, "no backups are taken: cannot start a runtime")
                }
            }
        })?;
        Ok(Self { stop, ended })
    }

    /// Ends the thread. With `uploads_rest`, it first uploads the remaining entries.
    async fn stop(self, uploads_rest: bool) {
        let Self { stop, ended } = self;
        // Both errors mean that the thread has ended.
        if uploads_rest {
            let _ = stop.send(());
        } else {
            drop(stop);
        }
        let _ = ended.await;
    }
}

/// The real clocks.
struct Clocks(Instant);

impl Clock for Clocks {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn time(&self) -> Time {
        time_of_day()
    }
}

fn time_of_day() -> Time {
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // Rounded up, so that a time mark never precedes an entry that it covers.
    Time(u64::try_from(unix.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

async fn run(
    mut backups: Backups,
    actions: Arc<Actions>,
    mut requests: mpsc::Receiver<BackupRequest>,
    mut stopped: oneshot::Receiver<()>,
) {
    let clocks = Clocks(Instant::now());
    let mut running = JoinSet::new();
    let mut deadline = None;
    let mut request: Option<BackupRequest> = None;
    let mut next = None;
    // It ends with this thread's runtime.
    tokio::spawn(Arc::clone(&actions.files).keep_saved());
    loop {
        let due = backups.poll(&clocks, standing(&actions.handles.server));
        // Before the actions start, because a backup saves this state first.
        share_identity(&actions, &backups);
        share(&actions.handles, backups.status(), &backups);
        for action in next.take().into_iter().chain(due) {
            running.spawn(Arc::clone(&actions).run(action));
        }
        if let Some(result) = backups.take_response()
            && let Some(request) = request.take()
        {
            // The client may have left.
            let _ = request.response.send(result);
        }
        if let Some(deadline) = deadline {
            if !backups.has_unarchived_entries() {
                break;
            } else if Instant::now() >= deadline {
                tracing::warn!(
                    archived_revision = backups.status().archived_revision,
                    "stopping before the last entries are archived: the store is too slow or unreachable"
                );
                break;
            }
        }
        tokio::select! {
            Some(ended) = running.join_next() => match ended {
                Ok(event) => next = backups.handle(event, &clocks),
                Err(error) => {
                    tracing::error!(%error, "no more backups are taken: restart the member");
                    break;
                }
            },
            Some(new) = requests.recv(), if request.is_none() => {
                request = Some(new).filter(|new| !new.response.is_closed());
                request.iter().for_each(|new| backups.request_backup(new.accepts_new_store));
            }
            order = &mut stopped, if deadline.is_none() => {
                if order.is_err() {
                    break;
                }
                backups.stop();
                deadline = Some(Instant::now() + LAST_UPLOAD_LIMIT);
            }
            () = tokio::time::sleep(backups.tick()) => {}
        }
    }
    actions.is_stopped.store(true, Ordering::Relaxed);
    let status = Status { is_backing_up: false, is_archiving: false, ..backups.status() };
    share(&actions.handles, status, &backups);
}

fn standing(server: &Server) -> Standing {
    let (own, known, health) = (server.local.member_id.0, server.cluster.get(), &server.health);
    let leader = server.raft.status.leader();
    // A new cluster that may still refuse to serve must not become the store's current timeline.
    let may_refuse = {
        let jobs = server.jobs.borrow();
        jobs.is_starting && jobs.recovered.is_some()
    };
    Standing {
        is_current: leader != raft::NodeId::NONE && health.stalled().is_none() && !may_refuse,
        is_quarantined: health.quarantined.is_set()
            || server.storage.has_wrong_checksum()
            || known.has_alarm(own, AlarmType::Corrupt),
        has_mismatch: health.mismatch.is_set(),
        turn: backup::turn(own, leader.0, known.membership.members().map(|member| member.id)),
    }
}

/// Shows the status to the peers and on the metrics page.
fn share(handles: &Handles, status: Status, backups: &Backups) {
    handles.server.metrics.backup.set(status, backups.problems());
    handles.server.jobs.send_if_modified(|jobs| {
        (jobs.store, jobs.log_backup) = (backups.marker(), status.log_backup);
        jobs.store_markers = backups.markers();
        let before = (jobs.is_backing_up, jobs.is_archiving);
        (jobs.is_backing_up, jobs.is_archiving) = (status.is_backing_up, status.is_archiving);
        before != (status.is_backing_up, status.is_archiving)
    });
}

/// Passes the member's identity to its files and its peers.
fn share_identity(actions: &Actions, backups: &Backups) {
    let new = (backups.history_ids().clone(), backups.state().clone());
    let jobs = &actions.handles.server.jobs;
    if *actions.files.content.borrow() != new || jobs.borrow().lineage.is_none() {
        let lineage = Box::new(new.1.origin.lineage.clone());
        jobs.send_modify(|jobs| {
            jobs.history_ids = new.0.clone();
            jobs.lineage = Some(lineage);
            jobs.written = Some(new.1.written());
        });
        actions.files.content.send_replace(new);
    }
}
