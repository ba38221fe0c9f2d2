//! A running member: how it starts, why it ends, and how it stops.

pub(crate) mod ask_peers;
pub(crate) mod bootstrap;
#[cfg(test)]
mod drain_tests;
#[cfg(test)]
pub(crate) mod faulty;
pub(crate) mod first_election;
pub(crate) mod joining;
#[cfg(test)]
mod one_way;
pub(crate) mod publish;
pub(crate) mod secure;
pub mod signal;
mod stages;
pub mod systemd;
#[cfg(test)]
mod tests;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod unconnected;
#[cfg(test)]
mod versions;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::access::Tokens;
use crate::config::{ClusterState, Config};
use crate::driver::Failure;
use crate::http;
use crate::http::call_router::CallRouter;
use crate::http::peer_port;
use crate::listen;
use crate::listen::{Listener, Traffic};
use crate::observe::log_format;
use crate::observe::traces;
use crate::ops;
use crate::pipeline::Work;
use crate::state::Server;
use crate::tasks::cluster_version;
use crate::tasks::corruption;
use crate::version::Version;
use bootstrap::StartError;
use secure::Secured;
use signal::{Stop, Stops};

/// Time that a removed member keeps running, so that the entry that removes it reaches the other members. One second, as in etcd.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// gRPC clients that the peer ports have passed on and that are not served yet. More wait at the peer ports, within their limits.
const GRPC_CLIENTS_WAITING_MAX: usize = 64;

/// Longest wait for calls in progress and unsent responses at a stop. With a leadership transfer and the last commit, a stop still fits
/// into the ten seconds after which Docker kills a container.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// Stops the listeners, in two steps.
#[derive(Debug, Default)]
struct Stopping {
    /// Set first. Each connection drops its receiver when it is drained.
    clients: watch::Sender<bool>,
    /// Listeners for peers and metrics, which the calls in progress still need.
    others: watch::Sender<bool>,
}

impl Stopping {
    /// Returns a receiver for the second step, after which the stages end.
    fn subscribe(&self) -> watch::Receiver<bool> {
        self.others.subscribe()
    }
}

/// A running member.
#[derive(Debug)]
pub struct Member {
    server: Arc<Server>,
    /// Threads of the stages, in the order in which they end.
    stages: Vec<JoinHandle<()>>,
    failures: mpsc::UnboundedReceiver<Failure>,
    tasks: JoinSet<()>,
    stopping: Stopping,
    listeners: JoinSet<()>,
    signals: Stops,
    /// Sends the spans of calls to the trace collector.
    exporter: Option<otlp::Exporter>,
    /// A reason to end that occurred during the start.
    pending: Option<End>,
}

/// The reason why a member ends.
#[derive(Debug)]
enum End {
    Signal(Stop),
    Failure(Failure),
    /// It was removed from its cluster.
    Removal,
}

impl std::fmt::Debug for Stops {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Stops")
    }
}

/// Why a running member ended without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A stage failed.
    #[error(transparent)]
    Stage(#[from] Failure),
}

