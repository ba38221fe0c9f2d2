//! Decides whether a member with a damaged database asks the leader for a new one.

use std::time::Duration;

use backend::Cause;

use crate::fitness::first;

/// Returns the least time between a member's last repair and its next one. It doubles with each repair since the start, so a disk that keeps
/// failing costs the leader few transfers.
#[must_use]
pub fn backoff(repairs: u32, election: Duration) -> Duration {
    (5 * election).saturating_mul(2_u32.saturating_pow(repairs))
}

/// Returns why a quarantined member does not ask for a database. `auto_repair` is `None` if `--auto-repair` is not set.
#[must_use]
pub fn objection(
    cause: Cause,
    auto_repair: Option<bool>,
    is_backing_off: bool,
) -> Option<&'static str> {
    first([
        (auto_repair == Some(false), "--auto-repair is false"),
        (
            cause == Cause::Majority && auto_repair.is_none(),
            "this member's checksums are valid, so its data may be the right one. If the data of the others is right, restart it with --auto-repair=true",
        ),
        (
            is_backing_off,
            "this member was repaired recently, and each further repair waits twice as long. Check its disk; a restart ends the wait",
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_and_does_not_overflow() {
        let seconds = |repairs| backoff(repairs, Duration::from_secs(1)).as_secs();
        assert_eq!([1, 2, 3].map(seconds), [10, 20, 40]);
        assert!(seconds(u32::MAX) > seconds(20));
    }

    #[test]
    fn only_an_explicit_setting_replaces_a_database_with_valid_checksums() {
        let asks = |cause| {
            [None, Some(false), Some(true)]
                .map(|setting| objection(cause, setting, false).is_none())
        };
        assert_eq!(asks(Cause::Checksum), [true, false, true]);
        assert_eq!(asks(Cause::Majority), [false, false, true]);
        assert!(objection(Cause::Checksum, Some(true), true).is_some());
    }
}
