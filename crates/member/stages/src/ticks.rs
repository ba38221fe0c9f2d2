//! Heartbeat intervals, which raft counts as ticks.

use std::time::Duration;

/// After a pause (a stopped process, a suspended machine) at most this many ticks are made up for at once. The others may have been paused
/// too, so their silence meanwhile is no reason for an election. An election timeout has at least five ticks.
const TICKS_AT_ONCE_MAX: u32 = 2;

/// Says when the next tick is due.
#[derive(Debug)]
pub(crate) struct Ticker {
    interval: Duration,
    next: Duration,
}

/// Ticks that are due.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ticks {
    pub(crate) count: u32,
    /// How much later than planned the first of them is.
    pub(crate) late: Duration,
}

impl Ticker {
    pub(crate) fn new(interval: Duration, now: Duration) -> Self {
        Self { interval, next: now + interval }
    }

    /// When the next tick is due.
    pub(crate) fn next(&self) -> Duration {
        self.next
    }

    /// Takes the ticks that are due.
    pub(crate) fn take(&mut self, now: Duration) -> Option<Ticks> {
        let late = now.checked_sub(self.next)?;
        let mut count = 0;
        while self.next <= now && count < TICKS_AT_ONCE_MAX {
            self.next += self.interval;
            count += 1;
        }
        if self.next <= now {
            self.next = now + self.interval;
        }
        Some(Ticks { count, late })
    }

    /// Whether followers may doubt a leader whose heartbeat is so late.
    pub(crate) fn is_too_late(&self, late: Duration) -> bool {
        late > self.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn ticks_are_made_up_for_after_a_short_pause() {
        let mut ticker = Ticker::new(ms(100), ms(0));
        assert_eq!(ticker.take(ms(99)), None);
        assert_eq!(ticker.take(ms(100)), Some(Ticks { count: 1, late: ms(0) }));
        assert_eq!(ticker.take(ms(350)), Some(Ticks { count: 2, late: ms(150) }));
        assert_eq!(ticker.next(), ms(400));
    }

    #[test]
    fn ticks_of_a_long_pause_are_forgotten() {
        let mut ticker = Ticker::new(ms(100), ms(0));
        let ticks = ticker.take(ms(60_000)).unwrap();
        assert!(ticks.count < 5, "a pause alone must not use up an election timeout");
        assert!(ticker.is_too_late(ticks.late));
        assert_eq!(ticker.next(), ms(60_100));
    }
}
