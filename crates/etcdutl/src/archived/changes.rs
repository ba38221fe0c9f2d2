//! The changes of keys in the archived log, for `etcdctl changes --from-backup`.
//!
//! The log has requests, not their results: only a replay shows which keys a deletion or a transaction has changed. So each full backup is
//! downloaded, and its log is replayed.

use backup_format::{Catalog, ChainId, Plan, Scope, Target, Time};
use cmdline::{Failure, Flags};
use prost::Message as _;
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::Event;

use super::{Archive, CALLER, RESTORE_RETRY_TIMEOUT, is_archive, temporary};
use crate::log::{self, text};

/// A store of backups, and the parts of its log.
pub struct ArchivedLog {
    archive: Archive,
    /// The parts, oldest first. There is at least one.
    pub spans: Vec<LogSpan>,
}

/// Consecutive revisions of one timeline.
#[derive(Debug)]
pub struct LogSpan {
    /// The number of the timeline, as in `snapshot list`.
    pub timeline: usize,
    /// Whether the cluster that has written them has also written the newest backup.
    pub is_of_last_cluster: bool,
    /// The first revision.
    pub first: i64,
    /// The last revision.
    pub last: i64,
    /// The time up to which the log is known.
    pub end: Time,
    /// The replays that have them, in order. They may overlap.
    plans: Vec<Plan>,
}

/// The selected changes of one revision.
#[derive(Debug)]
pub struct LoggedRevision {
    /// The first time at which the cluster is known to have had the revision.
    pub time: Time,
    /// The user who has sent the request; empty if there was none.
    pub user: String,
    /// At least one change.
    pub events: Vec<Event>,
}

impl std::fmt::Debug for ArchivedLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ArchivedLog").field("spans", &self.spans).finish_non_exhaustive()
    }
}

impl ArchivedLog {
    /// Lists the log from the revision `first` on. `flags` has those of [`STORE_FLAGS`](crate::STORE_FLAGS). Blocks.
    ///
    /// # Errors
    /// The store cannot be read, or has no such log.
    pub fn open(url: &str, flags: &Flags, first: i64) -> Result<Self, Failure> {
        if !is_archive(url.as_bytes()) {
            return Err(Failure::arguments(
                "--from-backup needs the URL or the existing folder of --backup-url: a snapshot file has no log",
            ));
        }
        let mut archive = Archive::open(url.as_bytes(), flags, RESTORE_RETRY_TIMEOUT)?;
        archive.list_logs(Scope::All)?;
        if archive.catalog.chains.is_empty() {
            archive.plan(Target::Latest)?.map_err(|error| archive.explain(&error))?;
        }
        for problem in &archive.catalog.problems {
            log::warn(
                CALLER,
                "some backups are unusable",
                &[("error", text(&problem.to_string()))],
            );
        }
        let spans = spans(&archive.catalog, archive.chain, first);
        if spans.is_empty() {
            return Err(Failure::error(format!(
                "the backups have no log from revision {first} on; members write one with --backup-log. To see all backups: {}",
                archive.list_command
            )));
        }
        Ok(Self { archive, spans })
    }

    /// Returns whether objects are missing from the chosen backups, so that the spans may lack changes.
    #[must_use]
    pub fn has_damage(&self) -> bool {
        let is_chosen = |chain| self.archive.chain.is_none_or(|only| only == chain);
        self.archive.catalog.problems.iter().any(|problem| is_chosen(problem.chain))
    }

    /// Passes each revision of a span that changes a selected key to `visit`, in order. Blocks.
    ///
    /// # Errors
    /// A backup or its log cannot be read.
    pub fn read(
        &self,
        span: &LogSpan,
        is_selected: &dyn Fn(&[u8]) -> bool,
        visit: &mut dyn FnMut(LoggedRevision),
    ) -> Result<(), Failure> {
        let mut next = span.first;
        let mut observe = |change: bootstrap::ReplayedChange| {
            if change.events.revision < next {
                return;
            }
            next = change.events.revision + 1;
            let mut selected = WatchResponse::default();
            for event in change.events.events.iter().filter(|event| is_selected(&event.key)) {
                selected
                    .merge(event.encoded().clone())
                    .expect("an event is a field of a watch response");
            }
            if !selected.events.is_empty() {
                let user = machine::request_user(&change.entry);
                visit(LoggedRevision { time: change.time, user, events: selected.events });
            }
        };
        for plan in &span.plans {
            let dir = temporary::database_dir()?;
            let replay = self.archive.replay_observed(plan, &dir, Some(&mut observe));
            replay.map_err(|error| self.archive.explain_read(plan, error))?;
        }
        Ok(())
    }
}

/// Chooses the replays that cover the log from the revision `first` on, or only that of the chain `only`.
fn spans(catalog: &Catalog, only: Option<ChainId>, first: i64) -> Vec<LogSpan> {
    let last_cluster = catalog.chains.last().map(|chain| chain.manifest.cluster_id);
    let mut chains = Vec::from_iter(&catalog.chains);
    chains.retain(|chain| only.is_none_or(|only| chain.id() == only));
    chains.sort_by_key(|chain| (chain.timeline, chain.start().index));
    let mut spans: Vec<LogSpan> = Vec::new();
    for chain in chains {
        // A chain whose continuation is damaged still has its own log.
        let targets = [Target::Latest, Target::Index(chain.end().index)];
        let plan =
            targets.into_iter().find_map(|target| catalog.plan(target, Some(chain.id())).ok());
        let Some(plan) = plan else { continue };
        let (begin, last) = (first.max(plan.manifest.point.revision + 1), plan.end().revision);
        match spans.last_mut() {
            _ if last < begin => {}
            Some(span) if span.timeline == chain.timeline && last <= span.last => {}
            Some(span) if span.timeline == chain.timeline && begin <= span.last + 1 => {
                (span.last, span.end) = (last, plan.end().time);
                span.plans.push(plan);
            }
            Some(_) | None => spans.push(LogSpan {
                timeline: chain.timeline,
                is_of_last_cluster: Some(chain.manifest.cluster_id) == last_cluster,
                first: begin,
                last,
                end: plan.end().time,
                plans: vec![plan],
            }),
        }
    }
    spans
}
