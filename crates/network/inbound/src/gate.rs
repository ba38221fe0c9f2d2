//! Accepts the connections of a listener within the budget of [`descriptors`].
//!
//! A [`Gate`] owns the socket. It closes the connections for which its [`Admission`] has no descriptor, counts them ([`refused`]), and
//! logs that at intervals. It also pauses after a failed `accept`, so accepting never fails.
//!
//! A listener with a reserve of its own keeps working while clients use all other descriptors. Idle connections must not block it, so
//! when that reserve is full, a new connection displaces the least recently [used](Ticket::mark_used) one that is not
//! [protected](Ticket::protect).

use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use locks::Mutex;
use tls::Socket;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::BoundSocket;
use crate::descriptors::{self, Budget, Permit, Reserve};

/// Pause after a failed `accept`. The usual cause is too many open files, and an immediate retry would only waste CPU time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Longest wait for a displaced connection to close.
const DISPLACE_LIMIT: Duration = Duration::from_secs(1);
/// Shortest time between two warnings of the same kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Connections to a metrics listener: a few scrapers and probes.
const METRICS_DESCRIPTORS: u16 = 8;

static REFUSED: AtomicU64 = AtomicU64::new(0);
/// Orders the uses of connections that hold a reserve.
static USES: AtomicU64 = AtomicU64::new(0);
static REFUSAL_WARNING: Throttle = Throttle(Mutex::new(None));
static ERROR_WARNING: Throttle = Throttle(Mutex::new(None));

/// Returns the number of connections that this process has refused or displaced for lack of descriptors.
#[must_use]
pub fn refused() -> u64 {
    REFUSED.load(Ordering::Relaxed)
}

/// The descriptors that the connections of a listener may use.
#[derive(Debug, Clone)]
pub enum Admission {
    /// The unreserved descriptors.
    Unreserved,
    /// The unreserved descriptors, and then this reserve.
    WithReserve(Reserve),
    /// Only this reserve. No connection is displaced.
    Within(Reserve),
}

