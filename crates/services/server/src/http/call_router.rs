//! Separates gRPC from HTTP on a client listener: gRPC calls go straight to the services, all other requests to the HTTP
//! handler.
//!
//! ```text
//!  listener ──► CallRouter ─┬─ gRPC call ──► Services, by the name in its path
//!                          └─ all others ──► a function of the request (health, metrics, gateway, or a refusal)
//! ```
//!
//! Only [`inbound::is_grpc_call`] decides which requests are calls. A listener that serves no gRPC has no services here.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{Request, Response};
use inbound::connection::{Reply, RequestBody, RequestHandler};
use inbound::is_grpc_call;
use tonic::body::Body;
use tonic::service::Routes;
use tower_service::Service;

use crate::access::ConnectionInfo;
use crate::grpc::{Answer, CallBody, Services, into_http, is_unary_kv, only_responds_after_apply};

/// Handles all requests of a listener.
#[derive(Debug, Clone)]
pub(crate) struct CallRouter {
    services: Option<Services>,
    /// A router, because it adds `Content-Length` and handles `HEAD` requests for any response.
    others: Routes,
}

impl CallRouter {
    /// `services` handle gRPC calls, if the listener serves them; `others` handles all other requests.
    pub(crate) fn new<F, A>(services: Option<&Services>, others: F) -> Self
    where
        F: Fn(axum::extract::Request) -> A + Clone + Send + Sync + 'static,
        A: Future<Output = axum::response::Response> + Send,
    {
        let others = Routes::from(axum::Router::new().fallback(others)).prepare();
        Self { services: services.cloned(), others }
    }

    fn route(&self, request: Request<CallBody>) -> Routed {
        match &self.services {
            Some(services) if is_grpc_call(&request) => Routed::Call(services.answer(request)),
            Some(_) | None => {
                Routed::Other(Box::new(self.others.clone().call(request.map(Body::from))))
            }
        }
    }

    /// Returns the services that handle gRPC calls.
    #[cfg(test)]
    pub(crate) const fn services(&self) -> Option<&Services> {
        self.services.as_ref()
    }
}

/// For callers in this process.
impl<B> Service<Request<B>> for CallRouter
where
    B: hyper::body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // No need to wait: services and routers are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let answer = self.route(request.map(|body| CallBody::Stream(Body::new(body))));
        Box::pin(async { Ok(into_http(answer.await)) })
    }
}

/// A response that is not complete yet.
pub(crate) enum Routed {
    Call(Answer),
    /// Boxed because it is large, and gRPC calls should not pay for its size.
    Other(Box<<Routes as Service<Request<Body>>>::Future>),
}

impl Future for Routed {
    type Output = Reply<Body>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply<Body>> {
        match self.get_mut() {
            Self::Call(answer) => answer.as_mut().poll(context),
            Self::Other(answer) => Pin::new(answer).poll(context).map(|answer| {
                let Ok(response) = answer;
                Reply::Http(response)
            }),
        }
    }
}

/// Handles the requests of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionRouter {
    router: CallRouter,
    info: ConnectionInfo,
}

impl ConnectionRouter {
    pub(crate) fn new(router: &CallRouter, stream: &tls::Stream) -> Self {
        let info = ConnectionInfo {
            remote: stream.peer_address(),
            local: stream.local_address(),
            is_secure: stream.is_secure(),
            common_name: stream.common_name().map(Arc::from),
            gateway_common_name: None,
        };
        Self { router: router.clone(), info }
    }
}

impl RequestHandler for ConnectionRouter {
    type Body = Body;
    type Answer = Routed;

    fn needs_whole_body(&self, path: &[u8]) -> bool {
        self.router.services.is_some() && is_unary_kv(path)
    }

    fn may_respond_directly(&self, path: &[u8]) -> bool {
        only_responds_after_apply(path)
    }

    fn is_endless(&self, target: &[u8]) -> bool {
        is_endless(target)
    }

    fn remote(&self) -> Option<SocketAddr> {
        self.info.remote
    }

    fn call(&self, mut request: Request<RequestBody>) -> Routed {
        request.extensions_mut().insert(self.info.clone());
        self.router.route(request.map(CallBody::from))
    }
}

/// Returns true if the request for this path and query is a stream, or waits for another client.
fn is_endless(target: &[u8]) -> bool {
    let mut parts = target.splitn(2, |byte| *byte == b'?');
    let (path, query) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if path.starts_with(b"/v2/keys") {
        return query.split(|byte| *byte == b'&').any(|pair| pair.starts_with(b"wait="));
    }
    match path.strip_prefix(b"/v3/").or_else(|| path.strip_prefix(b"/v3beta/")) {
        Some(call) => matches!(
            call,
            b"watch"
                | b"lease/keepalive"
                | b"lock/lock"
                | b"election/campaign"
                | b"election/observe"
        ),
        None => inbound::is_endless_call(path),
    }
}
