//! `--auto-join`: a member without data joins the running cluster as a learner, under a new id, and then promotes itself.
//! With `--learner-serve-reads` it stays a learner.
//!
//! ```text
//! each round: GET /members at the peer URLs of --initial-cluster ─► join::survey ─┬─► bootstrap, alone
//!                                                                                 ├─► wait, and say why
//!             linearizable member list through the client API ◄───────────────────┘
//!             └─► join::next_change ─► remove the predecessor, or add a learner ─► start ─► finish: promote
//! ```
//!
//! [`automation::join`] makes the decisions, [`join_client`] talks to the other members, [`Waiting`] and [`Probes`] respond meanwhile, and
//! [`record`] keeps the progress on disk. A member does the same once [after a reset](start_files), also without the flag.
//!
//! A member bootstraps only if its backup store has [no earlier cluster](super::earlier_cluster).
//!
//! The process may be killed at any point. Until it has a WAL, the next start begins again: it removes the learner that the last one
//! added, because it cannot know whether that id has acknowledged entries. After that, the record says what is left to do.
//!
//! Failures of other members and of the network are retried without a time limit. Unusable files and settings end the start.

mod record;

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use automation::fitness::Duty;
use automation::join::{self, Change, Cluster, Dial, Dials, Found, Joiner, JoinerStatus, Wait};
use automation::recovery::{self, Progress};
use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use ids::{ClusterId, MemberId};
use join_client::Requests;
use machine::Member;
use peer::Dialler;
use peer::id_header;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub(super) use self::record::RecordLock;
use super::ask_peers::Verdict;
use super::bootstrap::{self, StartError};
use super::earlier_cluster::{self, PlannedRestore};
use super::joining::{self, Joining};
use super::probes::Probes;
use super::serve::Listeners;
use super::start::run_blocking;
use super::start_files;
use super::tls_setup::MemberTls;
use super::waiting::Waiting;
use crate::config::{AutoJoin, ClusterState, Config};
use crate::listen;
use crate::state::Server;

/// Name of the readiness check that fails while the member waits.
const CHECK: &str = "auto_join";
/// Limits of the pause between two rounds. It grows with the time spent waiting.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A reason for waiting is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// A backup store that has forbidden a new cluster is listed again after this time.
const STORE_INTERVAL: Duration = Duration::from_secs(10);

/// Decides how the member starts, and changes the cluster if it joins. Returns the cluster to which it was added. If it bootstraps,
/// `config` describes the new cluster afterwards.
pub(super) async fn prepare(
    config: &mut Config,
    tls: &MemberTls,
    listeners: &mut Listeners,
    probes: &Probes,
) -> Result<Option<Joining>, StartError> {
    let Some(settings) = config.auto_join.clone() else { return Ok(None) };
    let (has_log, record) =
        with_files(config, |config| Ok((bootstrap::has_begun(config)?, record::read(config)?)))
            .await?;
    if has_log && !rejoins(config, &settings, record.as_ref()) {
        // The first start may have been killed before the WAL had the cluster's first entry.
        if let Some(Progress::Bootstrapping { token }) = record {
            bootstrap_alone(config, token);
        }
        return Ok(None);
    }

    enter(config, &settings, record, tls, listeners, probes).await
}

/// Gives up the data of a member that must not vote again, and adds it under a new id. Returns `None`, without any change, if the
/// settings do not allow that.
pub(super) async fn rejoin(
    config: &mut Config,
    tls: &MemberTls,
    listeners: &mut Listeners,
    probes: &Probes,
) -> Result<Option<Joining>, StartError> {
    let Some(settings) = config.auto_join.clone() else { return Ok(None) };
    if config.force_new_cluster
        || config.initial_cluster.iter().all(|(name, _)| *name == config.name)
        || settings.check_member(config).is_err()
        || (!settings.after_removal
            && matches!(with_files(config, record::read).await?, Some(Progress::Removed { .. })))
    {
        return Ok(None);
    }
    tracing::warn!("auto-join: this member replaces itself as soon as the others have a quorum");
    // Like a removed member, it moves its data aside, and never bootstraps.
    enter(config, &settings, Some(Progress::REMOVED), tls, listeners, probes).await
}

