//! The member's [`Standing`], as the node loop has last published it. [`stages::standing`] has the rules.

use std::time::Duration;

use locks::atomic::Published;
use stages::standing::{Cause, STREAMS_KEPT, Standing, State};
use tokio::sync::watch;
use tokio::time::Instant;

/// Requests read the usual case without a lock, and can wait for the others.
#[derive(Debug, Default)]
pub(crate) struct SharedStanding {
    /// Zero while the standing is the default: in touch, and with a leader.
    is_unusual: Published,
    /// The second value is set while the member is stuck.
    changes: watch::Sender<(Standing, Option<Stuck>)>,
}

/// The standing of a member that is stuck.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stuck {
    pub(crate) cause: Cause,
    pub(crate) since: Instant,
    /// See [`Standing::lag`].
    pub(crate) lag: Option<u32>,
    /// Since when it has been stuck, and has applied no entry.
    halted_since: Option<Instant>,
}

impl Stuck {
    /// Returns for how long the member had been stuck at a time.
    pub(crate) fn duration_at(self, time: Instant) -> Duration {
        time.saturating_duration_since(self.since)
    }

    /// Returns when the streams end that cannot move unnoticed; `None` while they still get their events, only late.
    pub(crate) fn all_streams_end_at(self) -> Option<Instant> {
        Some(self.halted_since? + STREAMS_KEPT)
    }
}

impl SharedStanding {
    /// Publishes a new standing, and logs the beginning and the end of being stuck.
    pub(crate) fn set(&self, standing: Standing) {
        let (before, stuck_before) = *self.changes.borrow();
        let stuck = match standing.state {
            State::Stuck(cause) => {
                let now = Instant::now();
                let since = stuck_before.map_or(now, |stuck| stuck.since);
                let halted_before = stuck_before.and_then(|stuck| stuck.halted_since);
                let halted_since = (!standing.is_applying).then(|| halted_before.unwrap_or(now));
                Some(Stuck { cause, since, lag: standing.lag, halted_since })
            }
            State::InTouch | State::OutOfTouch => None,
        };
        self.changes.send_replace((standing, stuck));
        self.is_unusual.set((standing != Standing::default()).into());
        match (before.state, standing.state) {
            (before, State::Stuck(cause)) if before != standing.state => {
                tracing::warn!(
                    cause = cause.name(),
                    "member is stuck; sending its clients to other members"
                );
            }
            (State::Stuck(_), State::InTouch | State::OutOfTouch) => {
                tracing::info!("member is no longer stuck");
            }
            _ => {}
        }
    }

    pub(crate) fn get(&self) -> Standing {
        if self.is_unusual.get() == 0 { Standing::default() } else { self.changes.borrow().0 }
    }

    pub(crate) fn is_in_touch(&self) -> bool {
        self.get().state == State::InTouch
    }

    /// Returns why the member is stuck, if it is.
    pub(crate) fn cause(&self) -> Option<Cause> {
        if let State::Stuck(cause) = self.get().state { Some(cause) } else { None }
    }

    /// Waits until the standing meets a condition.
    pub(crate) async fn wait_for(&self, holds: impl Fn(Standing) -> bool) {
        // Fails only if the sender is dropped, but `self` owns it.
        let _ = self.changes.subscribe().wait_for(|(standing, _)| holds(*standing)).await;
    }

    /// Waits until the member is stuck, and the time has come that `due` returns. `due` returns `None` for a standing that does not count.
    pub(crate) async fn wait_stuck(&self, due: impl Fn(Stuck) -> Option<Instant>) {
        let mut changes = self.changes.subscribe();
        loop {
            let (_, stuck) = *changes.borrow_and_update();
            // The sender is not dropped meanwhile, because `self` owns it.
            match stuck.and_then(&due) {
                Some(due) if Instant::now() >= due => return,
                Some(due) => _ = tokio::time::timeout_at(due, changes.changed()).await,
                None => _ = changes.changed().await,
            }
        }
    }

    /// Pretends that the member became stuck this much earlier.
    #[cfg(test)]
    pub(crate) fn backdate(&self, by: Duration) {
        self.changes.send_modify(|(_, stuck)| {
            let stuck = stuck.as_mut().expect("the member is stuck");
            stuck.since -= by;
            stuck.halted_since = stuck.halted_since.map(|since| since - by);
        });
    }
}
