//! Connections to all members, with the balancing and the retries of etcd's Go client (`client/v3/retry.go`).
//!
//! Requests go round robin to the members that are connected, and wait if there is none. A member that stops responding
//! stays in the rotation as long as its connection is open. Reads are retried on `Unavailable`; writes only if the
//! server has certainly not processed them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::grpc::{CallError, Connection};

/// grpc-go's timeout for a connection, and its backoff after a failed one, here without jitter.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const RECONNECT_BACKOFF: Duration = Duration::from_secs(1);
const RECONNECT_BACKOFF_FACTOR: f64 = 1.6;

/// etcd's client makes 100 attempts, and waits 25 ms whenever it has tried a quorum of the members.
const ATTEMPTS: usize = 100;
const RETRY_BACKOFF: Duration = Duration::from_millis(25);

/// Added to the timeout that the server is told. The client's timer then fires first, and all timeouts look alike.
const TRANSIT: Duration = Duration::from_millis(20);

/// Whether a request may be executed twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    Safe,
    Unsafe,
}

impl Repeat {
    fn allows_retry(self, error: &CallError) -> bool {
        error.is_unprocessed() || (self == Self::Safe && error.is_unavailable())
    }
}

/// The connections. Local tasks keep them open until the thread's runtime ends.
pub(super) struct Balancer {
    members: Vec<Member>,
    connected: Notify,
}

#[derive(Default)]
struct Member {
    connection: RefCell<Option<Connection>>,
    /// Asks for a new connection while the old one completes its calls, after a GOAWAY.
    reconnect: Notify,
}

/// A position in the rotation. Each sequence of requests has its own, so that all runs spread them in the same way.
pub(super) struct Turn(Cell<usize>);

impl Turn {
    /// Starts at this member, modulo their number.
    pub(super) fn new(member: usize) -> Self {
        Self(Cell::new(member))
    }
}

impl Balancer {
    /// Starts to connect.
    pub(super) fn new(endpoints: &[String]) -> Rc<Self> {
        let members = endpoints.iter().map(|_| Member::default()).collect();
        let balancer = Rc::new(Self { members, connected: Notify::new() });
        for (index, endpoint) in endpoints.iter().enumerate() {
            spawn_local(Rc::clone(&balancer).keep_connected(index, endpoint.clone()));
        }
        balancer
    }

    /// Waits until all members are connected.
    pub(super) async fn wait_connected(&self) {
        while self.members.iter().any(|member| member.connection.borrow().is_none()) {
            self.connected.notified().await;
        }
    }

    /// Returns the next connection for a stream, which the member is to end when it has no leader.
    pub(super) async fn pick_for_stream(&self, turn: &Turn) -> Connection {
        let (_, mut connection) = self.pick(turn).await;
        connection.require_leader();
        connection
    }

    /// Makes a unary call, with retries, within `limit`.
    pub(super) async fn call(
        &self,
        turn: &Turn,
        method: &'static str,
        request: Bytes,
        repeat: Repeat,
        limit: Duration,
    ) -> Result<Bytes> {
        let deadline = Instant::now() + limit;
        let attempts = async {
            let mut attempt = 0;
            loop {
                let (member, mut connection) = self.pick(turn).await;
                connection
                    .set_timeout(deadline.saturating_duration_since(Instant::now()) + TRANSIT);
                let error =
                    match connection.unary(&connection.method(method), request.clone()).await {
                        Ok(response) => return Ok(response),
                        Err(error) => error,
                    };
                if matches!(error, CallError::NotSent(_)) {
                    member.connection.take();
                    member.reconnect.notify_waiters();
                }
                attempt += 1;
                if attempt == ATTEMPTS || !repeat.allows_retry(&error) {
                    return Err(error);
                }
                if attempt % (self.members.len() / 2 + 1) == 0 {
                    sleep(RETRY_BACKOFF).await;
                }
            }
        };
        Ok(timeout_at(deadline, attempts).await.ok().context("timeout")??)
    }

    async fn pick(&self, turn: &Turn) -> (&Member, Connection) {
        loop {
            for _ in 0..self.members.len() {
                let member = &self.members[turn.0.replace(turn.0.get() + 1) % self.members.len()];
                if let Some(connection) = member.connection.borrow().clone() {
                    return (member, connection);
                }
            }
            self.connected.notified().await;
        }
    }

    async fn keep_connected(self: Rc<Self>, index: usize, endpoint: String) {
        let member = &self.members[index];
        let mut backoff = RECONNECT_BACKOFF;
        loop {
            let Ok(Ok((connection, driver))) = timeout(CONNECT_TIMEOUT, connect(&endpoint)).await
            else {
                sleep(backoff).await;
                backoff = backoff.mul_f64(RECONNECT_BACKOFF_FACTOR);
                continue;
            };
            backoff = RECONNECT_BACKOFF;
            member.connection.replace(Some(connection));
            self.connected.notify_waiters();
            tokio::select! {
                _ = driver => {}
                () = member.reconnect.notified() => {}
            }
            member.connection.take();
        }
    }
}

/// Connects, and waits until the member speaks HTTP/2: a member that starts accepts connections before it serves them.
async fn connect(endpoint: &str) -> Result<(Connection, JoinHandle<Result<(), h2::Error>>)> {
    let (connection, mut driver) = Connection::open_undriven(endpoint).await?;
    let mut pings = driver.ping_pong().context("pings are taken only once")?;
    let driver = spawn_local(driver);
    pings.ping(h2::Ping::opaque()).await?;
    Ok((connection, driver))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_retried_on_unavailable_and_writes_only_if_not_sent() {
        let retries = |error| [Repeat::Safe, Repeat::Unsafe].map(|kind| kind.allows_retry(&error));
        let status = |code| CallError::Status { code, message: String::new() };
        assert_eq!(retries(status(14)), [true, false]);
        assert_eq!(retries(status(8)), [false, false]);
        assert_eq!(retries(CallError::Connection(h2::Reason::NO_ERROR.into())), [true, false]);
        assert_eq!(retries(CallError::NotSent(h2::Reason::NO_ERROR.into())), [true, true]);
    }
}
