//! Whether this member can serve the calls that need its cluster, and what happens to those calls when it cannot.
//!
//! A member that clients reach, but that cannot reach a quorum, would keep its share of their requests until each times out. Instead:
//!
//! ```text
//!             three heartbeats                      2.5 election timeouts
//!  InTouch ──────────────────────► OutOfTouch ───────────────────────────────► Stuck
//!     ▲                            new writes wait, unsent         they are handed back, and streams move
//!     └──────────────────────── a round trip, and the missing entries ─────────────┘
//! ```
//!
//! The node loop owns the `Monitor`, which computes the [`Standing`]. The server and the simulator only read the result.
//!
//! | [`Cause`] | Evidence | Out of touch | Stuck after |
//! | --- | --- | --- | --- |
//! | `CutOff` | The leader is silent, or a read index request has no response | yes | 2.5 election timeouts, which is longer than an election |
//! | `SlowLink` | No committed entry arrives, although the WAL is idle | yes | the same |
//! | `SlowLink`, `SlowApply` | Committed entries arrive late, or are applied late | no | a lag of 7 election timeouts, when requests time out anyway |
//! | `StalledDisk` | [`crate::stall`] | no | at once |
//!
//! Slow is not stuck: a member that is three seconds behind is the best that a client with one endpoint has. No attempt of that client
//! would be held for as long as the lag, so it would starve. For the same reason, a stuck member that still applies entries keeps the reads
//! that can wait for them ([`Standing::lag`]), and the streams that cannot move. The only voter is never stuck.
//!
//! A member that is cut off is in touch again when a read index request gets its response. That proves that the leader and a quorum hear
//! it, which a heartbeat does not. A leader has such a proof on each tick ([`crate::authority`]). A follower asks only when it is in
//! doubt, so a healthy cluster has no further messages.
//!
//! Time is counted in ticks, so a process that was paused is not stuck when it resumes.
//!
//! Upstream: none.

mod monitor;

use std::time::Duration;

pub(crate) use monitor::{Facts, Monitor};

/// Shortest time for which a stuck member keeps a call or a new stream. etcd's client makes 100 attempts, which then outlast the 34 seconds
/// of a Kubernetes API server's write.
pub const HOLD_MIN: Duration = Duration::from_millis(350);

/// Longest such time. A client with other endpoints loses this much whenever its turn comes to the stuck member.
const HOLD_MAX: Duration = Duration::from_secs(3);

/// For how long a stuck member ends the streams that can move unnoticed. A client with other endpoints has left by then, even if it came back
/// a few times. A client with one endpoint then keeps its stream, and has the time to create all its watchers again.
pub const STREAMS_MOVE: Duration = Duration::from_secs(2);

/// For how long a stuck member keeps the streams whose applications would notice their end, if it applies no entry. It took at least two
/// seconds to become stuck, so these streams outlast a fault of 20 seconds, as they do in etcd.
pub const STREAMS_KEPT: Duration = Duration::from_secs(18);

/// How a member stands with its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standing {
    /// The state for its clients.
    pub state: State,
    /// Whether it lacks proof that a leader hears it. A proposal would probably be lost.
    pub is_cut_off: bool,
    /// Whether it has had no leader for three election timeouts. As in etcd, streams that require a leader then end.
    pub has_lost_leader: bool,
    /// Set while a stuck member still serves reads and events, only late: by at most this many election timeouts. It has applied an entry
    /// within the last seven of them.
    pub lag: Option<u32>,
    /// Whether a stuck member has applied an entry within the last election timeout, whatever the cause. Its watchers then get events.
    pub is_applying: bool,
}

/// See the [module's documentation](self).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    /// It serves all calls.
    #[default]
    InTouch,
    /// A write first waits for a linearizable read, which shows that it can succeed here.
    OutOfTouch,
    /// Besides, a call that has waited for its [`hold_time`] is handed back, and streams that can move end.
    Stuck(Cause),
}

/// Why a member is stuck. See the [module's documentation](self).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the module's documentation has a table of them")]
pub enum Cause {
    CutOff,
    SlowLink,
    SlowApply,
    StalledDisk,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 4] = [Self::CutOff, Self::SlowLink, Self::SlowApply, Self::StalledDisk];

    /// Returns the name for log lines, metrics and facts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::CutOff => "cut-off",
            Self::SlowLink => "slow-link",
            Self::SlowApply => "slow-apply",
            Self::StalledDisk => "stalled-disk",
        }
    }
}

/// A request that has had no effect: it only reads, or it was not proposed.
///
/// A proposal takes the request by value, so a request that is in here has not been sent.
#[derive(Debug)]
pub struct Unsent<R>(R);

/// Permission to tell a client to send its request again. For a write that was sent, that would apply the write twice. So only
/// [`Unsent::hand_back`] creates this value, and destroys the request in doing so.
#[derive(Debug)]
pub struct HandedBack(());

impl<R> Unsent<R> {
    /// Holds a request.
    pub fn new(request: R) -> Self {
        Self(request)
    }

    /// Returns the request, to be executed here. It cannot be handed back after that.
    pub fn release(self) -> R {
        self.0
    }

    /// Gives up the request.
    pub fn hand_back(self) -> HandedBack {
        HandedBack(())
    }
}

/// Returns for how long a stuck member keeps a call before it hands it back. `remaining` is the time until the call's deadline.
///
/// A client with other endpoints is best served by a short time. A client with one endpoint has 100 attempts, which must outlast its
/// deadline or the outage. For example, after 20 seconds of being stuck, a call with 5 seconds left is kept for 0.35 seconds, and a call
/// without a deadline for one second.
#[must_use]
pub fn hold_time(stuck_for: Duration, remaining: Option<Duration>) -> Duration {
    let for_deadline = remaining.map_or(Duration::MAX, |remaining| remaining / 50);
    (stuck_for / 20).min(for_deadline).clamp(HOLD_MIN, HOLD_MAX)
}

/// Returns for how long a stuck member serves a new stream. Clients with other endpoints leave in the first second. The others create all
/// their watchers again each time, so the time grows quickly.
#[must_use]
pub fn stream_time(stuck_for: Duration) -> Duration {
    (stuck_for / 4).clamp(HOLD_MIN, HOLD_MAX)
}

#[cfg(test)]
mod tests;