impl Member {
    /// Starts a member. Returns when it serves clients, or when there is a reason to end before that.
    ///
    /// # Errors
    /// The configuration, the data directory and the cluster do not fit together, or a listener cannot be opened; or
    /// [`StartError::Signal`], if a signal asked for a stop before the data directory was open.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let mut signals = Stops::listen()
            .map_err(|source| StartError::System { what: "listen to signals", source })?;
        // Check this before anything is written: if a port is taken, for example, no half-made directory must remain.
        config.tracing.as_ref().map_or(Ok(()), traces::check)?;
        let own_config = config.clone();
        let (secured, tokens) = off_executor(move || {
            let tokens = Tokens::of(&own_config.auth_token, own_config.auth_token_ttl)?;
            Ok((Secured::of(&own_config)?, tokens))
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
        let peer_listeners = listen::bind(&config.listen_peer_urls, reuse_port).await?;
        tracing::info!(
            listen_client_urls = ?log_format::urls(&config.listen_client_urls),
            "configuring client listeners"
        );
        let client_listeners = listen::bind(&config.listen_client_urls, reuse_port).await?;
        let http_listeners = listen::bind(&config.listen_client_http_urls, reuse_port).await?;
        let metrics_listeners = listen::bind(&config.listen_metrics_urls, reuse_port).await?;

        let unix_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(0));
        let (parts, joining) = tokio::select! {
            opened = open(&config, &secured.dialler, &peer_listeners, unix_ms) => opened?,
            // Nothing is served yet, so the process may end at any point, as in a crash.
            signal = signals.next() => return Err(StartError::Signal(signal)),
        };
        let (mut member, watching) = Self::start_stages(
            config,
            (&secured.dialler, tokens),
            parts,
            joining,
            unix_ms,
            signals,
        )?;

        let mut peer_routes = peer_port::routes(&member.server);
        if let Some(transport) = member.server.peers.transport() {
            peer_routes = peer_routes.merge(transport.routes());
        }
        tracing::info!(
            local_member_id = format!("{:x}", member.server.local.member_id),
            initial_advertise_peer_urls = ?log_format::urls(&member.server.config.initial_advertise_peer_urls),
            listen_peer_urls = ?log_format::urls(&member.server.config.listen_peer_urls),
            advertise_client_urls = ?log_format::urls(&member.server.config.advertise_client_urls),
            listen_client_urls = ?log_format::urls(&member.server.config.listen_client_urls),
            listen_metrics_urls = ?log_format::urls(&member.server.config.listen_metrics_urls),
            "now serving peer/client/metrics"
        );
        let (http2, grpc_clients) = mpsc::channel(GRPC_CLIENTS_WAITING_MAX);
        let http2 =
            peer_port::serves_grpc(&member.server, secured.peers.is_some()).then_some(http2);
        for listener in peer_listeners {
            let address = listener.address();
            tracing::info!(address, "serving peer traffic");
            let (listener, tls) = listener.into_parts(secured.peers.as_ref());
            let (routes, http2) = (peer_routes.clone(), http2.clone());
            let timeouts = member.server.config.peer_timeouts;
            let mut stopping = member.stopping.subscribe();
            member.listeners.spawn(async move {
                let serving = peer::serve_with_timeouts(
                    timeouts,
                    listener,
                    tls,
                    routes,
                    http2,
                    stopping.clone(),
                );
                let stopped = async {
                    // An error means that the member is gone, so it has stopped too.
                    let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
                    tracing::info!(address, "stopping serving peer traffic");
                };
                tokio::join!(serving, stopped);
                tracing::info!(address, "stopped serving peer traffic");
            });
        }
        // Serve metrics before there is a leader: they help to find out why there is none.
        let metrics = http::metrics_router(&member.server, &watching);
        member.listen(metrics_listeners, Traffic::Metrics, &secured, &metrics);
        let published = async {
            publish::publish(&member.server).await;
            cluster_version::settled(&member.server).await;
        };
        // Without a quorum this can take forever. So it ends for the same reasons as a running member.
        let mut removal = member.server.peers.removal();
        tokio::select! {
            () = published => {
                tracing::info!("ready to serve client requests");
                ops::maintenance::log_serving();
            }
            signal = member.signals.next() => {
                member.pending = Some(End::Signal(signal));
                return Ok(member);
            }
            Some(failure) = member.failures.recv() => {
                member.pending = Some(End::Failure(failure));
                return Ok(member);
            }
            _ = removal.wait_for(|removed| *removed) => return Ok(member),
        }
        let routes = http::ClientRoutes::new(&member.server, &watching);
        if http_listeners.is_empty() {
            member.listen(client_listeners, Traffic::All, &secured, &routes.all());
        } else {
            member.listen(http_listeners, Traffic::Http, &secured, &routes.without_grpc());
            member.listen(client_listeners, Traffic::Grpc, &secured, &routes.without_http());
        }
        member.listeners.spawn(listen::serve_on_peer_port(
            grpc_clients,
            routes.of_peer_port(),
            member.connection_options(),
            member.stopping.clients.subscribe(),
        ));
        systemd::ready();
        if let Some(interval) = systemd::watchdog_interval() {
            member.tasks.spawn(systemd::watch(Arc::clone(&member.server), interval));
        }
        Ok(member)
    }

