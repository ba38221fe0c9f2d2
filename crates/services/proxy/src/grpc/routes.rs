//! Routes each request to a service that decodes it, to the cluster, or to the HTTP endpoints.

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use client::Client;
use inbound::is_grpc_call;
use memory::{Budget, Pool};
use rpc::etcdserverpb::kv_server::KvServer;
use rpc::etcdserverpb::watch_server::WatchServer;
use rpc::v3electionpb::election_server::ElectionServer;
use rpc::v3lockpb::lock_server::LockServer;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::BoxFuture;
use tonic::server::{Grpc, UnaryService};
use tonic::service::Routes;
use tonic_prost::ProstCodec;

use super::receive;
use crate::call_log::CallLog;
use crate::cluster::{MEMBER_LIST_PATH, MemberList};
use crate::forward;
use crate::lease::{
    KEEP_ALIVE_PATH, KeepAlive, REVOKE_PATH, Revoke, TIME_TO_LIVE_PATH, TimeToLive,
};
use crate::namespace::Namespace;
use crate::upstream::{Caller, Upstream};
use crate::users::{AUTHENTICATE_PATH, Authenticate, Users};
use crate::web::Web;
use crate::{concurrency, kv, watch};

/// Returns the handler of a single `unary` or `streaming` method.
macro_rules! method {
    ($kind:ident, $service:expr) => {{
        let service = $service;
        any(move |request: Request| {
            let service = service.clone();
            async move {
                let mut grpc = Grpc::new(ProstCodec::default()).accept_compressed(Gzip);
                grpc.$kind(service, request).await.map(axum::body::Body::new)
            }
        })
    }};
}

/// A unary method: its state, and the function that serves a request.
#[derive(Clone)]
struct Unary<S, F>(S, F);

impl<S: Clone, F, Q, R, U> UnaryService<Q> for Unary<S, F>
where
    F: Fn(S, Caller, Q) -> U,
    U: Future<Output = Result<R, Status>> + Send + 'static,
{
    type Response = R;
    type Future = BoxFuture<tonic::Response<R>, Status>;

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        let Self(state, serve) = self;
        let response = serve(state.clone(), Caller::of(request.metadata()), request.into_inner());
        Box::pin(async { response.await.map(tonic::Response::new) })
    }
}

/// Services whose calls are decoded, and the parts of the simpler ones. All other calls are forwarded.
pub(super) struct DecodedServices {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
    pub(super) users: Users,
    pub(super) kv: kv::Service,
    pub(super) watch: watch::Service,
    pub(super) member_list: MemberList,
    pub(super) keep_alive: KeepAlive,
}

impl DecodedServices {
    fn into_router(self) -> axum::Router {
        let Self { upstream, namespace, users, kv, watch, member_list, keep_alive } = self;
        let services = Routes::new(KvServer::new(kv).accept_compressed(Gzip))
            .add_service(WatchServer::new(watch).accept_compressed(Gzip));
        let time_to_live = TimeToLive { upstream: upstream.clone(), namespace: namespace.clone() };
        let authenticate = Authenticate { upstream: upstream.clone(), users };
        let router = services
            .into_axum_router()
            .route(MEMBER_LIST_PATH, method!(unary, Unary(member_list, MemberList::serve)))
            .route(AUTHENTICATE_PATH, method!(unary, Unary(authenticate, Authenticate::serve)))
            .route(TIME_TO_LIVE_PATH, method!(unary, Unary(time_to_live, TimeToLive::serve)))
            .route(KEEP_ALIVE_PATH, method!(streaming, keep_alive));
        if namespace.is_none() {
            return router;
        }
        let revoke = Revoke { upstream: upstream.clone(), namespace: namespace.clone() };
        let concurrency = concurrency::Service { upstream, namespace };
        Routes::from(router)
            .add_service(LockServer::new(concurrency.clone()).accept_compressed(Gzip))
            .add_service(ElectionServer::new(concurrency).accept_compressed(Gzip))
            .into_axum_router()
            .route(REVOKE_PATH, method!(unary, Unary(revoke, Revoke::serve)))
    }
}

/// Routes gRPC calls to the services above or to the cluster, and other requests to `web`.
pub(super) fn routes(
    services: DecodedServices,
    client: Client,
    web: Web,
    memory: &Budget,
    logs_calls: bool,
) -> Routes {
    let (own_web, requests, pool) =
        (web.clone(), memory.requests.clone(), memory.responses.clone());
    // The path alone does not identify a gRPC call: any web page can make a browser post to any path.
    let calls_alone = from_fn(move |request: Request, next: Next| {
        let (web, requests) = (own_web.clone(), requests.clone());
        async move {
            match is_grpc_call(&request) {
                true => receive::call(&requests, request, next).await,
                false => web.answer(request).await,
            }
        }
    });
    let rest = move |request: Request| {
        let (transport, web, pool) = (client.transport(), web.clone(), pool.clone());
        async move { answer(transport, web, &pool, request).await }
    };
    let router = services.into_router().route_layer(calls_alone).fallback(rest);
    if !logs_calls {
        return Routes::from(router);
    }
    let log = CallLog::new();
    Routes::from(router.layer(from_fn(move |request, next| log.clone().observe(request, next))))
}

async fn answer(transport: client::Transport, web: Web, pool: &Pool, request: Request) -> Response {
    if is_grpc_call(&request) {
        return forward::forward(transport, pool, request.map(Body::new)).await.into_response();
    }
    web.answer(request).await
}
