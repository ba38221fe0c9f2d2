//! Raft's status on this member: term, leader, commit index and applied index.
//!
//! The node loop and the apply stage write it, and request handlers read it at any time. Each value is a separate atomic, so two
//! values that a reader loads may come from different moments. For response headers and health checks that is good enough.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use locks::atomic::Published;
use raft::{LogIndex, NodeId, Role, Term};
use raft_driver::Status;
use stages::Authority;
use tokio::sync::{Notify, watch};

/// Latest status of raft. Tasks can also wait for a change of leader, or until an entry is applied.
#[derive(Debug)]
pub(crate) struct RaftStatus {
    term: AtomicU64,
    leader: Published,
    commit: AtomicU64,
    applied: Published,
    role: AtomicU8,
    reads_locally: Published,
    is_learner: AtomicBool,
    /// Start of the time that `ticked_ms` and `elected_ns` count.
    epoch: Instant,
    /// Time of the node loop's last tick.
    ticked_ms: AtomicU64,
    /// Time when this member was last elected; zero if never.
    elected_ns: AtomicU64,
    /// Time when an election in a new term took the leader away; zero if the leader was last lost in another way.
    deposed_ns: AtomicU64,
    /// Number of leader changes. Wakes the tasks that wait for one.
    leadership: watch::Sender<u64>,
    /// Wakes the tasks that wait for `applied`.
    progress: Notify,
    /// Wakes the tasks that wait for the installation of a snapshot.
    pub(crate) installed: Notify,
    /// The leader's authority over leases.
    authority: watch::Sender<Authority>,
}

impl RaftStatus {
    pub(crate) fn new(applied: u64) -> Self {
        Self {
            term: AtomicU64::new(0),
            leader: Published::new(0),
            commit: AtomicU64::new(0),
            applied: Published::new(applied),
            role: AtomicU8::new(0),
            reads_locally: Published::new(0),
            is_learner: AtomicBool::new(false),
            epoch: Instant::now(),
            ticked_ms: AtomicU64::new(0),
            elected_ns: AtomicU64::new(0),
            deposed_ns: AtomicU64::new(0),
            leadership: watch::channel(0).0,
            progress: Notify::new(),
            installed: Notify::new(),
            authority: watch::Sender::default(),
        }
    }

    /// Stores a new status from the node loop.
    pub(crate) fn update(&self, status: &Status) {
        if status.leader == NodeId::NONE && self.leader() != NodeId::NONE {
            let deposed_ns = if status.term > self.term() { self.elapsed_ns() } else { 0 };
            // Before `leader`, so a task that sees no leader also sees this time.
            self.deposed_ns.store(deposed_ns, Ordering::Relaxed);
        }
        self.term.store(status.term.0, Ordering::Relaxed);
        self.commit.store(status.commit.0, Ordering::Relaxed);
        self.is_learner.store(status.is_learner, Ordering::Relaxed);
        self.role.store(status.role as u8, Ordering::Relaxed);
        self.reads_locally.set(status.reads_locally.into());
        if self.leader() != status.leader {
            self.leader.set(status.leader.0);
            if status.role == Role::Leader {
                // Precise, because it is compared with the times of proposals.
                self.elected_ns.store(self.elapsed_ns(), Ordering::Relaxed);
            }
            self.leadership.send_modify(|count| *count += 1);
        }
    }

    /// Records a tick of the node loop.
    pub(crate) fn ticked(&self) {
        self.ticked_ms.store(self.elapsed_ms(), Ordering::Relaxed);
    }

    pub(crate) fn set_authority(&self, authority: Authority) {
        self.authority.send_replace(authority);
    }

    pub(crate) fn authority(&self) -> Authority {
        *self.authority.borrow()
    }

    /// Waits until this member's authority in `term` covers `time`. Returns false if it gets that of a later term instead.
    pub(crate) async fn wait_authority(&self, term: u64, time: Duration) -> bool {
        let mut changes = self.authority.subscribe();
        let decided = changes.wait_for(|found| found.covers(term, time) || found.term.0 > term);
        decided.await.is_ok_and(|found| found.term.0 == term)
    }

    /// Whether the node loop has not ticked for longer than `limit`.
    pub(crate) fn is_silent_for(&self, limit: Duration) -> bool {
        let ticked_ms = self.ticked_ms.load(Ordering::Relaxed);
        Duration::from_millis(self.elapsed_ms().saturating_sub(ticked_ms)) > limit
    }

    /// Enough for 584 years.
    fn elapsed_ns(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Publishes the index up to which entries are applied and visible.
    pub(crate) fn set_applied(&self, index: LogIndex) {
        self.applied.set(index.0);
        self.progress.notify_waiters();
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    pub(crate) fn leader(&self) -> NodeId {
        NodeId(self.leader.get())
    }

    /// Returns whether there is a leader. Every leadership transfer has a short election, which must fail no request. So if an
    /// election has taken the leader away less than `limit` ago, this waits for its result for the rest of that time.
    ///
    /// A member that is cut off does not wait, because pre-vote keeps its term unchanged.
    pub(crate) async fn has_leader_after_election(&self, limit: Duration) -> bool {
        if self.leader() != NodeId::NONE {
            return true;
        }
        let deposed_ns = self.deposed_ns.load(Ordering::Relaxed);
        if deposed_ns == 0 {
            return false;
        }
        let deadline = self.epoch + Duration::from_nanos(deposed_ns) + limit;
        let mut leadership = self.leadership();
        let elected = leadership.wait_for(|_| self.leader() != NodeId::NONE);
        // Boxed, so that requests that find a leader do not pay for the size of this future.
        Box::pin(tokio::time::timeout_at(deadline.into(), elected)).await.is_ok()
    }

    pub(crate) fn commit(&self) -> LogIndex {
        LogIndex(self.commit.load(Ordering::Relaxed))
    }

    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied.get())
    }

    /// Returns when this member was last elected; `None` if it never was.
    pub(crate) fn elected(&self) -> Option<Instant> {
        let elected_ns = self.elected_ns.load(Ordering::Relaxed);
        (elected_ns > 0).then(|| self.epoch + Duration::from_nanos(elected_ns))
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role.load(Ordering::Relaxed) == Role::Leader as u8
    }

    pub(crate) fn reads_locally(&self) -> bool {
        self.reads_locally.get() != 0
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    /// Returns a receiver that is notified when the leader changes.
    pub(crate) fn leadership(&self) -> watch::Receiver<u64> {
        self.leadership.subscribe()
    }

    /// Waits until the index is applied.
    pub(crate) async fn wait_applied(&self, index: LogIndex) {
        while self.applied() < index {
            let progress = self.progress.notified();
            // The entry may have been applied before the subscription.
            if self.applied() < index {
                progress.await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn missing_leader_is_awaited_only_during_the_election_that_deposed_it() {
        const LONG: Duration = Duration::from_secs(3600);
        let raft_status = RaftStatus::new(0);
        let update = |term, leader| {
            raft_status.update(&Status {
                term: Term(term),
                leader: NodeId(leader),
                role: Role::Follower,
                commit: LogIndex::ZERO,
                reads_locally: false,
                is_learner: false,
            });
        };
        assert!(!raft_status.has_leader_after_election(LONG).await);
        update(2, 7);
        update(3, 0);
        assert!(!raft_status.has_leader_after_election(Duration::ZERO).await);
        let waiting = raft_status.has_leader_after_election(LONG);
        assert!(tokio::join!(biased; waiting, async { update(3, 8) }).0);
        update(3, 0);
        assert!(!raft_status.has_leader_after_election(LONG).await);
    }
}
