//! Creates the stages of a member from its opened files, and starts their threads and tasks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::backup::Tap;
use peer::{Dialler, Identity, MemberRow, Options, Transport};
use stages::apply::Policy;
use stages::log::LogFiles;
use stages::{ApplyStage, Committer, LogWriter, NodeLoop, Volumes, WalReader};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Member;
use super::bootstrap::StartError;
use super::first_election;
use super::joining::Joining;
use crate::access::{Access, Passwords, Tokens};
use crate::config::{ClusterState, Config};
use crate::driver::activity::Activities;
use crate::driver::apply::Recipients;
use crate::driver::environment::{CallbackState, MemberEnvironment};
use crate::driver::node_loop::{INBOX_CAPACITY, NodeDriver};
use crate::driver::response_memory::ResponseMemory;
use crate::driver::watching::{Mail, Watching};
use crate::driver::{Failure, Failures, committer, wal_reader, wal_space};
use crate::observe::apply_log::ApplyLog;
use crate::observe::audit::Audit;
use crate::observe::history::History;
use crate::observe::metrics::Metrics;
use crate::observe::traces::Traces;
use crate::observe::traffic::Traffic;
use crate::ops::facts;
use crate::pipeline::cluster_view::ClusterView;
use crate::pipeline::mailbox::{Receiver, Sender, mailbox, sized_mailbox};
use crate::pipeline::pacer::Pacer;
use crate::pipeline::peers::Peers;
use crate::pipeline::proposals::{Backlog, RequestIds, Waiters};
use crate::pipeline::raft_status::RaftStatus;
use crate::pipeline::reads::Reads;
use crate::pipeline::{Pipeline, Waiter, Work};
use crate::state::leases::Leases;
use crate::state::runtime_config::RuntimeConfig;
use crate::state::v2::V2State;
use crate::state::{LocalMember, RaftNode, Server, Storage};
use crate::tasks::backup::{self, BackupTask};
use crate::tasks::cluster_version;
use crate::tasks::compactor;
use crate::tasks::corruption;
use crate::tasks::descriptors;
use crate::tasks::lease_expiry;
use crate::tasks::old_patch_versions;
use crate::tasks::stall;
use crate::tasks::v2_expiry;
use crate::tasks::{auto_defrag, history, repair, scrub, space, supervisor};

/// Interval between two searches for unneeded files, as in etcd. Until then they stay, which helps
/// backups that copy the directory.
const PURGE_INTERVAL: Duration = Duration::from_secs(30);

/// WAL that may stay for a follower beyond twice the size of the database: a minute of writes at 16 MiB a second, for the time
/// that the follower takes to install a snapshot or to restart.
const WAL_HELD_BYTES: u64 = 1 << 30;

/// The parts of a member that are made before its files are opened.
pub(super) struct Resources<'a> {
    pub(super) memory: memory::Budget,
    pub(super) dialler: &'a Dialler,
    pub(super) tokens: Tokens,
}

/// The running stages.
struct Threads {
    stages: Vec<std::thread::JoinHandle<()>>,
    failed: tokio::sync::mpsc::UnboundedReceiver<Failure>,
    watching: Arc<Watching>,
    activities: Arc<Activities>,
}

/// The connections to the peers. The node loop's threads run them.
struct Streams {
    runtime: tokio::runtime::Runtime,
    poller: Arc<peer::Poller>,
}

