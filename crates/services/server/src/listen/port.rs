//! A listener's address, whose socket can be closed and bound again.

use std::time::Duration;

use inbound::{BoundSocket, ListenOptions, bind_error};

use super::{Listener, Security, bind_one};
use crate::config::Url;

/// Pause between two attempts to bind an address that another process has taken.
const RETRY: Duration = Duration::from_secs(1);

/// A port for clients or metrics.
#[derive(Debug)]
pub(crate) struct Port {
    /// It has the bound port in place of port 0.
    url: Url,
    /// See [`Listener::address`].
    pub(super) address: String,
    pub(super) security: Security,
    options: ListenOptions,
    /// The socket of the member's start, until it is served or closed.
    socket: Option<BoundSocket>,
}

impl From<Listener> for Port {
    fn from(listener: Listener) -> Self {
        let (url, address) = (listener.bound_url(), listener.address());
        let Listener { security, options, socket, .. } = listener;
        Self { url, address, security, options, socket: Some(socket) }
    }
}

impl Port {
    /// Closes the socket, unless the caller has taken it.
    pub(crate) fn close(&mut self) {
        self.socket = None;
    }

    /// Takes the socket, or binds a new one. Waits as long as that fails.
    pub(super) async fn open(&mut self) -> BoundSocket {
        if let Some(socket) = self.socket.take() {
            return socket;
        }
        loop {
            match bind_one(&self.url, self.options).await {
                Ok(socket) => return socket,
                Err(error) => tracing::error!(
                    address = self.address,
                    error = bind_error(&error),
                    "failed to listen for clients again; retrying"
                ),
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}
