//! Builds the router for each kind of client listener: gRPC and HTTP, only one of them, or only health and metrics.

use std::sync::Arc;

use axum::extract::Request;
use inbound::has_grpc_content_type;

use super::call_router::CallRouter;
use super::errors::{not_found, not_grpc};
use super::pre_stop::{self, PreStop};
use super::routing::{HttpHandler, health_or_metrics};
use crate::driver::watching::Watching;
use crate::grpc::Services;
use crate::state::Server;

/// The gRPC services and the HTTP handler, which all client listeners share.
pub(crate) struct ClientRoutes {
    services: Services,
    handler: Arc<HttpHandler>,
}

impl ClientRoutes {
    pub(crate) fn new(server: &Arc<Server>, watching: &Arc<Watching>) -> Self {
        let services = Services::new(server, watching);
        Self { handler: Arc::new(HttpHandler::new(server, watching, &services)), services }
    }

    /// For listeners that serve gRPC and HTTP.
    pub(crate) fn all(&self) -> CallRouter {
        let handler = Arc::clone(&self.handler);
        CallRouter::new(Some(&self.services), move |request| {
            let handler = Arc::clone(&handler);
            async move { handler.handle(request).await }
        })
    }

    /// For listeners that serve only gRPC.
    pub(crate) fn without_http(&self) -> CallRouter {
        grpc_only(&self.services)
    }

    /// For gRPC clients that connect to a peer port.
    pub(crate) fn of_peer_port(&self) -> CallRouter {
        grpc_only(&self.services.for_peer_port())
    }

    /// For listeners that serve only HTTP. gRPC calls are answered 404.
    pub(crate) fn without_grpc(&self) -> CallRouter {
        let handler = Arc::clone(&self.handler);
        CallRouter::new(None, move |request: Request| {
            let handler = Arc::clone(&handler);
            async move {
                if has_grpc_content_type(request.headers()) {
                    not_found()
                } else {
                    handler.handle(request).await
                }
            }
        })
    }
}

pub(super) fn grpc_only(services: &Services) -> CallRouter {
    CallRouter::new(Some(services), async |request: Request| not_grpc(request.headers()))
}

/// For listeners that serve only health, metrics and [`pre_stop`]. Hosts and origins are not checked there.
pub(crate) fn metrics_router(server: &Arc<Server>, watching: &Arc<Watching>) -> CallRouter {
    let (server, watching) = (Arc::clone(server), Arc::clone(watching));
    let hook = Arc::new(PreStop::default());
    CallRouter::new(None, move |request: Request| {
        let (server, watching) = (Arc::clone(&server), Arc::clone(&watching));
        let hook = Arc::clone(&hook);
        async move {
            let (head, _) = request.into_parts();
            if pre_stop::is_request(&head) {
                return hook.respond(&server).await;
            }
            let response = health_or_metrics(&server, &watching, &head, head.uri.path()).await;
            response.unwrap_or_else(not_found)
        }
    })
}