impl Member {
    /// Starts the threads and tasks of a member. It does not serve clients yet.
    ///
    /// # Errors
    /// The version does not support the token's signing method, the collector's address is invalid, or a
    /// thread cannot be started.
    pub(super) fn start_stages(
        config: Config,
        resources: Resources<'_>,
        mut parts: ::bootstrap::Member,
        joining: Option<Joining>,
        unix_ms: u64,
    ) -> Result<(Self, Arc<Watching>), StartError> {
        backup::history_file::prepare(&config, &parts.origin).map_err(|source| {
            StartError::Directory { path: backup::history_file::path(&config), source }
        })?;
        let (version, epoch) = (parts.machine.version(), Instant::now());
        resources.tokens.check_version(version)?;
        let tracing = config.tracing.as_ref();
        let (traces, exporter) =
            tracing.map(|tracing| Traces::start(tracing, version)).transpose()?.unzip();
        let (limits, dialler) = (memory::Limits::new(config.memory_limit), resources.dialler);
        let (pipeline, node_inbox) = new_pipeline(&parts, &limits, dialler, unix_ms);
        let recovered = super::start_files::read(&config)?.recovered.map(Box::new);
        let server = new_server(Arc::new(config), &parts, pipeline, resources, traces, epoch)?;
        server.jobs.send_modify(|jobs| (jobs.is_starting, jobs.recovered) = (true, recovered));
        let config = &server.config;
        let wal_scrubber = config.scrub_interval.map(|_| parts.wal.scrubber());
        let feed = backup::feed(config, &limits);
        let backup_handles = Arc::new(backup::Handles {
            server: Arc::clone(&server),
            wal: parts.wal.entry_reader(),
            feed: feed.clone(),
            snap_dir: Arc::clone(&parts.dirs.snap),
        });
        let has_no_peers = founded_alone(config, parts.machine.membership());
        server.peers.origin.send_replace(super::origin::read(config)?.unwrap_or_default());
        let origin_changes = server.peers.origin.subscribe();
        let streams = connect_peers(&server, &parts, dialler, joining)?;
        let Threads { stages, failed, watching, activities } =
            start_threads(&server, parts, node_inbox, streams, feed.map(Tap::new), epoch)?;
        let mut tasks = spawn_tasks(&server, &watching, activities, wal_scrubber);
        tasks.spawn(super::origin::keep(Arc::clone(config), origin_changes));
        if !has_no_peers {
            tasks.spawn(first_election::report_connections(Arc::clone(&server)));
        }
        let member = Self {
            backups: Some(BackupTask::start(backup_handles)),
            server,
            watching: Arc::clone(&watching),
            stages,
            failures: failed,
            tasks,
            stopping: Default::default(),
            listeners: JoinSet::new(),
            failure: None,
            client_listeners: None,
            exporter,
            record_lock: Default::default(),
            signals: None,
        };
        if has_no_peers {
            // There is no other member to wait for.
            member.server.pipeline.node.send_all([raft_driver::Input::Campaign.into()]);
        }
        Ok((member, watching))
    }
}

/// Whether the user has chosen the number of catch-up entries. A program that embeds the member has no flags.
fn limits_catch_up(config: &Config) -> bool {
    const FLAG: &str = "snapshot-catchup-entries";
    let value = config.snapshot_catchup_entries.to_string();
    config.settings.iter().any(|setting| setting.name == FLAG && setting.source != "default")
        || ::config::table::find(FLAG).is_some_and(|flag| flag.default != value)
}

/// Connects the stages by their queues, and starts a thread for each.
fn start_threads(
    server: &Arc<Server>,
    parts: ::bootstrap::Member,
    node_inbox: Receiver<Work>,
    Streams { runtime, poller }: Streams,
    archive: Option<Tap>,
    epoch: Instant,
) -> Result<Threads, StartError> {
    let Pipeline { node: node_sender, reads, waiters, peers, pacer, .. } = server.pipeline.clone();
    // These capacities have no effect: the senders use `send_all`, and limit the number of items themselves.
    let (commit_sender, commit_inbox) = mailbox(usize::MAX);
    let (watch_sender, watch_inbox) = mailbox(usize::MAX);
    let (wal_space_sender, wal_space_inbox) = mailbox(usize::MAX);
    let (wal_reader_sender, wal_reader_inbox) = mailbox(usize::MAX);
    let (failures, failed) = Failures::channel(node_sender.clone());
    let watching = Arc::new(Watching::new(server, epoch, watch_sender.clone()));
    let env = new_environment(server, epoch, wal_space_sender, watch_sender, archive);

    let preallocator = parts.wal.preallocator();
    let (config, snap_dir) = (&server.config, Arc::clone(&parts.dirs.snap));
    let Storage { backend, volumes, .. } = server.storage.clone();
    let reader = WalReader::new(&parts.wal, backend.clone(), limits_catch_up(config));
    let committer = Committer::new(backend, snap_dir, volumes, config.snapshot_catchup_entries);
    let has_no_peers = founded_alone(config, parts.machine.membership());
    let mut node = new_node_loop(server, parts, &memory::Limits::new(config.memory_limit), &env)?;
    let own_stages = if has_no_peers { None } else { node.take_stages() };
    let mut node = NodeDriver {
        node,
        inbox: node_inbox,
        sender: node_sender.clone(),
        failures: failures.clone(),
        wal_reader: wal_reader_sender,
        reads,
        waiters: Arc::clone(&waiters),
        recipients: Some(Recipients {
            committer: commit_sender,
            watch: Arc::clone(&watching),
            waiters,
            executor: tokio::runtime::Handle::current(),
        }),
        env: env.clone(),
        poller,
        stages: None,
        detached: None,
        batch: VecDeque::new(),
        effects: Vec::new(),
    };
    if let Some(stages) = own_stages {
        node.detach(*stages);
    }

    let (hub, activities) = (Arc::clone(&watching), Arc::clone(&env.activities));
    let (reader_node, reader_env) = (node_sender.clone(), env.clone());
    let read_wal = move || -> Result<(), Failure> {
        wal_reader::run(reader, &wal_reader_inbox, &reader_node, reader_env);
        Ok(())
    };
    let allocate_wal = move || -> Result<(), Failure> {
        wal_space::run(&preallocator, &wal_space_inbox, &pacer);
        Ok(())
    };
    let commit = move || committer::run(&committer, &commit_inbox, &node_sender, &peers, env);
    let stage_error = |source| StartError::System { what: "start a thread", source };
    let stages = vec![
        failures.spawn("wal-reader", read_wal).map_err(stage_error)?,
        failures.spawn("wal-space", allocate_wal).map_err(stage_error)?,
        failures.spawn("commit", commit).map_err(stage_error)?,
        failures.spawn("watch", move || hub.run(&watch_inbox)).map_err(stage_error)?,
        // Last, because the others end without it if a thread cannot be started.
        failures.spawn("node", move || node.run(runtime)).map_err(stage_error)?,
    ];
    Ok(Threads { stages, failed, watching, activities })
}