    /// Serves these routes on these listeners until the member stops.
    fn listen(
        &mut self,
        listeners: Vec<Listener>,
        traffic: Traffic,
        secured: &Secured,
        call_router: &CallRouter,
    ) {
        for listener in listeners {
            let options = self.connection_options();
            let stopping = match traffic {
                Traffic::All | Traffic::Grpc | Traffic::Http => self.stopping.clients.subscribe(),
                Traffic::Metrics => self.stopping.subscribe(),
            };
            let call_router = call_router.clone();
            let tls = secured.clients.clone();
            self.listeners.spawn(async move {
                listen::serve(listener, traffic, tls.as_ref(), call_router, options, stopping)
                    .await;
            });
        }
    }

    pub(crate) fn connection_options(&self) -> listen::GrpcOptions {
        listen::GrpcOptions::of(&self.server.config, &self.server.memory)
    }

    /// The etcd version that the member emulates.
    #[must_use]
    pub fn version(&self) -> Version {
        self.server.local.version
    }

    /// Runs until a signal asks for a stop, then stops cleanly. Returns `None` if the member stopped because it was removed.
    ///
    /// # Errors
    /// A stage failed: the member can no longer be trusted, and nothing more is committed.
    pub async fn run_until_stopped(mut self) -> Result<Option<Stop>, RunError> {
        match self.end().await {
            End::Signal(signal) => {
                tracing::info!(signal = signal.name(), "received signal; shutting down");
                self.shut_down().await?;
                Ok(Some(signal))
            }
            End::Failure(failure) => Err(failure.into()),
            End::Removal => {
                // If this member leads, it must still tell the others about the removal.
                tokio::time::sleep(REMOVAL_GRACE).await;
                tracing::error!(
                    local_member_id = format!("{:x}", self.server.local.member_id),
                    "this member was removed from the cluster: it stops, and its data directory cannot be used again"
                );
                self.shut_down().await?;
                Ok(None)
            }
        }
    }

    /// Waits for a reason to end.
    async fn end(&mut self) -> End {
        if let Some(end) = self.pending.take() {
            return end;
        }
        let mut removal = self.server.peers.removal();
        tokio::select! {
            biased;
            // Check for failures first: a failed member must not end as if it had only been asked to stop.
            Some(failure) = self.failures.recv() => End::Failure(failure),
            signal = self.signals.next() => End::Signal(signal),
            _ = removal.wait_for(|removed| *removed) => End::Removal,
        }
    }

    /// Transfers leadership to another member, so that the cluster does not have to wait for an election timeout.
    async fn yield_leadership(&self) {
        let known = self.server.cluster.get();
        let voters = known.membership.members().filter(|member| !member.is_learner).count();
        if !self.server.raft.status.is_leader() || voters < 2 {
            if voters == 1 {
                tracing::info!(
                    local_member_id = format!("{:x}", self.server.local.member_id),
                    current_leader_member_id = format!("{:x}", self.server.raft.status.leader().0),
                    "skipped leadership transfer for single voting member cluster"
                );
            }
            return;
        }
        let mut leadership = self.server.raft.status.leadership();
        self.server.pipeline.node.send_all([replica::Input::YieldLeadership.into()]);
        let handed_over = async {
            let status = &self.server.raft.status;
            while (status.is_leader() || status.leader() == raft::NodeId::NONE)
                && leadership.changed().await.is_ok()
            {}
        };
        match tokio::time::timeout(self.server.config.election, handed_over).await {
            Ok(()) => {
                tracing::info!("leadership transfer finished");
                // Proposals that followers have sent to this member meanwhile are still to be passed on to the new leader.
                tokio::time::sleep(self.server.config.heartbeat).await;
            }
            Err(_) => tracing::warn!("failed to transfer leadership in an election timeout"),
        }
    }

    /// Accepts no more calls, and waits until clients have the responses to those in progress. Watches, keep-alive streams and waiting
    /// locks go on until the stages end.
    async fn drain(&self) {
        self.stopping.clients.send_replace(true);
        if tokio::time::timeout(DRAIN_LIMIT, self.stopping.clients.closed()).await.is_err() {
            tracing::warn!(timeout = ?DRAIN_LIMIT, "stopping with client requests in progress");
        }
    }

