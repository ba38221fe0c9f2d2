//! Three members that send the messages of a put and write it to their logs. They parse, apply and store nothing.
//!
//! ```text
//! client ─► any member ─ PUT ─► leader ─ APPEND ─► followers ─ ACK ─► leader ─ COMMIT ─► followers ─► client
//! ```
//!
//! A member has a single thread for its sockets and its log, so that no hand-off counts. A real member needs a second thread that stands by,
//! because heartbeats must not wait for a disk. The first byte of a message is its kind, and the second the member that has the client.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::AsRawFd as _;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::{Served, Thread, cpu_time, prepare_file, socket_pair, write_record};

pub(super) const PUT: u8 = 1;
const APPEND: u8 = 2;
const ACK: u8 = 3;
const COMMIT: u8 = 4;

/// About the size of a raft message without entries.
const SHORT_BYTES: usize = 56;

const LEADER: u8 = 0;

// The tokens below these are peers.
const CLIENT: usize = 2;
const LOG: usize = 3;

struct Member {
    id: u8,
    served: Served,
    /// The followers, or the leader.
    peers: Vec<TcpStream>,
    request_bytes: usize,
    log: File,
    log_bytes: u64,
    /// On the leader: the entries that each token has acknowledged, and those that are committed.
    acknowledged: [u64; LOG + 1],
    committed: u64,
}

/// Starts the members. They end when their clients have closed their sockets.
pub(super) fn start(members: [Served; 3], request_bytes: usize) -> Result<Vec<Thread>> {
    let (first, second) = (socket_pair()?, socket_pair()?);
    let peers = [vec![first.0, second.0], vec![first.1], vec![second.1]];
    let mut threads = Vec::new();
    for (id, (served, peers)) in (LEADER..).zip(members.into_iter().zip(peers)) {
        let (log, poll) = (prepare_file()?, Poll::new()?);
        let (log_bytes, acknowledged, committed) = (0, [0; LOG + 1], 0);
        let member =
            Member { id, served, peers, request_bytes, log, log_bytes, acknowledged, committed };
        threads.push(thread::spawn(move || member.run(poll)));
    }
    Ok(threads)
}

impl Member {
    fn run(mut self, mut poll: Poll) -> Result<Duration> {
        for (token, socket) in self.peers.iter().enumerate().chain([(CLIENT, &self.served.client)])
        {
            socket.set_nonblocking(true)?;
            let source = &mut SourceFd(&socket.as_raw_fd());
            poll.registry().register(source, Token(token), Interest::READABLE)?;
        }
        let (mut events, mut buffer) = (Events::with_capacity(4), vec![0; 1 << 20]);
        let mut received = [const { Vec::new() }; CLIENT + 1];
        let begin = cpu_time()?;
        loop {
            poll.poll(&mut events, None)?;
            for Token(from) in events.iter().map(mio::event::Event::token) {
                let socket = self.peers.get_mut(from).unwrap_or(&mut self.served.client);
                match socket.read(&mut buffer) {
                    Ok(0) => return Ok(cpu_time()?.saturating_sub(begin)),
                    Ok(count) => received[from].extend_from_slice(&buffer[..count]),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error.into()),
                }
                while let Some(message) = self.take_message(&mut received[from]) {
                    self.handle(from, message)?;
                }
            }
        }
    }

    fn take_message(&self, received: &mut Vec<u8>) -> Option<Vec<u8>> {
        let has_value = matches!(*received.first()?, PUT | APPEND);
        let bytes = if has_value { self.request_bytes } else { SHORT_BYTES };
        (received.len() >= bytes).then(|| received.drain(..bytes).collect())
    }

    fn write_and_acknowledge(&mut self, mut entry: Vec<u8>) -> Result<()> {
        write_record(&self.log, &mut self.log_bytes, &entry)?;
        entry.truncate(SHORT_BYTES);
        entry[0] = ACK;
        if self.id == LEADER { self.handle(LOG, entry) } else { self.send(&entry) }
    }

    fn handle(&mut self, from: usize, mut message: Vec<u8>) -> Result<()> {
        if from == CLIENT {
            message[1] = self.id;
        }
        match message[0] {
            PUT if self.id != LEADER => self.send(&message),
            PUT => {
                message[0] = APPEND;
                self.send(&message)?;
                self.write_and_acknowledge(message)
            }
            APPEND => self.write_and_acknowledge(message),
            ACK => {
                self.acknowledged[from] += 1;
                if self.acknowledged.iter().filter(|count| **count > self.committed).count() < 2 {
                    return Ok(());
                }
                self.committed += 1;
                message[0] = COMMIT;
                self.send(&message)?;
                self.handle(from, message)
            }
            COMMIT if message[1] == self.id => self.served.respond(),
            COMMIT => Ok(()),
            kind => bail!("unknown message {kind}"),
        }
    }

    fn send(&mut self, message: &[u8]) -> Result<()> {
        Ok(self.peers.iter_mut().try_for_each(|peer| peer.write_all(message))?)
    }
}
