//! Linearizable reads: groups them into rounds, with one ReadIndex request to raft for each round.
//!
//! A read needs the index of a round that began after the read arrived (Raft thesis, section 6.4). Any such round will do. So a
//! response serves the reads of its own round and of all earlier ones, and a read whose round is lost, or whose leader is replaced,
//! just waits for a later round.
//!
//! Reads that arrive during a round share the next one. That begins when the earlier rounds have ended, or [`PIPELINE_INTERVAL`] after
//! the last one began. So a nearby leader gets one request at a time, and over a long link a read takes one round trip, not two.
//!
//! A member that is its cluster's only one needs no round: see [`raft_driver::Status::reads_locally`].

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_driver::Input;

/// etcd asks again after this time, since a request or its answer may be lost.
pub const RETRY: Duration = Duration::from_millis(500);

/// Longest time for which a read waits for the round before its own. A round within a data centre is shorter, so there all reads
/// that arrive during a round still share the next one.
pub const PIPELINE_INTERVAL: Duration = Duration::from_millis(5);

/// Reads below which it is not worth looking for those that were given up.
const WAITERS_UNCHECKED: usize = 8;

/// The rounds of a member. `W` is a caller who waits to read.
#[derive(Debug)]
pub struct ReadIndex<W> {
    /// The context of the last request to raft. Contexts count the rounds.
    asked: u64,
    asked_at: Duration,
    /// The context of the newest round that has ended.
    confirmed: u64,
    has_leader: bool,
    /// The reads in order of arrival, each with the first round that can serve it.
    waiters: VecDeque<(u64, W)>,
    /// When a timeout was last reported.
    reported_at: Option<Duration>,
    /// The number of reads from which on those that were given up are removed, see [`ReadIndex::join`].
    check_at: usize,
}

/// The end of a round.
#[derive(Debug)]
pub struct Ended<W> {
    /// The reads that waited for it.
    pub waiters: Vec<W>,
    /// The request to raft for the next round, if one is due.
    pub next: Option<Input>,
}

impl<W> ReadIndex<W> {
    /// `first_context` must differ from what this member sent before it restarted.
    #[must_use]
    pub fn new(first_context: u64) -> Self {
        Self {
            asked: first_context,
            asked_at: Duration::ZERO,
            confirmed: first_context,
            has_leader: false,
            waiters: VecDeque::new(),
            reported_at: None,
            check_at: WAITERS_UNCHECKED,
        }
    }

    /// Adds a read. Returns the request to raft, if a round begins with it.
    ///
    /// Without a leader no round ends, while callers give up and come again. Their reads are removed each time the number of
    /// reads has doubled, so that memory follows the reads that really wait, and a read pays for one look on average.
    #[must_use]
    pub fn join(
        &mut self,
        waiter: W,
        now: Duration,
        was_given_up: impl Fn(&W) -> bool,
    ) -> Option<Input> {
        self.waiters.push_back((self.asked + 1, waiter));
        if self.waiters.len() >= self.check_at {
            self.waiters.retain(|(_, waiter)| !was_given_up(waiter));
            self.check_at = (2 * self.waiters.len()).max(WAITERS_UNCHECKED);
        }
        self.ask_if_due(now)
    }

    /// Returns when to call [`ReadIndex::ask_if_due`].
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        let (round, _) = self.waiters.back()?;
        Some(match *round > self.asked {
            true if self.confirmed == self.asked => Duration::ZERO,
            true if self.has_leader => self.asked_at + PIPELINE_INTERVAL,
            true | false => self.asked_at + RETRY,
        })
    }

    /// Returns the request for the next round, if it is due.
    #[must_use]
    pub fn ask_if_due(&mut self, now: Duration) -> Option<Input> {
        (self.deadline()? <= now).then(|| self.ask(now))
    }

    fn ask(&mut self, now: Duration) -> Input {
        (self.asked, self.asked_at) = (self.asked + 1, now);
        Input::ReadIndex { context: Bytes::copy_from_slice(&self.asked.to_be_bytes()) }
    }

    /// Returns the context of the last request, if that has had no response for [`RETRY`].
    #[must_use]
    pub fn overdue(&self, now: Duration) -> Option<u64> {
        (self.confirmed < self.asked && now >= self.asked_at + RETRY).then_some(self.asked)
    }

    /// A read was given up after `timeout`. Returns whether that is to be reported: once for all that waited as long, since
    /// they have one cause.
    pub fn give_up(&mut self, timeout: Duration, now: Duration) -> bool {
        let is_new = self.reported_at.is_none_or(|at| now.saturating_sub(at) >= timeout);
        if is_new {
            self.reported_at = Some(now);
        }
        is_new
    }

    /// Handles a response of raft. Returns `None` if its round has ended already, or is from before a restart.
    pub fn confirm(&mut self, context: u64, now: Duration) -> Option<Ended<W>> {
        if context <= self.confirmed || context > self.asked {
            return None;
        }
        self.confirmed = context;
        let served = self.waiters.partition_point(|(round, _)| *round <= context);
        let waiters = self.waiters.drain(..served).map(|(_, waiter)| waiter).collect();
        Some(Ended { waiters, next: self.ask_if_due(now) })
    }

    /// Handles a change of leader. The old one will not respond, so this returns a request to the new one, if reads wait.
    #[must_use]
    pub fn leader_changed(&mut self, has_leader: bool, now: Duration) -> Option<Input> {
        self.has_leader = has_leader;
        (has_leader && !self.waiters.is_empty()).then(|| self.ask(now))
    }
}

