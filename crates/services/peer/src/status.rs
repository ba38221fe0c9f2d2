//! Whether a peer is reachable, for the log, the metrics, the checks of membership changes and the choice of the next leader.
//!
//! The status follows from the present state of the channels. A peer is active while:
//!
//! - this member reads a stream from it. Streams carry link heartbeats, and a silent one is closed; or
//! - it had contact with this member within the read timeout: a POST succeeded in either direction, or the peer requested a stream.
//!   This covers a peer that this member cannot dial.
//!
//! A stream that this member writes proves nothing, because it stays open long after the peer's machine has died. A failure
//! proves nothing about the other channels either: an old POST may fail after the peer has restarted and opened its streams.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use locks::{Mutex, MutexGuard};

use super::headers::SAFE_REPLAY;
use super::metrics::PeerFigures;

/// The state of the channels to a peer.
#[derive(Debug, Default)]
struct State {
    /// Open streams that this member reads.
    streams: usize,
    /// The last contact since the streams have closed.
    last_contact: Option<Instant>,
    /// `None` while the peer is inactive.
    active_since: Option<Instant>,
    /// The last two times at which all streams were lost, the newer one first.
    losses: [Option<Instant>; 2],
    /// Whether the peer's last headers had [`SAFE_REPLAY`].
    replays_safely: bool,
}

/// A change of the channels.
#[derive(Debug, Clone, Copy)]
enum Event {
    StreamOpened,
    StreamClosed,
    Contact,
    Failure,
}

impl State {
    fn update(&mut self, event: Event, now: Instant, silence_max: Duration) {
        match event {
            Event::StreamOpened => self.streams += 1,
            Event::StreamClosed => self.streams -= 1,
            Event::Contact => self.last_contact = Some(now),
            // Without streams, this member keeps dialling. So failures come often enough to notice that a contact is too old.
            Event::Failure => {}
        }
        // A peer that stops may accept one more stream.
        let is_new = self.losses[0].is_none_or(|at| now - at >= silence_max);
        if matches!(event, Event::StreamClosed) && self.streams == 0 && is_new {
            self.losses = [Some(now), self.losses[0]];
        }
        self.last_contact =
            self.last_contact.filter(|at| self.streams == 0 && now - *at < silence_max);
        let is_active = self.streams > 0 || self.last_contact.is_some();
        self.active_since = is_active.then(|| self.active_since.unwrap_or(now));
    }
}

/// Tracks since when a peer is reachable.
#[derive(Debug)]
pub(crate) struct Status {
    /// The peer's id in hexadecimal.
    peer: ids::MemberId,
    /// The read timeout.
    silence_max: Duration,
    /// The gauge in `figures` is set under this lock too, so that both agree.
    state: Mutex<State>,
    figures: Arc<PeerFigures>,
}

impl Status {
    pub(crate) fn new(peer: u64, silence_max: Duration, figures: Arc<PeerFigures>) -> Self {
        let peer = ids::MemberId(peer);
        Self { peer, silence_max, state: Mutex::default(), figures }
    }

    /// Returns the peer's metrics.
    pub(crate) fn figures(&self) -> &PeerFigures {
        &self.figures
    }

    pub(crate) fn active_since(&self) -> Option<Instant> {
        self.lock().active_since
    }

    /// Returns true if this member reads a stream from the peer.
    pub(crate) fn has_stream(&self) -> bool {
        self.lock().streams > 0
    }

    pub(crate) fn losses(&self) -> [Option<Instant>; 2] {
        self.lock().losses
    }

    pub(crate) fn replays_safely(&self) -> bool {
        self.lock().replays_safely
    }

    /// Records the headers of a stream or a POST from the peer. Call it before their messages are delivered: the peer may have restarted
    /// with another program.
    pub(crate) fn note_headers(&self, headers: &http::HeaderMap) {
        self.lock().replays_safely = headers.contains_key(SAFE_REPLAY);
    }

    /// Records that this member begins to read a stream.
    pub(crate) fn stream_opened(&self) {
        self.succeed(Event::StreamOpened);
    }

    /// Records the end of that stream.
    pub(crate) fn stream_closed(&self, channel: &str, error: &dyn Display) {
        self.fail(Event::StreamClosed, channel, "read", error);
    }

