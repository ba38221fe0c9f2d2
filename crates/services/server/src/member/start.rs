//! The start of a member: binds its sockets, opens its data directory, and starts its threads.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use ::bootstrap::Origin;

use super::bootstrap::{self, StartError};
use super::probes::Probes;
use super::serve::Listeners;
use super::tls_setup::MemberTls;
use super::{Member, auto_join, joining, wal_damage};
use crate::access::Tokens;
use crate::config::AuditOutputs;
use crate::config::{ClusterState, Config, Url};
use crate::listen::{self, Listener};
use crate::observe::{log_format, traces};
use crate::ops::reload;
use crate::tasks::corruption;

/// A member that has bound its sockets, and has not opened its data directory yet.
#[derive(Debug)]
pub struct BoundMember {
    config: Config,
    tls: MemberTls,
    tokens: Tokens,
    audit: AuditOutputs,
    listeners: Listeners,
    metrics: Vec<Listener>,
}

impl BoundMember {
    /// Loads keys and certificates, and binds all sockets. This comes first so that a port in use, for example, leaves no half-made
    /// data directory behind.
    ///
    /// # Errors
    /// The settings for tracing, tokens or TLS are invalid, or a socket cannot be bound.
    pub async fn bind(config: Config) -> Result<Self, StartError> {
        config.tracing.as_ref().map_or(Ok(()), traces::check)?;
        let own_config = config.clone();
        let (tls, tokens, audit) = run_blocking(move || {
            let tokens = Tokens::of_config(&own_config)?;
            for error in tokens.defects(&own_config) {
                tracing::warn!(error, "the JWT settings have a mistake");
            }
            let audit = reload::open_audit(&own_config).map_err(StartError::Audit)?;
            Ok((MemberTls::load(&own_config)?, tokens, audit))
        })
        .await?;
        tracing::info!(
            memory_limit_bytes = memory::Limits::new(config.memory_limit).total_bytes,
            "configuring memory limit"
        );
        tracing::info!(
            listen_peer_urls = ?log_format::urls(&config.listen_peer_urls),
            "configuring peer listeners"
        );
        let reuse_port = config.socket_reuse_port;
        let peer = listen::bind(&config.listen_peer_urls, reuse_port).await?;
        tracing::info!(
            listen_client_urls = ?log_format::urls(&config.listen_client_urls),
            "configuring client listeners"
        );
        let client = listen::bind(&config.listen_client_urls, reuse_port).await?;
        let http = listen::bind(&config.listen_client_http_urls, reuse_port).await?;
        let metrics = listen::bind(&config.listen_metrics_urls, reuse_port).await?;
        Ok(Self {
            config,
            tls,
            tokens,
            audit,
            listeners: Listeners { peer, client, http },
            metrics,
        })
    }

    /// Returns the URLs of the client listeners, with the bound ports in place of port 0.
    #[must_use]
    pub fn client_urls(&self) -> Vec<Url> {
        self.listeners.client.iter().map(Listener::bound_url).collect()
    }

    /// Returns the URLs of the peer listeners, with the bound ports in place of port 0.
    #[must_use]
    pub fn peer_urls(&self) -> Vec<Url> {
        self.listeners.peer.iter().map(Listener::bound_url).collect()
    }

    /// Returns the configuration, for settings that depend on the bound ports: the advertised URLs and the initial cluster.
    pub fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }

    /// Serves the probes, opens the data directory, starts the stages, and serves peers and metrics. Call [`Member::ready`] next.
    ///
    /// With `--auto-join`, a member without data first waits for its cluster, and adds itself. No client is served before this
    /// returns, so the process may end at any point, as in a crash.
    ///
    /// # Errors
    /// The configuration, the data directory and the cluster do not fit together.
    pub async fn start(mut self) -> Result<Member, StartError> {
        let memory = memory::Budget::new(self.config.memory_limit);
        let metrics = std::mem::take(&mut self.metrics);
        let mut probes = Probes::serve(metrics, &self.config, &self.tls, &memory);
        // Boxed, or each caller in an unoptimised build would have several copies on its stack.
        let started = Box::pin(self.start_with(memory, &mut probes)).await;
        probes.stop().await;
        started
    }

    async fn start_with(
        self,
        memory: memory::Budget,
        probes: &mut Probes,
    ) -> Result<Member, StartError> {
        let Self { config: configured, tls, tokens, audit, mut listeners, .. } = self;
        let own_config = configured.clone();
        let mut config = run_blocking(move || super::start_files::apply(&own_config)).await?;
        let joined = auto_join::prepare(&mut config, &tls, &mut listeners, probes).await?;
        let unix_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(0));
        let (parts, joining) = match open(&config, &tls.dialler, &listeners.peer, probes, joined)
            .await
        {
            Ok(opened) => opened,
            Err(StartError::Open(error)) if error.is_wal_damaged() => {
                let joined =
                    wal_damage::replace_member(error, &mut config, &tls, &mut listeners, probes)
                        .await?;
                open(&config, &tls.dialler, &listeners.peer, probes, Some(joined)).await?
            }
            Err(failure) => return Err(failure),
        };
        // A reset turns on `--auto-join` only for this join.
        let join_config = config.clone();
        config.auto_join.clone_from(&configured.auto_join);
        let resources = super::stages::Resources { memory, dialler: &tls.dialler, tokens };
        let (mut member, watching) =
            Member::start_stages(config, resources, parts, joining, unix_ms)?;
        reload::configure_audit(&member.server, &member.server.config, audit, None)
            .map_err(|source| StartError::System { what: "start the audit log", source })?;
        member.tasks.spawn(auto_join::finish(
            Arc::clone(&member.server),
            join_config,
            tls.dialler.clone(),
            member.record_lock.clone(),
        ));
        member
            .tasks
            .spawn(auto_join::watch_initial_cluster(Arc::clone(&member.server), configured));
        member.tasks.spawn(super::rivals::close_record(Arc::clone(&member.server)));
        if tls.clients.is_some() || tls.connector.is_some() {
            member
                .server
                .certificates
                .users
                .get_or_init(|| (tls.clients.clone(), tls.peers.clone(), tls.connector.clone()));
            member.tasks.spawn(crate::tasks::certificates::run(Arc::clone(&member.server)));
        }
        member.serve(listeners, probes, tls, watching);
        Ok(member)
    }
}

