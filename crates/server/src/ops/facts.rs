//! Collects the facts about this member for `etcdctl doctor` and the status page. Nothing here needs a quorum or the member's disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use diagnosis::{
    Backups, Certificate, Facts, Link, MemberInfo, QUOTA_SETTING, SLOW_COMMIT_SECONDS,
    SLOW_FSYNC_SECONDS,
};
use peer::Question;
use proto::etcdserverpb::AlarmType;
use tls::{FileKind, FileStatus, Validity};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::config::{AutoCompaction, Config};
use crate::observe::history::Sample;
use crate::state::Server;

/// The path of the facts on the peer port.
pub(crate) const PATH: &str = "/retcd/facts";

/// Time for the probes of one member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Probes are reused for this long, which also limits how many a stranger can cause.
const PROBE_REUSE: Duration = Duration::from_millis(500);

/// Returns the facts about this member.
pub(crate) async fn collect(server: &Arc<Server>) -> Facts {
    let links = links(server).await;
    let config = server.runtime.get();
    let certificates = certificates(server).await;
    let (raft, store, known) = (&server.raft.status, &server.storage.store, server.cluster.get());
    let (now, unix_now) = (sample(server), UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64());
    let alarms = known.alarms.list(AlarmType::None.into());
    let alarms = alarms.iter().map(|alarm| {
        (format!("{:x}", alarm.member_id), machine::alarm_name(alarm.alarm).to_string())
    });
    let damaged =
        server.metrics.scrubbing.checks().into_iter().filter(|(name, check)| match *name {
            // Backups and snapshots check it too.
            "digest" => server.storage.backend.integrity().is_damaged,
            _ => check.is_damaged.get() > 0,
        });
    let quarantined = server.quarantine.is_active().then_some("quarantine");
    let uptime = server.leases.now().as_secs_f64();
    let backup = server.metrics.backup.status();
    let tls = server.certificates.last().clone();
    Facts {
        id: format!("{:x}", server.local.member_id),
        cluster_id: format!("{:x}", server.local.cluster_id),
        version: server.local.version.to_string(),
        is_retcd: true,
        members: known.membership.members().map(member_info).collect(),
        has_leader: raft.leader() != raft::NodeId::NONE,
        is_leader: raft.is_leader(),
        commit_index: now.commit_index,
        applied_index: raft.applied().0,
        revision: Some(store.current_revision()),
        compact_revision: Some(store.compact_revision()),
        uncompacted_seconds: Some(
            uptime.min(unix_now - server.metrics.applying.last_compaction.get() as f64),
        ),
        compacts_automatically: Some(config.auto_compaction != AutoCompaction::Off),
        keys: Some(store.key_count() as u64),
        db_bytes: Some(now.size.total_bytes),
        // The usual figure includes what a compaction has freed until the next write, and a full database takes none.
        db_in_use_bytes: Some(server.storage.backend.live_bytes()),
        alarms: Some(alarms.collect()),
        damage: damaged.map(|(name, _)| name).chain(quarantined).map(str::to_owned).collect(),
        wants_repair: server.jobs.borrow().wants_repair,
        stalled: raft.stalled().map(|stage| stage.name().to_owned()),
        wal_fsync: server.history.latency(&now, |sample| &sample.fsyncs, SLOW_FSYNC_SECONDS),
        backend_commit: server.history.latency(&now, |sample| &sample.commits, SLOW_COMMIT_SECONDS),
        elections: server.history.elections(&now),
        links,
        certificates,
        unusable_tls_files: tls
            .files
            .into_iter()
            .filter_map(|(flag, file)| Some((flag, file.error?)))
            .collect(),
        shared_ca: tls.shared_ca,
        backups: config.backup.as_ref().map(|settings| Backups {
            interval_seconds: settings.interval.as_secs_f64(),
            age_seconds: backup
                .last_backup
                .map(|(time, _)| (unix_now - time.0 as f64 / 1e3).max(0.0)),
            bytes: backup.last_backup.map_or(0, |(_, bytes)| bytes),
            failures: backup.backup_failures,
            problems: server
                .metrics
                .backup
                .problems()
                .into_iter()
                .map(|(kind, evidence)| (kind.name().to_owned(), evidence))
                .collect(),
            history_ids: server.jobs.borrow().history_ids.clone().into(),
            store_arguments: settings.tool_arguments(),
            log_lag_seconds: settings
                .log_interval
                .map(|_| server.metrics.backup.lag().as_secs_f64()),
        }),
        settings: shared_settings(&config),
    }
}

/// Returns the current values of the metrics that have a history.
pub(crate) fn sample(server: &Server) -> Sample {
    Sample {
        at: Instant::now(),
        commit_index: server.raft.status.commit().0,
        leader_changes: server.metrics.consensus.leader_changes.get(),
        reads: server.traffic.reads.get(),
        writes: server.traffic.writes.get(),
        size: server.storage.backend.size(),
        requests: server.traffic.durations.buckets(),
        fsyncs: server.metrics.log.fsync.buckets(),
        commits: server.metrics.committing.commit.buckets(),
    }
}

pub(crate) fn member_info(member: &machine::Member) -> MemberInfo {
    let (name, client_urls) = (member.name.clone(), member.client_urls.clone());
    MemberInfo { id: format!("{:x}", member.id), name, is_learner: member.is_learner, client_urls }
}

