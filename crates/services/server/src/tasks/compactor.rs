//! Auto-compaction, by time or by number of revisions (`--auto-compaction-mode`, `--auto-compaction-retention`).
//!
//! Periodic mode records the current revision ten times in a period, or ten times an hour if the period is longer. It
//! compacts at the recorded revision that is one period old: first after one period, and then once a period, or once an hour
//! if the period is longer. Revision mode checks every five minutes. It is no error if the revision is compacted already,
//! perhaps by a client.
//!
//! Upstream: `server/etcdserver/api/v3compactor` (3.5).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb::CompactionRequest;
use proto::etcdserverpb::internal_raft_request::Request as Op;

use crate::config::AutoCompaction;
use crate::state::{Refusal, Server};

/// Interval at which revision mode checks the number of revisions.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Revisions recorded in a period, or in an hour if the period is longer.
const RECORDS_PER_PERIOD: u32 = 10;

/// Maximum time between two compactions in periodic mode.
const HOUR: Duration = Duration::from_secs(3600);

/// Runs auto-compaction as long as the member runs. It starts over when a reload changes its settings.
pub(crate) async fn run(server: Arc<Server>) {
    loop {
        let settings = server.runtime.get().auto_compaction;
        let compacting = async {
            match settings {
                AutoCompaction::Off => std::future::pending().await,
                AutoCompaction::Periodic(period) => periodic(&server, period).await,
                AutoCompaction::Revision(retention) => by_revision(&server, retention).await,
            }
        };
        tokio::select! {
            () = compacting => return,
            () = server.runtime.wait_for(|config| config.auto_compaction != settings) => {}
        }
    }
}

async fn periodic(server: &Server, period: Duration) {
    let began = tokio::time::Instant::now();
    let mut history = History::new(period);
    loop {
        history.record(server.storage.store.current_revision());
        tokio::time::sleep(history.record_interval).await;
        // A follower records revisions too: it may lead by the time they are a period old.
        if server.raft.status.is_leader()
            && let Some(revision) = history.due(began.elapsed())
            && compact(server, revision, Mode::Periodic(period)).await
        {
            history.compacted(revision, began.elapsed());
        }
    }
}

async fn by_revision(server: &Server, retention: i64) {
    if retention >= config::UNREACHABLE_RETENTION {
        tracing::warn!(
            revision_compaction_retention = retention,
            advice = "In revision mode, each nanosecond of a duration counts as one revision. Set --auto-compaction-retention to a number of \
                      revisions, or use --auto-compaction-mode=periodic",
            "auto-compaction keeps so many revisions that the database will fill up"
        );
    }
    let mut compacted = 0;
    loop {
        tokio::time::sleep(REVISION_INTERVAL).await;
        compact_by_retention(server, retention, &mut compacted).await;
    }
}

/// Compacts if this member leads, and has more than `retention` revisions and new ones since the last time.
async fn compact_by_retention(server: &Server, retention: i64, compacted: &mut i64) {
    let revision = server.storage.store.current_revision().saturating_sub(retention);
    if revision > 0
        && revision != *compacted
        && server.raft.status.is_leader()
        && compact(server, revision, Mode::Revision(retention)).await
    {
        *compacted = revision;
    }
}

/// The mode of auto-compaction, for the log.
#[derive(Debug, Clone, Copy)]
enum Mode {
    Periodic(Duration),
    Revision(i64),
}

/// Compacts at a revision. Returns true if the revision is compacted now, by this or another request; false if it is to be
/// tried again.
async fn compact(server: &Server, revision: i64, mode: Mode) -> bool {
    use machine::RequestError::Store;
    use mvcc::RequestError::Compacted;
    let begun = Instant::now();
    let (name, compact_period, revision_compaction_retention) = match mode {
        Mode::Periodic(period) => ("periodic", Some(gotext::format_duration(period)), None),
        Mode::Revision(retention) => ("revision", None, Some(retention)),
    };
    tracing::info!(
        revision,
        compact_period,
        revision_compaction_retention,
        "starting auto {name} compaction"
    );
    let op = Op::Compaction(CompactionRequest { revision, physical: false });
    match server.raft.propose(op.into()).await {
        // The member stops, so there is nothing to try again.
        Err(Refusal::Stopped) => true,
        Ok(_) | Err(Refusal::Request(Store(Compacted { .. }))) => {
            tracing::info!(
                revision,
                compact_period,
                revision_compaction_retention,
                took = gotext::format_duration(begun.elapsed()),
                "completed auto {name} compaction"
            );
            true
        }
        Err(error) => {
            tracing::warn!(
                revision,
                compact_period,
                revision_compaction_retention,
                error = %error,
                "failed auto {name} compaction"
            );
            false
        }
    }
}

/// The revisions recorded in the last period, and the time of the next compaction.
#[derive(Debug)]
struct History {
    period: Duration,
    /// Time between two recorded revisions.
    record_interval: Duration,
    /// Number of recorded revisions that are kept, so that the oldest one is a period old.
    revisions_max: usize,
    revisions: VecDeque<i64>,
    compacted: i64,
    /// Earliest time of the next compaction, counted from the start of the task.
    next: Duration,
}

impl History {
    fn new(period: Duration) -> Self {
        let record_interval = period.min(HOUR) / RECORDS_PER_PERIOD;
        let revisions = period.as_nanos() / record_interval.as_nanos().max(1) + 1;
        Self {
            period,
            record_interval,
            revisions_max: usize::try_from(revisions).unwrap_or(usize::MAX),
            revisions: VecDeque::new(),
            compacted: 0,
            next: period,
        }
    }

