//! The connections of an attack: some are only held open, others are flooded with data.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::victim::{Port, Victim};

/// A flood has settled when the member has accepted no more data for this long.
const SETTLED_AFTER: Duration = Duration::from_millis(300);
/// A member must close a silent connection within this time: after 10 s, plus a reserve for a busy machine.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);

/// The connections and floods of an attack. Dropping it ends them.
#[derive(Debug, Default)]
pub(super) struct AttackTraffic {
    held: Vec<TcpStream>,
    floods: JoinSet<()>,
    /// Bytes that the floods have written.
    written: Arc<AtomicU64>,
    /// The last value of `written` that [`Self::has_settled`] saw, and when it changed.
    seen: std::sync::Mutex<Option<(u64, Instant)>>,
}

impl AttackTraffic {
    /// Opens `count` connections, writes `bytes` to each, and holds them open.
    pub(super) async fn hold(
        victim: &Victim,
        port: Port,
        count: usize,
        bytes: &[u8],
    ) -> Result<Self> {
        let mut traffic = Self::default();
        traffic.add(victim, port, count, bytes).await?;
        Ok(traffic)
    }

    /// Opens and holds more connections, as [`Self::hold`] does.
    pub(super) async fn add(
        &mut self,
        victim: &Victim,
        port: Port,
        count: usize,
        bytes: &[u8],
    ) -> Result<()> {
        for _ in 0..count {
            let mut socket = victim.connect(port).await?;
            if !bytes.is_empty() {
                // The member may have closed it already.
                let _ = socket.write_all(bytes).await;
            }
            self.held.push(socket);
        }
        Ok(())
    }

    /// Floods a connection: writes `first`, then each item of `pieces` until it returns `None`. Responses are read and
    /// discarded, unless `is_deaf` is set: then they are not read.
    pub(super) fn flood(
        &mut self,
        socket: TcpStream,
        first: Vec<u8>,
        mut pieces: impl FnMut() -> Option<Vec<u8>> + Send + 'static,
        is_deaf: bool,
    ) {
        let written = Arc::clone(&self.written);
        self.floods.spawn(async move {
            let (mut reader, mut writer) = socket.into_split();
            let writing = async {
                let mut piece = Some(first);
                while let Some(bytes) = piece {
                    let len = bytes.len();
                    // The member has closed the connection.
                    if writer.write_all(&bytes).await.is_err() {
                        return;
                    }
                    written.fetch_add(u64::try_from(len).unwrap_or(0), Ordering::Relaxed);
                    piece = pieces();
                }
                // All is sent. Keep the connection open until the attack ends.
                std::future::pending::<()>().await;
            };
            if is_deaf {
                writing.await;
                return;
            }
            let reading = async {
                let mut answers = vec![0; 16 * 1024];
                while !matches!(reader.read(&mut answers).await, Ok(0) | Err(_)) {}
            };
            tokio::select! {
                () = writing => {}
                () = reading => {}
            }
        });
    }

    /// Returns true if there are no floods, or if the member has accepted no more data for [`SETTLED_AFTER`].
    pub(super) fn has_settled(&self) -> bool {
        if self.floods.is_empty() {
            return true;
        }
        let written = self.written.load(Ordering::Relaxed);
        let mut seen = self.seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        match *seen {
            Some((count, since)) if count == written => since.elapsed() >= SETTLED_AFTER,
            Some(_) | None => {
                *seen = Some((written, Instant::now()));
                false
            }
        }
    }

    /// If `is_to_end`, waits until the member has closed all connections that are only held open.
    pub(super) async fn wait_closed_by_member(&self, is_to_end: bool) -> Result<()> {
        let begun = Instant::now();
        for socket in self.held.iter().filter(|_| is_to_end) {
            loop {
                let left = SILENCE_LIMIT.saturating_sub(begun.elapsed());
                let ended = tokio::time::timeout(left, socket.readable()).await;
                ensure!(
                    ended.is_ok(),
                    "a connection that says nothing is kept for {SILENCE_LIMIT:?}"
                );
                match socket.try_read(&mut [0; 512]) {
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                    Ok(0) | Err(_) => break,
                    Ok(_) => {}
                }
            }
        }
        Ok(())
    }
}

/// Returns the same piece `count` times.
pub(super) fn repeated(piece: Vec<u8>, count: usize) -> impl FnMut() -> Option<Vec<u8>> {
    let mut left = count;
    move || {
        left = left.checked_sub(1)?;
        Some(piece.clone())
    }
}
