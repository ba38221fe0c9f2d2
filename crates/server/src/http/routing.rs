//! Routes the client requests that are not gRPC calls to their handlers, by path.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use serving::{metrics_response, profile};

use super::discard_body::UnreadBody;
use super::errors::{error, method_not_allowed, not_found, not_grpc};
use super::gateway::{self, Gateway};
use super::v2::{self, OverV3};
use super::{cors, debug, health, hosts, metrics_page, paths, status_page, version};
use crate::access::ConnectionInfo;
use crate::config::V2Api;
use crate::driver::watching::Watching;
use crate::grpc::Services;
use crate::observe::metrics;
use crate::state::Server;

/// Path prefix of the gateway.
const GATEWAY: &str = "/v3/";
/// Path prefix of the gateway in etcd 3.3.
const OLD_GATEWAY: &str = "/v3beta/";

/// Handles all client requests that are not gRPC calls.
#[derive(Debug)]
pub(super) struct HttpHandler {
    server: Arc<Server>,
    watching: Arc<Watching>,
    /// `None` if the gateway is disabled.
    gateway: Option<Arc<Gateway>>,
    /// Serves the v2 keys, if they are in the v3 store.
    over_v3: Option<OverV3>,
}

impl HttpHandler {
    pub(super) fn new(server: &Arc<Server>, watching: &Arc<Watching>, services: &Services) -> Self {
        let gateway = server.config.enable_grpc_gateway.then(|| {
            Arc::new(Gateway::new(
                services,
                server.message_bytes_max(),
                server.local.version,
                &server.config,
                &server.memory,
                Arc::clone(&server.websocket_tasks),
            ))
        });
        let over_v3 = server.config.v2_over_v3.as_ref().map(|prefix| OverV3::new(services, prefix));
        Self { server: Arc::clone(server), watching: Arc::clone(watching), gateway, over_v3 }
    }

    /// Checks the protocol and the host, routes the request, and adds the CORS headers.
    pub(super) async fn handle(&self, request: Request) -> Response {
        let config = &self.server.config;
        let connection = request.extensions().get::<ConnectionInfo>();
        let is_secure = connection.is_some_and(|connection| connection.is_secure);
        // Without TLS, HTTP/2 is only for gRPC.
        if request.version() == Version::HTTP_2 && !is_secure {
            return not_grpc(request.headers());
        }
        if let Some(refusal) = hosts::refuse_ambiguous(&request) {
            return refusal;
        }
        if !is_secure
            && let Some(refusal) = hosts::refuse_unlisted(&config.host_whitelist, &request)
        {
            return refusal;
        }
        let origin = cors::allowed_origin(&config.cors, request.headers());
        let (head, body) = request.into_parts();
        let (body, unread) = UnreadBody::wrap(body);
        let mut response = self.route(Request::from_parts(head, body)).await;
        if let Some(unread) = unread {
            unread.discard().await;
        }
        // Pages of other origins must not read the status page, whatever `--cors` says.
        if let Some(origin) =
            origin.filter(|_| !response.headers().contains_key(header::CONTENT_SECURITY_POLICY))
        {
            cors::add_headers(&mut response, origin);
        }
        response
    }

    async fn route(&self, request: Request) -> Response {
        let (server, config) = (&self.server, &self.server.config);
        // A CORS preflight needs no more than the headers that every response gets.
        if request.method() == Method::OPTIONS {
            return StatusCode::OK.into_response();
        }
        let Some(path) = paths::unescape(request.uri().path()) else {
            return error(StatusCode::BAD_REQUEST, "400 Bad Request");
        };
        let path = match path.strip_prefix(OLD_GATEWAY) {
            Some(rest) => format!("{GATEWAY}{rest}"),
            None => path,
        };
        if let Some(cleaned) = paths::clean(&path) {
            return paths::redirect(&cleaned, &request);
        }
        let (head, body) = request.into_parts();
        if let Some(response) = health_or_metrics(server, &self.watching, &head, &path).await {
            return response;
        }
        if config.enable_status_page
            && let Some(name) = path.strip_prefix(status_page::PATH)
        {
            return status_page::answer(server, &self.watching, name, &head).await;
        }
        let request = Request::from_parts(head, body);
        if path.starts_with("/v2/")
            && config.v2 == V2Api::Served
            && let Some(store) = &server.storage.v2
        {
            return v2::answer(server, store, self.over_v3.as_ref(), &path, request).await;
        }
        if path.starts_with(GATEWAY)
            && let Some(gateway) = &self.gateway
        {
            return self.call_gateway(gateway, &path, request).await;
        }
        if config.enable_pprof
            && let Some(name) = path.strip_prefix(profile::PREFIX)
        {
            let query = request.uri().query().unwrap_or_default();
            return profile::answer(&config.command_line, name, query).await;
        }
        match path.as_str() {
            "/version" | "/debug/vars" if request.method() != Method::GET => method_not_allowed(),
            "/version" => version::response(server),
            "/debug/vars" => debug::vars(server).await,
            "/debug/pprof" if config.enable_pprof => paths::redirect(profile::PREFIX, &request),
            "/retcd/ui" if config.enable_status_page => {
                paths::redirect(status_page::PATH, &request)
            }
            "/v3" if self.gateway.is_some() => paths::redirect(GATEWAY, &request),
            _ => not_found(),
        }
    }

    async fn call_gateway(&self, gateway: &Arc<Gateway>, path: &str, request: Request) -> Response {
        if self.has_ignored_common_name(&request) {
            error(
                StatusCode::BAD_REQUEST,
                "CommonName of client sending a request against gateway will be ignored and not used as expected",
            )
        } else if gateway::is_websocket_asked_for(request.headers()) {
            gateway.open_websocket(path, request)
        } else {
            gateway.answer(path, request).await
        }
    }

    /// Returns true if the client's certificate has a common name. The gateway ignores it, which the client might not expect.
    fn has_ignored_common_name(&self, request: &Request) -> bool {
        let info = request.extensions().get::<ConnectionInfo>();
        self.server.config.client_tls.client_cert_auth
            && self.server.access.is_enabled()
            && info.and_then(|info| info.common_name.as_ref()).is_some_and(|name| !name.is_empty())
    }
}

/// Handles requests for health and metrics; `None` for any other path.
pub(super) async fn health_or_metrics(
    server: &Server,
    watching: &Watching,
    head: &Parts,
    path: &str,
) -> Option<Response> {
    if path == "/metrics" {
        let text = metrics_page::page(server, watching);
        return Some(metrics_response(&head.headers, metrics::CONTENT_TYPE, text.into()).await);
    }
    health::answer(server, &head.method, path, head.uri.query().unwrap_or_default()).await
}