impl Admission {
    /// The admission of a listener for metrics and health.
    #[must_use]
    pub fn for_metrics() -> Self {
        Self::WithReserve(Reserve::new(METRICS_DESCRIPTORS))
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Gate {
    socket: BoundSocket,
    /// Kind of the listener, for the log.
    side: &'static str,
    admission: Admission,
    /// Connections that use the reserve.
    holders: Vec<Weak<Holder>>,
    /// An accepted connection that waits for a displaced one to close.
    waiting: Option<Socket>,
    paused_until: Option<Instant>,
}

impl Gate {
    /// `side` names the kind of listener in the log.
    #[must_use]
    pub fn new(socket: impl Into<BoundSocket>, side: &'static str, admission: Admission) -> Self {
        let (socket, holders) = (socket.into(), Vec::new());
        Self { socket, side, admission, holders, waiting: None, paused_until: None }
    }

    /// Returns the next admitted connection. Keep the ticket until the socket is closed. Dropping this future loses no connection.
    pub async fn accept(&mut self) -> (Socket, Ticket) {
        loop {
            let number = match &self.waiting {
                Some(socket) => descriptor_of(socket),
                None => {
                    let socket = self.accept_any().await;
                    descriptor_of(self.waiting.insert(socket))
                }
            };
            match (self.admit(number).await, self.waiting.take()) {
                (Some(ticket), Some(socket)) => return (socket, ticket),
                _ => count_refusal(self.side),
            }
        }
    }

    async fn accept_any(&mut self) -> Socket {
        loop {
            if let Some(end) = self.paused_until {
                sleep_until(end).await;
                self.paused_until = None;
            }
            match self.socket.accept().await {
                Ok(socket) => return socket,
                Err(error) => {
                    if ERROR_WARNING.is_due(Instant::now()) {
                        tracing::warn!(error = %error, "failed to accept a {} connection", self.side);
                    }
                    self.paused_until = Some(Instant::now() + ACCEPT_PAUSE);
                }
            }
        }
    }

    /// Returns the ticket for the connection with this descriptor; `None` if it is refused.
    async fn admit(&mut self, number: usize) -> Option<Ticket> {
        let reserve = match &self.admission {
            Admission::Within(reserve) => {
                return reserve.try_take().map(|permit| Ticket(Some(Holder::new(permit))));
            }
            _ if number < Budget::current().unreserved() => return Some(Ticket(None)),
            Admission::Unreserved => return None,
            Admission::WithReserve(reserve) => reserve,
        };
        self.holders.retain(|holder| holder.strong_count() > 0);
        let permit = match reserve.try_take() {
            Some(permit) => permit,
            None => {
                let holders = self.holders.iter().filter_map(Weak::upgrade);
                let oldest = holders
                    .filter(|holder| !holder.is_protected.load(Ordering::Relaxed))
                    .min_by_key(|holder| holder.used.load(Ordering::Relaxed))?;
                oldest.displace(self.side);
                drop(oldest);
                timeout(DISPLACE_LIMIT, reserve.take()).await.ok()?
            }
        };
        let holder = Holder::new(permit);
        self.holders.push(Arc::downgrade(&holder));
        Some(Ticket(Some(holder)))
    }
}

/// The admission of one connection.
#[derive(Debug, Clone, Default)]
pub struct Ticket(Option<Arc<Holder>>);

/// A connection that uses a reserve. Its flags guard no data, so they are relaxed.
#[derive(Debug)]
struct Holder {
    _permit: Permit,
    /// The value of [`USES`] at its admission or last use.
    used: AtomicU64,
    is_protected: AtomicBool,
    is_displaced: AtomicBool,
    displaced: Notify,
}

impl Holder {
    fn new(permit: Permit) -> Arc<Self> {
        Arc::new(Self {
            _permit: permit,
            used: AtomicU64::new(USES.fetch_add(1, Ordering::Relaxed)),
            is_protected: AtomicBool::new(false),
            is_displaced: AtomicBool::new(false),
            displaced: Notify::new(),
        })
    }

    fn displace(&self, side: &'static str) {
        if !self.is_displaced.swap(true, Ordering::Relaxed) {
            count_refusal(side);
        }
        self.displaced.notify_one();
    }
}

impl Ticket {
    /// Returns when the connection must close to make room for a newer one. Only one task may wait for this at a time.
    pub async fn displaced(&self) {
        match &self.0 {
            Some(holder) => holder.displaced.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Reports a request, so that idle connections are displaced before this one.
    pub fn mark_used(&self) {
        if let Some(holder) = &self.0 {
            holder.used.store(USES.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// Keeps newer connections from displacing this one.
    pub fn protect(&self) {
        if let Some(holder) = &self.0 {
            holder.is_protected.store(true, Ordering::Relaxed);
        }
    }

    /// Returns true if the connection may go on as a client's, without its ticket. Otherwise it counts as refused.
    #[must_use]
    pub fn admits_client(&self) -> bool {
        self.0.as_ref().inspect(|_| count_refusal("client")).is_none()
    }
}

fn descriptor_of(socket: &Socket) -> usize {
    let number = match socket {
        Socket::Tcp(socket) => socket.as_raw_fd(),
        Socket::Unix(socket) => socket.as_raw_fd(),
    };
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn count_refusal(side: &'static str) {
    let refused_total = REFUSED.fetch_add(1, Ordering::Relaxed) + 1;
    if REFUSAL_WARNING.is_due(Instant::now()) {
        tracing::warn!(
            listener = side,
            limit = descriptors::limit(),
            reserved = descriptors::reserved(),
            refused_total,
            "refused a connection: too few file descriptors are left; raise the limit of open files"
        );
    }
}

/// The time of the last warning of a kind.
struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    /// Returns true if a warning may be logged now.
    fn is_due(&self, now: Instant) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|last| now.duration_since(last) >= WARNING_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A descriptor in the reserved range of any limit.
    const HIGH: usize = usize::MAX;

    async fn gate(admission: Admission) -> Gate {
        Gate::new(TcpListener::bind("127.0.0.1:0").await.unwrap(), "test", admission)
    }

    #[tokio::test]
    async fn client_gets_no_reserved_descriptor() {
        let mut gate = gate(Admission::Unreserved).await;
        assert!(gate.admit(10).await.unwrap().admits_client());
        assert!(gate.admit(HIGH).await.is_none());
    }

    #[tokio::test]
    async fn full_reserve_displaces_its_least_recently_used_unprotected_connection() {
        let _watchdog = testenv::watchdog();
        let mut gate = gate(Admission::WithReserve(Reserve::new(2))).await;
        let (stream, idle) = (gate.admit(HIGH).await.unwrap(), gate.admit(HIGH).await.unwrap());
        assert!(!idle.admits_client());
        stream.mark_used();
        let (newest, ()) = tokio::join!(gate.admit(HIGH), async move { idle.displaced().await });
        let newest = newest.unwrap();
        stream.protect();
        newest.protect();
        assert!(gate.admit(HIGH).await.is_none());
    }

    #[test]
    fn warnings_are_rate_limited() {
        let (throttle, start) = (Throttle(Mutex::new(None)), Instant::now());
        let due = [0, 1, 9, 10, 11].map(|at| throttle.is_due(start + Duration::from_secs(at)));
        assert_eq!(due, [true, false, false, true, false]);
    }
}
