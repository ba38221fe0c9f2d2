//! Linearizable reads: waiting until this member's state is new enough.
//!
//! [`ReadIndex`] groups the reads into rounds, with one request to raft for each round. Here, the callers wait for their
//! round and then until its index is applied.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft::LogIndex;
use replica::Input;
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
    /// The leader has changed, so an answer of the old one would not count.
    #[error("leader changed")]
    LeaderChanged,
    /// No answer in time.
    #[error("timed out")]
    Timeout,
    /// The member stops.
    #[error("stopped")]
    Stopped,
}

type Waiter = oneshot::Sender<Result<LogIndex, ReadError>>;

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

    fn lock(&self) -> MutexGuard<'_, ReadIndex<Waiter>> {
        self.rounds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the state that this member has applied is new enough for a linearizable read.
    pub(crate) async fn linearizable(
        &self,
        raft_status: &RaftStatus,
        timeout: Duration,
    ) -> Result<(), ReadError> {
        if raft_status.reads_locally() {
            return Ok(());
        }
        let deadline = tokio::time::Instant::now() + timeout;
        let Ok(index) = tokio::time::timeout_at(deadline, self.round()).await else {
            self.give_up(timeout);
            return Err(ReadError::Timeout);
        };
        let applied = tokio::time::timeout_at(deadline, raft_status.wait_applied(index?)).await;
        applied.map_err(|_| ReadError::Timeout)
    }

    /// Adds a read, and waits for the index of its round.
    async fn round(&self) -> Result<LogIndex, ReadError> {
        let (sender, mut receiver) = oneshot::channel();
        {
            // Send the request under the lock, so that requests reach raft in the order of their contexts.
            let mut rounds = self.lock();
            self.ask(rounds.join(sender, self.epoch.elapsed(), oneshot::Sender::is_closed));
        }
        loop {
            match tokio::time::timeout(read_index::RETRY, &mut receiver).await {
                Ok(answer) => return answer.unwrap_or(Err(ReadError::Stopped)),
                Err(_) => self.ask_again(),
            }
        }
    }

    fn ask(&self, request: Option<Input>) {
        if let Some(request) = request {
            self.node.send_all([request.into()]);
        }
    }

    fn ask_again(&self) {
        let mut rounds = self.lock();
        if let Some((request, before)) = rounds.ask_again(self.epoch.elapsed()) {
            tracing::warn!(
                sent_request_id = before,
                retry_timeout = ?read_index::RETRY,
                "waiting for ReadIndex response took too long, retrying"
            );
            self.ask(Some(request));
        }
    }

    fn give_up(&self, timeout: Duration) {
        if self.lock().give_up(timeout, self.epoch.elapsed()) {
            tracing::warn!(
                timeout = gotext::format_duration(timeout),
                "timed out waiting for read index response (local node might have slow network)"
            );
        }
    }

    /// Handles raft's answer to a ReadIndex request.
    pub(crate) fn confirm(&self, context: &[u8], index: LogIndex) {
        let Some(context) = read_index::context_number(context) else { return };
        let has_ended = self.end_round(Ok(index), |rounds, now| rounds.confirm(context, now));
        if !has_ended {
            tracing::warn!(
                received_request_id = context,
                "ignored out-of-date read index response; local node read indexes queueing up and waiting to be in sync with leader"
            );
        }
    }

    /// Ends the current round without an index: after a change of leader, its answer will not come.
    pub(crate) fn leader_changed(&self) {
        // Returns false if no round was in progress.
        let _ = self.end_round(Err(ReadError::LeaderChanged), ReadIndex::leader_changed);
    }

    /// Ends the current round and answers its reads. Returns false if `end` finds no round to end.
    fn end_round(
        &self,
        answer: Result<LogIndex, ReadError>,
        end: impl FnOnce(&mut ReadIndex<Waiter>, Duration) -> Option<Ended<Waiter>>,
    ) -> bool {
        let mut rounds = self.lock();
        let Some(Ended { waiters, next }) = end(&mut rounds, self.epoch.elapsed()) else {
            return false;
        };
        self.ask(next);
        drop(rounds);
        waking::wake(waiters.len(), &self.runtime, move || {
            for waiter in waiters {
                // A caller that has gone needs no answer.
                let _ = waiter.send(answer);
            }
        });
        true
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
    async fn read_index_fails_when_the_leader_changes() {
        let (sender, inbox) = mailbox(10);
        let reads = Reads::new(sender, 0);
        let drive = async {
            tokio::task::yield_now().await;
            assert_eq!(asked(&inbox).len(), 1);
            reads.leader_changed();
        };
        let (answer, ()) = tokio::join!(biased; reads.round(), drive);
        assert_eq!(answer, Err(ReadError::LeaderChanged));
    }

    #[tokio::test]
    async fn read_index_timeouts_are_logged_once_per_round() {
        let (sender, _inbox) = mailbox(10);
        let reads = Reads::new(sender, 0);
        let raft_status = RaftStatus::new(0);
        let (lines, _told) = Lines::gather();
        let timeout = Duration::from_millis(20);
        let answers = tokio::join!(
            reads.linearizable(&raft_status, timeout),
            reads.linearizable(&raft_status, timeout)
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
        let read = reads.linearizable(&raft_status, Duration::from_millis(1));
        let (answer, ()) = tokio::join!(biased; read, confirm);
        assert_eq!(answer, Err(ReadError::Timeout));
        assert_eq!(lines.with(&["WARN"]), 1);
    }
}
