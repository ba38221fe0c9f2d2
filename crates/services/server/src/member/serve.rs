//! Starts to serve a member's listeners: those for peers and metrics at once, those for clients when the member is ready.

use std::pin::pin;
use std::sync::Arc;

use inbound::descriptors::Reserve;
use tls::{Acceptor, Socket};
use tokio::sync::mpsc;

use super::probes::Probes;
use super::tls_setup::MemberTls;
use super::{Member, publish};
use crate::driver::watching::Watching;
use crate::http::call_router::CallRouter;
use crate::http::{self, peer_port};
use crate::listen::{self, Listener, Port, Traffic};
use crate::observe::log_format;
use crate::ops;
use crate::tasks::cluster_version;

/// gRPC clients that the peer ports have passed on and that are not served yet. More wait at the peer ports, within their limits.
const GRPC_CLIENTS_WAITING_MAX: usize = 64;

/// File descriptors for a member's files besides `--max-wals` segments: further WAL segments, the database, snapshots,
/// defragmentation, backups and logs; also its listeners and event queues.
const FILE_DESCRIPTORS: u16 = 64;
/// File descriptors for the connections that the transport dials: up to eight for each peer, and the batches of keep-alives.
const DIALLED_DESCRIPTORS: u16 = 48 + peer::renewals::IN_FLIGHT_MAX;

/// The listeners of a member, except those of [`Probes`].
#[derive(Debug)]
pub(super) struct Listeners {
    pub(super) peer: Vec<Listener>,
    pub(super) client: Vec<Listener>,
    /// If there are any, `client` serves only gRPC.
    pub(super) http: Vec<Listener>,
}

/// The listeners for clients, and everything that is needed to serve them. Until then, connections wait in the kernel's queue.
#[derive(Debug)]
pub(super) struct ClientListeners {
    client: Vec<Port>,
    http: Vec<Port>,
    /// gRPC clients that connected to a peer port.
    from_peer_ports: mpsc::Receiver<Socket>,
    tls: Option<Acceptor>,
    watching: Arc<Watching>,
}

impl Member {
    /// Serves peers and metrics, and keeps the other listeners for [`Member::ready`].
    pub(super) fn serve(
        &mut self,
        listeners: Listeners,
        probes: &mut Probes,
        tls: MemberTls,
        watching: Arc<Watching>,
    ) {
        let Listeners { peer, client, http } = listeners;
        // Serve metrics before there is a leader: they help to find out why there is none. The member has no other listener yet.
        (self.listeners, self.stopping.others) =
            probes.hand_over(http::metrics_router(&self.server, &watching));
        let config = &self.server.config;
        tracing::info!(
            local_member_id = %self.server.local.member_id,
            initial_advertise_peer_urls = ?log_format::urls(&config.initial_advertise_peer_urls),
            listen_peer_urls = ?log_format::urls(&config.listen_peer_urls),
            advertise_client_urls = ?log_format::urls(&config.advertise_client_urls),
            listen_client_urls = ?log_format::urls(&config.listen_client_urls),
            listen_metrics_urls = ?log_format::urls(&config.listen_metrics_urls),
            "now serving peer/client/metrics"
        );
        let from_peer_ports = self.serve_peers(peer, tls.peers.as_ref());
        let [client, http] = [client, http].map(|all| all.into_iter().map(Port::from).collect());
        self.client_listeners =
            Some(ClientListeners { client, http, from_peer_ports, tls: tls.clients, watching });
    }