/// Waits until the member has joined or may bootstrap, and records which. Returns the same as [`prepare`].
async fn enter(
    config: &mut Config,
    settings: &AutoJoin,
    record: Option<Progress>,
    tls: &MemberTls,
    listeners: &mut Listeners,
    probes: &Probes,
) -> Result<Option<Joining>, StartError> {
    let mut newcomer = Newcomer::new(config, settings, &tls.dialler, record.as_ref())?;
    let waiting = Waiting::serve(std::mem::take(&mut listeners.peer), tls, newcomer.routes());
    let joined = tokio::select! {
        joined = newcomer.join(probes) => joined?,
        never = listen::turn_away(&listeners.client) => match never {},
    };
    let is_replacement =
        newcomer.joiner.predecessor_cluster.is_some() && !config.learner_serve_reads;
    waiting.stop().await;
    listeners.peer = listen::bind(&config.listen_peer_urls, config.socket_reuse_port).await?;

    let record = match &joined {
        Some(joined) => {
            config.initial_cluster_state = ClusterState::Existing;
            Progress::Learner { id: joined.member_id.0, is_replacement }
        }
        None => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let token = join::bootstrap_token(&config.initial_cluster_token, now.as_nanos());
            tracing::info!("auto-join: no other member has data; bootstrapping a new cluster");
            bootstrap_alone(config, token.clone());
            Progress::Bootstrapping { token }
        }
    };
    with_files(config, move |config| record::write(config, &record)).await?;
    Ok(joined)
}

/// Finds out whether the member would bootstrap ([`Verdict::New`]), join or finish joining ([`Verdict::Added`]), or start from its
/// data ([`Verdict::Started`]). Changes nothing in the cluster. The probes are answered until `report` returns.
///
/// # Errors
/// The settings, the certificates or the data directory cannot be used, or a listener cannot be opened.
pub async fn ask_auto_join(
    config: &Config,
    settings: &AutoJoin,
    restore: Option<PlannedRestore>,
    report: impl AsyncFnOnce(Verdict),
) -> Result<(), StartError> {
    // These calls read files, but nothing is served yet.
    let record = record::read(config)?;
    if config.has_log() && !rejoins(config, settings, record.as_ref()) {
        let is_joining =
            matches!(record, Some(Progress::Learner { .. })) && !config.force_new_cluster;
        report(match (is_joining, &settings.password) {
            (false, _) => Verdict::Started,
            (true, None) => Verdict::Added,
            (true, Some(_)) => Verdict::AddedWithoutAuth,
        })
        .await;
        return Ok(());
    }
    let tls = MemberTls::load(config)?;
    let mut newcomer = Newcomer::new(config, settings, &tls.dialler, record.as_ref())?;
    newcomer.restore = restore;
    if newcomer.joiner.status.first != config.name && settings.password.is_none() {
        report(Verdict::Added).await;
        return Ok(());
    }
    let reuse_port = config.socket_reuse_port;
    let listeners = listen::bind(&config.listen_peer_urls, reuse_port).await?;
    let peers = Waiting::serve(listeners, &tls, newcomer.routes());
    let listeners = listen::bind(&config.listen_metrics_urls, reuse_port).await?;
    let probes = Probes::serve(listeners, config, &tls, &memory::Budget::new(config.memory_limit));
    let found = newcomer.find_quorum(&probes).await;
    peers.stop().await;
    if found.is_some() {
        let may_be_open = settings.password.is_some() && !newcomer.requests.has_auth().await;
        probes.set_reason(CHECK, "joining the cluster");
        report(if may_be_open { Verdict::AddedWithoutAuth } else { Verdict::Added }).await;
        return Ok(());
    }
    probes.set_reason(CHECK, "preparing a new cluster");
    report(Verdict::New).await;
    Ok(())
}

