//! Serves the metrics listeners, from the beginning of a start until the member stops.
//!
//! A start can take long: it may wait for the cluster or for a repair, and then it reads the whole database. Meanwhile `/livez` passes,
//! since a restart would not help, and all other requests fail with the reason. The running member then takes over the listeners with
//! their connections. So `/livez` never pauses after its first response, which ends the startup probe of Kubernetes.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tower_service::Service as _;

use super::tls_setup::MemberTls;
use crate::config::Config;
use crate::http::call_router::CallRouter;
use crate::listen::{self, GrpcOptions, Listener, Traffic};

/// The running listeners. Dropping this closes them, unless a member has taken over.
pub(super) struct Probes {
    phase: watch::Sender<Phase>,
    stopping: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

#[derive(Clone)]
enum Phase {
    /// Has the body of a failed request.
    Starting(String),
    Running(CallRouter),
}

impl Probes {
    pub(super) fn serve(
        listeners: Vec<Listener>,
        config: &Config,
        tls: &MemberTls,
        memory: &memory::Budget,
    ) -> Self {
        let (phase, current) = watch::channel(Phase::starting("start", "the member is starting"));
        let router = CallRouter::new(None, move |request: Request| {
            let phase = current.borrow().clone();
            phase.respond(request)
        });
        let mut probes =
            Self { phase, stopping: watch::Sender::new(false), listeners: JoinSet::new() };
        for listener in listeners {
            let (tls, router) = (tls.clients.clone(), router.clone());
            let (options, stopping) =
                (GrpcOptions::of(config, memory), probes.stopping.subscribe());
            probes.listeners.spawn(async move {
                listen::serve(
                    listener.into(),
                    Traffic::Metrics,
                    tls.as_ref(),
                    router,
                    options,
                    stopping,
                )
                .await;
            });
        }
        probes
    }

    /// Sets the name of the readiness check that fails, and why it does.
    pub(super) fn set_reason(&self, check: &str, reason: &str) {
        self.phase.send_replace(Phase::starting(check, reason));
    }

    /// Sends all further requests to `router`. Returns the tasks of the listeners, and the sender that stops them.
    pub(super) fn hand_over(&mut self, router: CallRouter) -> (JoinSet<()>, watch::Sender<bool>) {
        self.phase.send_replace(Phase::Running(router));
        (std::mem::take(&mut self.listeners), self.stopping.clone())
    }

    /// Closes the listeners, unless a member has taken over. Their addresses are free when this returns.
    pub(super) async fn stop(mut self) {
        self.listeners.shutdown().await;
    }
}

impl Phase {
    fn starting(check: &str, reason: &str) -> Self {
        Self::Starting(format!("[-]{check} failed: {reason}\n"))
    }

    async fn respond(self, request: Request) -> Response {
        let is_liveness = matches!(request.uri().path(), "/livez" | "/livez/serializable_read");
        match self {
            Self::Starting(_) if is_liveness => "ok\n".into_response(),
            Self::Starting(text) => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
            Self::Running(mut router) => {
                let Ok(response) = router.call(request).await;
                response.into_response()
            }
        }
    }
}
