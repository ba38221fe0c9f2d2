//! Copies the bytes of a connection in both directions.
//!
//! Large responses need large buffers, or the system calls take most of the CPU time. `tokio::io::copy_bidirectional` would keep those
//! buffers for each connection. Here, a buffer exists only until its bytes are written, so idle connections have none.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};

const BUFFER_BYTES: usize = 256 << 10;

/// Returns when both sides have finished sending, or at the first error.
pub(super) async fn both_ways(
    client: impl AsyncRead + AsyncWrite,
    member: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let ((from_client, to_client), (from_member, to_member)) = (split(client), split(member));
    tokio::try_join!(one_way(from_client, to_member), one_way(from_member, to_client))?;
    Ok(())
}

async fn one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    loop {
        let received = poll_fn(|context| {
            let mut buffer = Vec::with_capacity(BUFFER_BYTES);
            ready!(pin!(from.read_buf(&mut buffer)).poll(context))?;
            Poll::Ready(io::Result::Ok(buffer))
        });
        let bytes = received.await?;
        if bytes.is_empty() {
            return to.shutdown().await;
        }
        to.write_all(&bytes).await?;
    }
}