/// Completes the work that the record names: waits until the member has started, and promotes it if it joined as a learner.
pub(super) async fn finish(
    server: Arc<Server>,
    config: Config,
    dialler: Dialler,
    lock: RecordLock,
) {
    let config = &config;
    let finished = async {
        // Whatever the record says, it is about the old cluster.
        if config.force_new_cluster {
            with_files(config, start_files::clear_guard).await?;
            return with_files(config, record::clear).await;
        }
        let Some(settings) = &config.auto_join else {
            wait_until_published(&server).await;
            return with_files(config, start_files::clear_guard).await;
        };
        match with_files(config, record::read).await? {
            None => {}
            Some(Progress::Removed { is_confirmed: true }) => return Ok(()),
            // This record may have replaced that of a learner.
            Some(Progress::Removed { is_confirmed: false }) => {
                let mut requests = Requests::new(config, settings, &dialler);
                if !is_still_member(&server, &mut requests).await
                    || !promote(&server, requests).await
                {
                    return Ok(());
                }
            }
            Some(Progress::Learner { id, is_replacement }) if id == server.local.member_id.0 => {
                let is_counted = is_replacement && config.auto_join_replace_interval.is_some();
                server.jobs.send_modify(|jobs| jobs.is_recent_replacement = is_counted);
                if !promote(&server, Requests::new(config, settings, &dialler)).await {
                    return Ok(());
                }
            }
            Some(Progress::Bootstrapping { .. } | Progress::Learner { .. }) => {
                wait_until_published(&server).await;
            }
        }
        with_files(config, start_files::clear_guard).await?;
        with_files(config, move |config| lock.clear_unless_removed(config)).await
    };
    if let Err::<(), StartError>(error) = finished.await {
        tracing::error!(
            ?error,
            "auto-join: failed to read or delete its file in the data directory"
        );
    }
    sleep(config.auto_join_replace_interval.unwrap_or_default()).await;
    server.jobs.send_modify(|jobs| jobs.is_recent_replacement = false);
}

/// Warns whenever the list of the member that may bootstrap lacks further voters. `config` is from before [`prepare`].
pub(super) async fn watch_initial_cluster(server: Arc<Server>, config: Config) {
    let may_bootstrap = may_bootstrap(&config)
        && config.initial_cluster.first().is_some_and(|(name, _)| *name == config.name);
    let listed: Vec<String> =
        config.initial_cluster.iter().flat_map(|(_, urls)| urls).map(ToString::to_string).collect();
    let (mut changes, mut logged) = (server.cluster.changes(), Vec::new());
    changes.mark_changed();
    while may_bootstrap && changes.changed().await.is_ok() {
        let missing = join::unlisted_voters(&listed, server.cluster.get().membership.members());
        if missing.iter().any(|entry| !logged.contains(entry)) {
            tracing::warn!(
                missing = missing.join(","),
                "auto-join: --initial-cluster lacks voters. If this member loses its data while they are down, it may bootstrap a second \
                 cluster. Add them before its next start, or set --initial-cluster-state=existing"
            );
        }
        logged = missing;
    }
}

/// Records that the member was removed, and says what its next start does.
pub(super) async fn record_removal(config: &Config, lock: RecordLock) {
    let Some(settings) = &config.auto_join else { return };
    if let Err(error) = with_files(config, move |config| lock.write_removed(config)).await {
        tracing::error!(?error, "auto-join: failed to record the removal");
    }
    if settings.after_removal {
        tracing::warn!(
            "auto-join: at its next start, this member joins again if --initial-cluster and --auto-join-only still name it"
        );
    } else {
        tracing::warn!(
            "auto-join: a removed member stays removed. To join again, move its data away, or start it with \
             --auto-join-after-removal"
        );
    }
}

/// Returns true if the settings let `--auto-join` create a cluster.
fn may_bootstrap(config: &Config) -> bool {
    config.initial_cluster_state != ClusterState::Existing
        && config.auto_join.as_ref().is_some_and(|settings| settings.may_bootstrap)
}

/// Returns true if a member with a WAL gives up its data and joins again.
fn rejoins(config: &Config, settings: &AutoJoin, record: Option<&Progress>) -> bool {
    record == Some(&Progress::REMOVED)
        && settings.after_removal
        && !config.force_new_cluster
        && settings.check_member(config).is_ok()
}

