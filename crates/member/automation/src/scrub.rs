//! Decides when a member compares its data with that of the others, and when the result counts.
//!
//! Checksums find what a disk has changed. The comparison finds the rest: a bug, or damage from before the file had checksums.

mod verdict;

use std::time::Duration;

pub use verdict::{Hash, Revisions, Round, Verdict, Witness};

/// Longest wait for the first comparison, and for the next one after a mismatch or a failure. It is short, so that a member that restarts
/// more often than the interval is scrubbed too.
pub const SOON: Duration = Duration::from_secs(600);

/// Most rounds of one comparison.
const ROUNDS_MAX: usize = 8;

/// Rounds that must find the same mismatch before it counts.
const CONFIRMATIONS: usize = 3;

/// A comparison repeats its rounds, an election timeout apart, until there is a result.
#[derive(Debug, Default)]
pub struct Comparison {
    rounds: usize,
    /// The verdicts since the last one of another kind. Rounds without a result neither confirm nor refute.
    verdicts: Vec<Verdict>,
}

impl Comparison {
    /// Takes a round, or the reason why it has failed. Returns the final verdict, or why there is none; `None` asks for another round.
    pub fn add(&mut self, round: Result<&Round, &str>) -> Option<Result<Verdict, String>> {
        self.rounds += 1;
        let reason = match round.map(Round::verdict) {
            Ok(Some(verdict)) => {
                self.verdicts.retain(|earlier| {
                    std::mem::discriminant(earlier) == std::mem::discriminant(&verdict)
                });
                if verdict == Verdict::Equal || self.verdicts.len() + 1 == CONFIRMATIONS {
                    return Some(Ok(verdict));
                }
                self.verdicts.push(verdict);
                "a mismatch was not confirmed"
            }
            Ok(None) => "no other voter returned a hash of the same revision",
            Err(reason) => reason,
        };
        (self.rounds == ROUNDS_MAX).then(|| Err(reason.to_owned()))
    }
}

/// Formats member IDs for a message.
#[must_use]
pub fn names(ids: &[u64]) -> String {
    ids.iter().map(|id| ids::MemberId(*id).to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