    /// Publishes the member's name and URLs to its cluster, and then starts to serve clients. Without a quorum, this waits for ever.
    /// A quarantined member serves its probes at once, and publishes after its repair.
    ///
    /// Returns false if the member fails, is removed first, or finds a separate cluster after a recovery. [`Member::stopped`] then returns at once.
    pub async fn ready(&mut self) -> bool {
        let server = Arc::clone(&self.server);
        let mut published = pin!(async {
            publish::publish(&server).await;
            cluster_version::settled(&server).await;
            super::rivals::check(&server).await
        });
        let mut refusing = server.health.refuses_clients.changes();
        loop {
            // A member without disk space cannot publish, and must not let connections wait for that.
            if *refusing.borrow_and_update()
                && let Some(ClientListeners { client, http, .. }) = &mut self.client_listeners
            {
                client.iter_mut().chain(http).for_each(Port::close);
            }
            tokio::select! {
                biased;
                stopped = self.stopped() => {
                    self.failure = stopped.err();
                    return false;
                }
                checked = &mut published => {
                    let Err(rival) = checked else { break };
                    self.failure = Some(crate::driver::Failure { stage: "start", cause: rival.into() });
                    return false;
                }
                () = server.health.quarantined.wait_for(true) => {
                    self.tasks.spawn(publish::after_quarantine(Arc::clone(&server)));
                    break;
                }
                Ok(()) = refusing.changed() => {}
            }
        }
        server.jobs.send_modify(|jobs| jobs.is_starting = false);
        if let Some(listeners) = self.client_listeners.take() {
            tracing::info!("ready to serve client requests");
            ops::maintenance::log_serving();
            self.serve_clients(listeners);
        }
        true
    }

    /// Serves the peer ports. Returns the gRPC clients that connect to them, if the emulated version serves those.
    fn serve_peers(
        &mut self,
        listeners: Vec<Listener>,
        tls: Option<&Acceptor>,
    ) -> mpsc::Receiver<Socket> {
        let mut routes = peer_port::routes(&self.server);
        if let Some(transport) = self.server.peers.transport() {
            routes = routes.merge(transport.routes());
        }
        let (http2, grpc_clients) = mpsc::channel(GRPC_CLIENTS_WAITING_MAX);
        let http2 = peer_port::serves_grpc(&self.server, tls.is_some()).then_some(http2);
        let segments = u16::try_from(self.server.config.max_wals).unwrap_or(u16::MAX);
        let reserve = Reserve::new(segments.saturating_add(FILE_DESCRIPTORS + DIALLED_DESCRIPTORS));
        for listener in listeners {
            let reserve = reserve.clone();
            let address = listener.address();
            tracing::info!(address, "serving peer traffic");
            let (listener, tls) = listener.into_parts(tls);
            let (routes, http2) = (routes.clone(), http2.clone());
            let timeouts = self.server.config.peer_timeouts;
            let mut stopping = self.stopping.subscribe();
            self.listeners.spawn(async move {
                let serving = peer::serve(timeouts, listener, tls, routes, http2, stopping.clone());
                let stopped = async {
                    // An error means that the member is gone, so it has stopped too.
                    let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
                    tracing::info!(address, "stopping serving peer traffic");
                };
                tokio::join!(serving, stopped);
                // The peer ports close after the client ports, so no client can take the reserve now.
                drop(reserve);
                tracing::info!(address, "stopped serving peer traffic");
            });
        }
        grpc_clients
    }

    fn serve_clients(&mut self, listeners: ClientListeners) {
        let ClientListeners { client, http, from_peer_ports, tls, watching } = listeners;
        let routes = http::ClientRoutes::new(&self.server, &watching);
        if http.is_empty() {
            self.listen(client, Traffic::All, tls.as_ref(), &routes.all());
        } else {
            self.listen(http, Traffic::Http, tls.as_ref(), &routes.without_grpc());
            self.listen(client, Traffic::Grpc, tls.as_ref(), &routes.without_http());
        }
        self.listeners.spawn(listen::serve_on_peer_port(
            from_peer_ports,
            routes.of_peer_port(),
            self.connection_options(),
            self.stopping.clients.subscribe(),
        ));
    }

    /// Serves these routes on these client listeners until the member stops.
    pub(super) fn listen(
        &mut self,
        listeners: Vec<Port>,
        traffic: Traffic,
        tls: Option<&Acceptor>,
        call_router: &CallRouter,
    ) {
        for listener in listeners {
            let options = self.connection_options();
            let stopping = self.stopping.clients.subscribe();
            let call_router = call_router.clone();
            let tls = tls.cloned();
            self.listeners.spawn(async move {
                listen::serve(listener, traffic, tls.as_ref(), call_router, options, stopping)
                    .await;
            });
        }
    }

    pub(crate) fn connection_options(&self) -> listen::GrpcOptions {
        let mut options = listen::GrpcOptions::of(&self.server.config, &self.server.memory);
        options.refusing = self.server.health.refuses_clients.changes();
        options.quarantined = self.server.health.quarantined.changes();
        options
    }
}