/// Also returns the inbox of the node loop.
fn new_pipeline(
    parts: &::bootstrap::Member,
    limits: &memory::Limits,
    dialler: &Dialler,
    unix_ms: u64,
) -> (Pipeline, Receiver<Work>) {
    let inbox_bytes = usize::try_from(limits.log_needed_bytes).unwrap_or(usize::MAX);
    let (node, inbox) = sized_mailbox(INBOX_CAPACITY, inbox_bytes, Work::bytes);
    let status = Arc::new(RaftStatus::new(parts.machine.applied()));
    let ids = Arc::new(RequestIds::new(parts.member_id.0, unix_ms));
    let pipeline = Pipeline {
        waiters: Arc::new(Waiters::default()),
        backlog: Arc::new(Backlog::new(limits)),
        reads: Arc::new(Reads::new(node.clone(), ids.next())),
        cluster: Arc::new(ClusterView::of(&parts.machine)),
        peers: Arc::new(Peers::new(parts.member_id.0, node.clone(), dialler.clone())),
        pacer: Arc::new(Pacer::new(Arc::clone(&status))),
        health: Arc::default(),
        node,
        ids,
        status,
    };
    (pipeline, inbox)
}

fn new_server(
    config: Arc<Config>,
    parts: &::bootstrap::Member,
    pipeline: Pipeline,
    Resources { memory, tokens, .. }: Resources<'_>,
    traces: Option<Traces>,
    epoch: Instant,
) -> Result<Arc<Server>, StartError> {
    let ::bootstrap::Member { machine, compaction, wal, dirs, backend, .. } = parts;
    let (cluster_id, member_id) = (parts.cluster_id, parts.member_id);
    let local = LocalMember { cluster_id, member_id, version: machine.version() };
    // An interrupted compaction reports its end itself.
    let finished_compaction =
        if compaction.is_some() { -1 } else { machine.reader().compact_revision() };
    // A member that starts without its database does not know who has access.
    let rights =
        if machine.is_suspended() { &Arc::new(auth::Snapshot::closed()) } else { machine.auth() };
    let access = Arc::new(Access::new(
        tokens,
        Passwords::new(config.bcrypt_cost),
        config.client_tls.client_cert_auth,
        rights,
        Arc::clone(&pipeline.status),
        config.request_timeout(),
    ));
    let metrics = Arc::new(Metrics::new(local.version, config.metrics_extensive));
    let server = Arc::new(Server {
        local,
        raft: RaftNode::new(
            local,
            Arc::clone(&config),
            Arc::clone(&metrics),
            Arc::clone(&access),
            pipeline.clone(),
        ),
        cluster: Arc::clone(&pipeline.cluster),
        peers: Arc::clone(&pipeline.peers),
        access: Arc::clone(&access),
        storage: Storage {
            store: machine.reader(),
            backend: backend.clone(),
            volumes: Volumes::new(Arc::clone(&dirs.snap), wal, backend.clone())
                .with_member_dir(super::bootstrap::member_dir(&config)?),
            v2: machine.v2().map(|store| Arc::new(V2State::new(store.clone(), epoch))),
            compacted: watch::channel(finished_compaction).0,
        },
        leases: Leases::new(machine.lessor(), epoch),
        health: Arc::clone(&pipeline.health),
        pipeline,
        memory,
        metrics: Arc::clone(&metrics),
        traces,
        certificates: Arc::default(),
        backup_requests: Default::default(),
        forwarded_promotions: Default::default(),
        jobs: Default::default(),
        client_tasks: Arc::default(),
        lock_calls: Default::default(),
        runs_retcd: Default::default(),
        runtime: Arc::new(RuntimeConfig::new(&config)),
        rate_limits: Default::default(),
        audit: Arc::new(Audit::new(local.member_id)),
        traffic: Arc::new(Traffic::new(config.enable_status_page, epoch)),
        history: Arc::new(History::new(config.enable_status_page)),
        inspection: Default::default(),
        config,
    });
    server.rate_limits.configure(&server.config);
    // Before the stages start, so that the first sample has no events.
    server.history.push(facts::sample(&server));
    Ok(server)
}

