//! Blocking sockets whose reads and writes fail after [`TIMEOUT`].

use std::io;
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Instant;

use crate::{TIMEOUT, poll};

/// Opens a TCP connection whose reads and writes time out.
pub fn connect(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    with_timeouts(TcpStream::connect(address)?)
}

/// Opens a connection to a Unix socket whose reads and writes time out.
pub fn connect_unix(path: impl AsRef<Path>) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Waits at most [`TIMEOUT`] for a connection, whose reads and writes time out too. Leaves the listener non-blocking.
pub fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    listener.set_nonblocking(true)?;
    let stream = poll(Instant::now() + TIMEOUT, || match listener.accept() {
        Ok((stream, _)) => Ok(Some(stream)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    })?;
    stream.set_nonblocking(false)?;
    with_timeouts(stream)
}

fn with_timeouts(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}
