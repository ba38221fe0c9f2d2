//! The behaviours of an etcd version that the stores need.

use crate::Version;

/// Returns the behaviours of the key-value store.
#[inline]
#[must_use]
pub const fn mvcc_rules(version: Version) -> mvcc::Rules {
    mvcc::Rules {
        refuses_unknown_order: version.refuses_unknown_sort_order(),
        checks_in_order: version.checks_txn_in_order(),
        checks_leases_first: version.checks_leases_first(),
        answers_keys_from_index: version.answers_keys_from_index(),
    }
}

/// Returns the behaviours of the auth store.
pub(crate) const fn auth_rules(version: Version) -> auth::Rules {
    auth::Rules {
        shows_root_rights: version.shows_root_permissions(),
        status_is_public: version.has_public_auth_status(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mvcc_rules_of_a_minor_version_agree_with_the_table() {
        for version in Version::EMULATED {
            assert_eq!(mvcc::Rules::of_minor(version.minor), mvcc_rules(version), "{version}");
        }
    }
}
