//! Options for all TCP connections, accepted and dialled: between clients, members and the proxy.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// Idle time before TCP keep-alive probes the other side, and the interval between probes. The same for all connections, as in
/// etcd.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Disables Nagle's algorithm and enables keep-alive. Errors are ignored, because the connection works without these options
/// too.
pub fn set_up<'s>(socket: impl Into<SockRef<'s>>) {
    let socket = socket.into();
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    // Messages are small, and waiting to fill a packet costs a round trip. If the connection is closed, the first read reports that.
    let _ = socket.set_tcp_nodelay(true).and_then(|()| socket.set_tcp_keepalive(&keepalive));
}

/// Closes the connection when the other side has acknowledged no data for this long.
///
/// Writes alone do not notice a dead connection. They succeed until the socket's buffer is full, which takes minutes with small messages.
#[cfg(target_os = "linux")]
pub fn limit_unacknowledged<'s>(
    socket: impl Into<SockRef<'s>>,
    limit: Duration,
) -> std::io::Result<()> {
    socket.into().set_tcp_user_timeout(Some(limit))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use rustix::net::sockopt;

    use super::*;

    #[test]
    fn tcp_options_are_set_on_both_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        for socket in [&dialled, &accepted] {
            assert!(!sockopt::socket_keepalive(socket).unwrap());
            set_up(socket);
            assert!(sockopt::tcp_nodelay(socket).unwrap());
            assert!(sockopt::socket_keepalive(socket).unwrap());
            assert_eq!(sockopt::tcp_keepidle(socket).unwrap(), Duration::from_secs(30));
            assert_eq!(sockopt::tcp_keepintvl(socket).unwrap(), Duration::from_secs(30));
        }
    }
}
