//! Collects the facts about this member for `etcdctl doctor` and the status page. Nothing here needs a quorum, and a hung disk only leaves
//! some facts out.

pub(crate) mod clients;
mod files;
pub(crate) mod peers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use auth::regrant;
use config::flag::Agreement;
use config::shared;
use diagnosis::{
    Backups, Build, Facts, MemberInfo, SLOW_COMMIT_SECONDS, SLOW_FSYNC_SECONDS, Stuck,
};
use ids::MemberId;
use proto::etcdserverpb::AlarmType;

use crate::access::Tokens;
use crate::config::{AutoCompaction, Config};
use crate::observe::history::Sample;
use crate::state::Server;
use crate::state::certificates::TlsStatus;

/// The path of the facts on the peer port.
pub(crate) const PATH: &str = "/retcd/facts";

static PROCESS_NONCE: std::sync::LazyLock<u32> = std::sync::LazyLock::new(rand::random);

/// Returns the facts for the peer port, which has no authentication. An error about a configuration file may quote a user name or a prefix.
pub(crate) async fn collect_for_peers(server: &Arc<Server>) -> Facts {
    let mut facts = collect(server).await;
    if let Some(error) =
        facts.restart_problems.as_mut().and_then(|all| all.get_mut(files::CONFIGURATION))
    {
        "only its client port shows the error".clone_into(error);
    }
    facts.roles_with_ineffective_grants.clear();
    facts.roles_with_uncertain_order.clear();
    facts
}

/// Returns the facts about this member.
pub(crate) async fn collect(server: &Arc<Server>) -> Facts {
    let only_kubernetes = clients::is_only_kubernetes(server);
    let (links, files, serves_only_kubernetes) =
        tokio::join!(peers::links(server), files::read(server), only_kubernetes);
    let config = server.runtime.get();
    let (raft, store, known) = (&server.raft.status, &server.storage.store, server.cluster.get());
    let now = sample(server);
    let unix_now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let alarms = known.alarms.list(AlarmType::None.into());
    let alarms = alarms.iter().map(|alarm| {
        (MemberId(alarm.member_id).to_string(), machine::alarm_name(alarm.alarm).to_string())
    });
    let damaged = server.health.damage().into_iter().filter(|(_, is_damaged)| *is_damaged);
    let quarantined = server.health.quarantined.is_set().then_some("quarantine");
    let uptime = server.leases.now().as_secs_f64();
    let tls = server.certificates.last().clone();
    let mut settings = shared::settings(&config, Agreement::Expected);
    // The files may not have been read yet if their disk hangs.
    if files.restart_problems.is_some() {
        settings.extend(trust(&tls, &server.access.tokens()));
    }
    let status = server.status();
    Facts {
        id: server.local.member_id.to_string(),
        cluster_id: server.local.cluster_id.to_string(),
        version: server.local.version.to_string(),
        is_retcd: true,
        build: Some(Build {
            version: crate::version::OWN.to_owned(),
            commit: crate::version::commit().to_owned(),
        }),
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
        unreachable_retention: if let AutoCompaction::Revision(
            count @ config::UNREACHABLE_RETENTION..,
        ) = config.auto_compaction
        {
            Some(count)
        } else {
            None
        },
        keys: Some(store.key_count() as u64),
        db_bytes: Some(now.size.total_bytes),
        db_in_use_bytes: Some(now.size.in_use_bytes),
        alarms: Some(alarms.collect()),
        damage: damaged.map(|(name, _)| name).chain(quarantined).map(str::to_owned).collect(),
        wants_repair: status.wants_repair,
        was_repaired: server.metrics.scrubbing.repairs.get() > 0,
        is_unconfirmed: server.storage.backend.is_unconfirmed(),
        stalled: server.health.stalled().map(|stage| stage.name().to_owned()),
        stuck: stuck(server),
        wal_fsync: server.history.latency(&now, |sample| &sample.fsyncs, SLOW_FSYNC_SECONDS),
        backend_commit: server.history.latency(&now, |sample| &sample.commits, SLOW_COMMIT_SECONDS),
        elections: server.history.elections(&now),
        links,
        certificates: files.certificates,
        data_dir: files.data_dir,
        volumes: files.volumes,
        is_short_of_space: status.is_short_of_space,
        refuses_clients: server.health.refuses_clients.is_set(),
        descriptors: files.descriptors,
        restart_problems: files.restart_problems,
        has_refused_reload: server.runtime.error().is_some(),
        process_nonce: Some(*PROCESS_NONCE),
        audit_problem: server.audit.problem(),
        is_status_only: false,
        is_restricted: false,
        unusable_tls_files: tls
            .files
            .into_iter()
            .filter_map(|(flag, file)| Some((flag, file.error?)))
            .collect(),
        has_hmac_key: server.access.tokens().signing().is_some_and(|(_, is_hmac)| is_hmac),
        plaintext_flags: ::config::listeners::plaintext_flags(&server.config),
        shared_ca: tls.shared_ca,
        roles_with_ineffective_grants: server
            .access
            .rights()
            .roles_where(regrant::has_ineffective_grant),
        roles_with_uncertain_order: server
            .access
            .rights()
            .roles_where(regrant::has_uncertain_order),
        trusts_all_clients: clients::are_all_trusted(server),
        serves_only_kubernetes,
        unknown_peers: peers::unknown(server),
        backups: backups(server, &config, unix_now),
        settings,
        minor_settings: shared::settings(&config, Agreement::Optional),
    }
}

