//! Linearizable reads: waiting until this member's state is new enough.
//!
//! [`ReadIndex`] groups the reads into rounds, with one request to raft for each round. Here, the callers wait for their
//! round and then until its index is applied.

use std::time::{Duration, Instant};

use locks::Mutex;
use raft::LogIndex;
use raft_driver::Input;
use stages::ReadIndex;
use stages::read_index::{self, Ended};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::raft_status::RaftStatus;
use crate::pipeline::Work;
use crate::pipeline::mailbox::Sender;
use crate::pipeline::waking;

/// Why a read cannot be confirmed. The client may try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadError {
    /// No answer in time.
    #[error("timed out")]
    Timeout,
    /// The member stops.
    #[error("stopped")]
    Stopped,
}

/// For how long a read waits until its index is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    OneTimeout,
    /// For as long as this member applies entries. As in etcd, a member that lags serves a client's read late.
    WhileApplying,
}

type Waiter = oneshot::Sender<LogIndex>;

/// The linearizable reads in progress.
#[derive(Debug)]
pub(crate) struct Reads {
    node: Sender<Work>,
    /// Executor of the tasks that wait.
    runtime: Handle,
    /// Start of the time that `rounds` counts.
    epoch: Instant,
    /// Locked to join or end a round, never while waiting.
    rounds: Mutex<ReadIndex<Waiter>>,
}

impl Reads {
    /// `first_context` must differ from all contexts that this member sent before it restarted. Call this on the executor
    /// whose tasks will wait.
    pub(crate) fn new(node: Sender<Work>, first_context: u64) -> Self {
        Self {
            node,
            runtime: Handle::current(),
            epoch: Instant::now(),
            rounds: Mutex::new(ReadIndex::new(first_context)),
        }
    }

    /// Returns when the state that this member has applied is new enough for a linearizable read.
    pub(crate) async fn linearizable(
        &self,
        raft_status: &RaftStatus,
        timeout: Duration,
        patience: Patience,
    ) -> Result<(), ReadError> {
        if raft_status.reads_locally() {
            return Ok(());
        }
        let mut deadline = tokio::time::Instant::now() + timeout;
        let Ok(index) = tokio::time::timeout_at(deadline, self.round()).await else {
            self.give_up(timeout);
            return Err(ReadError::Timeout);
        };
        let index = index?;
        loop {
            let before = raft_status.applied();
            if tokio::time::timeout_at(deadline, raft_status.wait_applied(index)).await.is_ok() {
                return Ok(());
            }
            if patience == Patience::OneTimeout || raft_status.applied() == before {
                return Err(ReadError::Timeout);
            }
            deadline += timeout;
        }
    }

    /// Adds a read, and waits for the index of its round.
    async fn round(&self) -> Result<LogIndex, ReadError> {
        let (sender, mut receiver) = oneshot::channel();
        let mut wait = self.ask(|rounds, now| rounds.join(sender, now, oneshot::Sender::is_closed));
        loop {
            if let Ok(index) = tokio::time::timeout(wait, &mut receiver).await {
                return index.map_err(|_| ReadError::Stopped);
            }
            wait = self.ask(|rounds, now| {
                if let Some(sent_request_id) = rounds.overdue(now) {
                    tracing::warn!(
                        sent_request_id,
                        retry_timeout = ?read_index::RETRY,
                        "waiting for ReadIndex response took too long, retrying"
                    );
                }
                rounds.ask_if_due(now)
            });
        }
    }

    /// Sends the request that `change` returns. Returns the time until the next one may be due.
    fn ask(
        &self,
        change: impl FnOnce(&mut ReadIndex<Waiter>, Duration) -> Option<Input>,
    ) -> Duration {
        // Send the request under the lock, so that requests reach raft in the order of their contexts.
        let mut rounds = self.rounds.lock();
        let now = self.epoch.elapsed();
        if let Some(request) = change(&mut rounds, now) {
            self.node.send_all([request.into()]);
        }
        rounds.deadline().map_or(read_index::RETRY, |deadline| deadline.saturating_sub(now))
    }

    fn give_up(&self, timeout: Duration) {
        if self.rounds.lock().give_up(timeout, self.epoch.elapsed()) {
            tracing::warn!(
                timeout = gotext::format_duration(timeout),
                "timed out waiting for read index response (local node might have slow network)"
            );
        }
    }

    /// Handles raft's answer to a ReadIndex request.
    pub(crate) fn confirm(&self, context: &[u8], index: LogIndex) {
        let Some(context) = read_index::context_number(context) else { return };
        let mut served = None;
        self.ask(|rounds, now| {
            let Ended { waiters, next } = rounds.confirm(context, now)?;
            served = Some(waiters);
            next
        });
        let Some(waiters) = served else {
            tracing::warn!(
                received_request_id = context,
                "ignored out-of-date read index response; local node read indexes queueing up and waiting to be in sync with leader"
            );
            return;
        };
        waking::wake(waiters.len(), &self.runtime, move || {
            for waiter in waiters {
                // A caller that has gone needs no answer.
                let _ = waiter.send(index);
            }
        });
    }

