//! Sockets to a name server.
//!
//! hickory's own sockets for UDP are not connected, so they do not notice that nothing listens at the address, and wait until the
//! time is up. These report it at once, as those of getaddrinfo do.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hickory_resolver::net::runtime::{DnsUdpSocket, RuntimeProvider, TokioRuntimeProvider};
use tokio::io::Interest;
use tokio::net::UdpSocket;

type Boxed<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Opens the sockets to one name server.
#[derive(Clone)]
pub(crate) struct Network {
    tokio: TokioRuntimeProvider,
    /// With the interface of a link-local address, which the resolver does not know.
    server: SocketAddr,
}

impl Network {
    pub(crate) fn to(server: SocketAddr) -> Self {
        Self { tokio: TokioRuntimeProvider::default(), server }
    }
}

impl RuntimeProvider for Network {
    type Handle = <TokioRuntimeProvider as RuntimeProvider>::Handle;
    type Timer = <TokioRuntimeProvider as RuntimeProvider>::Timer;
    type Udp = ConnectedSocket;
    type Tcp = <TokioRuntimeProvider as RuntimeProvider>::Tcp;

    fn create_handle(&self) -> Self::Handle {
        self.tokio.create_handle()
    }

    fn connect_tcp(
        &self,
        _: SocketAddr,
        from: Option<SocketAddr>,
        limit: Option<Duration>,
    ) -> Boxed<'static, Self::Tcp> {
        self.tokio.connect_tcp(self.server, from, limit)
    }

    fn bind_udp(&self, from: SocketAddr, _: SocketAddr) -> Boxed<'static, Self::Udp> {
        let server = self.server;
        Box::pin(async move {
            let socket = UdpSocket::bind(from).await?;
            socket.connect(server).await?;
            Ok(ConnectedSocket(socket))
        })
    }
}

/// A UDP socket that only sends to its name server, and only receives from it.
pub(crate) struct ConnectedSocket(UdpSocket);

impl DnsUdpSocket for ConnectedSocket {
    type Time = <TokioRuntimeProvider as RuntimeProvider>::Timer;

    fn poll_recv_from(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        DnsUdpSocket::poll_recv_from(&self.0, context, buffer)
    }

    /// Tokio wakes a reader for a datagram, but not for an error, unless it is asked to.
    fn recv_from<'socket, 'buffer, 'both>(
        &'socket self,
        buffer: &'buffer mut [u8],
    ) -> Boxed<'both, (usize, SocketAddr)>
    where
        'socket: 'both,
        'buffer: 'both,
        Self: 'both,
    {
        Box::pin(async move {
            loop {
                let ready = self.0.ready(Interest::READABLE | Interest::ERROR).await?;
                if ready.is_error() {
                    let error = self.0.take_error()?;
                    return Err(error.unwrap_or_else(|| io::ErrorKind::ConnectionRefused.into()));
                }
                match self.0.try_recv_from(buffer) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    received => return received,
                }
            }
        })
    }

    fn poll_send_to(
        &self,
        context: &mut Context<'_>,
        buffer: &[u8],
        _: SocketAddr,
    ) -> Poll<io::Result<usize>> {
        self.0.poll_send(context, buffer)
    }
}
