//! Serves the peer listeners of a member that has not opened its data directory yet.

use axum::Router;
use peer::Timeouts;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::listen::Listener;
use crate::member::tls_setup::MemberTls;

/// The running listeners. Dropping this closes them.
pub(super) struct Waiting {
    /// Never set: the listeners are aborted instead, so that no idle connection delays the start.
    stopping: watch::Sender<bool>,
    listeners: JoinSet<()>,
}

impl Waiting {
    pub(super) fn serve(listeners: Vec<Listener>, tls: &MemberTls, routes: Router) -> Self {
        let mut waiting = Self { stopping: watch::Sender::new(false), listeners: JoinSet::new() };
        for listener in listeners {
            let (socket, tls) = listener.into_parts(tls.peers.as_ref());
            let stopping = waiting.stopping.subscribe();
            let serving =
                peer::serve(Timeouts::DEFAULT, socket, tls, routes.clone(), None, stopping);
            waiting.listeners.spawn(serving);
        }
        waiting
    }

    /// Closes the listeners. Their addresses are free when this returns.
    pub(super) async fn stop(mut self) {
        self.listeners.shutdown().await;
    }
}
