//! Finds the gRPC service for a call by the service name in its path.
//!
//! There is no router: with nine services, comparing their names is cheaper than anything more general.

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use serving::connection::Reply;
use tonic::body::Body;
use tonic::server::NamedService;

use super::call::{self, Answer, CallBody, Called};
use super::grpc_go_errors::unknown_service;
use crate::state::Server;

/// The services by name.
#[derive(Clone)]
pub(crate) struct Services {
    services: Arc<[(&'static str, Arc<dyn Called>)]>,
    /// `None` for the calls that the lock and election services make: only the calls of clients are counted, logged and limited.
    of_clients: Option<Arc<Server>>,
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.services.iter().map(|(name, _)| name)).finish()
    }
}

impl Services {
    /// Creates services for clients.
    pub(super) fn for_clients(server: &Arc<Server>) -> Self {
        Self { services: Arc::default(), of_clients: Some(Arc::clone(server)) }
    }

    /// Creates services for the lock and election services.
    pub(super) fn for_own_calls() -> Self {
        Self { services: Arc::default(), of_clients: None }
    }

    /// Adds a service.
    pub(super) fn with<S: Called + NamedService + 'static>(self, service: S) -> Self {
        let added: (&'static str, Arc<dyn Called>) = (S::NAME, Arc::new(service));
        let services = self.services.iter().cloned().chain([added]).collect();
        Self { services, ..self }
    }

    /// Returns the services without those of these names.
    pub(super) fn without(&self, names: &[&str]) -> Self {
        let has_other_name = |(name, _): &&(&'static str, _)| !names.contains(name);
        let services = self.services.iter().filter(has_other_name).cloned().collect();
        Self { services, of_clients: self.of_clients.clone() }
    }

    /// Answers a call. A call to an unknown service gets grpc-go's error.
    pub(crate) fn answer(&self, request: http::Request<CallBody>) -> Answer {
        let path = request.uri().path();
        // As in grpc-go, the method name is the part after the last slash.
        let name = path.strip_prefix('/').and_then(|path| Some(path.rsplit_once('/')?.0));
        let known = name.and_then(|name| self.services.iter().find(|(known, _)| *known == name));
        match (known, &self.of_clients) {
            (None, _) => {
                Box::pin(std::future::ready(Reply::Http(unknown_service(path).into_http())))
            }
            (Some((_, service)), None) => service.call(request),
            (Some((_, service)), Some(server)) => {
                Box::pin(call::answer(Arc::clone(service), Arc::clone(server), request))
            }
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
