//! Routes the client requests that are not gRPC calls to their handlers, by path.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use inbound::{metrics_response, profile};

use super::discard_body::UnreadBody;
use super::errors::{error, method_not_allowed, not_found, not_grpc, unavailable};
use super::gateway::{self, Gateway};
use super::v2::{self, OverV3};
use super::{cors, debug, health, hosts, metrics_page, paths, status_page, version};
use crate::access::ConnectionInfo;
use crate::config::V2Api;
use crate::driver::watching::Watching;
use crate::grpc::Services;
use crate::observe::metrics;
use crate::pipeline::health::Needs;
use crate::state::Server;
use crate::state::v2::V2State;

/// Path prefix of the gateway.
const GATEWAY: &str = "/v3/";
/// Path prefix of the gateway in etcd 3.3.
const OLD_GATEWAY: &str = "/v3beta/";

/// The handler of a path. The texts are the rest of the path, or the target of a redirect.
enum Route<'a> {
    StatusPage(&'a str),
    V2(&'a Arc<V2State>),
    Gateway(&'a Arc<Gateway>),
    Profile(&'a str),
    Version,
    Vars,
    Redirect(&'a str),
}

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
                Arc::clone(&server.client_tasks),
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
        let request = Request::from_parts(head, body);
        let Some((route, needs)) = self.find(&path) else { return not_found() };
        match (route, server.health.refusal(needs)) {
            // These two send a refusal in their own format.
            (Route::StatusPage(name), refusal) => {
                let (head, _) = request.into_parts();
                status_page::answer(server, &self.watching, name, &head, refusal).await
            }
            (Route::V2(store), refusal) => {
                v2::answer(server, store, self.over_v3.as_ref(), &path, request, refusal).await
            }
            (_, Some(refusal)) => unavailable(refusal),
            (Route::Gateway(gateway), None) => self.call_gateway(gateway, &path, request).await,
            (Route::Profile(name), None) => {
                let query = request.uri().query().unwrap_or_default();
                profile::answer(&config.command_line, name, query).await
            }
            (Route::Version, None) if request.method() == Method::GET => version::response(server),
            (Route::Vars, None) if request.method() == Method::GET => debug::vars(server).await,
            (Route::Version | Route::Vars, None) => method_not_allowed(),
            (Route::Redirect(to), None) => paths::redirect(to, &request),
        }
    }

    /// Returns the route of a path, and what it needs of the member's health.
    fn find<'a>(&'a self, path: &'a str) -> Option<(Route<'a>, Needs)> {
        use Needs::{IntactData, Nothing};
        let Server { config, storage, .. } = &*self.server;
        let (has_page, has_pprof) = (config.enable_status_page, config.enable_pprof);
        Some(match path {
            "/version" => (Route::Version, Nothing),
            "/debug/vars" => (Route::Vars, Nothing),
            "/debug/pprof" if has_pprof => (Route::Redirect(profile::PREFIX), Nothing),
            "/retcd/ui" if has_page => (Route::Redirect(status_page::PATH), Nothing),
            "/v3" if self.gateway.is_some() => (Route::Redirect(GATEWAY), Nothing),
            // Each of its calls is admitted as a gRPC call.
            _ if path.starts_with(GATEWAY) => (Route::Gateway(self.gateway.as_ref()?), Nothing),
            _ if path.starts_with("/v2/") && config.v2 == V2Api::Served => {
                let is_stats = path.split('/').nth(2) == Some("stats");
                (Route::V2(storage.v2.as_ref()?), if is_stats { Nothing } else { IntactData })
            }
            _ if has_pprof && path.starts_with(profile::PREFIX) => {
                (Route::Profile(path.strip_prefix(profile::PREFIX)?), Nothing)
            }
            _ if has_page => (Route::StatusPage(path.strip_prefix(status_page::PATH)?), IntactData),
            _ => return None,
        })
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