/// Reads the number in the context of an answer.
#[must_use]
pub fn context_number(context: &[u8]) -> Option<u64> {
    <[u8; 8]>::try_from(context).ok().map(u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn with_leader<W>() -> ReadIndex<W> {
        let mut reads = ReadIndex::new(0);
        assert!(reads.leader_changed(true, NOW).is_none());
        reads
    }

    fn context(input: Option<Input>) -> u64 {
        let Some(Input::ReadIndex { context }) = input else { panic!("unexpected {input:?}") };
        context_number(&context).unwrap()
    }

    #[test]
    fn read_index_rounds_serve_the_reads_that_came_before_them() {
        let mut reads = with_leader();
        let first = context(reads.join('a', NOW, |_| false));
        assert!(reads.join('b', NOW, |_| false).is_none(), "a round is under way");
        assert!(reads.join('c', NOW, |_| false).is_none());
        assert!(reads.confirm(first + 1, NOW).is_none(), "a response from before a restart");
        let ended = reads.confirm(first, NOW).unwrap();
        assert_eq!(ended.waiters, ['a']);
        let second = context(ended.next);
        assert!(reads.confirm(first, NOW).is_none(), "an answer to the round before");
        let ended = reads.confirm(second, NOW).unwrap();
        assert_eq!(ended.waiters, ['b', 'c']);
        assert!(ended.next.is_none());
    }

    #[test]
    fn read_does_not_wait_for_the_slow_round_before_it() {
        let mut reads = with_leader();
        let _lost = context(reads.join('a', NOW, |_| false));
        assert!(reads.join('b', NOW, |_| false).is_none());
        assert_eq!(reads.deadline(), Some(PIPELINE_INTERVAL));
        let second = context(reads.ask_if_due(PIPELINE_INTERVAL));
        let third = context(reads.join('c', 2 * PIPELINE_INTERVAL, |_| false));
        assert_eq!(reads.confirm(second, RETRY / 2).unwrap().waiters, ['a', 'b']);
        assert_eq!(reads.confirm(third, RETRY / 2).unwrap().waiters, ['c']);
    }

    #[test]
    fn read_index_is_asked_for_again_and_any_answer_counts() {
        let mut reads = with_leader();
        let first = context(reads.join('a', NOW, |_| false));
        assert!(reads.ask_if_due(RETRY / 2).is_none());
        assert_eq!(reads.overdue(RETRY), Some(first));
        assert_eq!(context(reads.ask_if_due(RETRY)), first + 1);
        assert_eq!(reads.confirm(first, RETRY).unwrap().waiters, ['a']);
    }

    #[test]
    fn read_is_served_by_the_next_leader() {
        let mut reads = with_leader();
        assert!(reads.join('a', NOW, |_| false).is_some());
        assert!(reads.leader_changed(false, NOW).is_none());
        assert!(reads.join('b', RETRY / 2, |_| false).is_none(), "there is no leader to ask");
        let round = context(reads.leader_changed(true, RETRY / 2));
        assert_eq!(reads.confirm(round, RETRY / 2).unwrap().waiters, ['a', 'b']);
    }

    #[test]
    fn reads_that_were_given_up_are_forgotten_while_there_is_no_leader() {
        let mut reads = ReadIndex::new(0);
        for number in 0..1000 {
            let _ = reads.join(number, NOW, |number| number % 100 != 0);
        }
        assert!(reads.waiters.len() <= 30, "{} waiters for 10 reads", reads.waiters.len());
    }

    #[test]
    fn reads_that_time_out_together_are_reported_once() {
        let mut reads = ReadIndex::new(0);
        assert!(reads.join('a', NOW, |_| false).is_some());
        let timeout = Duration::from_secs(7);
        assert!(reads.give_up(timeout, timeout));
        assert!(!reads.give_up(timeout, timeout));
        assert!(reads.give_up(timeout, 2 * timeout));
    }
}
