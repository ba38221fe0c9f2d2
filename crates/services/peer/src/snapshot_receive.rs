//! Receives snapshots: a message, followed by a database that is written to a file as it arrives.
//!
//! ```text
//!  socket ──► a few pieces ──► a blocking thread: tmp-… ── sync ── check ── rename ── sync folder ── deliver
//! ```
//!
//! [`backend::Download`] handles the file, also if the same snapshot arrives several times. Raft gets the snapshot only when the
//! file is durable under its final name. Any earlier failure removes the file.
//!
//! Once raft has accepted the snapshot, the member's log is gone and there is no way back. So every page and row of the
//! database is checked first. An invalid database is refused with the reason, and this member keeps its own. The same pass builds
//! the key index, so the installation does not read the file again.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use backend::Download;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use locks::Mutex;
use raft::{LogIndex, Message};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::codec::{SnapshotHead, decode_snapshot_head};
use super::{Delivery, Shared};

/// Limit on incoming snapshots. A leader sends one at a time, so there are more only while the leader changes.
const AT_ONCE: usize = 4;
/// Pieces that wait to be written to disk. Each piece is the result of a single read from the socket.
const PIECES_AHEAD: usize = 8;

/// Reasons to refuse a snapshot, with etcd's texts.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    /// The first part is not a raft message.
    #[error("failed to decode raft message ({0})")]
    Decode(String),
    /// The message is not a snapshot.
    #[error("wrong raft message type")]
    WrongType,
    /// The database did not arrive completely, could not be written, or is invalid.
    #[error("failed to save KV snapshot ({0})")]
    Save(String),
    /// The snapshot is addressed to another member, or raft cannot take it.
    #[error("failed to process raft message ({0})")]
    Process(String),
}

/// State shared by all incoming snapshots.
#[derive(Debug)]
pub(crate) struct Receiving {
    /// A permit for each incoming snapshot.
    permits: Semaphore,
    /// Numbers the temporary files, so that their names differ.
    count: AtomicU64,
    /// Locked while a file is renamed and its message delivered, so that a refused snapshot removes only its own file.
    finishing: Mutex<()>,
}

impl Default for Receiving {
    fn default() -> Self {
        Self {
            permits: Semaphore::new(AT_ONCE),
            count: AtomicU64::new(0),
            finishing: Mutex::new(()),
        }
    }
}

/// Receives a posted snapshot and passes it to raft.
pub(crate) async fn receive(
    shared: &Arc<Shared>,
    request: axum::extract::Request,
) -> Result<(), ReceiveError> {
    let body = request.into_body();
    let Ok(_permit) = shared.receiving.permits.try_acquire() else {
        return Err(ReceiveError::Save("too many snapshots are being received".to_owned()));
    };
    let start = Instant::now();
    let mut pieces = Pieces { body, rest: Bytes::new() };
    let (message, head_bytes) = read_head(&mut pieces, shared.sizes.snapshot_message_bytes).await?;
    shared.check(&message).map_err(|error| ReceiveError::Process(error.to_string()))?;
    let raft::Body::Snapshot(snapshot) = &message.body else {
        return Err(ReceiveError::WrongType);
    };
    let index = snapshot.metadata.index;
    let local_member_id = shared.identity.member_id;
    let from = message.from;
    tracing::info!(
        %local_member_id,
        remote_snapshot_sender_id = %from,
        incoming_snapshot_index = index.0,
        incoming_snapshot_message_size_bytes = head_bytes,
        incoming_snapshot_message_size = gotext::format_bytes(head_bytes),
        "receiving database snapshot"
    );
    let metrics = &shared.options.metrics;
    // The sender is not verified, but its message passed the checks and says that it comes from this member.
    let peer = metrics.of(from.0);
    peer.received_bytes.add(head_bytes);
    let figures = &peer.snapshots_received;
    let _under_way = figures.under_way.enter();
    let (sender, arriving) = mpsc::channel(PIECES_AHEAD);
    let (reply, outcome) = oneshot::channel();
    let writer = Arc::clone(shared);
    tokio::task::spawn_blocking(move || {
        // The receiver is gone if the connection broke.
        let _ = reply.send(store(&writer, message, index, arriving));
    });
    let mut failed = None;
    loop {
        match pieces.next().await {
            Ok(Some(bytes)) => {
                if sender.send(Arrived::Piece(bytes)).await.is_err() {
                    // The write failed; `outcome` has the reason.
                    break;
                }
            }
            Ok(None) => {
                let _ = sender.send(Arrived::End).await;
                break;
            }
            Err(error) => {
                failed = Some(error);
                break;
            }
        }
    }
    drop(sender);
    let stored = outcome.await;
    let received = match (failed, stored) {
        (Some(error), _) => Err(ReceiveError::Save(error)),
        (None, Ok(stored)) => stored,
        (None, Err(_)) => Err(ReceiveError::Save("the writer ended".to_owned())),
    };
    match &received {
        Ok(db_bytes) => {
            peer.received_bytes.add(*db_bytes);
            tracing::info!(
                %local_member_id,
                remote_snapshot_sender_id = %from,
                incoming_snapshot_index = index.0,
                incoming_snapshot_size_bytes = db_bytes,
                incoming_snapshot_size = gotext::format_bytes(*db_bytes),
                download_took = gotext::format_duration(start.elapsed()),
                "received and saved database snapshot"
            );
            figures.succeeded.count();
            figures.took.observe(start.elapsed());
            metrics.snap_db_save.observe(start.elapsed());
        }
        Err(_) => figures.failed.count(),
    }
    received.map(drop)
}

