//! When the leader begins the next round of revocations.
//!
//! A follower acknowledges an entry before it applies it, so raft does not slow a leader down to its followers. A follower that falls
//! behind delays linearizable reads, and at 5000 entries it refuses writes. So while more leases have expired than a round takes, the
//! next round begins at the earlier of two times:
//!
//! - when it is due at etcd's rate, 1000 leases a second. No voter can delay that, and rounds overlap if commits are slow;
//! - shortly after the leader has applied all earlier rounds, if each live voter is known to have applied nearly all committed entries.
//!
//! An applied index only grows. So an old report can slow the leader down, but cannot make it overrun a voter.
//!
//! Upstream: `revokeExpiredLeases` in `server/lease/lessor.go` (3.7), which takes 500 leases every 500 ms.

use std::time::Duration;

use crate::{EXPIRED_PER_ROUND, LeaseId, Lessor};

/// Interval between two rounds, as in etcd, unless more leases have expired. A burst may use up the unused rate of one interval.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time for one revocation at etcd's rate.
const PER_LEASE: Duration = Duration::from_millis(1);
/// Longest rest after a round that is applied. On a slow link a round takes long, but costs the members little.
const REST_MAX: Duration = Duration::from_millis(20);
/// Committed entries that a voter may lack while the leader exceeds etcd's rate.
const LAG_MAX: u64 = 1000;
/// No round begins while the unfinished ones delete this many keys, because client writes wait behind them. A lease without keys counts
/// as one key.
const PENDING_KEYS_MAX: usize = 2048;

/// Schedules the rounds of a leader. The default has a round due at once.
#[derive(Debug, Default)]
pub struct Pace {
    /// When the next round is due, whatever the voters report.
    due: Duration,
    /// Until when the revocations so far would have taken at etcd's rate. Those beyond that rate do not count.
    spent_until: Duration,
    /// End of the rest after the last round that has ended.
    rested: Duration,
    has_backlog: bool,
    pending_keys: usize,
}

/// A round that has begun. Return it with [`Pace::end_round`].
#[derive(Debug)]
#[must_use]
pub struct Round {
    begun: Duration,
    keys: usize,
}

impl Pace {
    /// Returns whether the last round was full. Only then do the voters' applied indexes matter.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Returns when the next round may begin, or `None` if an earlier one has to end first.
    ///
    /// `voters` has the last reported applied index of each other live voter, or `None` if it has reported none.
    #[must_use]
    pub fn next_round(&self, commit: u64, voters: &[Option<u64>]) -> Option<Duration> {
        let keeps_up = |applied: &Option<u64>| {
            applied.is_some_and(|applied| commit.saturating_sub(applied) <= LAG_MAX)
        };
        if self.has_backlog && self.pending_keys == 0 && voters.iter().all(keeps_up) {
            return Some(self.due.min(self.rested));
        }
        (self.pending_keys < PENDING_KEYS_MAX).then_some(self.due)
    }

    /// Records a round that revokes these leases. Call it also if none has expired.
    pub fn begin_round(&mut self, lessor: &Lessor, expired: &[LeaseId], now: Duration) -> Round {
        let cost = PER_LEASE.saturating_mul(u32::try_from(expired.len()).unwrap_or(u32::MAX));
        self.spent_until = self.spent_until.clamp(now.saturating_sub(INTERVAL), now) + cost;
        self.has_backlog = expired.len() >= EXPIRED_PER_ROUND;
        self.due = if self.has_backlog { self.spent_until } else { now + INTERVAL };
        // Keys beyond the limit make no difference, and counting them would hold the lessor's lock for long.
        let mut keys = 0;
        for id in expired {
            keys += lessor.keys(*id).take(PENDING_KEYS_MAX.saturating_sub(keys)).count().max(1);
        }
        self.pending_keys += keys;
        Round { begun: now, keys }
    }