/// Returns the settings that should be equal on all members.
fn shared_settings(config: &Config) -> BTreeMap<String, String> {
    let compaction = match config.auto_compaction {
        AutoCompaction::Off => "0".to_owned(),
        AutoCompaction::Periodic(period) => gotext::format_duration(period),
        AutoCompaction::Revision(count) => format!("{count} revisions"),
    };
    let options = &config.backup_options;
    let recipients = options.codec().map(|codec| codec.recipients().join(",")).unwrap_or_default();
    let backups = [
        ("backup-recipient", if recipients.is_empty() { "none".to_owned() } else { recipients }),
        ("backup-keep-daily", options.keep_daily.to_string()),
        ("backup-keep-weekly", options.keep_weekly.to_string()),
    ];
    [
        (QUOTA_SETTING, config.quota_bytes().unwrap_or(0).to_string()),
        ("auto-compaction-retention", compaction),
        ("auth-token", config.auth_token.split(',').next().unwrap_or_default().to_owned()),
        ("heartbeat-interval", config.heartbeat.as_millis().to_string()),
        ("election-timeout", config.election.as_millis().to_string()),
        ("pre-vote", config.pre_vote.to_string()),
        ("max-learners", config.max_learners.to_string()),
        ("max-request-bytes", config.max_request_bytes.to_string()),
        ("max-txn-ops", config.max_txn_ops.to_string()),
    ]
    .into_iter()
    .chain(backups.into_iter().filter(|_| config.backup.is_some()))
    .map(|(name, value)| (name.to_owned(), value))
    .collect()
}

/// Reloads the TLS files, and returns the certificate of each that matters most. If that takes too long, there are none.
async fn certificates(server: &Server) -> Vec<Certificate> {
    /// Admits one reader at a time, so that a hung file system takes one thread.
    static READING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);
    let (config, state) = (Arc::clone(&server.config), Arc::clone(&server.certificates));
    let read = move || {
        let now =
            i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()).unwrap_or(i64::MAX);
        let describe = |(flag, file): (String, FileStatus)| {
            let settings =
                if flag.starts_with("peer-") { &config.peer_tls } else { &config.client_tls };
            let first = file
                .in_use
                .iter()
                .map(|one| one.validity)
                .min_by_key(|validity| validity.not_after);
            let Validity { not_before, not_after } = match file.kind {
                FileKind::TrustedCa => Validity::of_ca(
                    settings.trusted_ca.as_ref()?,
                    settings.pair.as_ref().map(|pair| pair.certificate.as_path()),
                )?,
                FileKind::Generated => first.filter(|validity| !validity.contains(now))?,
                FileKind::Pair | FileKind::ClientPair => first?,
                // An overdue CRL stays in force.
                FileKind::Crl => return None,
            };
            Some(Certificate::new(flag, not_before..not_after, now))
        };
        state.refresh(&config).files.into_iter().filter_map(describe).collect()
    };
    let reading = async {
        let permit = READING.acquire().await.ok()?;
        spawn_blocking(move || (read(), drop(permit)).0).await.ok()
    };
    timeout(PROBE_TIMEOUT / 2, reading).await.ok().flatten().unwrap_or_default()
}

async fn links(server: &Arc<Server>) -> Vec<Link> {
    let mut cached = server.inspection.links.lock().await;
    if let Some((_, links)) = cached.as_ref().filter(|(at, _)| at.elapsed() < PROBE_REUSE) {
        return links.clone();
    }
    let mut probes = JoinSet::new();
    for member in server
        .cluster
        .get()
        .membership
        .members()
        .filter(|member| member.id != server.local.member_id)
    {
        for url in member.peer_urls.clone() {
            let (server, id) = (Arc::clone(server), member.id);
            probes.spawn(async move { (id, probe(&server, &url).await) });
        }
    }
    let mut fastest: BTreeMap<u64, Option<Duration>> = BTreeMap::new();
    for (id, rtt) in probes.join_all().await {
        let known = fastest.entry(id).or_default();
        *known = known.iter().copied().chain(rtt).min();
    }
    // Any process may respond to a probe, but only this member gets a raft connection.
    let is_active =
        |id| server.peers.transport().is_some_and(|transport| transport.active_since(id).is_some());
    let link = |(id, rtt): (u64, Option<Duration>)| Link {
        to: format!("{id:x}"),
        is_up: rtt.is_some() && is_active(id),
        rtt_seconds: rtt.map(|rtt| rtt.as_secs_f64()),
    };
    cached.insert((Instant::now(), fastest.into_iter().map(link).collect())).1.clone()
}

/// Returns the round-trip time to a peer URL. It is the shorter of two, because the first may include a handshake.
async fn probe(server: &Server, url: &str) -> Option<Duration> {
    let once = async |limit| {
        let begun = Instant::now();
        server
            .peers
            .client()
            .call(url, Question::get("/raft/probing"), limit)
            .await
            .ok()
            .filter(|response| response.status.is_success())
            .map(|_| begun.elapsed())
    };
    let first = once(PROBE_TIMEOUT).await?;
    Some(once(first).await.unwrap_or(first))
}
