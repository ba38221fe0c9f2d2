//! Decides whether a test with deadlines has failed because of the server, or because of the machine.
//!
//! A slow fsync can fail such a test with any server. So a failed test is rerun, alternating between etcd and the server under test.

use anyhow::Result;

use super::outcome::{Outcome, Verdict};

/// The additional runs of each server.
const ROUNDS: usize = 5;

/// The server under test is at fault if it fails this many runs more than etcd. If both fail three runs in ten, that happens by
/// chance after one failure in twenty-five.
const MARGIN: usize = 3;

/// Returns the outcome of a failed test, after more runs with both servers. Each function runs the test once, and gets the round.
pub(super) fn judge(
    failure: Outcome,
    mut with_etcd: impl FnMut(usize) -> Result<Verdict>,
    mut with_subject: impl FnMut(usize) -> Result<Verdict>,
) -> Result<Outcome> {
    let mut etcd_failures = 0;
    let mut subject_failures = 0;
    for round in 1..=ROUNDS {
        etcd_failures += usize::from(with_etcd(round)? == Verdict::Failed);
        subject_failures += usize::from(with_subject(round)? == Verdict::Failed);
    }
    let is_worse = subject_failures >= etcd_failures + MARGIN;
    Ok(Outcome {
        verdict: if is_worse { Verdict::Failed } else { Verdict::NoWorseThanEtcd },
        detail: format!(
            "in {ROUNDS} more runs of each, it failed {subject_failures} times, and with etcd {etcd_failures} times"
        ),
        ..failure
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn failure_counts_only_if_it_is_clearly_more_frequent_than_with_etcd() {
        let failing =
            |count| move |round| Ok(if round <= count { Verdict::Failed } else { Verdict::Passed });
        for (etcd, subject, expected) in [
            (0, 0, Verdict::NoWorseThanEtcd),
            (0, 2, Verdict::NoWorseThanEtcd),
            (5, 5, Verdict::NoWorseThanEtcd),
            (0, 3, Verdict::Failed),
            (2, 5, Verdict::Failed),
        ] {
            let failure = Outcome::read("TestA", "", "timed out", Duration::ZERO);
            let outcome = judge(failure, failing(etcd), failing(subject)).unwrap();
            assert_eq!(outcome.verdict, expected, "{}", outcome.detail);
        }
    }
}
