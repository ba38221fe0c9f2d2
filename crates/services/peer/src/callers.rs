//! Keeps members with a certificate that is not allowed out of raft when the handshake of a dialled connection cannot.
//!
//! If members have separate client certificates and only those have an allowed name ([`tls::Connector::skips_names`]), the
//! certificate of a dialled member does not show whether that member is allowed. Its own requests do, because the listener has
//! checked its client certificate. So this member sends no message to a peer, and reads no stream from it, until that peer has
//! made a request. Every member requests streams from all others ten times a second, so the delay is short.
//!
//! A peer whose server certificate has an allowed name needs no request. It may be unable to make one, because it refuses this
//! member's server certificate.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::map_request;
use locks::RwLock;

use super::headers::{SERVER_FROM, parse_id, text};
use super::{Dialler, Transport};

/// The members that have shown an allowed certificate. `None` if the handshake checks dialled members, so that all are admitted.
#[derive(Debug)]
pub(crate) struct Callers(Option<RwLock<BTreeSet<u64>>>);

impl Callers {
    pub(crate) fn new(dialler: &Dialler) -> Self {
        let is_needed = dialler.tls.as_ref().is_some_and(tls::Connector::skips_names);
        Self(is_needed.then(RwLock::default))
    }

    /// Admits a dialled member if its server certificate has an allowed name.
    pub(crate) fn record_dialled(&self, id: u64, dialler: &Dialler, socket: &tls::Stream) {
        if let Some(ids) = &self.0
            && dialler.tls.as_ref().is_some_and(|tls| tls.has_allowed_name(socket))
        {
            ids.write().insert(id);
        }
    }

    /// Returns true if raft messages may be exchanged with this member over connections that are dialled here.
    pub(crate) fn admits(&self, id: u64) -> bool {
        self.0.as_ref().is_none_or(|ids| ids.read().contains(&id))
    }
}

/// Makes the routes record the senders of their requests, if that is needed.
pub(crate) fn record(transport: &Arc<Transport>, routes: Router) -> Router {
    if transport.shared.callers.0.is_none() {
        return routes;
    }
    let transport = Arc::clone(transport);
    routes.route_layer(map_request(move |request: Request| {
        let from = text(request.headers(), &SERVER_FROM).and_then(parse_id);
        // Only known members are recorded, which bounds the set.
        if let Some(id) = from.filter(|id| transport.read().get(*id).is_some())
            && let Some(ids) = &transport.shared.callers.0
        {
            ids.write().insert(id);
        }
        std::future::ready(request)
    }))
}
