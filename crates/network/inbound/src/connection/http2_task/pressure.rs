//! Limits the memory that a slow client makes an HTTP/2 connection hold.
//!
//! | When | Then |
//! | --- | --- |
//! | the backlog of responses exceeds [`BACKLOG_MAX`], or [`SHORT_BACKLOG_MAX`] while the pool is exhausted | new calls start later |
//! | it exceeds twice [`SHORT_BACKLOG_MAX`] while the pool is far overdrawn | calls in progress get `Unavailable` for a mid-size response |
//! | a response is stalled while any pool is exhausted | the client is pinged; if it is alive the stream is reset, else the connection closed |
//! | a response is stalled beyond its deadline | the stream is reset |
//! | incomplete requests are stalled, or get no memory | their streams are reset, the newest first |
//!
//! gRPC clients report a closed connection and `REFUSED_STREAM` as `Unavailable`, after which they repeat reads and resume watches.
//! `REFUSED_STREAM` makes them repeat writes too, so it is only for calls that cannot have had an effect.

use std::future::Future as _;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use http2::{COUNTED_BYTES_MAX, Reason};
use memory::{Budget, Reservation};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep};

use super::{Call, Http2Task, State};
use crate::connection::arrival::{self, Arrival, NoRequestMemory, Verdict};
use crate::connection::head::grpc_timeout;
use crate::connection::{
    CHECK_INTERVAL, OVERDRAFT_FACTOR, RequestHandler, STALL_LIMIT, warn_stalled,
};

/// Backlog above which new calls wait, however much memory is free.
const BACKLOG_MAX: usize = 128 * 1024 * 1024;
/// The same for complete responses while memory is short. It leaves room for a few large responses, which must not delay small calls.
const SHORT_BACKLOG_MAX: usize = 4 * COUNTED_BYTES_MAX + 64 * 1024;
/// A response up to this size is always sent. It takes hardly more memory than a refusal.
const SMALL_BYTES: usize = 1024;
/// The backlog is counted in these units, so that a few small responses do not touch the shared pool.
const UNIT_BYTES: usize = 16 * 1024;
/// Checks without progress after which the client is pinged. The verdict follows one check later.
#[allow(clippy::cast_possible_truncation, reason = "a few seconds")]
const STALLED_CHECKS: u32 = (STALL_LIMIT.as_secs() / CHECK_INTERVAL.as_secs()) as u32;

/// Calls with large responses that change nothing, so that a client may repeat them.
const READS: &[&[u8]] =
    &[b"/etcdserverpb.KV/Range", b"/etcdserverpb.KV/RangeStream", b"/etcdserverpb.Watch/Watch"];

/// The memory that a connection holds for its client.
pub(super) struct Pressure {
    budget: Budget,
    /// The sum of [`Call::blocked_bytes`].
    pub(super) blocked_bytes: usize,
    /// The sum of [`Call::collected`].
    collected_bytes: usize,
    backlog: Option<Reservation>,
    arrival: Arrival,
    /// The next check; `None` while the connection holds nothing.
    check: Option<Pin<Box<Sleep>>>,
    /// When the client was pinged because of a stall.
    probed: Option<Instant>,
}

impl Pressure {
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            budget: budget.clone(),
            blocked_bytes: 0,
            collected_bytes: 0,
            backlog: None,
            arrival: Arrival::new(&budget.requests),
            check: None,
            probed: None,
        }
    }

    /// Counts a part of a request. `collected` is its call's [`Call::collected`].
    pub(super) fn count_received(
        &mut self,
        collected: &mut Option<usize>,
        bytes: usize,
        is_last: bool,
    ) {
        let Some(so_far) = collected else { return };
        self.arrival.count(bytes);
        if is_last {
            self.collected_bytes -= *so_far;
            self.arrival.complete(*so_far);
            *collected = None;
        } else {
            self.collected_bytes += bytes;
            *so_far += bytes;
        }
    }
}

impl<S, H> Http2Task<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: RequestHandler,
{
    fn backlog_bytes(&self) -> usize {
        self.connection.finished_bytes() + self.pressure.blocked_bytes
    }

    fn incomplete_bytes(&self) -> usize {
        self.pressure.collected_bytes + self.arriving_bytes as usize
    }

    /// Whether new calls must wait until the client has taken responses.
    pub(super) fn must_postpone(&self) -> bool {
        self.backlog_bytes() > BACKLOG_MAX
            || self.connection.finished_bytes() > SHORT_BACKLOG_MAX
                && self.pressure.budget.responses.is_exhausted()
    }

    /// Whether the response of a unary call may be queued. A large one has its own reservation. The bound is generous, because the call
    /// may have written, and its client cannot repeat it.
    pub(super) fn has_room_for(&mut self, message: &[u8]) -> bool {
        if self.connection.finished_bytes() <= 2 * SHORT_BACKLOG_MAX
            || !(SMALL_BYTES..COUNTED_BYTES_MAX).contains(&message.len())
        {
            return true;
        }
        self.account_for_memory();
        let pool = &self.pressure.budget.responses;
        pool.used() <= pool.capacity().saturating_mul(OVERDRAFT_FACTOR)
    }

    pub(super) fn refuse_response(&mut self, stream: u32) {
        let text = "etcdserver: unread responses of this connection exceed --memory-limit; the request may have been applied";
        self.respond_unavailable(stream, text);
    }

    fn respond_unavailable(&mut self, stream: u32, text: &str) {
        self.connection.respond(stream, true, |headers| {
            headers.field(":status", b"200").field("content-type", b"application/grpc");
            headers.field("grpc-status", b"14").field("grpc-message", text.as_bytes());
        });
    }