    /// Records that each revocation of a round is applied or has failed. The rest after it is as long as the round took.
    pub fn end_round(&mut self, round: Round, now: Duration) {
        self.pending_keys -= round.keys;
        self.rested = now + now.saturating_sub(round.begun).min(REST_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::Config;

    const START_MS: u64 = 1_000_000;

    /// The follower of a simulated expiry.
    #[derive(Clone, Copy)]
    enum Voter {
        Dead,
        /// It reports no applied index.
        Etcd,
        /// It applies this many entries in a millisecond, and reports every 10 ms.
        Applies(u64),
        /// It applies at once for a second, and then neither applies nor reports.
        Hangs,
    }

    /// Revokes leases for five seconds, with rounds that take `round_ms`. Returns the number of revocations that were proposed after each
    /// millisecond, and the voter's largest lag.
    fn expire(lessor: &Lessor, voter: Voter, round_ms: u64) -> (Vec<u64>, u64) {
        let ids: Vec<_> = (1..).map(LeaseId).take(EXPIRED_PER_ROUND).collect();
        let (mut pace, mut rounds) = (Pace::default(), VecDeque::new());
        let (mut proposed, mut commit, mut applied, mut reported, mut lag) = (0, 0, 0, 0, 0);
        let mut counts = Vec::new();
        for ms in 0..5000 {
            let now = Duration::from_millis(START_MS + ms);
            while let Some((_, round)) = rounds.pop_front_if(|(end, _)| *end <= ms) {
                pace.end_round(round, now);
                commit += ids.len() as u64;
            }
            applied = match voter {
                Voter::Applies(rate) => commit.min(applied + rate),
                Voter::Hangs if ms >= 1000 => applied,
                Voter::Dead | Voter::Etcd | Voter::Hangs => commit,
            };
            lag = lag.max(commit - applied);
            if ms % 10 == 0 {
                reported = applied;
            }
            let voters = match voter {
                Voter::Dead => vec![Some(commit)],
                Voter::Etcd => vec![Some(commit), None],
                Voter::Applies(_) | Voter::Hangs => vec![Some(commit), Some(reported)],
            };
            while pace.next_round(commit, &voters).is_some_and(|at| at <= now) {
                rounds.push_back((ms + round_ms, pace.begin_round(lessor, &ids, now)));
                proposed += ids.len() as u64;
            }
            counts.push(proposed);
        }
        (counts, lag)
    }

    fn without_keys(voter: Voter, round_ms: u64) -> (Vec<u64>, u64) {
        expire(&Lessor::new(Config::default()), voter, round_ms)
    }

    #[test]
    fn voter_with_unknown_applied_index_gets_the_rate_of_etcd() {
        for (ms, count) in (0..).zip(without_keys(Voter::Etcd, 2).0) {
            assert!(count <= 500 + ms + EXPIRED_PER_ROUND as u64, "{count} after {ms} ms");
        }
    }

    #[test]
    fn expiry_is_never_slower_than_in_etcd() {
        for voter in [Voter::Dead, Voter::Etcd, Voter::Applies(0), Voter::Applies(50)] {
            for round_ms in [1, 30, 200, 1000] {
                for (ms, count) in (0..).zip(without_keys(voter, round_ms).0) {
                    assert!(count >= 500 + ms, "{count} after {ms} ms, rounds of {round_ms} ms");
                }
            }
        }
    }

    #[test]
    fn expiry_keeps_to_the_pace_of_a_slow_voter() {
        let (counts, lag) = without_keys(Voter::Applies(3), 2);
        assert!(lag <= LAG_MAX + EXPIRED_PER_ROUND as u64, "{lag} entries behind");
        assert!(counts[4999] >= 15_000, "{}", counts[4999]);
    }

    #[test]
    fn expiry_is_fast_beside_fast_and_dead_voters() {
        for voter in [Voter::Applies(50), Voter::Dead] {
            assert!(without_keys(voter, 2).0[4999] > 150_000);
        }
    }

    #[test]
    fn fast_rounds_do_not_delay_those_at_the_rate_of_etcd() {
        let (counts, _) = without_keys(Voter::Hangs, 2);
        assert!(counts[2000] > 30_000);
        assert!((2900..3100).contains(&(counts[4999] - counts[2000])));
    }

    #[test]
    fn unfinished_rounds_are_limited_by_their_keys() {
        assert_eq!(without_keys(Voter::Etcd, 60_000).0[4999], PENDING_KEYS_MAX as u64);

        let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
        let (mut writer, _) = backend::open(&vfs::sim::SimDisk::new().dir(), &options).unwrap();
        let mut lessor = Lessor::new(Config::default());
        lessor.grant(LeaseId(1), 10, Duration::ZERO, &mut writer).unwrap();
        for key in 0..PENDING_KEYS_MAX {
            lessor.attach(LeaseId(1), &key.to_be_bytes()).unwrap();
        }
        assert_eq!(expire(&lessor, Voter::Etcd, 60_000).0[4999], EXPIRED_PER_ROUND as u64);
    }

    #[test]
    fn rest_after_a_full_round_is_as_long_as_the_round_up_to_a_limit() {
        let ids: Vec<_> = (1..).map(LeaseId).take(EXPIRED_PER_ROUND).collect();
        let (lessor, now) = (Lessor::new(Config::default()), Duration::from_millis(START_MS));
        for (took_ms, rest_ms) in [(5, 5), (30, 20)] {
            // It has no unused rate left.
            let mut pace = Pace { spent_until: now, ..Pace::default() };
            let round = pace.begin_round(&lessor, &ids, now);
            let end = now + Duration::from_millis(took_ms);
            pace.end_round(round, end);
            assert!(pace.has_backlog());
            assert_eq!(pace.next_round(0, &[]), Some(end + Duration::from_millis(rest_ms)));
        }
    }

    #[test]
    fn round_that_is_not_full_is_followed_by_the_interval() {
        let (mut pace, now) = (Pace::default(), Duration::from_millis(START_MS));
        let round = pace.begin_round(&Lessor::new(Config::default()), &[LeaseId(1)], now);
        pace.end_round(round, now);
        assert!(!pace.has_backlog());
        assert_eq!(pace.next_round(0, &[]), Some(now + INTERVAL));
    }
}