/// Opens the data directory. Before that, a new member asks the others about the cluster. Can take as long as another process has
/// locked the database.
///
/// New members that start together ask each other. None of them can answer before it has opened its directory, so until then they
/// turn each other away. Otherwise all would wait until their requests time out. The same holds for the initial corruption check.
async fn open(
    config: &Config,
    dialler: &peer::Dialler,
    peer_listeners: &[Listener],
    probes: &Probes,
    joined: Option<joining::Joining>,
) -> Result<(::bootstrap::Member, Option<joining::Joining>), StartError> {
    probes.set_reason("start", "opening the data directory");
    let own_config = config.clone();
    let has_begun = run_blocking(move || bootstrap::has_begun(&own_config)).await?;
    // Boxed, because an unoptimised build has a copy on the stack for each move.
    let opened = Box::pin(open_files(config, dialler, joined, has_begun));
    let is_founder = !has_begun && config.initial_cluster_state != ClusterState::Existing;
    let (parts, joining) =
        if is_founder { turning_away(peer_listeners, opened).await? } else { opened.await? };
    // After the restore of an old etcdctl, a peer may list the old members too.
    if matches!(&parts.origin, Origin::Restart(found) if found.is_just_restored && !found.had_old_members && !found.is_only_voter)
        && turning_away(peer_listeners, joining::is_known_to_peers(config, &parts, dialler)).await
    {
        return Err(StartError::RestoredTooEarly);
    }
    if has_begun && !config.force_new_cluster {
        let client = peer::PeerClient::new(dialler.clone());
        let members: Vec<_> = parts.machine.membership().members().cloned().collect();
        let check = super::old_peers::check(&client, parts.cluster_id, parts.member_id, &members);
        turning_away(peer_listeners, Box::pin(check)).await?;
    }
    if has_begun && config.initial_corrupt_check && parts.backend.damage().is_none() {
        let check = Box::pin(corruption::check_at_start(config, &parts, dialler));
        let checked = turning_away(peer_listeners, check).await;
        checked.inspect_err(|error| tracing::error!(%error, "checkInitialHashKV failed"))?;
    }
    Ok((parts, joining))
}

async fn turning_away<T>(listeners: &[Listener], work: impl Future<Output = T>) -> T {
    tokio::select! {
        result = work => result,
        never = listen::turn_away(listeners) => match never {},
    }
}

async fn open_files(
    config: &Config,
    dialler: &peer::Dialler,
    joined: Option<joining::Joining>,
    has_begun: bool,
) -> Result<(::bootstrap::Member, Option<joining::Joining>), StartError> {
    let joining = if has_begun || joined.is_some() {
        joined
    } else {
        joining::ask_members(config, dialler).await?
    };
    let own_config = config.clone();
    // Dropped with this future, which ends the thread's wait for the database lock.
    let waiting = Arc::new(());
    let waiter = Arc::downgrade(&waiting);
    let opening = run_blocking(move || {
        let is_cancelled = || waiter.strong_count() == 0;
        let parts = bootstrap::open(
            &own_config,
            joining.as_ref(),
            rand::random(),
            has_begun,
            is_cancelled,
        )?;
        super::origin::begin(&own_config, &parts, joining.is_some())?;
        Ok((parts, joining))
    });
    bootstrap::log_if_slow(opening, &config.db_path(), bootstrap::SLOW_OPEN).await
}

/// Runs a function that reads and writes files on a thread that may block.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| StartError::System {
        what: "open the data directory",
        source: std::io::Error::other(error),
    })?
}