fn new_environment(
    server: &Arc<Server>,
    epoch: Instant,
    wal_space: Sender<wal_space::Job>,
    watch: Sender<Mail>,
    archive: Option<Tap>,
) -> MemberEnvironment {
    let LocalMember { cluster_id, member_id, version } = server.local;
    let Pipeline { ids, status: raft_status, health, cluster, peers, backlog, .. } =
        server.pipeline.clone();
    let Storage { backend, compacted, v2, .. } = server.storage.clone();
    MemberEnvironment {
        epoch,
        ids,
        apply_log: ApplyLog { cluster_id, member_id, version },
        config: Arc::clone(&server.config),
        runtime: Arc::clone(&server.runtime),
        metrics: Arc::clone(&server.metrics),
        raft_status,
        health,
        cluster,
        access: Arc::clone(&server.access),
        peers,
        backlog,
        activities: Arc::default(),
        backend,
        compacted,
        wal_space,
        watch,
        v2,
        response_memory: ResponseMemory::new(server),
        archive,
        callback_state: CallbackState::default(),
    }
}

fn connect_peers(
    server: &Server,
    parts: &::bootstrap::Member,
    dialler: &Dialler,
    joining: Option<Joining>,
) -> Result<Streams, StartError> {
    let LocalMember { cluster_id, member_id, version } = server.local;
    let Pipeline { cluster, peers, pacer, .. } = server.pipeline.clone();
    let streams = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| StartError::System { what: "start a runtime", source })?;
    let poller = peer::Poller::new().map(Arc::new);
    let poller = poller.map_err(|source| StartError::System { what: "create an epoll", source })?;
    let urls = &server.config.initial_advertise_peer_urls;
    let peer_urls = urls.iter().map(ToString::to_string).collect();
    let transport = Transport::new(
        Identity { cluster_id, member_id, server_version: version.to_string(), peer_urls },
        Options {
            dialler: dialler.clone(),
            snap_dir: Arc::clone(&parts.dirs.snap),
            metrics: Arc::clone(&server.metrics.peers),
            streams: streams.handle().clone(),
            poller: Arc::clone(&poller),
        },
        peer::SizeLimits::new(&server.memory.limits, server.config.max_request_bytes),
        peers.transport_host(cluster, pacer, server.storage.volumes.clone()),
        tokio::runtime::Handle::current(),
    );
    // A joining member has no membership yet: the log or a snapshot brings it. Until then, the members of `--initial-cluster`
    // are its peers, as in etcd, so that a connection that either side has opened is enough to get the log.
    let members = match joining {
        Some(joining) => joining.members,
        None => parts.machine.membership().members().map(MemberRow::from).collect(),
    };
    peers.connect(transport, &members);
    Ok(Streams { runtime: streams, poller })
}

