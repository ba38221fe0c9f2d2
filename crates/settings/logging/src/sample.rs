//! Sampling: drops most of many equal messages, so that a flood of connections does not become a flood of lines.
//!
//! Of the lines with the same level and message, the first hundred in a second are written, and then every hundredth. The hash
//! of a message selects one of a fixed number of counters. Two messages may share a counter, and then lose more of their lines
//! in a flood.
//!
//! Upstream: zap's sampler with the settings of client/pkg/logutil/zap.go (3.5.30).

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, SystemTime};

use locks::Mutex;

const SPAN: Duration = Duration::from_secs(1);
/// The first lines of a span, which are all written.
const FIRST: u64 = 100;
/// After the first ones, every hundredth line is written.
const THEREAFTER: u64 = 100;
const COUNTERS: usize = 4096;

/// Counts the recent lines of each message.
pub(crate) struct Sampler {
    /// Locked only to update a counter.
    counters: Mutex<Vec<Counter>>,
}

#[derive(Debug, Clone, Copy)]
struct Counter {
    begun: SystemTime,
    count: u64,
}

impl Sampler {
    pub(crate) fn new() -> Self {
        let unused = Counter { begun: SystemTime::UNIX_EPOCH, count: 0 };
        Self { counters: Mutex::new(vec![unused; COUNTERS]) }
    }

    /// Counts a line, and returns whether to write it.
    pub(crate) fn should_write(&self, level: &str, message: &str, now: SystemTime) -> bool {
        let mut hasher = DefaultHasher::new();
        (level, message).hash(&mut hasher);
        let index = usize::try_from(hasher.finish() % COUNTERS as u64).unwrap_or(0);
        let mut counters = self.counters.lock();
        let Some(counter) = counters.get_mut(index) else { return true };
        // A clock that was set back begins a new span too.
        if now.duration_since(counter.begun).is_ok_and(|elapsed| elapsed < SPAN) {
            counter.count += 1;
        } else {
            *counter = Counter { begun: now, count: 1 };
        }
        counter.count <= FIRST || (counter.count - FIRST).is_multiple_of(THEREAFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_sampling_drops_most_of_many_equal_lines_only() {
        let sampler = Sampler::new();
        let begun = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
        let written = |message: &str, count: usize, now| {
            (0..count).filter(|_| sampler.should_write("warn", message, now)).count()
        };
        assert_eq!(written("refused", 10_000, begun), 100 + 99);
        assert_eq!(written("something else", 5, begun), 5);
        assert!(sampler.should_write("error", "refused", begun));
        let later = begun + SPAN;
        assert_eq!(written("refused", 100, later), 100);
        // The clock is set back.
        assert_eq!(written("refused", 100, begun), 100);
    }
}