    fn record(&mut self, revision: i64) {
        self.revisions.push_back(revision);
        if self.revisions.len() > self.revisions_max {
            self.revisions.pop_front();
        }
    }

    /// Returns the revision to compact at, if a compaction is due and the revision is a new one.
    fn due(&self, now: Duration) -> Option<i64> {
        let oldest = self.revisions.front().copied()?;
        (now >= self.next && oldest != self.compacted).then_some(oldest)
    }

    fn compacted(&mut self, revision: i64, now: Duration) {
        self.compacted = revision;
        self.next = now + self.period.min(HOUR);
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{PutRequest, RangeRequest};

    use super::*;
    use crate::member::unconnected;
    use crate::observe::log_format::lines::Lines;

    #[tokio::test]
    async fn auto_compaction_keeps_the_retained_revisions() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        let put = async |count| {
            for _ in 0..count {
                let put = PutRequest { key: "k".into(), ..PutRequest::default() };
                server.raft.propose(Op::Put(put).into()).await.unwrap();
            }
        };
        let at = |revision| {
            let request = RangeRequest { key: "k".into(), revision, ..RangeRequest::default() };
            server.storage.store.range(&request).map(drop).map_err(|error| error.to_string())
        };
        let (lines, _told) = Lines::gather();
        let begun = || lines.with(&["INFO", "starting auto revision compaction"]);
        let mut compacted = 0;
        put(5).await;
        assert_eq!(server.storage.store.current_revision(), 6);
        compact_by_retention(server, 10, &mut compacted).await;
        compact_by_retention(server, 6, &mut compacted).await;
        assert_eq!((begun(), compacted), (0, 0), "there are no more than are to stay");
        put(10).await;
        compact_by_retention(server, 10, &mut compacted).await;
        assert_eq!(compacted, 6);
        let told = ["INFO", "revision=6", "revision_compaction_retention=10"];
        assert_eq!(lines.with(&[&told[..], &["completed auto revision compaction"]].concat()), 1);
        assert!(at(5).is_err());
        assert_eq!(at(6), Ok(()), "that at which it is compacted stays");
        compact_by_retention(server, 10, &mut compacted).await;
        assert_eq!(begun(), 1, "nothing has changed");
        // A client has compacted at this revision: no error, and no second attempt.
        put(1).await;
        server
            .raft
            .propose(Op::Compaction(CompactionRequest { revision: 7, physical: false }).into())
            .await
            .unwrap();
        compact_by_retention(server, 10, &mut compacted).await;
        assert_eq!((begun(), compacted), (2, 7));
        member.stop().await;
    }

    #[tokio::test]
    async fn duration_in_revision_mode_gets_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start_without_leader(unconnected::config(dir.path()));
        let (lines, _told) = Lines::gather();
        for (retention, warnings) in [(10_000_000, 0), (2_000_000_000, 1)] {
            let server = unconnected::server(&member);
            let running = by_revision(server, retention);
            tokio::time::timeout(Duration::ZERO, running).await.unwrap_err();
            assert_eq!(lines.with(&["WARN", "--auto-compaction-mode=periodic"]), warnings);
        }
        member.stop().await;
    }

    #[tokio::test]
    async fn auto_compaction_runs_on_the_leader_only() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start_without_leader(unconnected::config(dir.path()));
        let (lines, _told) = Lines::gather();
        let mut compacted = 0;
        // Its newest revision is 1.
        compact_by_retention(unconnected::server(&member), 0, &mut compacted).await;
        assert_eq!((lines.with(&["auto revision compaction"]), compacted), (0, 0));
        member.stop().await;
    }

    /// Returns the compactions of a store that writes 100 revisions a minute, as (minute, revision).
    fn compactions(
        period_minutes: u64,
        minutes: u64,
        leads: impl Fn(u64) -> bool,
    ) -> Vec<(u64, i64)> {
        let minute = Duration::from_secs(60);
        let mut history = History::new(minute * u32::try_from(period_minutes).unwrap());
        let (mut now, mut done) = (Duration::ZERO, Vec::new());
        while now < minute * u32::try_from(minutes).unwrap() {
            history.record(1 + i64::try_from(now.as_secs() * 100 / 60).unwrap());
            now += history.record_interval;
            let at = now.as_secs() / 60;
            if leads(at)
                && let Some(revision) = history.due(now)
            {
                history.compacted(revision, now);
                done.push((at, revision));
            }
        }
        done
    }

    #[test]
    fn auto_compaction_with_a_short_period_runs_once_a_period() {
        assert_eq!(compactions(10, 31, |_| true), [(10, 1), (20, 901), (30, 1901)]);
    }

    #[test]
    fn auto_compaction_with_a_long_period_runs_once_an_hour() {
        let expected = [(180, 1), (240, 5401), (300, 11401)];
        assert_eq!(compactions(180, 301, |_| true), expected);
    }

    #[test]
    fn auto_compaction_on_a_new_leader_uses_revisions_recorded_before() {
        assert_eq!(compactions(10, 36, |at| at >= 35), [(35, 2401)]);
    }

    #[test]
    fn auto_compaction_skips_an_idle_store() {
        let mut history = History::new(Duration::from_secs(10));
        for _ in 0..30 {
            history.record(7);
        }
        assert_eq!(history.due(Duration::from_secs(10)), Some(7));
        history.compacted(7, Duration::from_secs(10));
        assert_eq!(history.due(Duration::from_secs(100)), None);
    }
}
