//! A TCP proxy between the members that can inject faults: it has a listener in front of each member's peer port.
//!
//! All members reach a member by the same URL, so the port does not tell which of them has connected. The proxy looks
//! up which member's process has the socket instead (`socket_owner`), as soon as a link has a fault. So the proxy does
//! not need to parse the traffic, and TLS passes through.
//!
//! A link is one *direction* between two members: the bytes that a member sends to the other, on the connections that
//! it has opened and on those that it has accepted. (etcd sends most of its messages on the latter.)

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::socket_owner::{Addresses, Owners};

/// Size of the copy buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// Bytes that one direction of a connection may have in flight over a delayed link, like a TCP window.
const WINDOW_BYTES: usize = 16 << 20;

/// A limited link that was idle may catch up on this much time. Otherwise late timers would lower its rate.
const BURST: Duration = Duration::from_millis(10);

/// How long a new connection over a cut link is held before it is closed.
const REFUSE_AFTER: Duration = Duration::from_millis(300);

/// State of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// Data passes.
    #[default]
    Pass,
    /// Each byte arrives this long after it was sent, in order. Later bytes do not wait for earlier ones to arrive.
    Delay(Duration),
    /// Data passes at this many bytes per second, which all connections of the link share.
    Limit(u32),
    /// Data waits, and passes when the link is repaired (a half-open connection).
    Stall,
    /// Data is lost. A connection that lost data is closed when the link is repaired, because a TCP stream has no gaps.
    Drop,
    /// Connections are closed, new ones too.
    Cut,
}

/// A direction of a connection.
#[derive(Clone, Copy, Debug)]
enum Direction {
    FromDialler,
    ToDialler,
}

#[derive(Debug, Default)]
struct State {
    /// By sender and receiver, as indexes of nodes.
    links: BTreeMap<(usize, usize), Link>,
    /// The time at which each limited link has sent the bytes that it has accepted.
    busy_until: BTreeMap<(usize, usize), Instant>,
    processes: BTreeMap<usize, u32>,
    owners: Owners,
}

#[derive(Debug)]
struct Shared {
    /// Guards the settings; locked only to read or change them.
    state: Mutex<State>,
    /// Wakes the connections when a setting has changed.
    changed: watch::Sender<u64>,
    /// Bytes read from all members. A statistic, so relaxed ordering is enough.
    sent_bytes: AtomicU64,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection that the proxy has accepted for the node `target`.
#[derive(Debug)]
struct Accepted {
    shared: Arc<Shared>,
    /// The local and the remote address of the socket that opened this connection.
    addresses: Addresses,
    accepted_at: Instant,
    target: usize,
    dialler: OnceLock<Option<usize>>,
}

impl Accepted {
    fn link(&self, direction: Direction) -> Link {
        let mut state = self.shared.lock();
        if state.links.is_empty() {
            return Link::Pass;
        }
        let Some(nodes) = self.nodes(&mut state, direction) else { return Link::Cut };
        state.links.get(&nodes).copied().unwrap_or_default()
    }

    /// Returns sender and receiver; `None` if the connection is not from a member, or was closed already.
    fn nodes(&self, state: &mut State, direction: Direction) -> Option<(usize, usize)> {
        let find = || state.owners.find(&state.processes, self.addresses, self.accepted_at);
        let dialler = (*self.dialler.get_or_init(find))?;
        Some(match direction {
            Direction::FromDialler => (dialler, self.target),
            Direction::ToDialler => (self.target, dialler),
        })
    }

    /// Occupies a limited link for `time`, after the other connections' turns. Returns the end of that time.
    fn reserve(&self, direction: Direction, time: Duration) -> Instant {
        let (mut state, now) = (self.shared.lock(), Instant::now());
        let Some(nodes) = self.nodes(&mut state, direction) else { return now };
        let busy_until = state.busy_until.entry(nodes).or_insert(now);
        *busy_until = (*busy_until).max(now - BURST) + time;
        *busy_until
    }

