//! Decides how a new grant for a range that a role has already gets its meaning: the range then has exactly the new permission.
//!
//! Apply must stay as it is in etcd. It looks only at the role's first entry with the same key, updates that if it has the same range
//! end, and otherwise adds an entry. So a lower permission can end up beside the higher one, which still counts. And etcd's sort is stable
//! only for short lists, so in a larger role the members may have different entries first. They still do when the role has shrunk, and
//! when they all run retcd.
//!
//! A revocation removes all entries of a range in any order. It therefore precedes a grant that might leave more than it grants.
//!
//! The entries of two calls can interleave: revoke, revoke, grant read, grant write. The range can then be read and written, which neither
//! call has asked for. No entry can prevent that on a member that runs etcd, so each call looks at the result, and starts over unless
//! [`is_settled`]. The call with the last grant always sees that result.
//!
//! Upstream: `RoleGrantPermission` in `server/auth/store.go` (3.7.5); etcd PR 21845.

use std::collections::BTreeMap;

use proto::authpb::Permission;
use proto::authpb::permission::Type;

use crate::Snapshot;

/// Go sorts this many entries by insertion, which keeps equal ones in order.
const STABLE_SORT_MAX: usize = 12;

impl Snapshot {
    /// Returns the entries of a role; none if it does not exist.
    #[must_use]
    pub fn permissions_of(&self, role: &str) -> &[Permission] {
        self.roles.get(role.as_bytes()).map_or(&[], |stored| &stored.role.key_permission)
    }

    /// Returns the names of the roles whose entries pass a test.
    pub fn roles_where(&self, test: fn(&[Permission]) -> bool) -> Vec<String> {
        let roles = self.roles.iter().filter(|(_, stored)| test(&stored.role.key_permission));
        roles.map(|(name, _)| String::from_utf8_lossy(name).into_owned()).collect()
    }
}

/// Whether a grant needs a revocation first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revocation {
    /// The grant alone has the right effect on every member.
    Needless,
    /// It has that here, but a member that runs etcd may have another entry first, and so add a second one for the range.
    BesideEtcd,
    /// The grant alone may leave a higher permission.
    Needed,
}

/// Decides that for a role with these entries.
#[must_use]
pub fn revocation_before(entries: &[Permission], grant: &Permission) -> Revocation {
    let same_key: Vec<_> = entries.iter().filter(|entry| entry.key == grant.key).collect();
    let mut same_range = same_key.iter().filter(|entry| entry.range_end == grant.range_end);
    if same_key.len() < 2 {
        Revocation::Needless
    } else if same_range.clone().any(|entry| exceeds(entry, grant)) {
        Revocation::Needed
    } else if entries.len() > STABLE_SORT_MAX && same_range.next().is_some() {
        Revocation::BesideEtcd
    } else {
        Revocation::Needless
    }
}

/// Whether a role has the range of `grant`, with the permission of one grant. That may be another grant than this one, which then counts
/// as the later of the two.
#[must_use]
pub fn is_settled(entries: &[Permission], grant: &Permission) -> bool {
    let has = |kind: Type| {
        entries.iter().any(|entry| {
            entry.key == grant.key
                && entry.range_end == grant.range_end
                && entry.perm_type == i32::from(kind)
        })
    };
    has(Type::Readwrite) || has(Type::Read) != has(Type::Write)
}

/// Whether a range has two permissions. Their order does not tell which was granted last.
#[must_use]
pub fn has_ineffective_grant(entries: &[Permission]) -> bool {
    let mut by_range = BTreeMap::new();
    entries.iter().any(|entry| {
        let earlier = by_range.insert((&entry.key, &entry.range_end), entry.perm_type);
        earlier.is_some_and(|earlier| earlier != entry.perm_type)
    })
}

/// Whether members of etcd and of retcd may have different entries first.
#[must_use]
pub fn has_uncertain_order(entries: &[Permission]) -> bool {
    entries.len() > STABLE_SORT_MAX && entries.windows(2).any(|pair| pair[0].key == pair[1].key)
}

/// Whether `one` allows something that `other` does not.
fn exceeds(one: &Permission, other: &Permission) -> bool {
    one.perm_type != other.perm_type
        && other.perm_type != i32::from(Type::Readwrite)
        && Type::try_from(one.perm_type).is_ok()
}

#[cfg(test)]
mod tests {
    use Revocation::{BesideEtcd, Needed, Needless};
    use Type::{Read, Readwrite, Write};

    use super::*;

    fn entry(kind: Type, range_end: &'static str) -> Permission {
        Permission { perm_type: kind.into(), key: "a".into(), range_end: range_end.into() }
    }

    /// Fills a role up with entries of other keys.
    fn role(entries: &[Permission], size: usize) -> Vec<Permission> {
        let others =
            (0..).map(|n| Permission { key: format!("k{n:02}").into(), ..entry(Read, "") });
        entries.iter().cloned().chain(others).take(size).collect()
    }

    #[test]
    fn grant_that_might_leave_a_higher_permission_needs_a_revocation() {
        let (key, prefix) = (entry(Read, ""), |kind| entry(kind, "b"));
        for (entries, grant, small, large) in [
            (vec![], Read, Needless, Needless),
            (vec![entry(Readwrite, "")], Read, Needless, Needless),
            (vec![prefix(Readwrite)], Read, Needless, Needless),
            (vec![prefix(Readwrite), key.clone()], Read, Needed, Needed),
            (vec![key.clone(), prefix(Readwrite)], Read, Needed, Needed),
            (vec![key.clone(), prefix(Read)], Write, Needed, Needed),
            (vec![key.clone(), prefix(Read)], Read, Needless, BesideEtcd),
            (vec![key.clone(), prefix(Read)], Readwrite, Needless, BesideEtcd),
            (vec![prefix(Readwrite), prefix(Readwrite)], Read, Needed, Needed),
        ] {
            let found =
                [12, 13].map(|size| revocation_before(&role(&entries, size), &prefix(grant)));
            assert_eq!(found, [small, large], "{entries:?} {grant:?}");
        }
    }

    #[test]
    fn range_is_settled_if_it_has_the_permission_of_one_grant() {
        for (kinds, expected) in [
            (vec![], false),
            (vec![Read], true),
            (vec![Write, Write], true),
            (vec![Read, Readwrite], true),
            (vec![Read, Write], false),
        ] {
            let mut entries = vec![entry(Readwrite, "")];
            entries.extend(kinds.iter().map(|kind| entry(*kind, "b")));
            assert_eq!(is_settled(&entries, &entry(Read, "b")), expected, "{kinds:?}");
        }
    }

    #[test]
    fn affected_roles_are_recognised() {
        for (entries, ineffective, uncertain) in [
            (vec![entry(Readwrite, "b")], [false, false], [false, false]),
            (vec![entry(Readwrite, ""), entry(Read, "b")], [false, false], [false, true]),
            (vec![entry(Read, "b"), entry(Read, "b")], [false, false], [false, true]),
            (vec![entry(Read, "b"), entry(Readwrite, "b")], [true, true], [false, true]),
            (vec![entry(Readwrite, "b"), entry(Read, "b")], [true, true], [false, true]),
        ] {
            let roles = [12, 13].map(|size| role(&entries, size));
            assert_eq!(roles.each_ref().map(|role| has_ineffective_grant(role)), ineffective);
            assert_eq!(roles.each_ref().map(|role| has_uncertain_order(role)), uncertain);
        }
    }
}