fn new_node_loop(
    server: &Server,
    parts: ::bootstrap::Member,
    limits: &memory::Limits,
    env: &MemberEnvironment,
) -> Result<NodeLoop<Waiter>, StartError> {
    let ::bootstrap::Member { mut replica, machine, compaction, wal, dirs, snapshot_index, .. } =
        parts;
    let (config, volumes) = (&server.config, &server.storage.volumes);
    let log_files = LogFiles {
        parent: dirs.wal_parent,
        name: dirs.wal_name,
        segments_max: config.max_wals,
        held_bytes: WAL_HELD_BYTES,
        volumes: volumes.clone(),
        snap_dir: Arc::clone(&dirs.snap),
        snapshots_max: config.max_snapshots,
        purge_interval: PURGE_INTERVAL,
    };
    let policy = Policy {
        commit_interval: config.backend_batch_interval,
        short_commit_interval: short_commit_interval(config.backend_batch_interval),
        commit_ops: config.backend_batch_limit as u64,
        commit_bytes: limits.commit_bytes,
        // Writes are held back first. Those that are under way by then still fit, so that reads and leases go on.
        backlog_bytes: limits.uncommitted_bytes + 2 * limits.proposed_bytes as u64,
        snapshot_count: config.snapshot_count(server.local.version),
        snapshot_bytes: snapshot_bytes(config.max_wals, limits),
        compaction_batch: config.compaction_batch_limit,
        compaction_pause: config.compaction_sleep,
        room_percent: 50,
        lease_extension: config.election,
        request_timeout: config.request_timeout(),
    };
    let mut log_limits = log_limits(limits);
    // The proposals before a NOSPACE alarm in the raft log are still applied, so they must fit into the reserve.
    log_limits.proposed_bytes = log_limits.proposed_bytes.min(volumes.space().reserve_bytes() / 2);
    let now = env.epoch.elapsed();
    let dir = super::bootstrap::member_dir(config)?;
    let mut apply =
        ApplyStage::new(machine, policy, volumes.clone(), dir, snapshot_index, &wal, compaction);
    // Before a peer can ask: a member that restarts must not seem to have room, or an intact database.
    apply.check_space(&mut env.clone());
    let mut output = stages::apply::Output::default();
    apply.check_damage(&mut env.clone(), &mut output).map_err(::bootstrap::Error::from)?;
    output.inputs.into_iter().for_each(|input| replica.handle(input, &mut Vec::new()));
    let log = LogWriter::new(wal, log_files, now);
    let mut node = NodeLoop::new(replica, log, apply, config.heartbeat, config.election, now);
    node.set_limits(log_limits);
    node.set_batch_interval(config.replication_batch_interval);
    Ok(node)
}

fn spawn_tasks(
    server: &Arc<Server>,
    watching: &Arc<Watching>,
    activities: Arc<Activities>,
    wal_scrubber: Option<wal::Scrubber>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(lease_expiry::run(Arc::clone(server)));
    tasks.spawn(compactor::run(Arc::clone(server)));
    tasks.spawn(corruption::watch(Arc::clone(server)));
    tasks.spawn(corruption::watch_compactions(Arc::clone(server)));
    tasks.spawn(cluster_version::watch(Arc::clone(server)));
    tasks.spawn(cluster_version::watch_downgrade(Arc::clone(server)));
    tasks.spawn(old_patch_versions::watch(Arc::clone(server)));
    tasks.spawn(stall::watch(Arc::clone(server), activities));
    tasks.spawn(space::run(Arc::clone(server), Arc::clone(watching)));
    tasks.spawn(auto_defrag::run(Arc::clone(server)));
    tasks.spawn(supervisor::run(Arc::clone(server)));
    tasks.spawn(scrub::run(Arc::clone(server), wal_scrubber));
    tasks.spawn(repair::run(Arc::clone(server)));
    tasks.spawn(history::run(Arc::clone(server)));
    tasks.spawn(descriptors::watch());
    tasks.spawn(v2_expiry::run(Arc::clone(server)));
    tasks
}

/// Returns the shares of the memory limit that belong to the raft log.
pub(super) fn log_limits(limits: &memory::Limits) -> raft_driver::Limits {
    raft_driver::Limits {
        proposed_bytes: limits.proposed_bytes as u64,
        applying_bytes: limits.applying_bytes,
        spare_bytes: limits.log_spare_bytes,
        needed_bytes: limits.log_needed_bytes,
    }
}

/// Returns the size of the entries between two raft snapshots. They and the two segments at their ends fit into `--max-wals`, and a
/// start may have to hold them all in memory.
fn snapshot_bytes(max_wals: usize, limits: &memory::Limits) -> u64 {
    let segments = if max_wals == 0 { 3 } else { max_wals.saturating_sub(2).clamp(1, 3) };
    (segments as u64 * wal::SEGMENT_BYTES).min(limits.total_bytes / 4)
}

/// Whether this member founded its cluster alone, and knows no other member yet. If the log contains a change that adds one,
/// raft will notice.
fn founded_alone(config: &Config, membership: &machine::Membership) -> bool {
    config.initial_cluster_state == ClusterState::New
        && config.initial_cluster.len() == 1
        && !config.force_new_cluster
        && membership.members().len() <= 1
}

/// With the default `--backend-batch-interval`, a quiet or busy member commits as soon as etcd. Another value applies at any load.
fn short_commit_interval(interval: Duration) -> Duration {
    if interval == ::config::BACKEND_BATCH_INTERVAL { Duration::from_millis(100) } else { interval }
}