    fn is_cut(&self) -> bool {
        self.link(Direction::FromDialler) == Link::Cut
            || self.link(Direction::ToDialler) == Link::Cut
    }
}

/// All listeners, and the settings of all links.
#[derive(Debug)]
pub struct Proxy {
    shared: Arc<Shared>,
    listeners: Vec<JoinHandle<()>>,
}

impl Default for Proxy {
    fn default() -> Self {
        let (changed, _) = watch::channel(0);
        Self {
            shared: Arc::new(Shared {
                state: Mutex::default(),
                changed,
                sent_bytes: AtomicU64::new(0),
            }),
            listeners: Vec::new(),
        }
    }
}

impl Proxy {
    /// Listens at `front` for node `target`, whose peer port is `back`.
    pub(crate) fn listen(
        &mut self,
        target: usize,
        front: SocketAddr,
        back: SocketAddr,
    ) -> Result<()> {
        let listener = std::net::TcpListener::bind(front).context("listen for peers")?;
        listener.set_nonblocking(true).context("listen for peers")?;
        let listener = TcpListener::from_std(listener).context("listen for peers")?;
        let shared = Arc::clone(&self.shared);
        self.listeners.push(tokio::spawn(async move {
            // An error concerns a single connection only.
            loop {
                if let Ok((stream, from)) = listener.accept().await {
                    let (shared, dialler) = (Arc::clone(&shared), OnceLock::new());
                    let (addresses, accepted_at) = ((from, front), Instant::now());
                    let accepted = Accepted { shared, addresses, accepted_at, target, dialler };
                    tokio::spawn(carry(accepted, stream, back));
                }
            }
        }));
        Ok(())
    }

    /// Sets the process id of a node.
    pub(crate) fn set_process(&self, node: usize, pid: Option<u32>) {
        let mut state = self.shared.lock();
        match pid {
            Some(pid) => state.processes.insert(node, pid),
            None => state.processes.remove(&node),
        };
    }

    /// Sets the state of the link from `from` to `to`.
    pub fn set(&self, from: usize, to: usize, link: Link) {
        self.shared.lock().links.insert((from, to), link);
        self.shared.changed.send_modify(|version| *version += 1);
    }

    /// Sets the links in both directions.
    pub fn set_both(&self, a: usize, b: usize, link: Link) {
        self.set(a, b, link);
        self.set(b, a, link);
    }

    /// Returns true if no data passes between two members in at least one direction.
    pub(crate) fn separates(&self, a: usize, b: usize) -> bool {
        let state = self.shared.lock();
        let links = [(a, b), (b, a)].map(|link| state.links.get(&link));
        links.iter().any(|link| matches!(link, Some(Link::Stall | Link::Drop | Link::Cut)))
    }

    /// Bytes that the members have sent to each other, including those that a link has dropped.
    pub fn sent_bytes(&self) -> u64 {
        self.shared.sent_bytes.load(Ordering::Relaxed)
    }

