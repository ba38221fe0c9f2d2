//! The budget of file descriptors. Like their limit, it belongs to the process, so several members in one process share it.
//!
//! ```text
//!  0                                    limit - reserved            limit
//!  ├─ anything, including clients ─────────────┼─ no clients ─────────┤
//! ```
//!
//! Each part of the process that needs descriptors of its own holds a [`Reserve`]. The kernel always returns the lowest free
//! descriptor. So if an accepted connection has a number in the reserved range, only the reserve is left, and the client is refused
//! ([`Gate`](crate::Gate)). Clients need not be counted, whichever task owns their sockets later. The files of a program that embeds a
//! member, and a limit that changes while the process runs, are covered too.
//!
//! Descriptors that a remote side can cause in any number, such as connections to the peer port or forwarded requests, need a
//! [`Permit`] of their reserve.
//!
//! All reserves together take at most half of the limit. Under a lower limit they shrink in proportion. Under a very low one they
//! take as little as a quarter, because the files that are always open would leave no descriptor for clients.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, getrlimit};
use tokio::sync::Notify;

/// Smallest size of a reserve, so that one connection need not wait for another.
const SIZE_MIN: usize = 2;

/// Unreserved descriptors under a very low limit. An idle member and its program keep about 30 open.
const UNRESERVED_MIN: usize = 48;

/// Sum of the descriptors that the reserves of this process ask for. The counts in this module guard no data, so they are relaxed.
static WANTED: AtomicUsize = AtomicUsize::new(0);

/// Returns the current limit of open files.
#[must_use]
pub fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Returns the number of descriptors that clients cannot use.
#[must_use]
pub fn reserved() -> usize {
    Budget::current().reserved()
}

/// The state of the process from which all sizes follow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    limit: usize,
    wanted: usize,
}

impl Budget {
    pub(crate) fn current() -> Self {
        Self { limit: limit(), wanted: WANTED.load(Ordering::Relaxed) }
    }

    fn reserved(self) -> usize {
        let spare = self.limit.saturating_sub(UNRESERVED_MIN);
        self.wanted.min(spare.clamp(self.limit / 4, self.limit / 2))
    }

    /// Returns the number of descriptors below the reserved range.
    pub(crate) fn unreserved(self) -> usize {
        self.limit - self.reserved()
    }

    fn size(self, claim: Claim) -> usize {
        let size = match claim {
            Claim::Fixed(count) => count.saturating_mul(self.reserved()) / self.wanted.max(1),
            Claim::HalfOfRest => self.unreserved() / 2,
        };
        size.max(SIZE_MIN)
    }
}

#[derive(Debug, Clone, Copy)]
enum Claim {
    Fixed(usize),
    HalfOfRest,
}

/// Descriptors that are set aside for one purpose, until the last clone and the last permit are dropped.
#[derive(Debug, Clone)]
pub struct Reserve(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    claim: Claim,
    used: AtomicUsize,
    released: Notify,
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Claim::Fixed(count) = self.claim {
            WANTED.fetch_sub(count, Ordering::Relaxed);
        }
    }
}

impl Reserve {
    /// Keeps `count` descriptors from clients.
    #[must_use]
    pub fn new(count: u16) -> Self {
        WANTED.fetch_add(count.into(), Ordering::Relaxed);
        Self::with_claim(Claim::Fixed(count.into()))
    }

    /// Half of the unreserved descriptors. For a proxy that needs an upstream connection for each client: one half is for each side.
    #[must_use]
    pub fn half_of_rest() -> Self {
        Self::with_claim(Claim::HalfOfRest)
    }

    fn with_claim(claim: Claim) -> Self {
        Self(Arc::new(Shared { claim, used: AtomicUsize::new(0), released: Notify::new() }))
    }

    fn size(&self) -> usize {
        Budget::current().size(self.0.claim)
    }

    /// Returns the number of permits that are not taken.
    #[must_use]
    pub fn available(&self) -> usize {
        self.size().saturating_sub(self.0.used.load(Ordering::Relaxed))
    }

    /// Returns a permit for one descriptor; `None` if all are taken.
    #[must_use]
    pub fn try_take(&self) -> Option<Permit> {
        let size = self.size();
        let add = |used| (used < size).then_some(used + 1);
        self.0.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Permit(Arc::clone(&self.0)))
    }

    /// Waits for a permit.
    pub async fn take(&self) -> Permit {
        loop {
            let mut released = pin!(self.0.released.notified());
            released.as_mut().enable();
            if let Some(permit) = self.try_take() {
                return permit;
            }
            released.await;
        }
    }
}

/// The permission to hold one descriptor of a [`Reserve`].
#[derive(Debug)]
pub struct Permit(Arc<Shared>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Ordering::Relaxed);
        self.0.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_shrink_to_half_of_a_low_limit() {
        let sizes = |limit| {
            let budget = Budget { limit, wanted: 200 };
            let [large, small] = [50, 8].map(|count| budget.size(Claim::Fixed(count)));
            (budget.unreserved(), large, small)
        };
        assert_eq!(sizes(1024), (824, 50, 8));
        assert_eq!(sizes(256), (128, 32, 5));
        assert_eq!(sizes(64), (48, 4, 2));
        assert_eq!(sizes(usize::MAX), (usize::MAX - 200, 50, 8));
        assert_eq!(Budget { limit: 64, wanted: 32 }.size(Claim::HalfOfRest), 24);
    }

    #[tokio::test]
    async fn each_released_permit_wakes_a_waiter() {
        let _watchdog = testenv::watchdog();
        let reserve = Reserve::new(2);
        let taken = [reserve.take().await, reserve.take().await];
        assert!(reserve.try_take().is_none());
        let (_first, _second, ()) =
            tokio::join!(reserve.take(), reserve.take(), async { drop(taken) });
        assert_eq!(reserve.available(), 0);
    }
}