fn bootstrap_alone(config: &mut Config, token: String) {
    config.initial_cluster =
        vec![(config.name.clone(), config.initial_advertise_peer_urls.clone())];
    config.initial_cluster_state = ClusterState::New;
    config.initial_cluster_token = token;
}

/// Runs a function that reads or writes the member's files on a thread that may block.
async fn with_files<T: Send + 'static>(
    config: &Config,
    work: impl FnOnce(&Config) -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    let config = config.clone();
    run_blocking(move || work(&config)).await
}

/// A member that has no usable data.
struct Newcomer<'a> {
    config: &'a Config,
    joiner: Joiner,
    /// The member's directory has data from an earlier membership.
    has_data_to_move: bool,
    requests: Requests<'a>,
    dials: watch::Sender<Dials>,
    rounds: Rounds,
    /// The source of the new cluster's data, if this member bootstraps.
    restore: Option<PlannedRestore>,
    /// When and why the backup store last forbade a new cluster.
    store_refusal: Option<(Instant, Wait)>,
}

impl<'a> Newcomer<'a> {
    fn new(
        config: &'a Config,
        settings: &'a AutoJoin,
        dialler: &Dialler,
        record: Option<&Progress>,
    ) -> Result<Self, StartError> {
        settings.check_member(config).map_err(|why| StartError::System {
            what: "--auto-join",
            source: io::Error::other(why),
        })?;
        let has_data_to_move = match record {
            Some(Progress::Removed { .. }) => true,
            Some(Progress::Bootstrapping { .. } | Progress::Learner { .. }) => false,
            // The WAL is lost. A start with `--auto-join` writes the record before it creates a database.
            None => config.db_path().exists(),
        };
        let has_old_data = has_data_to_move || record::has_old_data(config);
        let joiner = Joiner {
            status: JoinerStatus {
                name: config.name.clone(),
                first: config
                    .initial_cluster
                    .first()
                    .map(|(name, _)| name.clone())
                    .unwrap_or_default(),
                token: config.initial_cluster_token.clone(),
                process: rand::random(),
                has_old_data,
            },
            peer_urls: config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
            may_bootstrap: may_bootstrap(config),
            learners_max: config.max_learners,
            predecessor_cluster: None,
        };
        let requests = Requests::new(config, settings, dialler);
        Ok(Self {
            config,
            joiner,
            has_data_to_move,
            requests,
            dials: watch::Sender::new(Dials::new(config.election)),
            rounds: Rounds::new(),
            restore: None,
            store_refusal: None,
        })
    }

    /// Responds to all requests of peers with status 503 and the [`JoinerStatus`]. For members without `--auto-join`, this one is down.
    fn routes(&self) -> Router {
        let response =
            (StatusCode::SERVICE_UNAVAILABLE, serde_json::json!(self.joiner.status).to_string());
        let (dials, begun) = (self.dials.clone(), self.rounds.begun);
        Router::new().fallback(move |headers: HeaderMap| {
            if let Some(cluster_id) = id_header(&headers, peer::CLUSTER_ID) {
                let stream =
                    id_header(&headers, "x-server-from").zip(id_header(&headers, "x-raft-to"));
                dials.send_modify(|dials| {
                    dials.record(Dial { cluster_id, stream }, begun.elapsed())
                });
            }
            std::future::ready(response.clone())
        })
    }

    /// Waits until a cluster with a quorum has listed its members. Returns `None` if this member is to bootstrap.
    async fn find_quorum(&mut self, probes: &Probes) -> Option<(Cluster, Vec<Member>)> {
        probes.set_reason(CHECK, "looking for the cluster");
        loop {
            let found = join::survey(&self.joiner, &self.requests.ask_peers().await);
            let wait = match found {
                Ok(Found::NoCluster) => match self.check_no_other_cluster().await {
                    Ok(()) => return None,
                    Err(wait) => wait,
                },
                Ok(Found::Cluster(cluster)) => match self.requests.list(&cluster).await {
                    Ok(members) => return Some((cluster, members)),
                    Err(wait) => wait,
                },
                Err(wait) => wait,
            };
            probes.set_reason(CHECK, &wait.to_string());
            self.rounds.pause(&wait).await;
        }
    }

