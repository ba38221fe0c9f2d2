//! The leases of this member, and the clock that they count by.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lease::{LeaseId, Lessor, SharedLessor};
use locks::MutexGuard;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Keep-alives that all streams together may have in progress beyond their first. Each takes about a kilobyte.
const PIPELINED_MAX: usize = 4096;
/// Unbatched renewals that all streams together may have at the leader beyond their first. Each takes a connection.
pub(crate) const UNBATCHED_MAX: usize = 16;
/// That limit grows by up to this number, while renewals wait for it although the leader responds. A distant etcd needs that.
const UNBATCHED_GROWTH_MAX: usize = 240;
/// A renewal that has waited this long makes the limit grow.
const SLOW_RENEWAL: Duration = Duration::from_millis(500);

/// The lessor, which the apply stage changes too, and its clock.
#[derive(Debug, Clone)]
pub(crate) struct Leases {
    /// For work on many leases or keys.
    pub(crate) shared: SharedLessor,
    /// Start of the time that leases count.
    epoch: Instant,
    /// See [`PIPELINED_MAX`].
    pub(crate) pipelined: Arc<Semaphore>,
    /// See [`UNBATCHED_MAX`].
    unbatched: Arc<Semaphore>,
    /// The rest of [`UNBATCHED_GROWTH_MAX`].
    unbatched_growth: Arc<Semaphore>,
    /// Held from the decision on checkpoints until they are proposed. A renewal that clears one waits for it, so that its entry comes later.
    pub(crate) checkpointing: Arc<tokio::sync::Mutex<()>>,
}

impl Leases {
    pub(crate) fn new(shared: SharedLessor, epoch: Instant) -> Self {
        Self {
            shared,
            epoch,
            pipelined: Arc::new(Semaphore::new(PIPELINED_MAX)),
            unbatched: Arc::new(Semaphore::new(UNBATCHED_MAX)),
            unbatched_growth: Arc::new(Semaphore::new(UNBATCHED_GROWTH_MAX)),
            checkpointing: Arc::default(),
        }
    }

    /// Returns the time, as leases count it.
    pub(crate) fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Returns the first key of a lease at or after `from`.
    pub(crate) fn first_key_from(&self, id: i64, from: &[u8]) -> Option<lease::Key> {
        self.lessor().first_key_from(LeaseId(id), from)
    }

    /// Notes that the leader has renewed a lease without a batch, after the renewal had waited this long for its [`RenewalLane`].
    pub(crate) fn note_unbatched_renewal(&self, waited: Duration) {
        if waited >= SLOW_RENEWAL {
            self.unbatched.add_permits(self.unbatched_growth.forget_permits(1));
        }
    }

    /// Locks the lessor, for a call that concerns one lease or key.
    pub(crate) fn lessor(&self) -> MutexGuard<'_, Lessor> {
        self.shared.lock()
    }
}

/// Limits the renewals of a keep-alive stream that are forwarded without a batch. As in etcd, each stream may have one, so the
/// connections grow with the clients and not with their leases, and no stream waits for another.
#[derive(Debug)]
pub(crate) struct RenewalLane(Semaphore);

impl Default for RenewalLane {
    fn default() -> Self {
        Self(Semaphore::new(1))
    }
}

impl RenewalLane {
    /// Waits for the stream's own permit, or for one that all streams share. Neither semaphore is ever closed.
    pub(crate) async fn enter<'a>(&'a self, leases: &'a Leases) -> Option<SemaphorePermit<'a>> {
        tokio::select! {
            biased;
            own = self.0.acquire() => own.ok(),
            shared = leases.unbatched.acquire() => shared.ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::unconnected;

    #[tokio::test]
    async fn limit_of_unbatched_renewals_grows_only_while_they_wait_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let leases = &unconnected::server(&member).leases;
        for (waited, limit) in [(Duration::ZERO, UNBATCHED_MAX), (SLOW_RENEWAL, 256)] {
            (0..1000).for_each(|_| leases.note_unbatched_renewal(waited));
            assert_eq!(leases.unbatched.available_permits(), limit);
        }
        member.stop().await;
    }
}
