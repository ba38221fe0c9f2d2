//! Serves the peer and metrics listeners of a member that has not opened its data directory yet.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse as _;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::http::call_router::CallRouter;
use crate::listen::{self, GrpcOptions, Listener, Traffic};
use crate::member::tls_setup::MemberTls;

/// The running listeners. Dropping this closes them.
pub(super) struct Waiting {
    /// Name of the readiness check that fails.
    check: &'static str,
    tls: MemberTls,
    options: GrpcOptions,
    /// The body of a failed readiness probe.
    reason: watch::Sender<String>,
    /// Never set: the listeners are aborted instead, so that no idle connection delays the start.
    stopping: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

impl Waiting {
    pub(super) fn new(config: &Config, tls: &MemberTls, check: &'static str) -> Self {
        Self {
            check,
            tls: tls.clone(),
            options: GrpcOptions::of(config, &memory::Budget::new(config.memory_limit)),
            reason: watch::Sender::new("looking for the cluster".to_owned()),
            stopping: watch::Sender::new(false),
            listeners: JoinSet::new(),
        }
    }

    pub(super) fn serve_peers(&mut self, listeners: Vec<Listener>, routes: Router) {
        for listener in listeners {
            let (socket, tls) = listener.into_parts(self.tls.peers.as_ref());
            let stopping = self.stopping.subscribe();
            self.listeners.spawn(peer::serve(socket, tls, routes.clone(), None, stopping));
        }
    }

    /// Passes liveness probes, since a restart would not help, and fails all other requests.
    pub(super) fn serve_probes(&mut self, listeners: Vec<Listener>) {
        let (check, reason) = (self.check, self.reason.subscribe());
        let router = CallRouter::new(None, move |request: Request| {
            let response = match request.uri().path() {
                "/livez" | "/livez/serializable_read" => (StatusCode::OK, "ok\n".to_owned()),
                _ => {
                    let text = format!("[-]{check} failed: {}\n", *reason.borrow());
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

/// Returns the ID in a header of another member.
pub(super) fn id_header(headers: &HeaderMap, name: &str) -> Option<u64> {
    u64::from_str_radix(headers.get(name)?.to_str().ok()?, 16).ok()
}
