//! Ends a user's signed tokens when the user is deleted or gets a new password. etcd lets such a token administer the cluster until it expires.
//!
//! A signed token has the auth revision of its login. For example, root logs in at revision 7, and gets a new password at revision 9. Then root's
//! tokens need at least revision 9, and those of other users stay valid.
//!
//! The database does not say when a password changed. So after a start or a raft snapshot, all tokens need the revision of that moment. Older
//! tokens cannot read or write keys anyway.

use std::collections::BTreeMap;

/// Maximum number of users that are remembered. Deleted users count too.
const USERS_MAX: usize = 10_000;

/// The lowest auth revision that each user's signed tokens must have.
#[derive(Debug)]
pub(super) struct Logouts {
    /// The revision for users without an entry. Earlier changes are unknown.
    known_since: u64,
    users: BTreeMap<String, u64>,
}

impl Logouts {
    /// Starts without knowledge of the changes up to this revision.
    pub(super) const fn since(revision: u64) -> Self {
        Self { known_since: revision, users: BTreeMap::new() }
    }

    /// Ends the tokens that a user got before this revision.
    pub(super) fn record(&mut self, user: &str, revision: u64) {
        if self.users.len() >= USERS_MAX {
            *self = Self::since(revision);
        }
        self.users.insert(user.to_owned(), revision);
    }

    /// Whether a token with this user and revision is still valid.
    pub(super) fn admits(&self, user: &str, revision: u64) -> bool {
        revision >= self.users.get(user).copied().unwrap_or(self.known_since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_refused_if_it_predates_a_known_or_possible_logout() {
        let mut logouts = Logouts::since(5);
        logouts.record("root", 9);
        assert!(!logouts.admits("root", 8) && logouts.admits("root", 9));
        assert!(!logouts.admits("other", 4) && logouts.admits("other", 5));
        for number in 0..USERS_MAX {
            logouts.record(&number.to_string(), 10);
        }
        assert!(logouts.users.len() < USERS_MAX && !logouts.admits("root", 8));
    }
}
