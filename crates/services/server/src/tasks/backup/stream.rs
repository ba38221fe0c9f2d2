//! Passes a capture from the thread that reads it to the upload.
//!
//! The database cannot reuse the pages of a commit while it is being read, so reading at the pace of a slow store would let it grow
//! towards its quota. Once the store has fallen behind, the rest goes through a [`Spool`].

use std::io::{self, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backup::{Chunks, Spool};
use stages::defrag::DefragPolicy;
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::actions::{Actions, Error};
use crate::pipeline::pacer::wait_for_room;

/// Enough to read the next part of an upload while the last one is sent.
const CHUNKS_AHEAD: usize = 8;

/// The reader may wait for the store this many times: a second at first, and for each chunk about as long as a local copy would take.
const FIRST_WAITS: u32 = 500;
const WAITS_PER_CHUNK: u32 = 10;
const WAIT: Duration = Duration::from_millis(2);

/// A chunk, the end, or why there are no more.
type Message = Result<Option<Vec<u8>>, Error>;

/// The content of a capture. Reading blocks. Dropping it ends the thread.
pub(super) struct Stream {
    messages: Receiver<Message>,
    current: Option<Cursor<Vec<u8>>>,
    /// The member's disk, if the store is on it. Its free space is checked before each chunk.
    pub(super) store_disk: Option<Arc<dyn vfs::Dir>>,
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(current) = &mut self.current {
            if current.position() < current.get_ref().len() as u64 {
                return current.read(buffer);
            }
            if let Some(dir) = &self.store_disk {
                super::actions::check_lasting_space(&**dir, 0).map_err(io::Error::other)?;
            }
            let next = self.messages.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
            self.current = next.map_err(io::Error::other)?.map(Cursor::new);
        }
        Ok(0)
    }
}

/// Starts to read, and waits for the first chunk. That follows a check of all branch pages, which may take longer than a store's timeout.
pub(super) async fn start(chunks: Chunks, actions: Arc<Actions>) -> Result<Stream, Error> {
    let (sender, mut messages) = mpsc::channel(CHUNKS_AHEAD);
    tokio::task::spawn_blocking(move || {
        let mut spool = None;
        let end = send_all(chunks, &sender, &mut spool, &actions).map(|()| None);
        // It fails only if the upload has ended, with an error of its own.
        let _ = sender.blocking_send(end);
        if let Some(Err(error)) = spool.map(|spool| release(&spool, &actions)) {
            tracing::warn!(%error, "failed to truncate the copy of the database; closing it");
        }
        actions.handles.server.storage.volumes.regrow_next_segment();
    });
    let first = messages.recv().await.ok_or("the reader of the database has ended")??;
    Ok(Stream { messages, current: first.map(Cursor::new), store_disk: None })
}

fn send_all(
    mut chunks: Chunks,
    sender: &Sender<Message>,
    spool: &mut Option<Spool>,
    actions: &Actions,
) -> Result<(), Error> {
    let (server, mut waits) = (&actions.handles.server, FIRST_WAITS);
    let (pacer, volumes) = (&server.pipeline.pacer, &server.storage.volumes);
    let has_room = || sender.capacity() > 0 || sender.is_closed();
    let local = |error| {
        format!("the store is slow, and a temporary copy of the database has failed: {error}")
    };
    while let Some(chunk) = pacer.step(|| chunks.next()).transpose()? {
        waits += WAITS_PER_CHUNK;
        while spool.is_none() && !has_room() && waits > 0 {
            std::thread::sleep(WAIT);
            waits -= 1;
        }
        let spool = match spool {
            None if has_room() => {
                sender.blocking_send(Ok(Some(chunk)))?;
                continue;
            }
            None => spool.insert(Spool::create(&*actions.handles.snap_dir).map_err(local)?),
            Some(spool) => spool,
        };
        // The copy stays for the whole upload, so it leaves room for the writes meanwhile. A small one is quick.
        let (space, rest_bytes) = (volumes.space(), chunk.len() as u64 + chunks.remaining_bytes());
        space
            .check_copy(rest_bytes + space.reserve_beside(rest_bytes).min(rest_bytes))
            .map_err(local)?;
        wait_for_room(volumes, chunk.len() as u64).map_err(local)?;
        pacer.step(|| spool.push(&chunk)).map_err(local)?;
        if has_room() {
            sender.blocking_send(Ok(spool.pop().map_err(local)?))?;
        }
    }
    while let Some(chunk) = spool.as_mut().map_or(Ok(None), Spool::pop).map_err(local)? {
        sender.blocking_send(Ok(Some(chunk)))?;
    }
    Ok(())
}

/// Frees the copy in steps, so that the WAL's syncs get their turns.
fn release(spool: &Spool, actions: &Actions) -> io::Result<()> {
    let server = &actions.handles.server;
    let shrink = || {
        spool
            .shrink(DefragPolicy::default().release_bytes)
            .inspect(|_| server.storage.volumes.regrow_next_segment())
    };
    let mut is_done = false;
    while !is_done && !actions.is_stopped.load(Ordering::Relaxed) {
        is_done = server.pipeline.pacer.step(shrink)?;
    }
    Ok(())
}
