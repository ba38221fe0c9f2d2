//! TLS handshakes of accepted connections.

use std::io;

use tls::{Acceptor, Refused, Socket, Stream};

/// Performs the TLS handshake with a client or peer. Failures are logged.
pub async fn tls_handshake(
    acceptor: Acceptor,
    socket: Socket,
    side: &'static str,
) -> Option<Stream> {
    let remote = socket.peer_address().map(|address| address.to_string()).unwrap_or_default();
    match acceptor.accept(socket).await {
        Ok(stream) => Some(stream),
        // Typical for port scans and health checks of load balancers.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            tracing::debug!(
                remote_addr = remote,
                "connection on {side} endpoint ended before its handshake"
            );
            None
        }
        Err(error) => {
            let refused = error.get_ref().and_then(|inner| inner.downcast_ref::<Refused>());
            let server_name =
                refused.map(|refused| refused.server_name.as_str()).unwrap_or_default();
            match refused
                .filter(|refused| !(refused.addresses.is_empty() && refused.names.is_empty()))
            {
                // The certificate is trusted, but valid for other addresses or names.
                Some(Refused { addresses, names, .. }) => tracing::warn!(
                    remote_addr = remote,
                    server_name,
                    ip_addresses = ?addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
                    dns_names = ?names,
                    error = %error,
                    "rejected connection on {side} endpoint"
                ),
                None => tracing::warn!(
                    remote_addr = remote,
                    server_name,
                    error = %error,
                    "rejected connection on {side} endpoint"
                ),
            }
            None
        }
    }
}