    /// Checks for a cluster that the listed members do not show: one that dials this member, or one that has left backups.
    async fn check_no_other_cluster(&mut self) -> Result<(), Wait> {
        self.check_not_dialled()?;
        if let Some((time, wait)) = &self.store_refusal
            && time.elapsed() < STORE_INTERVAL
        {
            return Err(wait.clone());
        }
        if let Err(why) = earlier_cluster::check_none(self.config, self.restore.as_ref()).await {
            let wait = Wait::Refused(why);
            self.store_refusal = Some((Instant::now(), wait.clone()));
            return Err(wait);
        }
        // The listing can take a minute.
        self.check_not_dialled()
    }

    fn check_not_dialled(&self) -> Result<(), Wait> {
        self.dials.borrow().check_none(self.rounds.begun.elapsed())
    }

    /// Returns when the member was added as a learner, or with `None` if it is to bootstrap.
    async fn join(&mut self, probes: &Probes) -> Result<Option<Joining>, StartError> {
        while let Some((cluster, members)) = self.find_quorum(probes).await {
            let changed = match self.plan_change(&cluster, &members).await {
                Ok((Change::Remove(id), _)) => {
                    self.joiner.predecessor_cluster = Some(cluster.id);
                    self.requests.remove(id).await.map(|()| None)
                }
                Ok((Change::Add, version)) => {
                    // Only now, because a cluster with a quorum has newer data than any copy here.
                    if std::mem::take(&mut self.has_data_to_move) {
                        with_files(self.config, record::move_data_aside).await?;
                    }
                    let added = self.requests.add(&self.joiner.peer_urls).await;
                    added.map(|(id, members)| {
                        let (cluster_id, member_id) = (ClusterId(cluster.id), MemberId(id));
                        Some(Joining { cluster_id, member_id, members, version })
                    })
                }
                Err(wait) => Err(wait),
            };
            match changed {
                Ok(Some(joining)) => return Ok(Some(joining)),
                Ok(None) => {}
                Err(wait) => {
                    let wait = join::explain_refusal(wait, &self.joiner, &cluster, &members);
                    probes.set_reason(CHECK, &wait.to_string());
                    self.rounds.pause(&wait).await;
                }
            }
        }
        Ok(None)
    }

    /// Returns the next change, and the version to emulate. A member that could not run in the cluster changes nothing.
    async fn plan_change(
        &self,
        cluster: &Cluster,
        members: &[Member],
    ) -> Result<(Change, machine::Version), Wait> {
        let mut running = self.config.clone();
        running.initial_cluster.retain(|(name, _)| cluster.running.contains(name));
        let client = self.requests.peer_client();
        let current = joining::find_current_peer(&running, client).await;
        let version = joining::ask_version(&running, client, current).await;
        let version = version.map_err(|error| Wait::Refused(error.to_string()))?;
        let learners_max = if version.has_learners_max() { self.joiner.learners_max } else { 1 };
        let dials = self.dials.borrow().recent(self.rounds.begun.elapsed());
        let joiner = Joiner { learners_max, ..self.joiner.clone() };
        Ok((join::next_change(&joiner, cluster, members, &dials)?, version))
    }
}

/// Checks a removal that an earlier release has recorded. Returns true once a quorum serves this member, and stops the member if the
/// cluster does not list it, or has been replaced.
async fn is_still_member(server: &Server, requests: &mut Requests<'_>) -> bool {
    tracing::warn!(
        "auto-join: an earlier release has recorded a removal of this member, which may be wrong. It starts with its data, and asks the cluster"
    );
    let mut rounds = Rounds::new();
    while !is_replaced(server, requests).await {
        if server.raft.linearizable().await.is_ok() {
            return true;
        }
        match is_listed(server, requests).await {
            Ok(true) => rounds.pause(&Wait::CatchingUp).await,
            Ok(false) => break,
            Err(wait) => rounds.pause(&wait).await,
        }
    }
    server.peers.removed();
    false
}