fn stuck(server: &Server) -> Option<Stuck> {
    let cause = server.health.standing.cause()?.name().to_owned();
    let peers = server.peers_to_blame().into_iter().map(|peer| peer.name).collect();
    Some(Stuck { cause, peers })
}

/// Returns the facts about backups, if they are on.
fn backups(server: &Server, config: &Config, unix_now: f64) -> Option<Backups> {
    let (settings, metrics) = (config.backup.as_ref()?, &server.metrics.backup);
    let (status, problems) = (metrics.status(), metrics.problems().into_iter());
    let history_ids = server.jobs.borrow().history_ids.clone();
    Some(Backups {
        interval_seconds: settings.interval.as_secs_f64(),
        age_seconds: status.last_backup.map(|(time, _)| (unix_now - time.0 as f64 / 1e3).max(0.0)),
        bytes: status.last_backup.map_or(0, |(_, bytes)| bytes),
        failures: status.backup_failures,
        problems: problems.map(|(kind, evidence)| (kind.name().to_owned(), evidence)).collect(),
        history_ids: history_ids.into(),
        store_markers: server.jobs.borrow().store_markers.iter().map(ToString::to_string).collect(),
        store_arguments: settings.tool_arguments(&config.backup_options),
        log_interval_seconds: settings.log_interval.map(|interval| interval.as_secs_f64()),
        log_lag_seconds: settings.log_interval.map(|_| metrics.lag().as_secs_f64()),
    })
}

/// Returns the current values of the metrics that have a history.
pub(crate) fn sample(server: &Server) -> Sample {
    let Server { raft, metrics, traffic, storage, .. } = server;
    Sample {
        at: Instant::now(),
        commit_index: raft.status.commit().0,
        leader_changes: metrics.consensus.leader_changes.get(),
        reads: traffic.reads.get(),
        writes: traffic.writes.get(),
        size: storage.backend.size(),
        requests: traffic.durations.buckets(),
        fsyncs: metrics.log.fsync.buckets(),
        commits: metrics.committing.commit.buckets(),
    }
}

pub(crate) fn member_info(member: &machine::Member) -> MemberInfo {
    let without_passwords = |url: &String| {
        address::Url::parse(url).map_or_else(|_| url.clone(), |url| url.without_password())
    };
    MemberInfo {
        id: MemberId(member.id).to_string(),
        name: member.name.clone(),
        is_learner: member.is_learner,
        client_urls: member.client_urls.clone(),
        peer_urls: member.peer_urls.iter().map(without_passwords).collect(),
    }
}

/// Describes the CAs, CRLs and JWT keys in use, by flag.
fn trust(status: &TlsStatus, tokens: &Tokens) -> BTreeMap<String, String> {
    let files = ["trusted-ca-file", "client-crl-file", "peer-trusted-ca-file", "peer-crl-file"]
        .map(|flag| {
            let trust = status.files.get(flag).and_then(|file| file.trust.as_deref());
            (flag.to_owned(), trust.unwrap_or(shared::NONE).to_owned())
        });
    let keys = tokens.signing().map(|(ttl, _)| {
        let (ttl, hash) =
            (gotext::format_duration(ttl), tls::fingerprint(tokens.public_identities()));
        ("auth-token (JWT)".to_owned(), format!("ttl={ttl} and public keys with the hash {hash}"))
    });
    files.into_iter().chain(keys).collect()
}
