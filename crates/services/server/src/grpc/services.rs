//! Finds the method of a call by its path.

use std::convert::Infallible;
use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{HeaderMap, StatusCode};
use inbound::connection::Reply;
use tonic::body::Body;

use super::call::{self, Answer, CallBody};
use super::deadline::Deadline;
use super::grpc_go_errors;
use super::large_reads::LargeReads;
use super::methods::{METHODS, Method};
use super::quick_reads::QuickReads;
use crate::driver::watching::Watching;
use crate::observe::metrics::calls::{self, CallRecord};
use crate::state::Server;

/// The gRPC services of a member, as one kind of caller sees them.
#[derive(Debug, Clone)]
pub(crate) struct Services {
    shared: Arc<Shared>,
    origin: Origin,
    /// Whether the calls come from HTTP requests without a deadline.
    may_be_abandoned: bool,
}

#[derive(Debug)]
struct Shared {
    server: Arc<Server>,
    watching: Arc<Watching>,
    /// The methods of the emulated etcd version, with their metrics.
    routes: Vec<(&'static Method, Option<Arc<calls::Method>>)>,
    quick_reads: QuickReads,
    large_reads: LargeReads,
    /// Separate lanes, so that a lock does not wait behind the large reads of clients.
    internal_large_reads: LargeReads,
}

/// The source of calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A client port or the gateway.
    Client,
    PeerPort,
    /// The v2 API, if its keys are in the v3 store. It audits and limits its requests itself.
    V2,
    /// The lock and election services. Their calls are admitted like others, but not counted or logged.
    Internal,
}

impl Services {
    /// Creates the services for clients.
    pub(crate) fn new(server: &Arc<Server>, watching: &Arc<Watching>) -> Self {
        server.storage.store.set_retained_bytes_max(server.memory.limits.uncommitted_bytes);
        let methods = METHODS.iter().filter(|method| (method.exists_in)(server.local.version));
        let shared = Shared {
            server: Arc::clone(server),
            watching: Arc::clone(watching),
            routes: methods.map(|row| (row, server.metrics.calls.method(row.path))).collect(),
            quick_reads: QuickReads::new(&server.storage.store),
            large_reads: LargeReads::new(&server.memory),
            internal_large_reads: LargeReads::new(&server.memory),
        };
        Self { shared: Arc::new(shared), origin: Origin::Client, may_be_abandoned: false }
    }

    /// Returns the services that etcd 3.5 has on its peer port, too.
    pub(crate) fn for_peer_port(&self) -> Self {
        Self { origin: Origin::PeerPort, ..self.clone() }
    }

    /// Returns the services for the v2 API.
    pub(crate) fn for_v2(&self) -> Self {
        Self { origin: Origin::V2, ..self.for_http() }
    }

    /// Returns the services for HTTP requests without a deadline.
    pub(crate) fn for_http(&self) -> Self {
        Self { may_be_abandoned: true, ..self.clone() }
    }

    /// Returns whether the client of a call may have left unnoticed.
    pub(super) const fn may_be_abandoned(&self) -> bool {
        self.may_be_abandoned
    }

    /// Returns the services for calls of the lock and election services.
    pub(super) fn internal(&self) -> Self {
        Self { origin: Origin::Internal, ..self.clone() }
    }

    /// Answers a call. A call to an unknown method gets grpc-go's error.
    pub(crate) fn answer(&self, request: http::Request<CallBody>) -> Answer {
        let deadline = match Deadline::of_call(request.headers()) {
            Ok(deadline) => deadline,
            Err(status) => {
                let mut refusal: http::Response<Body> = status.into_http();
                *refusal.status_mut() = StatusCode::BAD_REQUEST;
                return Box::pin(ready(Reply::Http(refusal)));
            }
        };
        let (path, routes) = (request.uri().path(), &self.shared.routes);
        let is_served = |row: &Method| row.is_on_peer_port || self.origin != Origin::PeerPort;
        if let Some(route) = routes.iter().position(|(row, _)| row.path == path && is_served(row)) {
            return Box::pin(call::serve(self.clone(), route, deadline, request));
        }
        let status = grpc_go_errors::unknown_path(path, |service| {
            routes.iter().any(|(row, _)| row.service() == service && is_served(row))
        });
        Box::pin(ready(Reply::Http(status.into_http())))
    }

    /// Returns the method of a route that [`Services::answer`] has found, and counts a client's call to it.
    pub(super) fn begin(
        &self,
        route: usize,
        headers: &HeaderMap,
    ) -> (&'static Method, Option<CallRecord>) {
        let (method, metrics) = &self.shared.routes[route];
        let metrics = metrics.as_ref().filter(|_| !self.is_internal());
        (method, metrics.map(|metrics| self.server().metrics.calls.begin(metrics, headers)))
    }

    pub(super) fn is_internal(&self) -> bool {
        self.origin == Origin::Internal
    }

    /// Whether the calls come from clients, and not from another service of this member.
    pub(super) fn is_external(&self) -> bool {
        matches!(self.origin, Origin::Client | Origin::PeerPort)
    }

    pub(super) fn server(&self) -> &Arc<Server> {
        &self.shared.server
    }

    pub(super) fn watching(&self) -> &Arc<Watching> {
        &self.shared.watching
    }

    pub(super) fn quick_reads(&self) -> &QuickReads {
        &self.shared.quick_reads
    }

    pub(super) fn large_reads(&self) -> &LargeReads {
        if self.is_internal() {
            &self.shared.internal_large_reads
        } else {
            &self.shared.large_reads
        }
    }
}

/// For tonic's clients in this process.
impl tower_service::Service<http::Request<Body>> for Services {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answer = self.answer(request.map(CallBody::Stream));
        Box::pin(async { Ok(call::into_http(answer.await)) })
    }
}