    /// Records a successful POST in either direction, or the peer's request for a stream.
    pub(crate) fn contact(&self) {
        self.succeed(Event::Contact);
    }

    /// Records any other failure of a channel; `what` is the attempted operation.
    pub(crate) fn failed(&self, channel: &str, what: &str, error: &dyn Display) {
        self.fail(Event::Failure, channel, what, error);
    }

    fn succeed(&self, event: Event) {
        if self.update(event) {
            tracing::info!(peer_id = %self.peer, "peer became active");
        }
    }

    fn fail(&self, event: Event, channel: &str, what: &str, error: &dyn Display) {
        let peer_id = self.peer;
        if self.update(event) {
            tracing::warn!(%peer_id, %error, "peer became inactive (message send to peer failed): failed to {what} {peer_id} on {channel}");
        } else {
            tracing::debug!(%peer_id, %error, "failed to {what} {peer_id} on {channel}");
        }
    }

    /// Returns true if the peer has become active or inactive.
    fn update(&self, event: Event) -> bool {
        let mut state = self.lock();
        let was_active = state.active_since.is_some();
        state.update(event, Instant::now(), self.silence_max);
        let has_changed = state.active_since.is_some() != was_active;
        if has_changed {
            self.figures.set_active(!was_active);
        }
        has_changed
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Rate limit for a repeated log line.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    /// Time of the last line, and how many were suppressed since. Locked to read and update both.
    last: Mutex<(Option<Instant>, u64)>,
}

impl LogThrottle {
    /// Shortest time between two lines.
    const INTERVAL: Duration = Duration::from_secs(5);

    /// Returns `None` if no line is due. Otherwise returns the number of calls since the last line, including this one.
    pub(crate) fn is_due(&self) -> Option<u64> {
        let mut last = self.last.lock();
        last.1 += 1;
        if last.0.is_some_and(|at| at.elapsed() < Self::INTERVAL) {
            return None;
        }
        let count = last.1;
        *last = (Some(Instant::now()), 0);
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use super::Event::{Contact, Failure, StreamClosed, StreamOpened};
    use super::*;

    /// Returns the second since which the peer is active, after events at these seconds.
    fn active_since(events: &[(u64, Event)]) -> Option<u64> {
        let (mut state, start) = (State::default(), Instant::now());
        for (second, event) in events {
            state.update(*event, start + Duration::from_secs(*second), Duration::from_secs(5));
        }
        state.active_since.map(|since| (since - start).as_secs())
    }

    #[test]
    fn peer_with_an_open_stream_stays_active_when_other_channels_fail() {
        assert_eq!(active_since(&[(1, StreamOpened), (2, Failure), (60, Failure)]), Some(1));
        assert_eq!(
            active_since(&[(1, StreamOpened), (2, StreamOpened), (9, StreamClosed)]),
            Some(1)
        );
    }

    #[test]
    fn peer_is_inactive_as_soon_as_its_last_stream_closes() {
        let crash = [(1, Contact), (1, StreamOpened), (1, Contact), (2, StreamClosed)];
        assert_eq!(active_since(&crash), None);
        assert_eq!(active_since(&[&crash[..], &[(3, StreamOpened)]].concat()), Some(3));
    }

    #[test]
    fn one_stop_of_a_peer_is_one_loss() {
        let (mut state, start) = (State::default(), Instant::now());
        let at = |second| Some(start + Duration::from_secs(second));
        for (second, losses) in [(10, [at(10), None]), (11, [at(10), None]), (30, [at(30), at(10)])]
        {
            for event in [StreamOpened, StreamOpened, StreamClosed, StreamClosed, Contact, Failure]
            {
                state.update(event, at(second).unwrap(), Duration::from_secs(5));
            }
            assert_eq!(state.losses, losses);
        }
    }

    #[test]
    fn peer_without_streams_is_active_until_it_falls_silent() {
        let posts = [(1, Contact), (2, Failure), (5, Contact), (9, Failure)];
        assert_eq!(active_since(&posts), Some(1));
        assert_eq!(active_since(&[&posts[..], &[(10, Failure)]].concat()), None);
    }
}