/// Returns the message and its encoded length.
async fn read_head(pieces: &mut Pieces, bytes_max: u64) -> Result<(Message, u64), ReceiveError> {
    let length = pieces.exactly(8).await?;
    let length = u64::from_be_bytes(length.as_ref().try_into().unwrap_or_default());
    let count = usize::try_from(length).unwrap_or(usize::MAX);
    if length > bytes_max {
        return Err(ReceiveError::Decode("error limit exceeded".to_owned()));
    }
    match decode_snapshot_head(pieces.exactly(count).await?) {
        Ok(SnapshotHead::Snapshot(message)) => Ok((message, length)),
        Ok(SnapshotHead::OtherKind) => Err(ReceiveError::WrongType),
        Err(error) => Err(ReceiveError::Decode(error.to_string())),
    }
}

/// Passed from the socket to the disk. If the channel closes without `End`, the body was cut off.
#[derive(Debug)]
enum Arrived {
    Piece(Bytes),
    End,
}

/// Makes the database durable and passes the message to raft. Returns the size of the database.
fn store(
    shared: &Shared,
    message: Message,
    index: LogIndex,
    arriving: mpsc::Receiver<Arrived>,
) -> Result<u64, ReceiveError> {
    // Relaxed, because the numbers only have to differ.
    let number = shared.receiving.count.fetch_add(1, Ordering::Relaxed);
    let mut download = Download::create(&shared.options.snap_dir, index.0, number)
        .map_err(write_failed(shared, index))?;
    let rows = match write_and_check(shared, &mut download, index, arriving) {
        Ok(rows) => rows,
        Err(error) => {
            download.discard();
            return Err(error);
        }
    };
    let len_bytes = download.len_bytes();
    let _finishing = shared.receiving.finishing.lock_for_long();
    let downloaded = download.keep().map_err(write_failed(shared, index))?;
    if downloaded.is_first_copy() {
        shared.host.downloaded(index, rows);
    }
    let refusal = match shared.accept_snapshot(message) {
        Ok(Delivery::Taken) => return Ok(len_bytes),
        Ok(Delivery::Full) => "the queue is full".to_owned(),
        Ok(Delivery::Stopped) => "the member is stopping".to_owned(),
        Err(error) => error.to_string(),
    };
    downloaded.withdraw();
    Err(ReceiveError::Process(refusal))
}

fn write_and_check(
    shared: &Shared,
    download: &mut Download,
    index: LogIndex,
    mut arriving: mpsc::Receiver<Arrived>,
) -> Result<machine::Loader, ReceiveError> {
    loop {
        match arriving.blocking_recv() {
            Some(Arrived::Piece(bytes)) => {
                let room = shared.host.make_room(bytes.len() as u64);
                room.and_then(|()| download.write(&bytes)).map_err(write_failed(shared, index))?;
            }
            Some(Arrived::End) => break,
            None => return Err(save(io::Error::from(io::ErrorKind::UnexpectedEof))),
        }
    }
    let start = Instant::now();
    download.sync().map_err(write_failed(shared, index))?;
    shared.options.metrics.snap_db_fsync.observe(start.elapsed());
    // Reads the whole file. The sender waits for a time that grows with its size.
    machine::check_download(download).map_err(save)
}

/// Returns a conversion of errors that also tells the host about a full volume.
fn write_failed(shared: &Shared, index: LogIndex) -> impl Fn(io::Error) -> ReceiveError {
    move |error| {
        if vfs::is_volume_full(&error) {
            shared.host.no_space_for_snapshot(index);
        }
        save(error)
    }
}

fn save(error: impl std::fmt::Display) -> ReceiveError {
    ReceiveError::Save(error.to_string())
}

/// A request body, read first by length and then piece by piece. [`super::timely`] limits its time.
struct Pieces {
    body: axum::body::Body,
    rest: Bytes,
}

impl Pieces {
    /// Returns the next piece; `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        if !self.rest.is_empty() {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }
        while let Some(frame) = self.body.frame().await {
            match frame.map_err(|error| error.to_string())?.into_data() {
                Ok(bytes) if !bytes.is_empty() => return Ok(Some(bytes)),
                // Ignore empty pieces and trailers.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns the next `count` bytes. The buffer grows as they arrive, since the count comes from the sender.
    async fn exactly(&mut self, count: usize) -> Result<Bytes, ReceiveError> {
        let mut gathered = Vec::new();
        while gathered.len() < count {
            let next = self.next().await.map_err(ReceiveError::Decode)?;
            let Some(mut bytes) = next else {
                let what = if gathered.is_empty() && count == 8 { "EOF" } else { "unexpected EOF" };
                return Err(ReceiveError::Decode(what.to_owned()));
            };
            let part = bytes.split_to(bytes.len().min(count - gathered.len()));
            if gathered.capacity() - gathered.len() < part.len() {
                let more = gathered.len().max(part.len()).min(count - gathered.len());
                let reserved = gathered.try_reserve_exact(more);
                reserved.map_err(|error| ReceiveError::Decode(error.to_string()))?;
            }
            gathered.extend_from_slice(&part);
            self.rest = bytes;
        }
        Ok(Bytes::from(gathered))
    }
}
