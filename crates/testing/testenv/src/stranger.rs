//! A web server that has taken the address of a member.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;

const STATUSES: RangeInclusive<u16> = 200..=599;

/// Number of responses so far, by path.
type Counts = Mutex<BTreeMap<String, usize>>;

/// Answers the requests for each path with all statuses from 200 to 599 in turn. Its headers are those of a member of another cluster.
#[derive(Debug)]
pub struct Stranger {
    address: SocketAddr,
    counts: Arc<Counts>,
}

impl Stranger {
    /// Listens until it is dropped.
    pub fn start(address: SocketAddr) -> io::Result<Self> {
        let (listener, counts) = (TcpListener::bind(address)?, Arc::<Counts>::default());
        let (address, shared) = (listener.local_addr()?, Arc::downgrade(&counts));
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let Some(counts) = Weak::upgrade(&shared) else { return };
                // An error means that the caller has gone.
                thread::spawn(move || drop(respond(&socket, &counts)));
            }
        });
        Ok(Self { address, counts })
    }

    /// Returns its URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns true if this path has had every status. The path of a stream is given without the member's ID.
    #[must_use]
    pub fn has_sent_all(&self, path: &str) -> bool {
        let counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.get(path).is_some_and(|count| *count >= STATUSES.len())
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        self.counts = Arc::default();
        // Wakes the listener's thread, unless that has ended.
        let _ = TcpStream::connect(self.address);
    }
}

fn respond(mut socket: &TcpStream, counts: &Counts) -> io::Result<()> {
    socket.set_read_timeout(Some(crate::TIMEOUT))?;
    let (mut reader, mut line) = (BufReader::new(socket), String::new());
    reader.read_line(&mut line)?;
    let Some(mut path) = line.split(' ').nth(1) else { return Ok(()) };
    if path.starts_with("/raft/stream/") {
        path = path.rsplit_once('/').map_or(path, |(kind, _)| kind);
    }
    let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
    let count = counts.entry(path.to_owned()).or_default();
    let status = STATUSES.cycle().nth(*count).unwrap_or_default();
    *count += 1;
    drop(counts);
    // The body has the size of one TTL in a batch of lease renewals.
    let response = format!(
        "HTTP/1.1 {status} Other\r\nX-Server-Version: 3.5.0\r\nX-Etcd-Cluster-ID: 1\r\nConnection: close\r\nContent-Length: 8\r\n\r\nWelcome!"
    );
    socket.write_all(response.as_bytes())?;
    socket.shutdown(Shutdown::Write)?;
    // Unread input would reset the connection before the caller has the response.
    io::copy(&mut reader, &mut io::sink()).map(drop)
}
