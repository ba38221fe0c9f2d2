//! Runs reads that are too long for a worker thread, and shares CPU time and memory among them.
//!
//! The cost of a read is not known in advance. So each read starts in the first lane, and moves to the next lane when it has used up
//! the time of its own. A page of ten keys thus waits a few milliseconds for each sorted list ahead of it, not for the whole list.
//!
//! A read reserves memory as it grows. If the next lane or the pool is full, the read gives up its lane and its memory, waits, and
//! starts again. It never waits while it holds a lane, and it holds none while its response is sent. A read stops when its call ends.

use std::cell::RefCell;
use std::num::NonZero;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use memory::{Budget, Pool, Reservation, TooLarge};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::status;

/// For each lane: the number of reads that run in it at once on two cores, and the time after which a read leaves it. More reads at once
/// would take CPU time from short requests, and would not finish sooner.
const LANES: [(usize, Duration); 3] =
    [(2, Duration::from_millis(5)), (1, Duration::from_millis(100)), (2, Duration::MAX)];

/// The lanes grow with the cores up to this number. Each running read has a thread, and [`FREE_BYTES`] outside the memory limit.
const CORES_MAX: usize = 16;

/// A read of this size needs no reservation, so that it does not wait behind larger ones.
const FREE_BYTES: usize = 256 * 1024;

/// See the module's documentation. Clones share the lanes.
#[derive(Debug, Clone)]
pub(super) struct LargeReads {
    lanes: [Arc<Semaphore>; LANES.len()],
    pool: Pool,
    bytes_max: usize,
}

impl LargeReads {
    pub(super) fn new(budget: &Budget) -> Self {
        Self::with_cores(budget, std::thread::available_parallelism().map_or(1, NonZero::get))
    }

    fn with_cores(budget: &Budget, cores: usize) -> Self {
        let cores = cores.clamp(2, CORES_MAX);
        Self {
            lanes: LANES.map(|(reads, _)| Arc::new(Semaphore::new(reads * cores / 2))),
            pool: budget.responses.clone(),
            bytes_max: budget.limits.reservation_bytes,
        }
    }

    /// Runs `read` on a blocking thread until it completes. It must return `None` if its meter stops it. Returns the result with the
    /// reservation of its memory.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        read: impl Fn(mvcc::Meter<'_>) -> Result<Option<T>, mvcc::Error> + Send + Sync + 'static,
    ) -> Result<(T, Reservation), Status> {
        let read = Arc::new(read);
        let call = Arc::new(());
        let (mut lane, mut bytes) = (0, 0);
        loop {
            let reservation = match bytes {
                0 => self.pool.force(0),
                _ => self.pool.reserve(bytes).await.map_err(status::of_too_large)?,
            };
            let permit = Arc::clone(&self.lanes[lane]).acquire_owned().await;
            let attempt = RefCell::new(Attempt {
                reads: self.clone(),
                call: Arc::downgrade(&call),
                begun: Instant::now(),
                lane,
                permit: permit.ok(),
                reservation,
                missing_bytes: None,
            });
            let read = Arc::clone(&read);
            let running = tokio::task::spawn_blocking(move || {
                let result = read(&|bytes| attempt.borrow_mut().allows(bytes));
                let Attempt { lane, reservation, missing_bytes, .. } = attempt.into_inner();
                (result, lane, reservation, missing_bytes)
            });
            let (result, next_lane, reservation, missing_bytes) =
                running.await.map_err(|error| Status::internal(error.to_string()))?;
            if let Some(read) = result.map_err(|error| status::of_read(&error))? {
                return Ok((read, reservation));
            }
            lane = next_lane;
            if let Some(needed) = missing_bytes {
                let bytes_max = self.bytes_max;
                if needed > bytes_max {
                    return Err(status::of_too_large(TooLarge { bytes: needed, bytes_max }));
                }
                // Doubling keeps the number of attempts small. A read that fits the pool must not wait for it to be empty.
                let capacity = self.pool.capacity();
                let ceiling = if needed <= capacity { capacity } else { bytes_max };
                bytes = needed.saturating_mul(2).min(ceiling);
            }
        }
    }
}

/// An attempt at a read.
struct Attempt {
    reads: LargeReads,
    /// Gone when the call has ended.
    call: Weak<()>,
    begun: Instant,
    lane: usize,
    /// The place in that lane; `None` if the lane was full.
    permit: Option<OwnedSemaphorePermit>,
    reservation: Reservation,
    /// The size for which the pool had no room.
    missing_bytes: Option<usize>,
}

impl Attempt {
    /// The meter of the read.
    fn allows(&mut self, bytes: usize) -> bool {
        if self.call.strong_count() == 0 {
            return false;
        }
        if self.begun.elapsed() > LANES[self.lane].1 {
            self.lane += 1;
            self.permit = Arc::clone(&self.reads.lanes[self.lane]).try_acquire_owned().ok();
        }
        if self.permit.is_none() {
            return false;
        }
        let more = bytes.saturating_sub(self.reservation.bytes());
        if bytes <= FREE_BYTES || more == 0 {
            return true;
        }
        // A read that has not queued for memory yet must not overtake those that have.
        let has_room = if self.reservation.bytes() == 0 {
            self.reads.pool.try_reserve(bytes).map(|first| self.reservation = first).is_some()
        } else {
            self.reservation.try_grow(more)
        };
        self.missing_bytes = (!has_room).then_some(bytes);
        has_room
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn lanes_grow_with_the_cores() {
        let lanes = |cores| {
            LargeReads::with_cores(&Budget::new(0), cores)
                .lanes
                .map(|lane| lane.available_permits())
        };
        assert_eq!([1, 2, 5, 64].map(lanes), [[2, 1, 2], [2, 1, 2], [5, 2, 5], [16, 8, 16]]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn short_read_overtakes_endless_ones_which_stop_with_their_calls() {
        let reads = LargeReads::with_cores(&Budget::new(0), 2);
        let started = Arc::new(AtomicUsize::new(0));
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..12 {
            let (reads, started) = (reads.clone(), Arc::clone(&started));
            let endless = move |meter: mvcc::Meter<'_>| {
                started.fetch_add(1, Ordering::Relaxed);
                while meter(0) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                Ok(None::<()>)
            };
            calls.spawn(async move { reads.run(endless).await.map(drop) });
        }
        while started.load(Ordering::Relaxed) < 5 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let short = tokio::time::timeout(Duration::from_secs(60), reads.run(|_| Ok(Some(7))));
        assert_eq!(short.await.unwrap().unwrap().0, 7);
        calls.shutdown().await;
        let freed = tokio::time::timeout(Duration::from_secs(60), reads.lanes[2].acquire_many(2));
        drop(freed.await.unwrap());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn read_waits_for_memory_and_fails_only_if_it_can_never_fit() {
        let budget = Budget::new(0);
        let reads = LargeReads::new(&budget);
        let needing = |bytes| move |meter: mvcc::Meter<'_>| Ok(meter(bytes).then_some(()));
        let all = budget.responses.force(budget.responses.capacity());
        let mut waiting = std::pin::pin!(reads.run(needing(MIB)));
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut waiting).await.is_err());
        reads.run(needing(FREE_BYTES)).await.unwrap();
        drop(all);
        assert!(waiting.await.unwrap().1.bytes() >= MIB);
        let refusal = reads.run(needing(65 * MIB)).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::ResourceExhausted);
        assert!(refusal.message().contains("--memory-limit"), "{refusal}");
        assert_eq!(budget.responses.used(), 0);
    }
}