    /// Repairs all links.
    pub fn heal(&self) {
        self.shared.lock().links.clear();
        self.shared.changed.send_modify(|version| *version += 1);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        for listener in &self.listeners {
            listener.abort();
        }
    }
}

/// Forwards a connection until either side or a fault ends it.
async fn carry(accepted: Accepted, stream: TcpStream, back: SocketAddr) {
    if accepted.is_cut() {
        // A refused member connects again at once, and each scan for a dialler takes as long as many messages.
        tokio::time::sleep(REFUSE_AFTER).await;
        return;
    }
    let Ok(onward) = TcpStream::connect(back).await else { return };
    // Small messages must not wait for more data. If setting this fails, the socket is closed anyway.
    let _ = (stream.set_nodelay(true), onward.set_nodelay(true));
    let (near_read, near_write) = stream.into_split();
    let (far_read, far_write) = onward.into_split();
    let mut changed = accepted.shared.changed.subscribe();
    let cut = async {
        while !accepted.is_cut() {
            if changed.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = pump(&accepted, Direction::FromDialler, near_read, far_write) => {}
        () = pump(&accepted, Direction::ToDialler, far_read, near_write) => {}
        () = cut => {}
    }
}

/// The bytes that are in flight in one direction of a connection.
#[derive(Debug, Default)]
struct DelayLine {
    /// With their times of arrival. A chunk never overtakes an earlier one.
    chunks: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
}

impl DelayLine {
    fn push(&mut self, arrival: Instant, chunk: &[u8]) {
        self.bytes += chunk.len();
        self.chunks.push_back((arrival, chunk.to_vec()));
    }

    fn next_arrival(&self) -> Option<Instant> {
        self.chunks.front().map(|(arrival, _)| *arrival)
    }

    /// Writes the chunks that have arrived.
    async fn deliver(&mut self, to: &mut OwnedWriteHalf) -> std::io::Result<()> {
        while let Some((_, chunk)) = self.chunks.pop_front_if(|(at, _)| *at <= Instant::now()) {
            self.bytes -= chunk.len();
            to.write_all(&chunk).await?;
        }
        Ok(())
    }
}

/// Forwards the bytes of one direction. Returns when the connection is to be closed.
async fn pump(
    accepted: &Accepted,
    direction: Direction,
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
) {
    let shared = &accepted.shared;
    let mut changed = shared.changed.subscribe();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut line = DelayLine::default();
    let (mut is_broken, mut is_open) = (false, true);
    while line.deliver(&mut to).await.is_ok() {
        let arrival = line.next_arrival();
        if !is_open && arrival.is_none() {
            return;
        }
        let read = tokio::select! {
            read = from.read(&mut buffer), if is_open && line.bytes < WINDOW_BYTES => read,
            () = sleep_until(arrival.unwrap_or_else(Instant::now)), if arrival.is_some() => continue,
            // The receiver waits for the lost bytes and sends nothing, so the connection is closed as soon as the link
            // is repaired.
            _ = changed.changed(), if is_broken => {
                if accepted.link(direction) == Link::Drop {
                    continue;
                }
                return;
            }
        };
        let Ok(count @ 1..) = read else {
            is_open = false;
            continue;
        };
        shared.sent_bytes.fetch_add(count as u64, Ordering::Relaxed);
        let mut link = accepted.link(direction);
        while link == Link::Stall && changed.changed().await.is_ok() {
            link = accepted.link(direction);
        }
        let chunk = &buffer[..count];
        match link {
            Link::Stall | Link::Cut => return,
            Link::Drop => is_broken = true,
            Link::Pass | Link::Delay(_) | Link::Limit(_) if is_broken => return,
            Link::Pass => line.push(Instant::now(), chunk),
            Link::Delay(time) => line.push(Instant::now() + time, chunk),
            Link::Limit(rate) => {
                let time = Duration::from_secs_f64(count as f64 / f64::from(rate.max(1)));
                sleep_until(accepted.reserve(direction, time)).await;
                line.push(Instant::now(), chunk);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `data` over each of `connections` and closes them. Returns the time until all of it has arrived intact.
    async fn transfer(link: Link, connections: usize, data: &[u8]) -> Duration {
        let proxy = Proxy::default();
        proxy.set(0, 1, link);
        let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let back = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (mut copies, start) = (tokio::task::JoinSet::new(), Instant::now());
        for _ in 0..connections {
            let address = front.local_addr().unwrap();
            let mut sender = TcpStream::connect(address).await.unwrap();
            let (stream, from) = front.accept().await.unwrap();
            let (shared, dialler) = (Arc::clone(&proxy.shared), OnceLock::from(Some(0)));
            let addresses = (from, address);
            let accepted = Accepted { shared, addresses, accepted_at: start, target: 1, dialler };
            tokio::spawn(carry(accepted, stream, back.local_addr().unwrap()));
            let (mut receiver, _) = back.accept().await.unwrap();
            let sent = data.to_vec();
            tokio::spawn(async move { sender.write_all(&sent).await.unwrap() });
            copies.spawn(async move {
                let mut received = Vec::new();
                receiver.read_to_end(&mut received).await.unwrap();
                received
            });
        }
        assert!(copies.join_all().await.iter().all(|received| received == data));
        start.elapsed()
    }

    #[tokio::test]
    async fn delayed_link_keeps_order_and_delays_many_chunks_only_once() {
        let delay = Duration::from_millis(300);
        let data: Vec<u8> = (0..=250).cycle().take(100 * BUFFER_BYTES).collect();
        let time = transfer(Link::Delay(delay), 1, &data).await;
        assert!((delay..50 * delay).contains(&time), "{time:?}");
    }

    #[tokio::test]
    async fn connections_share_the_rate_of_a_limited_link() {
        let time = transfer(Link::Limit(1_000_000), 3, &vec![7; 100_000]).await;
        assert!(time >= Duration::from_millis(300), "{time:?}");
    }
}
