//! Reads a dialled connection without an async runtime, for a caller that has its own edge-triggered epoll.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use rustls::ClientConnection;

use crate::recheck::Recheck;
use crate::{Socket, Stream, go_errors};

/// A connection whose reads never block. They fail with [`io::ErrorKind::WouldBlock`] instead.
#[derive(Debug)]
pub struct Reader {
    socket: PolledSocket,
    tls: Option<ClientConnection>,
    recheck: Option<Box<Recheck>>,
}

impl Reader {
    /// Takes a connection out of its runtime.
    ///
    /// # Errors
    /// The connection was accepted with TLS, or the runtime cannot release the socket.
    pub fn new(stream: Stream) -> io::Result<Self> {
        let (socket, tls, recheck) = match stream {
            Stream::Plain(socket) => (socket, None, None),
            Stream::Dialled(stream, recheck) => {
                let (socket, tls) = stream.into_inner();
                (socket, Some(tls), recheck)
            }
            Stream::Accepted(..) => return Err(io::ErrorKind::Unsupported.into()),
        };
        let inner: Box<dyn StdSocket> = match socket {
            Socket::Tcp(socket) => Box::new(socket.into_std()?),
            Socket::Unix(socket) => Box::new(socket.into_std()?),
        };
        Ok(Self {
            socket: PolledSocket { inner, is_drained: false, is_closed: false },
            tls,
            recheck,
        })
    }

    /// Call this for each epoll event. `is_closed`: the event reports a hang-up or an error.
    pub fn set_readable(&mut self, is_closed: bool) {
        self.socket.is_drained = false;
        self.socket.is_closed |= is_closed;
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.read(buffer) };
        if let Some(recheck) = &mut self.recheck {
            recheck.check(tls)?;
        }
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            tls.read_tls(&mut self.socket)?;
            let processed = tls.process_new_packets();
            // An alert, or the response to a key update. The other side can go on sending without them.
            while tls.wants_write() && tls.write_tls(&mut self.socket).is_ok_and(|bytes| bytes > 0)
            {
            }
            processed.map_err(|error| {
                go_errors::as_go(io::Error::new(io::ErrorKind::InvalidData, error))
            })?;
        }
    }
}

impl AsFd for Reader {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.inner.as_fd()
    }
}

trait StdSocket: Read + Write + AsFd + Send + std::fmt::Debug {}

impl StdSocket for TcpStream {}

impl StdSocket for UnixStream {}

/// A socket that is not read again after a short read, until its next event. That saves a system call for each event.
#[derive(Debug)]
struct PolledSocket {
    inner: Box<dyn StdSocket>,
    is_drained: bool,
    /// No further event announces the end of the stream, so reading must go on after a short read.
    is_closed: bool,
}

impl Read for PolledSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_drained && !self.is_closed {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let bytes = self.inner.read(buffer)?;
        self.is_drained = bytes > 0 && bytes < buffer.len();
        Ok(bytes)
    }
}

impl Write for PolledSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.inner.write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        // Through `write`, because `writev` raises SIGPIPE on a closed socket.
        self.write(parts.iter().find(|part| !part.is_empty()).map_or(&[], |part| &**part))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use crate::{Acceptor, Connector, Settings};

    /// Returns the accepted end and the reader of a connection. A Unix socket has its data as soon as the write returns.
    async fn connect(is_secure: bool) -> (Stream, Reader) {
        let (server, client) = tokio::net::UnixStream::pair().unwrap();
        let (server, client) = (Socket::Unix(server), Socket::Unix(client));
        if !is_secure {
            return (Stream::Plain(server), Reader::new(Stream::Plain(client)).unwrap());
        }
        let folder = tempfile::tempdir().unwrap();
        let pair = crate::generate(folder.path(), &["m1".to_owned()], 1).unwrap().pair;
        let trusting =
            Settings { trusted_ca: Some(pair.certificate.clone()), ..Settings::default() };
        let acceptor =
            Acceptor::new(&Settings { pair: Some(pair), ..Settings::default() }, &[]).unwrap();
        let connector = Connector::new(&trusting, &[]).unwrap();
        let (server, client) =
            tokio::join!(acceptor.accept(server), connector.connect(client, "m1"));
        (server.unwrap(), Reader::new(client.unwrap()).unwrap())
    }

    #[tokio::test]
    async fn one_event_is_enough_to_read_all_data_and_the_end() {
        for is_secure in [false, true] {
            let (mut server, mut reader) = connect(is_secure).await;
            for (length, is_closed) in [(1, false), (4096, false), (50_000, false), (7, true)] {
                server.write_all(&vec![9; length]).await.unwrap();
                server.flush().await.unwrap();
                if is_closed {
                    server.shutdown().await.unwrap();
                }
                reader.set_readable(is_closed);
                let mut data = Vec::new();
                let ended = reader.read_to_end(&mut data).map(drop).map_err(|error| error.kind());
                assert_eq!(data, vec![9; length]);
                assert_eq!(ended, if is_closed { Ok(()) } else { Err(io::ErrorKind::WouldBlock) });
            }
        }
    }
}
