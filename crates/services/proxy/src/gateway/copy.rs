//! Moves the bytes of a connection in both directions, without a copy in this process.
//!
//! `splice(2)` moves bytes from a socket into a pipe, and from there into another socket. Libraries keep two pipes for each connection,
//! which would triple its file descriptors. Here, each thread has one pipe. Bytes that the receiver cannot take at once move from the
//! pipe into a buffer, so the pipe is always empty for the next connection.

use std::cell::Cell;
use std::io::{self, PipeReader, PipeWriter, Read as _};
use std::pin::pin;
use std::time::Duration;

use rustix::io::Errno;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

/// Most bytes of one step, and so of a buffer.
const STEP_BYTES: usize = 256 << 10;

/// A client that has finished sending can still get its response for this long. Without a limit, a hung member would keep two
/// descriptors for each client that has given up. etcd's gateway closes the connection at once.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(5);

thread_local! {
    /// A step takes the pipe, and puts it back only when it is empty again.
    static PIPE: Cell<Option<(PipeReader, PipeWriter)>> = const { Cell::new(None) };
}

/// Returns when both sides have finished sending, at the first error, or [`HALF_CLOSED_MAX`] after one side has finished.
pub(super) async fn both_ways(mut client: TcpStream, mut member: TcpStream) -> io::Result<()> {
    let ((from_client, to_client), (from_member, to_member)) = (client.split(), member.split());
    let mut requests = pin!(one_way(from_client, to_member));
    let mut responses = pin!(one_way(from_member, to_client));
    let (first, other) = tokio::select! {
        first = &mut requests => (first, responses),
        first = &mut responses => (first, requests),
    };
    first?;
    tokio::time::timeout(HALF_CLOSED_MAX, other).await.unwrap_or(Ok(()))
}

async fn one_way(from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let from = from.as_ref();
    while let Some(rest) = from.async_io(Interest::READABLE, || step(from, to.as_ref())).await? {
        to.write_all(&rest).await?;
    }
    to.shutdown().await
}

/// Moves the bytes that have arrived. Returns those that `to` cannot take now, or `None` at the end of the stream.
fn step(from: &TcpStream, to: &TcpStream) -> io::Result<Option<Vec<u8>>> {
    let (mut reader, writer) = PIPE.take().map_or_else(new_pipe, Ok)?;
    let received = match splice(from, None, &writer, None, STEP_BYTES, SpliceFlags::NONBLOCK) {
        Ok(received @ 1..) => received,
        nothing => {
            PIPE.set(Some((reader, writer)));
            return Ok(nothing.map(|_| None)?);
        }
    };
    let sent = match splice(&reader, None, to, None, received, SpliceFlags::NONBLOCK) {
        Err(Errno::AGAIN) => 0,
        sent => sent?,
    };
    let mut rest = vec![0; received - sent];
    reader.read_exact(&mut rest)?;
    PIPE.set(Some((reader, writer)));
    Ok(Some(rest))
}

fn new_pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    // If the user's limit forbids this size, the steps are smaller.
    let _ = fcntl_setpipe_size(&writer, STEP_BYTES);
    Ok((reader, writer))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the client's and the member's end of a connection through [`both_ways`].
    async fn connect() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pair = async || {
            let outer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            (outer, listener.accept().await.unwrap().0)
        };
        let ((client, one), (member, other)) = (pair().await, pair().await);
        tokio::spawn(both_ways(one, other));
        (client, member)
    }

    #[tokio::test(start_paused = true)]
    async fn gateway_closes_a_connection_whose_client_has_left_a_hung_member() {
        let (mut client, _hung) = connect().await;
        client.shutdown().await.unwrap();
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn gateway_keeps_the_bytes_of_stalled_and_broken_connections_apart() {
        let bytes = Vec::from_iter((0..8_000_000_u32).flat_map(u32::to_le_bytes));
        let send = |mut to: TcpStream| {
            let bytes = bytes.clone();
            tokio::spawn(async move { to.write_all(&bytes).await })
        };
        let ((mut stalled, first), (broken, second)) = (connect().await, connect().await);
        let (whole, cut) = (send(first), send(second));
        broken.readable().await.unwrap();
        drop(broken);
        assert!(cut.await.unwrap().is_err());

        let (mut client, mut member) = connect().await;
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = Vec::new();
        member.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"request");

        member.write_all(b"response").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'r');

        received.clear();
        stalled.read_to_end(&mut received).await.unwrap();
        assert!(received == bytes);
        whole.await.unwrap().unwrap();
    }
}