    /// Repeats the request of the waiting reads if there is a new leader.
    pub(crate) fn leader_changed(&self, has_leader: bool) {
        self.ask(|rounds, now| rounds.leader_changed(has_leader, now));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use bytes::Bytes;

    use super::*;
    use crate::observe::log_format::lines::Lines;
    use crate::pipeline::mailbox::{Receiver, mailbox};

    fn asked(inbox: &Receiver<Work>) -> Vec<Bytes> {
        let mut batch = VecDeque::new();
        inbox.take(&mut batch, Some(Instant::now()));
        batch
            .into_iter()
            .map(|work| {
                let Work::Node(stages::node::Input::Replica(Input::ReadIndex { context })) = work
                else {
                    panic!("unexpected {work:?}")
                };
                context
            })
            .collect()
    }

    #[tokio::test]
    async fn read_index_request_serves_all_waiting_reads() {
        let (lines, _told) = Lines::gather();
        let (sender, inbox) = mailbox(10);
        let reads = Reads::new(sender, 0);
        let answers = async { tokio::join!(biased; reads.round(), reads.round(), reads.round()) };
        let drive = async {
            tokio::task::yield_now().await;
            let first = asked(&inbox);
            assert_eq!(first.len(), 1, "the first read asks, the others wait");
            reads.confirm(&first[0], LogIndex(5));
            let second = asked(&inbox);
            assert_eq!(second.len(), 1);
            reads.confirm(&first[0], LogIndex(6));
            reads.confirm(&second[0], LogIndex(7));
        };
        let ((a, b, c), ()) = tokio::join!(biased; answers, drive);
        assert_eq!((a, b, c), (Ok(LogIndex(5)), Ok(LogIndex(7)), Ok(LogIndex(7))));
        let told = ["WARN", "received_request_id=1", "ignored out-of-date read index response"];
        assert_eq!(lines.with(&told), 1, "the first round's second answer");
        assert_eq!(lines.with(&["WARN"]), 1);
    }

    #[tokio::test]
    async fn read_index_is_requested_again_from_a_new_leader() {
        let (sender, inbox) = mailbox(10);
        let reads = Reads::new(sender, 0);
        let drive = async {
            tokio::task::yield_now().await;
            assert_eq!(asked(&inbox).len(), 1);
            reads.leader_changed(true);
            reads.confirm(&asked(&inbox)[0], LogIndex(5));
        };
        let (answer, ()) = tokio::join!(biased; reads.round(), drive);
        assert_eq!(answer, Ok(LogIndex(5)));
    }

    #[tokio::test(start_paused = true)]
    async fn patient_read_waits_for_as_long_as_entries_are_applied() {
        for (last_applied, expected) in [(5, Ok(())), (4, Err(ReadError::Timeout))] {
            let (sender, inbox) = mailbox(10);
            let (reads, raft_status) = (Reads::new(sender, 0), RaftStatus::new(0));
            let apply = async {
                tokio::task::yield_now().await;
                reads.confirm(&asked(&inbox)[0], LogIndex(5));
                for index in 1..=last_applied {
                    tokio::time::sleep(Duration::from_secs(6)).await;
                    raft_status.set_applied(LogIndex(index));
                }
            };
            let read =
                reads.linearizable(&raft_status, Duration::from_secs(7), Patience::WhileApplying);
            assert_eq!(tokio::join!(biased; read, apply).0, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn read_index_timeouts_are_logged_once_per_round() {
        let (sender, _inbox) = mailbox(10);
        let reads = Reads::new(sender, 0);
        let raft_status = RaftStatus::new(0);
        let (lines, _told) = Lines::gather();
        let timeout = Duration::from_millis(20);
        let answers = tokio::join!(
            reads.linearizable(&raft_status, timeout, Patience::OneTimeout),
            reads.linearizable(&raft_status, timeout, Patience::OneTimeout)
        );
        assert_eq!(answers, (Err(ReadError::Timeout), Err(ReadError::Timeout)));
        let told = ["WARN", "timeout=20ms", "timed out waiting for read index response"];
        assert_eq!(lines.with(&told), 1);
        // A read that is confirmed, and only waits until its index is applied, is not reported.
        let confirm = async {
            tokio::task::yield_now().await;
            // The round of the first read, then that of the others.
            reads.confirm(&1_u64.to_be_bytes(), LogIndex(5));
            reads.confirm(&2_u64.to_be_bytes(), LogIndex(5));
        };
        let read = reads.linearizable(&raft_status, Duration::from_millis(1), Patience::OneTimeout);
        let (answer, ()) = tokio::join!(biased; read, confirm);
        assert_eq!(answer, Err(ReadError::Timeout));
        assert_eq!(lines.with(&["WARN"]), 1);
    }
}
