//! Serves the peer and metrics listeners of a member that has not opened its data directory yet.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::plan::Greeting;
use super::requests::cluster_id;
use crate::config::Config;
use crate::http::call_router::CallRouter;
use crate::listen::{self, GrpcOptions, Listener, Traffic};
use crate::member::tls_setup::MemberTls;

/// The cluster of the latest raft request to the peer port, and its time.
pub(super) type Dialled = watch::Sender<Option<(u64, Instant)>>;

/// The running listeners. Dropping this closes them.
pub(super) struct Waiting {
    tls: MemberTls,
    options: GrpcOptions,
    /// The body of a failed readiness probe.
    reason: watch::Sender<String>,
    /// Never set: the listeners are aborted instead, so that no idle connection delays the start.
    stopping: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

impl Waiting {
    pub(super) fn new(config: &Config, tls: &MemberTls) -> Self {
        Self {
            tls: tls.clone(),
            options: GrpcOptions::of(config, &memory::Budget::new(config.memory_limit)),
            reason: watch::Sender::new("looking for the cluster".to_owned()),
            stopping: watch::Sender::new(false),
            listeners: JoinSet::new(),
        }
    }

    /// Responds to all requests of peers with status 503 and the greeting. For members without `--auto-join`, this one is down.
    pub(super) fn serve_peers(
        &mut self,
        listeners: Vec<Listener>,
        greeting: &Greeting,
        dialled: &Dialled,
    ) {
        let response = (StatusCode::SERVICE_UNAVAILABLE, serde_json::json!(greeting).to_string());
        let dialled = dialled.clone();
        let routes = Router::new().fallback(move |headers: HeaderMap| {
            if let Some(id) = cluster_id(&headers) {
                dialled.send_replace(Some((id, Instant::now())));
            }
            std::future::ready(response.clone())
        });
        for listener in listeners {
            let (socket, tls) = listener.into_parts(self.tls.peers.as_ref());
            let stopping = self.stopping.subscribe();
            self.listeners.spawn(peer::serve(socket, tls, routes.clone(), None, stopping));
        }
    }

    /// Passes liveness probes, since a restart would not help, and fails all other requests.
    pub(super) fn serve_probes(&mut self, listeners: Vec<Listener>) {
        let reason = self.reason.subscribe();
        let router = CallRouter::new(None, move |request: Request| {
            let response = match request.uri().path() {
                "/livez" | "/livez/serializable_read" => (StatusCode::OK, "ok\n".to_owned()),
                _ => {
                    let text = format!("[-]auto_join failed: {}\n", *reason.borrow());
                    (StatusCode::SERVICE_UNAVAILABLE, text)
                }
            };
            std::future::ready(response.into_response())
        });
        for listener in listeners {
            let (tls, router) = (self.tls.clients.clone(), router.clone());
            let (options, stopping) = (self.options.clone(), self.stopping.subscribe());
            self.listeners.spawn(async move {
                listen::serve(listener, Traffic::Metrics, tls.as_ref(), router, options, stopping)
                    .await;
            });
        }
    }

    pub(super) fn set_reason(&self, reason: String) {
        self.reason.send_replace(reason);
    }

    /// Closes the listeners. Their addresses are free when this returns.
    pub(super) async fn stop(mut self) {
        self.listeners.shutdown().await;
    }
}
