//! A connection with or without TLS.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::recheck::Recheck;
use crate::server_name::HelloFilter;
use crate::subject::common_name_of;
use crate::{Socket, go_errors};

/// A connection, with or without TLS.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(Socket),
    /// Accepted with TLS.
    Accepted(Box<tokio_rustls::server::TlsStream<HelloFilter>>, Option<Box<Recheck>>),
    /// Dialled with TLS.
    Dialled(Box<tokio_rustls::client::TlsStream<Socket>>, Option<Box<Recheck>>),
}

impl Stream {
    /// Returns the socket below.
    #[must_use]
    pub fn socket(&self) -> &Socket {
        match self {
            Self::Plain(socket) => socket,
            Self::Accepted(stream, _) => &stream.get_ref().0.socket,
            Self::Dialled(stream, _) => stream.get_ref().0,
        }
    }

    /// Returns the common name of a client's verified certificate, empty if it has none; `None` without a
    /// certificate, and for dialled connections.
    #[must_use]
    pub fn common_name(&self) -> Option<String> {
        let Self::Accepted(stream, _) = self else { return None };
        let leaf = stream.get_ref().1.peer_certificates()?.first()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(leaf).ok()?;
        Some(common_name_of(&certificate))
    }

    /// Whether the connection uses TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        !matches!(self, Self::Plain(_))
    }

    /// Returns the remote address, if there is one.
    #[must_use]
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.socket().peer_address()
    }

    /// Returns the local address, if there is one.
    #[must_use]
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.socket().local_address()
    }

    /// Fails if the other side's certificate is no longer accepted.
    fn recheck(&mut self) -> io::Result<()> {
        match self {
            Self::Accepted(stream, Some(recheck)) => recheck.check(stream.get_ref().1),
            Self::Dialled(stream, Some(recheck)) => recheck.check(stream.get_ref().1),
            Self::Plain(_) | Self::Accepted(_, None) | Self::Dialled(_, None) => Ok(()),
        }
    }
}

/// Calls a method of the inner stream.
macro_rules! inner {
    ($self:expr, $stream:ident => $call:expr) => {
        match $self.get_mut() {
            Stream::Plain($stream) => $call,
            Stream::Accepted($stream, _) => $call,
            Stream::Dialled($stream, _) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.recheck()?;
        // With TLS 1.3 a client learns here, not in the handshake, that its certificate was rejected.
        let read = inner!(self, stream => Pin::new(stream).poll_read(context, buffer));
        read.map_err(go_errors::as_go)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.recheck()?;
        inner!(self, stream => Pin::new(stream).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.recheck()?;
        inner!(self, stream => Pin::new(stream).poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(socket) => socket.is_write_vectored(),
            Self::Accepted(stream, _) => stream.is_write_vectored(),
            Self::Dialled(stream, _) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, stream => Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, stream => Pin::new(stream).poll_shutdown(context))
    }
}