    /// Stops serving clients, then ends the stages in the order of the data flow.
    ///
    /// # Errors
    /// A stage failed meanwhile, for example during the last commit. Everything else has ended nevertheless.
    async fn shut_down(mut self) -> Result<(), Failure> {
        let (name, data_dir) =
            (self.server.config.name.clone(), self.server.config.data_dir.clone());
        let advertise_peer_urls = log_format::urls(&self.server.config.initial_advertise_peer_urls);
        let advertise_client_urls = log_format::urls(&self.server.config.advertise_client_urls);
        tracing::info!(
            name,
            data_dir = %data_dir.display(),
            ?advertise_peer_urls,
            ?advertise_client_urls,
            "closing etcd server"
        );
        // Drain first: a leader drops proposals while it transfers leadership.
        self.drain().await;
        self.yield_leadership().await;
        self.stopping.others.send_replace(true);
        self.tasks.abort_all();
        if let Some(transport) = self.server.peers.transport() {
            transport.stop().await;
        }
        self.server.pipeline.node.send_all([Work::Node(::stages::node::Input::Stop)]);
        let stages = std::mem::take(&mut self.stages);
        // Ignore the results: a panic of a stage has ended the process, except in tests.
        let joined = tokio::task::spawn_blocking(move || {
            stages.into_iter().for_each(|stage| drop(stage.join()))
        });
        let _ = joined.await;
        self.server.pipeline.waiters.clear();
        self.listeners.shutdown().await;
        if let Some(exporter) = self.exporter.take() {
            exporter.shutdown(traces::SHUTDOWN_LIMIT).await;
        }
        // Conversations and tasks keep the database open.
        self.server.websocket_tasks.shutdown().await;
        self.tasks.shutdown().await;
        tracing::info!(
            name,
            data_dir = %data_dir.display(),
            ?advertise_peer_urls,
            ?advertise_client_urls,
            "closed etcd server"
        );
        self.failures.try_recv().map_or(Ok(()), Err)
    }
}

/// Opens the data directory. Before that, a new member asks the others about the cluster. Can take as long as another process has
/// locked the database.
///
/// New members that start together ask each other. None of them can answer before it has opened its directory, so until then they
/// turn each other away. Otherwise all would wait until their requests time out.
async fn open(
    config: &Config,
    dialler: &peer::Dialler,
    peer_listeners: &[Listener],
    seed: u64,
) -> Result<(::bootstrap::Member, Option<joining::Joining>), StartError> {
    let own_config = config.clone();
    let has_begun = off_executor(move || bootstrap::has_begun(&own_config)).await?;
    let opened = open_files(config, dialler, seed, has_begun);
    if has_begun || config.initial_cluster_state == ClusterState::Existing {
        return opened.await;
    }
    tokio::select! {
        opened = opened => opened,
        never = listen::turn_away(peer_listeners) => match never {},
    }
}

async fn open_files(
    config: &Config,
    dialler: &peer::Dialler,
    seed: u64,
    has_begun: bool,
) -> Result<(::bootstrap::Member, Option<joining::Joining>), StartError> {
    let joining = if has_begun { None } else { joining::ask_members(config, dialler).await? };
    let own_config = config.clone();
    let opening = off_executor(move || {
        Ok((bootstrap::open(&own_config, joining.as_ref(), seed, has_begun)?, joining))
    });
    let opened = bootstrap::log_if_slow(opening, &config.db_path(), bootstrap::SLOW_OPEN).await;
    let (parts, joining) = opened?;
    if has_begun && config.initial_corrupt_check {
        let checked = corruption::check_at_start(config, &parts, dialler).await;
        checked.inspect_err(|error| tracing::error!(%error, "checkInitialHashKV failed"))?;
    }
    Ok((parts, joining))
}

/// Runs a function that reads and writes files on a thread that may block. It is not a thread of the runtime, whose end would wait
/// for it, even if a signal has ended the start.
async fn off_executor<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    let failed = |source| StartError::System { what: "open the data directory", source };
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("start".to_owned())
        .spawn(move || {
            // Fails only if the start has ended, so that the result is not needed.
            let _ = sender.send(work());
        })
        .map_err(failed)?;
    result.await.map_err(|error| failed(std::io::Error::other(error)))?
}
