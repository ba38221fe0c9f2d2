//! Decides whether a member with a damaged database has the last copy, and whether it asks the leader for a new one.

use backend::Cause;

use crate::PeerStatus;
use crate::fitness::first;
use crate::scrub::Hash;

/// Returns whether these other voters all report a wrong checksum. Returns `None` if that depends on one that has not responded; the
/// member then keeps its last decision.
pub fn are_all_damaged<'a>(voters: impl IntoIterator<Item = &'a PeerStatus>) -> Option<bool> {
    let mut result = Some(true);
    for status in voters {
        match status {
            PeerStatus::Known(status) if status.is_damaged => {}
            PeerStatus::Unreachable => result = None,
            PeerStatus::Known(_) | PeerStatus::Unsupported => return Some(false),
        }
    }
    result
}

/// Returns whether these hashes of healthy voters differ from the leader's, which is among them; `None` if no other can be compared with it.
/// Either may then be wrong, and a copy of the wrong one would outvote the right one. A leader that a majority of the voters confirms is right.
#[must_use]
pub fn do_sources_differ(leader: Hash, hashes: &[Hash], voters: usize) -> Option<bool> {
    let comparable = || hashes.iter().filter(|hash| hash.of == leader.of);
    let (all, equal) =
        (comparable().count(), comparable().filter(|hash| hash.value == leader.value).count());
    (all > 1).then_some(equal < all && equal <= voters / 2)
}

/// Returns why a quarantined member does not ask for a database. `auto_repair` is `None` if `--auto-repair` is not set.
#[must_use]
pub fn objection(
    cause: Cause,
    auto_repair: Option<bool>,
    was_repaired: bool,
) -> Option<&'static str> {
    first([
        (auto_repair == Some(false), "--auto-repair is false"),
        (
            cause == Cause::Majority && auto_repair.is_none(),
            "this member's checksums are valid, so its data may be the right one. If the data of the others is right, restart it with --auto-repair=true",
        ),
        (
            was_repaired,
            "this member was already repaired since its start. Check its disk; a restart allows another repair",
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemberStatus;

    #[test]
    fn silent_voter_may_have_an_intact_copy() {
        let damaged =
            PeerStatus::Known(MemberStatus { is_damaged: true, ..MemberStatus::default() });
        assert_eq!(are_all_damaged([&damaged, &damaged]), Some(true));
        assert_eq!(are_all_damaged([&damaged, &PeerStatus::Unreachable]), None);
        assert_eq!(
            are_all_damaged([&PeerStatus::Unreachable, &PeerStatus::Unsupported]),
            Some(false)
        );
    }

    #[test]
    fn only_hashes_of_the_same_revisions_differ() {
        let hash = |value, compacted| Hash {
            value,
            of: crate::scrub::Revisions { current: 9, compacted },
            newest: 9,
        };
        let (a, b, later) = (hash(1, 2), hash(2, 2), hash(2, 3));
        assert_eq!(do_sources_differ(a, &[a, later], 3), None);
        assert_eq!(do_sources_differ(a, &[a, later, a], 5), Some(false));
        assert_eq!(do_sources_differ(a, &[a, b], 3), Some(true));
        assert_eq!(
            [a, b].map(|leader| do_sources_differ(leader, &[a, a, a, b], 5)),
            [Some(false), Some(true)]
        );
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