/// Returns whether a listed member serves in another cluster, which has reached this member's revision. The operator has then recovered or
/// restored the cluster. One that has started empty does not count.
async fn is_replaced(server: &Server, requests: &mut Requests<'_>) -> bool {
    let peers = requests.ask_peers().await;
    let mut ids = peers.iter().filter_map(recovery::cluster_of).map(|(id, _)| id);
    let Some(id) = ids.find(|id| *id != server.local.cluster_id.0) else { return false };
    let Ok(other) = join::find_own_cluster(&server.config.name, id, &peers) else { return false };
    let revision = requests.confirm_quorum(&other).await.ok().and_then(|quorum| quorum.revision);
    revision >= Some(server.storage.store.current_revision())
}

/// Returns whether the linearizable member list of this member's cluster has it.
async fn is_listed(server: &Server, requests: &mut Requests<'_>) -> Result<bool, Wait> {
    let peers = requests.ask_peers().await;
    let cluster = join::find_own_cluster(&server.config.name, server.local.cluster_id.0, &peers)?;
    Ok(requests.list(&cluster).await?.iter().any(|member| member.id == server.local.member_id.0))
}

/// Asks for this learner's promotion until it is a voter; a learner that serves reads only waits until it has caught up. Returns false
/// if it was removed instead.
async fn promote(server: &Server, mut requests: Requests<'_>) -> bool {
    let id = server.local.member_id.0;
    let mut rounds = Rounds::new();
    let stays_a_learner = server.config.learner_serve_reads;
    while own_row(server).is_none_or(|row| row.is_learner) {
        let attempt = async {
            // The leader's own check would accept a learner that lacks a tenth of the log.
            let is_published = own_row(server).is_some_and(|row| !row.name.is_empty());
            let has_caught_up = is_published && server.raft.linearizable().await.is_ok();
            if !is_listed(server, &mut requests).await? {
                return Ok(false);
            }
            if !has_caught_up {
                return Err(Wait::CatchingUp);
            }
            if !stays_a_learner {
                if let Some(reason) = server.status().objection(Duty::BePromoted) {
                    return Err(Wait::Unfit(reason));
                }
                requests.promote(id).await?;
            }
            Ok(true)
        };
        match attempt.await {
            Ok(true) if stays_a_learner => {
                tracing::info!(
                    "auto-join: this member stays a learner, because of --learner-serve-reads"
                );
                return true;
            }
            // This member applies its promotion a moment later.
            Ok(true) => sleep(PAUSE_MIN).await,
            // A learner that has received no entries knows no peer that could tell it.
            Ok(false) => {
                server.peers.removed();
                return false;
            }
            Err(wait) => rounds.pause(&wait).await,
        }
    }
    tracing::info!(local_member_id = %MemberId(id), "auto-join: this member is a voter now");
    true
}

async fn wait_until_published(server: &Server) {
    while own_row(server).is_none_or(|row| row.name.is_empty()) {
        sleep(PAUSE_MIN).await;
    }
}

/// Returns this member as it has applied the membership.
fn own_row(server: &Server) -> Option<Member> {
    server.cluster.get().membership.member(server.local.member_id.0).cloned()
}

/// Paces the rounds, and logs why they go on.
struct Rounds {
    begun: Instant,
    /// The reasons that were logged within the last [`LOG_INTERVAL`].
    logged: Vec<(Instant, Wait)>,
}

impl Rounds {
    fn new() -> Self {
        Self { begun: Instant::now(), logged: Vec::new() }
    }

    async fn pause(&mut self, wait: &Wait) {
        self.logged.retain(|(time, _)| time.elapsed() < LOG_INTERVAL);
        if self.logged.iter().all(|(_, logged)| logged != wait) {
            tracing::warn!(reason = %wait, "auto-join: waiting");
            self.logged.push((Instant::now(), wait.clone()));
        }
        // Each failed login costs the other member a bcrypt hash.
        let is_login = matches!(wait, Wait::Credentials(_));
        let pause = if is_login { PAUSE_MAX } else { self.begun.elapsed() / 50 };
        sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