    /// Ready when the incomplete requests are covered by a reservation.
    pub(super) fn poll_request_memory(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let bytes = self.incomplete_bytes();
        let covered = self.pressure.arrival.poll_cover(bytes, context);
        if covered.is_pending()
            && self.pressure.arrival.waits_for_itself()
            && self.refuse_requests(Verdict::TooMany)
        {
            // Another round sends the resets, and goes on reading.
            context.waker().wake_by_ref();
        }
        covered
    }

    /// Brings the backlog's reservation up to date, and starts the checks if the connection holds memory.
    pub(super) fn account_for_memory(&mut self) {
        let bytes = self.backlog_bytes() / UNIT_BYTES * UNIT_BYTES;
        if bytes != self.pressure.backlog.as_ref().map_or(0, Reservation::bytes) {
            let pool = &self.pressure.budget.responses;
            self.pressure.backlog = (bytes > 0).then(|| pool.force(bytes));
        }
        if self.pressure.check.is_none() && self.holds_memory() {
            self.pressure.check = Some(Box::pin(sleep(CHECK_INTERVAL)));
            // The timer is polled once, to be registered.
            self.signal.for_poll().wake_by_ref();
        }
    }

    pub(super) fn holds_memory(&self) -> bool {
        self.connection.unsent_bytes() > 0 || self.incomplete_bytes() > arrival::FREE_BYTES
    }

    /// Runs the checks that are due. Returns an error if the connection must end at once.
    pub(super) fn poll_checks(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_due =
            self.pressure.check.as_mut().is_some_and(|at| at.as_mut().poll(context).is_ready());
        if !is_due {
            return Ok(());
        }
        // `account_for_memory` starts the next one.
        self.pressure.check = None;
        self.check_deadlines();
        self.check_requests();
        // While the connection is not read, the client's window updates are not seen.
        if self.pressure.arrival.is_waiting() { Ok(()) } else { self.check_responses() }
    }

    /// Ends calls whose body cannot notice its deadline, because it is not polled while the client does not read.
    fn check_deadlines(&mut self) {
        let is_late = |call: &&Call<H>| {
            call.blocked_bytes > 0
                && grpc_timeout(&call.head).is_some_and(|timeout| call.begun.elapsed() >= timeout)
        };
        let late: Vec<u32> = self.calls.iter().filter(is_late).map(|call| call.stream).collect();
        for stream in late {
            self.abort(stream, Reason::CANCEL);
        }
    }

    fn check_requests(&mut self) {
        let bytes = self.incomplete_bytes();
        let verdict = self.pressure.arrival.check(bytes);
        if verdict != Verdict::Continue {
            self.refuse_requests(verdict);
        }
    }

    /// Resets the incomplete requests, or the newer half of them for [`Verdict::TooMany`]. Returns false if there were none to reset.
    fn refuse_requests(&mut self, verdict: Verdict) -> bool {
        let reason = |call: &Call<H>| match &call.state {
            State::Arriving(arriving) => (!arriving.is_complete).then_some(Reason::REFUSED_STREAM),
            State::Answering(_) | State::Sending(_) => call.collected.map(|_| {
                let has_no_effect = self.handler.needs_whole_body(&call.head.path);
                if has_no_effect { Reason::REFUSED_STREAM } else { Reason::INTERNAL_ERROR }
            }),
        };
        let mut incomplete: Vec<_> =
            self.calls.iter().filter_map(|call| Some((call.stream, reason(call)?))).collect();
        if verdict == Verdict::TooMany {
            incomplete.sort_unstable_by_key(|(stream, _)| std::cmp::Reverse(*stream));
            incomplete.truncate(incomplete.len() / 2);
        }
        if incomplete.is_empty() {
            return false;
        }
        if verdict == Verdict::Stalled {
            warn_stalled(self.handler.remote(), "reset its incomplete requests");
        } else {
            tracing::warn!(
                requests = incomplete.len(),
                "refused large requests that do not fit into --memory-limit"
            );
        }
        for (stream, reason) in incomplete {
            let call = self.slots.get(&stream).and_then(|slot| self.calls.get_mut(*slot));
            let is_unary = call.is_some_and(|call| self.handler.needs_whole_body(&call.head.path));
            if verdict == Verdict::NoMemory && is_unary {
                // After so long a wait, a repetition at once would not help. The user should learn the reason.
                self.respond_unavailable(stream, &NoRequestMemory.to_string());
                self.end(stream);
            } else {
                self.abort(stream, reason);
            }
        }
        true
    }

    fn check_responses(&mut self) -> io::Result<()> {
        let stalled = self.connection.count_stalls(STALLED_CHECKS);
        if stalled.is_empty() {
            self.pressure.probed = None;
            return Ok(());
        }
        if !self.pressure.budget.is_exhausted() {
            return Ok(());
        }
        match self.pressure.probed.take() {
            None => {
                self.pressure.probed = Some(Instant::now());
                self.connection.ping();
            }
            Some(probed) if self.last_read >= probed => {
                warn_stalled(self.handler.remote(), "reset the streams that it does not read");
                for stream in stalled {
                    self.abort_response(stream);
                }
            }
            Some(_) => {
                warn_stalled(self.handler.remote(), "closed its connection");
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        Ok(())
    }

    /// Resets a stream whose response cannot be completed.
    pub(super) fn abort_response(&mut self, stream: u32) {
        let call = self.slots.get(&stream).and_then(|slot| self.calls.get_mut(*slot));
        let is_read = call.is_some_and(|call| READS.contains(&&call.head.path[..]));
        self.abort(stream, if is_read { Reason::REFUSED_STREAM } else { Reason::INTERNAL_ERROR });
    }

    fn abort(&mut self, stream: u32, reason: Reason) {
        self.connection.reset(stream, reason);
        self.end(stream);
    }
}
